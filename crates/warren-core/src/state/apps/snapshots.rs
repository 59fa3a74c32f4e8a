//! Takes snapshots before a release that may migrate data (ADR-050).

use crate::id::{CopyId, NodeId};
use crate::objects::app::{Progress, Release, Step};
use crate::objects::data_step::{DataProgress, DataStep};
use crate::objects::transfer::{Parent, Transfer, TransferPhase, TransferRequest};
use crate::objects::volume::{Place, Volume};
use crate::objects::volume_copy::{CopyCause, Retention};
use crate::spec::{AppName, BeforeRelease, Mode, PAUSE_DEFAULT, VolumeName};
use crate::state::data::names_database;
use crate::state::{Now, State};
use crate::units::Bytes;
use std::collections::{BTreeMap, BTreeSet};

/// The largest volume that `before_release: auto` saves. More would slow down every migration, and
/// fill small disks.
const AUTO_SIZE_MAX: Bytes = Bytes(2 << 30);
/// How many of the latest snapshots by releases a volume keeps.
const SNAPSHOTS_KEPT: usize = 2;

impl State {
    /// The volumes that a release saves first.
    pub(super) fn draft_snapshots(
        &self,
        app: &AppName,
        steps: &[Step],
    ) -> BTreeMap<VolumeName, DataStep> {
        let mut data = BTreeMap::new();
        if !steps.iter().any(|step| self.runs_migration(step) || Self::gets_new_image(step)) {
            return data;
        }

        let at_risk = self.steps_at_risk(steps);
        for volume in self.volumes() {
            let name = &volume.name;
            // Another app's tasks are neither paused nor rolled back.
            if !steps.iter().any(|step| writes_to(step, name))
                || self.check_copyable(volume).is_err()
                || self.is_mounted_outside(app, name)
                // Such a snapshot couldn't be restored.
                || matches!(volume.place, Some(Place::Project | Place::Network))
            {
                continue;
            }

            let is_required = match before_release(steps, name) {
                BeforeRelease::Always => true,
                BeforeRelease::Auto if at_risk.iter().any(|step| writes_to(step, name)) => false,
                BeforeRelease::Auto | BeforeRelease::Never => continue,
            };
            let progress = match self.oversized_with(steps, name) {
                Some(large) if !is_required => DataProgress::Skipped(format!(
                    "{} is larger than {AUTO_SIZE_MAX}: set its `before_release` to `always` or `never`",
                    large.name
                )),
                Some(_) | None => DataProgress::Pending,
            };
            data.insert(name.clone(), DataStep { snapshot: None, is_required, progress });
        }
        data
    }

    /// Starts a transfer on each node for the pending volumes of a release.
    pub(super) fn copy_data(&mut self, now: Now, app: &AppName, release: &mut Release) {
        for volumes in self.pending_by_node(&release.data) {
            let request = self.data_request(release, &volumes);
            let parent = Parent::Release(app.clone(), release.number);
            let progress = match self.start_child_transfer(now, request, release.by.clone(), parent)
            {
                Ok(id) => DataProgress::Copying(id),
                Err(why) => DataProgress::Skipped(why.to_string()),
            };

            for (_, step) in release.data.iter_mut().filter(|(name, _)| volumes.contains(*name)) {
                step.progress = progress.clone();
            }
        }
    }

    pub(in crate::state) fn record_release_data(&mut self, app: &AppName, transfer: &Transfer) {
        let Some(release) = self.last_release_mut(app) else { return };
        record_copy(&mut release.data, transfer);
    }

    pub(in crate::state) fn expire_release_snapshots(&mut self, name: &VolumeName) {
        let pinned = self.pinned_snapshots(name);
        let newest_first = self
            .copies_of(name)
            .iter()
            .rev()
            .filter(|copy| copy.cause == CopyCause::Release && copy.is_kept());
        let surplus: BTreeSet<_> = newest_first
            .skip(SNAPSHOTS_KEPT)
            .filter(|copy| !pinned.contains(&copy.id) && !self.is_being_read(copy))
            .map(|copy| copy.id)
            .collect();

        for copy in self.copies_mut(name).filter(|copy| surplus.contains(&copy.id)) {
            copy.retention = Retention::Deleting;
        }
    }

    /// The first snapshot since the last good release, and the one that a rollback would restore.
    /// The snapshots before a series of failed fixes may all have ruined data.
    fn pinned_snapshots(&self, name: &VolumeName) -> BTreeSet<CopyId> {
        let mut pinned = BTreeSet::new();
        pinned.extend(
            self.services().filter_map(|service| service.first_snapshot_since_success(name)),
        );
        for app in self.apps() {
            let Some(good) = app.succeeded().next() else { continue };
            let mut later = app.releases.iter().filter(|release| release.number > good.number);
            pinned.extend(later.find_map(|release| release.data.get(name)?.snapshot));
            for target in [Some(good), app.previous(None)].into_iter().flatten() {
                pinned.extend(
                    app.snapshots_after(target.number).get(name).and_then(|step| step.snapshot),
                );
            }
        }
        pinned
    }

