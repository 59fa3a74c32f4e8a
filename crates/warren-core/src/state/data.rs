//! Follows what the new image of a rollout does to its data, so that Warren's own rollbacks don't
//! harm that (ADR-042).

use super::{Now, State};
use crate::id::{RevisionNumber, ServiceId};
use crate::objects::app::{Progress, Release, Step};
use crate::objects::run::Cause;
use crate::objects::service::Service;
use crate::objects::task::Task;
use crate::rollout::{DataRisk, Kind, Mounts, Phase, Rollout, Undo};
use crate::spec::{Mode, OnChangedData, ServiceSpec, Template};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Words in the names of environment variables that suggest a database, which may be outside the
/// cluster.
const DATABASE_WORDS: [&str; 9] =
    ["DATABASE", "DATASOURCE", "DB", "MARIADB", "MONGO", "MONGODB", "MYSQL", "PGHOST", "POSTGRES"];

impl State {
    /// Whether a new image has started that may be converting data, and none of its tasks has
    /// passed yet.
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

    /// The service whose migration would be interrupted if the tasks of `service` stopped: itself,
    /// or a sibling that may use it as its database.
    pub(crate) fn migration_using<'s>(&'s self, service: &'s Service) -> Option<&'s Service> {
        if self.may_be_migrating(service) {
            return Some(service);
        }

        let mut clients = self.possible_clients(service).into_iter();
        clients.find(|client| self.may_be_migrating(client)).or_else(|| self.run_using(service))
    }

    /// A sibling of `service` that's running a migration, and may use it as its database.
    pub(crate) fn run_using<'s>(&'s self, service: &'s Service) -> Option<&'s Service> {
        // A run may only be waiting for a database that has never worked.
        service.stable?;
        self.possible_clients(service).into_iter().find(|client| self.has_migration_run(client))
    }

    /// The services that may keep their data in `service`.
    fn possible_clients<'s>(&'s self, service: &'s Service) -> Vec<&'s Service> {
        let step = self.last_release_of(service).and_then(|last| last.step(&service.spec.name));
        let mut clients = self.app_services(service);
        clients.retain(|sibling| {
            let is_dependency =
                step.is_some_and(|(_, step)| step.member.depends_on(&sibling.spec.name));
            !is_dependency && service.may_be_store_of(&sibling.spec.template)
        });
        clients
    }

    /// Whether a service is running a `pre_start` step, or a job for a release. Both usually
    /// migrate something.
    pub(crate) fn has_migration_run(&self, service: &Service) -> bool {
        let app = service.app.as_ref().and_then(|name| self.app(name).ok());
        let is_of_release = |number| {
            let mut releases = app.iter().flat_map(|app| &app.releases);
            releases.any(|release| {
                release.step(&service.spec.name).is_some_and(|(_, step)| step.run == Some(number))
            })
        };

        // Each retry of a job has the next number.
        service.runs.live().filter(|run| run.task.is_some()).any(|run| {
            matches!(run.cause, Cause::PreStart { .. })
                || is_of_release(run.number.saturating_sub(run.retry))
        })
    }

