//! Moves transfers through their phases. One entry switches a volume, and only while no task mounts
//! it.

mod backup;
mod checks;
mod draft;
mod exchange;
mod parent;
mod restore;
mod start;

use super::{Now, State};
use crate::command::{Applied, Rejection};
use crate::id::{CopyId, Slot};
use crate::objects::backup::Repository;
use crate::objects::directory::Exchanged;
use crate::objects::event::EventKind;
use crate::objects::service::Actor;
use crate::objects::task::{StopReason, Task};
use crate::objects::transfer::{
    Parent, Transfer, TransferChange, TransferKind, TransferPhase, TransferStep,
};
use crate::objects::volume::{RecordedSize, VolumeSize};
use crate::objects::volume_copy::{CopyCause, Retention, Storage, VolumeCopy};
use crate::spec::VolumeName;
use crate::units::Span;

use std::iter::repeat;
use std::sync::Arc;
use std::time::Duration;

/// How long the data stays on its old node after a move.
const KEPT_AFTER_MOVE: Duration = Duration::from_hours(24);
/// How many ended transfers are kept for the clients that follow them.
const ENDED_KEPT: usize = 64;
/// The maximum length of a failure, which may come from a node.
const FAILURE_BYTES_MAX: usize = 1024;

impl State {
    /// An active or recent transfer.
    #[must_use]
    pub fn transfer(&self, id: CopyId) -> Option<&Arc<Transfer>> {
        self.stored.transfers.get(&id)
    }

    /// The active and the recent transfers.
    pub(crate) fn transfers(&self) -> impl Iterator<Item = &Arc<Transfer>> {
        self.stored.transfers.values()
    }

    /// The transfers that haven't ended.
    pub fn active_transfers(&self) -> impl Iterator<Item = &Arc<Transfer>> {
        self.stored.transfers.values().filter(|transfer| transfer.is_active())
    }

    /// The [exclusive](Transfer::is_exclusive) transfer of a volume. There is at most one.
    #[must_use]
    pub fn transfer_of(&self, volume: &VolumeName) -> Option<&Arc<Transfer>> {
        self.active_transfers().find(|transfer| {
            transfer.is_exclusive() && transfer.volumes().any(|name| name == volume)
        })
    }

    /// That transfer, or else the one that's using the volume's repository.
    #[must_use]
    pub fn any_transfer_of(&self, volume: &VolumeName) -> Option<&Arc<Transfer>> {
        self.transfer_of(volume).or_else(|| self.repository_user(volume))
    }

    /// The transfer that a new task in `slot` has to wait for before it mounts `volume`.
    #[must_use]
    pub fn transfer_blocking(&self, volume: &VolumeName, slot: Slot) -> Option<&Arc<Transfer>> {
        let overlapping = self.volume(volume).map(|own| self.overlapping_volumes(own));
        for other in overlapping.unwrap_or_default() {
            if let Some(transfer) =
                self.transfer_of(&other.name).filter(|other| other.is_in_downtime())
            {
                return Some(transfer);
            }
        }

        let transfer = self.transfer_of(volume).filter(|transfer| transfer.switches())?;

        // The switch would cut a run short, and a volume without data is about to get some.
        let has_data = self.volume(volume).is_some_and(|volume| volume.used.is_some());
        (transfer.is_in_downtime() || slot.is_run() || !has_data).then_some(transfer)
    }

    /// The live tasks that mount the volumes of a transfer, or that its rollback replaces. One may
    /// be listed twice.
    #[must_use]
    pub fn tasks_in_transfer(&self, transfer: &Transfer) -> Vec<&Arc<Task>> {
        let mut volumes = Vec::new();
        for volume in transfer.volumes().filter_map(|name| self.volume(name)) {
            volumes.push(&**volume);
            volumes.extend(self.overlapping_volumes(volume));
        }

        volumes
            .into_iter()
            .flat_map(|volume| self.users(volume))
            .chain(self.tasks_replaced_with(transfer))
            .collect()
    }

