//! Keeps the [`DataHistory`] of volumes and bind mounts, and answers which images are too old for
//! them.
//!
//! An image is recorded when a node sees it change the data, or when nobody watches it any longer.

use super::stored::BindHistory;
use super::{Now, State};
use crate::id::{RevisionNumber, ServiceId, Slot};
use crate::objects::data_history::DataHistory;
use crate::objects::service::Service;
use crate::objects::transfer::{DataSource, Transfer, TransferItem, TransferKind};
use crate::objects::volume::Volume;
use crate::rollout::{Mounts, Outcome, ResolvedImage};
use crate::spec::{MountKind, ServiceName, Template, VolumeName, normalize_path};
use crate::time::WallTime;
use std::sync::Arc;

/// The number of bind mounts with a history. Nothing tells Warren that a directory is gone, so the
/// oldest are dropped.
const BINDS_MAX: usize = 10_000;

/// Data that a template writes to.
#[derive(PartialEq, Eq)]
pub(super) enum DataRef {
    Volume(VolumeName),
    /// The path, in the spelling of [`DataRef::bind`].
    Bind(String),
}

impl DataRef {
    /// The data in a directory, whether or not its path has repeated or trailing slashes.
    pub(super) fn bind(path: &str) -> Self {
        Self::Bind(normalize_path(path))
    }
}

impl State {
    /// A successor of the image of `template` in `service` that may have converted the data that
    /// `template` mounts.
    pub(crate) fn newer_writer(
        &self,
        service: &ServiceName,
        template: &Template,
    ) -> Option<&ResolvedImage> {
        let data = self.data_of(template);
        data.iter().find_map(|data| self.history(data)?.newer_than(service, template))
    }

    /// Whether the image of `template` is known to be older than that of `current`, or has no data
    /// to convert.
    pub(super) fn is_earlier_writer(
        &self,
        service: &ServiceName,
        template: &Template,
        current: &Template,
    ) -> bool {
        let data = self.data_of(template);
        let histories: Vec<_> = data.iter().filter_map(|data| self.history(data)).collect();
        histories.is_empty()
            || histories.iter().any(|history| history.precedes(service, template, current))
    }

    /// Whether any service has written to the data of `template` with its image.
    pub(crate) fn has_written(&self, template: &Template) -> bool {
        let data = self.data_of(template);
        data.iter().filter_map(|data| self.history(data)).any(|known| known.has_image_of(template))
    }

    /// The existing volumes and the bind mounts that `template` may write to.
    pub(super) fn data_of(&self, template: &Template) -> Vec<DataRef> {
        let writable = template.mounts.iter().filter(|mount| mount.holds_data());
        writable.flat_map(|mount| self.data_of_mount(&mount.kind)).collect()
    }

    /// The bind mount, or the existing volumes, that tasks get for a mount.
    pub(super) fn data_of_mount(&self, source: &MountKind) -> Vec<DataRef> {
        if let MountKind::Bind(path) = source {
            return vec![DataRef::bind(path)];
        }

        let volumes = self.volumes_of_mount(source);
        volumes.iter().map(|volume| DataRef::Volume(volume.name.clone())).collect()
    }

    /// The existing volumes that tasks get for a mount, in any slot.
    pub(super) fn volumes_of_mount(&self, source: &MountKind) -> Vec<&Arc<Volume>> {
        match source {
            MountKind::VolumePerTask(prefix) => {
                // Slots are appended to the name, so their volumes are adjacent in the map.
                let following = self.stored.volumes.range(prefix.clone()..).map(|(_, found)| found);
                following
                    .take_while(|volume| volume.name.as_str().starts_with(prefix.as_str()))
                    .filter(|volume| source.may_be(&volume.name))
                    .collect()
            }
            MountKind::Volume(_) | MountKind::Bind(_) | MountKind::Tmpfs { .. } => {
                source.volume(Slot(1)).and_then(|name| self.volume(&name)).into_iter().collect()
            }
        }
    }

    /// The history of a volume's current data. That of a path is shared with the mounts that are no
    /// volumes.
    pub(super) fn history_of(&self, name: &VolumeName) -> Option<&DataHistory> {
        self.history(&self.data_of_volume(name))
    }

    fn data_of_volume(&self, name: &VolumeName) -> DataRef {
        self.path_of(name).map_or_else(|| DataRef::Volume(name.clone()), DataRef::Bind)
    }

    pub(super) fn history(&self, data: &DataRef) -> Option<&DataHistory> {
        match data {
            DataRef::Volume(name) => Some(&self.volume(name)?.history),
            DataRef::Bind(path) => Some(&self.stored.binds.get(path)?.history),
        }
    }

    /// Records that `service` may have converted the data of `template` with its image.
    pub(super) fn record_writer(&mut self, service: &ServiceName, template: &Template) {
        self.edit_histories(template, |history| history.record(service, template));
    }

    /// The same for a kept revision.
    pub(super) fn record_revision(&mut self, id: ServiceId, revision: RevisionNumber) {
        let Some(service) = self.service(id).cloned() else { return };
        if let Some(revision) = service.revisions.get(&revision) {
            self.record_writer(&service.spec.name, &revision.template);
        }
    }

