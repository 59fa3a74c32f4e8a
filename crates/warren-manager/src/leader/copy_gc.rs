//! Expires copies, and has nodes delete those that were removed, have expired or were never
//! completed.

use crate::relay::{NodeAccess as _, Relay};
use crate::wall_clock::wall_now;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{MissedTickBehavior, interval, sleep};
use warren_core::command::Command;
use warren_core::id::NodeId;
use warren_core::leader::transfers::expire_copies;
use warren_core::objects::service::Actor;
use warren_core::objects::volume_copy::{CopyChange, VolumeCopy};

/// How often the state is checked.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long a node gets to notice that a transfer has ended, and to stop writing its copy.
const GRACE: Duration = Duration::from_secs(2);
/// The delay after a failure. A container may still be using the copy.
const RETRY_AFTER: Duration = Duration::from_secs(15);
/// Maximum nodes deleting concurrently.
const NODES_AT_ONCE: usize = 16;
/// Maximum commands per write. The rest follow in the next round.
const EXPIRIES_AT_ONCE: usize = 100;

/// Runs for one term of leadership.
pub(super) async fn run(relay: Relay) {
    let mut busy = BTreeSet::new();
    let mut deletions = FuturesUnordered::new();
    let mut ticks = interval(POLL_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);

    loop {
        tokio::select! {
            Some(node) = deletions.next() => { busy.remove(&node); }
            _ = ticks.tick() => {}
        }

        let state = Arc::clone(&relay.raft.state().borrow());
        let mut expiries = expire_copies(&state, wall_now());
        expiries.truncate(EXPIRIES_AT_ONCE);
        if !expiries.is_empty()
            && let Err(error) = relay.raft.propose(expiries).await
        {
            tracing::warn!(%error, "cannot expire copies");
        }

        let mut by_node: BTreeMap<NodeId, Vec<VolumeCopy>> = BTreeMap::new();
        for copy in state.copies().filter(|copy| !copy.is_kept() && state.is_up(copy.node)) {
            by_node.entry(copy.node).or_default().push(copy.clone());
        }

        for (node, copies) in by_node {
            if busy.len() < NODES_AT_ONCE && busy.insert(node) {
                deletions.push(delete_all(&relay, node, copies));
            }
        }
    }
}

async fn delete_all(relay: &Relay, node: NodeId, copies: Vec<VolumeCopy>) -> NodeId {
    sleep(GRACE).await;

    let mut has_failed = false;
    for copy in copies {
        if let Err(error) = delete(relay, &copy).await {
            tracing::warn!(%node, volume = %copy.location, error, "cannot delete a copy");
            has_failed = true;
        }
    }

    if has_failed {
        sleep(RETRY_AFTER).await;
    }
    node
}

async fn delete(relay: &Relay, copy: &VolumeCopy) -> Result<(), String> {
    let volume = copy.location.volume.clone();

    // Once the record is gone, a new volume may use the name, so a stale state isn't enough to
    // delete by.
    relay.raft.barrier().await.map_err(|error| error.to_string())?;
    let state = Arc::clone(&relay.raft.state().borrow());
    if !state.copies_of(&volume).contains(copy) {
        return Ok(());
    }
    relay.remove_volume(copy.node, &copy.location).await.map_err(|error| error.message)?;

    let deleted = Command::ChangeCopy {
        volume,
        id: copy.id,
        change: CopyChange::Deleted,
        by: Actor::warren(),
    };
    relay.raft.propose(vec![deleted]).await.map_err(|error| error.to_string())?;
    Ok(())
}
