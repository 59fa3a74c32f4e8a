//! Keeps an older image away from data that a newer one has changed, and migrations from being interrupted (ADR-042).

use super::{Now, State};
use crate::command::Rejection;
use crate::id::{RevisionNumber, ServiceId};
use crate::objects::app::{Progress, Release, Step};
use crate::objects::service::{Actor, Service};
use crate::objects::task::Task;
use crate::rollout::{DataRisk, Kind, Mounts, Phase, Undo};
use crate::spec::{AppName, Mode, OnChangedData, ServiceSpec, Template};

/// Words in the names of environment variables that suggest a database, which may be outside the cluster.
const DATABASE_WORDS: [&str; 9] =
    ["DATABASE", "DATASOURCE", "DB", "MARIADB", "MONGO", "MONGODB", "MYSQL", "PGHOST", "POSTGRES"];

impl State {
    /// Whether a new image has started that may be converting data, and none of its tasks has passed yet.
    #[must_use]
    pub fn may_be_migrating(&self, service: &Service) -> bool {
        let Some(rollout) = &service.rollout else { return false };
        let is_starting =
            matches!(rollout.phase, Phase::Updating | Phase::Scaling | Phase::Promoting)
                && rollout.smoke_summary.is_none();
        let is_running = || {
            self.tasks_of(service.id).any(|task| {
                task.revision == rollout.to
                    && task.is_routable()
                    && !rollout.failed_slots.contains_key(&task.slot)
            })
        };
        rollout.data.exists() && is_starting && is_running()
    }

    /// The data at stake in a rollout to `revision`, if any. Call this before the rollout that it replaces has ended.
    pub(super) fn data_risk(
        &self,
        id: ServiceId,
        kind: Kind,
        revision: RevisionNumber,
    ) -> Option<DataRisk> {
        let service = self.service(id)?;
        let new = &service.revisions.get(&revision)?.template;
        let old = service.stable_template()?;
        if old.has_image_of(new) {
            return None;
        }

        // Exempt only rollbacks to an older revision. One can also lead forward, to a version that has failed before.
        if kind == Kind::Rollback && Some(revision) < service.stable {
            return None;
        }

        let spec = ServiceSpec { template: new.clone(), ..service.spec.clone() };
        let mounts = if (service.has_changed_mounts() || self.is_converted_by_job(service))
            && spec.update.on_changed_data != OnChangedData::Rollback
        {
            Mounts::Changed
        } else if spec.guards_mounts() && old.shares_data_with(new) {
            Mounts::Watched
        } else {
            Mounts::Unguarded
        };

        let has_unwatched_mounts = mounts == Mounts::Unguarded && old.shares_data_with(new);
        let is_restorable = mounts == Mounts::Watched && spec.restores_mounts();
        Some(DataRisk {
            mounts,
            restore_failures: 0,
            undo: if is_restorable { Undo::Wanted } else { Undo::Off },
            is_elsewhere: has_unwatched_mounts || self.may_use_database(service, new),
        })
    }

    /// Many compose files have no `depends_on`, so any other image of the app that stores data counts.
    fn may_use_database(&self, service: &Service, template: &Template) -> bool {
        let mut siblings = service.app.iter().flat_map(|app| self.services_of(app));
        let has_store = siblings.any(|sibling| {
            let other = &sibling.spec.template;
            sibling.id != service.id && other.writes_data() && !other.has_image_of(template)
        });

        has_store || names_database(template)
    }

    pub(super) fn note_changed_mounts(&mut self, id: ServiceId) {
        self.edit_rollout(id, |rollout| {
            if rollout.data.mounts == Mounts::Watched {
                rollout.data.mounts = Mounts::Changed;
            }
        });
    }

    /// Handles the end of a task in the same entry that frees its slot, so that no plan can see one without the other.
    /// Unless its node vouches for the mounts, they count as changed.
    pub(super) fn check_mounts_after(&mut self, task: &Task) {
        let is_watched =
            self.service(task.service).is_some_and(|service| service.watches_mounts(task.revision));
        let is_unchanged = task.end.as_ref().is_some_and(|end| end.mounts_unchanged);

        if is_watched && !task.slot.is_run() && !is_unchanged {
            self.note_changed_mounts(task.service);
            // A rollback that was planned without knowing this is stale.
            self.edit_rollout(task.service, |rollout| rollout.seq += 1);
        }
        if task.slot.is_run() && !is_unchanged {
            self.note_conversion_by_job(task.service);
        }
    }

    /// Marks the services that were stopped for a release's job, and share the mounts that it has changed.
    fn note_conversion_by_job(&mut self, id: ServiceId) {
        let Some(job) = self.service(id).cloned() else { return };
        let Some(release) = job.app.as_ref().and_then(|app| self.last_release_mut(app)) else {
            return;
        };
        let is_running = release
            .step(&job.spec.name)
            .is_some_and(|(_, step)| step.progress == Progress::Running);
        if release.end.is_some() || !is_running {
            return;
        }

        for step in &mut release.steps {
            let spec = &step.member.spec;
            step.is_converted |= step.progress == Progress::Stopped
                && step.changes_image_of_data()
                && spec.guards_mounts()
                && spec.template.shares_data_with(&job.spec.template);
        }
    }

    /// Whether a job has converted the mounts for an image that the service hasn't accepted yet.
    pub(super) fn is_converted_by_job(&self, service: &Service) -> bool {
        let release = self
            .last_release_of(service)
            .filter(|release| release.restores.is_none() || release.lacks_restored_data());
        let step = release.and_then(|release| release.step(&service.spec.name));
        step.is_some_and(|(_, step)| step.is_stranded())
    }