    pub(super) fn check_no_transfer(&self, volume: &VolumeName) -> Result<(), Rejection> {
        match self.transfer_of(volume) {
            Some(transfer) => Err(in_progress(transfer, volume)),
            None => Ok(()),
        }
    }

    pub(super) fn change_transfer(
        &mut self,
        now: Now,
        change: TransferChange,
        by: Actor,
    ) -> Result<Applied, Rejection> {
        let transfer = match change {
            TransferChange::Start(request) => {
                let transfer = self.draft_transfer(now, request, by, None)?;
                self.displace_extra_backups(now, &transfer);
                transfer
            }
            TransferChange::Cancel(volume) => {
                let Some(active) = self.any_transfer_of(&volume) else {
                    return Err(Rejection::NotNow(format!("nothing is copying volume {volume}")));
                };
                self.check_may_fail(active)?;
                let mut transfer = Transfer::clone(active);
                self.fail_transfer(now, &mut transfer, format!("{by} cancelled it"));
                transfer
            }
            TransferChange::Advance { id, from, step } => {
                let current = self
                    .transfer(id)
                    .filter(|transfer| transfer.is_active() && transfer.phase == from);
                let Some(current) = current else {
                    return Err(Rejection::Stale(format!("transfer {id} has moved on")));
                };
                if !matches!(step, TransferStep::Exchanged(_)) {
                    self.check_may_fail(current)?;
                }
                let mut transfer = Transfer::clone(current);
                if let Err(why) = self.advance_transfer(now, &mut transfer, step) {
                    self.fail_transfer(now, &mut transfer, why);
                }
                transfer
            }
        };

        let id = transfer.id;
        self.stored.transfers.insert(id, Arc::new(transfer));
        Ok(Applied::Transfer(id))
    }

    /// An error is the reason for the transfer to fail.
    fn advance_transfer(
        &mut self,
        now: Now,
        transfer: &mut Transfer,
        step: TransferStep,
    ) -> Result<(), String> {
        use TransferKind::{Backup, Import, Move, Restore, Snapshot, Verification};
        use TransferPhase::{
            Copying, Exchanging, Finishing, Prepared, Queued, Stopping, Uploading,
        };

        if !matches!(step, TransferStep::Fail(_) | TransferStep::Exchanged(_)) {
            self.check_parent(transfer)?;
        }
        if let TransferStep::Copied(report) = &step {
            transfer.report = report.clone();
            transfer.copied = Some(now.wall);
        }

        match (transfer.kind, transfer.phase, step) {
            (_, _, TransferStep::Fail(why)) => return Err(why),
            (_, _, TransferStep::Damaged(volume, why)) => {
                self.catalog_mut(&Repository::Volume(volume.clone())).damage = Some(why.clone());
                return Err(format!("the backup of {volume} may be damaged: {why}"));
            }
            (Backup, _, TransferStep::Unreachable(why)) => {
                // The nightly backup would fail in the same way, so users shouldn't have to wait
                // for it to find out.
                transfer.is_extra = false;
                return Err(why);
            }
            (Backup, _, TransferStep::Yield) => self.yield_backup(now, transfer),
            (_, Queued, TransferStep::Begin) => transfer.phase = Copying,

            (Snapshot, Copying, TransferStep::Copied(_)) => self.keep_snapshot(now, transfer),

            (Backup, Copying, TransferStep::Copied(_)) => {
                transfer.unfinished_jobs = self.unfinished_jobs(transfer);
                transfer.phase = Uploading;
            }
            (Backup, Uploading, TransferStep::Uploaded(result)) => {
                self.record_upload(now, transfer, result);
                if transfer.upload_count == transfer.items.len() {
                    self.end_without_copies(now, transfer);
                }
            }
            (Verification, Copying, TransferStep::Copied(_)) => {
                self.end_without_copies(now, transfer)
            }

            (Restore, Copying, TransferStep::Copied(_)) if transfer.parent.is_some() => {
                transfer.phase = Prepared
            }
            (Restore | Import, Copying, TransferStep::Copied(_))
            | (Restore, Prepared, TransferStep::AllPrepared) => self.stop_users(now, transfer)?,
            (Restore | Import, Stopping, TransferStep::Stopped) => {
                self.begin_switch(now, transfer)?
            }
            (_, Exchanging, TransferStep::Exchanged(Exchanged::Refused(why))) => return Err(why),
            (_, Exchanging, TransferStep::Exchanged(Exchanged::Done(displaced))) => {
                self.switch_volumes(now, transfer, &displaced)
            }

            (Move, Copying, TransferStep::CaughtUp) => self.stop_users(now, transfer)?,
            (Move, Stopping, TransferStep::Stopped) => {
                self.check_unmounted(transfer)?;
                transfer.phase = Finishing;
            }
            (Move, Finishing, TransferStep::Copied(_)) => self.begin_switch(now, transfer)?,

            _ => return Err("a node has skipped a step".to_owned()),
        }
        Ok(())
    }

