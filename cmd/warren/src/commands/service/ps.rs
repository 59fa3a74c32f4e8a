//! `warren service ps`

use crate::client::{ClientArgs, StaleArgs, request, service_error};
use crate::commands::Run;
use crate::error::Result;
use crate::output::{self, OutputArgs};
use clap::Args;
use std::time::Duration;
use warren_core::units::counted;
use warren_view::format::{image, task_state};
use warren_wire::v1::{self, DesiredState};

/// List the tasks of a service
#[derive(Args, Debug)]
#[command(after_help = examples!("warren service ps web", "warren service ps --node worker-2"))]
pub struct Ps {
    /// Name or ID of the service [default: all services]
    name: Option<String>,
    /// Show only tasks on this node
    #[arg(long, value_name = "NODE")]
    node: Option<String>,
    /// Include tasks that have exited
    #[arg(long, short)]
    all: bool,
    #[command(flatten)]
    stale: StaleArgs,
    #[command(flatten)]
    output: OutputArgs,
}

impl Run for Ps {
    async fn run(self, client: &ClientArgs) -> Result {
        let client = self.stale.connect(client).await?;
        let message = v1::ListTasksRequest {
            service_id: self.name.unwrap_or_default(),
            node_id: self.node.unwrap_or_default(),
            include_runs: true,
            ..Default::default()
        };
        let response =
            client.tasks().list_all_tasks(request(message)).await.map_err(service_error)?;
        let mut tasks = response.into_inner().tasks;
        if !self.all {
            tasks.retain(|task| !is_past(task));
        }
        output::print(self.output.output, &tasks, |tasks| table(tasks))
    }
}

/// Whether a task exited because it was told to. A task that exited for another reason is still
/// shown.
pub fn is_past(task: &v1::Task) -> bool {
    let was_stopped = task.desired() != DesiredState::Run;
    // `warren job runs` shows how runs ended.
    task.has_ended() && (was_stopped || task.slot == 0)
}

/// Formats tasks as a table.
pub fn table(tasks: &[v1::Task]) -> String {
    let rows = tasks.iter().map(|task| {
        let restarts = task.restarts.filter(|restarts| *restarts > 0);
        let [cpu, memory] = output::usage(task.usage);
        vec![
            task.id.clone(),
            warren_core::id::Slot(task.slot).task_name(&task.service),
            format!("v{}", task.version),
            image(&task.image),
            task.node.clone(),
            address(task),
            task_state(task),
            output::duration(Duration::from_millis(task.phase_age_ms)),
            cpu,
            memory,
            restarts.map(|restarts| restarts.to_string()).unwrap_or_default(),
            detail(task),
        ]
    });

    let header = [
        "ID", "TASK", "VERSION", "IMAGE", "NODE", "ADDRESS", "STATE", "FOR", "CPU", "MEMORY",
        "RESTARTS", "DETAIL",
    ];
    output::table(&header, rows)
}

fn detail(task: &v1::Task) -> String {
    match (task.oom_kills(), task.detail.as_str()) {
        (0, detail) => detail.to_owned(),
        (kills, "") => counted(kills, "OOM kill"),
        (kills, detail) => format!("{}; {detail}", counted(kills, "OOM kill")),
    }
}

/// The address, with the ports of the node that forward to this task alone:
/// `10.210.0.2 (8080->80)`.
fn address(task: &v1::Task) -> String {
    let ports: Vec<_> = task.host_ports.iter().map(super::ls::host_port).collect();
    let ports = if ports.is_empty() { String::new() } else { format!(" ({})", ports.join(", ")) };
    format!("{}{ports}", task.address)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_ports_are_shown() {
        let mut task = v1::Task { address: "10.210.0.2".into(), ..v1::Task::default() };
        assert_eq!(address(&task), "10.210.0.2");
        task.host_ports =
            vec![v1::Port { container: Some(80), host: Some(8080), ..v1::Port::default() }];
        assert_eq!(address(&task), "10.210.0.2 (8080->80)");
    }
}
