//! Rollbacks that include data (ADR-050). The snapshots are copied while the app runs. Then the newer versions stop, the
//! volumes switch, and the steps of an ordinary rollback follow.

use crate::command::Rejection;
use crate::id::RevisionNumber;
use crate::objects::app::{App, DataProgress, DataStep, Outcome, Progress, Release, Step};
use crate::objects::service::Service;
use crate::spec::{Mount, VolumeName};
use crate::state::State;
use std::collections::BTreeMap;

impl State {
    /// Makes a rollback to release `target` restore the data that this had last.
    pub(super) fn include_data(
        &self,
        app: &App,
        target: u32,
        rollback: &mut Release,
    ) -> Result<(), Rejection> {
        for (name, saved) in app.snapshots_after(target) {
            let is_kept = saved.snapshot.is_some_and(|id| self.kept_copy(name, id).is_ok());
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

        if !rollback.lacks_restored_data() {
            return Err(Rejection::NotNow(format!(
                "no snapshot has the data of release {target}: see `warren volume history` for other copies, or leave \
                 out --with-data"
            )));
        }
        self.check_whole_tasks(rollback)?;

        // If this fails, the next release still has to know that they're only scaled down for a migration.
        for step in rollback.steps.iter_mut().filter(|step| step.is_converted) {
            step.progress = Progress::Stopped;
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
    pub(super) fn covers_mounts(&self, rollback: &Release, step: &Step) -> bool {
        let is_covered = |mount: &Mount| {
            let mut volumes =
                self.volumes().filter(|volume| mount.kind.may_be(&volume.name)).peekable();
            volumes.peek().is_some() && volumes.all(|volume| rollback.will_restore(&volume.name))
        };
        let mut written =
            step.member.spec.template.mounts.iter().filter(|mount| mount.holds_data());
        rollback.restores_data() && written.all(is_covered)
    }

    /// Whether a task of this revision must not start, because its app's data is returning to an older release.
    pub(crate) fn is_barred_by_rollback(
        &self,
        service: &Service,
        revision: RevisionNumber,
    ) -> bool {
        let Some(release) = self.last_release_of(service) else { return false };
        if release.end.is_some() || !release.restores_data() || release.keeps(service, revision) {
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
    /// For each volume, the first attempt to save it after the app left release `target`.
    pub(super) fn snapshots_after(&self, target: u32) -> BTreeMap<&VolumeName, &DataStep> {
        let mut later = self.releases.iter().filter(|release| release.number > target).peekable();
        let mut first_attempts = BTreeMap::new();

        // A release that's no longer kept may have changed the data.
        if later.peek().is_none_or(|next| next.number != target + 1) {
            return first_attempts;
        }

        // After a release that was rolled back, the app went on with `target`, perhaps for weeks.
        let mut is_at_target = true;
        for release in later {
            if release.restores.is_some() {
                is_at_target |= release.restores == Some(target)
                    && release.outcome() == Some(Outcome::Succeeded);
                continue;
            }

            if is_at_target {
                first_attempts.clear();
            }
            is_at_target &= release.outcome() == Some(Outcome::RolledBack);

            // Otherwise, it ended before it could change anything.
            let has_begun = |step: &DataStep| {
                matches!(step.progress, DataProgress::Done | DataProgress::Skipped(_))
            };
            for (name, step) in release.data.iter().filter(|(_, step)| has_begun(step)) {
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

    fn will_restore(&self, volume: &VolumeName) -> bool {
        self.data.get(volume).is_some_and(|step| step.is_required)
    }
}
