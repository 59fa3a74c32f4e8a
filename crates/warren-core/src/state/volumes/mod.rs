//! Records which node has the data of each volume.
//!
//! A volume belongs to a node from the entry that places the first task with it there. So no leader
//! ever plans without knowing where it is. Only [`VolumeChange::Forgotten`] lets a task start
//! without the data.

mod copies;
mod directories;
mod settings;

pub(super) use directories::ask_for_choice;

use super::{Now, State};
use crate::command::{Applied, Placing, Rejection};
use crate::host_access;
use crate::id::{CopyId, NodeId, ServiceId, Slot, TaskId};
use crate::objects::event::EventKind;
use crate::objects::service::{Actor, Service};
use crate::objects::task::Task;
use crate::objects::volume::{RecordedSize, VOLUMES_MAX, Volume, VolumeChange};
use crate::objects::volume_copy::{COPIES_MAX, CopyCause, Retention, Storage};
use crate::scheduler::is_met;
use crate::spec::{FieldError, Mode, MountKind, ServiceName, ServiceSpec, VolumeName};
use std::collections::BTreeMap;
use std::sync::Arc;

impl State {
    /// All volumes, by name.
    pub fn volumes(&self) -> impl ExactSizeIterator<Item = &Arc<Volume>> {
        self.stored.volumes.values()
    }

    /// One volume.
    #[must_use]
    pub fn volume(&self, name: &VolumeName) -> Option<&Arc<Volume>> {
        self.stored.volumes.get(name)
    }

    /// The names of the volumes that a task mounts.
    #[must_use]
    pub fn mounted(&self, task: &Task) -> Vec<VolumeName> {
        let service = self.service(task.service);
        let revision = service.and_then(|service| service.revisions.get(&task.revision));
        revision.into_iter().flat_map(|revision| revision.template.volumes(task.slot)).collect()
    }

    /// The tasks that mount a volume and have not exited. For a path, that includes those that
    /// mount it as no volume.
    #[must_use]
    pub fn users(&self, volume: &Volume) -> Vec<&Arc<Task>> {
        let has_volume = |node: NodeId| volume.node.is_none_or(|home| home == node);
        let nodes = self.nodes().filter(|node| has_volume(node.id));
        let tasks = nodes.flat_map(|node| self.tasks_on(node.id)).filter(|task| task.is_live());
        let is_user = |task: &&Arc<Task>| {
            self.mounted(task).contains(&volume.name)
                || volume.path().is_some_and(|path| self.binds_path(task, path))
        };
        tasks.filter(is_user).collect()
    }

    /// The volumes of a task that have data on its node.
    #[must_use]
    pub fn existing_volumes(&self, task: &Task) -> Vec<VolumeName> {
        let mut names = self.mounted(task);
        names.retain(|name| {
            self.volume(name)
                .is_some_and(|volume| volume.node == Some(task.node) && volume.used.is_some())
        });
        names
    }

    /// The volumes of a task whose current copy isn't stored under their own name.
    #[must_use]
    pub fn mounted_copies(&self, task: &Task) -> BTreeMap<VolumeName, CopyId> {
        let volumes = self.mounted(task).into_iter().filter_map(|name| self.volume(&name));

        // An exited task may be on a node that its volume has left, and that node isn't told of
        // later changes.
        let local = volumes.filter(|volume| volume.node == Some(task.node));
        local.filter_map(|volume| Some((volume.name.clone(), volume.current.id()?))).collect()
    }

    /// Whether the node of a volume has reported that the volume and its data are gone. No task
    /// starts there until an operator restores or forgets it.
    #[must_use]
    pub fn is_missing(&self, volume: &Volume) -> bool {
        volume.used.is_some() && self.ended_without(volume).next().is_some()
    }

    /// The tasks that failed because a volume was missing.
    fn ended_without(&self, volume: &Volume) -> impl Iterator<Item = TaskId> {
        let name = volume.name.clone();
        let tasks = volume.node.into_iter().flat_map(|node| self.tasks_on(node));
        tasks.filter(move |task| failed_without(task, &name)).map(|task| task.id)
    }

    /// Whether a task failed because one of its volumes was missing.
    pub(super) fn ended_without_volume(&self, task: &Task) -> bool {
        self.mounted(task).iter().any(|name| failed_without(task, name))
    }

