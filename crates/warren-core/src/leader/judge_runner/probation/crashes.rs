//! Decides when the exits of a revision on probation are a reason to roll back.

use crate::analysis::judge::CELL;
use crate::failure_cause;
use crate::id::TaskId;
use crate::leader_view::LeaderView;
use crate::objects::service::Service;
use crate::objects::task::{Task, TaskPhase};
use crate::rollout::{Rollout, Standing, Trigger};
use crate::spec::RestartCondition;
use crate::time::ClusterTime;
use crate::units::span;
use std::collections::BTreeMap;
use std::time::Duration;

/// A crash or two can happen to any version.
const CRASHES_MIN: u32 = 3;

/// The abnormal exits of the new tasks.
#[derive(Clone, Debug, Default)]
pub(super) struct Crashes {
    /// Each task's count at the end of the last cell.
    known: BTreeMap<TaskId, u32>,
    streak: Option<Streak>,
}

/// The crashes since a node or a dependency was last down.
#[derive(Clone, Debug, Default)]
struct Streak {
    count: u32,
    first: ClusterTime,
    last: ClusterTime,
    /// How the last one exited.
    detail: String,
    /// The cause of the last crash.
    trigger: Option<Trigger>,
}

impl Crashes {
    /// Counts new crashes and judges them. Those before `counts_from` have another cause.
    pub(super) fn judge(
        &mut self,
        view: LeaderView<'_>,
        service: &Service,
        rollout: &Rollout,
        counts_from: ClusterTime,
    ) -> Standing {
        self.count(view, service, rollout);
        let timings = view.state.timings();

        // Forget crashes that a disturbance explains, or that stopped long ago.
        let has_lapsed = |streak: &Streak| view.now.since(streak.last) > timings.outage() * 2;
        if view.now < counts_from || self.streak.as_ref().is_some_and(has_lapsed) {
            self.streak = None;
        }

        // Fail the new revision only if the old one worked. If the old one has no smoke report, it
        // had no ready task when the rollout began.
        let old_worked = !rollout.old_tasks_crash
            && rollout.from.is_some_and(|from| service.has_report(from, rollout.id));

        if let Some(task) = last_of_dead_service(view, service, rollout) {
            let message = task.end.as_ref().map_or("", |end| &end.message);
            let why = format!("its task has exited for good: {message}");
            // Wait before blaming the task, because a dependency's failure may be reported after
            // the exit it caused.
            let is_own_fault =
                task.changed >= counts_from && view.now.since(task.changed) >= timings.recovery();
            let trigger = failure_cause::of_task(task, view.observed.tasks.get(&task.id));
            return standing(old_worked && is_own_fault, trigger, why);
        }

        let Some(streak) = self.streak.as_ref().filter(|streak| streak.count >= CRASHES_MIN) else {
            return Standing::Good;
        };

        // Blame the revision only if its crashes span more than a tolerated outage would explain.
        // That span is less than `outage()`: a crash loop backs off, so its last exit comes well
        // before the outage ends.
        let length = streak.last.since(streak.first);
        let tolerated_length = timings.smoke + CELL * 2;
        let is_lasting = length > tolerated_length;

        // Forget a short streak sooner than a lasting one.
        if !is_lasting && view.now.since(streak.last) > timings.outage() {
            self.streak = None;
            return Standing::Good;
        }

        let length_text = span(Duration::from_secs(length.as_secs()));
        let why =
            format!("its tasks exited {} times in {length_text}: {}", streak.count, streak.detail);
        standing(old_worked && is_lasting, streak.trigger, why)
    }

    fn count(&mut self, view: LeaderView<'_>, service: &Service, rollout: &Rollout) {
        let before = std::mem::take(&mut self.known);
        for task in view.state.tasks_of(service.id).filter(|task| task.revision == rollout.to) {
            let Some(heard) = view.observed.tasks.get(&task.id) else { continue };
            self.known.insert(task.id, heard.crashes);

            let new =
                heard.crashes.saturating_sub(before.get(&task.id).copied().unwrap_or_default());
            if new > 0 && task.created >= rollout.attempt_at {
                let streak = self
                    .streak
                    .get_or_insert_with(|| Streak { first: view.now, ..Streak::default() });
                streak.count = streak.count.saturating_add(new);
                streak.last = view.now;
                streak.trigger = failure_cause::of_task(task, Some(heard));
                streak.detail.clone_from(&heard.last_exit);
            }
        }
    }
}

fn standing(has_failed: bool, trigger: Option<Trigger>, why: String) -> Standing {
    if has_failed {
        Standing::Failed(trigger.unwrap_or(Trigger::Crashed), why)
    } else {
        Standing::Doubtful(why)
    }
}

/// The task that exited last, if none is left and the restart policy won't start another.
fn last_of_dead_service<'v>(
    view: LeaderView<'v>,
    service: &Service,
    rollout: &Rollout,
) -> Option<&'v Task> {
    let tasks = || view.state.tasks_of(service.id).filter(|task| task.revision == rollout.to);
    if tasks().any(|task| task.is_live()) {
        return None;
    }

    let last = tasks().max_by_key(|task| task.changed)?;
    let has_failed = last.phase == TaskPhase::Failed
        && service.spec.restart.condition == RestartCondition::Never;
    let has_quit = last.phase == TaskPhase::Completed && service.spec.is_proxied();
    (has_failed || has_quit).then_some(last)
}
