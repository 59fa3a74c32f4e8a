//! Gives a rollback new tasks if all that it could return to are sick.

use super::Planner;
use super::task_view::TaskView;
use crate::objects::service::Service;
use crate::rollout::Rollout;

/// The tasks that a rollback replaces instead of waiting for them. A task that's only unready is never restarted, so it
/// might keep visitors on the failed version for good. Their replacements are waited for, so this can't loop.
pub(super) fn dead_ends<'a>(
    planner: &mut Planner<'_>,
    service: &Service,
    rollout: &Rollout,
    tasks: &[TaskView<'a>],
) -> Vec<TaskView<'a>> {
    // A task with data may be recovering it, which mustn't be interrupted.
    if !rollout.is_rollback() || rollout.data.exists() {
        return Vec::new();
    }

    let targets = || tasks.iter().filter(|task| task.revision == service.current);
    if targets().any(TaskView::is_serving) {
        return Vec::new();
    }

    let began = rollout.abort.as_ref().map_or(rollout.started, |abort| abort.at);
    let mut dead_ends = Vec::new();
    for task in targets().filter(|task| task.created < began && task.is_sick(rollout.started)) {
        match task.sick_at() {
            Some(at) if at <= planner.now => dead_ends.push(*task),
            Some(at) => planner.wake(at),
            None => {}
        }
    }
    dead_ends
}
