//! Records the bucket and the backups in it. The state decides which backups expire, and restic is
//! only told their IDs.

mod coverage;
mod extra;
mod jobs;
mod retention;
mod schedule;

pub use schedule::BackupStatus;

use super::stored::Notifications;
use super::{Now, State};
use crate::command::{Applied, Rejection};
use crate::id::{CopyId, LogIndex};
use crate::objects::backup::{
    Backup, BackupChange, BackupFailure, BackupTarget, Catalog, CheckDepth, Repository, Standing,
    Upload,
};
use crate::objects::directory::STAGING_ENTRY;
use crate::objects::event::EventKind;
use crate::objects::restic::ResticAction;
use crate::objects::run::RunChange;
use crate::objects::service::Actor;
use crate::objects::source::SourceChange;
use crate::objects::transfer::DataSource;
use crate::objects::volume_copy::{DataOwner, EngineVolume};
use crate::spec::{Keep, VolumeName};
use crate::time::WallTime;
use std::sync::Arc;
use std::time::Duration;

/// How often a repository's data is sampled and pruned. Both download data, which many providers
/// charge for.
const CHECK_INTERVAL: Duration = Duration::from_hours(7 * 24);

impl State {
    /// Where backups go, once that's set up.
    #[must_use]
    pub fn backup_target(&self) -> Option<&BackupTarget> {
        self.stored.backups.target.as_deref()
    }

    /// The same, if its secrets are sealed with a key other than the current one.
    #[must_use]
    pub fn backup_target_to_reseal(&self) -> Option<&BackupTarget> {
        self.backup_target().filter(|target| !self.has_current_seal(&target.secrets))
    }

    /// Whether a user or a restore of the cluster has paused the backups.
    #[must_use]
    pub const fn are_backups_paused(&self) -> bool {
        self.stored.backups.is_paused
    }

    /// How the cluster has come to have its bucket.
    #[must_use]
    pub const fn backup_standing(&self) -> Standing {
        self.stored.backups.standing
    }

    /// The backups of all volumes, including deleted ones, by volume and then oldest first.
    pub fn backups(&self) -> impl Iterator<Item = (&VolumeName, &Backup)> {
        let catalogs = self.stored.backups.volumes.iter();
        catalogs
            .flat_map(|(name, catalog)| catalog.backups.iter().map(move |backup| (name, backup)))
    }

    /// The same for one name.
    #[must_use]
    pub fn backups_of(&self, volume: &VolumeName) -> &[Backup] {
        self.stored.backups.volumes.get(volume).map_or(&[], |catalog| catalog.backups.as_slice())
    }

    /// One backup.
    #[must_use]
    pub fn backup(&self, volume: &VolumeName, id: CopyId) -> Option<&Backup> {
        self.backups_of(volume).iter().find(|backup| backup.id == id)
    }

    /// The upload of `source`, with whatever check and cleanup are due.
    #[must_use]
    pub fn upload_action(
        &self,
        repository: &Repository,
        source: DataSource,
        now: WallTime,
    ) -> ResticAction {
        let catalog = self.catalog(repository);
        let is_requested = *repository == Repository::Cluster && self.stored.backups.verifies_state;
        let is_recent = |checked: WallTime| {
            now < checked.after(CHECK_INTERVAL) && !checked.is_far_ahead_of(now)
        };
        let check = if is_requested || catalog.damage.is_some() {
            CheckDepth::Full
        } else if !catalog.checked.is_some_and(is_recent) {
            CheckDepth::Sample
        } else {
            // restic doesn't upload what its index already lists, so a lost file would silently be
            // missing from every later backup too.
            CheckDepth::Structure
        };

        // While the state in the bucket is outdated, a restored cluster would ask for the expired
        // backups.
        let is_state_current = self.stored.backups.cluster.failure.is_none();
        let expired = if is_state_current { catalog.expired.clone() } else { Vec::new() };

        let cluster = self.cluster().map(|cluster| cluster.id.to_string()).unwrap_or_default();

        // Only a transfer's own copies are known to be still.
        let is_staged = |location: &EngineVolume| {
            self.active_transfers().any(|transfer| {
                transfer.items.iter().any(|item| transfer.target(item) == *location)
            })
        };
        let is_live = matches!(&source, DataSource::Volume(location) if !is_staged(location));
        let writer = (*repository == Repository::Cluster).then(|| self.writer_tag());

        // Other backups upload a copy, which lacks these already.
        let mut skipped = Vec::new();
        if let DataSource::Volume(location) = &source
            && location.storage.path().is_some()
        {
            let nested = self.nested_volumes(&location.volume);
            skipped.extend(nested.into_iter().map(|(_, below)| below.to_owned()));
            skipped.push(STAGING_ENTRY.to_owned());
        }

        // A restore of the cluster takes whichever state is the latest in the bucket.
        let mut listed = Vec::new();
        if let Some(latest) = catalog.backups.last()
            && *repository != Repository::Cluster
        {
            let current =
                catalog.backups.iter().filter(|old| old.repository_id == latest.repository_id);
            listed.extend(current.map(|old| old.snapshot.clone()));
        }
        ResticAction::Upload { cluster, writer, source, is_live, skipped, check, expired, listed }
    }

