//! Turns the transitions of a rollout into guarded commands.

use super::Planner;
use crate::command::{Command, Guard};
use crate::objects::service::Service;
use crate::rollout::{Rollout, Transition};

/// Proposes transitions in order, each of which only applies after the one before it.
pub(super) fn propose(
    planner: &mut Planner<'_>,
    service: &Service,
    rollout: &Rollout,
    transitions: impl IntoIterator<Item = Transition>,
) {
    for (guard, to) in Guard::chain(rollout.seq, planner.now).zip(transitions) {
        planner.plan.commands.push(Command::MoveRollout {
            service: service.id,
            rollout: rollout.id,
            guard,
            to,
        });
    }
}