    /// Whether a task of the service must stay on its node because of a volume.
    #[must_use]
    pub fn is_bound(&self, service: ServiceId) -> bool {
        let mut live_tasks = self.tasks_of(service).filter(|task| task.is_live());
        live_tasks.any(|task| {
            let volumes = self.mounted(task);
            volumes.iter().any(|name| self.volume(name).is_some_and(|volume| volume.node.is_some()))
        })
    }

    /// Whether the task's service shares a volume that only the task's node has. Then the task
    /// cannot move.
    #[must_use]
    pub(crate) fn shares_volume_of_node(&self, task: &Task) -> bool {
        let service = self.service(task.service);
        let revision = service.and_then(|service| service.revisions.get(&task.revision));
        let mut mounts = revision.into_iter().flat_map(|revision| &revision.template.mounts);
        mounts.any(|mount| {
            let volume = mount.shared_volume().and_then(|name| self.volume(name));
            volume.is_some_and(|volume| volume.node == Some(task.node))
        })
    }

    /// Checks that removing a node would lose no data.
    ///
    /// # Errors
    /// The names of its volumes.
    pub fn check_without_volumes(&self, node: NodeId) -> Result<(), Rejection> {
        const NAMED_MAX: usize = 20;
        let volumes = self.volumes().filter(|volume| volume.node == Some(node));
        let names: Vec<&str> = volumes.map(|volume| volume.name.as_str()).collect();
        if names.is_empty() {
            return Ok(());
        }

        // Rejections are stored with their requests, so keep them short.
        let mut named = names.iter().take(NAMED_MAX).copied().collect::<Vec<_>>().join(", ");
        if names.len() > NAMED_MAX {
            let more = names.len() - NAMED_MAX;
            named = format!("{named} and {more} more");
        }
        Err(Rejection::NotNow(format!(
            "{0} has the volumes {named}: move them with `warren node drain {0} --move-volumes`. If the node is lost, \
             repeat the command with --force, and their tasks wait until you restore or forget them",
            self.host(node)
        )))
    }

    /// Finds a volume that nothing uses.
    ///
    /// # Errors
    /// There is no such volume, or a task uses it.
    pub fn unused_volume(&self, name: &VolumeName) -> Result<&Arc<Volume>, Rejection> {
        let volume = self.volume(name).ok_or_else(|| Rejection::NoVolume(name.clone()))?;
        self.check_no_transfer(name)?;

        let Some(task) = self.users(volume).into_iter().next() else { return Ok(volume) };
        let service = self.service(task.service).map(|service| &service.spec.name);
        let service = service.map(ToString::to_string).unwrap_or_default();
        Err(Rejection::NotNow(format!(
            "task {service}.{} on {} uses volume {name}: stop it first, for example with `warren service scale \
             {service} 0`",
            task.slot,
            self.host(task.node)
        )))
    }

    /// Checks whether the cluster can give a service the volumes that its spec asks for.
    ///
    /// # Errors
    /// The first mount that is not possible.
    pub fn check_mounts(&self, spec: &ServiceSpec) -> Result<(), FieldError> {
        let is_full = self.stored.volumes.len() >= VOLUMES_MAX;
        let mut first_placed: Option<(&VolumeName, NodeId)> = None;

        for (i, mount) in spec.template.mounts.iter().enumerate() {
            let refuse = |problem| Err(FieldError::new(format!("mounts[{i}]"), problem));
            let volume_name = mount.volume(Slot(1));
            let existing = volume_name.as_ref().and_then(|name| self.volume(name));
            if is_full && volume_name.is_some() && existing.is_none() {
                return refuse(format!(
                    "the cluster has {VOLUMES_MAX} volumes, which is the limit: delete some with `warren volume rm`"
                ));
            }

            if let Err(problem) = self.check_same_storage(spec, mount) {
                return refuse(problem);
            }

            if let Some(name) = mount.shared_volume()
                && spec.mode == Mode::Global
                && self.volume(name).is_none_or(|volume| volume.node.is_some())
            {
                return refuse(format!(
                    "volume {name} belongs to one node, and a global service runs on all of them. Give each task \
                     its own volume: in a compose file, leave the name out, as in `volumes: [{}]`. In a manifest, \
                     write `volume_per_task`, and with --mount, add `per-task`",
                    mount.target
                ));
            }

            // A task runs on one node, so all of its volumes must be on the node of the first.
            if spec.mode != Mode::Global
                && let Some(volume) = existing
                && let Some(home) = volume.node
            {
                let name = &volume.name;
                let (other, other_home) = *first_placed.get_or_insert((name, home));
                if other_home != home {
                    let here = self.host(home);
                    let there = self.host(other_home);
                    return refuse(format!(
                        "volume {name} is on {here}, and volume {other} is on {there}: no task can mount both"
                    ));
                }
            }
        }

        self.check_constraints_allow_volumes(spec)
    }