    pub(super) fn change_backups(
        &mut self,
        now: Now,
        change: BackupChange,
        by: &Actor,
    ) -> Result<Applied, Rejection> {
        match change {
            BackupChange::SetUp(target) => {
                self.check_no_drill()?;
                self.check_not_emptied(&target)?;
                self.set_backup_target(now, target)?;
            }
            BackupChange::Restored(target) => {
                self.set_backup_target(now, target)?;
                self.pause_automation(now, by)?;
                self.stored.backups.standing = Standing::Restored;
                self.stored.backups.restored = now.wall;
            }
            BackupChange::BeginDrill => {
                self.pause_automation(now, by)?;
                self.stored.backups.standing = Standing::Drill;
                self.stored.notifications = Notifications::default();
            }
            BackupChange::Pause => {
                self.check_has_bucket()?;
                self.stored.backups.is_paused = true;
            }
            BackupChange::Resume => {
                self.check_has_bucket()?;
                self.check_no_drill()?;
                self.resume_automation(now, by);
                self.stored.backups.standing = Standing::Owner;
            }
            BackupChange::Resealed(secrets) => {
                self.check_sealed(&secrets)?;

                // Don't overwrite what an administrator has set in the meantime.
                if let Some(old) = self.backup_target_to_reseal() {
                    self.stored.backups.target =
                        Some(Arc::new(BackupTarget { secrets, ..old.clone() }));
                }
            }
            BackupChange::RequestState { verifies } => {
                self.check_backups_enabled()?;
                self.stored.backups.verifies_state |= verifies;
                self.request_state_backup(now);
            }
            BackupChange::StateUploaded { index, result } => {
                self.record_state_upload(now, index, result)
            }
            BackupChange::Remove { volume, id } => {
                if self.backup(&volume, id).is_none() {
                    return Err(Rejection::NotNow(format!("volume {volume} has no backup {id}")));
                }

                self.catalog_mut(&Repository::Volume(volume)).give_up(&[id]);
                self.request_state_backup(now);
            }
        }
        Ok(Applied::Done)
    }

    /// Has the leader upload the state soon, because a restored cluster shouldn't miss the current
    /// entry.
    pub(super) fn request_state_backup(&mut self, now: Now) {
        if self.backup_target().is_some() {
            self.stored.backups.state_request = Some(now.index);
        }
    }

    /// Refuses what would let a drill write to the bucket.
    ///
    /// # Errors
    /// The cluster is a drill.
    pub fn check_no_drill(&self) -> Result<(), Rejection> {
        if self.backup_standing() == Standing::Drill {
            let why = "this cluster is a drill, so it makes no backups. To keep it, restore it again without --drill";
            return Err(Rejection::NotNow(why.to_owned()));
        }
        Ok(())
    }

    /// Two clusters that were restored from the same backup have the same ID and epoch, but not the
    /// same time.
    fn writer_tag(&self) -> String {
        let epoch = self.cluster().map_or(0, |cluster| cluster.epoch);
        format!("epoch-{epoch}-{}", self.stored.backups.restored.0)
    }

    /// Notes it if another cluster has uploaded its state since this one last did.
    fn note_writer(&mut self, now: Now, upload: &Upload) {
        let own = self.writer_tag();
        let backups = &mut self.stored.backups;

        // The first upload after a restore follows that of the lost cluster.
        if backups.last_writer == own
            && upload.previous_writer.as_ref().is_some_and(|previous| *previous != own)
        {
            backups.rival_seen = Some(now.wall);
        }
        backups.last_writer = own;
    }

    pub(super) fn check_backups_enabled(&self) -> Result<(), Rejection> {
        self.check_no_drill()?;
        self.check_has_bucket()?;
        if self.are_backups_paused() {
            return Err(Rejection::NotNow(
                "backups are paused: see `warren backup resume --help`".to_owned(),
            ));
        }
        Ok(())
    }

    pub(super) fn catalog_mut(&mut self, repository: &Repository) -> &mut Catalog {
        let backups = &mut self.stored.backups;
        Arc::make_mut(match repository {
            Repository::Cluster => &mut backups.cluster,
            Repository::Volume(name) => backups.volumes.entry(name.clone()).or_default(),
        })
    }

    pub(super) fn catalog(&self, repository: &Repository) -> Arc<Catalog> {
        let backups = &self.stored.backups;
        match repository {
            Repository::Cluster => Arc::clone(&backups.cluster),
            Repository::Volume(name) => backups.volumes.get(name).cloned().unwrap_or_default(),
        }
    }

