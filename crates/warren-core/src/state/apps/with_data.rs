//! Rollbacks that include data (ADR-050). The snapshots are copied while the app runs. Then the
//! newer versions stop, the volumes switch, and the steps of an ordinary rollback follow.

use crate::command::Rejection;
use crate::id::RevisionNumber;
use crate::objects::app::{App, Outcome, Progress, Release, Step};
use crate::objects::data_step::{DataProgress, DataStep};
use crate::objects::service::Service;
use crate::objects::volume_copy::VolumeCopy;
use crate::spec::{Mount, VolumeName};
use crate::state::State;
use crate::time::WallTime;
use std::collections::BTreeMap;
use std::time::Duration;

/// A release that starts this soon after one that was rolled back is a retry, whose data may be
/// damaged already.
const RETRY_WINDOW: Duration = Duration::from_hours(1);

impl State {
    /// Makes a rollback to release `target` restore the data that this had last.
    pub(super) fn include_data(
        &self,
        app: &App,
        target: u32,
        rollback: &mut Release,
    ) -> Result<(), Rejection> {
        for (name, saved) in app.snapshots_after(target) {
            let is_kept = saved
                .snapshot
                .is_some_and(|id| self.kept_copy(name, id).is_ok_and(VolumeCopy::exists));
            let progress = match &saved.progress {
                DataProgress::Skipped(why) => {
                    DataProgress::Skipped(format!("it has no snapshot, because {why}"))
                }
                DataProgress::Done if is_kept => DataProgress::Pending,
                DataProgress::Pending | DataProgress::Copying(_) | DataProgress::Done => {
                    DataProgress::Skipped("its snapshot is no longer kept".to_owned())
                }
            };

            let is_required = progress == DataProgress::Pending;
            rollback
                .data
                .insert(name.clone(), DataStep { snapshot: saved.snapshot, is_required, progress });
        }

        if !rollback.data.keys().any(|name| rollback.will_restore(name)) {
            return Err(Rejection::NotNow(format!(
                "no snapshot has the data of release {target}: see `warren volume history` for other copies, or leave \
                 out --with-data"
            )));
        }
        self.check_whole_tasks(rollback)?;

        // If this fails, the next release still has to know that they're only scaled down for a
        // migration.
        for step in rollback.steps.iter_mut().filter(|step| self.is_stranded(step)) {
            step.progress = Progress::Stopped;
        }
        Ok(())
    }

    /// Refuses to choose the release `target` for a user who probably wants to undo a later
    /// `service update`. The snapshots of releases may be months older than those of that update.
    pub(super) fn check_no_later_update(&self, app: &App, target: u32) -> Result<(), Rejection> {
        // A rollback has no snapshots to return to.
        let last = app.releases.iter().rfind(|release| release.restores.is_none());
        let Some(last) = last else { return Ok(()) };

        for service in self.services_of(&app.name) {
            let mut rollouts = service.past.iter().chain(&service.rollout);
            let Some(update) = rollouts.rfind(|rollout| !rollout.snapshots.is_empty()) else {
                continue;
            };
            if update.started_wall < last.started {
                continue;
            }

            return Err(Rejection::NotNow(format!(
                "{0} was updated after release {1}, but this would restore data from before that release. To undo \
                 only the update, see `warren service history {0}` and `warren volume history`. To return to \
                 release {target} with its data, add --to {target}",
                service.spec.name, last.number
            )));
        }
        Ok(())
    }

    /// Refuses to restore a database's tables without their WAL.
    fn check_whole_tasks(&self, rollback: &Release) -> Result<(), Rejection> {
        for (name, step) in &rollback.data {
            if let DataProgress::Skipped(why) = &step.progress
                && let Some(other) = self
                    .linked_volumes(name)
                    .iter()
                    .find(|other| rollback.will_restore(&other.name))
            {
                return Err(Rejection::NotNow(format!(
                    "tasks mount {} together with {name}, which can't go back: {why}",
                    other.name
                )));
            }
        }
        Ok(())
    }

    /// Whether a rollback restores everything that a step's service writes to.
    pub(in crate::state) fn covers_mounts(&self, rollback: &Release, step: &Step) -> bool {
        let is_covered = |mount: &Mount| {
            let mut volumes = self.volumes().filter(|volume| mount.may_be(&volume.name)).peekable();
            volumes.peek().is_some() && volumes.all(|volume| rollback.will_restore(&volume.name))
        };
        let mut written =
            step.member.spec.template.mounts.iter().filter(|mount| mount.holds_data());
        rollback.restores_data() && written.all(is_covered)
    }

