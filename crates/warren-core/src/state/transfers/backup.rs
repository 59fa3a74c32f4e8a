//! The transfers that use the bucket.

use super::draft::{Draft, STOP_TIMEOUT};
use crate::command::Rejection;
use crate::id::NodeId;
use crate::objects::backup::{Backup, BackupFailure, Caveat, Repository, Upload};
use crate::objects::transfer::{DataSource, Transfer, TransferItem, TransferKind, TransferPhase};
use crate::objects::volume_copy::{CopyCause, Retention};
use crate::scheduler::rank_new_homes;
use crate::spec::VolumeName;
use crate::state::{Now, State};
use std::sync::Arc;
use std::time::Duration;

/// Backups outlive their volumes, so the limit for those doesn't bound them.
const REPOSITORIES_MAX: usize = 10_000;
/// How long an extra backup may pause tasks. Requests wait meanwhile, and few clients time out this
/// soon.
pub(super) const EXTRA_PAUSE_MAX: Duration = Duration::from_secs(2);

impl State {
    pub(super) fn draft_backup(&self, name: &VolumeName) -> Result<Draft, Rejection> {
        self.check_backups_enabled()?;
        let (first, node) = self.local_volume(name)?;
        if let Some(advice) = self.choice_advice(first) {
            return Err(Rejection::NotNow(advice));
        }
        if let Err(why) = self.backup_settings(first) {
            return Err(Rejection::NotNow(format!("volume {name} gets no backups, because {why}")));
        }

        let catalogs = &self.stored.backups.volumes;
        if !catalogs.contains_key(name) {
            Rejection::limit("volumes with backups", catalogs.len() + 1, REPOSITORIES_MAX)?;
        }

        let mut items = Vec::new();
        for volume in self.backup_group(first) {
            let is_live = self.volume_settings(&volume.name).backup.live;
            items.push(TransferItem { is_live, ..self.item_of(volume) });
        }
        items.sort_by_key(|item| item.is_live);

        let limit = self.max_pause(items.iter().map(|item| &item.volume));
        Ok(Draft { kind: TransferKind::Backup, items, from: node, to: node, limit })
    }

    pub(super) fn draft_extra_backup(&self, name: &VolumeName) -> Result<Draft, Rejection> {
        if self.is_bound_to_schedule(name) {
            return Err(Rejection::Stale(format!("volume {name} has a schedule")));
        }

        let mut draft = self.draft_backup(name)?;
        draft.items.retain(|item| !self.is_bound_to_schedule(&item.volume));
        draft.limit = draft.limit.min(EXTRA_PAUSE_MAX);
        Ok(draft)
    }

    pub(super) fn draft_verification(&self, name: &VolumeName) -> Result<Draft, Rejection> {
        // It uses the volume's node, because another may be less trusted with the data.
        let (volume, node) = self.local_volume(name)?;
        let Some(backup) = self.last_backup(volume) else {
            return Err(Rejection::NotNow(format!("volume {name} has no backup")));
        };

        let items = vec![download_item(name, backup)];
        Ok(Draft {
            kind: TransferKind::Verification,
            items,
            from: node,
            to: node,
            limit: STOP_TIMEOUT,
        })
    }

    /// The best node for volumes that have none that's up: the first with room for their tasks.
    pub(super) fn node_for_download(&self, items: &[TransferItem]) -> Result<NodeId, Rejection> {
        let names: Vec<_> = items.iter().map(|item| &item.volume).collect();
        let mut nodes = names.first().map(|name| rank_new_homes(self, name)).unwrap_or_default();
        if nodes.is_empty() {
            nodes.extend(self.nodes().filter(|node| node.is_open()).map(|node| node.id));
        }
        nodes.retain(|node| self.check_can_copy(*node).is_ok());

        // If none has room, checking the transfer says why.
        let with_room = nodes.iter().find(|node| self.check_arrival(&names, **node).is_ok());
        let none = "no node with Docker is up and active: see `warren node ls`";
        with_room
            .or_else(|| nodes.first())
            .copied()
            .ok_or_else(|| Rejection::NotNow(none.to_owned()))
    }

    /// The transfer that reads or writes a volume's repository.
    pub(in crate::state) fn repository_user(&self, volume: &VolumeName) -> Option<&Arc<Transfer>> {
        self.active_transfers().find(|transfer| transfer.repositories().any(|name| name == volume))
    }

    /// A repository has one user at a time, so that no prune deletes what a restore is reading.
    pub(in crate::state) fn check_repository_idle(
        &self,
        volume: &VolumeName,
    ) -> Result<(), Rejection> {
        match self.repository_user(volume) {
            Some(transfer) => Err(super::in_progress(transfer, volume)),
            None => Ok(()),
        }
    }

