//! Notices that a new image has changed its mounts.

use super::task_view::TaskView;
use crate::objects::service::Service;
use crate::rollout::{Mounts, Rollout};
use crate::state::State;

/// Whether watched mounts have changed, and the rollout doesn't know that yet.
pub(super) fn sees_change(
    state: &State,
    service: &Service,
    live: &Rollout,
    tasks: &[TaskView<'_>],
) -> bool {
    if live.data.mounts != Mounts::Watched || live.is_final() {
        return false;
    }

    let mut watched =
        tasks.iter().filter(|task| task.is_live() && service.watches_mounts(task.revision));
    if watched.any(|task| task.heard.is_some_and(|heard| heard.has_changed_mounts)) {
        return true;
    }

    // A sibling with the same new image may have converted a shared volume before this service's task first saw it.
    let Some(new) = service.revisions.get(&live.to).map(|revision| &revision.template) else {
        return false;
    };
    let Some(app) = &service.app else { return false };
    state.services_of(app).any(|sibling| {
        let template = &sibling.spec.template;
        let has_changed =
            sibling.latest_rollout().is_some_and(|latest| latest.data.mounts == Mounts::Changed);
        has_changed && template.has_image_of(new) && template.shares_data_with(new)
    })
}
