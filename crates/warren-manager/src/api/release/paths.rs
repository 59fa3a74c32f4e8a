//! Gives the paths that a release mounts the volumes that stand for them (ADR-058).

use crate::access::{Permission, Principal};
use crate::api::Api;
use crate::api::trial::try_on;
use std::collections::{BTreeMap, BTreeSet};
use warren_core::State;
use warren_core::command::Command;
use warren_core::host_access;
use warren_core::id::NodeId;
use warren_core::objects::app::Member;
use warren_core::objects::directory::PathFacts;
use warren_core::objects::node::Node;
use warren_core::objects::volume::{Place, TrackedPath, Volume, VolumeChange};
use warren_core::spec::{
    AppName, HostName, Mode, Mount, ServiceSpec, VolumeName, normalize_path, path_below,
};
use warren_wire::status::{ApiError, Code};

/// What a release says about where it comes from and where it runs.
pub(super) struct Site<'a> {
    pub(super) app: &'a AppName,
    /// The node that it's tied to, if any.
    pub(super) host: Option<&'a HostName>,
    /// The directory of its compose project, or empty.
    pub(super) project_directory: &'a str,
}

impl Api {
    /// Sets [`Mount::as_volume`] in all members. Returns the commands that record the new volumes,
    /// which it has also applied to `state`.
    pub(super) async fn track_paths(
        &self,
        principal: &Principal,
        state: &mut State,
        site: &Site<'_>,
        members: &mut [Member],
    ) -> Result<Vec<Command>, ApiError> {
        let is_host = |node: &&Node| Some(&node.facts.hostname) == site.host;
        let node = state.nodes().map(AsRef::as_ref).filter(is_host).max_by_key(|node| node.up);

        let node = node.map(|node| node.id);

        // Anybody else is about to be refused, and mustn't learn anything about the node's files
        // before that.
        let paths =
            if principal.may(Permission::Host) { self.paths_of(members) } else { BTreeSet::new() };

        let mut names = BTreeMap::new();
        let mut commands = Vec::new();
        for path in paths {
            let known = known_volume(state, site.app, node, &path);
            let mut name = known.map(|volume| volume.name.clone());
            let is_examined = known.is_some_and(|volume| volume.place.is_some());

            if !is_examined
                && let Some(node) = node
                && let Some(tracked) = self.examine(state, site, node, &path).await?
            {
                let name = name.get_or_insert_with(|| free_name(state, site.app, &path)).clone();
                let change = VolumeChange::Tracked(Box::new(tracked));
                let command = Command::ChangeVolume { name, change, by: principal.actor() };
                try_on(state, command.clone())?;
                commands.push(command);
            }
            names.extend(name.map(|name| (path, name)));
        }

        for Member { spec, .. } in members {
            self.name_mounts(spec, &names);
        }
        if let Some(node) = node.filter(|node| state.is_up(*node))
            && !names.is_empty()
        {
            for command in self.resolve_links(state, node, &names).await? {
                try_on(state, command.clone())?;
                commands.push(command);
            }
        }
        Ok(commands)
    }

    /// The commands that record the changed symlinks on `node`. Those may be in the paths of any
    /// app.
    async fn resolve_links(
        &self,
        state: &State,
        node: NodeId,
        names: &BTreeMap<String, VolumeName>,
    ) -> Result<Vec<Command>, ApiError> {
        let mut paths = state.mounted_paths(node);
        paths.extend(names.keys().cloned());
        paths.retain(|path| {
            state.volume_at(node, path).is_some_and(|volume| volume.place != Some(Place::Network))
        });

        let resolved = self.manager.relay().resolve_paths(node, paths).await.map_err(|error| {
            let why =
                format!("{} can't check the app's paths: {}", state.host(node), error.message);
            ApiError::new(Code::FailedPrecondition, why)
        })?;
        Ok(state.link_changes(node, resolved))
    }

    fn paths_of(&self, members: &[Member]) -> BTreeSet<String> {
        let mut paths = BTreeSet::new();
        for Member { spec, .. } in members {
            paths.extend(
                spec.template.mounts.iter().filter_map(|mount| self.own_path(spec.mode, mount)),
            );
        }
        paths
    }

    /// The path of a mount, unless it's the same on all nodes. An open one belongs to the
    /// administrators.
    fn own_path(&self, mode: Mode, mount: &Mount) -> Option<String> {
        let is_shared = mode == Mode::Global || host_access::is_open(mount, &self.open_paths);
        if is_shared { None } else { mount.app_path() }
    }

    /// `None` if the path holds no data.
    async fn examine(
        &self,
        state: &State,
        site: &Site<'_>,
        node: NodeId,
        path: &str,
    ) -> Result<Option<TrackedPath>, ApiError> {
        let facts = self.manager.relay().inspect_path(node, path).await.map_err(|error| {
            let why = format!("{} can't say what {path} is: {}", state.host(node), error.message);
            ApiError::new(Code::FailedPrecondition, why)
        })?;

        let mut place = place_of(path, site.project_directory);
        let mut size = None;
        match facts {
            PathFacts::NotData => return Ok(None),
            PathFacts::Network => place = Place::Network,
            PathFacts::Local(measured) => size = measured,
            PathFacts::Missing => {}
        }
        Ok(Some(TrackedPath { node, path: path.to_owned(), app: site.app.clone(), place, size }))
    }

    /// A client names a mount so that it can give it settings. Those follow the mount to its real
    /// name.
    fn name_mounts(&self, spec: &mut ServiceSpec, names: &BTreeMap<String, VolumeName>) {
        for mount in &mut spec.template.mounts {
            let name = self.own_path(spec.mode, mount).and_then(|path| names.get(&path));
            let Some(given) = std::mem::replace(&mut mount.as_volume, name.cloned()) else {
                continue;
            };

            let Some(name) = name else {
                spec.volume_settings.retain(|settings| settings.volume != given);
                continue;
            };
            for settings in
                spec.volume_settings.iter_mut().filter(|settings| settings.volume == given)
            {
                settings.volume.clone_from(name);
            }
        }
    }
}

/// The volume that stands for a path already. That of the app itself counts even if it's on a lost
/// node, so that its tasks wait for their data.
fn known_volume<'s>(
    state: &'s State,
    app: &AppName,
    node: Option<NodeId>,
    path: &str,
) -> Option<&'s Volume> {
    let is_own = |name: &VolumeName| {
        state.services_with(name).any(|service| service.app.as_ref() == Some(app))
    };
    let own = state.volumes().find(|volume| {
        volume.path() == Some(path)
            && (is_own(&volume.name) || volume.name == VolumeName::of_path(app, path))
    });
    own.map(AsRef::as_ref).or_else(|| state.volume_at(node?, path))
}

/// The usual name for a path, unless another volume has taken that.
fn free_name(state: &State, app: &AppName, path: &str) -> VolumeName {
    let mut salted = path.to_owned();
    loop {
        let name = VolumeName::of_path(app, &salted);
        if state.volume(&name).is_none() {
            return name;
        }
        // The name ends in a hash of the path, which this changes.
        salted.insert(0, '/');
    }
}

fn place_of(path: &str, project_directory: &str) -> Place {
    let project = normalize_path(project_directory);
    if project_directory.is_empty() {
        Place::Outside
    } else if path == project || path_below(path, &project).is_some() {
        Place::Project
    } else if path_below(&project, path).is_some() {
        Place::InProject
    } else {
        Place::Outside
    }
}
