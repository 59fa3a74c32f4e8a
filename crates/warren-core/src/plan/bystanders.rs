//! Tasks that have no part in a rollout, but that visitors still need. The rollout goes on as if they weren't there,
//! and so leaves them running.

use super::task_view::TaskView;
use crate::id::RevisionNumber;
use crate::objects::service::Service;
use crate::rollout::{Facts, Rollout};
use crate::units::Weight;

/// The revision of an earlier rollout, if it serves because the stable one can't, and the new one hasn't taken over.
pub(super) fn serving_predecessor(
    service: &Service,
    rollout: &Rollout,
    tasks: &[TaskView<'_>],
    facts: &Facts<'_>,
) -> Option<RevisionNumber> {
    let predecessor = rollout.predecessor?.revision;
    let has_weight = service.split.weight_of(predecessor)? > Weight::ZERO;

    // While the predecessor still has a weight, it serves until the stable tasks have started, so those only count as
    // down if they're sick.
    let is_stable_down = facts.from.ready == 0 && (facts.from.sick > 0 || !has_weight);
    let new_serves = facts.to.ready > 0 && facts.share > Some(Weight::ZERO);
    let serves = tasks.iter().any(|task| task.revision == predecessor && task.is_serving());
    let is_needed =
        (is_stable_down && !new_serves) || (has_weight && rollout.weighted_predecessor().is_some());
    (serves && is_needed && facts.replicas > 0).then_some(predecessor)
}
