//! Rolls back a failed release, dependents first. A member keeps its new spec if going back could
//! harm data.

use super::ReleasePlanner;
use crate::objects::app::{Outcome, Progress, Step, Transition};
use crate::objects::service::Service;
use crate::plan::afterwards;
use crate::plan::task_view::TaskView;
use crate::rollout::{Pause, Phase};
use crate::spec::{FailureAction, Mode, OnChangedData, ServiceName};

const STOPPED_WITH_CHANGES: &str = "it's stopped, and may have converted its data; deploy a fix, or roll back if the old image can use that data";
const OLD_VERSION_FAILS: &str = "its old version no longer works, perhaps because of a migration";

impl ReleasePlanner<'_, '_> {
    /// Returns the changed members to their old specs, after the member named `failed` has failed.
    pub(super) fn roll_back(&mut self, failed: &ServiceName) -> Vec<Transition> {
        let steps = &self.release.steps;
        let failed_step = self.release.step(failed).map(|(_, step)| step);
        if !self.may_roll_back(failed_step) {
            return vec![Transition::End(Outcome::Failed)];
        }

        // Whether each step, or anything that depends on it, still has to go back. Dependents come
        // later in `steps`.
        let mut is_busy = vec![false; steps.len()];
        let mut transitions = Vec::new();
        for (index, step) in steps.iter().enumerate().rev() {
            let name = &step.member.spec.name;
            let goes_first = |other: &Step| {
                other.member.depends_on(name) || other.member.is_peer_of(&step.member)
            };
            let is_blocked =
                steps.iter().zip(&is_busy).any(|(other, busy)| *busy && goes_first(other));
            let must_revert =
                step.is_applied && !matches!(step.progress, Progress::Reverted | Progress::Kept);
            is_busy[index] = is_blocked || must_revert;

            if !must_revert {
                continue;
            }
            if is_blocked {
                self.wait(step, "waiting for the rollback of its dependents and peers".to_owned());
            } else if let Some(transition) = self.revert(index, failed_step) {
                transitions.push(transition);
            }
        }

        if is_busy.contains(&true) {
            return self.delay_restarts(transitions);
        }

        let is_partial = steps.iter().any(|step| step.progress == Progress::Kept);
        let outcome = if is_partial { Outcome::PartlyRolledBack } else { Outcome::RolledBack };
        afterwards::end_release(self.planner, self.app, self.release, outcome)
    }

    /// Keeps a service that was stopped for a job down while a new image is leaving the data that
    /// they share. Its held requests would write there at once, and the node can't tell that from a
    /// conversion by the new image.
    fn delay_restarts(&mut self, planned: Vec<Transition>) -> Vec<Transition> {
        let mut transitions = Vec::new();
        for transition in &planned {
            if let Transition::Step(index, Progress::Reverting) = *transition
                && let step = &self.release.steps[index]
                && step.progress == Progress::Stopped
                && let Some(name) = self.leaving_writer(step, &planned)
            {
                self.wait(step, format!("waiting until the new image of {name} has stopped"));
            } else {
                transitions.push(transition.clone());
            }
        }
        transitions
    }

    /// A sibling that's going back, and whose new tasks are still watched on the data of `step`.
    fn leaving_writer(&self, step: &Step, planned: &[Transition]) -> Option<ServiceName> {
        for (index, other) in self.release.steps.iter().enumerate() {
            let is_leaving = other.progress == Progress::Reverting
                || planned.contains(&Transition::Step(index, Progress::Reverting));
            let shares_data =
                other.member.spec.template.shares_data_with(&step.member.spec.template);
            let is_watched = self.service(other).is_some_and(|service| {
                !self.planner.state.watched_revisions(service.id).is_empty()
            });

            if is_leaving && shares_data && is_watched && other.progress != Progress::Stopped {
                return Some(other.member.spec.name.clone());
            }
        }
        None
    }

    /// Whether the release is undone, rather than left as it is.
    fn may_roll_back(&self, failed: Option<&Step>) -> bool {
        // Either it has changed no service yet, or the newer images would migrate the restored data
        // again.
        if self.release.restores_data() {
            return false;
        }

        let has_good_release = self.app.succeeded().next().is_some();
        let job_pauses = failed.is_some_and(|step| {
            step.run.is_some() && step.member.spec.update.failure_action == FailureAction::Pause
        });
        let is_stranded = |step: &Step| self.planner.state.is_stranded(step);
        has_good_release && !job_pauses && !self.release.steps.iter().any(is_stranded)
    }