    /// Records the image of a new task unless nodes watch it. Even a known one needs that, because
    /// a restore may have taken it out of the history.
    pub(super) fn record_unwatched_writer(&mut self, service: &Service, revision: RevisionNumber) {
        let Some(kept) = service.revisions.get(&revision) else { return };
        let name = &service.spec.name;
        let template = &kept.template;

        if service.stable.is_none() {
            self.edit_histories(template, |history| history.record_tentative(name, template));
        } else if service.stable == Some(revision) || service.has_changed_mounts() {
            self.record_writer(name, template);
        }
    }

    /// Makes the image of `template` the last writer of its data, so that `service` may run it.
    pub(super) fn hand_data_to(&mut self, now: Now, service: &ServiceName, template: &Template) {
        self.edit_histories(template, |history| {
            history.rewind_to(service, template, now.wall);
            history.record(service, template);
            history.forget_tentative(service);
        });
    }

    /// Records who has the data once the current rollout has ended with `outcome`. Its nodes stop
    /// watching then.
    pub(super) fn record_writer_of_rollout(&mut self, now: Now, id: ServiceId, outcome: Outcome) {
        let Some(service) = self.service(id).cloned() else { return };
        let Some(rollout) = &service.rollout else { return };

        // The version of a job, or of a service at 0 replicas, is accepted without having run.
        if rollout.phase.is_accepted() && !rollout.has_placed_task {
            return;
        }

        let is_back = outcome == Outcome::RolledBack
            || (outcome == Outcome::Failed && rollout.phase.is_back());
        if rollout.phase.is_accepted() || is_back {
            if let Some(stable) = service.stable_template() {
                self.hand_data_to(now, &service.spec.name, stable);
            }
            return;
        }

        // The consent to an older image has taken effect before that image ran.
        if !rollout.has_placed_task
            && let Some(stable) = service.stable
        {
            self.record_revision(id, stable);
        }

        // A rollout that supersedes this one goes on watching, but nothing does for a deleted
        // service.
        let is_abandoned = outcome == Outcome::Cancelled && rollout.data.mounts == Mounts::Watched;
        if rollout.has_placed_task && (rollout.data.mounts == Mounts::Changed || is_abandoned) {
            self.record_revision(id, rollout.to);
        }
    }

    /// The history of the data that an item of a restore puts in place. `None` for a backup or an
    /// import, whose writers are unknown.
    pub(super) fn restored_history(&self, item: &TransferItem) -> Option<&DataHistory> {
        let DataSource::Volume(source) = &item.source else { return None };
        let mut copies = self.copies_of(&source.volume).iter();
        Some(&copies.rfind(|copy| copy.location == *source)?.history)
    }

    /// When the data that an item of a restore puts in place was taken, if that's a backup of the
    /// same volume.
    pub(super) fn backup_time(&self, item: &TransferItem) -> Option<WallTime> {
        let DataSource::Backup(_, snapshot) = &item.source else { return None };
        let mut backups = self.backups_of(&item.volume).iter();
        Some(backups.find(|backup| backup.snapshot == *snapshot)?.taken)
    }

    /// Gives the volumes of a restore the histories of their copies. Where that's unknown, the
    /// volume keeps its own.
    pub(super) fn restore_histories(&mut self, now: Now, transfer: &Transfer) {
        if transfer.kind != TransferKind::Restore {
            return;
        }

        for item in &transfer.items {
            let Some(mut history) = self.restored_history(item).cloned() else { continue };
            // The user has accepted it if a running image is too old for this copy. A rollback's
            // own restore comes before the older image instead.
            if transfer.parent.is_none() {
                for service in self.services_mounting(transfer) {
                    history.rewind_to(&service.spec.name, &service.spec.template, now.wall);
                }
            }

            self.edit_history(self.data_of_volume(&item.volume), |own| {
                own.restore(&history, now.wall)
            });
        }
    }

    fn edit_histories(&mut self, template: &Template, edit: impl Fn(&mut DataHistory)) {
        for data in self.data_of(template) {
            self.edit_history(data, &edit);
        }
    }

    fn edit_history(&mut self, data: DataRef, edit: impl Fn(&mut DataHistory)) {
        let mut history = self.history(&data).cloned().unwrap_or_default();
        edit(&mut history);
        if self.history(&data) == Some(&history) {
            return;
        }

        match data {
            DataRef::Volume(name) => {
                if let Some(volume) = self.stored.volumes.get_mut(&name) {
                    Arc::make_mut(volume).history = history;
                }
            }
            DataRef::Bind(path) => self.store_bind_history(path, history),
        }
    }

    fn store_bind_history(&mut self, path: String, history: DataHistory) {
        let changed = self.time();
        let binds = &mut self.stored.binds;
        binds.insert(path, Arc::new(BindHistory { history, changed }));

        if binds.len() > BINDS_MAX {
            let oldest = binds.iter().min_by_key(|(_, bind)| bind.changed);
            if let Some(path) = oldest.map(|(path, _)| path.clone()) {
                binds.remove(&path);
            }
        }
    }
}
