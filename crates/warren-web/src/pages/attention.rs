//! The home page: everything that needs attention, followed by an overview of the cluster.

use super::rollouts::table;
use super::trends::{Subject, Trends};
use super::{apps, services};
use crate::api::{if_permitted, read};
use crate::failure::Failure;
use crate::live;
use crate::markup::traffic;
use crate::page::{Page, Part, Signal, View};
use crate::visit::Visit;
use axum::Extension;
use axum::response::Response;
use maud::{Html, html};
use warren_view::format::{counted, size};
use warren_view::overview::Overview;
use warren_wire::v1::{self, NodeStatus, ProblemKind, ServiceStatus};

/// How many services and releases the overview shows. Their own pages have all.
const SERVICES_SHOWN: usize = 20;
const RELEASES_SHOWN: usize = 5;

#[derive(Default)]
struct Attention {
    trends: Trends,
}

/// Shows the page.
pub(super) async fn show(Extension(visit): Extension<Visit>) -> Response {
    live::respond(visit, Attention::default()).await
}

impl Page for Attention {
    async fn load(&self, visit: &Visit) -> Result<View, Failure> {
        let api = visit.api();
        let mut services = api.services();
        let mut nodes = api.nodes();
        let (problems, services, nodes, apps) = tokio::join!(
            services::problems(api),
            services.list_all_services(read(v1::ListServicesRequest::default())),
            nodes.list_all_nodes(read(v1::ListNodesRequest::default())),
            apps::all(api),
        );

        let apps = apps?;
        let data = Overview {
            problems: problems?,
            services: services?.into_inner().services,
            nodes: if_permitted(nodes)?.nodes,
        };
        let names = data.services.iter().map(|service| services::name_of(service).to_owned());
        let crashes = self.trends.show(visit, Subject::Cluster(names.collect())).await;

        let mut parts = parts(&data);
        parts.insert(1, Part::new("crashes", crashes));
        parts.push(Part::new("releases", apps::releases("Recent releases", &apps, RELEASES_SHOWN)));
        Ok(View { title: "Overview".to_owned(), parts, ..View::default() })
    }

    fn signals(&self) -> Vec<Signal> {
        vec![Signal::Events]
    }
}

fn parts(data: &Overview) -> Vec<Part> {
    let rollouts: Vec<v1::Rollout> = data.live().cloned().collect();
    let progress = html! {
        @if !rollouts.is_empty() { h2 { "Rollouts in progress" } (table(&rollouts)) }
    };
    let attention = if data.problems.is_empty() { all_clear(data) } else { list(&data.problems) };

    // Leave out idle jobs, which have their own page. A failed one is listed above.
    let mut listed_services: Vec<_> = data
        .services
        .iter()
        .filter(|service| service.status() != ServiceStatus::Idle)
        .cloned()
        .collect();
    listed_services.sort_by(|one, other| one.app.cmp(&other.app));
    let (shown, hidden) = listed_services.split_at(listed_services.len().min(SERVICES_SHOWN));
    let services = html! {
        (services::table(shown, &data.problems))
        @if !hidden.is_empty() { p { a href="services" { (counted(hidden.len(), "more service")) } } }
    };

    vec![
        Part::new("wanted", attention),
        Part::new("stats", stats(data)),
        Part::new("live", progress),
        Part::new("services", services),
    ]
}

/// The cluster's size and load. The load only covers the nodes that have reported theirs.
fn stats(data: &Overview) -> Html {
    let cpu = Load::total(&data.nodes, |node| {
        Some(Load { used: node.usage?.cpu_milli?.into(), capacity: node.cpu_milli.into() })
    });
    let memory = Load::total(&data.nodes, |node| {
        Some(Load { used: node.usage?.memory_bytes?, capacity: node.memory_bytes })
    });
    let cores = cpu.capacity as f64 / 1_000.0;

    let nodes_up = data.nodes.iter().filter(|node| node.status() == NodeStatus::Up).count();
    let ready_tasks: u32 =
        data.services.iter().map(|service| service.ready().min(service.desired)).sum();
    let desired_tasks: u32 = data.services.iter().map(|service| service.desired).sum();

    let per_service = data.services.iter().filter_map(|service| service.traffic);
    let sum = per_service.reduce(|sum, service| v1::Traffic {
        requests_per_second: sum.requests_per_second + service.requests_per_second,
        errors_per_second: sum.errors_per_second + service.errors_per_second,
        p95_ms: None,
    });
    let [requests, errors, _] = traffic(sum);

    html! {
        dl.stats {
            div { dt { "Proxied requests" } dd { (requests) } }
            div { dt { "Errors" } dd { (errors) } }
            @if !data.nodes.is_empty() {
                div { dt { "Nodes up" } dd { (nodes_up) "/" (data.nodes.len()) } }
            }
            div { dt { "Tasks ready" } dd { (ready_tasks) "/" (desired_tasks) } }
            div {
                dt { "CPU" @if cpu.capacity > 0 { ", of " (cores) " cores" } }
                dd { (cpu.percentage()) }
            }
            div {
                dt { "Memory" @if memory.capacity > 0 { ", of " (size(memory.capacity)) } }
                dd { (memory.percentage()) }
            }
        }
    }
}

