//! Applies the transitions of a release. Each uses what a user could do to the service by hand.

use crate::command::{Applied, Guard, Rejection};
use crate::objects::app::{AppEvent, Outcome, Progress, Release, Step, Transition};
use crate::objects::event::ServiceChange;
use crate::objects::run::RunChange;
use crate::objects::service::{Actor, Service};
use crate::rollout::Back;
use crate::spec::{AppName, ServiceName, ServiceSpec};
use crate::state::queue::{Update, merge_field};
use crate::state::sources::HoldScope;
use crate::state::{Now, State};
use std::sync::Arc;

impl State {
    pub(super) fn advance_release(
        &mut self,
        now: Now,
        name: &AppName,
        number: u32,
        guard: Guard,
        transition: Transition,
    ) -> Result<Applied, Rejection> {
        let stale = || Rejection::Stale(format!("release {number} of {name} has moved on"));
        let mut release = match self.app(name).ok().and_then(|app| app.active_release()) {
            Some(release) if release.number == number && release.seq == guard.expected => {
                Release::clone(release)
            }
            Some(_) | None => return Err(stale()),
        };

        match transition {
            Transition::CopyData => self.copy_data(now, name, &mut release),
            Transition::Step(index, progress) => {
                let mut step = release.steps.get(index).ok_or_else(stale)?.clone();
                match self.take_step(now, name, &release, &mut step, progress) {
                    Ok(()) => {
                        step.progress = progress;
                        step.since = now.at;
                    }
                    Err(error @ Rejection::Stale(_)) => return Err(error),
                    // A service that can't be reverted keeps its new spec, and the rollback goes
                    // on.
                    Err(error) if progress == Progress::Reverting => {
                        step.progress = Progress::Kept;
                        step.detail = error.to_string();
                    }
                    Err(error) => {
                        self.fail_release(now, name, &mut release, index, &error.to_string())
                    }
                }
                release.steps[index] = step;
            }
            Transition::Keep(index, why) => {
                let step = release.steps.get_mut(index).ok_or_else(stale)?;
                step.progress = Progress::Kept;
                step.detail = why;
            }
            Transition::Fail(index, why) => self.fail_release(now, name, &mut release, index, &why),
            Transition::FailSmokeTest(index, why) => {
                release.has_failed_smoke_test = true;
                self.fail_release(now, name, &mut release, index, &why);
            }
            Transition::NoteOutage(why) => release.outage = Some(why),
            Transition::End(outcome) => {
                if outcome == Outcome::Succeeded {
                    self.prune_services(now, name, &release)?;
                    self.clear_outage_alerts(name);
                }
                self.restart_probations(now, name);
                self.end_release(now, name, outcome);
                return Ok(Applied::Done);
            }
        }

        if release.failure.is_some() {
            self.restore_moved_ports(now, name, &release)?;
        }

        release.seq = guard.next;
        release.changed = now.at;
        if let Some(stored_release) = self.last_release_mut(name) {
            *stored_release = release;
        }
        Ok(Applied::Done)
    }

    /// Deletes the app's services that are no longer members.
    fn prune_services(
        &mut self,
        now: Now,
        app: &AppName,
        release: &Release,
    ) -> Result<(), Rejection> {
        for name in &release.removed {
            if let Some(service) = self.own_service(app, name) {
                self.delete_service(now, service.id, release.by.clone())?;
            }
        }
        Ok(())
    }

    pub(super) fn end_release(&mut self, now: Now, name: &AppName, outcome: Outcome) {
        let Some(release) = self.last_release_mut(name) else { return };
        release.end = Some((outcome, now.wall));
        let event = AppEvent::Ended(release.number, outcome);
        if outcome == Outcome::Succeeded {
            self.record_data_release(name);
        }

        self.record_app(now, name, Actor::warren(), event);
        self.notify_of_release(now, name, outcome);
        self.request_state_backup(now);
    }

    pub(in crate::state) fn last_release_mut(&mut self, name: &AppName) -> Option<&mut Release> {
        let app = Arc::make_mut(self.stored.apps.get_mut(name)?);
        app.releases.last_mut().map(Arc::make_mut)
    }

