//! The part of a transfer that replaces users' own directories. That takes more than one entry: the
//! transfer first enters [`TransferPhase::Exchanging`], which keeps tasks away until its node has
//! said how the exchange has ended.

use crate::command::Rejection;
use crate::id::NodeId;
use crate::objects::data_history::DataHistory;
use crate::objects::directory::{Exchange, ExchangeOrder};
use crate::objects::node::Availability;
use crate::objects::transfer::{Transfer, TransferKind, TransferPhase};
use crate::objects::volume::Place;
use crate::objects::volume_copy::{CopyCause, EngineVolume, Retention, Storage, VolumeCopy};
use crate::spec::{VolumeName, path_below};
use crate::state::{Now, State};

impl State {
    /// What the node of a transfer has to exchange.
    #[must_use]
    pub fn exchange_order(&self, transfer: &Transfer) -> ExchangeOrder {
        let mut items = Vec::new();
        for item in &transfer.items {
            let Some(path) = &item.path else { continue };
            let is_known = self.is_at(&item.volume, transfer.to)
                || self.copy_at_path(&item.volume, transfer.to).is_some();
            let mut neighbors = self.mounted_paths(transfer.to);
            neighbors.remove(path);

            items.push(Exchange {
                volume: item.volume.clone(),
                path: path.clone(),
                nested: item.nested.clone(),
                formerly_nested: self.unmounted_paths_below(transfer.to, &item.volume),
                neighbors: neighbors.into_iter().collect(),
                must_be_vacant: !is_known,
            });
        }

        items.sort_by(|one, other| one.path.cmp(&other.path));
        ExchangeOrder { id: transfer.id, items }
    }

    /// The relative paths of the volumes on `node` that are below `name`, and that no service
    /// mounts.
    fn unmounted_paths_below(&self, node: NodeId, name: &VolumeName) -> Vec<String> {
        let mut found = Vec::new();
        for inner in self.volumes().filter(|volume| volume.node == Some(node)) {
            for relative in self.paths_below(name, inner) {
                if self.services_with(&inner.name).next().is_none() {
                    found.push(relative.to_owned());
                }
            }
        }
        found
    }

    /// Whether a node was removed, or is down and has been drained, so that nothing waits for it
    /// any longer.
    pub(crate) fn is_given_up(&self, node: NodeId) -> bool {
        self.node(node).is_none_or(|node| !node.up && node.availability == Availability::Drain)
    }

    /// Refuses to end a transfer whose exchange may be half done, since tasks would then start on a
    /// mix.
    pub(super) fn check_may_fail(&self, transfer: &Transfer) -> Result<(), Rejection> {
        if transfer.phase != TransferPhase::Exchanging || self.is_given_up(transfer.to) {
            return Ok(());
        }
        let host = self.host(transfer.to);
        Err(Rejection::NotNow(format!(
            "{host} is putting the new data in place, and finishes that as soon as it's running. If it's lost, run \
             `warren node replace {host}`"
        )))
    }

    /// Checks the paths that a transfer would replace.
    pub(super) fn check_paths(&self, transfer: &Transfer) -> Result<(), String> {
        for item in &transfer.items {
            let Some(path) = &item.path else { continue };
            let name = &item.volume;

            if let Some(other) =
                self.volume_at(transfer.to, path).filter(|other| other.name != *name)
            {
                return Err(format!(
                    "{path} of {} is the volume {}",
                    self.host(transfer.to),
                    other.name
                ));
            }

            let Some(volume) = self.volume(name) else { continue };
            if volume.place == Some(Place::Project)
                && volume.node == Some(transfer.to)
                && !self.is_missing(volume)
            {
                return Err(format!(
                    "{path} is the project's own directory, which Warren doesn't replace. To get at the files of a \
                     copy, run `warren volume restore {name} --as NEW`"
                ));
            }

            if transfer.kind == TransferKind::Move {
                self.check_nested_move(transfer, name, path)?;
            }

            // Each would carry the other's path along while that's being replaced.
            for other in self.overlapping_volumes(volume) {
                let active = self.transfer_of(&other.name);
                if active.is_some_and(|active| active.id != transfer.id && active.switches()) {
                    return Err(format!("volume {} is being replaced: wait for that", other.name));
                }
            }
        }
        Ok(())
    }

    /// Refuses to move a path without a part of it.
    fn check_nested_move(
        &self,
        transfer: &Transfer,
        name: &VolumeName,
        path: &str,
    ) -> Result<(), String> {
        for (inner, relative) in self.nested_volumes(name) {
            let inner_path = inner.path().unwrap_or_default();
            if path_below(path, inner_path).is_none() {
                return Err(format!(
                    "{inner_path} is inside {path} through a symlink, which doesn't move. Mount {path}/{relative} \
                     instead"
                ));
            }

            let follows = inner.place == Some(Place::Network);
            if !follows && transfer.volumes().all(|moving| *moving != inner.name) {
                return Err(format!(
                    "{path}/{relative} would stay behind, because another app mounts it"
                ));
            }
        }
        Ok(())
    }

    /// Records the copy that has taken the place of the new data in an exchange.
    pub(super) fn record_displaced(
        &mut self,
        now: Now,
        transfer: &mut Transfer,
        exchange: &Exchange,
        displaced_to: Option<String>,
    ) {
        let name = &exchange.volume;
        let storage = Storage::Staged(exchange.path.clone(), transfer.id);
        let location = EngineVolume { volume: name.clone(), storage };
        let has_data = displaced_to.is_some();

        // The data was either current, or had stayed behind after an earlier move.
        let was_current = self.is_at(name, transfer.to);
        if was_current {
            self.retire_current(now, name, CopyCause::Replaced, Retention::Indefinite);
        }
        let known = self.copy_at_path(name, transfer.to).cloned();
        self.drop_copies(name, |copy| Some(copy) == known.as_ref());

        let mut copy = known.unwrap_or_else(|| VolumeCopy {
            id: transfer.id,
            node: transfer.to,
            location: location.clone(),
            displaced_to: None,
            cause: CopyCause::Replaced,
            taken: now.wall,
            size: None,
            pause: None,
            owner: self.data_owner(name),
            history: DataHistory::default(),
            release: None,
            retention: Retention::Indefinite,
        });
        copy.location = location;
        copy.displaced_to = displaced_to;

        if !has_data {
            copy.retention = Retention::Deleting;
        } else if was_current {
            transfer.replaced.insert(name.clone(), copy.id);
        }
        self.add_copy(copy);
    }

    fn is_at(&self, volume: &VolumeName, node: NodeId) -> bool {
        self.volume(volume).is_some_and(|volume| volume.node == Some(node))
    }

    /// The kept copy that's still at a volume's path on `node`.
    fn copy_at_path(&self, volume: &VolumeName, node: NodeId) -> Option<&VolumeCopy> {
        let mut copies = self.copies_of(volume).iter();
        copies.find(|copy| {
            copy.node == node && copy.is_kept() && copy.location.storage.path().is_some()
        })
    }
}
