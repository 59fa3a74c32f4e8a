//! What must hold for a transfer to start, to stop tasks and to switch. Each error is a message for
//! the user.

use crate::id::{NodeId, Slot};
use crate::objects::service::Service;
use crate::objects::transfer::{ITEMS_MAX, Transfer, TransferKind};
use crate::objects::volume::Volume;
use crate::plan::is_done;
use crate::scheduler::{ImageFit, Obstacle, first_misfit};
use crate::spec::{Mode, Mount, MountKind, ServiceSpec, VolumeName};
use crate::state::State;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// A node has fewer addresses than this, so no more tasks can share a volume.
const SLOTS_MAX: u32 = 256;

impl State {
    /// The services that mount a volume of the transfer.
    #[must_use]
    pub fn services_mounting(&self, transfer: &Transfer) -> Vec<Arc<Service>> {
        self.services_mounting_any(&transfer.volumes().collect::<Vec<_>>())
    }

    fn services_mounting_any(&self, volumes: &[&VolumeName]) -> Vec<Arc<Service>> {
        let mounts_any = |service: &&Arc<Service>| {
            !service.deleting && volumes.iter().any(|name| service.spec.template.may_mount(name))
        };
        self.services().filter(mounts_any).cloned().collect()
    }

    /// The services that follow the volumes of the transfer to another node: those that mount one,
    /// and the rest of their apps if these are tied to a node.
    fn services_moving_with(&self, transfer: &Transfer) -> Vec<Arc<Service>> {
        let volumes: Vec<_> = transfer.volumes().collect();
        let tied_apps = self.tied_apps_with(&volumes);

        let follows = |service: &&Arc<Service>| {
            let is_tied = service.app.as_ref().is_some_and(|app| tied_apps.contains(app));
            let mounts_any = volumes.iter().any(|name| service.spec.template.may_mount(name));
            !service.deleting && (is_tied || mounts_any)
        };
        self.services().filter(follows).cloned().collect()
    }

    /// The services whose images the target of a move needs: all that follow its volumes, unless
    /// they're scaled to zero. Jobs and stopped apps count, because they're expected to run again.
    #[must_use]
    pub fn services_needing_images(&self, transfer: &Transfer) -> Vec<Arc<Service>> {
        let mut services = self.services_moving_with(transfer);
        services.retain(|service| service.spec.mode != Mode::Replicated { replicas: 0 });
        services
    }

    /// The services that mount a volume, and the rest of their apps, which may fail while they're
    /// paused or down.
    pub(crate) fn services_affected_by(&self, transfer: &Transfer) -> Vec<Arc<Service>> {
        let mounting = self.services_mounting(transfer);
        let ids: BTreeSet<_> = mounting.iter().map(|service| service.id).collect();
        let apps: BTreeSet<_> =
            mounting.iter().filter_map(|service| service.app.as_ref()).collect();
        let is_affected = |service: &&Arc<Service>| {
            ids.contains(&service.id) || service.app.as_ref().is_some_and(|app| apps.contains(app))
        };
        self.services().filter(is_affected).cloned().collect()
    }

    /// A volume, and all on its node that are connected to it by tasks that mount several. The
    /// search ends once there are too many for a transfer.
    #[must_use]
    pub fn linked_volumes(&self, name: &VolumeName) -> Vec<&Volume> {
        let Some(first) = self.volume(name) else { return Vec::new() };
        let mut linked = BTreeMap::from([(&first.name, &**first)]);
        let mut unvisited = vec![&first.name];

        while linked.len() <= ITEMS_MAX
            && let Some(name) = unvisited.pop()
        {
            for volume in self.services().flat_map(|service| self.mounted_with(&service.spec, name))
            {
                if volume.node == first.node && linked.insert(&volume.name, volume).is_none() {
                    unvisited.push(&volume.name);
                }
            }
        }
        linked.into_values().collect()
    }

    /// The existing volumes of the tasks that mount `volume`.
    fn mounted_with(&self, spec: &ServiceSpec, volume: &VolumeName) -> Vec<&Volume> {
        let slots = slots_with(spec, volume);
        let mut volumes = Vec::new();
        for mount in &spec.template.mounts {
            // Stopping at the first missing volume bounds the work by what exists.
            let count =
                if matches!(mount.kind, MountKind::VolumePerTask(_)) { slots.len() } else { 1 };
            let existing =
                slots.iter().take(count).map_while(|slot| self.volume(&mount.volume(*slot)?));
            volumes.extend(existing.map(Arc::as_ref));
        }
        volumes
    }

    pub(super) fn check_transfer(&self, transfer: &Transfer) -> Result<(), String> {
        self.check_can_copy(transfer.from)?;
        self.check_can_copy(transfer.to)?;
        self.check_undisturbed(transfer)?;
        if transfer.switches() {
            self.check_switch(transfer)?;
        }
        Ok(())
    }

