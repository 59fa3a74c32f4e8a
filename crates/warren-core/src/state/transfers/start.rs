//! Turns a user's request into a transfer. Nothing here changes the state.

use crate::command::Rejection;
use crate::id::{CopyId, NodeId};
use crate::objects::service::Actor;
use crate::objects::transfer::{
    CopyReport, DataSource, ITEMS_MAX, Transfer, TransferItem, TransferKind, TransferPhase,
    TransferRequest,
};
use crate::objects::volume::{VOLUMES_MAX, Volume};
use crate::objects::volume_copy::{COPIES_MAX, SNAPSHOTS_MAX};
use crate::spec::VolumeName;
use crate::state::{Now, State};
use std::collections::BTreeSet;
use std::time::Duration;

/// The maximum number of active transfers. Every placement of a task with a volume searches them.
const TRANSFERS_MAX: usize = 64;
/// The same for one user, so that it takes several to reach the limit.
const TRANSFERS_OF_USER_MAX: usize = 8;
/// How long a restore or an import waits for tasks to exit. Their own stop timeouts normally end that much earlier.
const STOP_TIMEOUT: Duration = Duration::from_mins(15);

/// The parts of a transfer that depend on its kind.
struct Draft {
    kind: TransferKind,
    items: Vec<TransferItem>,
    from: NodeId,
    to: NodeId,
    limit: Duration,
}

impl State {
    pub(super) fn draft_transfer(
        &self,
        now: Now,
        request: TransferRequest,
        by: Actor,
    ) -> Result<Transfer, Rejection> {
        let accepts_loss = matches!(
            request,
            TransferRequest::Restore { accepts_loss: true, .. }
                | TransferRequest::Import { accepts_loss: true, .. }
        );
        let Draft { kind, items, from, to, limit } = match request {
            TransferRequest::Snapshot { volumes, to, max_pause } => {
                self.draft_snapshot(&volumes, to, max_pause)?
            }
            TransferRequest::Restore { volume, copy, new_name, to, .. } => {
                self.draft_restore(volume, copy, new_name, to)?
            }
            TransferRequest::Import { volume, from, source, .. } => {
                self.draft_import(volume, from, source)?
            }
            TransferRequest::Move { volume, to, max_downtime } => {
                self.draft_move(&volume, to, max_downtime)?
            }
        };

        let transfer = Transfer {
            id: self.new_copy_id(now),
            kind,
            items,
            from,
            to,
            limit,
            accepts_loss,
            by,
            phase: TransferPhase::Queued,
            since: now.at,
            services: BTreeSet::new(),
            report: CopyReport::default(),
            failure: String::new(),
            replaced: None,
        };

        self.check_transfer_limits(&transfer)?;
        self.check_transfer(&transfer).map_err(Rejection::NotNow)?;
        Ok(transfer)
    }

    fn draft_snapshot(
        &self,
        volumes: &BTreeSet<VolumeName>,
        to: Option<NodeId>,
        limit: Duration,
    ) -> Result<Draft, Rejection> {
        let first = volumes.first().ok_or_else(|| Rejection::Unfit("name a volume".to_owned()))?;
        let (_, from) = self.local_volume(first)?;

        let mut items = Vec::new();
        for name in volumes {
            let (volume, home) = self.local_volume(name)?;
            if home != from {
                return Err(Rejection::NotNow(format!(
                    "volumes {first} and {name} are on different nodes: take a snapshot of each"
                )));
            }
            if volume.used.is_none() {
                return Err(Rejection::NotNow(format!("no task has used volume {name} yet")));
            }
            items.push(self.item_of(volume));
        }
        Ok(Draft { kind: TransferKind::Snapshot, items, from, to: to.unwrap_or(from), limit })
    }

    fn draft_restore(
        &self,
        volume: VolumeName,
        copy: CopyId,
        new_name: Option<VolumeName>,
        to: Option<NodeId>,
    ) -> Result<Draft, Rejection> {
        let copy = self.kept_copy(&volume, copy)?;
        let mut item = TransferItem {
            source: DataSource::Volume(copy.location.clone()),
            volume,
            owner: copy.owner.clone(),
            size: copy.size,
        };
        let mut default_node = copy.node;

        if let Some(new_name) = new_name {
            if self.volume(&new_name).is_some() {
                return Err(Rejection::VolumeTaken(new_name));
            }
            item.volume = new_name;
            // Like any volume that a user has created, it isn't deleted with an app.
            item.owner.app = None;
        } else if self.volume(&item.volume).is_some() {
            let (_, home) = self.local_volume(&item.volume)?;
            if self.is_up(home) {
                default_node = home;
                self.check_restores_alone(&item.volume, copy.id)?;
            }
            item.owner = self.data_owner(&item.volume);
        }

        let to = to.unwrap_or(default_node);
        Ok(Draft {
            kind: TransferKind::Restore,
            items: vec![item],
            from: copy.node,
            to,
            limit: STOP_TIMEOUT,
        })
    }

