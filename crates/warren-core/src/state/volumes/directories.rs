//! Volumes that stand for bind-mounted paths (ADR-058). A mount's `as_volume` ties the two
//! together, so that such a path is placed, copied and backed up like any other volume.

use crate::command::{Command, Rejection};
use crate::id::{NodeId, Slot};
use crate::objects::service::Actor;
use crate::objects::task::Task;
use crate::objects::volume::{
    LinkTarget, Place, RecordedSize, TrackedPath, VOLUMES_MAX, Volume, VolumeChange,
};
use crate::objects::volume_copy::Storage;
use crate::spec::{AppName, Mount, ServiceSpec, VolumeName, path_below};
use crate::state::{Now, State};
use crate::units::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The largest directory that's backed up unasked. More is probably a media library, which may be
/// costly to upload.
const BACKUP_UNASKED_MAX: Bytes = Bytes(10 << 30);

impl State {
    /// The volume that stands for a normalized path of a node.
    #[must_use]
    pub fn volume_at(&self, node: NodeId, path: &str) -> Option<&Volume> {
        let mut volumes = self.volumes().map(AsRef::as_ref);
        volumes.find(|volume| volume.node == Some(node) && volume.path() == Some(path))
    }

    /// The paths on a node's own disks that services mount. Resolving one on a network filesystem
    /// could hang.
    #[must_use]
    pub fn mounted_paths(&self, node: NodeId) -> BTreeSet<String> {
        let mut paths = BTreeSet::new();
        for volume in self.volumes().filter(|volume| volume.node == Some(node)) {
            if let Some(path) = volume.path()
                && volume.place != Some(Place::Network)
                && self.services_with(&volume.name).next().is_some()
            {
                paths.insert(path.to_owned());
            }
        }
        paths
    }

    /// The path that a name stands for. Without a record, that's what the specs say.
    pub(crate) fn path_of(&self, name: &VolumeName) -> Option<String> {
        if let Some(volume) = self.volume(name) {
            return volume.path().map(str::to_owned);
        }

        let revisions = self.services().flat_map(|service| service.revisions.values());
        let mut mounts = revisions.flat_map(|revision| &revision.template.mounts);
        mounts.find(|mount| mount.as_volume.as_ref() == Some(name))?.app_path()
    }

    /// The volumes for the paths below that of `name`, each with its relative path. Only those that
    /// a service mounts count, since the others get no backups of their own.
    pub(in crate::state) fn nested_volumes(&self, name: &VolumeName) -> Vec<(&Volume, &str)> {
        if self.path_of(name).is_none() {
            return Vec::new();
        }
        let outer = self.volume(name);

        let mut nested = Vec::new();
        for inner in self.volumes() {
            // While an app is being restored on another node, some of its paths are there already.
            let is_together =
                outer.is_none_or(|outer| outer.node == inner.node || outer.app == inner.app);

            for relative in self.paths_below(name, inner) {
                if is_together && self.services_with(&inner.name).next().is_some() {
                    nested.push((&**inner, relative));
                }
            }
        }
        nested
    }

