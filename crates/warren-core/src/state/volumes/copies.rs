//! The copies that tasks don't mount. Nodes only delete one once it's [`Retention::Deleting`].

use crate::command::{Applied, Rejection};
use crate::host_access;
use crate::id::{CopyId, NodeId};
use crate::objects::transfer::{DataSource, Transfer, TransferPhase};
use crate::objects::volume_copy::{
    CopyCause, CopyChange, DataOwner, Retention, Storage, VolumeCopy,
};
use crate::spec::VolumeName;
use crate::split_mix::{SplitMix, mix};
use crate::state::{Now, State};
use crate::time::WallTime;
use std::collections::BTreeSet;
use std::time::Duration;

/// Copies outlive their volumes, so the limit for those doesn't bound them.
const VOLUMES_WITH_COPIES_MAX: usize = 10_000;
/// How long the snapshots from before releases outlast their volume, in case its deletion was a
/// mistake.
const KEPT_AFTER_DELETION: Duration = Duration::from_hours(7 * 24);

impl State {
    /// All copies, including those that are being deleted, by volume and then oldest first.
    pub fn copies(&self) -> impl Iterator<Item = &VolumeCopy> {
        self.stored.copies.values().flatten()
    }

    /// The same for one volume, which needn't exist any longer.
    #[must_use]
    pub fn copies_of(&self, volume: &VolumeName) -> &[VolumeCopy] {
        self.stored.copies.get(volume).map_or(&[], Vec::as_slice)
    }

    /// The copies that are stored under the volume's own name.
    pub fn named_copies(&self, volume: &VolumeName) -> impl Iterator<Item = &VolumeCopy> {
        self.copies_of(volume).iter().filter(|copy| copy.location.storage.is_named())
    }

    /// A copy that users can restore.
    ///
    /// # Errors
    /// There is no such copy.
    pub fn kept_copy(&self, volume: &VolumeName, id: CopyId) -> Result<&VolumeCopy, Rejection> {
        let copy = self.copies_of(volume).iter().find(|copy| copy.id == id && copy.is_kept());
        copy.ok_or_else(|| {
            Rejection::NotNow(format!(
                "volume {volume} has no copy {id}: see `warren volume history {volume}`"
            ))
        })
    }

    /// Whose data a kept copy or a backup is.
    ///
    /// # Errors
    /// There is neither.
    pub fn owner_of_copy(&self, volume: &VolumeName, id: CopyId) -> Result<&DataOwner, Rejection> {
        match self.backup(volume, id) {
            Some(backup) => Ok(&backup.owner),
            None => Ok(&self.kept_copy(volume, id)?.owner),
        }
    }

    /// Whether a copy's retention has ended. It's extended for as long as the current copy may be
    /// lost or unusable.
    #[must_use]
    pub fn has_expired(&self, copy: &VolumeCopy, now: WallTime) -> bool {
        let Retention::Until(end) = copy.retention else { return false };
        if end > now || self.is_being_read(copy) {
            return false;
        }

        // Forgetting a volume ends its expiries, so one that's absent was deleted on purpose.
        let Some(volume) = self.volume(&copy.location.volume) else { return true };
        let is_there = volume.node.is_some_and(|node| self.is_up(node)) && !self.is_missing(volume);
        let has_started = volume.used.is_some_and(|used| used > copy.taken);
        let has_failed = self.services().any(|service| {
            !service.failures.is_empty() && service.spec.template.may_mount(&volume.name)
        });
        is_there && has_started && !has_failed
    }