    /// Refuses constraints that exclude the node of a volume. The running task would stay, but have
    /// no successor.
    fn check_constraints_allow_volumes(&self, spec: &ServiceSpec) -> Result<(), FieldError> {
        let constraints = &spec.placement.constraints;
        let Some(replicas) = spec.mode.replicas() else { return Ok(()) };
        if constraints.is_empty() {
            return Ok(());
        }

        // Stopping at the first missing volume bounds the work by what exists, rather than by what
        // a client asks for.
        let volumes = spec.template.mounts.iter().flat_map(|mount| {
            let slots =
                if matches!(mount.kind, MountKind::VolumePerTask(_)) { replicas.max(1) } else { 1 };
            (1..=slots).map_while(|slot| self.volume(&mount.volume(Slot(slot))?))
        });

        for volume in volumes {
            let name = &volume.name;

            // The volume of a node that's down may be about to be restored where the constraints
            // allow.
            let Some(node) = volume.node.and_then(|node| self.node(node)).filter(|node| node.up)
            else {
                continue;
            };
            if let Some(unmet) = constraints.iter().find(|constraint| !is_met(constraint, node)) {
                let host = &node.facts.hostname;
                let problem = format!(
                    "volume {name} is on {host}, which {unmet} rules out. Keep it there, or leave the constraint out \
                     until you've run `warren volume move {name} --to NODE`"
                );
                return Err(FieldError::new("placement.constraints", problem));
            }
        }
        Ok(())
    }

    /// Rejects placements that would separate a task from its volumes.
    pub(super) fn check_homes(
        &self,
        service: &Service,
        placements: &[Placing],
    ) -> Result<(), Rejection> {
        let mut new = BTreeMap::new();
        for placing in placements {
            if self.is_barred_by_rollback(service, placing.revision) {
                return Err(Rejection::Stale("the app's data is being rolled back".to_owned()));
            }

            for name in volumes_of(service, placing) {
                if self.transfer_blocking(&name, placing.slot).is_some() {
                    return Err(Rejection::Stale(format!("volume {name} is in a transfer")));
                }

                let home = match self.volume(&name) {
                    Some(volume) => volume.node.unwrap_or(placing.node),
                    None => *new.entry(name.clone()).or_insert(placing.node),
                };
                if home != placing.node {
                    return Err(Rejection::Stale(format!("volume {name} is on {home}")));
                }
            }
        }
        Ok(())
    }

    /// Records the new volumes of a task. From then on, they belong to the task's node.
    pub(super) fn add_new_volumes(&mut self, now: Now, service: &Service, placing: &Placing) {
        for name in volumes_of(service, placing) {
            if self.volume(&name).is_none() {
                let creator = Some(service.spec.name.clone());
                self.add_volume(now, &name, Some(placing.node), creator, Actor::warren());
            }
        }
    }

    /// Records that a task has started, so that its volumes have data.
    pub(super) fn mark_volumes_used(&mut self, now: Now, task: &Task) {
        for name in self.mounted(task) {
            if let Some(volume) = self.stored.volumes.get_mut(&name) {
                Arc::make_mut(volume).used = Some(now.wall);
            }
        }
    }

