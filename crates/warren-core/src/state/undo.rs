//! The snapshot between the old task and the new one, which a failure restores (ADR-050).

use super::{Now, State};
use crate::command::Rejection;
use crate::id::{RevisionNumber, ServiceId, Slot};
use crate::objects::data_step::DataProgress;
use crate::objects::service::{Actor, Service};
use crate::objects::task::Task;
use crate::objects::transfer::{Parent, Transfer, TransferKind, TransferPhase, TransferRequest};
use crate::rollout::{Back, Mounts, OPTIONAL_UNDO_TIMEOUT, Rollout, Trigger, Undo};
use crate::spec::{Template, VolumeName};
use crate::units::Bytes;
use std::collections::BTreeSet;

/// How often the snapshot is tried, and a restore. A change of the leader is enough to fail one.
const ATTEMPTS: u32 = 3;
/// How much data is saved without being asked to. Visitors wait for the copy, which takes a small
/// server seconds.
const UNASKED_SIZE_MAX: Bytes = Bytes(256 << 20);

impl State {
    pub(super) fn save_mounts(
        &mut self,
        now: Now,
        id: ServiceId,
        rollout: &Rollout,
    ) -> Result<(), Rejection> {
        if self.tasks_of(id).any(|task| task.is_live()) {
            return Err(Rejection::Stale("a task may still be writing".to_owned()));
        }

        if self.all_tasks_of(id).any(|task| task.is_live()) {
            self.fail_undo(now, id, "a command from `warren run` is still using the data");
            return Ok(());
        }

        let volumes = self.service(id).map(|service| service.undo_volumes()).unwrap_or_default();
        let request =
            TransferRequest::Snapshot { max_pause: self.max_pause(&volumes), volumes, to: None };
        self.start_undo_step(now, id, rollout, request, Undo::Saving);
        Ok(())
    }

    pub(super) fn restore_mounts(&mut self, now: Now, id: ServiceId, rollout: &Rollout) {
        let Undo::Saved(snapshot) = rollout.data.undo else { return };
        let volumes = self.service(id).map(|service| service.undo_volumes()).unwrap_or_default();

        let copies = volumes.into_iter().map(|name| (name, snapshot)).collect();
        let request =
            TransferRequest::Restore { copies, new_name: None, to: None, accepts_loss: false };
        self.start_undo_step(now, id, rollout, request, Undo::Restoring(snapshot));
    }

    /// Gives up the snapshot, which lets the new task into the traffic view.
    pub(super) fn forgo_undo(&mut self, id: ServiceId) {
        self.edit_rollout(id, |rollout| rollout.data.undo = Undo::Off);
        self.stored.traffic_epoch += 1;
    }

    /// Handles the end of a task that may have talked to others. It may have fetched mail or
    /// charged a card, and only its data knows.
    pub(super) fn note_exposure(&mut self, task: &Task) {
        let Some(service) = self.service(task.service) else { return };
        let is_optional = service.rollout.as_ref().is_some_and(|live| live.data.is_undo_optional);
        if is_optional && service.is_quarantined(task.revision) {
            self.forgo_undo(task.service);
            // A restore that was planned without knowing this is stale.
            self.edit_rollout(task.service, |rollout| rollout.seq += 1);
        }
    }

    /// Handles the start of a run that was requested before the snapshot, which doesn't have what
    /// the run will write.
    pub(super) fn note_run_on_data(&mut self, service: &Service) {
        let undo = service.rollout.as_ref().map(|rollout| rollout.data.undo);
        if matches!(undo, Some(Undo::Saving | Undo::Saved(_))) {
            self.forgo_undo(service.id);
            // A restore that was planned without knowing this is stale.
            self.edit_rollout(service.id, |rollout| rollout.seq += 1);
        }
    }

    /// Whether a template writes to a volume that its app marks as external. Others may use that by
    /// its name in Docker, and would neither be noticed nor follow the switch to a restored copy.
    pub(super) fn writes_to_external(&self, service: &Service, template: &Template) -> bool {
        let Some(release) = self.last_release_of(service) else { return false };
        template.writable_volumes(Slot(1)).any(|name| release.is_external(&name))
    }

    /// Whether clients could reach a task that runs `template` although it's in no traffic view.
    pub(super) fn bypasses_traffic_view(&self, service: &Service, template: &Template) -> bool {
        let is_joined = |other: &Service| {
            other.spec.template.container.network_owner() == Some(&service.spec.name)
        };
        template.ports.iter().any(|port| port.host.is_some())
            || template.container.network_mode.is_some()
            || self.services().any(|other| is_joined(other))
    }

    /// A volume that hasn't been measured counts as empty, because a timeout bounds the copy
    /// anyway.
    pub(super) fn is_small_enough_to_save(&self, template: &Template) -> bool {
        let volumes = template.writable_volumes(Slot(1));
        let sizes = volumes.filter_map(|name| Some(self.volume(&name)?.size?.size.bytes.0));
        sizes.fold(0, u64::saturating_add) <= UNASKED_SIZE_MAX.0
    }

    /// Handles the end of the rollout's snapshot or restore.
    pub(super) fn record_undo(&mut self, now: Now, id: ServiceId, transfer: &Transfer) {
        let is_repeated = self.repeats_snapshot(now, id, transfer);
        self.edit_rollout(id, |rollout| {
            rollout.seq += 1;
            rollout.progress_at = now.at;
        });

        if is_repeated {
            self.edit_rollout(id, |rollout| {
                rollout.data.snapshot_failures += 1;
                rollout.data.undo = Undo::Wanted;
            });
        } else if transfer.phase != TransferPhase::Succeeded {
            self.fail_undo(now, id, &format!("the {} failed: {}", transfer.kind, transfer.failure));
        } else if transfer.kind == TransferKind::Snapshot {
            self.edit_rollout(id, |rollout| rollout.data.undo = Undo::Saved(transfer.id));
            self.update_release_snapshot(id, transfer);
        } else {
            self.edit_rollout(id, |rollout| {
                rollout.data.undo = Undo::Restored;
                rollout.data.mounts = Mounts::Unguarded;
            });
        }
    }

