//! Decides which slots of a paused rolling update belong to the new revision, and how the two share
//! its limits.

use super::slots::{count, to_u32};
use super::task_view::TaskView;
use crate::command::Command;
use crate::id::{RevisionNumber, Slot, TaskId};
use crate::objects::task::{Desired, StopReason};
use crate::rollout::{ReplacementLimits, Rollout};
use crate::spec::Order;
use std::collections::{BTreeMap, BTreeSet};

/// The slots of one revision, and the tasks in them.
pub(super) struct Part<'a> {
    pub(super) revision: RevisionNumber,
    pub(super) slots: Vec<Slot>,
    pub(super) tasks: Vec<TaskView<'a>>,
}

impl Part<'_> {
    /// How many serving tasks it lacks once `commands` are applied.
    pub(super) fn unavailable(&self, commands: &[Command]) -> u32 {
        let mut drained: BTreeSet<TaskId> = BTreeSet::new();
        for command in commands {
            if let Command::DrainTasks { tasks, .. } = command {
                drained.extend(tasks);
            }
        }

        let serving = count(&self.tasks, |task| task.is_serving() && !drained.contains(&task.id));
        to_u32(self.slots.len()).saturating_sub(serving)
    }
}

/// How many more tasks may start. If old tasks stop first, one that's still stopping takes room
/// from both parts.
pub(super) fn room(limits: &ReplacementLimits, old: &Part<'_>, new: &Part<'_>) -> u32 {
    if limits.order == Order::StartFirst {
        return u32::MAX;
    }

    let live = |part: &Part<'_>| count(&part.tasks, |task| task.is_live());
    to_u32(old.slots.len() + new.slots.len()).saturating_sub(live(old) + live(new))
}

/// The slots that the new revision has taken over. If their task exits, the next one is of the new
/// revision too.
pub(super) fn taken_slots(rollout: &Rollout, tasks: &[TaskView<'_>]) -> BTreeSet<Slot> {
    let mut by_slot: BTreeMap<Slot, Vec<&TaskView<'_>>> = BTreeMap::new();
    for task in tasks {
        by_slot.entry(task.slot).or_default().push(task);
    }

    // While the old revision still runs, it's the better replacement for a task of one that has
    // failed.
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

        // If the old task was lost rather than replaced, the new one hasn't earned the slot, unless
        // it works.
        let was_lost =
            others().any(|task| task.desired == Desired::Run && task.changed >= newest.created);
        let works = newest.is_serving() && !rollout.failed_slots.contains_key(&newest.slot);
        !was_lost || works
    };
    by_slot.iter().filter(|(_, tasks)| is_taken(tasks)).map(|(slot, _)| *slot).collect()
}