    pub(super) fn change_volume(
        &mut self,
        now: Now,
        name: VolumeName,
        change: VolumeChange,
        by: Actor,
    ) -> Result<Applied, Rejection> {
        match change {
            VolumeChange::Created(node) => {
                self.check_creation(&name, node)?;
                self.create_volume(now, &name, node, by)?;
            }
            VolumeChange::Adopted(node) => {
                self.check_creation(&name, Some(node))?;
                self.adopt_volume(now, &name, node, Storage::Adopted, by)?;
            }
            VolumeChange::AdoptedMount(node) => {
                self.check_creation(&name, Some(node))?;
                if let Some(service) = self.service_awaiting(&name) {
                    return Err(awaited(&name, service));
                }
                self.adopt_volume(now, &name, node, Storage::AdoptedMount, by)?;
            }
            VolumeChange::Tracked(tracked) => self.track_path(now, &name, &tracked, by)?,
            VolumeChange::Resolved(target) => self.record_link_target(&name, target),
            VolumeChange::Forgotten | VolumeChange::Deleted => {
                if change == VolumeChange::Deleted {
                    self.deletable_volume(&name)?;
                    self.schedule_expiry_of_release_snapshots(now, &name);
                } else {
                    self.unused_volume(&name)?;
                    self.check_copy_count(&name, COPIES_MAX)?;
                    self.retire_current(now, &name, CopyCause::Forgotten, Retention::Indefinite);
                }

                self.forget_missing(&name);
                self.stored.volumes.remove(&name);
                self.record(now, EventKind::Volume { name, by, change });
                self.request_state_backup(now);
            }
            VolumeChange::Measured { node, size } => {
                let existing = self.stored.volumes.get_mut(&name);
                let Some(volume) = existing.filter(|volume| volume.node == Some(node)) else {
                    return Err(Rejection::Stale(format!("volume {name} is not on {node}")));
                };
                Arc::make_mut(volume).size = Some(RecordedSize { size, at: now.wall });
            }
        }
        Ok(Applied::Done)
    }

    /// Checks that a user may create a volume. It may replace an unused one that is missing, or
    /// whose node is gone.
    fn check_creation(&self, name: &VolumeName, node: Option<NodeId>) -> Result<(), Rejection> {
        self.check_no_transfer(name)?;
        if let Some(existing) = self.volume(name) {
            // Allow replacing the volume of a removed node: its machine may have joined again as
            // another node.
            let has_home = existing.node.is_none_or(|home| self.node(home).is_some());
            if has_home && !self.is_missing(existing) {
                return Err(Rejection::VolumeTaken(name.clone()));
            }
            self.unused_volume(name)?;
        }

        if node.is_none()
            && let Some(path) = self.path_of(name)
        {
            return Err(Rejection::NotNow(format!("{name} stands for {path} of one node")));
        }

        Rejection::limit("volumes", self.stored.volumes.len() + 1, VOLUMES_MAX)?;
        if let Some(node) = node
            && self.node(node).is_none()
        {
            return Err(Rejection::NoNode(node));
        }
        Ok(())
    }

    /// A service that already mounts a name which is about to need the permission `host`. Anybody
    /// may have written that service, and scaling it up or rolling it back doesn't need the
    /// permission.
    pub(super) fn service_awaiting(&self, name: &VolumeName) -> Option<&ServiceName> {
        // Its services have needed the permission all along.
        if host_access::protection(self, name).is_some() {
            return None;
        }

        let mut specs = Vec::new();
        for service in self.services() {
            let mut kept = service.revisions.values();
            if kept.any(|revision| revision.template.may_mount(name)) {
                return Some(&service.spec.name);
            }
            specs.extend(service.queued.as_ref().map(|queued| &queued.spec));
        }
        for release in self.apps().filter_map(|app| app.active_release()) {
            specs.extend(release.steps.iter().map(|step| &step.member.spec));
        }

        specs.into_iter().find(|spec| spec.template.may_mount(name)).map(|spec| &spec.name)
    }

    fn create_volume(
        &mut self,
        now: Now,
        name: &VolumeName,
        node: Option<NodeId>,
        by: Actor,
    ) -> Result<(), Rejection> {
        // The user may have prepared a Docker volume of this name, so only avoid that where it may
        // be stale. A removed node's machine may have rejoined as this one.
        let has_stale_data = |node| {
            self.named_copies(name).any(|copy| copy.node == node || self.node(copy.node).is_none())
        };
        let path = self.path_of(name);
        let current = match (node, self.volume(name)) {
            (Some(_), _) if path.is_some() => Storage::Directory(path.unwrap_or_default()),
            (None, _) => Storage::Named,
            // Only a user with the permission `host` may adopt, and that was on one node.
            (Some(_), Some(known)) if !known.current.is_adopted() || known.node == node => {
                known.current.clone()
            }
            (Some(node), None) if has_stale_data(node) => Storage::Copy(self.new_copy_id(now)),
            (Some(_), _) => Storage::Named,
        };
        self.reclaim(name, node, &current)?;

        self.forget_missing(name);
        self.add_volume(now, name, node, None, by).current = current;
        Ok(())
    }