    /// Like [`Volume::relative_paths`], for a volume that may have no record because it's about to
    /// be restored.
    pub(in crate::state) fn paths_below<'i>(
        &self,
        outer: &VolumeName,
        inner: &'i Volume,
    ) -> BTreeSet<&'i str> {
        let Some(inner_path) = inner.path() else { return BTreeSet::new() };
        if let Some(outer) = self.volume(outer) {
            return outer.relative_paths(inner);
        }
        self.path_of(outer).and_then(|outer| path_below(&outer, inner_path)).into_iter().collect()
    }

    /// The other volumes for paths at, above and below that of `volume`. Their tasks have its files
    /// mounted too.
    pub(in crate::state) fn overlapping_volumes(&self, volume: &Volume) -> Vec<&Volume> {
        if volume.path().is_none() {
            return Vec::new();
        }

        let overlaps = |other: &&Volume| {
            let is_nested = !volume.relative_paths(other).is_empty()
                || !other.relative_paths(volume).is_empty();
            other.node == volume.node && (is_nested || volume.is_alias_of(other))
        };
        self.volumes().map(AsRef::as_ref).filter(overlaps).collect()
    }

    /// Whether a task needs a volume to be from the same instant as its others. A path doesn't if
    /// no task can write to it, or if it's the project itself.
    #[must_use]
    pub fn is_restored_with_others(&self, volume: &Volume) -> bool {
        if volume.path().is_none() {
            return true;
        }

        let is_data = |own: &Volume| own.place != Some(Place::Project) && self.is_written(own);
        let encloses = |outer: &Volume| !outer.relative_paths(volume).is_empty();

        is_data(volume)
            || self
                .overlapping_volumes(volume)
                .into_iter()
                .any(|other| encloses(other) && is_data(other))
    }

    fn is_written(&self, volume: &Volume) -> bool {
        let name = &volume.name;
        let mut mounts = self.services_with(name).flat_map(|service| &service.spec.template.mounts);
        mounts.any(|mount| mount.may_be(name) && !mount.read_only)
    }

    /// What to do about a path that [needs a choice](Self::needs_choice) although backups are set
    /// up.
    pub(in crate::state) fn choice_advice(&self, volume: &Volume) -> Option<String> {
        self.backup_target()?;
        self.check_copyable(volume).ok()?;
        Some(ask_for_choice(volume, self.needs_choice(volume)?))
    }

    /// Why a user has to say whether a path is backed up. Once it has a backup, it keeps getting
    /// them, so that a database doesn't lose its protection by growing.
    pub(in crate::state) fn needs_choice(&self, volume: &Volume) -> Option<&'static str> {
        if self.declared_settings(&volume.name).is_some() {
            return None;
        }
        self.needs_choice_with(
            volume,
            self.services_with(&volume.name).map(|service| &service.spec),
        )
    }

    /// The same for a path without settings, once the services with `specs` mount it.
    pub(in crate::state) fn needs_choice_with<'s>(
        &self,
        volume: &Volume,
        specs: impl Iterator<Item = &'s ServiceSpec>,
    ) -> Option<&'static str> {
        volume.path()?;
        let name = &volume.name;
        if self.last_backup(volume).is_some() {
            return None;
        }

        let size = volume.size.map(|recorded| recorded.size);
        let mut mounts = specs.flat_map(|spec| &spec.template.mounts);
        let is_written = mounts.any(|mount| mount.may_be(name) && !mount.read_only);
        let mut apps: BTreeSet<Option<&AppName>> =
            self.services_with(name).map(|service| service.app.as_ref()).collect();
        apps.extend(volume.app.as_ref().map(Some));

        if volume.place == Some(Place::Network) {
            Some("it's on a network filesystem")
        } else if size.is_some_and(|size| size.is_partial || size.bytes > BACKUP_UNASKED_MAX) {
            Some("it has more than 10 GiB, or too many files to measure")
        } else if apps.len() > 1 {
            Some("several apps share it")
        } else if volume.place == Some(Place::Outside) && !is_written {
            Some("it's read-only, and outside the project")
        } else {
            None
        }
    }

    /// Whether a task has a path of its node mounted, or one below it.
    pub(super) fn binds_path(&self, task: &Task, path: &str) -> bool {
        let service = self.service(task.service);
        let revision = service.and_then(|service| service.revisions.get(&task.revision));
        let mounts = revision.into_iter().flat_map(|revision| &revision.template.mounts);
        mounts
            .filter_map(Mount::app_path)
            .any(|own| own == path || path_below(path, &own).is_some())
    }

    /// Refuses a mount whose volume is something other than it expects. A task would otherwise run
    /// on other data than what's backed up.
    pub(super) fn check_same_storage(
        &self,
        spec: &ServiceSpec,
        mount: &Mount,
    ) -> Result<(), String> {
        let Some(name) = mount.volume(Slot(1)) else { return Ok(()) };
        let wanted = mount.as_volume.as_ref().and_then(|_| mount.app_path());

        let is_taken = self.volume(&name).is_some() || self.path_of(&name).is_some();
        let actual = if is_taken {
            self.path_of(&name)
        } else {
            let first = spec.template.mounts.iter().find(|other| other.may_be(&name));
            first.filter(|first| first.as_volume.is_some()).and_then(Mount::app_path)
        };

        if actual == wanted {
            Ok(())
        } else if actual.is_some() {
            Err(format!("volume {name} stands for a path of its node: choose another name"))
        } else {
            Err(format!("volume {name} is a Docker volume: choose another name for the path"))
        }
    }

    pub(super) fn track_path(
        &mut self,
        now: Now,
        name: &VolumeName,
        tracked: &TrackedPath,
        by: Actor,
    ) -> Result<(), Rejection> {
        let TrackedPath { node, path, app, place, size } = tracked;

        // A task has created the record anew, after a user had forgotten or removed it.
        if let Some(volume) = self.stored.volumes.get_mut(name)
            && volume.path() == Some(path)
            && volume.place.is_none()
        {
            Arc::make_mut(volume).place = Some(*place);
            return Ok(());
        }

        if self.volume(name).is_some() || self.volume_at(*node, path).is_some() {
            return Err(Rejection::VolumeTaken(name.clone()));
        }
        self.check_no_transfer(name)?;
        Rejection::limit("volumes", self.volumes().len() + 1, VOLUMES_MAX)?;

        self.reclaim_path(name, Some(*node), path);
        let volume = self.add_volume(now, name, Some(*node), None, by);
        volume.current = Storage::Directory(path.clone());
        volume.place = Some(*place);
        volume.app = Some(app.clone());
        volume.size = size.map(|size| RecordedSize { size, at: now.wall });
        Ok(())
    }

    /// The commands that record the symlinks which have changed on `node`. `resolved` maps paths to
    /// canonical ones.
    #[must_use]
    pub fn link_changes(&self, node: NodeId, resolved: BTreeMap<String, String>) -> Vec<Command> {
        let mut commands = Vec::new();
        for (path, target) in resolved {
            if let Some(volume) = self.volume_at(node, &path)
                && volume.resolved_path() != Some(&target)
            {
                commands.push(Command::ChangeVolume {
                    name: volume.name.clone(),
                    change: VolumeChange::Resolved(LinkTarget { node, path: target }),
                    by: Actor::warren(),
                });
            }
        }
        commands
    }

    /// Does nothing if the volume has been removed since its node was asked.
    pub(super) fn record_link_target(&mut self, name: &VolumeName, target: LinkTarget) {
        if let Some(volume) = self.stored.volumes.get_mut(name)
            && let Some(path) = volume.path()
        {
            let has_link = path != target.path;
            Arc::make_mut(volume).link_target = has_link.then_some(target);
        }
    }

    /// Drops the record of a kept copy at a path that's about to be current again.
    pub(super) fn reclaim_path(&mut self, name: &VolumeName, node: Option<NodeId>, path: &str) {
        self.drop_copies(name, |copy| {
            Some(copy.node) == node && copy.location.storage.path() == Some(path)
        });
    }
}

/// Says that a path isn't backed up for the reason `why`, and how to choose.
pub(in crate::state) fn ask_for_choice(volume: &Volume, why: &str) -> String {
    let path = volume.path().unwrap_or_default();
    let owner = volume.app.as_ref().map(|app| format!(" of {app}")).unwrap_or_default();
    format!(
        "{path} isn't backed up until you choose, because {why}. Add `x-warren: {{paths: {{{path}: {{backup: true}}}}}}` \
         to the compose file{owner}, and deploy. Write `false` to do without, or `{{live: true}}` for files that never \
         change"
    )
}