    fn keep_snapshot(&mut self, now: Now, transfer: &mut Transfer) {
        let cause =
            if transfer.parent.is_some() { CopyCause::Release } else { CopyCause::Snapshot };
        self.record_new_copies(now, transfer, cause, Retention::Indefinite);
        self.end_transfer(now, transfer, TransferPhase::Succeeded);
    }

    /// Stops the tasks without draining them, since no other task can take their traffic.
    fn stop_users(&mut self, now: Now, transfer: &mut Transfer) -> Result<(), String> {
        // Copying may have taken hours.
        self.check_undisturbed(transfer)?;
        self.check_switch(transfer)?;

        // A probation would blame its release for the downtime.
        let cause = format!("`warren volume {}`", transfer.kind);
        for service in self.services_affected_by(transfer) {
            self.end_probation(now, service.id, &cause);
            if transfer.kind == TransferKind::Restore {
                self.note_reset(now, service.id);
            }
        }

        let mut task_ids = Vec::new();
        for task in self.tasks_in_transfer(transfer) {
            task_ids.push(task.id);
            if let Some(service) = self.service(task.service) {
                transfer.services.insert(service.spec.name.clone());
            }
        }
        self.stop_tasks(now, &task_ids, StopReason::VolumeSwitch);

        transfer.phase = TransferPhase::Stopping;
        transfer.since = now.at;
        Ok(())
    }

    fn begin_switch(&mut self, now: Now, transfer: &mut Transfer) -> Result<(), String> {
        self.check_unmounted(transfer)?;
        self.check_switch(transfer)?;

        if transfer.exchanges() {
            transfer.phase = TransferPhase::Exchanging;
        } else {
            self.switch_volumes(now, transfer, &[]);
        }
        Ok(())
    }

    /// Makes the new copies current, and keeps those that they replace. `displaced` is the result
    /// of the exchange.
    fn switch_volumes(&mut self, now: Now, transfer: &mut Transfer, displaced: &[Option<String>]) {
        if transfer.volumes().any(|name| self.is_lost(name)) {
            self.restart_clients(now, transfer);
        }

        let order = self.exchange_order(transfer);
        for (exchange, displaced_to) in
            order.items.iter().zip(displaced.iter().chain(repeat(&None)))
        {
            self.record_displaced(now, transfer, exchange, displaced_to.clone());
        }
        for index in 0..transfer.items.len() {
            self.switch_volume(now, transfer, index);
        }

        for app in self.tie_apps_with(&transfer.volumes().collect::<Vec<_>>(), transfer.to) {
            self.stop_strays(now, &app, transfer.to);
            let services = self.services_of(&app).filter(|service| !service.deleting);
            transfer.services.extend(services.map(|service| service.spec.name.clone()));
        }
        self.restore_histories(now, transfer);

        for service in self.services_mounting(transfer) {
            // A rollout must not replace the data that a user has just chosen.
            if !matches!(transfer.parent, Some(Parent::Rollout(..))) {
                self.forgo_undo(service.id);
            }

            if transfer.parent.is_none() {
                self.check_pages_afterwards(now, service.id);
            }

            // Crashes on the old data are no reason to delay the start on the new.
            if let Ok(service) = self.service_mut(service.id) {
                service.failures.clear();
                transfer.services.insert(service.spec.name.clone());
            }
        }

        self.end_transfer(now, transfer, TransferPhase::Succeeded);
    }

