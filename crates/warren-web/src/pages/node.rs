//! A node's page: its health, capacity and tasks.

use super::node_actions;
use super::trends::{Subject, Trends};
use crate::api::read;
use crate::failure::Failure;
use crate::live;
use crate::markup::{traffic_facts, usage_cells, usage_head};
use crate::page::{Page, Part, Signal, View};
use crate::visit::Visit;
use axum::Extension;
use axum::extract::Path;
use axum::response::Response;
use maud::{Html, html};
use std::collections::BTreeMap;
use std::time::Duration;
use warren_view::format::{counted, duration, size, task_state, usage};
use warren_wire::v1::{self, NodeAvailability, NodeStatus};

struct NodePage {
    node: String,
    trends: Trends,
}

/// How a node is doing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct NodeState {
    /// The state in one or two words.
    pub(super) label: &'static str,
    /// Its CSS class.
    pub(super) class: &'static str,
}

/// Shows the page.
pub(super) async fn show(Extension(visit): Extension<Visit>, Path(node): Path<String>) -> Response {
    live::respond(visit, NodePage { node, trends: Trends::default() }).await
}

impl Page for NodePage {
    async fn load(&self, visit: &Visit) -> Result<View, Failure> {
        let mut nodes = visit.api().nodes();
        let mut tasks = visit.api().tasks();
        let node_id = self.node.clone();
        let of_node = v1::ListTasksRequest { node_id: node_id.clone(), ..Default::default() };
        let (node, tasks) = tokio::try_join!(
            nodes.get_node(read(v1::GetNodeRequest { node_id })),
            tasks.list_all_tasks(read(of_node)),
        )?;

        let node = node.into_inner().node.unwrap_or_default();
        let tasks: Vec<v1::Task> =
            tasks.into_inner().tasks.into_iter().filter(|task| !task.has_ended()).collect();

        let parts = vec![
            Part::new("now", headline(visit, &node)),
            Part::new("trends", self.trends.show(visit, Subject::Node(self.node.clone())).await),
            Part::new("tasks", running(&tasks)),
            Part::new("about", about(&node)),
        ];
        Ok(View { title: node.hostname, parts, ..View::default() })
    }

    fn signals(&self) -> Vec<Signal> {
        vec![Signal::Events]
    }
}

/// A node's state. Further details are in [`notes`].
pub(super) fn state(node: &v1::Node) -> NodeState {
    let (label, class) = match (node.status(), node.availability(), node.tasks) {
        (NodeStatus::Up, NodeAvailability::Drain, 0) => ("Drained", "running"),
        (NodeStatus::Up, NodeAvailability::Drain, _) => ("Draining", "running"),
        (NodeStatus::Up, _, _) => ("Up", "fine"),
        (NodeStatus::Down, _, _) => ("Down", "failed"),
        _ => ("Unresponsive", "suspicious"),
    };
    NodeState { label, class }
}

/// What a drain means for a node now, and the problems of the node.
pub(super) fn notes(node: &v1::Node) -> Vec<String> {
    let mut notes = Vec::new();
    if node.availability() == NodeAvailability::Drain {
        notes.push(drain_note(node));
    }
    notes.extend(node.problems.iter().map(ToString::to_string));
    notes
}

fn drain_note(node: &v1::Node) -> String {
    match node.drain_left_ms {
        _ if node.tasks == 0 => "it gets no tasks until somebody activates it".to_owned(),
        None => "its tasks move as soon as their services can spare them".to_owned(),
        Some(0) => "the deadline has passed, and all remaining tasks move now".to_owned(),
        Some(left) => {
            format!("all remaining tasks move in {}", duration(Duration::from_millis(left)))
        }
    }
}

/// How much of the node's CPU time is reserved, in cores.
pub(super) fn reserved_cpu(node: &v1::Node) -> String {
    let cores = |milli: u32| f64::from(milli) / 1_000.0;
    format!("{} of {}", cores(node.cpu_reserved_milli), cores(node.cpu_milli))
}

/// How much of the node's memory is reserved.
pub(super) fn reserved_memory(node: &v1::Node) -> String {
    format!("{} of {}", size(node.memory_reserved_bytes), size(node.memory_bytes))
}

