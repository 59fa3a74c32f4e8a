//! Apps that are tied to one node, and how they get to another.

use crate::command::{Applied, Rejection};
use crate::id::{NodeId, Slot};
use crate::objects::app::App;
use crate::objects::task::StopReason;
use crate::objects::transfer::ITEMS_MAX;
use crate::objects::volume::{Place, Volume};
use crate::spec::{AppName, Constraint, HostName, MountKind, Placement, VolumeName};
use crate::state::{Now, State};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

impl State {
    /// The volumes that have to change nodes along with `name`: those that tasks link to it, and
    /// the others of every app that's tied to their node. The search ends once there are too many
    /// for a transfer.
    #[must_use]
    pub fn volumes_moving_with(&self, name: &VolumeName) -> Vec<&Volume> {
        let mut moving = BTreeMap::new();
        let mut unvisited = self.linked_volumes(name);

        while moving.len() <= ITEMS_MAX
            && let Some(volume) = unvisited.pop()
        {
            if moving.insert(&volume.name, volume).is_some() {
                continue;
            }
            unvisited.extend(self.linked_volumes(&volume.name));
            unvisited.extend(self.per_task_volumes_with(volume));
            for app in self.tied_apps_with(&[&volume.name]) {
                unvisited.extend(self.volumes_of_app(app, volume.node));
            }
        }

        // The other node mounts the same files, so these just follow their app.
        moving.retain(|other, volume| *other == name || volume.place != Some(Place::Network));
        moving.into_values().collect()
    }

    /// The per-task volumes on its node of the services whose tasks all mount `shared`. Those of
    /// slots that are scaled away count too, because such a task could never start with its volumes
    /// on two nodes.
    fn per_task_volumes_with(&self, shared: &Volume) -> Vec<&Volume> {
        let mut found: Vec<&Volume> = Vec::new();
        for service in self.services() {
            let mounts = &service.spec.template.mounts;
            if !mounts.iter().any(|mount| mount.shared_volume() == Some(&shared.name)) {
                continue;
            }

            for mount in mounts {
                let MountKind::VolumePerTask(base) = &mount.kind else { continue };

                // A name such as `db-2024` may be anybody's, so beyond the replicas only take the
                // service's own.
                let slots = (1..=service.spec.mode.replicas().unwrap_or(1)).map(Slot);
                let current: BTreeSet<_> = slots.map(|slot| base.of_slot(slot)).collect();
                for volume in self.volumes_of_slots(base) {
                    let is_own = volume.service.as_ref() == Some(&service.spec.name);
                    if is_own || current.contains(&volume.name) {
                        found.push(volume);
                    }
                }
            }
        }
        found.retain(|volume| volume.node == shared.node);
        found
    }

    /// The volumes that are named `base-SLOT`.
    fn volumes_of_slots(&self, base: &VolumeName) -> Vec<&Volume> {
        // Names sort as text, so those with a prefix follow the prefix itself.
        let from_base = self.stored.volumes.range(base.clone()..).map(|(_, volume)| &**volume);
        let with_prefix =
            from_base.take_while(|volume| volume.name.as_str().starts_with(base.as_str()));
        with_prefix.filter(|volume| volume.name.is_of_slot(base)).collect()
    }

    /// The apps that are tied to a hostname which no node that's up has, with that hostname.
    pub fn homeless_apps(&self) -> impl Iterator<Item = (&AppName, &HostName)> {
        let tied = self.apps().filter_map(|app| Some((&app.name, app.node.as_ref()?)));
        tied.filter(|(_, host)| !self.nodes().any(|node| node.up && node.facts.hostname == **host))
    }

    pub(super) fn move_app(
        &mut self,
        now: Now,
        name: &AppName,
        node: NodeId,
    ) -> Result<Applied, Rejection> {
        self.app(name)?;
        if !self.homeless_apps().any(|(homeless, _)| homeless == name) {
            return Err(Rejection::NotNow(format!("{name} isn't tied to a lost node")));
        }
        if !self.node(node).is_some_and(|node| node.is_open()) {
            return Err(Rejection::NotNow(format!("{} is down or drained", self.host(node))));
        }

        let is_elsewhere = |volume: &&Arc<Volume>| {
            volume.node.is_some_and(|home| home != node)
                && volume.place != Some(Place::Network)
                && self
                    .services_with(&volume.name)
                    .any(|service| service.app.as_ref() == Some(name))
        };
        if let Some(volume) = self.volumes().find(is_elsewhere) {
            let volume = &volume.name;
            return Err(Rejection::NotNow(format!(
                "{name} still needs the volume {volume}: restore or forget it"
            )));
        }

        self.tie_app(name, node);
        self.stop_strays(now, name, node);
        self.request_state_backup(now);
        Ok(Applied::Done)
    }