    /// The data at stake in a rollout to `revision`, if any. Call this before the rollout that it
    /// replaces has ended.
    pub(super) fn data_risk(
        &self,
        id: ServiceId,
        kind: Kind,
        revision: RevisionNumber,
    ) -> Option<DataRisk> {
        let service = self.service(id)?;
        let new = &service.revisions.get(&revision)?.template;
        let old = service.stable_template()?;

        // The rollout that this one replaces may leave the stable data changed, and a rollback
        // would return to that.
        let is_converted =
            service.has_changed_mounts() || self.newer_writer(&service.spec.name, old).is_some();
        let shares_data = old.shares_data_with(new);
        let inherits_risk =
            !shares_data && (is_converted || !self.watched_revisions(id).is_empty());

        // Exempt only rollbacks to an older image. One can also go forward: to a version that has
        // failed before, or from a downgrade.
        let is_back = kind == Kind::Rollback
            && Some(revision) < service.stable
            && (service.spec.mode == Mode::Job
                || self.is_earlier_writer(&service.spec.name, new, old));
        if (old.has_image_of(new) || is_back) && !inherits_risk {
            return None;
        }

        let spec = ServiceSpec { template: new.clone(), ..service.spec.clone() };
        let mounts = if is_converted && spec.update.on_changed_data != OnChangedData::Rollback {
            Mounts::Changed
        } else if spec.guards_mounts() && (shares_data || inherits_risk) {
            Mounts::Watched
        } else {
            Mounts::Unguarded
        };

        let has_unwatched_mounts = mounts == Mounts::Unguarded && shares_data;
        let is_elsewhere = has_unwatched_mounts || self.may_use_database(service, new);

        let is_optional = spec.update.on_changed_data == OnChangedData::Auto;
        let is_restorable = mounts == Mounts::Watched && self.can_restore(service, &spec);
        Some(DataRisk {
            mounts,
            snapshot_failures: 0,
            restore_failures: 0,
            undo: if is_restorable { Undo::Wanted } else { Undo::Off },
            is_undo_optional: is_restorable && is_optional,
            is_elsewhere,
        })
    }

    /// Whether a service would get its data back if its update to `spec` failed before it served.
    #[must_use]
    pub fn would_restore(&self, spec: &ServiceSpec) -> bool {
        let Some(service) = self.service_named(&spec.name) else { return false };
        let is_asked_for = spec.update.on_changed_data == OnChangedData::Restore;
        self.can_restore(service, spec) && (service.serves_pages() || is_asked_for)
    }

    /// The same, as far as that's known before the old task's smoke test.
    fn can_restore(&self, service: &Service, spec: &ServiceSpec) -> bool {
        let new = &spec.template;
        let is_safe_unasked = || {
            !self.may_use_database(service, new)
                && !self.writes_to_external(service, new)
                && self.is_small_enough_to_save(new)
        };

        service.stable_template().is_some_and(|old| old.shares_data_with(new))
            && spec.restores_mounts()
            && self.peers_of(service).is_empty()
            && self.has_volumes_to_itself(service)
            && !self.bypasses_traffic_view(service, new)
            && (spec.update.on_changed_data == OnChangedData::Restore || is_safe_unasked())
    }

    /// Many compose files have no `depends_on`, so any other image of the app that stores data
    /// counts. One that depends on the service doesn't, like a web server with its certificates.
    fn may_use_database(&self, service: &Service, template: &Template) -> bool {
        let release = self.last_release_of(service);
        let is_dependent = |sibling: &Service| {
            let step = release.and_then(|release| release.step(&sibling.spec.name));
            step.is_some_and(|(_, step)| step.member.depends_on(&service.spec.name))
        };
        let mut siblings = service.app.iter().flat_map(|app| self.services_of(app));
        let has_store = siblings.any(|sibling| {
            sibling.id != service.id && sibling.may_be_store_of(template) && !is_dependent(sibling)
        });

        has_store || names_database(template)
    }

    /// Handles a node's report that the watched mounts have changed. It doesn't say which task has
    /// done that.
    pub(super) fn note_changed_mounts(&mut self, id: ServiceId, rollout: &Rollout) {
        let mut revisions = self.watched_revisions(id);
        if revisions.is_empty() {
            revisions.insert(rollout.to);
        }

        for revision in revisions {
            self.note_write(id, revision);
        }
    }

    /// The revisions with live tasks whose mounts are being watched.
    pub(crate) fn watched_revisions(&self, id: ServiceId) -> BTreeSet<RevisionNumber> {
        let Some(service) = self.service(id) else { return BTreeSet::new() };
        let live = self.tasks_of(id).filter(|task| task.is_live());
        live.map(|task| task.revision).filter(|number| service.watches_mounts(*number)).collect()
    }

