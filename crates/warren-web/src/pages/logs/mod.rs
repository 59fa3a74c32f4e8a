//! A service's logs: the output of all its tasks, including those that have exited, ordered by
//! time.

mod log;
mod reader;

use crate::api::read;
use crate::failure::Failure;
use crate::live;
use crate::markup::{clock, moment};
use crate::page::{Page, Part, Signal, View};
use crate::visit::{Fields, Visit};
use axum::Extension;
use axum::extract::Path;
use axum::response::Response;
use log::{LINES_SHOWN, Line, Log};
use maud::{Html, html};
use reader::Reader;
use std::collections::BTreeSet;
use tokio::sync::Mutex;
use warren_view::format::{counted, now_unix_ms};
use warren_wire::v1;

/// How many past lines the page reads from all tasks together. It shows the newest of them.
const LINES_READ: usize = 3_000;
/// The same for a search.
const LINES_SEARCHED: usize = 20_000;
/// Minimum lines read per task, however many tasks there are.
const LINES_OF_TASK_MIN: usize = 5;
/// Per-node timeout, in milliseconds. A slow node holds up the other nodes' lines for this long.
const NODE_TIMEOUT_MS: u32 = 2_000;
/// Lines younger than this are shown without a date.
const DATELESS_MS: u64 = 12 * 3_600_000;

/// Which lines the visitor wants to see.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
struct Filter {
    /// Text that lines must contain. Like the other strings, empty matches everything.
    search: String,
    /// The task's version, or 0 for any.
    version: u32,
    /// The node's hostname.
    node: String,
    /// The ID of their task, or its name, as in `web.3`.
    task: String,
}

impl Filter {
    fn of(fields: &Fields) -> Self {
        let text = |name| fields.get(name).to_owned();
        let version = fields.get("version").trim_start_matches('v').parse().unwrap_or_default();
        Self { search: text("search"), version, node: text("node"), task: text("task") }
    }

    fn matches(&self, task: &v1::Task) -> bool {
        (self.version == 0 || self.version == task.version)
            && ["", &task.node, &task.node_id].contains(&self.node.as_str())
            && ["", &task.id, &name(task)].contains(&self.task.as_str())
    }
}

/// The name of a task, as in `web.3`.
fn name(task: &v1::Task) -> String {
    format!("{}.{}", task.service, task.slot)
}

struct Logs {
    service: String,
    filter: Filter,
    reader: Mutex<Reader>,
}

/// Shows the page.
pub(super) async fn show(
    Extension(visit): Extension<Visit>,
    Path(service): Path<String>,
) -> Response {
    let page = Logs::new(service, &visit.fields);
    live::respond(visit, page).await
}

impl Page for Logs {
    const CHANGES_ALWAYS: bool = true;

    async fn load(&self, visit: &Visit) -> Result<View, Failure> {
        let request = v1::ListTasksRequest {
            service_id: self.service.clone(),
            include_runs: true,
            ..Default::default()
        };
        let tasks = visit.api().tasks().list_all_tasks(read(request)).await?.into_inner().tasks;
        let count = tasks.iter().filter(|task| self.filter.matches(task)).count();

        let mut reader = self.reader.lock().await;
        reader.log.retain_tasks(&tasks.iter().map(|task| task.id.as_str()).collect());
        if count > 0 {
            let request = self.request(count, visit.is_event_stream);
            reader.poll(visit.api(), &request, self.depth(count)).await?;
        }

        let parts = vec![
            Part::new("notes", self.notes(count, &reader)),
            Part::new("lines", lines(&reader.log.lines, now_unix_ms())),
        ];
        let title = format!("Logs of {}", self.service);
        Ok(View { title, fixed: self.form(visit, &tasks), parts })
    }

    fn signals(&self) -> Vec<Signal> {
        Vec::new()
    }
}

impl Logs {
    fn new(service: String, fields: &Fields) -> Self {
        let filter = Filter::of(fields);
        let reader = Mutex::new(Reader::new(&filter.search));
        Self { service, filter, reader }
    }

    /// Asks for the lines of this many tasks.
    fn request(&self, tasks: usize, follow: bool) -> v1::LogsRequest {
        let Filter { version, node, task, .. } = self.filter.clone();
        // The cluster refuses requests with both a service and a task.
        let service_id = if task.is_empty() { self.service.clone() } else { String::new() };
        v1::LogsRequest {
            service_id,
            task_id: task,
            follow,
            tail: Some(lines_per_task(LINES_READ, tasks, LINES_SHOWN)),
            node_id: node,
            version,
            node_timeout_ms: NODE_TIMEOUT_MS,
            ..Default::default()
        }
    }

