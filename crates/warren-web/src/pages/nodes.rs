//! The node list: health, capacity, and optionally where one service's tasks run.

use super::node::{NodeState, notes, reserved_cpu, reserved_memory, state};
use super::search;
use crate::api::{Api, read};
use crate::failure::Failure;
use crate::frame;
use crate::live;
use crate::markup::{badge, usage_cells, usage_head};
use crate::page::{Page, Part, Signal, View};
use crate::visit::Visit;
use axum::Extension;
use axum::response::Response;
use maud::{Html, html};
use std::collections::BTreeMap;
use warren_view::format::counted;
use warren_wire::v1;

/// The field with the name of a service.
const SERVICE: &str = "service";

struct Nodes;

/// Where the tasks of one service run.
struct Placement {
    service: String,
    /// Task counts by node ID.
    tasks: BTreeMap<String, usize>,
}

/// Shows the page.
pub(super) async fn show(Extension(visit): Extension<Visit>) -> Response {
    live::respond(visit, Nodes).await
}

impl Page for Nodes {
    async fn load(&self, visit: &Visit) -> Result<View, Failure> {
        let request = read(v1::ListNodesRequest::default());
        let nodes = visit.api().nodes().list_all_nodes(request).await?.into_inner().nodes;

        let (found, placement) = match find_placement(visit.api(), visit.fields.get(SERVICE)).await
        {
            Ok(None) => (Html::default(), None),
            Ok(Some(placement)) => (placement.summary(nodes.len()), Some(placement)),
            Err(failure) if failure.is_about_input() => (frame::error_message(&failure), None),
            Err(failure) => return Err(failure),
        };

        Ok(View {
            title: "Nodes".to_owned(),
            fixed: search::field(visit, SERVICE, "Highlight the service"),
            parts: vec![
                Part::new("found", found),
                Part::new("nodes", table(&nodes, placement.as_ref())),
            ],
        })
    }

    fn signals(&self) -> Vec<Signal> {
        vec![Signal::Events]
    }
}

/// Finds the tasks of a service. `None` without a name.
async fn find_placement(api: &Api, service: &str) -> Result<Option<Placement>, Failure> {
    if service.is_empty() {
        return Ok(None);
    }

    let service = service.to_owned();
    let request = v1::ListTasksRequest { service_id: service.clone(), ..Default::default() };
    let found = api.tasks().list_all_tasks(read(request)).await?.into_inner().tasks;

    let mut tasks: BTreeMap<String, usize> = BTreeMap::new();
    for task in found.into_iter().filter(|task| !task.has_ended()) {
        *tasks.entry(task.node_id).or_default() += 1;
    }
    Ok(Some(Placement { service, tasks }))
}

impl Placement {
    fn summary(&self, nodes: usize) -> Html {
        let tasks = counted(self.tasks.values().sum(), "task");
        let text = format!(
            "{} has {tasks} on {} of {}.",
            self.service,
            self.tasks.len(),
            counted(nodes, "node")
        );
        html! { p data-say=(text) { (text) } }
    }

    fn on(&self, node: &v1::Node) -> Option<usize> {
        self.tasks.get(&node.id).copied()
    }
}

fn table(nodes: &[v1::Node], placement: Option<&Placement>) -> Html {
    html! {
        table {
            thead {
                tr {
                    th { "Node" }
                    th { "State" }
                    @if let Some(placement) = placement { th { "Tasks of " (placement.service) } }
                    th { "All tasks" }
                    th { "CPU reserved" }
                    th { "Memory reserved" }
                    (usage_head())
                }
            }
            tbody {
                @for node in nodes {
                    (node_row(node, placement))
                }
            }
        }
    }
}

fn node_row(node: &v1::Node, placement: Option<&Placement>) -> Html {
    let count = placement.and_then(|placement| placement.on(node));
    let NodeState { label, class } = state(node);
    html! {
        tr class=[count.map(|_| "lit")] {
            td {
                a href={ "nodes/" (node.id) } data-row { (node.hostname) }
                small { @if node.leader { "leader" } @else { (node.role()) } }
            }
            td { (badge(label, class)) @for note in notes(node) { small { (note) } } }
            @if placement.is_some() {
                td { @if let Some(count) = count { (count) } @else { "–" } }
            }
            td { (node.tasks) }
            td { (reserved_cpu(node)) }
            td { (reserved_memory(node)) }
            (usage_cells(node.usage))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sessions::Visitor;
    use crate::sessions::tests::visitor;
    use crate::tests::fake_cluster;
    use crate::visit::Fields;
    use crate::visit::tests::visit_of;
    use std::time::Duration;
    use tonic::Status;
    use warren_wire::request::Message;
    use warren_wire::v1::{NodeStatus, TaskPhase};

    /// The page of a cluster with two nodes. Service web has two tasks on the first, and one that
    /// has ended on the second.
    async fn shown(query: &str) -> String {
        let api = fake_cluster::api(|call, request| {
            if call == "ListNodes" {
                let node = |id: &str, hostname: &str| v1::Node {
                    id: id.into(),
                    hostname: hostname.into(),
                    status: NodeStatus::Up.into(),
                    ..Default::default()
                };
                let nodes = vec![node("n1", "one"), node("n2", "two")];
                return Ok(vec![
                    v1::ListNodesResponse { nodes, ..Default::default() }.encode_to_vec(),
                ]);
            }
            if call == "ListVolumes" {
                return Ok(vec![v1::ListVolumesResponse::default().encode_to_vec()]);
            }
            if v1::ListTasksRequest::decode(request).unwrap().service_id != "web" {
                return Err(Status::not_found("there is no service wbe; did you mean web?"));
            }
            let task = |node_id: &str, phase: TaskPhase| v1::Task {
                node_id: node_id.into(),
                phase: phase.into(),
                ..Default::default()
            };
            let tasks = vec![
                task("n1", TaskPhase::Running),
                task("n1", TaskPhase::Starting),
                task("n2", TaskPhase::Failed),
            ];
            Ok(vec![v1::ListTasksResponse { tasks, ..Default::default() }.encode_to_vec()])
        });
        let ann = Visitor { api, ..visitor(&["view"], Duration::from_secs(60)) };
        let visit = Visit { fields: Fields::parse(query.as_bytes()), ..visit_of(ann, "nodes") };
        let view = Nodes.load(&visit).await.unwrap();
        view.parts.into_iter().map(|part| part.body.into_string()).collect()
    }

    #[tokio::test]
    async fn the_nodes_of_a_service_stand_out() {
        let text = shown("service=web").await;
        assert!(text.contains("web has 2 tasks on 1 of 2 nodes."), "{text}");
        let row = r#"<tr class="lit"><td><a href="nodes/n1" data-row>one</a>"#;
        assert!(text.contains(row), "{text}");
        assert_eq!(text.matches("lit").count(), 1, "{text}");
        assert!(!shown("").await.contains("Tasks of"));
    }

    #[tokio::test]
    async fn an_unknown_service_hides_no_node() {
        let text = shown("service=wbe").await;
        assert!(text.contains("did you mean web?") && text.contains(">two</a>"), "{text}");
    }
}