    /// Refuses a snapshot or a move in the middle of a rollout, and any switch that would interrupt
    /// a run.
    pub(super) fn check_undisturbed(&self, transfer: &Transfer) -> Result<(), String> {
        // Such a transfer belongs to the rollout, or undoes the migration that's running.
        if transfer.parent.is_some() {
            return Ok(());
        }

        for service in self.services_affected_by(transfer) {
            let name = &service.spec.name;

            // A restore or an import doesn't wait, because the rollout may never end without its
            // data.
            if matches!(transfer.kind, TransferKind::Snapshot | TransferKind::Move)
                && let Some(rollout) = service.active_rollout()
                && !rollout.is_stuck()
                && !rollout.is_paused_by_failure()
            {
                return Err(format!(
                    "{name} is in a rollout: wait for its end, and see `warren why {name}`"
                ));
            }

            // A migration needs its database even if it doesn't mount the volume.
            let is_in_release =
                service.app.as_ref().and_then(|app| self.app(app).ok()?.active_release()).is_some();
            if transfer.switches()
                && is_in_release
                && service.runs.live().any(|run| run.task.is_some())
            {
                return Err(format!("a release is running {name}: wait for its end"));
            }
        }

        if transfer.switches()
            && let Some(run) =
                self.tasks_in_transfer(transfer).into_iter().find(|task| task.slot.is_run())
            && let Some(service) = self.service(run.service)
        {
            return Err(format!(
                "a run of {} is using the data: wait for its end",
                service.spec.name
            ));
        }
        Ok(())
    }

    pub(super) fn check_unmounted(&self, transfer: &Transfer) -> Result<(), String> {
        match self.tasks_in_transfer(transfer).first() {
            Some(task) => Err(format!("task {} is still using the data", task.id)),
            None => Ok(()),
        }
    }

    /// Checks that the tasks could start on the new copies, and that no data is left behind
    /// unawares.
    pub(super) fn check_switch(&self, transfer: &Transfer) -> Result<(), String> {
        self.check_can_copy(transfer.to)?;
        let services = self.services_mounting(transfer);

        for mount in services.iter().flat_map(|service| &service.spec.template.mounts) {
            if !mount.driver_opts.is_empty()
                && let Some(name) = transfer.volumes().find(|name| mount.kind.may_be(name))
            {
                return Err(format!(
                    "volume {name} has driver_opts, and Warren only copies plain volumes"
                ));
            }
        }

        self.check_paths(transfer)?;
        self.check_ties(transfer)?;

        let mut changes_node = false;
        for name in transfer.volumes() {
            if let Some(home) = self.volume(name).and_then(|volume| volume.node)
                && home != transfer.to
            {
                changes_node = true;
                self.check_departure(transfer, name, home)?;
                if self.is_up(home) {
                    self.check_no_untracked_paths(transfer)?;
                }
            }
        }

        if changes_node {
            self.check_arrival(&transfer.volumes().collect::<Vec<_>>(), transfer.to)?;
        }

        // A restore isn't refused for the rest of the app: it may be the only way to get the data.
        if transfer.kind == TransferKind::Move {
            self.check_platforms(transfer)?;
            self.check_room_for_tied_apps(transfer)?;
        }
        Ok(())
    }

    /// Keeps a volume that has no node yet from pulling an app away from the one that it's tied to.
    fn check_ties(&self, transfer: &Transfer) -> Result<(), String> {
        let mut new_volumes: Vec<_> = transfer.volumes().collect();
        new_volumes.retain(|name| self.volume(name).is_none());

        let target = self.host(transfer.to);
        for name in self.tied_apps_with(&new_volumes) {
            let host = self.app(name).ok().and_then(|app| app.node.as_ref());
            if let Some(host) = host.filter(|host| host.as_str() != target) {
                return Err(format!(
                    "{name} is tied to {host}, so its data belongs there: add --node {host}"
                ));
            }
        }
        Ok(())
    }

    fn check_departure(
        &self,
        transfer: &Transfer,
        name: &VolumeName,
        home: NodeId,
    ) -> Result<(), String> {
        if transfer.accepts_loss {
            return Ok(());
        }

        let host = self.host(home);
        if !self.is_up(home) {
            if home == transfer.from {
                return Err(format!("{host} is down"));
            }
            return Err(format!(
                "volume {name} is on {host}, which is down, so you would lose every write since this copy was made. \
                 If {host} is only cut off, it still accepts writes: power it off first. Then add --accept-loss"
            ));
        }

        for other in self.volumes_moving_with(name) {
            if !transfer.volumes().any(|moving| *moving == other.name) {
                return Err(format!(
                    "volume {name} has to be on the same node as {}, which would stay on {host}: `warren volume move` \
                     moves both. If {host} is broken, restore each with --accept-loss",
                    other.name
                ));
            }
        }
        Ok(())
    }