    fn note_write(&mut self, id: ServiceId, revision: RevisionNumber) {
        self.record_revision(id, revision);
        self.edit_rollout(id, |rollout| {
            if rollout.data.mounts == Mounts::Watched {
                rollout.data.mounts = Mounts::Changed;
            }
        });
    }

    /// Handles the end of a task in the same entry that frees its slot, so that no plan can see one
    /// without the other. Unless its node vouches for the mounts, they count as changed.
    pub(super) fn check_mounts_after(&mut self, task: &Task) {
        let is_watched =
            self.service(task.service).is_some_and(|service| service.watches_mounts(task.revision));
        let is_unchanged = task.end.as_ref().is_some_and(|end| end.mounts_unchanged);

        if is_watched && !task.slot.is_run() && !is_unchanged {
            self.note_write(task.service, task.revision);
            // A rollback that was planned without knowing this is stale.
            self.edit_rollout(task.service, |rollout| rollout.seq += 1);
        }
        if !task.slot.is_run() && !task.end.as_ref().is_some_and(|end| end.was_isolated) {
            self.note_exposure(task);
        }
        if task.slot.is_run() && !is_unchanged {
            self.note_conversion_by_job(task);
        }
    }

    /// Records the new images of the services that were stopped for a release's job, and share the
    /// mounts that it has changed. The job has converted the data for them.
    fn note_conversion_by_job(&mut self, task: &Task) {
        let Some(job) = self.service(task.service).cloned() else { return };
        let Some(template) = job.template_of(task) else { return };
        let Some(app) = job.app.as_ref().and_then(|name| self.app(name).ok()) else { return };

        // A later release may have superseded the one that started the job.
        let has_started_it = |release: &&Arc<Release>| {
            release.step(&job.spec.name).is_some_and(|(_, step)| {
                step.progress == Progress::Running
                    && step.member.spec.template.has_image_of(&template)
            })
        };
        let Some(release) = app.releases.iter().rfind(has_started_it).cloned() else { return };

        for step in release.steps.iter().filter(|step| step.progress == Progress::Stopped) {
            let spec = &step.member.spec;
            if spec.guards_mounts() && spec.template.shares_data_with(&template) {
                self.record_writer(&spec.name, &spec.template);
            }
        }
    }

    /// Whether the service of a step still has its old image, which must not start again after what
    /// a job has done to its data.
    pub(crate) fn is_stranded(&self, step: &Step) -> bool {
        let Some(service) = self.service_named(&step.member.spec.name) else { return false };
        matches!(step.progress, Progress::Pending | Progress::Stopped)
            && !service.has_changed_mounts()
            && self.newer_writer(&service.spec.name, &service.spec.template).is_some()
    }

    /// Whether Warren must not undo a step of a release, because that could give changed data to an
    /// older image.
    pub(crate) fn forbids_undoing(&self, service: &Service, step: &Step) -> bool {
        let Some(before) = &step.before else { return false };
        let is_older = service.spec.guards_mounts()
            && !service.may_revoke_to(&before.template)
            && self.older_image(Some(service), before).is_some();
        service.spec.mode != Mode::Job && (is_older || service.has_changed_mounts())
    }

    /// Lets a rollback start the old image on whatever the mounts contain. Returns whether they
    /// were guarded.
    pub(super) fn release_mounts(&mut self, now: Now, id: ServiceId) -> bool {
        let Some(rollout) = self.service(id).and_then(|service| service.rollout.clone()) else {
            return false;
        };
        if !rollout.phase.is_back() || rollout.data.mounts == Mounts::Unguarded {
            return false;
        }

        // The old image is about to get its own data back.
        if rollout.data.can_undo() {
            return false;
        }

        self.edit_rollout(id, |rollout| {
            rollout.data.mounts = Mounts::Unguarded;
            rollout.data.undo = Undo::Off;
            rollout.seq += 1;
        });
        self.enter_phase(now, id, Phase::RollingBack);
        true
    }
}

