//! Turns a user's request into a transfer. Nothing here changes the state.

use super::draft::{Draft, STOP_TIMEOUT};
use super::in_progress;
use crate::command::Rejection;
use crate::id::NodeId;
use crate::objects::service::Actor;
use crate::objects::transfer::{
    CopyReport, DataSource, ITEMS_MAX, Parent, Transfer, TransferItem, TransferKind, TransferPhase,
    TransferRequest,
};
use crate::objects::volume::VOLUMES_MAX;
use crate::objects::volume_copy::{COPIES_MAX, SNAPSHOTS_MAX};
use crate::spec::VolumeName;
use crate::state::{Now, State};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// The maximum number of active transfers. Every placement of a task with a volume searches them.
const TRANSFERS_MAX: usize = 64;
/// The same for one user, so that it takes several to reach the limit.
const TRANSFERS_OF_USER_MAX: usize = 8;

impl State {
    pub(in crate::state) fn draft_transfer(
        &self,
        now: Now,
        request: TransferRequest,
        by: Actor,
        parent: Option<Parent>,
    ) -> Result<Transfer, Rejection> {
        let accepts_loss = matches!(
            request,
            TransferRequest::Restore { accepts_loss: true, .. }
                | TransferRequest::Import { accepts_loss: true, .. }
        );
        let is_extra = matches!(request, TransferRequest::ExtraBackup(_));
        let Draft { kind, mut items, from, to, limit } = match request {
            TransferRequest::Snapshot { volumes, to, max_pause } => {
                self.draft_snapshot(&volumes, to, max_pause)?
            }
            TransferRequest::Backup(volume) => self.draft_backup(&volume)?,
            TransferRequest::ExtraBackup(volume) => self.draft_extra_backup(&volume)?,
            TransferRequest::Verification(volume) => self.draft_verification(&volume)?,
            TransferRequest::Restore { copies, new_name, to, .. } => {
                self.draft_restore(&copies, new_name, to)?
            }
            TransferRequest::Import { volume, from, source, .. } => {
                self.draft_import(volume, from, source)?
            }
            TransferRequest::Move { volume, to, max_downtime } => {
                self.draft_move(&volume, to, max_downtime)?
            }
        };

        // Destinations come from the specs, whatever a copy or a node says.
        for item in &mut items {
            item.path = self.path_of(&item.volume);
            let nested = self.nested_volumes(&item.volume);
            item.nested = nested.into_iter().map(|(_, relative)| relative.to_owned()).collect();
        }

        let transfer = Transfer {
            id: self.new_copy_id(now),
            kind,
            items,
            from,
            to,
            limit,
            accepts_loss,
            is_extra,
            by,
            parent,
            phase: TransferPhase::Queued,
            since: now.at,
            services: BTreeSet::new(),
            report: CopyReport::default(),
            copied: None,
            unfinished_jobs: BTreeMap::new(),
            upload_count: 0,
            failure: String::new(),
            replaced: BTreeMap::new(),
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

        let item = TransferItem {
            source,
            owner: self.data_owner(&volume),
            volume,
            path: None,
            nested: Vec::new(),
            release: None,
            size: None,
            is_live: false,
        };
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
            self.volumes_moving_with(name).into_iter().map(|volume| self.item_of(volume)).collect();
        Ok(Draft { kind: TransferKind::Move, items, from, to, limit })
    }

    fn check_transfer_limits(&self, transfer: &Transfer) -> Result<(), Rejection> {
        let own = self.active_transfers().filter(|other| other.by.name == transfer.by.name);
        Rejection::limit("transfers of one user", own.count() + 1, TRANSFERS_OF_USER_MAX)?;
        Rejection::limit("transfers", self.active_transfers().count() + 1, TRANSFERS_MAX)?;
        Rejection::limit("volumes in a transfer", transfer.items.len(), ITEMS_MAX)?;

        // An extra backup is displaced by whatever users and releases start.
        let displaces_extras = transfer.by.is_person() || transfer.parent.is_some();
        let blocks = |other: &&Arc<Transfer>| !(other.is_extra && displaces_extras);
        for name in transfer.repositories() {
            if let Some(other) = self.repository_user(name).filter(blocks) {
                return Err(in_progress(other, name));
            }
        }

        let keeps_copy = transfer.switches() || transfer.kind == TransferKind::Snapshot;
        let copies_max = if transfer.switches() { COPIES_MAX } else { SNAPSHOTS_MAX };
        for name in transfer.volumes() {
            if let Some(other) = self.transfer_of(name).filter(blocks) {
                return Err(in_progress(other, name));
            }
            if keeps_copy {
                self.check_copy_count(name, copies_max)?;
            }
            if self.volume(name).is_none() {
                Rejection::limit("volumes", self.volumes().len() + 1, VOLUMES_MAX)?;
            }
        }
        Ok(())
    }
}
