//! Notices that a new image has changed its mounts, and saves and restores them.

use super::task_view::TaskView;
use super::transfers::awaited_by_release;
use crate::leader_view::LeaderView;
use crate::objects::service::Service;
use crate::objects::task::TaskPhase;
use crate::rollout::{Mounts, Phase, Rollout, Transition, Undo};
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

    // A sibling with the same new image may have converted a shared volume before this service's
    // task first saw it.
    service.revisions.get(&rollout.to).is_some_and(|new| state.has_written(&new.template))
}

/// Whether the snapshots that an update takes first have to wait for a transfer.
pub(super) fn are_volumes_busy(state: &State, service: &Service, rollout: &Rollout) -> bool {
    let Some(app) = &service.app else { return false };
    !rollout.snapshots.is_empty() && awaited_by_release(state, app).is_some()
}

/// The next step of a rollout's [`Undo`], if one is due.
pub(super) fn undo_step(
    view: LeaderView<'_>,
    service: &Service,
    rollout: &Rollout,
    tasks: &[TaskView<'_>],
) -> Option<Transition> {
    let state = view.state;
    let undo = rollout.data.undo;
    if matches!(undo, Undo::Off | Undo::Restoring(_) | Undo::Restored) {
        return None;
    }
    if must_give_up_snapshot(state, service, rollout, tasks) {
        return Some(Transition::ForgoUndo);
    }

    if tasks.iter().any(|task| task.is_live()) || rollout.phase <= Phase::Preparing {
        return None;
    }

    // A transfer would fail at once, and the node couldn't start a task either.
    let volumes = service.undo_volumes();
    let is_connected = |node| view.observed.nodes.get(&node).is_some_and(|heard| heard.connected);
    let mut homes = volumes.iter().filter_map(|name| state.volume(name)?.node);
    if !homes.all(|node| state.is_up(node) && is_connected(node)) {
        return None;
    }

    let are_volumes_free = volumes.iter().all(|name| state.transfer_of(name).is_none());

    if undo == Undo::Wanted {
        // Without pages, Warren can hardly tell a broken version before its first client. And
        // visitors shouldn't wait for somebody else's transfer.
        let serves_pages = rollout.from.is_some_and(|from| service.has_served_pages(from));
        if rollout.data.is_undo_optional && !(serves_pages && are_volumes_free) {
            return Some(Transition::ForgoUndo);
        }
        return are_volumes_free.then_some(Transition::SaveMounts);
    }
    (are_volumes_free && rollout.phase.is_back() && rollout.data.mounts == Mounts::Changed)
        .then_some(Transition::RestoreMounts)
}

/// Whether the snapshot has, or would have, other data than what clients have last seen. That
/// includes a new task that only waits for its first clients until the snapshot is given up.
fn must_give_up_snapshot(
    state: &State,
    service: &Service,
    rollout: &Rollout,
    tasks: &[TaskView<'_>],
) -> bool {
    if service.spec.mode.replicas() != Some(1) || !state.has_volumes_to_itself(service) {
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
        let is_exposed = task.is_live() && task.status.is_some_and(|status| status.is_exposed);
        // This is also how a healthy task leaves its quarantine.
        let may_serve = task.is_serving() && !rollout.phase.is_back();
        may_serve || is_old || was_lost || (is_exposed && rollout.data.is_undo_optional)
    })
}