    pub(super) fn pending_by_node(
        &self,
        steps: &BTreeMap<VolumeName, DataStep>,
    ) -> Vec<BTreeSet<VolumeName>> {
        let mut groups: BTreeMap<Option<NodeId>, BTreeSet<VolumeName>> = BTreeMap::new();
        for (name, _) in steps.iter().filter(|(_, step)| step.progress == DataProgress::Pending) {
            let node = self.volume(name).and_then(|volume| volume.node);
            groups.entry(node).or_default().insert(name.clone());
        }
        groups.into_values().collect()
    }

    fn data_request(&self, release: &Release, volumes: &BTreeSet<VolumeName>) -> TransferRequest {
        if release.restores.is_none() {
            // The release may be raising the limit, because its last attempt has exceeded it.
            let limits = volumes.iter().flat_map(|name| {
                release.steps.iter().filter_map(|step| step.member.spec.settings_of(name))
            });
            let max_pause =
                limits.filter_map(|settings| settings.max_pause).min().unwrap_or(PAUSE_DEFAULT);
            return TransferRequest::Snapshot { volumes: volumes.clone(), to: None, max_pause };
        }

        let copies = volumes
            .iter()
            .filter_map(|name| Some((name.clone(), release.data.get(name)?.snapshot?)));
        TransferRequest::Restore {
            copies: copies.collect(),
            new_name: None,
            to: None,
            accepts_loss: false,
        }
    }

    /// The migrations, the writers and the clients of databases with new images, and everything
    /// that they depend on.
    fn steps_at_risk<'s>(&self, steps: &'s [Step]) -> Vec<&'s Step> {
        let mut at_risk: Vec<&Step> = Vec::new();

        // Dependents come later in `steps`.
        for step in steps.iter().rev() {
            let spec = &step.member.spec;
            // Many apps migrate their database as they start.
            let uses_data = spec.template.writes_data() || names_database(&spec.template);
            let is_cause = self.runs_migration(step) || (Self::gets_new_image(step) && uses_data);

            // Many compose files have no `depends_on`, so the database could be any service.
            let has_dependents = steps.iter().any(|other| other.member.depends_on(&spec.name));
            let is_client =
                self.runs_migration(step) || (names_database(&spec.template) && !has_dependents);
            if is_cause && is_client && step.member.after.is_empty() {
                return steps.iter().collect();
            }

            if is_cause || at_risk.iter().any(|other| other.member.depends_on(&spec.name)) {
                at_risk.push(step);
            }
        }
        at_risk
    }

    fn runs_migration(&self, step: &Step) -> bool {
        let spec = &step.member.spec;
        let service = self.service_named(&spec.name);
        let is_changed = Self::gets_new_image(step)
            || service.is_none_or(|service| service.spec.template != spec.template);
        step.member.runs
            || (is_changed && (spec.is_one_off() || !spec.template.pre_start.is_empty()))
    }

    fn gets_new_image(step: &Step) -> bool {
        let spec = &step.member.spec;
        step.progress != Progress::Unchanged
            && spec.mode != Mode::Job
            && step.before.as_ref().is_some_and(|old| !old.template.has_image_of(&spec.template))
    }

    /// A volume that's too large, among those that tasks mount together with `name`. One without
    /// the others is useless.
    fn oversized_with(&self, steps: &[Step], name: &VolumeName) -> Option<&Volume> {
        self.linked_volumes(name).into_iter().find(|volume| {
            before_release(steps, &volume.name) == BeforeRelease::Auto
                && volume.size.is_some_and(|recorded| recorded.size.bytes > AUTO_SIZE_MAX)
        })
    }
}

/// Records the end of a transfer in the steps that it was for.
pub(super) fn record_copy(steps: &mut BTreeMap<VolumeName, DataStep>, transfer: &Transfer) {
    for step in steps.values_mut() {
        if step.progress != DataProgress::Copying(transfer.id) {
            continue;
        }

        if transfer.phase == TransferPhase::Succeeded {
            step.progress = DataProgress::Done;
            step.snapshot.get_or_insert(transfer.id);
        } else {
            step.progress = DataProgress::Skipped(transfer.failure.clone());
        }
    }
}

fn before_release(steps: &[Step], volume: &VolumeName) -> BeforeRelease {
    let settings = steps.iter().find_map(|step| step.member.spec.settings_of(volume));
    settings.map(|settings| settings.before_release).unwrap_or_default()
}

pub(super) fn writes_to(step: &Step, volume: &VolumeName) -> bool {
    step.member.spec.template.mounts.iter().any(|mount| mount.holds_data() && mount.may_be(volume))
}
