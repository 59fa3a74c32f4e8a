//! Transfers that Warren starts as a part of something else.

use crate::command::Rejection;
use crate::id::CopyId;
use crate::objects::app::Release;
use crate::objects::data_step::{DataProgress, DataStep};
use crate::objects::service::Actor;
use crate::objects::task::Task;
use crate::objects::transfer::{Parent, Transfer, TransferKind, TransferPhase, TransferRequest};
use crate::rollout::Undo;
use crate::spec::VolumeName;
use crate::state::{Now, State};
use std::collections::BTreeMap;
use std::sync::Arc;

impl State {
    pub(in crate::state) fn start_child_transfer(
        &mut self,
        now: Now,
        request: TransferRequest,
        by: Actor,
        parent: Parent,
    ) -> Result<CopyId, Rejection> {
        let transfer = self.draft_transfer(now, request, by, Some(parent))?;
        self.displace_extra_backups(now, &transfer);

        let id = transfer.id;
        self.stored.transfers.insert(id, Arc::new(transfer));
        Ok(id)
    }

    /// The release that a transfer is a part of, while that's going forward.
    pub(crate) fn parent_release(&self, transfer: &Transfer) -> Option<&Arc<Release>> {
        let Some(Parent::Release(app, number)) = &transfer.parent else { return None };
        let release = self.app(app).ok()?.active_release()?;
        (release.number == *number && release.failure.is_none()).then_some(release)
    }

    /// What the release or the update that a transfer is a part of does with each volume, while
    /// it's going forward.
    pub(crate) fn parent_steps(
        &self,
        transfer: &Transfer,
    ) -> Option<&BTreeMap<VolumeName, DataStep>> {
        let Some(Parent::Update(service, id)) = transfer.parent else {
            return Some(&self.parent_release(transfer)?.data);
        };
        let rollout = self.service(service)?.rollout.as_ref()?;
        (rollout.id == id && !rollout.phase.is_back()).then_some(&rollout.snapshots)
    }

    /// An error says why the transfer is no longer wanted.
    pub(crate) fn check_parent(&self, transfer: &Transfer) -> Result<(), String> {
        let is_wanted = match &transfer.parent {
            None => true,
            Some(Parent::Rollout(service, id)) => {
                let rollout = self.service(*service).and_then(|service| service.rollout.as_ref());
                rollout.is_some_and(|rollout| {
                    rollout.id == *id
                        && matches!(rollout.data.undo, Undo::Saving | Undo::Restoring(_))
                })
            }
            Some(Parent::Release(..) | Parent::Update(..)) => {
                self.parent_steps(transfer).is_some_and(|steps| {
                    !steps.values().any(|step| {
                        step.is_required && matches!(step.progress, DataProgress::Skipped(_))
                    })
                })
            }
        };
        if is_wanted { Ok(()) } else { Err("the change that it was for has ended".to_owned()) }
    }

    /// The live tasks of the versions that a transfer's rollback leaves. Even without mounting the
    /// restored volumes, they could migrate a database again.
    pub(super) fn tasks_replaced_with(&self, transfer: &Transfer) -> Vec<&Arc<Task>> {
        let Some(Parent::Release(app, _)) = &transfer.parent else { return Vec::new() };
        let Some(release) = self.parent_release(transfer).filter(|release| release.restores_data())
        else {
            return Vec::new();
        };

        let mut tasks = Vec::new();
        for service in self.services_of(app) {
            for task in self.all_tasks_of(service.id).filter(|task| task.is_live()) {
                if !release.keeps(service, task.revision) {
                    tasks.push(task);
                }
            }
        }
        tasks
    }

    /// Records the end of a transfer where it's awaited.
    pub(in crate::state) fn report_to_parent(&mut self, now: Now, transfer: &Transfer) {
        match &transfer.parent {
            None => return,
            Some(Parent::Rollout(service, _)) => {
                if self.check_parent(transfer).is_ok() {
                    self.record_undo(now, *service, transfer);
                }
            }
            Some(Parent::Release(app, _)) => self.record_release_data(app, transfer),
            Some(Parent::Update(service, _)) => {
                self.record_update_snapshot(now, *service, transfer)
            }
        }

        if transfer.kind == TransferKind::Snapshot && transfer.phase == TransferPhase::Succeeded {
            for name in transfer.volumes() {
                self.expire_release_snapshots(name);
            }
        }
    }
}