    /// How many past lines of each task the page reads at first.
    fn depth(&self, tasks: usize) -> u32 {
        match self.filter.search.as_str() {
            "" => lines_per_task(LINES_READ, tasks, LINES_SHOWN),
            _ => lines_per_task(LINES_SEARCHED, tasks, LINES_SEARCHED),
        }
    }

    /// The filter form. It works without JavaScript too.
    fn form(&self, visit: &Visit, tasks: &[v1::Task]) -> Html {
        let Filter { search, version, node, task } = &self.filter;
        // Offer the selected version and node even if no task has them. 0 and "" stand for all.
        let versions = tasks.iter().map(|task| task.version).chain([*version]);
        let versions: BTreeSet<u32> = versions.filter(|version| *version != 0).collect();
        let nodes = tasks.iter().map(|task| task.node.as_str()).chain([node.as_str()]);
        let nodes: BTreeSet<&str> = nodes.filter(|node| !node.is_empty()).collect();

        html! {
            form.search role="search" action=(visit.here) {
                label for="search" { "Search" }
                input #search type="search" name="search" value=(search);
                label for="version" { "Version" }
                select #version name="version" {
                    option value="" { "all" }
                    @for choice in versions.iter().rev() {
                        option value=(choice) selected[choice == version] { "v" (choice) }
                    }
                }
                label for="node" { "Node" }
                select #node name="node" {
                    option value="" { "all" }
                    @for choice in &nodes {
                        option value=(choice) selected[*choice == node] { (choice) }
                    }
                }
                @if !task.is_empty() { input type="hidden" name="task" value=(task); }
                button type="submit" { "Show" }
            }
            p {
                @if self.filter != Filter::default() {
                    a href={ "logs/" (self.service) } { "All lines" } " · "
                }
                a href={ "services/" (self.service) } { "Service" }
                " · "
                a href={ "rollouts/" (self.service) } { "Rollout" }
            }
        }
    }

    /// Notes on which lines are shown and which are missing. `tasks` is the number of matching
    /// tasks.
    fn notes(&self, tasks: usize, reader: &Reader) -> Html {
        let is_search = !self.filter.search.is_empty();
        html! {
            @for ((node, problem), tasks) in &reader.log.problems {
                p.problem {
                    @if !node.is_empty() { strong { (node) ":" } " " }
                    (problem) ". Lines of " (counted(tasks.len(), "task")) " are missing."
                }
            }
            @if reader.is_late {
                p.problem { "Some lines did not arrive in time. To read fewer, choose a node." }
            }
            @if reader.has_skipped && is_search {
                p.problem { "There are too many new lines to search them all." }
            }
            p { (self.summary(tasks, &reader.log)) }
        }
    }

    /// Says what the page shows.
    fn summary(&self, tasks: usize, log: &Log) -> String {
        let Filter { search, task, .. } = &self.filter;
        let count = log.lines.len();
        let shown = counted(count, "line");
        if tasks == 0 {
            let gone = "The task is gone. These are its last lines.";
            return if count == 0 { "There are no tasks to show." } else { gone }.to_owned();
        }

        if !search.is_empty() {
            let newest = if count == LINES_SHOWN { "The newest " } else { "" };
            let depth = counted(self.depth(tasks) as usize, "line");
            let searched = format!("Searched: the last {depth} of each task, and all new ones.");
            return format!("{newest}{shown} with {search:?}. {searched}");
        }

        let subject = if task.is_empty() { counted(tasks, "task") } else { task.clone() };
        match count {
            0 => "Nothing has been written yet.".to_owned(),
            _ => format!("The last {shown} of {subject}."),
        }
    }
}

/// Divides `total` lines among some tasks. No task needs more than `max`.
fn lines_per_task(total: usize, tasks: usize, max: usize) -> u32 {
    let lines = (total / tasks.max(1)).clamp(LINES_OF_TASK_MIN, max);
    u32::try_from(lines).unwrap_or(u32::MAX)
}

