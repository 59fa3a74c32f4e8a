//! Chooses the target of a leadership transfer, which openraft then carries out.
//!
//! openraft can't cancel a transfer: from its start, the leader rejects writes until the next
//! election. So the leader first probes the voters, and only transfers to one that responds, has
//! caught up and has free disk space.

use crate::error::TransferError;
use crate::shared::{Leadership, Shared, is_only_voter};
use crate::transport::Rpc;
use crate::types::Metrics;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use openraft::ServerState;
use serde::{Deserialize, Serialize};
use std::time::Duration;
use tokio::time::timeout;
use warren_core::id::NodeId;

/// The timeout of each half of a transfer: the probe and the election. It's many times the normal
/// duration, and shorter than an operator waits for a process to stop.
const STEP_TIMEOUT: Duration = Duration::from_secs(1);

/// A voter's response to a probe, which asks whether it could lead.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Readiness {
    Ready,
    DiskFull,
    Behind,
}

/// Transfers leadership to the first voter that is ready for it, and returns the new leader.
pub(crate) async fn transfer_leader(shared: &Shared) -> Result<NodeId, TransferError> {
    let metrics = shared.metrics();
    if metrics.state != ServerState::Leader {
        return Err(TransferError::NotLeader);
    }
    if is_only_voter(&metrics) {
        return Err(TransferError::Alone);
    }

    let target = choose_target(shared, &metrics).await?;
    shared.core.trigger().transfer_leader(target.0).await.map_err(|_| TransferError::NotLeader)?;

    // Wait until an entry of the next leader is applied here. By then, every write in flight has
    // its response.
    let old_term = metrics.current_term;
    let has_applied_newer_term =
        |metrics: &Metrics| metrics.last_applied.is_some_and(|id| id.leader_id.term > old_term);
    shared.wait_until(STEP_TIMEOUT, has_applied_newer_term).await;
    let Some(leader) = shared.metrics().current_leader.filter(|leader| *leader != metrics.id)
    else {
        return Err(TransferError::NotTaken { why: format!("{target} did not win the election") });
    };

    // Wait for the proposer to publish the change, because callers expect to see it when this
    // returns.
    let mut leadership = shared.leadership.clone();
    let _ = timeout(
        STEP_TIMEOUT,
        leadership.wait_for(|current| *current != Leadership::Leader { term: old_term }),
    )
    .await;
    tracing::info!(leader, "leadership transferred");
    Ok(NodeId(leader))
}

/// Transfers leadership because the disk of this manager is full. If all disks are full, it remains
/// the leader, since the state can still be read.
pub(crate) async fn transfer_on_full_disk(shared: &Shared) {
    tracing::warn!("the disk is full, transferring leadership to a manager with free space");
    if let Err(error) = transfer_leader(shared).await {
        tracing::warn!(error = %error, "leadership was not transferred, leading with a full disk");
    }
}

/// Handles the probe of a leader whose log ends at `last`. It gives this manager some time to catch
/// up.
pub(crate) async fn readiness(shared: &Shared, last: Option<u64>) -> Readiness {
    if shared.is_full() {
        return Readiness::DiskFull;
    }
    let caught_up =
        shared.wait_until(STEP_TIMEOUT * 3 / 4, |raft| raft.last_log_index >= last).await;
    if caught_up { Readiness::Ready } else { Readiness::Behind }
}

async fn choose_target(shared: &Shared, raft: &Metrics) -> Result<NodeId, TransferError> {
    let probe = async |id| {
        let node = NodeId(id);
        let address = shared.address(id).unwrap_or_default();
        (
            node,
            shared.peers.call(node, &address, Rpc::Probe, &raft.last_log_index, STEP_TIMEOUT).await,
        )
    };
    let voters = raft.membership_config.voter_ids().filter(|id| *id != raft.id);
    let mut probes: FuturesUnordered<_> = voters.map(probe).collect();

    let mut failures = Vec::new();
    while let Some((node, response)) = probes.next().await {
        let failure = match response {
            Ok(Readiness::Ready) => return Ok(node),
            Ok(Readiness::DiskFull) => format!("{node} has a full disk"),
            Ok(Readiness::Behind) => format!("{node} did not catch up"),
            Err(error) => error.to_string(),
        };
        failures.push(failure);
    }
    Err(TransferError::NotTaken { why: failures.join(", ") })
}
