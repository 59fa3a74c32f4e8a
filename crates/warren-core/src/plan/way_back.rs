//! Gives a rollout new tasks to return to if all that it has are sick.

use super::Planner;
use super::task_view::TaskView;
use crate::id::RevisionNumber;
use crate::objects::service::Service;
use crate::report::{ServiceReport, WaitReason};
use crate::rollout::{Rollout, RolloutWait};

/// The tasks that a rollout replaces instead of waiting to move traffic back to them. A task that's
/// only unready is never restarted, so it might keep visitors on the other version for good.
pub(super) fn dead_ends<'a>(
    planner: &mut Planner<'_>,
    service: &Service,
    rollout: &Rollout,
    tasks: &[TaskView<'a>],
    report: &ServiceReport,
) -> Vec<TaskView<'a>> {
    let Some(revision) = destination(service, rollout, report) else { return Vec::new() };
    let targets = || tasks.iter().filter(|task| task.revision == revision);

    // A task with data may be recovering it, which mustn't be interrupted.
    if rollout.data.exists() || targets().any(TaskView::is_serving) {
        return Vec::new();
    }

    // A replacement that never becomes ready is waited for, so that this can't loop.
    let began = rollout.abort.as_ref().map_or(rollout.started, |abort| abort.at);
    let may_be_replaced = |task: &&TaskView<'_>| {
        let was_ready = task.status.is_some_and(|status| status.lapses.total() > 0);
        was_ready || (task.created < began && task.is_sick(rollout.started))
    };

    let mut dead_ends = Vec::new();
    for task in targets().filter(may_be_replaced) {
        match task.sick_at() {
            Some(at) if at <= planner.now => dead_ends.push(*task),
            Some(at) => planner.wake(at),
            None => {}
        }
    }
    dead_ends
}

/// The revision that traffic is to return to: in a rollback, after `advance` was lowered, or after
/// an update has superseded another.
fn destination(
    service: &Service,
    rollout: &Rollout,
    report: &ServiceReport,
) -> Option<RevisionNumber> {
    if rollout.is_rollback() {
        return Some(service.current);
    }

    for wait in &report.waits {
        if let WaitReason::Rollout(RolloutWait::StableTasks { revision, .. }) = wait.reason {
            return Some(revision);
        }
    }
    None
}
