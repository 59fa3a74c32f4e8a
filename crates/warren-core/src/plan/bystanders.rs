//! Tasks that have no part in a rollout, but that visitors still need. The rollout goes on as if
//! they weren't there, and so leaves them running.

use super::Planner;
use super::task_view::TaskView;
use super::wanted_slots::WantedSlots;
use crate::id::RevisionNumber;
use crate::objects::service::Service;
use crate::rollout::{Facts, Kind, Phase, Rollout};
use crate::scheduler::is_met;
use crate::spec::{Mode, Strategy};
use crate::units::Weight;

/// The revision of an earlier rollout, if it serves because the stable one can't, and the new one
/// hasn't taken over.
pub(super) fn serving_predecessor(
    service: &Service,
    rollout: &Rollout,
    tasks: &[TaskView<'_>],
    facts: &Facts<'_>,
) -> Option<RevisionNumber> {
    let predecessor = rollout.predecessor?.revision;
    let has_weight = service.split.weight_of(predecessor)? > Weight::ZERO;

    // While the predecessor still has a weight, it serves until the stable tasks have started, so
    // those only count as down if they're sick.
    let is_stable_down = facts.from.ready == 0 && (facts.from.sick > 0 || !has_weight);
    let new_serves = facts.to.ready > 0 && facts.share > Some(Weight::ZERO);
    let serves = tasks.iter().any(|task| task.revision == predecessor && task.is_serving());
    let is_needed =
        (is_stable_down && !new_serves) || (has_weight && rollout.weighted_predecessor().is_some());
    (serves && is_needed && facts.replicas > 0).then_some(predecessor)
}

/// Whether `task` belongs to a global service, on a node that only the update's own constraints
/// exclude. It stays until that update is accepted, or else a constraint would take effect past
/// every gate, and even if the update fails.
pub(super) fn is_excluded_by_update(
    planner: &Planner<'_>,
    service: &Service,
    rollout: &Rollout,
    wanted: &WantedSlots,
    task: &TaskView<'_>,
) -> bool {
    let is_pending = rollout.kind == Kind::Update && rollout.is_undecided();
    if service.spec.mode != Mode::Global || !is_pending || Some(task.revision) != rollout.from {
        return false;
    }

    // Recreate never runs two versions at once.
    if rollout.strategy == Strategy::Recreate && rollout.phase > Phase::Preparing {
        return false;
    }

    let Some(old) = service.revisions.get(&task.revision) else { return false };
    let Some(node) = planner.node(task.node) else { return false };
    let fits = node.is_open() && old.placement.constraints.iter().all(|rule| is_met(rule, node));
    task.is_wanted() && fits && wanted.index(task.slot).is_none()
}