    /// Starts or follows the rollback of one member.
    fn revert(&mut self, index: usize, failed: Option<&Step>) -> Option<Transition> {
        let step = &self.release.steps[index];
        let Some(service) = self.service(step).filter(|service| !service.deleting) else {
            return Some(Transition::Step(index, Progress::Reverted));
        };
        if let Some(name) = self.restoring_service() {
            return self
                .wait(step, format!("waiting until {name} has started, or has its data back"));
        }

        if step.progress == Progress::Reverting {
            return Self::check_revert(index, step, &service);
        }

        if let Some(name) = self.converting_job(step) {
            let why =
                format!("waiting until {name} has finished, because it may be converting its data");
            return self.wait(step, why);
        }
        if let Some(why) = self.reason_to_keep(step, &service, failed) {
            return Some(Transition::Keep(index, why));
        }
        if let Some(name) = self.migration_in_the_way(step, &service) {
            let why = format!("waiting until {name} has started, because it may be migrating data");
            return self.wait(step, why);
        }
        if let Some(name) = self.run_in_the_way(step, &service, failed) {
            return self.await_run(index, &name);
        }
        Some(Transition::Step(index, Progress::Reverting))
    }

    /// The running job for which a step's service was stopped. Only its end tells whether the old
    /// image may start.
    fn converting_job(&self, step: &Step) -> Option<ServiceName> {
        let spec = &step.member.spec;
        if step.progress != Progress::Stopped || !spec.guards_mounts() {
            return None;
        }

        let is_converting = |job: &&Step| {
            job.progress == Progress::Running
                && job.member.spec.template.shares_data_with(&spec.template)
                && self.service(job).is_some_and(|service| service.runs.live().next().is_some())
        };
        Some(self.release.steps.iter().find(is_converting)?.member.spec.name.clone())
    }

    /// A service that's running a migration, and would lose its database if the step's `service`
    /// went back.
    fn run_in_the_way(
        &self,
        step: &Step,
        service: &Service,
        failed: Option<&Step>,
    ) -> Option<ServiceName> {
        // If it's the database that has failed, the run is probably only waiting for it.
        let has_failed = failed.is_some_and(|failed| failed.member.spec.name == service.spec.name);
        if has_failed || !step.changes_template() {
            return None;
        }
        Some(self.planner.state.run_using(service)?.spec.name.clone())
    }

    /// Holds the rollback of a database for the run of `client`. If that takes too long, the
    /// database stays as it is.
    fn await_run(&mut self, index: usize, client: &ServiceName) -> Option<Transition> {
        let step = &self.release.steps[index];
        let since = self.release.changed.max(self.planner.observed.since);
        if self.has_passed(since.after(step.member.spec.update.healthy_deadline)) {
            let why = format!("{client} is still running, and may be migrating its data");
            return Some(Transition::Keep(index, why));
        }
        self.wait(
            step,
            format!("waiting until {client} has finished, because it may be migrating data"),
        )
    }

    /// How a member's rollback has ended. `None` while it's in progress.
    fn check_revert(index: usize, step: &Step, service: &Service) -> Option<Transition> {
        if service.has_changed_mounts() {
            return Some(Transition::Keep(index, STOPPED_WITH_CHANGES.to_owned()));
        }

        let is_back = step.before.as_ref().is_none_or(|old| old.template == service.spec.template);
        let has_succeeded = match &service.rollout {
            Some(rollout)
                if rollout.phase == Phase::RollbackStalled || !rollout.pauses.is_empty() =>
            {
                false
            }
            Some(rollout) if rollout.phase == Phase::Standby && is_back => true,
            Some(_) => return None,
            None => is_back,
        };

        if has_succeeded {
            Some(Transition::Step(index, Progress::Reverted))
        } else {
            let is_broken =
                service.rollout.as_ref().is_some_and(|live| live.has_broken_old_version());
            let why = if is_broken { OLD_VERSION_FAILS } else { "its rollback failed" };
            Some(Transition::Keep(index, why.to_owned()))
        }
    }

