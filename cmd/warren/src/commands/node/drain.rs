//! `warren node drain`

use crate::client::{Client, ClientArgs, failover_request, node_error, request};
use crate::commands::Run;
use crate::commands::accept::AcceptArgs;
use crate::commands::volume::move_anywhere;
use crate::error::{Error, Exit, Result};
use crate::output;
use clap::Args;
use std::time::Duration;
use warren_core::time::millis;
use warren_core::units::counted;
use warren_wire::convert::hazard::hazard_names;
use warren_wire::v1::{self, NodeAvailability};

/// How often the command polls the drained node. It is short because people watch this.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Move all tasks away from a node
///
/// The node gets no new tasks until you run `warren node activate`. A task that its service needs
/// to stay available stays until a replacement is ready, or until the deadline. If you drain a node
/// again, the new deadline applies.
///
/// Tasks that mount one of the node's volumes or directories stop, and start again after
/// `warren node activate`. You have to accept that first. With --move-volumes, tasks with volumes
/// restart on other nodes instead, with their data.
///
/// If each task has a volume of its own, the service keeps the tasks that it cannot spare until the
/// deadline.
#[derive(Args, Debug)]
#[command(after_help = examples!(
    "warren node drain worker-2 --wait",
    "warren node drain worker-2 --move-volumes",
    "warren node drain worker-2 --deadline 10m"
))]
pub struct Drain {
    /// Hostname or ID of the node
    name: String,
    /// Move all remaining tasks after this time, even those that their services cannot spare
    #[arg(long, value_name = "TIME", value_parser = crate::flags::parse::duration)]
    deadline: Option<Duration>,
    /// First move the node's volumes to other nodes, one after the other
    #[arg(long)]
    move_volumes: bool,
    #[command(flatten)]
    accept: AcceptArgs,
    /// Wait until the node has no tasks
    #[arg(long, short)]
    wait: bool,
    /// Stop waiting after this time; the work continues (exit code 4)
    #[arg(long, value_name = "TIME", default_value = "10m",
        value_parser = crate::flags::parse::duration, requires = "wait")]
    wait_timeout: Duration,
}

impl Run for Drain {
    async fn run(self, client: &ClientArgs) -> Result {
        let client = client.connect().await?;
        let node = Box::pin(self.begin(&client)).await?;
        match super::drain_left(&node) {
            None => output::say(format_args!("{} takes no new tasks", node.hostname)),
            Some(_) => {
                let within = output::duration(self.deadline.unwrap_or_default());
                let host = &node.hostname;
                output::say(format_args!(
                    "{host} takes no new tasks, and all that remain move after {within}"
                ));
            }
        }
        if !self.wait {
            return Ok(());
        }

        let mut tasks_left = node.tasks;
        let unfinished = |why: &str, tasks_left: u32| {
            Error::new(Exit::Unfinished, format!("{why}; {} to go", counted(tasks_left, "task")))
                .hint(format!("the drain continues; see `warren service ps --node {}`", self.name))
        };
        tokio::select! {
            result = await_drained(&client, &node.id, &mut tasks_left) => result?,
            () = tokio::time::sleep(self.wait_timeout) => {
                let time = output::duration(self.wait_timeout);
                return Err(unfinished(&format!("not drained after {time}"), tasks_left));
            }
            _ = tokio::signal::ctrl_c() => return Err(unfinished("stopped watching", tasks_left)),
        }

        output::say(format_args!("{} is drained: it has no tasks", node.hostname));
        Ok(())
    }
}

impl Drain {
    async fn begin(&self, client: &Client) -> Result<v1::Node> {
        let moved_count =
            if self.move_volumes { move_volumes(client, &self.name).await? } else { 0 };

        let mut message = v1::SetNodeAvailabilityRequest {
            node_id: self.name.clone(),
            availability: NodeAvailability::Drain.into(),
            within_ms: self.deadline.map(millis),
            accept: self.accept.names(),
        };
        let call = async |message| super::set_availability(client, message).await;

        match self.accept.send(&mut message, call).await {
            // The usual hint says that nothing was changed.
            Err(error) if moved_count > 0 && !error.hazards.is_empty() => {
                let names = hazard_names(&error.hazards);
                Err(error.hint(format!(
                    "its volumes have moved, but it isn't drained. To go ahead, repeat the command with --accept {names}"
                )))
            }
            result => result,
        }
    }
}

/// Returns the number of moves. This precedes the drain, which would stop the volumes' tasks for
/// the whole copy.
async fn move_volumes(client: &Client, name: &str) -> Result<usize> {
    let node = find_node(client, name).await?;
    let mut count = 0;

    // List them again each time, because a move takes linked volumes along.
    while let Some(volume) = volumes_on(client, &node).await?.first() {
        if let Err(mut error) = move_anywhere(client, &volume.name).await {
            error.message = format!(
                "{} isn't drained, because of volume {}: {}",
                node.hostname, volume.name, error.message
            );
            return Err(error);
        }
        count += 1;
    }
    Ok(count)
}

async fn find_node(client: &Client, name: &str) -> Result<v1::Node> {
    let message = request(v1::GetNodeRequest { node_id: name.to_owned() });
    let response = client.nodes().get_node(message).await.map_err(node_error)?;
    Ok(response.into_inner().node.unwrap_or_default())
}

async fn volumes_on(client: &Client, node: &v1::Node) -> Result<Vec<v1::Volume>> {
    let response =
        client.volumes().list_all_volumes(request(v1::ListVolumesRequest::default())).await?;
    let mut volumes = response.into_inner().volumes;
    volumes.retain(|volume| volume.node_id == node.id);
    Ok(volumes)
}

async fn await_drained(client: &Client, node: &str, remaining: &mut u32) -> Result {
    loop {
        let message = v1::GetNodeRequest { node_id: node.to_owned() };
        let response = client.nodes().get_node(failover_request(message)).await?;
        let tasks = response.into_inner().node.unwrap_or_default().tasks;
        if tasks == 0 {
            return Ok(());
        }

        if tasks != *remaining {
            output::say(format_args!("{} to go", counted(tasks, "task")));
            *remaining = tasks;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
