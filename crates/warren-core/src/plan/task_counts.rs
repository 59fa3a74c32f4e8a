//! Counts the tasks of a rollout's revisions.

use super::slots::{is_done, to_u32};
use super::task_view::TaskView;
use super::wanted_slots::WantedSlots;
use crate::id::RevisionNumber;
use crate::objects::service::Service;
use crate::rollout::{RevisionTasks, Rollout};
use crate::time::ClusterTime;
use std::collections::BTreeSet;

/// Counts the tasks of one revision.
pub(super) struct Counter<'c, 'a> {
    pub(super) service: &'a Service,
    pub(super) rollout: &'c Rollout,
    pub(super) now: ClusterTime,
    pub(super) wanted: &'c WantedSlots,
}

impl Counter<'_, '_> {
    pub(super) fn count<'t, 'a: 't>(
        &self,
        tasks: impl Iterator<Item = &'t TaskView<'a>>,
        revision: RevisionNumber,
    ) -> RevisionTasks {
        let mut counts = RevisionTasks::default();
        let mut done_slots = BTreeSet::new();
        let mut serving_slots = BTreeSet::new();
        let mut sick_slots = BTreeSet::new();
        let mut sick_at = None;
        for task in tasks {
            let slot = self.wanted.index(task.slot);
            if task.is_sick(self.rollout.started)
                || self.service.failures.contains_key(&(task.revision, task.slot))
            {
                sick_slots.extend(slot);
            }

            if !task.is_live() {
                // A task that has failed for good doesn't complete its slot after an overrule: that
                // only accepts a version that runs.
                let is_dead = self.rollout.is_overruled
                    && revision == self.rollout.to
                    && task.end_was_failure();
                if is_done(self.service, revision, task) && !is_dead {
                    done_slots.extend(slot);
                }
                continue;
            }

            counts.live += 1;
            counts.wanted += u32::from(task.is_wanted());
            if !task.is_serving() {
                sick_at = sick_at.or_else(|| task.sick_at());
                continue;
            }

            counts.ready += 1;
            serving_slots.extend(slot);
            let available_at =
                task.proven_since().map(|since| since.after(self.rollout.min_ready()));
            if available_at.is_some_and(|available_at| available_at <= self.now) {
                counts.available += 1;
                done_slots.extend(slot);
            } else if let Some(available_at) = available_at {
                counts.next = Some(counts.next.map_or(available_at, |next| next.min(available_at)));
            }
        }

        counts.done = to_u32(done_slots.len());
        sick_slots.retain(|slot| !serving_slots.contains(slot) && !done_slots.contains(slot));
        counts.sick = to_u32(sick_slots.len());

        // Once all others serve, the last task has had its time to start.
        let lacks_one =
            !serving_slots.is_empty() && to_u32(serving_slots.len()) + 1 == self.wanted.count();
        if lacks_one
            && self.rollout.is_rollback()
            && let Some(at) = sick_at
        {
            if at <= self.now {
                counts.sick = 1;
            } else {
                counts.next = Some(counts.next.map_or(at, |next| next.min(at)));
            }
        }
        counts
    }
}
