//! Drafts restores.

use super::backup::download_item;
use super::draft::{Draft, STOP_TIMEOUT};
use crate::command::Rejection;
use crate::host_access;
use crate::id::{CopyId, NodeId};
use crate::objects::task::StopReason;
use crate::objects::transfer::{DataSource, Transfer, TransferItem, TransferKind};
use crate::spec::VolumeName;
use crate::state::{Now, State};
use crate::time::WallTime;
use std::collections::{BTreeMap, BTreeSet};

impl State {
    pub(super) fn draft_restore(
        &self,
        copies: &BTreeMap<VolumeName, CopyId>,
        new_name: Option<VolumeName>,
        to: Option<NodeId>,
    ) -> Result<Draft, Rejection> {
        let mut items = Vec::new();
        // `None` stands for the bucket.
        let mut source_nodes = BTreeSet::new();
        for (volume, id) in copies {
            if let Some(backup) = self.backup(volume, *id) {
                source_nodes.insert(None);
                items.push(download_item(volume, backup));
                continue;
            }

            let copy = self.kept_copy(volume, *id)?;
            if !copy.exists() {
                let host = self.host(copy.node);
                return Err(Rejection::NotNow(format!("{volume}@{id} was deleted from {host}")));
            }
            source_nodes.insert(Some(copy.node));
            items.push(TransferItem {
                source: DataSource::Volume(copy.location.clone()),
                volume: volume.clone(),
                path: None,
                nested: Vec::new(),
                owner: copy.owner.clone(),
                release: copy.release,
                size: copy.size,
                is_live: false,
            });
        }

        let is_renamed = new_name.is_some();
        if let Some(new_name) = new_name {
            self.rename_item(&mut items, new_name)?;
        }
        self.check_trusted(&items)?;
        self.protect_new_volumes(&mut items, is_renamed)?;

        let mut homes = BTreeSet::new();
        for item in items.iter_mut().filter(|item| self.volume(&item.volume).is_some()) {
            let (_, home) = self.local_volume(&item.volume)?;
            if self.is_up(home) {
                homes.insert(home);
            }
            self.check_complete(&item.volume, copies)?;

            self.hand_to_current_owner(item)?;
        }

        if source_nodes.len() > 1 || homes.len() > 1 {
            let why =
                "these volumes or their copies are in different places: restore them separately";
            return Err(Rejection::NotNow(why.to_owned()));
        }
        let Some(from) = source_nodes.pop_first() else {
            return Err(Rejection::Unfit("name a volume".to_owned()));
        };

        let to = match to.or_else(|| homes.pop_first()).or(from) {
            Some(node) => node,
            None => self.node_for_download(&items)?,
        };
        let from = from.unwrap_or(to);
        Ok(Draft { kind: TransferKind::Restore, items, from, to, limit: STOP_TIMEOUT })
    }

    /// Whether a volume's node is down, or no longer has it.
    pub(super) fn is_lost(&self, name: &VolumeName) -> bool {
        let Some(volume) = self.volume(name) else { return false };
        volume.node.is_some_and(|home| !self.is_up(home)) || self.is_missing(volume)
    }

    /// Replaces the tasks without data in the apps of a lost volume. A dead server resets no
    /// connection, so a client that only waits for data would never notice that it's gone.
    pub(super) fn restart_clients(&mut self, now: Now, transfer: &mut Transfer) {
        let mut clients = Vec::new();
        for service in self.services_affected_by(transfer) {
            if service.spec.is_one_off() {
                continue;
            }
            for task in self.tasks_of(service.id) {
                let is_serving = task.is_wanted() && !task.slot.is_run();
                if is_serving && self.mounted(task).is_empty() {
                    clients.push(task.id);
                    transfer.services.insert(service.spec.name.clone());
                }
            }

            // They may have crashed for as long as their database was gone.
            if let Ok(service) = self.service_mut(service.id) {
                service.failures.clear();
            }
        }
        self.stop_tasks(now, &clients, StopReason::VolumeSwitch);
    }

    /// When a kept copy or a backup was taken. Any other data is as unrelated to its volume as the
    /// oldest.
    pub(super) fn time_of(&self, source: &DataSource) -> WallTime {
        let taken = match source {
            DataSource::Volume(location) => {
                let mut copies = self.copies_of(&location.volume).iter();
                copies.rfind(|copy| copy.location == *location).map(|copy| copy.taken)
            }
            DataSource::Backup(volume, snapshot) => {
                let mut backups = self.backups_of(volume).iter();
                backups.find(|backup| backup.snapshot == *snapshot).map(|backup| backup.taken)
            }
            DataSource::UnusedVolume(_)
            | DataSource::ForeignVolume(_)
            | DataSource::Directory(_) => None,
        };
        taken.unwrap_or_default()
    }

