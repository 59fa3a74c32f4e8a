//! Notices that a new image has changed its mounts, and saves and restores them on request.

use super::task_view::TaskView;
use crate::objects::service::Service;
use crate::objects::task::TaskPhase;
use crate::rollout::{Mounts, Phase, Rollout, Transition, Undo};
use crate::spec::VolumeName;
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
    service.revisions.get(&rollout.to).is_some_and(|new| state.has_written(&new.template))
}

/// The next step of a rollout's [`Undo`], if one is due.
pub(super) fn undo_step(
    state: &State,
    service: &Service,
    rollout: &Rollout,
    tasks: &[TaskView<'_>],
) -> Option<Transition> {
    let undo = rollout.data.undo;
    if matches!(undo, Undo::Off | Undo::Restoring(_) | Undo::Restored) {
        return None;
    }
    if is_undo_unsafe(state, service, rollout, tasks) {
        return Some(Transition::ForgoUndo);
    }

    let is_free = |name: &VolumeName| {
        let home = state.volume(name).and_then(|volume| volume.node);
        state.transfer_of(name).is_none() && home.is_none_or(|node| state.is_up(node))
    };
    if tasks.iter().any(|task| task.is_live()) || !service.undo_volumes().iter().all(is_free) {
        return None;
    }

    if undo == Undo::Wanted {
        return (rollout.phase > Phase::Preparing).then_some(Transition::SaveMounts);
    }
    (rollout.phase.is_back() && rollout.data.mounts == Mounts::Changed)
        .then_some(Transition::RestoreMounts)
}

/// Whether the snapshot has, or would have, other data than what clients have last seen.
fn is_undo_unsafe(
    state: &State,
    service: &Service,
    rollout: &Rollout,
    tasks: &[TaskView<'_>],
) -> bool {
    if service.spec.mode.replicas() != Some(1) || !state.is_only_writer(service) {
        return true;
    }
    if !rollout.data.can_undo() {
        // The task of a superseded rollout may have changed the mounts as it stopped.
        return rollout.phase.is_back() || rollout.data.mounts != Mounts::Watched;
    }

    // What a task has done out of this leader's sight is unknown.
    tasks.iter().any(|task| {
        let is_old = task.revision != rollout.to && task.is_live();
        let was_lost = task.revision == rollout.to && task.phase == TaskPhase::Lost;
        task.is_serving() || is_old || was_lost
    })
}
