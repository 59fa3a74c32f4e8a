//! `on_changed_data: restore`: a snapshot between the old task and the new one, which a failure restores (ADR-050).

use super::{Now, State};
use crate::command::Rejection;
use crate::id::{RevisionNumber, ServiceId, Slot};
use crate::objects::service::{Actor, Service};
use crate::objects::transfer::{Parent, Transfer, TransferKind, TransferPhase, TransferRequest};
use crate::rollout::{Back, Mounts, Rollout, Trigger, Undo};
use crate::spec::VolumeName;
use std::collections::BTreeSet;

/// How often a restore is tried. A change of the leader is enough to fail one.
const RESTORE_ATTEMPTS: u32 = 3;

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

    pub(super) fn forgo_undo(&mut self, id: ServiceId) {
        self.edit_rollout(id, |rollout| rollout.data.undo = Undo::Off);
    }

    /// Handles the end of the rollout's snapshot or restore.
    pub(super) fn record_undo(&mut self, now: Now, id: ServiceId, transfer: &Transfer) {
        self.edit_rollout(id, |rollout| {
            rollout.seq += 1;
            rollout.progress_at = now.at;
        });

        if transfer.phase != TransferPhase::Succeeded {
            self.fail_undo(now, id, &format!("the {} failed: {}", transfer.kind, transfer.failure));
        } else if transfer.kind == TransferKind::Snapshot {
            self.edit_rollout(id, |rollout| rollout.data.undo = Undo::Saved(transfer.id));
        } else {
            self.edit_rollout(id, |rollout| {
                rollout.data.undo = Undo::Restored;
                rollout.data.mounts = Mounts::Unguarded;
            });
        }
    }

    /// Whether a restore would only undo the writes of this service.
    pub(crate) fn is_only_writer(&self, service: &Service) -> bool {
        let template = &service.spec.template;
        self.services().all(|other| {
            other.id == service.id
                || !other.spec.template.mounts.iter().any(|mount| {
                    mount.holds_data()
                        && template.volumes(Slot(1)).any(|name| mount.kind.may_be(&name))
                })
        })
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
            Ok(_) => self.edit_rollout(id, |rollout| rollout.data.undo = next),
            Err(why) => self.fail_undo(now, id, &why.to_string()),
        }
    }

    /// Retries a restore. Without its snapshot, the update ends before the new image starts, because the user is
    /// counting on a way back.
    fn fail_undo(&mut self, now: Now, id: ServiceId, why: &str) {
        let Some(rollout) = self.service(id).and_then(|service| service.rollout.clone()) else {
            return;
        };
        self.forgo_undo(id);

        if let Undo::Saved(snapshot) | Undo::Restoring(snapshot) = rollout.data.undo {
            self.edit_rollout(id, |rollout| {
                rollout.data.restore_failures += 1;
                if rollout.data.restore_failures < RESTORE_ATTEMPTS {
                    rollout.data.undo = Undo::Saved(snapshot);
                }
            });
        } else if !rollout.phase.is_back() {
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

    /// Whether a task of this revision has to wait for the snapshot.
    pub(crate) fn awaits_snapshot(&self, revision: RevisionNumber) -> bool {
        self.rollout.as_ref().is_some_and(|rollout| {
            rollout.to == revision && matches!(rollout.data.undo, Undo::Wanted | Undo::Saving)
        })
    }
}