    /// Gives restored data to the owner of its volume, unless that would move it from one app to
    /// another.
    fn hand_to_current_owner(&self, item: &mut TransferItem) -> Result<(), Rejection> {
        let owner = self.data_owner(&item.volume);
        if let (Some(theirs), Some(ours)) = (&item.owner.app, &owner.app)
            && theirs != ours
            && !owner.has_host_access
        {
            let name = &item.volume;
            return Err(Rejection::NotNow(format!(
                "that copy has data of the app {theirs}, but volume {name} now belongs to {ours}. To get at it, \
                 add --as NEW"
            )));
        }

        item.owner = owner;
        Ok(())
    }

    /// Keeps deployers from restored data that needed the permission `host`, if no such service
    /// mounts it any more.
    fn protect_new_volumes(
        &self,
        items: &mut [TransferItem],
        is_renamed: bool,
    ) -> Result<(), Rejection> {
        for item in items.iter_mut().filter(|item| item.owner.has_host_access) {
            let name = &item.volume;
            let has_owner = !is_renamed && host_access::owner(self, name).is_some();
            if self.volume(name).is_some() || has_owner {
                continue;
            }

            if let Some(service) = self.service_awaiting(name) {
                return Err(Rejection::NotNow(format!(
                    "that copy is from a service with access to its node, and a version of {service} already mounts \
                     {name}: choose another name with --as, and mount the volume once it's restored"
                )));
            }
            item.owner.is_protected = true;
        }
        Ok(())
    }

    /// Keeps the files of somebody without the permission `host` out of a node's own directories.
    fn check_trusted(&self, items: &[TransferItem]) -> Result<(), Rejection> {
        for item in items.iter().filter(|item| !item.owner.has_host_access) {
            if let Some(path) = self.path_of(&item.volume) {
                return Err(Rejection::NotNow(format!(
                    "that copy is from a Docker volume of the same name, and not from {path}. Choose another from \
                     `warren volume history {}`, or add --as NEW",
                    item.volume
                )));
            }
        }
        Ok(())
    }

    fn rename_item(
        &self,
        items: &mut [TransferItem],
        new_name: VolumeName,
    ) -> Result<(), Rejection> {
        let [item] = items else {
            return Err(Rejection::Unfit("a new volume takes exactly one copy".to_owned()));
        };
        if self.volume(&new_name).is_some() {
            return Err(Rejection::VolumeTaken(new_name));
        }

        item.volume = new_name;
        // Like any volume that a user has created, it isn't deleted with an app.
        item.owner.app = None;
        item.release = None;
        Ok(())
    }

    /// Refuses to restart a task on one half of a snapshot, such as a database's tables without
    /// their WAL.
    fn check_complete(
        &self,
        name: &VolumeName,
        copies: &BTreeMap<VolumeName, CopyId>,
    ) -> Result<(), Rejection> {
        let Some(id) = copies.get(name) else { return Ok(()) };
        let mut taken_together = self.linked_volumes(name);
        taken_together.retain(|volume| self.owner_of_copy(&volume.name, *id).is_ok());

        // A config file and the source code needn't go back with the data.
        taken_together.retain(|volume| self.is_restored_with_others(volume));
        if taken_together.iter().all(|volume| volume.name != *name) {
            return Ok(());
        }

        for service in self.services().filter(|service| service.spec.template.may_mount(name)) {
            let spec = &service.spec;
            let would_start =
                !service.stopped && spec.mode.replicas().is_some_and(|count| count > 0);
            let lacks_some = taken_together.iter().any(|volume| {
                copies.get(&volume.name) != Some(id) && spec.template.may_mount(&volume.name)
            });

            if would_start && lacks_some {
                let all: Vec<_> =
                    taken_together.iter().map(|volume| format!("{}@{id}", volume.name)).collect();
                return Err(Rejection::NotNow(format!(
                    "{0} would restart with volumes from different times. Run `warren volume restore {1}`. To \
                     mix them on purpose, run `warren service scale {0} 0` first",
                    spec.name,
                    all.join(" ")
                )));
            }
        }
        Ok(())
    }
}