    pub(super) fn check_arrival(
        &self,
        volumes: &[&VolumeName],
        node: NodeId,
    ) -> Result<(), String> {
        let mut after = self.clone();
        after.tie_apps_with(volumes, node);

        let services = after.services_mounting_any(volumes);
        let mut arriving = Vec::new();
        for service in &services {
            let spec = &service.spec;
            if spec.mode == Mode::Global {
                return Err(format!("{} is global, so its volumes stay on their nodes", spec.name));
            }

            let slots: BTreeSet<_> =
                volumes.iter().flat_map(|name| slots_with(spec, name)).collect();
            // Slots that are scaled away need no room, but one task has to fit even then.
            let replicas = spec.mode.replicas().unwrap_or(1).max(1) as usize;
            arriving.extend(std::iter::repeat_n(&**service, slots.len().min(replicas)));
        }

        let Some((service, obstacle)) = first_misfit(&after, node, &arriving) else {
            return Ok(());
        };
        Err(self.describe_misfit(service, node, &obstacle))
    }

    /// A service that's tied to the wrong platform may try, in case there's an emulator. So
    /// [`Self::check_arrival`] misses this for a tied app, and it's checked before the tie changes.
    fn check_platforms(&self, transfer: &Transfer) -> Result<(), String> {
        let Some(target) = self.node(transfer.to) else { return Ok(()) };

        for service in self.services_needing_images(transfer) {
            let image = ImageFit::new(self, &service.spec.template, &service.spec.placement);
            if !image.allows(target) {
                let obstacle = Obstacle::Platform(target.facts.platform.clone());
                return Err(self.describe_misfit(&service, target.id, &obstacle));
            }
        }
        Ok(())
    }

    /// Counts replicas rather than tasks: a stopped app has too few of those, and a stuck rollout
    /// too many.
    fn check_room_for_tied_apps(&self, transfer: &Transfer) -> Result<(), String> {
        let mut after = self.clone();
        let moving_apps = after.tie_apps_with(&transfer.volumes().collect::<Vec<_>>(), transfer.to);

        let mut arriving = Vec::new();
        for app in &moving_apps {
            for service in after.services_of(app).filter(|service| !service.deleting) {
                arriving.extend(std::iter::repeat_n(&**service, self.unfinished_replicas(service)));
            }
        }

        let Some((service, obstacle)) = first_misfit(&after, transfer.to, &arriving) else {
            return Ok(());
        };
        Err(self.describe_misfit(service, transfer.to, &obstacle))
    }

    /// The replicas of a tied service, without those that have done their work, as a seed does.
    fn unfinished_replicas(&self, service: &Service) -> usize {
        let mut finished = BTreeSet::new();
        for task in self.tasks_of(service.id) {
            if is_done(service, service.current, task) {
                finished.insert(task.slot);
            }
        }

        // A global service has one task, since it's tied to one node.
        let replicas = service.spec.mode.replicas().unwrap_or(1) as usize;
        replicas.saturating_sub(finished.len())
    }

    fn describe_misfit(&self, service: &Service, node: NodeId, obstacle: &Obstacle) -> String {
        format!("{} can't run on {}: {obstacle}", service.spec.name, self.host(node))
    }

    /// Refuses to move tasks away from data that no volume stands for.
    fn check_no_untracked_paths(&self, transfer: &Transfer) -> Result<(), String> {
        let is_left_behind =
            |mount: &&Mount| mount.as_volume.is_none() && mount.data_path().is_some();
        for service in self.services_moving_with(transfer) {
            if let Some(mount) = service.spec.template.mounts.iter().find(is_left_behind) {
                return Err(format!(
                    "{} also writes to a directory of its node, at {}, which wouldn't move: make it a volume with \
                     `warren volume import`",
                    service.spec.name, mount.target
                ));
            }
        }
        Ok(())
    }

    pub(super) fn check_can_copy(&self, id: NodeId) -> Result<(), String> {
        let host = self.host(id);
        match self.node(id) {
            None => Err(format!("{host} was removed from the cluster")),
            Some(node) if !node.up => Err(format!("{host} is down: see `warren node ls`")),
            Some(node) if !node.facts.has_containers() => {
                Err(format!("{host} has no Docker, which volumes need"))
            }
            Some(_) => Ok(()),
        }
    }
}

/// The slots whose tasks mount `volume`. A job, or a service without replicas, counts as having one
/// slot.
fn slots_with(spec: &ServiceSpec, volume: &VolumeName) -> Vec<Slot> {
    if !spec.template.may_mount(volume) {
        return Vec::new();
    }

    // A per-task volume may belong to a slot that's scaled away at the moment.
    let own_slot = volume.as_str().rsplit('-').next().and_then(|last| last.parse().ok());
    let is_shared = spec.template.mounts.iter().any(|mount| mount.shared_volume() == Some(volume));
    match own_slot {
        Some(slot) if !is_shared => vec![Slot(slot)],
        Some(_) | None => {
            (1..=spec.mode.replicas().unwrap_or(1).clamp(1, SLOTS_MAX)).map(Slot).collect()
        }
    }
}