    /// Whether a snapshot that nobody has asked for is tried again. No other has the old task's
    /// last writes, but one that has taken too long would only make visitors wait again.
    fn repeats_snapshot(&self, now: Now, id: ServiceId, ended: &Transfer) -> bool {
        let rollout = self.service(id).and_then(|service| service.rollout.as_ref());
        let Some(rollout) = rollout.filter(|rollout| !rollout.phase.is_back()) else {
            return false;
        };

        ended.kind == TransferKind::Snapshot
            && ended.phase != TransferPhase::Succeeded
            && rollout.data.is_undo_optional
            && rollout.data.snapshot_failures + 1 < ATTEMPTS
            && now.at.since(rollout.progress_at) < OPTIONAL_UNDO_TIMEOUT
    }

    /// Makes the rollout's snapshot that of its release too, if it has the same volumes. It also
    /// has the old task's last writes, which `app rollback --with-data` would otherwise lose.
    fn update_release_snapshot(&mut self, id: ServiceId, snapshot: &Transfer) {
        let Some(service) = self.service(id) else { return };
        let Some(app) = service.app.clone() else { return };
        let rollout = service.rollout.as_ref().map(|rollout| rollout.id);
        let Some(release) = self.last_release_mut(&app) else { return };

        let volumes: BTreeSet<_> = snapshot.items.iter().map(|item| &item.volume).collect();
        let is_own = release.steps.iter().any(|step| step.rollout == rollout);
        // A job may have migrated the data in between.
        let has_job =
            release.steps.iter().any(|step| step.member.runs || step.member.spec.is_one_off());
        if !is_own || has_job || release.restores.is_some() || !release.data.keys().eq(volumes) {
            return;
        }

        for step in release.data.values_mut().filter(|step| step.progress == DataProgress::Done) {
            step.snapshot = Some(snapshot.id);
        }
    }

    /// Whether no other service mounts its volumes. Even a read-only mount can reach a task,
    /// through a Unix socket.
    pub(crate) fn has_volumes_to_itself(&self, service: &Service) -> bool {
        let volumes: Vec<_> = service.spec.template.writable_volumes(Slot(1)).collect();
        let shares_any =
            |other: &Service| volumes.iter().any(|name| other.spec.template.may_mount(name));
        self.services().all(|other| other.id == service.id || !shares_any(other))
    }

    fn start_undo_step(
        &mut self,
        now: Now,
        id: ServiceId,
        rollout: &Rollout,
        request: TransferRequest,
        next: Undo,
    ) {
        match self.start_child_transfer(
            now,
            request,
            rollout.by.clone(),
            Parent::Rollout(id, rollout.id),
        ) {
            Ok(_) => self.edit_rollout(id, |rollout| {
                rollout.data.undo = next;
                rollout.progress_at = now.at;
            }),
            Err(why) => self.fail_undo(now, id, &why.to_string()),
        }
    }

    /// Retries a restore. Without a snapshot that the user has asked for, the update ends before
    /// the new image starts, because they're counting on a way back.
    fn fail_undo(&mut self, now: Now, id: ServiceId, why: &str) {
        let Some(rollout) = self.service(id).and_then(|service| service.rollout.clone()) else {
            return;
        };
        self.forgo_undo(id);

        if let Undo::Saved(snapshot) | Undo::Restoring(snapshot) = rollout.data.undo {
            self.edit_rollout(id, |rollout| {
                rollout.data.restore_failures += 1;
                if rollout.data.restore_failures < ATTEMPTS {
                    rollout.data.undo = Undo::Saved(snapshot);
                }
            });
        } else if !rollout.phase.is_back() && !rollout.data.is_undo_optional {
            let reason = format!("`on_changed_data: restore` needs a snapshot, but {why}");
            // This only fails for a service that's being deleted.
            let _ = self.abort(
                now,
                id,
                &rollout,
                Trigger::PreStart,
                reason,
                Back::Immediate,
                Actor::warren(),
            );
        }
    }
}

impl Service {
    /// The volumes that both revisions of its rollout have, and the new one writes to.
    pub(crate) fn undo_volumes(&self) -> BTreeSet<VolumeName> {
        let Some(rollout) = &self.rollout else { return BTreeSet::new() };
        let old = rollout.from.and_then(|from| self.revisions.get(&from));
        let new_mounts =
            self.revisions.get(&rollout.to).into_iter().flat_map(|new| &new.template.mounts);

        let written = new_mounts
            .filter(|mount| mount.holds_data())
            .filter_map(|mount| mount.kind.volume(Slot(1)));
        written.filter(|name| old.is_some_and(|old| old.template.may_mount(name))).collect()
    }

    /// Whether this revision's tasks are kept out of the traffic view, because a restore would
    /// discard their writes.
    pub(crate) fn is_quarantined(&self, revision: RevisionNumber) -> bool {
        self.rollout.as_ref().is_some_and(|live| live.to == revision && live.data.can_undo())
    }

    /// Whether a task of this revision has to wait for the snapshot.
    pub(crate) fn awaits_snapshot(&self, revision: RevisionNumber) -> bool {
        self.rollout.as_ref().is_some_and(|rollout| {
            rollout.to == revision && matches!(rollout.data.undo, Undo::Wanted | Undo::Saving)
        })
    }
}