impl Service {
    /// Whether nodes have to watch the mounts of this revision's tasks. It includes those of
    /// superseded rollouts.
    #[must_use]
    pub fn watches_mounts(&self, revision: RevisionNumber) -> bool {
        self.rollout.as_ref().is_some_and(|rollout| {
            rollout.data.mounts == Mounts::Watched
                && !rollout.is_final()
                && rollout.from != Some(revision)
        })
    }

    /// Whether nodes have to scan this revision's tasks. After a change of the mounts, they still
    /// have to tell whether a task is at work, and whether it has connections.
    #[must_use]
    pub fn needs_scans(&self, revision: RevisionNumber) -> bool {
        let is_unsettled = self.rollout.as_ref().is_some_and(|rollout| {
            rollout.to == revision && (rollout.smoke_summary.is_none() || rollout.data.can_undo())
        });
        self.watches_mounts(revision) || (self.has_changed_mounts() && is_unsettled)
    }

    /// Whether an image that hasn't been accepted has changed the mounts.
    pub(crate) fn has_changed_mounts(&self) -> bool {
        self.rollout.as_ref().is_some_and(|rollout| {
            rollout.data.mounts == Mounts::Changed && !rollout.phase.is_accepted()
        })
    }

    /// Whether the service is on probation after an update from `old`, and hasn't changed any
    /// guarded mounts.
    pub(super) fn may_revoke_to(&self, old: &Template) -> bool {
        let Some(rollout) = self.on_probation() else { return false };
        let from = rollout.from.and_then(|from| self.revisions.get(&from));
        rollout.data.mounts != Mounts::Changed && from.is_some_and(|from| from.template == *old)
    }

    /// Whether it stores data, and runs another image than `client`.
    fn may_be_store_of(&self, client: &Template) -> bool {
        self.spec.template.writes_data() && !self.spec.template.has_image_of(client)
    }

    pub(super) fn stable_template(&self) -> Option<&Template> {
        Some(&self.revisions.get(&self.stable?)?.template)
    }
}

/// Whether the environment suggests a database other than a file of the service's own.
pub(super) fn names_database(template: &Template) -> bool {
    let mut has_setting = false;
    let mut has_file = false;
    for (name, value) in &template.env {
        let has_word = |known: &str| name.split('_').any(|word| word.eq_ignore_ascii_case(known));
        if !DATABASE_WORDS.into_iter().any(has_word) {
            continue;
        }

        let value = value.to_ascii_lowercase();
        let is_file = value.contains("sqlite")
            || value.starts_with("file:")
            || value
                .rsplit_once('.')
                .is_some_and(|(path, kind)| path.contains('/') && kind == "db");
        let is_server = value.contains("://") || has_word("HOST") || has_word("PGHOST");
        if is_server && !is_file {
            return true;
        }
        has_setting = true;
        has_file |= is_file;
    }
    has_setting && !has_file
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sqlite_is_no_database_elsewhere() {
        for (settings, is_elsewhere) in [
            ("DATABASE_URL=postgres://db/shop", true),
            ("DB_NAME=shop", true),
            ("DB_TYPE=sqlite3 DB_HOST=db", true),
            ("DATABASE_URL=sqlite:////data/shop", false),
            ("DATABASE=/data/shop.db", false),
            ("GITEA__database__DB_TYPE=sqlite3 GITEA__database__NAME=gitea", false),
        ] {
            let mut template = Template::new("shop:1".parse().unwrap());
            for (name, value) in settings.split(' ').filter_map(|pair| pair.split_once('=')) {
                template.env.insert(name.parse().unwrap(), value.to_owned());
            }
            assert_eq!(names_database(&template), is_elsewhere, "{settings}");
        }
    }
}