    /// Why a service stays as it is although the release has failed, if it does.
    fn reason_to_keep(
        &self,
        step: &Step,
        service: &Service,
        failed: Option<&Step>,
    ) -> Option<String> {
        let rollout = service.rollout.as_ref();
        if rollout.is_some_and(|rollout| rollout.pauses.contains_key(&Pause::Migration)) {
            return Some("it's still starting, and may be migrating data".to_owned());
        }
        if rollout.is_some_and(|rollout| rollout.phase.is_back()) && service.has_changed_mounts() {
            return Some(STOPPED_WITH_CHANGES.to_owned());
        }
        let state = self.planner.state;
        if state.forbids_undoing(service, step) || self.is_upgraded_store(step, service, failed) {
            return Some(
                "it has started with a new image, which may have converted its data".to_owned(),
            );
        }

        if step.revision != Some(service.current) {
            return None;
        }

        if let Some(name) = self.kept_backend(service, failed) {
            return Some(format!("it has taken over a port of {name}, which keeps its new image"));
        }

        // A worker has to match the web server whose image it shares.
        let template = &service.spec.template;
        let is_tied = |other: &&Step| {
            self.service(other).is_some_and(|kept| {
                state.forbids_undoing(&kept, other) && kept.spec.template.has_image_of(template)
            })
        };
        let tied = self.release.steps.iter().find(is_tied)?;
        Some(format!("it runs the same image as {}", tied.member.spec.name))
    }

    /// A service that gave a published port to `front` and won't roll back. Its new image may not
    /// serve that port.
    fn kept_backend(&self, front: &Service, failed: Option<&Step>) -> Option<&ServiceName> {
        for moved in &self.release.moved_ports {
            let Some((_, step)) = self.release.step(&moved.from) else { continue };
            let Some(backend) = self.service(step) else { continue };

            let has_port = front.spec.publish.iter().any(|own| own.port == moved.port.port);
            let is_kept = self.planner.state.forbids_undoing(&backend, step)
                || self.is_upgraded_store(step, &backend, failed);
            if has_port && is_kept && front.stable == Some(front.current) {
                return Some(&moved.from);
            }
        }
        None
    }

    /// Whether a service with data has started with a new image that isn't to blame, like an
    /// upgraded database.
    fn is_upgraded_store(&self, step: &Step, service: &Service, failed: Option<&Step>) -> bool {
        let new = &step.member.spec.template;
        let is_blamed = failed.is_some_and(|failed| failed.member.spec.template.has_image_of(new));
        let may_return = service.spec.update.on_changed_data == OnChangedData::Rollback;

        // Its files may be converted as soon as the new image has started, whether it became ready
        // or not.
        let has_started =
            |task: &TaskView<'_>| task.revision == service.current && task.is_routable();
        let has_run = service.spec.template.has_image_of(new)
            && service.spec.mode != Mode::Job
            && (service.is_settled() || self.tasks(service).iter().any(has_started));
        step.changes_image_of_data() && has_run && !is_blamed && !may_return
    }

    /// A service with changed mounts that Warren may yet restore. That decides what the release has
    /// to keep.
    fn restoring_service(&self) -> Option<ServiceName> {
        let mut services = self.release.steps.iter().filter_map(|step| self.service(step));
        let restoring = services.find(|service| {
            let may_restore = service
                .rollout
                .as_ref()
                .is_some_and(|rollout| rollout.data.can_undo() && rollout.pauses.is_empty());
            may_restore && service.has_changed_mounts()
        })?;
        Some(restoring.spec.name.clone())
    }

    /// A service that may be migrating, within its deadline, and has the step's new image or may
    /// use its `service` as a database. It may be that service itself.
    fn migration_in_the_way(&self, step: &Step, service: &Service) -> Option<ServiceName> {
        let state = self.planner.state;
        let client = if step.changes_template() { state.migration_using(service) } else { None };

        let mut services = self.release.steps.iter().filter_map(|other| self.service(other));
        let migrating = services.find(|other| {
            let is_overdue = other.rollout.as_ref().is_some_and(|live| !live.pauses.is_empty());
            let is_affected = other.spec.template.has_image_of(&step.member.spec.template)
                || client.is_some_and(|client| client.id == other.id);
            !is_overdue && is_affected && state.may_be_migrating(other)
        })?;
        Some(migrating.spec.name.clone())
    }
}