    /// Marks a release as failed because of the step at `index`. If it has failed before, the first
    /// reason stays.
    fn fail_release(
        &mut self,
        now: Now,
        name: &AppName,
        release: &mut Release,
        index: usize,
        why: &str,
    ) {
        let Some(step) = release.steps.get(index) else { return };
        let service = step.member.spec.name.clone();
        let event = AppEvent::Failed(release.number, format!("{service}: {why}"));

        // Keep the app's source from reapplying what is rolled back. Without an earlier success,
        // nothing is.
        if self.app(name).is_ok_and(|app| app.succeeded().next().is_some()) {
            let suspects = release
                .steps
                .iter()
                .filter(|other| is_suspect(other, step))
                .map(|suspect| (suspect.member.spec.name.clone(), HoldScope::of(suspect)));
            self.hold_services(name, suspects, why);
        }

        let mut why = why.to_owned();
        if let Some(stranded) = release.steps.iter().find(|step| self.is_stranded(step)) {
            why += &format!(
                "; {} stays stopped, because a job has changed its data: deploy a fix or, if the old image can use \
                 the data, run `warren app rollback {name} --accept older-image`",
                stranded.member.spec.name
            );
        }
        for pruned in &release.removed {
            if let Err(error) = self.restore_pruned(now, name, release, pruned) {
                why += &format!("; {pruned} was pruned, and can't be restored: {error}");
            }
        }

        release.failure.get_or_insert((service, why));
        self.record_app(now, name, Actor::warren(), event);
    }

    /// Recreates a service that a release has pruned before it failed its probation. Its volumes
    /// are still there.
    fn restore_pruned(
        &mut self,
        now: Now,
        app: &AppName,
        release: &Release,
        name: &ServiceName,
    ) -> Result<(), Rejection> {
        if self.own_service(app, name).is_some_and(|service| !service.deleting) {
            return Ok(());
        }
        let Some((_, step)) = self.app(app)?.succeeded().next().and_then(|old| old.step(name))
        else {
            return Ok(());
        };

        // A one-off command has done its work, and must not run again.
        let spec = step.member.spec.clone();
        if spec.is_one_off() {
            return Ok(());
        }

        let may_have_converted = |step: &Step| {
            let new_template = &step.member.spec.template;
            (step.before.is_none() || step.changes_image_of_data())
                && new_template.shares_data_with(&spec.template)
                && !new_template.has_image_of(&spec.template)
        };
        if release.steps.iter().any(may_have_converted) {
            return Err(Rejection::NotNow("a new image may have converted its data".to_owned()));
        }

        let update = Update { spec: spec.clone(), by: Actor::warren(), cause: String::new() };
        self.with_handover(now, app, &spec, |state| state.put_service(now, app, None, update))
    }

    /// The service with this name, if it belongs to `app`. Somebody may have replaced it with one
    /// of their own.
    pub(crate) fn own_service(&self, app: &AppName, name: &ServiceName) -> Option<Arc<Service>> {
        self.service_named(name).filter(|service| service.app.as_ref() == Some(app)).cloned()
    }