    /// Lets a rollback start the old image on whatever the mounts contain, if a person has asked for it.
    pub(super) fn release_mounts(&mut self, now: Now, id: ServiceId, by: &Actor) {
        let Some(rollout) = self.service(id).and_then(|service| service.rollout.clone()) else {
            return;
        };
        if !by.is_person() || !rollout.phase.is_back() || rollout.data.mounts == Mounts::Unguarded {
            return;
        }

        // The old image is about to get its own data back.
        if rollout.data.can_undo() {
            return;
        }

        self.edit_rollout(id, |rollout| {
            rollout.data.mounts = Mounts::Unguarded;
            rollout.data.undo = Undo::Off;
            rollout.seq += 1;
        });
        self.enter_phase(now, id, Phase::RollingBack);
    }

    /// Refuses a release that would put an old image back on changed data. Only a rollback may, which asks first.
    pub(super) fn check_downgrades(
        &self,
        app: &AppName,
        release: &Release,
    ) -> Result<(), Rejection> {
        for Step { member, is_converted, .. } in &release.steps {
            if let Some(service) = self.service_named(&member.spec.name) {
                if *is_converted {
                    service.check_not_stable_image(&member.spec, Some(app))?;
                }

                service.check_downgrade(&member.spec, Some(app))?;
            }
        }
        Ok(())
    }

    /// Refuses a commit that would interrupt a migration or a restore. Its source tries again at the next poll.
    pub(super) fn check_interruptions(&self, release: &Release) -> Result<(), Rejection> {
        let services =
            release.steps.iter().filter_map(|step| self.service_named(&step.member.spec.name));
        let mut current = services.filter_map(|service| self.last_release_of(service));
        if current.any(|last| last.end.is_none() && last.restores_data()) {
            return Err(Rejection::NotNow(
                "the app's data is being rolled back, so this commit waits".to_owned(),
            ));
        }

        for step in release.steps.iter().filter(|step| step.progress != Progress::Unchanged) {
            let ServiceSpec { name, template, .. } = &step.member.spec;
            let Some(service) = self.service_named(name) else { continue };
            if service.spec.template != *template && self.may_be_migrating(service) {
                return Err(Rejection::NotNow(format!(
                    "{name} may be migrating its data, so this commit waits: see `warren rollout status {name}`"
                )));
            }
        }
        Ok(())
    }
}

impl Service {
    /// Whether nodes have to watch the mounts of this revision's tasks. It includes those of superseded rollouts.
    #[must_use]
    pub fn watches_mounts(&self, revision: RevisionNumber) -> bool {
        self.rollout.as_ref().is_some_and(|rollout| {
            rollout.data.mounts == Mounts::Watched
                && !rollout.is_final()
                && rollout.from != Some(revision)
        })
    }

    /// Whether an image that hasn't been accepted has changed the mounts.
    pub(crate) fn has_changed_mounts(&self) -> bool {
        self.rollout.as_ref().is_some_and(|rollout| {
            rollout.data.mounts == Mounts::Changed && !rollout.phase.is_accepted()
        })
    }

    /// Whether undoing a step of a release could give changed data to an older image. Mounts aren't watched after a
    /// probation, so from then on they count as changed.
    pub(crate) fn forbids_undoing(&self, step: &Step) -> bool {
        let Some(before) = step.before.as_ref().map(|before| &before.template) else {
            return false;
        };
        let is_newer =
            |stable: &Template| !stable.has_image_of(before) && stable.shares_data_with(before);
        let has_accepted = self.spec.guards_mounts()
            && self.stable_template().is_some_and(is_newer)
            && !self.may_revoke_to(before);
        self.spec.mode != Mode::Job && (has_accepted || self.has_changed_mounts())
    }

    /// Whether the service is on probation after an update from `old`, and hasn't changed any guarded mounts.
    pub(super) fn may_revoke_to(&self, old: &Template) -> bool {
        let Some(rollout) = self.on_probation() else { return false };
        let from = rollout.from.and_then(|from| self.revisions.get(&from));
        rollout.data.mounts != Mounts::Changed && from.is_some_and(|from| from.template == *old)
    }

    /// Refuses an update back to the stable image while the mounts are changed. `app` is set in a release.
    pub(super) fn check_downgrade(
        &self,
        new: &ServiceSpec,
        app: Option<&AppName>,
    ) -> Result<(), Rejection> {
        if self.has_changed_mounts() { self.check_not_stable_image(new, app) } else { Ok(()) }
    }

    fn check_not_stable_image(
        &self,
        new: &ServiceSpec,
        app: Option<&AppName>,
    ) -> Result<(), Rejection> {
        let is_old =
            self.stable_template().is_some_and(|stable| stable.has_image_of(&new.template));
        if !is_old {
            return Ok(());
        }

        let rollback = match app {
            Some(app) => format!("warren app rollback {app}"),
            None => format!("warren service rollback {}", self.spec.name),
        };
        Err(Rejection::NotNow(format!(
            "a newer image may have converted the data of {}. If {} can use that data, run `{rollback}`",
            new.name, new.template.image
        )))
    }

    fn stable_template(&self) -> Option<&Template> {
        Some(&self.revisions.get(&self.stable?)?.template)
    }
}

/// Whether the name of an environment variable suggests a database.
pub(super) fn names_database(template: &Template) -> bool {
    let mut words = template.env.keys().flat_map(|name| name.split('_'));
    words.any(|word| DATABASE_WORDS.iter().any(|known| word.eq_ignore_ascii_case(known)))
}