    /// Refuses to restart a task on one half of a snapshot, such as a database's tables without their WAL.
    fn check_restores_alone(&self, name: &VolumeName, copy: CopyId) -> Result<(), Rejection> {
        for service in self.services() {
            let template = &service.spec.template;
            let would_start =
                !service.stopped && service.spec.mode.replicas().is_some_and(|count| count > 0);
            if !would_start || !template.may_mount(name) {
                continue;
            }

            let mut same_snapshot = self
                .copies()
                .filter(|other| other.id == copy && other.is_kept())
                .map(|other| &other.location.volume);
            if let Some(other) =
                same_snapshot.find(|other| *other != name && template.may_mount(other))
            {
                let service = &service.spec.name;
                return Err(Rejection::NotNow(format!(
                    "this copy was made together with {other}@{copy}, and {service} would restart with only one of \
                     them. Run `warren service scale {service} 0`, restore what you need, and scale it up again"
                )));
            }
        }
        Ok(())
    }

    fn draft_import(
        &self,
        volume: VolumeName,
        from: NodeId,
        source: DataSource,
    ) -> Result<Draft, Rejection> {
        let mut to = from;
        if self.volume(&volume).is_some() {
            let (_, home) = self.local_volume(&volume)?;
            if self.is_up(home) {
                to = home;
            }
        }

        let item = TransferItem { source, owner: self.data_owner(&volume), volume, size: None };
        Ok(Draft { kind: TransferKind::Import, items: vec![item], from, to, limit: STOP_TIMEOUT })
    }

    fn draft_move(
        &self,
        name: &VolumeName,
        to: NodeId,
        limit: Duration,
    ) -> Result<Draft, Rejection> {
        let (_, from) = self.local_volume(name)?;
        if from == to {
            return Err(Rejection::NotNow(format!(
                "volume {name} is on {} already",
                self.host(to)
            )));
        }

        let items =
            self.linked_volumes(name).into_iter().map(|volume| self.item_of(volume)).collect();
        Ok(Draft { kind: TransferKind::Move, items, from, to, limit })
    }

    /// A volume that belongs to one node, with that node.
    fn local_volume(&self, name: &VolumeName) -> Result<(&Volume, NodeId), Rejection> {
        let volume = self.volume(name).ok_or_else(|| Rejection::NoVolume(name.clone()))?;
        let Some(home) = volume.node else {
            return Err(Rejection::NotNow(format!(
                "volume {name} is on all nodes, so Warren can't copy it: use the tools of its file server"
            )));
        };
        Ok((volume, home))
    }

    /// The item that copies a volume's current data.
    fn item_of(&self, volume: &Volume) -> TransferItem {
        TransferItem {
            source: match volume.used {
                Some(_) => DataSource::Volume(volume.location()),
                None => DataSource::UnusedVolume(volume.location()),
            },
            volume: volume.name.clone(),
            owner: self.data_owner(&volume.name),
            size: volume.size.map(|recorded| recorded.size.bytes),
        }
    }

    fn check_transfer_limits(&self, transfer: &Transfer) -> Result<(), Rejection> {
        let own = self.active_transfers().filter(|other| other.by.name == transfer.by.name);
        Rejection::limit("transfers of one user", own.count() + 1, TRANSFERS_OF_USER_MAX)?;
        Rejection::limit("transfers", self.active_transfers().count() + 1, TRANSFERS_MAX)?;
        Rejection::limit("volumes in a transfer", transfer.items.len(), ITEMS_MAX)?;

        let copies_max = if transfer.switches() { COPIES_MAX } else { SNAPSHOTS_MAX };
        for name in transfer.volumes() {
            self.check_no_transfer(name)?;
            self.check_copy_count(name, copies_max)?;
            if self.volume(name).is_none() {
                Rejection::limit("volumes", self.volumes().len() + 1, VOLUMES_MAX)?;
            }
        }
        Ok(())
    }
}
