//! Keeps a rollout's record of disturbances up to date.

use super::Planner;
use crate::analysis::judge::CELL;
use crate::objects::service::Service;
use crate::outside_faults;
use crate::rollout::{Phase, Rollout, Transition};

/// The transition that begins or ends a disturbance, if one is due. Propose it before any verdict.
pub(super) fn transition(
    planner: &mut Planner<'_>,
    service: &Service,
    rollout: &Rollout,
) -> Option<Transition> {
    if rollout.phase <= Phase::Preparing || rollout.phase.is_back() {
        return None;
    }

    // Some causes end without a report, and so does the time to recover.
    if rollout.excuses(planner.now) {
        planner.wake(planner.now.after(CELL));
    }

    let cause = outside_faults::find(planner.view(), service, rollout);
    let ongoing = rollout.disturbance.as_ref().filter(|disturbance| disturbance.until.is_none());
    match (ongoing, cause) {
        (None, None) => None,
        (None, Some(cause)) => Some(Transition::Disturb(cause)),
        (Some(_), None) => Some(Transition::Recover),
        (Some(ongoing), Some(cause)) => {
            cause.outranks(&ongoing.cause).then_some(Transition::Disturb(cause))
        }
    }
}