    /// Whether a task of this revision must not start, because its app's data is returning to an
    /// older release.
    pub(crate) fn is_barred_by_rollback(
        &self,
        service: &Service,
        revision: RevisionNumber,
    ) -> bool {
        let Some(release) = self.last_release_of(service) else { return false };

        // A failure after the switch leaves the old data too.
        let is_unfinished = matches!(release.outcome(), None | Some(Outcome::Failed));
        if !is_unfinished || !release.restores_data() || release.keeps(service, revision) {
            return false;
        }

        release.data.values().any(|step| match &step.progress {
            DataProgress::Copying(id) => {
                self.transfer(*id).is_some_and(|transfer| transfer.is_in_downtime())
            }
            DataProgress::Done => true,
            DataProgress::Pending | DataProgress::Skipped(_) => false,
        })
    }
}

impl App {
    /// The target of the last release, if that's a rollback that hasn't restored data. Whoever then
    /// asks for the data means the same release, rather than the one before it.
    pub(super) fn target_without_data(&self) -> Option<u32> {
        let last = self.releases.last()?;
        let original = last.restores?;
        if last.restores_data() && last.outcome() == Some(Outcome::Succeeded) {
            return None;
        }

        let same = self
            .succeeded()
            .filter(|release| release.restores.unwrap_or(release.number) == original);
        same.map(|release| release.number).min()
    }

    /// For each volume, the first attempt to save it after the app left release `target`.
    pub(super) fn snapshots_after(&self, target: u32) -> BTreeMap<&VolumeName, &DataStep> {
        let mut later = self.releases.iter().filter(|release| release.number > target).peekable();
        let mut first_attempts = BTreeMap::new();

        // A release that's no longer kept may have changed the data.
        if later.peek().is_none_or(|next| next.number != target + 1) {
            return first_attempts;
        }

        // After a release that was rolled back, the app went on with `target`, perhaps for weeks.
        let mut back_since: Option<WallTime> = None;
        let mut is_at_target = true;
        for release in later {
            let ended = release.end.map(|(_, at)| at);
            if release.restores.is_some() {
                if release.restores == Some(target) && release.outcome() == Some(Outcome::Succeeded)
                {
                    is_at_target = true;
                    back_since = None;
                }
                continue;
            }

            let is_retry =
                back_since.is_some_and(|since| release.started < since.after(RETRY_WINDOW));
            if is_at_target && !is_retry {
                first_attempts.clear();
            }
            is_at_target &= release.outcome() == Some(Outcome::RolledBack);
            // A harmless attempt neither starts a series of retries, nor prolongs one.
            if release.may_damage_data_unnoticed() {
                back_since = ended;
            }

            // Steps wait for the snapshots, so a release with an unfinished one has changed no
            // data.
            let has_ended = |step: &DataStep| {
                matches!(step.progress, DataProgress::Done | DataProgress::Skipped(_))
            };
            for (name, step) in release.data.iter().filter(|(_, step)| has_ended(step)) {
                first_attempts.entry(name).or_insert(step);
            }
        }
        first_attempts
    }
}

impl Release {
    /// Whether a service's tasks of this revision are what the release wants.
    pub(in crate::state) fn keeps(&self, service: &Service, revision: RevisionNumber) -> bool {
        let wanted = self.step(&service.spec.name).map(|(_, step)| &step.member.spec.template);
        service.revisions.get(&revision).is_some_and(|revision| Some(&revision.template) == wanted)
    }

    /// Whether it may have changed data although it was rolled back. Only a service's own mounts
    /// are watched.
    fn may_damage_data_unnoticed(&self) -> bool {
        let stores = self.steps.iter().filter(|step| step.member.spec.template.writes_data());
        let has_several_stores = stores.count() > 1;

        self.steps.iter().filter(|step| step.is_applied || step.run.is_some()).any(|step| {
            let spec = &step.member.spec;
            let has_run = step.run.is_some() || !spec.template.pre_start.is_empty();
            has_run || has_several_stores || !spec.guards_mounts()
        })
    }

    fn will_restore(&self, volume: &VolumeName) -> bool {
        self.data.get(volume).is_some_and(|step| step.is_required)
    }
}