    /// Does what it takes for `step` to reach the progress `to`.
    fn take_step(
        &mut self,
        now: Now,
        app: &AppName,
        release: &Release,
        step: &mut Step,
        to: Progress,
    ) -> Result<(), Rejection> {
        let by = release.by.clone();

        // Like `docker compose up`, a release starts what was stopped, each service when it's its
        // turn. `Progress::Stopped` is something else: scaled down for a migration.
        let is_its_turn =
            matches!(to, Progress::Stopped | Progress::Updating) && release.failure.is_none();
        if is_its_turn
            && let Some(service) = self.own_service(app, &step.member.spec.name)
            && service.stopped
        {
            self.start_service(now, &service, &by)?;
        }

        let service = self.own_service(app, &step.member.spec.name);
        let cause = format!("release {} of {app}", release.number);

        match (to, service) {
            (Progress::Stopped | Progress::Updating | Progress::Running, _)
                if release.failure.is_some() =>
            {
                return Err(Rejection::Stale(format!("{cause} has failed")));
            }
            (Progress::Updating, _) => self.apply_member(now, app, release, step, cause)?,
            (Progress::Stopped, Some(service)) => {
                // `scale_service` refuses autoscaled services. The next spec, new or old, restores
                // the setting.
                self.service_mut(service.id)?.spec.autoscale = None;
                self.scale_service(now, service.id, None, 0, by)?;
                step.is_applied = true;
            }
            (Progress::Running, Some(service)) => {
                if service.runs.live().any(|run| run.cause.is_job()) {
                    return Err(Rejection::Stale("another run has started".to_owned()));
                }
                self.change_runs(now, service.id, RunChange::Start { by })?;
                let service = self.service(service.id);
                step.run = service.and_then(|service| Some(service.runs.kept.last()?.number));
            }
            (Progress::Reverting, Some(service)) if self.forbids_undoing(&service, step) => {
                return Err(Rejection::Stale("its data has changed".to_owned()));
            }
            (Progress::Reverting, Some(service)) if !service.deleting => {
                self.undo_step(now, app, &service, step, cause + " failed")?;
            }
            (
                Progress::Unchanged
                | Progress::Pending
                | Progress::Stopped
                | Progress::Running
                | Progress::Done
                | Progress::Reverting
                | Progress::Reverted
                | Progress::Kept,
                _,
            ) => {}
        }
        Ok(())
    }

    /// Gives a service the spec of its step.
    fn apply_member(
        &mut self,
        now: Now,
        app: &AppName,
        release: &Release,
        step: &mut Step,
        cause: String,
    ) -> Result<(), Rejection> {
        let service = self.own_service(app, &step.member.spec.name);
        let by = release.by.clone();

        let mut update = Update { spec: step.member.spec.clone(), by, cause };
        update.spec.update.once = step.once;

        // The data may have changed since the release began.
        let spec = &step.member.spec;
        let consent = &self.consent_for(release, step);
        consent.check(self.older_image(service.as_deref(), spec).into_iter().collect())?;

        self.with_handover(now, app, spec, |state| match service.as_deref() {
            Some(old) if release.restores.is_some() && has_accepted(old, &update.spec) => {
                state.revert_to(now, old, &update.spec, update.by, update.cause)
            }
            service => state.put_service(now, app, service, update),
        })?;
        self.prune_old_names(now, app, release, step)?;
        self.apply_consent(now, &spec.name, consent);
        self.waive_freezes(now, &spec.name, consent, &release.by);

        // A new round replaces the tasks although their template stays.
        if step.is_restart
            && let Some(old) = service.filter(|old| old.is_settled())
        {
            self.service_mut(old.id)?.round += 1;
            self.service_changed(now, old.id, release.by.clone(), ServiceChange::Restarted)?;
        }

        let service = self.service_named(&step.member.spec.name);
        step.revision = service.map(|service| service.current);
        step.rollout = service.and_then(|service| Some(service.rollout.as_ref()?.id));
        step.is_applied = true;
        Ok(())
    }

    /// Returns a service to what it was before the release, or deletes it if it's new.
    fn undo_step(
        &mut self,
        now: Now,
        app: &AppName,
        service: &Service,
        step: &Step,
        reason: String,
    ) -> Result<(), Rejection> {
        match &step.before {
            Some(before) => {
                let before = &with_later_changes(before, step, &service.spec);
                self.with_handover(now, app, before, |state| {
                    state.revert_to(now, service, before, Actor::warren(), reason)
                })?;
            }
            // A job that has run stays for its logs. It does nothing on its own.
            None if step.run.is_some() && service.spec.job.schedule.is_none() => {}
            None => {
                self.delete_service(now, service.id, Actor::warren())?;
            }
        }
        Ok(())
    }

