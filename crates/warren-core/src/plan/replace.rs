//! Replaces old tasks with new ones, within the limits of [`crate::rollout::rolling`].

use super::slots::{SlotPlanner, to_u32};
use super::task_view::TaskView;
use crate::id::TaskId;
use crate::report::WaitReason;
use crate::rollout::RECOVERY;
use crate::rollout::rolling::{self, ReplacementCounts};
use crate::spec::Order;
use crate::time::ClusterTime;
use std::time::Duration;

impl<'a> SlotPlanner<'_, 'a> {
    /// Removes old tasks whose replacement has been ready for `min_ready`.
    pub(super) fn finish_replacements(&mut self) {
        // A rollback does without its last sick task, whichever slot that's in. Exceed
        // `max_unavailable` by one for it, or `drain_task` would keep a task of the revision that's
        // being rolled back.
        let sick = self.last_sick_task_of_rollback();
        self.spare += u32::from(sick.is_some());

        for index in 0..self.slots.len() {
            let filled = self.slots[index];
            let (Some(new), Some(old)) = (filled.new, filled.old) else { continue };
            if self.is_available(&new) || Some(new.id) == sick {
                self.drain_task(&old, self.why_replaced(&old));
            }
        }
    }

    /// The only task that a rollback still waits for, if it's sick.
    fn last_sick_task_of_rollback(&mut self) -> Option<TaskId> {
        let rollout = self.service.active_rollout().filter(|rollout| rollout.is_rollback())?;
        let new = || self.slots.iter().filter_map(|slot| slot.new);
        let serving_count = new().filter(TaskView::is_serving).count();
        if self.goal.revision != self.service.current
            || serving_count == 0
            || serving_count + 1 != self.slots.len()
        {
            return None;
        }

        let task = new().find(|task| !task.is_serving())?;
        let sick_at = task.sick_at()?;
        self.planner.wake(sick_at);
        (task.is_sick(rollout.started) || sick_at <= self.planner.now).then_some(task.id)
    }

    /// Begins the next replacements: starts their new tasks or drains their old ones, whichever
    /// comes first.
    pub(super) fn replace_old(&mut self) {
        if self.counts.old == 0 {
            return;
        }

        let pause = self.batch_pause();
        self.report_replacing(pause);
        if pause.is_some() {
            return;
        }

        let old_tasks = self.next_to_replace();
        let (useful, idle): (Vec<_>, Vec<_>) =
            old_tasks.iter().partition(|task| self.has_traffic(task) || self.may_recover(task));

        let tasks_to_drain = match self.limits.order {
            Order::StartFirst => {
                let starts_max = rolling::starts(&self.limits, &self.counts).min(self.goal.room);
                let starts = starts_max.saturating_sub(to_u32(self.place.len()));
                self.place.extend(old_tasks.iter().take(starts as usize).map(|task| task.slot));

                // If there is no room to start new tasks first, idle ones make room.
                let is_full = self.counts.live >= self.counts.replicas + self.limits.surge;
                if is_full { idle } else { Vec::new() }
            }
            Order::StopFirst => {
                let stops = rolling::stops(&self.limits, &self.counts_to_stop(&useful)) as usize;
                idle.into_iter().chain(useful.into_iter().take(stops)).collect()
            }
        };

        for task in tasks_to_drain {
            self.drain_task(task, self.why_replaced(task));
        }
    }

    fn report_replacing(&mut self, pause: Option<ClusterTime>) {
        let limit = match (pause, self.limits.order) {
            _ if self.is_paused() => "the rollout is paused",
            (Some(_), _) => "waiting between batches",
            (None, Order::StartFirst) => "new tasks first, within max-surge and parallelism",
            (None, Order::StopFirst) => "old tasks first, within max-unavailable and parallelism",
        };
        let reason =
            WaitReason::Replacing { left: self.counts.old, revision: self.goal.revision, limit };
        self.wait(None, reason, Some(self.goal.since), pause);
    }

    /// Whether an old task that is not ready may soon be ready again. One failed health check must
    /// not stop a task of the stable revision, because its successor has not proved itself yet.
    fn may_recover(&mut self, task: &TaskView<'_>) -> bool {
        let is_stable = task.is_routable() && Some(task.revision) == self.service.stable;
        if !is_stable || self.goal.fast {
            return false;
        }

        let unready_since = match task.status {
            Some(status) => status.unready_since,
            None => Some(self.planner.observed.since),
        };
        let Some(since) = unready_since else { return false };

        let until = since.after(RECOVERY);
        self.planner.wake(until);
        until > self.planner.now
    }

    /// The counts that decide how many `useful` old tasks may stop. New tasks count after
    /// `min_ready`, and old ones that may recover count as ready.
    fn counts_to_stop(&self, useful: &[&TaskView<'_>]) -> ReplacementCounts {
        let recovering = useful.iter().filter(|task| !self.has_traffic(task)).count();
        let new = self.slots.iter().filter_map(|slot| slot.new);
        let unproven =
            new.filter(|task| self.has_traffic(task) && !self.is_available(task)).count();
        let ready = (self.counts.ready + to_u32(recovering)).saturating_sub(to_u32(unproven));
        ReplacementCounts { ready, ..self.counts }
    }

    /// The old tasks without a replacement, in the order in which they are replaced. Unready tasks
    /// come first, then tasks that must move to another node, tasks of superseded rollouts, and
    /// earlier revisions.
    fn next_to_replace(&mut self) -> Vec<TaskView<'a>> {
        let mut old = Vec::new();
        let is_paused = self.is_paused();
        for filled in self.slots.iter().filter(|slot| slot.new.is_none()) {
            let Some(task) = filled.old else { continue };
            // Tasks that must leave their node are still replaced.
            if is_paused && task.revision != self.goal.revision && self.is_in_place(&task) {
                continue;
            }

            match self.backoff_until(filled.slot) {
                Some(due) => self.planner.wake(due),
                None => old.push(task),
            }
        }

        old.sort_by_key(|task| {
            let is_stable = Some(task.revision) == self.service.stable;
            (task.is_ready(), self.is_in_place(task), is_stable, task.revision, task.slot)
        });
        old
    }

    /// Whether the new revision must not spread, because its rollout is paused.
    fn is_paused(&self) -> bool {
        let rollout = self.service.rollout.as_ref();
        rollout.is_some_and(|rollout| {
            rollout.to == self.goal.revision
                && !rollout.pauses.is_empty()
                && !rollout.phase.is_accepted()
        })
    }

    /// Until when to wait after the last finished batch. Absent if there is no delay or it is over.
    fn batch_pause(&self) -> Option<ClusterTime> {
        let delay = self.goal.settings.delay;
        if delay == Duration::ZERO {
            return None;
        }
        let placed_since = |task: &TaskView<'_>| task.created >= self.goal.since;
        let new = self.slots.iter().filter_map(|slot| slot.new).filter(placed_since);
        let last = new.filter_map(|task| self.available_at(&task)).max()?;
        let until = last.after(delay);
        (until > self.planner.now).then_some(until)
    }
}

