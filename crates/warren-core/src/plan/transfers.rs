//! Ends the waits of transfers. [`crate::leader::transfers`] decides about the copying.

use super::Planner;
use crate::id::{RevisionNumber, Slot};
use crate::leader::transfers::advance;
use crate::objects::service::Service;
use crate::objects::transfer::{Parent, Transfer, TransferKind, TransferPhase, TransferStep};
use crate::report::WaitReason;
use crate::rollout::OPTIONAL_UNDO_TIMEOUT;
use crate::spec::AppName;
use crate::state::State;
use crate::units::Span;
use std::time::Duration;

/// How long a release waits for a snapshot that it can do without. The volume may have grown since
/// it was measured.
const OPTIONAL_SNAPSHOT_TIMEOUT: Duration = Duration::from_mins(3);

pub(super) fn plan(planner: &mut Planner<'_>) {
    let state = planner.state;
    for transfer in state.active_transfers() {
        if let Some(step) = next_step(planner, transfer) {
            planner.plan.commands.push(advance(transfer.id, transfer.phase, step));
        }
    }
}

/// What a new task in `slot` has to wait for before its volumes have their data.
pub(super) fn awaited_data(
    state: &State,
    service: &Service,
    revision: RevisionNumber,
    slot: Slot,
) -> Option<WaitReason> {
    if state.is_barred_by_rollback(service, revision) {
        return Some(WaitReason::DataRollback);
    }

    if let Some(other) = state.running_predecessor(service) {
        return Some(WaitReason::Renamed { other: other.clone() });
    }

    if service.awaits_snapshot(revision)
        && let Some(name) = service.undo_volumes().pop_first()
    {
        return Some(WaitReason::Transfer { name, kind: TransferKind::Snapshot });
    }

    for name in service.revisions.get(&revision)?.template.volumes(slot) {
        if let Some(transfer) = state.transfer_blocking(&name, slot) {
            return Some(WaitReason::Transfer { name, kind: transfer.kind });
        }
        if state.job_awaits_backup(service, &name) {
            return Some(WaitReason::Transfer { name, kind: TransferKind::Backup });
        }
        if let Some(volume) = state.volume(&name).filter(|volume| state.is_missing(volume)) {
            let node = volume.node.map(|node| state.host(node)).unwrap_or_default();
            return Some(WaitReason::MissingVolume { location: volume.location(), node });
        }
    }
    None
}

/// The transfer that a release of `app` has to wait for, since it would be blamed for the pause or
/// the downtime.
pub(super) fn awaited_by_release(state: &State, app: &AppName) -> Option<WaitReason> {
    for transfer in state.active_transfers().filter(|transfer| transfer.is_exclusive()) {
        for name in transfer.volumes() {
            if state.services_of(app).any(|service| service.spec.template.may_mount(name)) {
                return Some(WaitReason::Transfer { name: name.clone(), kind: transfer.kind });
            }
        }
    }
    None
}

fn next_step(planner: &mut Planner<'_>, transfer: &Transfer) -> Option<TransferStep> {
    let state = planner.state;
    if transfer.phase == TransferPhase::Exchanging {
        let why = format!("{} was given up while it replaced the data", state.host(transfer.to));
        return state.is_given_up(transfer.to).then_some(TransferStep::Fail(why));
    }

    for node in [transfer.from, transfer.to] {
        if !state.is_up(node) {
            return Some(TransferStep::Fail(format!("{} went down", state.host(node))));
        }
    }
    if state.must_yield(transfer) {
        return Some(TransferStep::Yield);
    }
    if let Err(why) = state.check_parent(transfer) {
        return Some(TransferStep::Fail(why));
    }

    if transfer.phase == TransferPhase::Prepared {
        let mut parts = state.active_transfers().filter(|other| other.parent == transfer.parent);
        let is_any_copying =
            parts.any(|part| matches!(part.phase, TransferPhase::Queued | TransferPhase::Copying));
        return (!is_any_copying).then_some(TransferStep::AllPrepared);
    }
    if !transfer.is_in_downtime() {
        return time_out_optional(planner, transfer).or_else(|| time_out_undo(planner, transfer));
    }

    let deadline = transfer.since.after(transfer.limit);
    if deadline <= planner.now {
        let limit = Span(transfer.limit);
        return Some(TransferStep::Fail(if transfer.kind == TransferKind::Move {
            format!(
                "stopping the tasks and copying their last changes took more than {limit}: raise --max-downtime"
            )
        } else {
            format!("the tasks didn't stop within {limit}")
        }));
    }
    planner.wake(deadline);

    let has_stopped =
        transfer.phase == TransferPhase::Stopping && state.tasks_in_transfer(transfer).is_empty();
    has_stopped.then_some(TransferStep::Stopped)
}

fn time_out_optional(planner: &mut Planner<'_>, transfer: &Transfer) -> Option<TransferStep> {
    let steps = planner.state.parent_steps(transfer)?;
    if transfer.volumes().any(|name| steps.get(name).is_some_and(|step| step.is_required)) {
        return None;
    }

    let deadline = transfer.since.after(OPTIONAL_SNAPSHOT_TIMEOUT);
    planner.wake(deadline);
    (deadline <= planner.now).then(|| {
        TransferStep::Fail(format!(
            "the copy took more than {}: set the volume's `before_release` to `always` or `never`",
            Span(OPTIONAL_SNAPSHOT_TIMEOUT)
        ))
    })
}

fn time_out_undo(planner: &mut Planner<'_>, transfer: &Transfer) -> Option<TransferStep> {
    let Some(Parent::Rollout(service, _)) = transfer.parent else { return None };
    let rollout = planner.state.service(service)?.rollout.as_ref()?;
    if transfer.kind != TransferKind::Snapshot || !rollout.data.is_undo_optional {
        return None;
    }

    let deadline = transfer.since.after(OPTIONAL_UNDO_TIMEOUT);
    planner.wake(deadline);
    let why =
        || format!("visitors would have waited for more than {}", Span(OPTIONAL_UNDO_TIMEOUT));
    (deadline <= planner.now).then(|| TransferStep::Fail(why()))
}
