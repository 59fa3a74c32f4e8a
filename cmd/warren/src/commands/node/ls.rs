//! `warren node ls`

use crate::client::{ClientArgs, StaleArgs, request};
use crate::commands::Run;
use crate::error::Result;
use crate::output::{self, OutputArgs};
use clap::Args;
use warren_core::units::MilliCpu;
use warren_wire::v1;

/// List nodes
#[derive(Args, Debug)]
pub struct Ls {
    #[command(flatten)]
    stale: StaleArgs,
    #[command(flatten)]
    output: OutputArgs,
}

impl Run for Ls {
    async fn run(self, client: &ClientArgs) -> Result {
        let client = self.stale.connect(client).await?;
        let response =
            client.nodes().list_all_nodes(request(v1::ListNodesRequest::default())).await?;
        output::print(self.output.output, &response.into_inner().nodes, |nodes| table(nodes))
    }
}

fn table(nodes: &[v1::Node]) -> String {
    let rows = nodes.iter().map(|node| {
        let role = if node.leader { "leader".to_owned() } else { node.role().to_string() };
        let [cpu, memory] = output::usage(node.usage);
        vec![
            node.id.clone(),
            node.hostname.clone(),
            role,
            node.status().to_string(),
            availability_cell(node),
            node.tasks.to_string(),
            format!("{cpu}/{}", MilliCpu(node.cpu_milli)),
            format!("{memory}/{}", output::size(node.memory_bytes)),
            node.runtime.clone(),
            node.version.clone(),
            node.feature_level.to_string(),
        ]
    });

    let header = [
        "ID",
        "HOST",
        "ROLE",
        "STATUS",
        "AVAILABILITY",
        "TASKS",
        "CPUS",
        "MEMORY",
        "RUNTIME",
        "WARREN",
        "LEVEL",
    ];
    output::brief_table(&header, &["ID", "LEVEL"], rows) + &problems(nodes)
}

/// The first problem of each node. For a suspect node, that's how long it has been unresponsive.
fn problems(nodes: &[v1::Node]) -> String {
    let first = nodes.iter().filter_map(|node| Some((&node.hostname, node.problems.first()?)));
    first.map(|(hostname, problem)| format!("{hostname}: {problem}\n")).collect()
}

/// Whether the node accepts tasks, and how long a drain has left.
fn availability_cell(node: &v1::Node) -> String {
    let left = super::drain_left(node).map(|left| format!(", {left}"));
    format!("{}{}", node.availability(), left.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;
    use warren_wire::v1::NodeAvailability;

    #[test]
    fn first_problem_of_each_node_is_shown() {
        let problem = |text: &str| v1::NodeProblem::new(v1::NodeProblemKind::Other, text);
        let node = |hostname: &str, problems: &[&str]| v1::Node {
            hostname: hostname.into(),
            problems: problems.iter().copied().map(problem).collect(),
            ..v1::Node::default()
        };
        let nodes = [node("one", &[]), node("two", &["silent for 12s", "the disk is nearly full"])];
        assert_eq!(problems(&nodes), "two: silent for 12s\n");
    }

    #[test]
    fn the_deadline_of_a_drain_is_shown() {
        let node = |availability: NodeAvailability, drain_left_ms| {
            availability_cell(&v1::Node {
                availability: availability.into(),
                drain_left_ms,
                ..v1::Node::default()
            })
        };
        assert_eq!(node(NodeAvailability::Active, None), "active");
        assert_eq!(node(NodeAvailability::Drain, None), "drain");
        assert_eq!(node(NodeAvailability::Drain, Some(125_000)), "drain, 2m5s left");
        assert_eq!(node(NodeAvailability::Drain, Some(0)), "drain, its deadline has passed");
    }
}