#[cfg(test)]
mod tests {
    use super::RECOVERY;
    use crate::command::{Command, RolloutAction};
    use crate::objects::service::Actor;
    use crate::plan::plan;
    use crate::plan::tests::World;
    use crate::rollout::Back;
    use crate::spec::{Order, Quantity};
    use std::time::Duration;

    /// The number of tasks that the next plan takes out of traffic.
    fn drained(world: &World) -> usize {
        let commands = plan(&world.feed.state, &world.observed, world.now).commands;
        let tasks = commands.iter().map(|command| {
            if let Command::DrainTasks { tasks, .. } = command { tasks.len() } else { 0 }
        });
        tasks.sum()
    }

    #[test]
    fn transient_failure_of_all_old_tasks_does_not_replace_them_at_once() {
        for order in [Order::StartFirst, Order::StopFirst] {
            let mut world = World::with_nodes(&["a", "b", "c"]);
            let web = world.feed.create("web", 5);
            world.change(web, |spec| {
                spec.update.order = order;
                spec.update.parallelism = 0;
                spec.update.max_unavailable = Quantity::Count(u32::from(order == Order::StopFirst));
            });
            world.settle();
            world.update(web, "web:v2");
            while world.feed.state.tasks_of(web).all(|task| task.revision.0 == 1) {
                world.round();
            }
            assert_eq!(drained(&world), 0, "{order}: the new task is not proven yet");

            let old = world.feed.state.tasks_of(web).filter(|task| task.revision.0 == 1);
            let old: Vec<_> = old.filter(|task| task.is_wanted()).map(|task| task.id).collect();
            for task in &old {
                let heard = world.observed.tasks.get_mut(task).unwrap();
                (heard.ready_since, heard.unready_since) = (None, Some(world.now));
            }
            assert_eq!(drained(&world), 0, "{order}: they may recover");
            world.now = world.now.after(RECOVERY);
            world.round();
            assert_eq!(drained(&world), old.len(), "{order}: they make room");
        }
    }

    #[test]
    fn a_paused_update_does_not_spread() {
        for order in [Order::StartFirst, Order::StopFirst] {
            let mut world = World::with_nodes(&["a", "b", "c"]);
            let web = world.feed.create("web", 5);
            world.change(web, |spec| spec.update.order = order);
            world.settle();
            world.update(web, "web:v2");
            let new = |world: &World| {
                let tasks = world.feed.state.tasks_of(web);
                tasks.filter(|task| task.revision.0 == 2 && task.is_wanted()).count()
            };
            while new(&world) == 0 {
                world.round();
            }
            let by = Actor::named("test");
            let steer = |steer| Command::SteerRollout {
                service: web,
                rollout: None,
                steer,
                by: by.clone(),
            };
            world.apply(steer(RolloutAction::Pause { reason: String::new() }));
            let before = new(&world);
            for _ in 0..60 {
                world.round();
            }
            assert_eq!(new(&world), before, "{order}");
            world.apply(steer(RolloutAction::Resume { reason: String::new() }));
            world.settle();
            assert_eq!(new(&world), 5, "{order}");
        }
    }

    #[test]
    fn a_rollback_does_not_wait_for_long_drains() {
        let mut world = World::with_nodes(&["a", "b", "c"]);
        let web = world.feed.create("web", 12);
        world.settle();
        world.update(web, "web:v2");
        world.settle();
        world.change(web, |spec| spec.update.drain = Duration::from_secs(3_600));
        let (by, reason) = (Actor::named("test"), String::new());
        let back = Back::Immediate;
        world.apply(Command::RollbackService {
            service: web,
            rollout: None,
            to: None,
            back,
            by,
            reason,
        });
        for _ in 0..60 {
            world.round();
        }
        let old = world.feed.state.tasks_of(web).filter(|task| task.revision.0 == 1);
        assert_eq!(old.filter(|task| task.is_routable()).count(), 12);
    }
}