fn headline(visit: &Visit, node: &v1::Node) -> Html {
    let NodeState { label, class } = state(node);
    let tasks = counted(node.tasks as usize, "task");
    let [cpu, memory] = usage(node.usage);
    html! {
        p.state.(class) data-say=(label) { strong { (label) } }
        @for note in notes(node) { p { (note) } }
        dl.facts {
            div { dt { "Running" } dd { (tasks) } }
            (traffic_facts(node.traffic))
            div { dt { "CPU in use, in cores" } dd { (cpu) } }
            div { dt { "Memory in use" } dd { (memory) } }
            div { dt { "CPU reserved" } dd { (reserved_cpu(node)) " cores" } }
            div { dt { "Memory reserved" } dd { (reserved_memory(node)) } }
        }
        p.actions { (node_actions::buttons(visit, node)) }
    }
}

fn running(tasks: &[v1::Task]) -> Html {
    html! {
        h2 { "Tasks" }
        @if tasks.is_empty() {
            p { "No task runs here." }
        } @else {
            table {
                thead { tr { th { "Task" } th { "Version" } th { "State" } (usage_head()) } }
                tbody {
                    @for task in tasks {
                        tr {
                            td {
                                a href={ "services/" (task.service) } data-row {
                                    (task.service) "." (task.slot)
                                }
                            }
                            td { "v" (task.version) }
                            td { (task_state(task)) small { (task.detail) } }
                            (usage_cells(task.usage))
                        }
                    }
                }
            }
        }
    }
}

fn about(node: &v1::Node) -> Html {
    let labels = |labels: &BTreeMap<String, String>| {
        let pairs: Vec<String> =
            labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
        pairs.join(", ")
    };

    let role =
        if node.leader { "manager, and the leader".to_owned() } else { node.role().to_string() };
    let facts = [
        ("ID", node.id.clone()),
        ("Role", role),
        ("Address", node.address.clone()),
        ("Task subnet", node.subnet.clone()),
        ("Labels", labels(&node.labels)),
        ("Labels set by the node itself", labels(&node.own_labels)),
        ("Platform", node.platform.clone()),
        ("Runtime", node.runtime.clone()),
        ("Warren", node.version.clone()),
    ];

    html! {
        h2 { "About this node" }
        table {
            tbody {
                @for (name, value) in facts.iter().filter(|(_, value)| !value.is_empty()) {
                    tr { th scope="row" { (name) } td { (value) } }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::visit::tests::visit;
    use warren_wire::v1::{DesiredState, TaskPhase};

    fn node(status: NodeStatus, availability: NodeAvailability, tasks: u32) -> v1::Node {
        v1::Node {
            id: "n3".into(),
            status: status.into(),
            availability: availability.into(),
            tasks,
            cpu_milli: 4_000,
            cpu_reserved_milli: 1_500,
            memory_bytes: 16 << 30,
            memory_reserved_bytes: 512 << 20,
            ..Default::default()
        }
    }

    #[test]
    fn a_node_says_how_it_is_doing_and_how_long_a_drain_may_take() {
        let words = |node: &v1::Node| (state(node).label, notes(node).join("; "));
        assert_eq!(
            words(&node(NodeStatus::Up, NodeAvailability::Active, 3)),
            ("Up", String::new())
        );
        let drained = words(&node(NodeStatus::Up, NodeAvailability::Drain, 0));
        assert_eq!(drained, ("Drained", "it gets no tasks until somebody activates it".into()));
        let draining = v1::Node {
            drain_left_ms: Some(125_000),
            ..node(NodeStatus::Up, NodeAvailability::Drain, 3)
        };
        assert_eq!(words(&draining), ("Draining", "all remaining tasks move in 2m5s".into()));
        let problems = vec![v1::NodeProblem::new(v1::NodeProblemKind::Silent, "silent for 12s")];
        let silent =
            v1::Node { problems, ..node(NodeStatus::Suspect, NodeAvailability::Active, 3) };
        assert_eq!(words(&silent), ("Unresponsive", "silent for 12s".into()));
        assert_eq!(words(&node(NodeStatus::Down, NodeAvailability::Active, 0)).0, "Down");
    }

    #[test]
    fn page_shows_capacity_and_tasks() {
        let text = headline(
            &visit("nodes/n3", &["admin"]),
            &node(NodeStatus::Up, NodeAvailability::Active, 1),
        )
        .into_string();
        assert!(text.contains("1.5 of 4 cores") && text.contains("512Mi of 16Gi"), "{text}");
        assert!(text.contains(r#"href="nodes/n3/drain""#), "{text}");
        let task = v1::Task {
            service: "web".into(),
            slot: 2,
            version: 3,
            phase: TaskPhase::Running.into(),
            desired: DesiredState::Run.into(),
            ready: Some(true),
            ..Default::default()
        };
        let text = running(&[task]).into_string();
        assert!(text.contains(">web.2</a></td><td>v3</td><td>ready"), "{text}");
        assert!(running(&[]).into_string().contains("No task runs here."));
    }
}
