//! Decides which slots of a paused rolling update belong to the new revision.

use super::task_view::TaskView;
use crate::id::Slot;
use crate::objects::task::{Desired, StopReason};
use crate::rollout::Rollout;
use std::collections::{BTreeMap, BTreeSet};

/// The slots that the new revision has taken over. If their task exits, the next one is of the new revision too.
pub(super) fn taken_slots(rollout: &Rollout, tasks: &[TaskView<'_>]) -> BTreeSet<Slot> {
    let mut by_slot: BTreeMap<Slot, Vec<&TaskView<'_>>> = BTreeMap::new();
    for task in tasks {
        by_slot.entry(task.slot).or_default().push(task);
    }

    // While the old revision still runs, it's the better replacement for a task of one that has failed.
    let old_runs = tasks.iter().any(|task| Some(task.revision) == rollout.from && task.is_wanted());
    let prefers_old = old_runs && rollout.is_paused_by_failure();

    let is_taken = |tasks: &[&TaskView<'_>]| {
        let Some(newest) = tasks.iter().max_by_key(|task| task.id) else { return false };
        let others = || tasks.iter().filter(|task| task.revision != rollout.to);
        if newest.revision != rollout.to || others().any(|task| task.is_wanted()) {
            return false;
        }
        if prefers_old && !newest.is_wanted() {
            return false;
        }

        // A slot that was scaled in and is wanted again counts as an added one.
        if let Desired::Drain { reason, .. } | Desired::Stop { reason } = newest.desired
            && reason == StopReason::ScaledIn
        {
            return false;
        }

        // If the old task was lost rather than replaced, the new one hasn't earned the slot, unless it works.
        let was_lost =
            others().any(|task| task.desired == Desired::Run && task.changed >= newest.created);
        let works = newest.is_serving() && !rollout.failed_slots.contains_key(&newest.slot);
        !was_lost || works
    };
    by_slot.iter().filter(|(_, tasks)| is_taken(tasks)).map(|(slot, _)| *slot).collect()
}