    pub(in crate::state) fn change_copy(
        &mut self,
        now: Now,
        volume: &VolumeName,
        id: CopyId,
        change: CopyChange,
    ) -> Result<Applied, Rejection> {
        match change {
            CopyChange::Remove => self.check_not_read(self.kept_copy(volume, id)?)?,
            CopyChange::Expire => {
                if !self.has_expired(self.kept_copy(volume, id)?, now.wall) {
                    return Err(Rejection::Stale(format!("{volume}@{id} is still needed")));
                }
            }
            CopyChange::Vanish => {
                // Those were lost with the servers, as the user knows.
                let restored = self.stored.backups.restored;
                self.drop_copies(volume, |copy| copy.id == id && copy.taken < restored);

                for copy in self.copies_mut(volume).filter(|copy| copy.id == id && copy.is_kept()) {
                    copy.retention = Retention::Vanished;
                }
                return Ok(Applied::Done);
            }
            CopyChange::Reappear => {
                for copy in self.copies_mut(volume).filter(|copy| copy.id == id && copy.is_kept()) {
                    copy.retention = Retention::Indefinite;
                }
                return Ok(Applied::Done);
            }
            CopyChange::Deleted => {
                self.drop_copies(volume, |copy| copy.id == id && !copy.is_kept());
                return Ok(Applied::Done);
            }
        }

        for copy in self.copies_mut(volume).filter(|copy| copy.id == id) {
            copy.retention = Retention::Deleting;
        }
        Ok(Applied::Done)
    }

    /// Records a volume's current copy as a kept one. The caller then gives the volume another, or
    /// removes it.
    pub(in crate::state) fn retire_current(
        &mut self,
        now: Now,
        name: &VolumeName,
        cause: CopyCause,
        retention: Retention,
    ) {
        let Some(volume) = self.volume(name) else { return };
        let Some(node) = volume.node else { return };
        let copy = VolumeCopy {
            id: volume.current.id().unwrap_or_else(|| self.new_copy_id(now)),
            node,
            location: volume.location(),
            displaced_to: None,
            cause,
            taken: now.wall,
            size: volume.size.map(|recorded| recorded.size.bytes),
            pause: None,
            owner: self.data_owner(name),
            history: self.history_of(name).cloned().unwrap_or_default(),
            release: volume.release,
            retention,
        };

        // What an earlier move has left only expires because its data lives on in the current copy.
        if cause != CopyCause::Moved {
            self.cancel_expiries(name);
        }
        self.add_copy(copy);
    }

    /// Drops the records of the kept copies that are about to be current on `node`, or on all
    /// nodes. Removing one would otherwise delete the volume's data.
    pub(super) fn reclaim(
        &mut self,
        name: &VolumeName,
        node: Option<NodeId>,
        storage: &Storage,
    ) -> Result<(), Rejection> {
        // Tasks get whatever is at a path, so there's nothing to refuse.
        if storage.path().is_some() {
            return Ok(());
        }

        let mut reclaimed = BTreeSet::new();
        for copy in self.copies_of(name) {
            let is_there =
                node.is_none_or(|node| node == copy.node) && self.node(copy.node).is_some();
            if !is_there || !copy.location.storage.is_same(storage) {
                continue;
            }

            let host = self.host(copy.node);
            if !copy.is_kept() {
                return Err(Rejection::NotNow(format!(
                    "{host} has yet to delete an old copy of volume {name}: wait for that"
                )));
            }

            // Only the last data that the volume had may return, and only by `--adopt` or
            // `--all-nodes`.
            let is_requested = storage.is_adopted() || node.is_none();
            if copy.cause != CopyCause::Forgotten || !is_requested {
                return Err(Rejection::NotNow(format!(
                    "what {host} has under that name is an outdated copy: choose one from `warren volume history \
                     {name}`, and run `warren volume restore {name}@ID`"
                )));
            }
            self.check_not_read(copy)?;
            reclaimed.insert(copy.id);
        }

        self.drop_copies(name, |copy| reclaimed.contains(&copy.id));
        self.cancel_expiries(name);
        Ok(())
    }

    /// Calls off all deletions when the cluster continues from an old state. A copy that was
    /// incomplete then may have become current since, and a name that was being deleted may have
    /// been used again.
    pub(in crate::state) fn keep_all_copies(&mut self, now: Now) {
        for transfer in std::mem::take(&mut self.stored.transfers)
            .values()
            .filter(|transfer| transfer.is_active())
        {
            let failure = "the cluster was restored".to_owned();
            self.report_to_parent(
                now,
                &Transfer { phase: TransferPhase::Failed, failure, ..Transfer::clone(transfer) },
            );
        }

        let names: Vec<_> = self.stored.copies.keys().cloned().collect();
        for name in &names {
            self.drop_copies(name, |copy| !copy.is_kept());
            self.cancel_expiries(name);
        }
    }