/// How much of a resource is in use, in millicores or bytes.
struct Load {
    used: u64,
    capacity: u64,
}

impl Load {
    fn total(nodes: &[v1::Node], of_node: fn(&v1::Node) -> Option<Self>) -> Self {
        let mut total = Self { used: 0, capacity: 0 };
        for load in nodes.iter().filter_map(of_node) {
            total.used += load.used;
            total.capacity += load.capacity;
        }
        total
    }

    fn percentage(&self) -> String {
        match (self.used.min(self.capacity) * 100).checked_div(self.capacity) {
            Some(percent) => format!("{percent}%"),
            None => "–".to_owned(),
        }
    }
}

/// The page with the details.
fn page(problem: &v1::Problem) -> String {
    let name = &problem.name;
    match problem.kind() {
        ProblemKind::RolloutWaits | ProblemKind::RolloutWarning | ProblemKind::RolledBack => {
            format!("rollouts/{name}")
        }
        ProblemKind::CrashLooping
        | ProblemKind::TasksFailed
        | ProblemKind::TasksMissing
        | ProblemKind::FailingRequests
        | ProblemKind::FailingPages
        | ProblemKind::ReleaseDegraded => format!("services/{name}"),
        ProblemKind::JobFailed => format!("jobs/{name}"),
        ProblemKind::NodeDown | ProblemKind::NodeSilent | ProblemKind::NodeReported => {
            format!("nodes/{name}")
        }
        ProblemKind::Certificate => "routes".to_owned(),
        ProblemKind::VolumeBackup | ProblemKind::VanishedCopies | ProblemKind::StateBackup => {
            "data".to_owned()
        }
        ProblemKind::Source => "apps".to_owned(),
        ProblemKind::Channel | ProblemKind::Incomplete | ProblemKind::Unspecified => {
            "events".to_owned()
        }
    }
}

fn list(problems: &[v1::Problem]) -> Html {
    let count = counted(problems.len(), "thing");
    html! {
        p data-say={ "Problems: " (count) } { (count) " to look at." }
        ul.items {
            @for problem in problems {
                li {
                    a href=(page(problem)) data-row { (problem.subject) }
                    p { (problem.text) }
                }
            }
        }
    }
}

/// The all-clear message.
fn all_clear(data: &Overview) -> Html {
    html! {
        p.fine data-say="No problems" { strong { "No problems." } }
        @if !data.nodes.is_empty() { p { (data.size()) } }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::canary;
    use crate::tests::service;

    fn text(data: &Overview) -> String {
        parts(data).into_iter().map(|part| part.body.into_string()).collect()
    }

    #[test]
    fn an_empty_list_is_good_news() {
        let services = vec![
            service(Some(canary()), ServiceStatus::Updating),
            service(None, ServiceStatus::Running),
        ];
        let nodes = vec![v1::Node { status: NodeStatus::Up.into(), ..Default::default() }];
        let text = text(&Overview { problems: Vec::new(), services, nodes });
        assert!(text.contains("No problems."), "{text}");
        assert!(text.contains("2 services on 1 node"), "{text}");
        assert!(text.contains("Rollouts in progress"), "{text}");
    }

    #[test]
    fn each_item_links_to_its_details() {
        let problem = |kind: ProblemKind, name: &str, subject: &str| v1::Problem {
            kind: kind.into(),
            name: name.into(),
            subject: subject.into(),
            ..Default::default()
        };
        let problems = vec![
            problem(ProblemKind::TasksFailed, "web", "web"),
            problem(ProblemKind::RolloutWaits, "web", "web v1 → v2"),
            problem(ProblemKind::NodeDown, "n7", "a"),
        ];
        let text = text(&Overview { problems, services: Vec::new(), nodes: Vec::new() });
        assert!(text.contains(r#"<a href="services/web" data-row>web</a>"#), "{text}");
        assert!(text.contains(r#"<a href="rollouts/web" data-row>web v1 → v2</a>"#), "{text}");
        assert!(text.contains(r#"<a href="nodes/n7" data-row>a</a>"#), "{text}");
    }
}