    /// Records the result for a backup's next item. Each counts on its own, whatever happens to the
    /// others.
    pub(super) fn record_upload(
        &mut self,
        now: Now,
        transfer: &mut Transfer,
        result: Result<Box<Upload>, String>,
    ) {
        let index = transfer.upload_count;
        let Some(item) = transfer.items.get(index) else { return };
        let repository = Repository::Volume(item.volume.clone());
        transfer.upload_count += 1;

        let upload = match result {
            Ok(upload) => *upload,
            Err(why) => {
                transfer.failure = if transfer.items.len() == 1 {
                    why.clone()
                } else {
                    format!("{}: {why}", item.volume)
                };
                self.catalog_mut(&repository).failure = Some(BackupFailure { at: now.wall, why });
                return;
            }
        };

        // Unlike the copier, restic counts the holes of sparse files.
        let copied_size = transfer.report.sizes.get(index).copied();
        if transfer.report.sizes.len() == index {
            transfer.report.sizes.push(upload.size);
        }

        let backup = Backup {
            id: transfer.id,
            repository_id: upload.repository_id.clone(),
            snapshot: upload.snapshot.clone(),
            taken: transfer.copied.unwrap_or(now.wall),
            size: copied_size.map_or(upload.size, |copied| copied.min(upload.size)),
            pause: if item.is_live { None } else { transfer.report.pause },
            owner: item.owner.clone(),
            release: item.release,
        };

        // With a creation time from a wrong clock, this would pass for the backup of an earlier
        // volume.
        if let Some(volume) = self.stored.volumes.get_mut(&item.volume)
            && volume.created > backup.taken
        {
            Arc::make_mut(volume).created = backup.taken;
        }

        let during_upload =
            if item.is_live { self.job_since(&item.volume, backup.taken) } else { None };
        let unfinished_job = transfer.unfinished_jobs.get(&item.volume).or(during_upload).cloned();

        let keep = self.volume_settings(&item.volume).backup.keep;
        let created = self.volume(&item.volume).map_or(now.wall, |volume| volume.created);
        let catalog = self.catalog_mut(&repository);
        catalog.add(backup, upload, keep, created);
        catalog.record_cost(transfer);

        if let Some(job) = unfinished_job {
            catalog.caveat.get_or_insert(Caveat::UnfinishedJob(job));
        }
    }

    /// Records a backup's failure for the volumes that it hasn't got to.
    pub(super) fn record_backup_failure(&mut self, now: Now, transfer: &Transfer, why: &str) {
        for name in transfer.volumes().skip(transfer.upload_count) {
            let catalog = self.catalog_mut(&Repository::Volume(name.clone()));
            if transfer.is_extra {
                catalog.give_ups.push(now.wall);
            } else {
                catalog.failure = Some(BackupFailure { at: now.wall, why: why.to_owned() });
            }
        }
    }

    /// Ends the extra backups that use a volume or a repository of `new`.
    pub(super) fn displace_extra_backups(&mut self, now: Now, new: &Transfer) {
        let is_in_the_way = |other: &&Arc<Transfer>| {
            let has_volume = |name| other.volumes().any(|own| own == name);
            let blocks_copy = other.is_exclusive() && new.volumes().any(has_volume);
            other.is_extra && (blocks_copy || new.repositories().any(has_volume))
        };
        let extras: Vec<_> = self.active_transfers().filter(is_in_the_way).cloned().collect();

        for extra in extras {
            let mut extra = Transfer::clone(&extra);
            self.yield_backup(now, &mut extra);
            self.stored.transfers.insert(extra.id, Arc::new(extra));
        }
    }

    /// Ends an extra backup without recording a failure, so that it's due again at once.
    pub(super) fn yield_backup(&mut self, now: Now, transfer: &mut Transfer) {
        if transfer.phase != TransferPhase::Queued {
            self.record_new_copies(now, transfer, CopyCause::Incomplete, Retention::Deleting);
        }
        self.end_transfer(now, transfer, TransferPhase::Failed);
    }
}

pub(super) fn download_item(volume: &VolumeName, backup: &Backup) -> TransferItem {
    TransferItem {
        source: DataSource::Backup(volume.clone(), backup.snapshot.clone()),
        volume: volume.clone(),
        path: None,
        nested: Vec::new(),
        owner: backup.owner.clone(),
        release: backup.release,
        size: Some(backup.size),
        is_live: false,
    }
}