/// The lines, newest last.
fn lines(lines: &[Line], now_unix_ms: u64) -> Html {
    html! {
        @if !lines.is_empty() {
            ol.log {
                @for line in lines {
                    @let at = line.at_unix_ns / 1_000_000;
                    li {
                        span {
                            @if now_unix_ms.saturating_sub(at) < DATELESS_MS { (clock(at)) }
                            @else { (moment(at)) }
                            " " (line.task) " v" (line.version) " " (line.node)
                        }
                        " " (line.text)
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::log::tests::line;
    use super::*;
    use crate::sessions::Visitor;
    use crate::sessions::tests::visitor;
    use crate::tests::fake_cluster;
    use crate::visit::tests::visit_of;
    use std::time::Duration;
    use warren_wire::request::Message;

    fn page(query: &str) -> Logs {
        Logs::new("web".to_owned(), &Fields::parse(query.as_bytes()))
    }

    /// The page with this query. The service has a task on each of two nodes, and the second node
    /// does not respond.
    async fn shown(query: &str) -> String {
        let api = fake_cluster::api(|call, request| {
            if call == "ListTasks" {
                let task = |id: &str, slot, node: &str| v1::Task {
                    id: id.into(),
                    service: "web".into(),
                    slot,
                    version: slot,
                    node: node.into(),
                    ..Default::default()
                };
                let tasks = vec![task("t1", 1, "one"), task("t2", 2, "two")];
                return Ok(vec![
                    v1::ListTasksResponse { tasks, ..Default::default() }.encode_to_vec(),
                ]);
            }
            let asked = v1::LogsRequest::decode(request).unwrap();
            assert_eq!((asked.follow, asked.node_timeout_ms), (false, NODE_TIMEOUT_MS));
            let problem = "the node did not respond within 2s".to_owned();
            let silent = v1::LogsResponse { node: "two".to_owned(), problem, ..line("t2", 0, "") };
            let wrote = line("t1", 1, "\u{1b}[31mGET /<b> 500\u{1b}[0m");
            let all = if asked.node_id == "one" { vec![wrote] } else { vec![silent, wrote] };
            Ok(all.iter().map(Message::encode_to_vec).collect())
        });
        let ann = Visitor { api, ..visitor(&["view"], Duration::from_secs(60)) };
        let view = page(query).load(&visit_of(ann, "logs/web")).await.unwrap();
        let parts = view.parts.into_iter().map(|part| part.body.into_string());
        std::iter::once(view.fixed.into_string()).chain(parts).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_node_is_named_and_the_lines_of_the_others_are_there() {
        let text = shown("").await;
        for part in [
            "<strong>two:</strong> the node did not respond within 2s. Lines of 1 task are missing.",
            "The last 1 line of 2 tasks.",
            " web.1 v2 worker-1</span> GET /&lt;b&gt; 500</li>",
            r#"<option value="two">two</option>"#,
        ] {
            assert!(text.contains(part), "{part}: {text}");
        }
        let text = shown("node=one").await;
        assert!(text.contains(r#"<option value="one" selected>"#), "{text}");
        assert!(text.contains("of 1 task.") && !text.contains("missing"), "{text}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_search_works_without_the_script_and_says_what_it_has_read() {
        let found = shown("search=get").await;
        assert!(found.contains("1 line with &quot;get&quot;."), "{found}");
        assert!(found.contains("the last 10000 lines of each task"), "{found}");
        let none = shown("search=%22%3E%3Cb%3E").await;
        assert!(none.contains("0 lines with") && !none.contains("<b>"), "{none}");
        let none = shown("version=v7").await;
        assert!(none.contains("There are no tasks to show."), "{none}");
        assert!(none.contains(r#"<option value="7" selected>v7</option>"#), "{none}");
    }

    #[test]
    fn a_large_service_sends_fewer_lines_of_each_task() {
        let tail = |tasks| page("").request(tasks, true).tail();
        assert_eq!([1, 100, 1_000].map(tail), [300, 30, 5]);
        let one = page("task=t34&version=2").request(1, true);
        assert_eq!((one.service_id.as_str(), one.task_id.as_str(), one.version), ("", "t34", 2));
    }

    #[test]
    fn only_old_lines_have_a_date() {
        let mut log = Log::new("");
        log.add(line("t1", 1_309_000_000_000, "x"));
        let at = |now| lines(&log.lines, now).into_string();
        assert!(at(1_309_000).contains(">00:21:49 UTC</time>"));
        assert!(at(1_309_000 + DATELESS_MS).contains(">1970-01-01 00:21:49 UTC</time>"));
    }
}
