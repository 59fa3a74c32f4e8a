//! Decides which transfers the leader runs, and which copies it gives up.

use crate::command::Command;
use crate::id::{CopyId, NodeId};
use crate::objects::service::Actor;
use crate::objects::transfer::{
    Transfer, TransferChange, TransferKind, TransferPhase, TransferStep,
};
use crate::objects::volume_copy::CopyChange;
use crate::state::State;
use crate::time::WallTime;
use std::collections::BTreeSet;
use std::sync::Arc;

/// How many transfers a node takes part in at once. More would only share its disk, and lengthen
/// each other's pauses. With a single one, a long move would hold up an urgent restore.
pub const TRANSFERS_PER_NODE: usize = 2;

/// The queued transfers that may begin and those that wait for their exchange, besides those that
/// this leader is `running`.
#[must_use]
pub fn due<'s>(state: &'s State, running: &BTreeSet<CopyId>) -> Vec<&'s Arc<Transfer>> {
    let mut busy: Vec<_> = running.iter().filter_map(|id| state.transfer(*id)).collect();
    let mut queue: Vec<_> = state
        .active_transfers()
        .filter(|transfer| {
            transfer.phase == TransferPhase::Queued && !running.contains(&transfer.id)
        })
        .collect();
    queue.sort_by_key(|transfer| (!is_urgent(transfer), transfer.since));

    // Tasks are waiting for an exchange, and it takes no time.
    let mut due: Vec<_> = state
        .active_transfers()
        .filter(|transfer| {
            transfer.phase == TransferPhase::Exchanging && !running.contains(&transfer.id)
        })
        .collect();
    for transfer in queue {
        let has_room = |node: NodeId| {
            let mut on_node: Vec<_> =
                busy.iter().filter(|other| other.from == node || other.to == node).collect();
            if is_urgent(transfer) {
                on_node.retain(|other| other.phase != TransferPhase::Uploading);
            }

            // A task can drag out the copy of its volume, so a user gets one transfer per node,
            // unless something is waiting for the second.
            let is_second = transfer.by.is_person()
                && on_node.iter().any(|other| other.by.name == transfer.by.name);
            on_node.len() < TRANSFERS_PER_NODE && (!is_second || is_urgent(transfer))
        };
        if has_room(transfer.from) && has_room(transfer.to) {
            busy.push(transfer);
            due.push(transfer);
        }
    }
    due
}

fn is_urgent(transfer: &Transfer) -> bool {
    transfer.kind == TransferKind::Restore || transfer.parent.is_some()
}

/// The commands that fail the transfers that nobody is running. They can't be resumed, because the
/// sender's hashes were only in its memory.
#[must_use]
pub fn fail_orphans(state: &State, running: &BTreeSet<CopyId>) -> Vec<Command> {
    const WHY: &str = "the cluster's leader changed or restarted: try again";
    state
        .active_transfers()
        .filter(|transfer| transfer.is_streaming() && !running.contains(&transfer.id))
        .map(|transfer| advance(transfer.id, transfer.phase, TransferStep::Fail(WHY.to_owned())))
        .collect()
}

/// The commands for the copies whose retention has ended, and for those that no node can delete any
/// longer.
#[must_use]
pub fn expire_copies(state: &State, now: WallTime) -> Vec<Command> {
    let mut commands = Vec::new();
    for copy in state.copies() {
        // The record of a copy with the volume's own name stays as a tombstone, so that a new
        // volume avoids that name in case the machine rejoins.
        let is_abandoned =
            !copy.is_kept() && state.node(copy.node).is_none() && !copy.location.storage.is_named();

        let change = if is_abandoned {
            CopyChange::Deleted
        } else if state.has_expired(copy, now) {
            CopyChange::Expire
        } else {
            continue;
        };
        let volume = copy.location.volume.clone();
        commands.push(Command::ChangeCopy { volume, id: copy.id, change, by: Actor::warren() });
    }
    commands
}

/// The command that ends the phase `from` of a transfer.
#[must_use]
pub fn advance(id: CopyId, from: TransferPhase, step: TransferStep) -> Command {
    Command::ChangeTransfer {
        change: TransferChange::Advance { id, from, step },
        by: Actor::warren(),
    }
}