    fn check_has_bucket(&self) -> Result<(), Rejection> {
        if self.backup_target().is_none() {
            return Err(Rejection::NotNow(
                "backups aren't set up: see `warren backup setup --help`".to_owned(),
            ));
        }
        Ok(())
    }

    /// Refuses to start over in the current bucket. Its user only means to change the credentials,
    /// perhaps after an attack, and needs the list of backups to restore them from the bucket's
    /// older versions.
    fn check_not_emptied(&self, target: &BackupTarget) -> Result<(), Rejection> {
        let Some(current) = self.backup_target() else { return Ok(()) };
        if current.bucket != target.bucket
            || current.id == target.id
            || self.backups().next().is_none()
        {
            return Ok(());
        }
        Err(Rejection::NotNow(format!(
            "{} no longer has this cluster's backups. If it has versioning, recover them first, as the guide to \
             backups describes. To give them up, run `warren backup setup` with another path",
            target.bucket
        )))
    }

    fn set_backup_target(&mut self, now: Now, target: BackupTarget) -> Result<(), Rejection> {
        self.check_sealed(&target.secrets)?;

        if self.backup_target().is_none_or(|old| old.id != target.id) {
            for volume in self.active_transfers().flat_map(|transfer| transfer.repositories()) {
                self.check_repository_idle(volume)?;
            }

            let backups = &mut self.stored.backups;
            backups.since = now.wall;
            backups.volumes.clear();
            backups.cluster = Arc::default();
        }

        self.stored.backups.target = Some(Arc::new(target));
        self.request_state_backup(now);
        Ok(())
    }

    fn pause_automation(&mut self, now: Now, by: &Actor) -> Result<(), Rejection> {
        let scheduled = self.services().filter(|service| {
            service.spec.job.schedule.is_some()
                && service.runs.paused_by.is_none()
                && !service.deleting
        });
        let jobs: Vec<_> = scheduled.map(|service| service.id).collect();
        for id in jobs {
            self.change_runs(now, id, RunChange::Pause { paused: true, by: by.clone() })?;
            self.stored.backups.paused_jobs.insert(id);
        }

        let polled = self.sources().filter(|source| !source.is_paused);
        let sources: Vec<_> = polled.map(|source| source.name.clone()).collect();
        for name in sources {
            self.change_source(now, &name, SourceChange::Pause(true), by.clone())?;
            self.stored.backups.paused_sources.insert(name);
        }

        self.stored.backups.is_paused = true;
        Ok(())
    }

    fn resume_automation(&mut self, now: Now, by: &Actor) {
        // These only fail for a schedule or a source that was removed in the meantime.
        for id in std::mem::take(&mut self.stored.backups.paused_jobs) {
            let _ = self.change_runs(now, id, RunChange::Pause { paused: false, by: by.clone() });
        }
        for name in std::mem::take(&mut self.stored.backups.paused_sources) {
            let _ = self.change_source(now, &name, SourceChange::Pause(false), by.clone());
        }

        self.stored.backups.is_paused = false;
        self.request_state_backup(now);
    }

    fn record_state_upload(&mut self, now: Now, index: LogIndex, result: Result<Upload, String>) {
        let backups = &mut self.stored.backups;
        let covers_request = backups.state_request.is_some_and(|requested| requested <= index);
        let needed_check = covers_request && backups.verifies_state;
        if covers_request {
            backups.state_request = None;
            backups.verifies_state = false;
        }

        let why = match result {
            Ok(upload) if needed_check && upload.check.is_none() => {
                "the upload wasn't verified, because the repository is locked".to_owned()
            }
            Ok(upload)
                if self.backup_target().is_some_and(|target| target.id == upload.repository_id) =>
            {
                self.note_writer(now, &upload);
                let backup = Backup {
                    id: self.new_copy_id(now),
                    repository_id: upload.repository_id.clone(),
                    snapshot: upload.snapshot.clone(),
                    taken: now.wall,
                    size: upload.size,
                    pause: None,
                    owner: DataOwner::default(),
                    release: None,
                };
                return self.catalog_mut(&Repository::Cluster).add(
                    backup,
                    upload,
                    Keep::default(),
                    WallTime::default(),
                );
            }
            Ok(_) => {
                "the bucket isn't the one that was set up: run `warren backup setup`".to_owned()
            }
            Err(why) => why,
        };

        // It's retried often, so only the first failure is an event.
        let failure = BackupFailure { at: now.wall, why: why.clone() };
        if self.catalog_mut(&Repository::Cluster).failure.replace(failure).is_none() {
            self.record(now, EventKind::StateBackupFailed { why });
        }
    }
}

#[cfg(test)]
mod tests;