    pub(in crate::state) fn check_copy_count(
        &self,
        volume: &VolumeName,
        limit: usize,
    ) -> Result<(), Rejection> {
        if self.copies_of(volume).is_empty() {
            Rejection::limit(
                "volumes with copies",
                self.stored.copies.len() + 1,
                VOLUMES_WITH_COPIES_MAX,
            )?;
        }

        let count = self.copies_of(volume).iter().filter(|copy| copy.is_kept()).count();
        if count < limit {
            return Ok(());
        }
        Err(Rejection::NotNow(format!(
            "volume {volume} has {count} copies, which is the limit: see `warren volume history {volume}`, and remove \
             some with `warren volume rm {volume}@ID`"
        )))
    }

    /// An ID that no copy or transfer has. The leader's wall clock makes it differ in a restored
    /// cluster.
    pub(in crate::state) fn new_copy_id(&self, now: Now) -> CopyId {
        let mut generator = SplitMix::new(mix(now.index.0) ^ now.wall.0);
        loop {
            let id = CopyId((generator.draw() >> 32) as u32);
            let is_taken = self.stored.transfers.contains_key(&id)
                || self.copies().any(|copy| copy.id == id)
                || self.backups().any(|(_, backup)| backup.id == id)
                || self.volumes().any(|volume| volume.current.id() == Some(id));
            if !is_taken {
                return id;
            }
        }
    }

    pub(in crate::state) fn data_owner(&self, name: &VolumeName) -> DataOwner {
        DataOwner {
            app: self.volume(name).and_then(|volume| volume.app.clone()),
            has_host_access: host_access::owner(self, name).is_some()
                || host_access::protection(self, name).is_some(),
            is_protected: self.volume(name).is_some_and(|volume| volume.is_protected),
        }
    }

    pub(in crate::state) fn add_copy(&mut self, copy: VolumeCopy) {
        self.stored.copies.entry(copy.location.volume.clone()).or_default().push(copy);
    }

    fn check_not_read(&self, copy: &VolumeCopy) -> Result<(), Rejection> {
        if self.is_being_read(copy) {
            let name = &copy.location.volume;
            return Err(Rejection::NotNow(format!(
                "{name}@{} is being restored: wait for that",
                copy.id
            )));
        }
        Ok(())
    }

    pub(in crate::state) fn is_being_read(&self, copy: &VolumeCopy) -> bool {
        let source = DataSource::Volume(copy.location.clone());
        self.active_transfers()
            .flat_map(|transfer| &transfer.items)
            .any(|item| item.source == source)
    }

    /// Sets an expiry date on the snapshots that Warren took by itself, because their volume is
    /// about to be deleted. Only later releases would replace them.
    pub(super) fn schedule_expiry_of_release_snapshots(&mut self, now: Now, name: &VolumeName) {
        // The user only gives up the data that's there now. Snapshots of lost data may be all
        // that's left of it.
        let Some(volume) = self.volume(name) else { return };
        if self.is_missing(volume) {
            return;
        }

        let created = volume.created;
        for copy in self.copies_mut(name).filter(|copy| copy.taken >= created) {
            if copy.cause == CopyCause::Release && copy.retention == Retention::Indefinite {
                copy.retention = Retention::Until(now.wall.after(KEPT_AFTER_DELETION));
            }
        }
    }

    pub(in crate::state) fn cancel_expiries(&mut self, volume: &VolumeName) {
        for copy in self.copies_mut(volume).filter(|copy| copy.exists()) {
            copy.retention = Retention::Indefinite;
        }
    }

    pub(in crate::state) fn copies_mut(
        &mut self,
        volume: &VolumeName,
    ) -> impl Iterator<Item = &mut VolumeCopy> {
        self.stored.copies.get_mut(volume).into_iter().flatten()
    }

    pub(in crate::state) fn drop_copies(
        &mut self,
        volume: &VolumeName,
        is_dropped: impl Fn(&VolumeCopy) -> bool,
    ) {
        let Some(copies) = self.stored.copies.get_mut(volume) else { return };
        copies.retain(|copy| !is_dropped(copy));
        if copies.is_empty() {
            self.stored.copies.remove(volume);
        }
    }
}