    fn switch_volume(&mut self, now: Now, transfer: &mut Transfer, index: usize) {
        let item = &transfer.items[index];
        let name = &item.volume;
        let is_move = transfer.kind == TransferKind::Move;
        let taken = self.time_of(&item.source);

        match self.volume(name).cloned() {
            None => {
                let volume =
                    self.add_volume(now, name, Some(transfer.to), None, transfer.by.clone());
                volume.app.clone_from(&item.owner.app);
                volume.is_protected = item.owner.is_protected;

                // Its snapshots only had an expiry date because it was deleted.
                self.cancel_expiries(name);
            }
            // Its old data is no longer at its path, and has been recorded as displaced.
            Some(old) if item.path.is_some() && old.node == Some(transfer.to) => {}
            Some(_) if is_move => {
                let retention = Retention::Until(now.wall.after(KEPT_AFTER_MOVE));
                self.retire_current(now, name, CopyCause::Moved, retention);
            }
            Some(old) => {
                // What's on a node that's down can't be brought back now.
                let had_data = old.used.is_some()
                    && old.node.is_some_and(|node| self.is_up(node))
                    && !self.is_missing(&old);
                self.retire_current(now, name, CopyCause::Replaced, Retention::Indefinite);
                if had_data && let Some(copy) = self.copies_of(name).last() {
                    transfer.replaced.insert(name.clone(), copy.id);
                }
            }
        }
        self.forget_missing(name);

        let Some(volume) = self.stored.volumes.get_mut(name).map(Arc::make_mut) else { return };
        volume.current = item.path.clone().map_or(Storage::Copy(transfer.id), Storage::Directory);
        volume.node = Some(transfer.to);
        volume.link_target.take_if(|target| target.node != transfer.to);
        if !is_move {
            volume.release = item.release;
            volume.rewind(taken, now.wall);
        }
        volume.size = transfer.report.sizes.get(index).map(|bytes| RecordedSize {
            size: VolumeSize { bytes: *bytes, is_partial: false },
            at: now.wall,
        });
        // It has data now, so its node must never create it again.
        volume.used.get_or_insert(now.wall);
    }

    /// Ends a transfer that has done all of its work, and whose copies were only temporary.
    fn end_without_copies(&mut self, now: Now, transfer: &mut Transfer) {
        self.record_new_copies(now, transfer, CopyCause::Incomplete, Retention::Deleting);
        let phase = if transfer.failure.is_empty() {
            TransferPhase::Succeeded
        } else {
            TransferPhase::Failed
        };
        self.end_transfer(now, transfer, phase);
    }

    fn fail_transfer(&mut self, now: Now, transfer: &mut Transfer, mut why: String) {
        if transfer.phase != TransferPhase::Queued {
            self.record_new_copies(now, transfer, CopyCause::Incomplete, Retention::Deleting);
        }

        if matches!(transfer.kind, TransferKind::Restore | TransferKind::Import) {
            self.keep_tasks_waiting(now, transfer);
        }

        why.truncate(why.floor_char_boundary(FAILURE_BYTES_MAX));
        if transfer.is_extra {
            why += &format!(
                " (this was an extra backup, which pauses tasks for at most {}; the nightly ones go on)",
                Span(backup::EXTRA_PAUSE_MAX)
            );
        }
        if transfer.kind == TransferKind::Backup {
            self.record_backup_failure(now, transfer, &why);
        }

        transfer.failure = why;
        self.end_transfer(now, transfer, TransferPhase::Failed);
    }

