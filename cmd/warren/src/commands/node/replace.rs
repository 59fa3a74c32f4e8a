//! `warren node replace`

use crate::client::{Client, ClientArgs, change, failover_request, node_error};
use crate::commands::accept::AcceptArgs;
use crate::commands::recovery::{Checked, Recovery, Silence, give_up};
use crate::commands::{Run, confirm};
use crate::error::{Error, Exit, Result};
use crate::output::{self, OutputArgs};
use clap::Args;
use std::time::Duration;
use warren_core::hazard::HazardKind;
use warren_wire::v1::{self, NodeRole, NodeStatus};

/// How long the transfers of a lost node get to fail. After that, the restore says which is in its
/// way.
const TRANSFER_END_SECONDS: u32 = 30;

/// Bring back what a lost server ran, and remove it from the cluster
///
/// Power the server off first, because one that's only cut off still accepts writes. Warren shows
/// which backup or snapshot each app will get, and asks once. It then restores the data on other
/// nodes, starts the apps there, and checks that they work. If one doesn't, the exit code is 1.
///
/// To use a new server, add it first with `warren node add`. If the command is interrupted, run it
/// again.
#[derive(Args, Debug)]
#[command(after_help = examples!("warren node replace two", "warren node replace two --with four"))]
pub struct Replace {
    /// Hostname or ID of the lost node
    name: String,
    /// Node that gets its data, and its role if it was a manager [default: for each app, one with
    /// room]
    #[arg(long, value_name = "NODE")]
    with: Option<String>,
    /// Don't ask for confirmation
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    accept: AcceptArgs,
    #[command(flatten)]
    output: OutputArgs,
}

impl Run for Replace {
    async fn run(self, client: &ClientArgs) -> Result {
        let client = client.connect().await?;
        let old = find(&client, &self.name).await?;
        let successor = match &self.with {
            Some(name) => Some(find_successor(&client, name).await?),
            None => None,
        };

        let to_node_id = successor.as_ref().map(|node| node.id.clone()).unwrap_or_default();
        let request = v1::FindLostVolumesRequest { node_id: old.id.clone(), to_node_id };
        let recovery = Recovery::plan(&client, request, Silence::with_yes(self.yes)).await?;
        check_down(&client, &old.id).await?;
        recovery.present()?;

        let host = &old.hostname;
        output::say(format_args!(
            "Make sure that {host} is powered off: if it's only cut off, it still accepts writes."
        ));
        confirm(self.yes, &format!("Replace {host}, and lose every write since those copies?"))?;
        // It may have returned while the user was reading.
        check_down(&client, &old.id).await?;

        give_up(&client, &old.id).await?;
        await_transfers_ended(&client, &old.id).await?;
        hand_over_role(&client, &old, successor.as_ref()).await?;
        let mut outcome = recovery.carry_out(&self.accept.with_yes(self.yes)).await?;
        outcome.check_apps(&client, Checked::All).await?;

        // This comes last, so that the command can be repeated until then.
        if outcome.is_incomplete {
            output::say(format_args!(
                "{host} stays in the cluster, drained, until the rest is back"
            ));
        } else {
            remove_unless_needed(&client, &old).await?;
        }
        output::print(self.output.output, &outcome, |_| String::new())?;
        outcome.verdict()
    }
}

async fn find(client: &Client, name: &str) -> Result<v1::Node> {
    let message = failover_request(v1::GetNodeRequest { node_id: name.to_owned() });
    let response = client.nodes().get_node(message).await.map_err(node_error)?;
    Ok(response.into_inner().node.unwrap_or_default())
}

async fn find_successor(client: &Client, name: &str) -> Result<v1::Node> {
    let node = find(client, name).await?;
    if node.status() != NodeStatus::Up || node.availability() != v1::NodeAvailability::Active {
        let why = format!("--with: {} is down or drained; nothing was changed", node.hostname);
        return Err(Error::new(Exit::Failed, why).hint("see `warren node ls`"));
    }
    Ok(node)
}

async fn check_down(client: &Client, id: &str) -> Result {
    let node = find(client, id).await?;
    if node.status() == NodeStatus::Down {
        return Ok(());
    }

    let host = &node.hostname;
    Err(Error::new(Exit::Failed, format!("{host} is still up; nothing was changed")).hint(format!(
        "to retire it without losing a write, run `warren node drain {host} --move-volumes`"
    )))
}

/// The leader only ends an exchange on a lost node once that has been given up.
async fn await_transfers_ended(client: &Client, node_id: &str) -> Result {
    for _ in 0..TRANSFER_END_SECONDS {
        let request = failover_request(v1::ListVolumesRequest::default());
        let volumes = client.volumes().list_all_volumes(request).await?.into_inner().volumes;
        if volumes.iter().all(|volume| volume.node_id != node_id || volume.transfer.is_none()) {
            break;
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    Ok(())
}

/// Demotes a lost manager, and promotes its successor.
async fn hand_over_role(client: &Client, old: &v1::Node, successor: Option<&v1::Node>) -> Result {
    if old.role() != NodeRole::Manager {
        return Ok(());
    }

    if let Some(successor) = successor.filter(|successor| successor.role() == NodeRole::Worker) {
        super::set_role(client, successor.id.clone(), NodeRole::Manager, "a manager").await?;
    }
    let message = v1::SetNodeRoleRequest { node_id: old.id.clone(), role: NodeRole::Worker.into() };
    client.nodes().set_node_role(change(message)?).await?;
    Ok(())
}

/// Removes a lost node, unless it has data that exists nowhere else. It could no longer rejoin with
/// that.
pub(super) async fn remove_unless_needed(client: &Client, node: &v1::Node) -> Result {
    let host = &node.hostname;
    let listed = client
        .volumes()
        .list_all_volumes(failover_request(v1::ListVolumesRequest::default()))
        .await?;
    if listed.into_inner().volumes.iter().any(|volume| volume.node_id == node.id) {
        output::say(format_args!(
            "{host} stays in the cluster, drained, because some of its data isn't back"
        ));
        return Ok(());
    }

    let accept = vec![HazardKind::LosesCopies.to_string()];
    let message = v1::RemoveNodeRequest { node_id: node.id.clone(), force: true, accept };
    let removed = client.nodes().remove_node(change(message)?).await?;
    output::say(format_args!(
        "removed {host} from the cluster; take its address out of your DNS records"
    ));
    super::warn(&removed.into_inner().warning);
    Ok(())
}
