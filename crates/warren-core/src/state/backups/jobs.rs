//! Keeps backups and jobs out of each other's way. A database recovers from a copy of any instant,
//! but half a dump is useless, and users tend to give both the same schedule.

use crate::leader::schedules;
use crate::objects::run::Run;
use crate::objects::service::Service;
use crate::objects::transfer::{Transfer, TransferKind, TransferPhase};
use crate::spec::{Mode, ServiceName, VolumeName};
use crate::state::State;
use crate::time::WallTime;
use std::collections::BTreeMap;
use std::sync::Arc;

impl State {
    /// Whether a run of `service` has to wait until a backup has copied `volume`.
    pub(crate) fn job_awaits_backup(&self, service: &Service, volume: &VolumeName) -> bool {
        let is_copying = |transfer: &Arc<Transfer>| {
            transfer.kind == TransferKind::Backup && transfer.phase == TransferPhase::Copying
        };
        is_job_writing_to(service, volume) && self.transfer_of(volume).is_some_and(is_copying)
    }

    /// A job that `backup` should wait for, because it writes to one of its volumes, and is running
    /// or due at `now`.
    pub(super) fn job_before(&self, backup: &Transfer, now: WallTime) -> Option<&ServiceName> {
        let job = self.services().find(|service| {
            backup.volumes().any(|volume| is_job_writing_to(service, volume))
                && (service.runs.live().next().is_some() || schedules::is_due(service, now))
        })?;
        Some(&job.spec.name)
    }

    /// A job that has been writing to `volume` at any time after `since`. A live backup reads it
    /// all that time.
    pub(in crate::state) fn job_since(
        &self,
        volume: &VolumeName,
        since: WallTime,
    ) -> Option<&ServiceName> {
        let has_overlapped =
            |run: &Run| run.task.is_some() && run.end.as_ref().is_none_or(|end| end.wall > since);
        let mut jobs = self.services().filter(|service| is_job_writing_to(service, volume));
        Some(&jobs.find(|job| job.runs.kept.iter().any(|run| has_overlapped(run)))?.spec.name)
    }

    /// For each volume of `backup` that a job is writing to, the name of that job.
    pub(in crate::state) fn unfinished_jobs(
        &self,
        backup: &Transfer,
    ) -> BTreeMap<VolumeName, ServiceName> {
        let mut jobs = BTreeMap::new();
        for volume in backup.volumes() {
            for service in self.services().filter(|service| is_job_writing_to(service, volume)) {
                if service.runs.live().any(|run| run.task.is_some()) {
                    jobs.insert(volume.clone(), service.spec.name.clone());
                }
            }
        }
        jobs
    }
}

fn is_job_writing_to(service: &Service, volume: &VolumeName) -> bool {
    let mut writable = service.spec.template.mounts.iter().filter(|mount| mount.holds_data());
    service.spec.mode == Mode::Job && writable.any(|mount| mount.may_be(volume))
}
