//! Waits until the cluster knows which nodes are lost, because only then can their volumes be
//! replaced.

use crate::client::{Client, change, failover_request, node_error};
use crate::commands::confirm;
use crate::commands::volume::await_success;
use crate::error::{Error, Exit, Result};
use crate::output;
use std::time::{Duration, Instant};
use warren_core::hazard::HazardKind;
use warren_wire::v1;

/// How long to wait until each silent node is either back or down.
const SILENCE_TIMEOUT: Duration = Duration::from_mins(3);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// What to do about nodes that have failed all at once. The leader then suspects its own network,
/// and doesn't take them for down until they're drained.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::commands) enum Silence {
    /// Fail, because the user hasn't said that any node is lost.
    Refuse,
    /// Ask whether to give them up.
    Ask,
    /// Give them up.
    GiveUp,
}

impl Silence {
    /// The choice of a user who has said that nodes are lost.
    pub(in crate::commands) const fn with_yes(yes: bool) -> Self {
        if yes { Self::GiveUp } else { Self::Ask }
    }

    /// If `node` is silent, waits until it's back or down.
    pub(in crate::commands) async fn await_verdict(self, client: &Client, node: &str) -> Result {
        let request = v1::FindLostVolumesRequest { node_id: node.to_owned(), ..Default::default() };
        let found = client.backups().find_lost_volumes(failover_request(request.clone())).await;

        // Tokens that are limited to apps may not ask, and a transfer makes its own checks.
        if found.is_ok_and(|found| !found.get_ref().silent_nodes.is_empty()) {
            find_lost(client, &request, self).await?;
        }
        Ok(())
    }

    /// The error for a user who hasn't said that `nodes` are lost.
    pub(in crate::commands) fn unaccepted_loss(nodes: &str) -> Error {
        Error::new(Exit::Failed, format!("{nodes} may still have newer data")).hint(
            "a node that's only cut off still accepts writes. Reconnect it, or power it off and add --accept-loss",
        )
    }
}

pub(super) async fn find_lost(
    client: &Client,
    request: &v1::FindLostVolumesRequest,
    silence: Silence,
) -> Result<v1::FindLostVolumesResponse> {
    let mut deadline = Instant::now() + SILENCE_TIMEOUT;
    let mut announced = String::new();
    loop {
        let found = client.backups().find_lost_volumes(failover_request(request.clone())).await;
        let found = found.map_err(node_error)?.into_inner();
        if found.silent_nodes.is_empty() {
            return Ok(found);
        }

        let names = found.silent_nodes.join(", ");
        if found.held_node_ids.len() == found.silent_nodes.len() {
            if silence == Silence::Refuse {
                return Err(Silence::unaccepted_loss(&names));
            }
            confirm(
                silence == Silence::GiveUp,
                &format!("Give up {names}, and run their tasks on the other nodes?"),
            )?;
            for node in &found.held_node_ids {
                give_up(client, node).await?;
            }
            output::say(format_args!(
                "drained {names}; if one returns, run `warren node activate`"
            ));
            deadline = Instant::now() + SILENCE_TIMEOUT;
        } else if Instant::now() > deadline {
            return Err(Error::new(Exit::Failed, format!("neither connected nor down: {names}"))
                .hint("see `warren node ls`"));
        } else if names != announced {
            output::say(format_args!("waiting to hear from {names}"));
            announced = names;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Drains a lost node, so that it gets no tasks even if it returns.
pub(in crate::commands) async fn give_up(client: &Client, node_id: &str) -> Result {
    let message = v1::SetNodeAvailabilityRequest {
        node_id: node_id.to_owned(),
        availability: v1::NodeAvailability::Drain.into(),
        within_ms: None,
        // The user has just given up whatever runs there.
        accept: vec![HazardKind::StopsService.to_string()],
    };
    client.nodes().set_node_availability(change(message)?).await?;
    Ok(())
}

/// Follows the restores that an interrupted command has left running.
pub(super) async fn await_restores(client: &Client) -> Result {
    let listed = client
        .volumes()
        .list_all_volumes(failover_request(v1::ListVolumesRequest::default()))
        .await?;
    for transfer in listed.into_inner().volumes.into_iter().filter_map(|volume| volume.transfer) {
        // An exchange on a lost node never ends by itself.
        if transfer.kind() != v1::TransferKind::Restore
            || transfer.phase() == v1::TransferPhase::Exchanging
        {
            continue;
        }

        // If it has failed, its volumes are still lost, and the plan has them.
        if let Err(error) = await_success(client, &transfer).await
            && error.exit == Exit::Unfinished as u8
        {
            return Err(error);
        }
    }
    Ok(())
}
