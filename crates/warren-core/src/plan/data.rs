//! Notices that a new image has changed its mounts.

use super::task_view::TaskView;
use crate::objects::service::Service;
use crate::rollout::{Mounts, Rollout};
use crate::state::State;

/// Whether watched mounts have changed, and the rollout doesn't know that yet.
pub(super) fn sees_change(
    state: &State,
    service: &Service,
    rollout: &Rollout,
    tasks: &[TaskView<'_>],
) -> bool {
    if rollout.data.mounts != Mounts::Watched || rollout.is_final() {
        return false;
    }

    let mut watched_tasks =
        tasks.iter().filter(|task| task.is_live() && service.watches_mounts(task.revision));
    if watched_tasks.any(|task| task.status.is_some_and(|status| status.has_changed_mounts)) {
        return true;
    }

    // A sibling with the same new image may have converted a shared volume before this service's task first saw it.
    let Some(new_template) = service.revisions.get(&rollout.to).map(|revision| &revision.template)
    else {
        return false;
    };
    let Some(app) = &service.app else { return false };
    state.services_of(app).any(|sibling| {
        let template = &sibling.spec.template;
        let has_changed =
            sibling.latest_rollout().is_some_and(|latest| latest.data.mounts == Mounts::Changed);
        has_changed
            && template.has_image_of(new_template)
            && template.shares_data_with(new_template)
    })
}