    /// Creates or updates a service of an app.
    fn put_service(
        &mut self,
        now: Now,
        app: &AppName,
        service: Option<&Service>,
        update: Update,
    ) -> Result<(), Rejection> {
        let Some(service) = service else {
            let created = self.create_service(now, update.spec, update.by)?.service();
            if let Some((id, _)) = created {
                self.service_mut(id)?.app = Some(app.clone());
            }
            return Ok(());
        };
        if let Some(why) = service.refuses_update(&update.spec) {
            return Err(Rejection::Stale(why.to_owned()));
        }

        // A rollout keeps the checks that it began with, so overruling them takes a new one.
        let is_overruled =
            update.spec.update.once.is_some() && service.stable != Some(service.current);
        // Retry a failure even with the same template: the fix may be in another service, or in a
        // setting.
        let has_failed =
            service.rollout.as_ref().is_some_and(|rollout| rollout.is_paused_by_failure());
        let has_never_deployed = service.stable.is_none() && service.rollout.is_none();
        let is_retry = is_overruled || has_failed || has_never_deployed;
        if is_retry && service.spec.template == update.spec.template {
            self.check_update(&service.spec, &update.spec)?;
            return self.roll_out(now, service.id, update, None).map(drop);
        }

        let Update { spec, by, cause } = update;
        self.update_service(now, service.id, service.generation, spec, by, cause).map(drop)
    }

    /// Gives a service the settings of `old_spec` at once, and rolls back to its template.
    fn revert_to(
        &mut self,
        now: Now,
        service: &Service,
        old_spec: &ServiceSpec,
        by: Actor,
        reason: String,
    ) -> Result<(), Rejection> {
        let id = service.id;
        self.check_ports(old_spec)?;
        let Some(old_revision) =
            service.revisions.values().find(|revision| revision.template == old_spec.template)
        else {
            return Err(Rejection::NotNow("its previous version is no longer kept".to_owned()));
        };

        let interim_spec =
            ServiceSpec { template: service.spec.template.clone(), ..old_spec.clone() };
        if interim_spec != service.spec {
            self.set_spec(now, id, interim_spec)?;
            self.service_changed(now, id, by.clone(), ServiceChange::Updated(old_revision.number))?;
        }

        // On probation, reverse the existing rollout instead of starting another: it keeps watching
        // the mounts until the new tasks have exited.
        if service.may_revoke_to(&old_spec.template) {
            self.revoke_acceptance(now, id)?;
        }
        if old_revision.number != service.current {
            let to = Some(old_revision.number);
            self.rollback_service(now, id, to, Back::Immediate, by, reason)?;
        }
        Ok(())
    }
}

/// The spec to return to when `step` is undone. It keeps what users have scaled or set by hand
/// since the step, which shows in the `current` spec.
fn with_later_changes(before: &ServiceSpec, step: &Step, current: &ServiceSpec) -> ServiceSpec {
    if step.revision.is_none() {
        return before.clone();
    }

    let released = &step.member.spec;
    let merged = ServiceSpec {
        mode: merge_field(&current.mode, &released.mode, &before.mode),
        autoscale: merge_field(&current.autoscale, &released.autoscale, &before.autoscale),
        restart: merge_field(&current.restart, &released.restart, &before.restart),
        update: merge_field(&current.update, &released.update, &before.update),
        labels: merge_field(&current.labels, &released.labels, &before.labels),
        ..before.clone()
    };
    let is_valid = merged.check_strategy().is_ok() && merged.clone().checked().is_ok();
    if is_valid { merged } else { before.clone() }
}

/// Whether a service has accepted the template of `spec` before, so that it can roll back to it.
fn has_accepted(service: &Service, spec: &ServiceSpec) -> bool {
    let mut accepted = service.accepted.iter().filter_map(|number| service.revisions.get(number));
    !service.deleting && accepted.any(|old| old.template == spec.template)
}

/// Whether `step` may have caused the failure of `failed`. If the failed service got a new
/// template, that's to blame. Otherwise any service whose spec has changed may be.
fn is_suspect(step: &Step, failed: &Step) -> bool {
    if failed.changes_template() {
        step.member.spec.name == failed.member.spec.name
    } else {
        step.progress != Progress::Unchanged && step.before.as_ref() != Some(&step.member.spec)
    }
}
