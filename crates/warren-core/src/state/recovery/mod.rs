//! Works out how to bring back volumes that were lost: from which copies, and on which node
//! (ADR-059).

mod choice;
mod space;

pub use choice::{Doubt, PassedOver};
pub use space::SpaceDemand;

use super::{Now, State};
use crate::id::{CopyId, NodeId};
use crate::objects::service::Actor;
use crate::objects::transfer::{Transfer, TransferRequest};
use crate::objects::volume::Volume;
use crate::spec::{AppName, VolumeName};
use crate::time::WallTime;
use std::collections::{BTreeMap, BTreeSet};

/// The volumes that one app has lost on one node, or that tasks outside any app mount together.
#[derive(Clone, Debug)]
pub struct LostGroup {
    /// The app.
    pub app: Option<AppName>,
    /// The node that has had them.
    pub node: NodeId,
    /// The volumes.
    pub volumes: Vec<LostVolume>,
    /// The restores that would bring them back, all on the same node, or else why that's impossible
    /// now.
    pub restores: Result<Vec<Transfer>, String>,
}

/// A lost volume, and what it would get.
#[derive(Clone, Debug)]
pub struct LostVolume {
    /// Its name.
    pub name: VolumeName,
    /// The backup or snapshot to restore. Absent if it has none without a doubt.
    pub copy: Option<CopyId>,
    /// Whether its user has said that its data isn't worth a backup, or no service uses it.
    pub is_dispensable: bool,
    /// The newer copies that aren't used, newest first.
    pub passed_over: Vec<PassedOver>,
}

impl State {
    /// Plans to restore the `lost` volumes on `to`. Without that, they stay on their nodes if those
    /// are up. `vanished` has the copies that are known to be gone, although that isn't recorded
    /// yet.
    #[must_use]
    pub fn plan_recovery(
        &self,
        lost: &BTreeSet<VolumeName>,
        vanished: &[(VolumeName, CopyId)],
        to: Option<NodeId>,
        wall: WallTime,
    ) -> Vec<LostGroup> {
        let mut state = self.clone();
        for (volume, id) in vanished {
            state.drop_copies(volume, |copy| copy.id == *id);
        }

        // An exchange on a lost node ends as soon as the user has given that up.
        for transfer in self.active_transfers().filter(|transfer| !self.is_up(transfer.to)) {
            state.stored.transfers.remove(&transfer.id);
        }
        state.plan_groups(lost, to, wall)
    }

    fn plan_groups(
        &self,
        lost: &BTreeSet<VolumeName>,
        to: Option<NodeId>,
        wall: WallTime,
    ) -> Vec<LostGroup> {
        let mut remaining: Vec<&Volume> =
            lost.iter().filter_map(|name| Some(&**self.volume(name)?)).collect();

        let mut groups = Vec::new();
        while let Some(first) = remaining.first().copied() {
            let members = self.take_group(first, &mut remaining);
            let Some(node) = first.node else { continue };

            let volumes = self.choose_copies(&members);
            let restores = self.draft_restores(&volumes, to, wall);
            groups.push(LostGroup { app: self.app_of(first).cloned(), node, volumes, restores });
        }
        groups
    }

    /// Takes `first` out of `remaining`, with the volumes that belong on the same node.
    fn take_group<'s>(
        &'s self,
        first: &'s Volume,
        remaining: &mut Vec<&'s Volume>,
    ) -> Vec<&'s Volume> {
        let app = self.app_of(first);
        let mut names = BTreeSet::from([&first.name]);
        for volume in remaining.iter().filter(|volume| volume.node == first.node) {
            if volume.name == first.name || (app.is_some() && self.app_of(volume) == app) {
                names
                    .extend(self.volumes_moving_with(&volume.name).iter().map(|other| &other.name));
            }
        }
        remaining.extract_if(.., |volume| names.contains(&volume.name)).collect()
    }

    /// A restore reads from one place, so there's one for the bucket, and one for each node with
    /// snapshots.
    fn draft_restores(
        &self,
        volumes: &[LostVolume],
        mut to: Option<NodeId>,
        wall: WallTime,
    ) -> Result<Vec<Transfer>, String> {
        let mut by_source: BTreeMap<Option<NodeId>, BTreeMap<VolumeName, CopyId>> = BTreeMap::new();
        for volume in volumes {
            let Some(id) = volume.copy else { continue };
            let snapshot = self.kept_copy(&volume.name, id).ok();
            by_source
                .entry(snapshot.map(|copy| copy.node))
                .or_default()
                .insert(volume.name.clone(), id);
        }

        let now = Now { index: self.applied(), at: self.time(), wall };
        let mut restores = Vec::new();
        for copies in by_source.into_values() {
            let request =
                TransferRequest::Restore { copies, new_name: None, to, accepts_loss: true };
            let restore = self.draft_transfer(now, request, Actor::named("recovery"), None);
            let restore = restore.map_err(|rejection| rejection.to_string())?;
            to = Some(restore.to);
            restores.push(restore);
        }
        Ok(restores)
    }
}
