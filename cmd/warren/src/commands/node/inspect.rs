//! `warren node inspect`

use crate::client::{ClientArgs, StaleArgs, node_error, request};
use crate::commands::Run;
use crate::error::Result;
use crate::output::{self, OutputArgs};
use clap::Args;
use std::collections::BTreeMap;
use warren_core::units::MilliCpu;
use warren_wire::v1::{self, NodeAvailability};

/// Show the details of a node
#[derive(Args, Debug)]
#[command(after_help = examples!("warren node inspect worker-2"))]
pub struct Inspect {
    /// Hostname or ID of the node
    name: String,
    #[command(flatten)]
    stale: StaleArgs,
    #[command(flatten)]
    output: OutputArgs,
}

impl Run for Inspect {
    async fn run(self, client: &ClientArgs) -> Result {
        let client = self.stale.connect(client).await?;
        let message = v1::GetNodeRequest { node_id: self.name.clone() };
        let response = client.nodes().get_node(request(message)).await.map_err(node_error)?;
        let node = response.into_inner().node.unwrap_or_default();
        output::print(self.output.output, &node, table)
    }
}

fn table(node: &v1::Node) -> String {
    let problems = node.problems.iter().map(|problem| format!("problem: {problem}\n"));
    pairs(node) + &problems.collect::<String>()
}

fn availability(node: &v1::Node) -> String {
    match (node.availability(), super::drain_left(node)) {
        (NodeAvailability::Active, _) => "yes".to_owned(),
        (_, None) => "no, it is drained".to_owned(),
        (_, Some(left)) => format!("no, it is drained: {left}"),
    }
}

fn pairs(node: &v1::Node) -> String {
    let labels = |labels: &BTreeMap<String, String>| {
        let entries: Vec<String> =
            labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
        entries.join(", ")
    };
    let cpu = |milli| MilliCpu(milli).to_string();
    let role =
        if node.leader { format!("{}, leader", node.role()) } else { node.role().to_string() };

    output::pairs(&[
        ("id", node.id.clone()),
        ("host", node.hostname.clone()),
        ("role", role),
        ("status", node.status().to_string()),
        ("accepts tasks", availability(node)),
        ("address", node.address.clone()),
        ("subnet", node.subnet.clone()),
        ("labels", labels(&node.labels)),
        ("own labels", labels(&node.own_labels)),
        ("platform", node.platform.clone()),
        ("runtime", node.runtime.clone()),
        ("warren", node.version.clone()),
        ("tasks", node.tasks.to_string()),
        ("cpus", format!("{}, {} reserved", cpu(node.cpu_milli), cpu(node.cpu_reserved_milli))),
        (
            "memory",
            format!(
                "{}, {} reserved",
                output::size(node.memory_bytes),
                output::size(node.memory_reserved_bytes)
            ),
        ),
    ])
}
