//! Decides the next transitions of a release (ADR-034).
//!
//! A member gets its new spec as soon as its dependencies meet their conditions, and its ordinary
//! rollout does the rest. After a failure, the members that were changed return to their old specs,
//! dependents first.

mod data;
mod rollback;

use super::prefetch::Prefetches;
use super::slots::{count, is_done};
use super::task_view::TaskView;
use super::verify::verify;
use super::{Planner, baseline};
use crate::command::{Command, Guard};
use crate::hazard::HazardKind;
use crate::objects::app::{
    App, AppChange, Condition, Outcome, Progress, Release, Step, Transition,
};
use crate::objects::run::RunOutcome;
use crate::objects::service::{Actor, Service};
use crate::objects::task::TaskPhase;
use crate::rollout::{self, Phase};
use crate::spec::Mode;
use crate::time::ClusterTime;
use crate::units::Span;
use std::sync::Arc;
use std::time::Duration;

/// How long a new service may keep failing before its release does. Many compose files have no
/// `depends_on`, and rely on restarts until the database is up.
const FIRST_START_GRACE: Duration = Duration::from_secs(30);

pub(super) fn plan(planner: &mut Planner<'_>, app: &App) {
    let Some(release) = app.active_release() else { return };
    let mut release_planner = ReleasePlanner { planner, app, release };
    let transitions = match &release.failure {
        None => release_planner.roll_forward(),
        Some((failed, _)) => release_planner.roll_back(failed),
    };

    for (guard, to) in Guard::chain(release.seq, planner.now).zip(transitions) {
        let change = AppChange::Advance { release: release.number, guard, to };
        planner.plan.commands.push(Command::ChangeApp {
            name: app.name.clone(),
            change,
            by: Actor::warren(),
        });
    }
}

struct ReleasePlanner<'p, 'a> {
    planner: &'p mut Planner<'a>,
    app: &'p App,
    release: &'p Release,
}

/// A dependency that doesn't meet its condition yet.
#[derive(Clone, Copy)]
struct Blocker {
    /// The index of the dependency's step.
    index: usize,
    condition: Condition,
}