    /// Keeps the tasks that were waiting for a volume's first data from starting with an empty one.
    /// It gets a current copy that doesn't exist, so they find it missing until a user tries again
    /// or forgets it.
    fn keep_tasks_waiting(&mut self, now: Now, transfer: &Transfer) {
        if self.services_mounting(transfer).is_empty()
            || !self.tasks_in_transfer(transfer).is_empty()
        {
            return;
        }

        for item in &transfer.items {
            let existing = self.volume(&item.volume);
            if item.path.is_some() || existing.is_some_and(|volume| volume.used.is_some()) {
                continue;
            }

            let node = existing.and_then(|volume| volume.node).unwrap_or(transfer.to);
            self.retire_current(now, &item.volume, CopyCause::Replaced, Retention::Indefinite);

            let absent = Storage::Copy(self.new_copy_id(now));
            let volume = self.add_volume(now, &item.volume, Some(node), None, transfer.by.clone());
            volume.app.clone_from(&item.owner.app);
            volume.is_protected = item.owner.is_protected;
            volume.current = absent;
            volume.used = Some(now.wall);
        }
    }

    fn record_new_copies(
        &mut self,
        now: Now,
        transfer: &Transfer,
        cause: CopyCause,
        retention: Retention,
    ) {
        for (index, item) in transfer.items.iter().enumerate() {
            let history = self.history_of(&item.volume).cloned();
            self.add_copy(VolumeCopy {
                id: transfer.id,
                node: transfer.to,
                location: transfer.target(item),
                displaced_to: None,
                cause,
                taken: now.wall,
                size: transfer.report.sizes.get(index).copied(),
                pause: transfer.report.pause,
                owner: item.owner.clone(),
                history: history.unwrap_or_default(),
                release: item.release,
                retention,
            });
        }
    }

    fn end_transfer(&mut self, now: Now, transfer: &mut Transfer, phase: TransferPhase) {
        transfer.phase = phase;
        transfer.since = now.at;
        self.report_to_parent(now, transfer);

        // Hourly backups would crowd out all other events, unless they only appear when they fail.
        if !transfer.is_extra || !transfer.failure.is_empty() {
            self.record_transfer_events(now, transfer);
        }

        let has_switched = transfer.switches() && phase == TransferPhase::Succeeded;
        if has_switched || transfer.upload_count > 0 {
            self.request_state_backup(now);
        }

        let ended = self.stored.transfers.values().filter(|other| !other.is_active());
        let ended: Vec<_> = ended.map(|other| (other.since, other.id)).collect();
        if ended.len() >= ENDED_KEPT
            && let Some((_, oldest)) = ended.iter().min()
        {
            self.stored.transfers.remove(oldest);
        }
    }

    fn record_transfer_events(&mut self, now: Now, transfer: &Transfer) {
        for name in transfer.volumes() {
            let has_failed =
                transfer.phase == TransferPhase::Failed && self.backup(name, transfer.id).is_none();
            let failure = has_failed.then(|| transfer.failure.clone());
            self.record(
                now,
                EventKind::Transfer {
                    name: name.clone(),
                    kind: transfer.kind,
                    node: transfer.to,
                    failure,
                },
            );
        }
    }
}

fn in_progress(transfer: &Transfer, volume: &VolumeName) -> Rejection {
    Rejection::NotNow(format!(
        "the {} of volume {volume} is in progress: wait for it, or run `warren volume cancel {volume}`",
        transfer.kind
    ))
}

#[cfg(test)]
mod tests;