    fn adopt_volume(
        &mut self,
        now: Now,
        name: &VolumeName,
        node: NodeId,
        storage: Storage,
        by: Actor,
    ) -> Result<(), Rejection> {
        if self.path_of(name).is_some() {
            return self.create_volume(now, name, Some(node), by);
        }

        // After a switch, the data under the volume's own name is stale. The user means the current
        // copy then.
        let switched = self.volume(name).and_then(|known| known.current.id());
        let current = switched.map_or(storage, Storage::Copy);
        let was_protected = self.copies_of(name).iter().any(|copy| copy.owner.is_protected);
        self.reclaim(name, Some(node), &current)?;

        self.forget_missing(name);
        let volume = self.add_volume(now, name, Some(node), None, by);
        volume.is_protected |= was_protected;
        volume.current = current;
        volume.used = Some(now.wall);
        volume.app = None;
        Ok(())
    }

    /// Drops the reports that a volume is missing, because an operator has resolved it.
    pub(super) fn forget_missing(&mut self, name: &VolumeName) {
        let Some(volume) = self.volume(name) else { return };
        let ended: Vec<_> = self.ended_without(volume).collect();
        for task in ended {
            self.drop_task(task);
        }
    }

    pub(super) fn add_volume(
        &mut self,
        now: Now,
        name: &VolumeName,
        node: Option<NodeId>,
        service: Option<ServiceName>,
        by: Actor,
    ) -> &mut Volume {
        let name = name.clone();
        // If it was known before, its data must be on the new node.
        let used = self.volume(&name).and_then(|known| known.used);
        let history = self.volume(&name).map(|known| known.history.clone()).unwrap_or_default();
        let release = self.volume(&name).and_then(|known| known.release);
        let app = service.as_ref().and_then(|service| self.owner_of_new_volume(service, &name));
        let app = app.or_else(|| self.volume(&name)?.app.clone());

        // A new volume must not find the data of a forgotten one. Any node may have that, since a
        // machine that rejoins gets another ID.
        let current = if let Some(path) = self.path_of(&name) {
            self.reclaim_path(&name, node, &path);
            Storage::Directory(path)
        } else if self.named_copies(&name).next().is_some() {
            Storage::Copy(self.new_copy_id(now))
        } else {
            Storage::Named
        };

        let change = VolumeChange::Created(node);
        self.record(now, EventKind::Volume { name: name.clone(), by, change });

        let volume = Volume {
            name: name.clone(),
            current,
            place: self.volume(&name).and_then(|known| known.place),
            link_target: self.volume(&name).and_then(|known| known.link_target.clone()),
            node,
            service,
            app,
            is_protected: self.volume(&name).is_some_and(|known| known.is_protected),
            created: now.wall,
            used,
            size: None,
            history,
            release,
            discarded: Vec::new(),
        };
        self.stored.volumes.remove(&name);
        Arc::make_mut(self.stored.volumes.entry(name).or_insert_with(|| Arc::new(volume)))
    }
}

/// Whether a task failed because this volume was missing.
fn failed_without(task: &Task, name: &VolumeName) -> bool {
    task.end.as_ref().is_some_and(|end| end.missing_volume.as_ref() == Some(name))
}

/// The volumes that a new task mounts.
fn volumes_of(service: &Service, placing: &Placing) -> Vec<VolumeName> {
    let revision = service.revisions.get(&placing.revision);
    revision.into_iter().flat_map(|revision| revision.template.volumes(placing.slot)).collect()
}

fn awaited(volume: &VolumeName, service: &ServiceName) -> Rejection {
    Rejection::NotNow(format!(
        "volume {volume} has a driver or options that give access to its node, and a version of {service} already \
         mounts that name. Remove the service, adopt the volume, and then create the service again"
    ))
}

#[cfg(test)]
mod tests;