impl<'a> ReleasePlanner<'_, 'a> {
    fn roll_forward(&mut self) -> Vec<Transition> {
        let steps = &self.release.steps;
        let hold = self.reason_to_hold().or_else(|| self.await_baselines());
        if let Some(transitions) = self.copy_data(hold.as_deref()) {
            return transitions;
        }

        let mut blockers = Vec::new();
        let mut transitions = Vec::new();
        for (index, step) in steps.iter().enumerate() {
            let blocker = self.blocker_of(step, &blockers);
            blockers.push(blocker);

            let next = match step.progress {
                Progress::Pending | Progress::Stopped => {
                    let hold = hold
                        .clone()
                        .or_else(|| self.await_peer(step, &transitions))
                        .or_else(|| self.await_migration(step));
                    self.start_update(index, blocker, hold.as_deref())
                }
                Progress::Updating => self.check_update(index, hold.as_deref()),
                Progress::Running => self.check_job(index),
                Progress::Unchanged
                | Progress::Done
                | Progress::Reverting
                | Progress::Reverted
                | Progress::Kept => None,
            };
            let Some(next) = next else { continue };

            // A failure or the end of the release replaces whatever else was planned.
            if matches!(next, Transition::Fail(..) | Transition::End(_)) {
                return vec![next];
            }
            // Several jobs may ask the same dependent to stop.
            if !transitions.contains(&next) {
                transitions.push(next);
            }
        }

        if steps.iter().all(is_finished) {
            transitions.extend(verify(self.planner, self.app, self.release));
        }
        transitions
    }

    /// The first dependency that `step` waits for. `earlier` has the same for all steps before it,
    /// which include its dependencies.
    fn blocker_of(&self, step: &Step, earlier: &[Option<Blocker>]) -> Option<Blocker> {
        for (name, condition) in &step.member.after {
            let Some((index, dependency)) = self.release.step(name) else { continue };

            if dependency.progress == Progress::Unchanged {
                if step.member.optional.contains(name) {
                    continue;
                }
                // An unchanged member passes on what it would wait for.
                if let Some(inherited) = earlier[index] {
                    return Some(inherited);
                }
            }

            if !self.meets_condition(dependency, *condition) {
                return Some(Blocker { index, condition: *condition });
            }
        }
        None
    }

    /// Why the release must not begin anything new: a transfer, a freeze, or a failure that
    /// somebody has to decide about. None of them stops a rollback.
    fn reason_to_hold(&self) -> Option<String> {
        if self.release.restores.is_some() {
            return None;
        }

        if let Some(transfer) =
            super::transfers::awaited_by_release(self.planner.state, &self.app.name)
        {
            return Some(transfer.to_string());
        }

        let changing: Vec<&Step> =
            self.release.steps.iter().filter(|step| step.progress != Progress::Unchanged).collect();
        let heeds_freezes = |step: &Step| {
            !self.release.consent.covers(HazardKind::IgnoresFreeze, step.member.spec.name.as_str())
        };
        for &step in &changing {
            let Some(service) = self.service(step) else { continue };
            let name = &service.spec.name;

            // The paused rollout of an earlier release must not hold up its own fix.
            let own = service.rollout.as_ref().filter(|rollout| Some(rollout.id) == step.rollout);
            if own.is_some_and(|rollout| rollout.is_paused_by_failure()) {
                return Some(format!("the rollout of {name} is paused after a failure"));
            }
            if let Some(freeze) = &service.frozen
                && heeds_freezes(step)
            {
                return Some(format!("{name} is frozen: {}", freeze.reason));
            }
        }

        let freeze = self.planner.state.freeze()?;
        let is_waived = !changing.is_empty() && !changing.into_iter().any(heeds_freezes);
        (!is_waived).then(|| format!("rollouts are frozen: {}", freeze.reason))
    }

    /// Holds the release until it's known which of the app's pages work without it.
    fn await_baselines(&mut self) -> Option<String> {
        let any = self.planner.state.services_of(&self.app.name).next()?;
        let until = baseline::awaited_until(self.planner, any)?;
        self.planner.wake(until);
        Some("waiting for the smoke test of the running version, for comparison".to_owned())
    }

    /// Holds a step while one of its peers changes, so that they keep their quorum. `planned` are
    /// the transitions of this round. A peer that isn't ready has nothing to lose, and the others
    /// may need it to become ready themselves.
    fn await_peer(&self, step: &Step, planned: &[Transition]) -> Option<String> {
        let serves = |step: &Step| {
            self.service(step)
                .is_some_and(|service| self.tasks(&service).iter().any(TaskView::is_serving))
        };
        if !serves(step) {
            return None;
        }

        for (index, other) in self.release.steps.iter().enumerate() {
            let is_changing = other.progress == Progress::Updating
                || planned.contains(&Transition::Step(index, Progress::Updating));
            // One that's down goes first. With the same dependencies, it can't be waiting for this
            // step.
            let goes_first = other.progress == Progress::Pending
                && other.member.after == step.member.after
                && !serves(other);

            if (is_changing || goes_first)
                && other.before.is_some()
                && other.member.is_peer_of(&step.member)
            {
                let peer = &other.member.spec.name;
                return Some(format!(
                    "waiting for {peer}, because peers are updated one at a time"
                ));
            }
        }
        None
    }

    /// Holds a step that would interrupt a migration which wasn't running when the release was
    /// checked.
    fn await_migration(&self, step: &Step) -> Option<String> {
        let service = self.service(step)?;
        let name = &service.spec.name;
        let is_accepted =
            self.release.consent.covers(HazardKind::InterruptsMigration, name.as_str());
        if is_accepted || !step.replaces_tasks_of(&service) {
            return None;
        }

        // Within one release, `depends_on` decides the order: the other service may need this step
        // to finish starting.
        let migrating = self.planner.state.migration_using(&service)?;
        let rollout = migrating.rollout.as_ref().map(|rollout| rollout.id);
        let has_started_it = |other: &Step| {
            let is_its_job = other.member.spec.name == migrating.spec.name && other.run.is_some();
            is_its_job || (rollout.is_some() && other.rollout == rollout)
        };
        if self.release.steps.iter().any(has_started_it) {
            return None;
        }

        let migrating = &migrating.spec.name;
        Some(format!(
            "waiting for {migrating}, because it may be migrating data; to go on anyway, repeat the \
             command with `--accept interrupts-migration:{name}`"
        ))
    }

    /// Gives a member its new spec, unless it has to wait.
    fn start_update(
        &mut self,
        index: usize,
        blocker: Option<Blocker>,
        hold: Option<&str>,
    ) -> Option<Transition> {
        let step = &self.release.steps[index];
        let refusal =
            self.service(step).and_then(|service| service.refuses_update(&step.member.spec));
        if let Some(why) = hold.or(refusal) {
            return self.wait(step, why.to_owned());
        }

        let Some(Blocker { index: dependency_index, condition }) = blocker else {
            return Some(Transition::Step(index, Progress::Updating));
        };
        let dependency = &self.release.steps[dependency_index];
        let spec = &dependency.member.spec;

        // While the dependency changes, its own rollout or run has a deadline.
        let since = self.release.changed.max(self.planner.observed.since);
        if is_finished(dependency) && self.has_passed(since.after(spec.update.healthy_deadline)) {
            let why =
                format!("it didn't become {condition}, so {} can't start", step.member.spec.name);
            return Some(Transition::Fail(dependency_index, why));
        }
        self.wait(step, format!("waiting until {} is {condition}", spec.name))
    }

    fn meets_condition(&self, dependency: &Step, condition: Condition) -> bool {
        if dependency.member.spec.mode == Mode::Job {
            return is_finished(dependency);
        }
        if !is_finished(dependency) && dependency.progress != Progress::Updating {
            return false;
        }
        let Some(service) = self.service(dependency) else { return false };

        let tasks = self.tasks(&service);
        let revision = dependency.revision.unwrap_or(service.current);
        let satisfied_count = count(tasks, |task| {
            let awaits_restart = dependency.is_restart && task.round != service.round;
            if task.revision != revision || awaits_restart {
                return false;
            }
            if is_done(&service, revision, task) {
                return task.phase == TaskPhase::Completed;
            }
            match condition {
                Condition::Started => task.is_routable(),
                Condition::Ready | Condition::Completed => task.is_serving(),
            }
        });

        let wanted_count = self.planner.wanted(&service).count();
        if is_finished(dependency) {
            // Once it has worked, a lost replica doesn't hold up the release.
            return satisfied_count >= wanted_count.min(1);
        }
        let is_old = |task: &TaskView<'_>| task.revision != revision && task.is_wanted();
        satisfied_count >= wanted_count && !tasks.iter().any(is_old)
    }

    /// Follows a member that has its new spec, until it has settled or failed.
    fn check_update(&mut self, index: usize, hold: Option<&str>) -> Option<Transition> {
        let step = &self.release.steps[index];
        let Some(service) = self.service(step).filter(|service| !service.deleting) else {
            return Some(Transition::Fail(index, "it was deleted".to_owned()));
        };
        let mut rollouts = service.rollout.iter().chain(&service.past);
        let step_rollout = rollouts.find(|rollout| Some(rollout.id) == step.rollout);

        if Some(service.current) != step.revision {
            return Some(match step_rollout.and_then(|rollout| rollout.abort.as_ref()) {
                Some(abort) => Transition::Fail(index, abort.reason.clone()),
                // Somebody else has changed the service. End without a rollback, which would undo
                // their hotfix.
                None => Transition::End(Outcome::Superseded),
            });
        }

        // Fail a stalled rollback only after a deadline: this release may be repairing its cause,
        // such as a database.
        let is_stalled =
            service.rollout.as_ref().is_some_and(|rollout| rollout.phase == Phase::RollbackStalled);
        if is_stalled && self.has_passed(step.since.after(service.spec.update.healthy_deadline)) {
            let why = "its previous version doesn't become ready either".to_owned();
            return Some(Transition::Fail(index, why));
        }

        if !service.is_settled() {
            // Keep waiting unless the step's rollout has ended.
            let end = step_rollout?.end.as_ref()?;
            return self.check_failed_start(index, &service, end);
        }
        if self.has_unready_new_tasks(step, &service) {
            return self.await_new_tasks(index, &service);
        }
        if step.member.runs {
            return self.start_job(index, &service, hold);
        }
        Some(Transition::Step(index, Progress::Done))
    }

    /// Fails a step whose rollout has failed, once restarts have had [`FIRST_START_GRACE`] to
    /// recover from that.
    fn check_failed_start(
        &mut self,
        index: usize,
        service: &Service,
        end: &rollout::End,
    ) -> Option<Transition> {
        if end.outcome != rollout::Outcome::Failed {
            return None;
        }

        // Without any task, there's nothing to wait for.
        let since = end.at.max(self.planner.observed.since);
        let has_failed = service.is_held_back() || self.has_passed(since.after(FIRST_START_GRACE));
        has_failed.then(|| Transition::Fail(index, end.reason.clone()))
    }

    /// Waits for tasks that no rollout watches, and fails the step if they take too long.
    fn await_new_tasks(&mut self, index: usize, service: &Service) -> Option<Transition> {
        let step = &self.release.steps[index];

        // New replicas start together, but a restart may replace one task at a time.
        let update = &service.spec.update;
        let mut timeout = update.healthy_deadline;
        if step.is_restart {
            let per_task = timeout + update.min_ready + update.delay;
            timeout = per_task.saturating_mul(self.planner.wanted(service).count());
        }

        let since = step.since.max(self.planner.observed.since);
        if self.has_passed(since.after(timeout)) {
            return Some(Transition::Fail(index, "its new tasks didn't become ready".to_owned()));
        }
        self.wait(step, "waiting until its new tasks are ready".to_owned())
    }

    /// Whether a step only adds or restarts tasks, so that no rollout watches them, and some aren't
    /// ready yet.
    fn has_unready_new_tasks(&self, step: &Step, service: &Service) -> bool {
        let before = step.before.as_ref().and_then(|before| before.mode.replicas());
        let is_ready = |task: &TaskView<'_>| {
            task.revision == service.current
                && task.round == service.round
                && (task.is_serving() || task.phase == TaskPhase::Completed)
        };
        let adds_replicas =
            service.spec.autoscale.is_none() && before < step.member.spec.mode.replicas();

        !step.changes_template()
            && (adds_replicas || step.is_restart)
            && count(self.tasks(service), is_ready) < self.planner.wanted(service).count()
    }

    /// Runs a job. As in Compose, dependents that can't run beside their successors stop first.
    fn start_job(&mut self, index: usize, job: &Service, hold: Option<&str>) -> Option<Transition> {
        let step = &self.release.steps[index];
        if let Some(why) = hold {
            return self.wait(step, why.to_owned());
        }
        if let Some(run) = job.runs.live().find(|run| run.cause.is_job()) {
            return self.wait(step, format!("waiting for the end of run {}", run.number));
        }

        for (dependent_index, dependent) in self.release.steps.iter().enumerate() {
            let Some(service) = self.service(dependent) else { continue };
            let must_stop = dependent.stops_for(step)
                && matches!(service.spec.mode, Mode::Replicated { .. })
                && !service.deleting;
            if !must_stop {
                continue;
            }

            if dependent.progress == Progress::Pending {
                return self.stop_for_job(dependent_index, &service);
            }
            let is_stopping = service.spec.mode.replicas() == Some(0);
            if is_stopping && self.tasks(&service).iter().any(|task| task.is_live()) {
                return self.wait(step, format!("waiting until {} has stopped", service.spec.name));
            }
        }

        Some(Transition::Step(index, Progress::Running))
    }

    /// Stops a service for a job, as soon as its nodes have the image that it will start with
    /// afterwards.
    fn stop_for_job(&mut self, index: usize, service: &Service) -> Option<Transition> {
        let step = &self.release.steps[index];
        let prefetches = Prefetches::of(self.planner.state, service, self.tasks(service));
        if let Some((_, why)) = prefetches.failed.into_iter().next() {
            return Some(Transition::Fail(index, why));
        }
        let Some(progress) = prefetches.pending else {
            return Some(Transition::Step(index, Progress::Stopped));
        };

        let detail = if progress.is_empty() { progress } else { format!(": {progress}") };
        let since = self.release.changed.max(self.planner.observed.since);
        let timeout = step.member.spec.update.progress_deadline;
        if self.has_passed(since.after(timeout)) {
            let why = format!("its image didn't arrive within {}{detail}", Span(timeout));
            return Some(Transition::Fail(index, why));
        }
        self.wait(step, format!("waiting for its image, while the old version serves{detail}"))
    }

    /// Ends a job's step once its latest run has ended.
    fn check_job(&self, index: usize) -> Option<Transition> {
        let step = &self.release.steps[index];
        let Some(job) = self.service(step) else {
            return Some(Transition::Fail(index, "it was deleted".to_owned()));
        };

        // Retries are later runs with the same cause.
        let run = job.runs.kept.iter().rfind(|run| {
            Some(run.number) >= step.run
                && run.cause.is_job()
                && run.outcome() != Some(RunOutcome::Skipped)
        })?;
        let end = run.end.as_ref()?;

        if end.outcome == RunOutcome::Succeeded {
            return Some(Transition::Step(index, Progress::Done));
        }
        let why = format!("run {} {}: {}", run.number, end.outcome, end.message);
        Some(Transition::Fail(index, why))
    }

    fn service(&self, step: &Step) -> Option<Arc<Service>> {
        self.planner.state.own_service(&self.app.name, &step.member.spec.name)
    }

    fn tasks(&self, service: &Service) -> &[TaskView<'a>] {
        self.planner.tasks_of(service)
    }

    /// Whether `deadline` has passed. If it hasn't, the planner wakes up then.
    fn has_passed(&mut self, deadline: ClusterTime) -> bool {
        self.planner.wake(deadline);
        deadline <= self.planner.now
    }

    /// Reports why a step has no transition yet. Always returns `None`.
    fn wait(&mut self, step: &Step, why: String) -> Option<Transition> {
        self.planner.plan.report.releases.insert(step.member.spec.name.clone(), why);
        None
    }
}

fn is_finished(step: &Step) -> bool {
    matches!(step.progress, Progress::Unchanged | Progress::Done)
}
