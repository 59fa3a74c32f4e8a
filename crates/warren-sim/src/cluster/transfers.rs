//! Stands in for the copying that releases and rollouts wait for. Tests play that of their own
//! transfers.

use std::collections::BTreeSet;
use warren_core::State;
use warren_core::command::Command;
use warren_core::leader::transfers::{advance, due};
use warren_core::objects::transfer::{CopyReport, TransferPhase, TransferStep};

/// The next step of each such transfer. Copying takes one round of planning, and fails for a volume
/// named `huge`.
pub(super) fn next_steps(state: &State) -> Vec<Command> {
    let mut commands = Vec::new();
    let mut running = BTreeSet::new();

    for transfer in state
        .active_transfers()
        .filter(|transfer| transfer.parent.is_some() && transfer.is_streaming())
    {
        let step = if transfer.volumes().any(|name| name.as_str() == "huge") {
            TransferStep::Fail("the disk is too full".to_owned())
        } else {
            TransferStep::Copied(CopyReport::default())
        };
        commands.push(advance(transfer.id, transfer.phase, step));
        running.insert(transfer.id);
    }

    for transfer in due(state, &running).into_iter().filter(|transfer| transfer.parent.is_some()) {
        commands.push(advance(transfer.id, TransferPhase::Queued, TransferStep::Begin));
    }
    commands
}