    /// The apps that are tied to a node, and mount any of `volumes`.
    #[must_use]
    pub fn tied_apps_with(&self, volumes: &[&VolumeName]) -> BTreeSet<&AppName> {
        let services = volumes.iter().flat_map(|name| self.services_with(name));
        let apps = services.filter_map(|service| self.app(service.app.as_ref()?).ok());
        apps.filter(|app| app.node.is_some()).map(|app| &app.name).collect()
    }

    /// The volumes on `node` that the services of an app mount.
    pub(in crate::state) fn volumes_of_app(
        &self,
        app: &AppName,
        node: Option<NodeId>,
    ) -> Vec<&Volume> {
        let is_mounted = |volume: &&Volume| {
            self.services_with(&volume.name).any(|service| service.app.as_ref() == Some(app))
        };
        let on_node = self.volumes().filter(|volume| volume.node == node);
        on_node.map(AsRef::as_ref).filter(is_mounted).collect()
    }

    /// Ties the apps of [`Self::tied_apps_with`] to `node`. Returns those that were tied to
    /// another.
    pub(in crate::state) fn tie_apps_with(
        &mut self,
        volumes: &[&VolumeName],
        node: NodeId,
    ) -> Vec<AppName> {
        let mut apps: Vec<_> = self.tied_apps_with(volumes).into_iter().cloned().collect();
        apps.retain(|app| self.tie_app(app, node));
        apps
    }

    /// Stops the tasks that an app has left on other nodes than its own. They may need its network.
    pub(in crate::state) fn stop_strays(&mut self, now: Now, app: &AppName, node: NodeId) {
        let tasks = self.services_of(app).flat_map(|service| self.tasks_of(service.id));
        let strays: Vec<_> = tasks.filter(|task| task.node != node).map(|task| task.id).collect();
        self.stop_tasks(now, &strays, StopReason::VolumeSwitch);
    }

    /// Ties an app to `node` in place of its old one, unless that's the same. This starts no
    /// rollouts, and includes the earlier versions, so that a rollback doesn't ask for the old
    /// node.
    pub(in crate::state) fn tie_app(&mut self, name: &AppName, node: NodeId) -> bool {
        let Some(host) = self.node(node).map(|node| node.facts.hostname.clone()) else {
            return false;
        };
        let Some(app) = self.stored.apps.get_mut(name).map(Arc::make_mut) else { return false };
        let Some(old_host) = app.node.clone().filter(|old| *old != host) else { return false };

        let (Ok(old), Ok(new)) = (App::constraint(&old_host), App::constraint(&host)) else {
            return false;
        };
        let retie = |placement: &mut Placement| {
            for constraint in placement.constraints.iter_mut().filter(|own| **own == old) {
                constraint.clone_from(&new);
            }
        };

        app.node = Some(host);
        for step in app.releases.iter_mut().flat_map(|release| &mut Arc::make_mut(release).steps) {
            retie(&mut step.member.spec.placement);
            if let Some(before) = &mut step.before {
                retie(&mut before.placement);
            }
        }

        self.rehome_network_paths(name, node);

        let ids: Vec<_> = self.services_of(name).map(|service| service.id).collect();
        for id in ids {
            let Ok(service) = self.service_mut(id) else { continue };
            // An update that was based on the old spec would bring the old constraint back.
            service.generation.0 += 1;
            retie(&mut service.spec.placement);
            for revision in service.revisions.values_mut() {
                retie(&mut Arc::make_mut(revision).placement);
            }
            if let Some(queued) = &mut service.queued {
                retie(&mut queued.spec.placement);
                retie(&mut queued.base.placement);
            }
        }
        true
    }

    /// Gives the paths of an app that are on a network filesystem to `node`. Nothing has to be
    /// copied.
    fn rehome_network_paths(&mut self, app: &AppName, node: NodeId) {
        let mounts = self.services_of(app).flat_map(|service| &service.spec.template.mounts);
        let names: Vec<_> = mounts.filter_map(|mount| mount.as_volume.clone()).collect();
        for name in names {
            if let Some(volume) = self.stored.volumes.get_mut(&name)
                && volume.place == Some(Place::Network)
            {
                Arc::make_mut(volume).node = Some(node);
            }
        }
    }
}

impl App {
    /// The constraint that the services of an app on this node have.
    ///
    /// # Errors
    /// The hostname can't be written in a constraint.
    pub fn constraint(host: &HostName) -> Result<Constraint, Rejection> {
        let parsed = format!("node.hostname=={host}").parse::<Constraint>();
        parsed.map_err(|error| Rejection::Unfit(error.to_string()))
    }
}
