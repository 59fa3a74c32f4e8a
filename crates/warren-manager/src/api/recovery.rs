//! Finds the volumes that are lost, and asks the nodes whether the plan to restore them would work.

use super::{Api, Snapshot, lookup};
use crate::wall_clock::wall_now;
use std::collections::BTreeSet;
use warren_core::id::{CopyId, NodeId};
use warren_core::objects::transfer::Transfer;
use warren_core::objects::volume::Place;
use warren_core::spec::VolumeName;
use warren_core::{LostGroup, LostVolume, SpaceDemand, State};
use warren_wire::status::ApiError;
use warren_wire::v1;

impl Api {
    pub(super) async fn plan_recovery(
        &self,
        request: v1::FindLostVolumesRequest,
    ) -> Result<v1::FindLostVolumesResponse, ApiError> {
        let snapshot = self.linearizable_read().await?;
        let state = &snapshot.state;
        let only = optional_node(state, &request.node_id)?;
        let to = optional_node(state, &request.to_node_id)?;

        let mut response = undecided_nodes(&snapshot, only);
        if !response.silent_nodes.is_empty() {
            return Ok(response);
        }

        let mut demand = SpaceDemand::default();
        let lost = self.lost_volumes(state, only).await?;
        let vanished = self.vanished_copies(state, &lost).await?;
        for mut group in state.plan_recovery(&lost, &vanished, to, wall_now()) {
            if let Ok(restores) = &group.restores
                && let Err(why) = self.check_restores(state, restores, &mut demand).await
            {
                group.restores = Err(why);
            }
            response.groups.push(render_group(&snapshot, &group));
        }

        response.untracked_paths = state.untracked_paths();
        for (app, host) in state.homeless_apps() {
            if only.is_none_or(|only| state.host(only) == host.as_str()) {
                response.tied_apps.insert(app.to_string(), host.to_string());
            }
        }
        Ok(response)
    }

    /// This asks the nodes, because the state only knows that a volume is missing once a task has
    /// needed it.
    async fn lost_volumes(
        &self,
        state: &State,
        only: Option<NodeId>,
    ) -> Result<BTreeSet<VolumeName>, ApiError> {
        let relay = self.manager.relay();
        let volumes: Vec<_> = state.volumes().collect();

        let mut lost = BTreeSet::new();
        for volume in volumes {
            let Some(node) = volume.node.filter(|node| only.is_none_or(|only| only == *node))
            else {
                continue;
            };
            // Its data is on a file server, and the app takes it along.
            if volume.place == Some(Place::Network) && !state.is_up(node) {
                continue;
            }

            let is_lost = !state.is_up(node)
                || state.is_missing(volume)
                || (volume.used.is_some() && relay.lacks_volume(node, &volume.location()).await?);
            if is_lost {
                lost.insert(volume.name.clone());
            }
        }
        Ok(lost)
    }

    /// The copies of these volumes that their nodes no longer have. A restored manager takes the
    /// place of the old one, but not its disk.
    async fn vanished_copies(
        &self,
        state: &State,
        volumes: &BTreeSet<VolumeName>,
    ) -> Result<Vec<(VolumeName, CopyId)>, ApiError> {
        let relay = self.manager.relay();
        let mut vanished = Vec::new();
        for name in volumes {
            for copy in state.copies_of(name) {
                if copy.exists()
                    && state.is_up(copy.node)
                    && relay.lacks_volume(copy.node, &copy.location).await?
                {
                    vanished.push((name.clone(), copy.id));
                }
            }
        }
        Ok(vanished)
    }

    /// An error says why the restores of one group would fail on their node.
    async fn check_restores(
        &self,
        state: &State,
        restores: &[Transfer],
        demand: &mut SpaceDemand,
    ) -> Result<(), String> {
        let relay = self.manager.relay();
        for restore in restores {
            let host = state.host(restore.to);
            let blame = |error: ApiError| format!("on {host}, {}", error.message);

            for exchange in state.exchange_order(restore).items {
                relay.check_exchange(restore.to, exchange).await.map_err(blame)?;
            }

            for item in &restore.items {
                // The size of a live backup includes the holes of sparse files.
                if state.volume_settings(&item.volume).backup.live {
                    continue;
                }
                let room = relay.find_room(restore.to, item.path.clone()).await.map_err(blame)?;
                let size = item.size.unwrap_or_default();
                demand.add(restore.to, room, size).map_err(|why| format!("{host} {why}"))?;
            }
        }
        Ok(())
    }
}

fn optional_node(state: &State, name: &str) -> Result<Option<NodeId>, ApiError> {
    if name.is_empty() { Ok(None) } else { Ok(Some(lookup::node(state, name)?.id)) }
}

/// The nodes that are neither connected nor down, or only whether that one is.
fn undecided_nodes(snapshot: &Snapshot, only: Option<NodeId>) -> v1::FindLostVolumesResponse {
    let counts = |node: &NodeId| only.is_none_or(|only| only == *node);
    let observed = snapshot.sources().observed;
    let silent = snapshot.state.nodes().filter(|node| {
        counts(&node.id)
            && node.up
            && observed.nodes.get(&node.id).is_none_or(|seen| !seen.connected)
    });
    let held = snapshot
        .published
        .iter()
        .flat_map(|published| &published.held)
        .flat_map(|held| &held.nodes);

    v1::FindLostVolumesResponse {
        silent_nodes: silent.map(|node| node.facts.hostname.to_string()).collect(),
        held_node_ids: held.filter(|node| counts(node)).map(ToString::to_string).collect(),
        ..Default::default()
    }
}

fn render_group(snapshot: &Snapshot, group: &LostGroup) -> v1::LostVolumes {
    let state = &snapshot.state;
    let to = group.restores.iter().flatten().next().map(|restore| restore.to);
    v1::LostVolumes {
        app: group.app.as_ref().map(ToString::to_string).unwrap_or_default(),
        node: state.host(group.node),
        node_up: state.is_up(group.node),
        volumes: group.volumes.iter().map(|volume| render_volume(snapshot, volume)).collect(),
        to_node_id: to.map(|node| node.to_string()).unwrap_or_default(),
        to_node: to.map(|node| state.host(node)).unwrap_or_default(),
        obstacle: group.restores.clone().err().unwrap_or_default(),
    }
}

fn render_volume(snapshot: &Snapshot, lost: &LostVolume) -> v1::LostVolume {
    let state = &snapshot.state;
    let name = &lost.name;
    let copy = lost.copy.and_then(|id| match state.backup(name, id) {
        Some(backup) => Some(v1::VolumeCopy::of_backup(state, name, backup)),
        None => Some(snapshot.sources().volume_copy(state.kept_copy(name, id).ok()?)),
    });
    let passed_over = lost
        .passed_over
        .iter()
        .map(|copy| format!("{name}@{} isn't used, because {}", copy.id, copy.doubt));

    v1::LostVolume {
        name: name.to_string(),
        path: state.volume(name).and_then(|volume| volume.path()).unwrap_or_default().to_owned(),
        copy,
        dispensable: lost.is_dispensable,
        passed_over: passed_over.collect(),
    }
}
