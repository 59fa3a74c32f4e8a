//! How runs are created, placed and ended.

use super::{Now, State};
use crate::command::{Applied, Placing, Rejection};
use crate::id::{NodeId, RevisionNumber, ServiceId, Slot};
use crate::objects::event::{RunEvent, ServiceChange};
use crate::objects::run::{Cause, RUNS_KEPT, RUNS_LIVE_MAX, Run, RunChange, RunEnd, RunOutcome};
use crate::objects::service::{Actor, Service};
use crate::objects::task::{Desired, StopReason, Task};
use crate::rollout::Rollout;
use crate::spec::{Mode, Overlap, RunSpec};
use crate::time::WallTime;
use crate::units::counted;
use std::sync::Arc;

impl State {
    pub(super) fn change_runs(
        &mut self,
        now: Now,
        id: ServiceId,
        change: RunChange,
    ) -> Result<Applied, Rejection> {
        let service = Arc::clone(self.service(id).ok_or(Rejection::NoService(id))?);
        let name = &service.spec.name;
        if service.deleting && !matches!(change, RunChange::Stop { .. }) {
            return Err(Rejection::Deleting(name.clone()));
        }

        match change {
            RunChange::Start { by } => self.start_job(now, &service, by),
            RunChange::Command { revision, spec, attach, by } => {
                if let Some(rollout) = service.rollout.as_ref().filter(|live| live.data.can_undo())
                {
                    return Err(Rejection::NotNow(format!(
                        "{name} is trying {}, and a failure would undo what the command writes: try again when \
                         `warren rollout watch {name}` has ended",
                        rollout.to
                    )));
                }
                if revision != service.revision_for_runs() {
                    return Err(Rejection::Stale(format!("{name} has a new version: try again")));
                }
                if let Some(image) = spec.image_template() {
                    self.check_image_policy(None, &image)?;
                }
                let commands =
                    service.runs.live().filter(|run| matches!(run.cause, Cause::Command(_)));
                Rejection::limit("commands in progress", commands.count() + 1, RUNS_LIVE_MAX)?;

                let command = new_run(now, revision, Cause::Command(by), *spec);
                self.add_run(now, id, Run { attach, ..command })
            }
            RunChange::Due { after, missed, latest, starts } => {
                let runs = &service.runs;
                if runs.scheduled != after || latest <= after || runs.paused_by.is_some() {
                    return Err(Rejection::Stale(format!("the schedule of {name} has moved on")));
                }

                self.service_mut(id)?.runs.scheduled = latest;
                self.add_scheduled_runs(now, &service, missed, starts.then_some(latest))
            }
            RunChange::Rewind => self.rewind_schedule(now, &service),
            RunChange::Place { number, node } => self.place_run(now, &service, number, node),
            RunChange::Expire { number, why } => {
                unplaced_run(&service, number)?;
                self.end_run(now, id, number, run_end(now, RunOutcome::Failed, why))
            }
            RunChange::Stop { number, by } => self.stop_run(now, &service, number, &by),
            RunChange::Pause { paused, by } => self.set_schedule_paused(now, &service, paused, by),
        }
    }

    fn start_job(&mut self, now: Now, service: &Service, by: Actor) -> Result<Applied, Rejection> {
        let name = &service.spec.name;
        if service.spec.mode != Mode::Job {
            let why = format!("{name} is not a job: use `warren run {name} -- COMMAND`");
            return Err(Rejection::NotNow(why));
        }
        if let Some(why) = blocking_reason(service) {
            return Err(Rejection::NotNow(format!("{name} can't start, because {why}")));
        }

        self.add_run(now, service.id, job_run(now, service, Cause::Person(by)))
    }

    fn set_schedule_paused(
        &mut self,
        now: Now,
        service: &Service,
        paused: bool,
        by: Actor,
    ) -> Result<Applied, Rejection> {
        let name = &service.spec.name;
        if service.spec.job.schedule.is_none() {
            return Err(Rejection::NotNow(format!("{name} has no schedule")));
        }

        let runs = &mut self.service_mut(service.id)?.runs;
        if runs.paused_by.is_some() != paused {
            // The times during a pause don't count as missed.
            runs.scheduled = runs.scheduled.max(now.wall);
            runs.paused_by = paused.then(|| by.clone());
            self.record_service(now, service.id, by, ServiceChange::Paused(paused));
        }
        Ok(Applied::Done)
    }

    fn rewind_schedule(&mut self, now: Now, service: &Service) -> Result<Applied, Rejection> {
        let scheduled = service.runs.scheduled;
        if !scheduled.is_far_ahead_of(now.wall) {
            let why = format!("the schedule of {} isn't ahead", service.spec.name);
            return Err(Rejection::Stale(why));
        }
        self.service_mut(service.id)?.runs.scheduled = now.wall;

        // Recording it as a missed run tells the user, as for any other gap in the schedule.
        let why = format!(
            "the clock has gone back from {scheduled}, so runs may have been missed; the schedule resumes now"
        );
        let end = Some(run_end(now, RunOutcome::Missed, why));
        let run = job_run(now, service, Cause::Schedule(now.wall));
        self.add_run(now, service.id, Run { end, ..run })
    }

    fn add_scheduled_runs(
        &mut self,
        now: Now,
        service: &Service,
        missed: Option<(WallTime, u32)>,
        due: Option<WallTime>,
    ) -> Result<Applied, Rejection> {
        if let Some((first, count)) = missed {
            let why = format!(
                "{} passed without a leader, or the clock jumped",
                counted(count, "scheduled time")
            );
            let end = Some(run_end(now, RunOutcome::Missed, why));
            let run = job_run(now, service, Cause::Schedule(first));
            self.add_run(now, service.id, Run { end, ..run })?;
        }

        let Some(due) = due else { return Ok(Applied::Done) };
        let end = blocking_reason(service).map(|why| run_end(now, RunOutcome::Skipped, why));
        self.add_run(now, service.id, Run { end, ..job_run(now, service, Cause::Schedule(due)) })
    }

    /// Creates the run of a rollout's next `pre_start` step.
    pub(super) fn run_pre_start_step(
        &mut self,
        now: Now,
        id: ServiceId,
        rollout: &Rollout,
        step: u32,
    ) -> Result<(), Rejection> {
        let service = self.service(id).ok_or(Rejection::NoService(id))?;
        let cause = Cause::PreStart { rollout: rollout.id, attempt: rollout.attempt, step };
        let is_busy = service.runs.live().any(|run| run.cause.rollout().is_some());
        let is_repeat = service.runs.kept.iter().any(|run| run.cause == cause);

        match service.next_step(rollout.to) {
            Some((next, spec)) if next == step && !is_busy && !is_repeat => {
                let run = new_run(now, rollout.to, cause, spec.clone());
                self.add_run(now, id, run).map(drop)
            }
            Some(_) | None => Err(Rejection::Stale(format!("{cause} is not due"))),
        }
    }

    fn add_run(&mut self, now: Now, id: ServiceId, run: Run) -> Result<Applied, Rejection> {
        let runs = &mut self.service_mut(id)?.runs;
        let number = runs.kept.last().map_or(1, |last| last.number + 1);
        let run = Arc::new(Run { number, ..run });
        runs.kept.push(Arc::clone(&run));
        self.record_run(now, id, &run, run.end.clone().map_or(RunEvent::Created, RunEvent::Ended));
        self.prune_runs(id)?;
        Ok(Applied::Run { service: id, number })
    }

    fn place_run(
        &mut self,
        now: Now,
        service: &Service,
        number: u32,
        node: NodeId,
    ) -> Result<Applied, Rejection> {
        let revision = unplaced_run(service, number)?.revision;
        if !self.node(node).is_some_and(|node| node.is_open()) {
            return Err(Rejection::Stale(format!("{node} takes no tasks")));
        }
        let task = self.add_tasks(now, service, &[Placing { slot: Slot::RUN, revision, node }])?;
        self.run_mut(service.id, number)?.task = task.first().copied();

        self.note_run_on_data(service);

        // Leave out jobs, or the services with their image could never roll back. Nodes watch a
        // release's jobs instead.
        if service.spec.mode != Mode::Job {
            self.record_unwatched_writer(service, revision);
        }
        Ok(Applied::Done)
    }

    fn stop_run(
        &mut self,
        now: Now,
        service: &Service,
        number: u32,
        by: &Actor,
    ) -> Result<Applied, Rejection> {
        let name = &service.spec.name;
        let run = service.runs.get(number).ok_or_else(|| Rejection::NoRun(name.clone(), number))?;

        match (run.outcome(), run.task) {
            (Some(outcome), _) => Err(Rejection::NotNow(format!(
                "run {number} of {name} has ended already ({outcome})"
            ))),
            (None, Some(task)) => Ok(self.stop_tasks(now, &[task], StopReason::Requested)),
            (None, None) => {
                let why = format!("stopped by {by} before it had a node");
                self.end_run(now, service.id, number, run_end(now, RunOutcome::Stopped, why))
            }
        }
    }

    /// Ends the run of a task that has just ended.
    pub(super) fn end_run_of_task(&mut self, now: Now, task: &Task) {
        let run = self.service(task.service).and_then(|service| service.runs.of_task(task.id));
        let (Some(run), Some(end)) = (run, &task.end) else { return };

        let outcome = RunOutcome::of(task);
        let message = match task.desired {
            Desired::Stop { reason } if outcome != RunOutcome::Succeeded => {
                format!("{reason}; {}", end.message)
            }
            Desired::Run | Desired::Drain { .. } | Desired::Stop { .. } => end.message.clone(),
        };
        let end = RunEnd { code: end.code, ..run_end(now, outcome, message) };

        // The service and the run exist, so this can't fail.
        let _ended = self.end_run(now, task.service, run.number, end);
    }

    fn end_run(
        &mut self,
        now: Now,
        id: ServiceId,
        number: u32,
        end: RunEnd,
    ) -> Result<Applied, Rejection> {
        let outcome = end.outcome;
        let run = self.run_mut(id, number)?;
        run.end = Some(end.clone());
        let run = run.clone();
        self.record_run(now, id, &run, RunEvent::Ended(end));

        let service = self.service_mut(id)?;
        if let (Cause::PreStart { step, .. }, RunOutcome::Succeeded) = (&run.cause, outcome) {
            step_succeeded(now, service, run.revision, *step);
        }

        let has_retry = run.cause.is_job() && run.retry < service.spec.job.retries.unwrap_or(0);
        if outcome == RunOutcome::Failed && has_retry && !service.deleting {
            let due = now.at.after(service.spec.restart.backoff(run.retry));
            let next_attempt =
                Run { retry: run.retry + 1, due, ..job_run(now, service, run.cause) };
            self.add_run(now, id, next_attempt)?;
        }

        self.prune_runs(id)?;
        Ok(Applied::Done)
    }

    /// Records an event for each run on a node that went down. The runs stay open, because they may
    /// well be running.
    pub(super) fn note_lost_runs(&mut self, now: Now, node: NodeId) {
        let tasks = self.tasks_on(node).filter(|task| task.slot.is_run() && task.is_live());
        let runs = tasks.filter_map(|task| {
            Some((task.service, Arc::clone(self.service(task.service)?.runs.of_task(task.id)?)))
        });
        for (service, run) in runs.collect::<Vec<_>>() {
            self.record_run(now, service, &run, RunEvent::NodeDown);
        }
    }

    /// Forgets old runs and their tasks, so that their nodes remove the containers.
    fn prune_runs(&mut self, id: ServiceId) -> Result<(), Rejection> {
        let service = self.service_mut(id)?;
        let rollout_id = service.rollout.as_ref().map(|rollout| rollout.id);
        let runs = &mut service.runs;

        // The last success, the last failure and the current rollout's steps stay, however old they
        // are.
        let notable = [runs.last_success(), runs.last(RunOutcome::is_failure)];
        let notable = notable.map(|run| run.map(|run| run.number));
        let is_awaited = |run: &Run| rollout_id.is_some() && run.cause.rollout() == rollout_id;
        let surplus = runs.kept.iter().rev().filter(|run| run.end.is_some()).skip(RUNS_KEPT);
        let pruned: Vec<_> = surplus
            .filter(|run| !notable.contains(&Some(run.number)) && !is_awaited(run))
            .cloned()
            .collect();

        runs.kept.retain(|run| pruned.iter().all(|old| old.number != run.number));
        for task in pruned.iter().filter_map(|run| run.task) {
            self.drop_task(task);
        }
        Ok(())
    }

    fn run_mut(&mut self, id: ServiceId, number: u32) -> Result<&mut Run, Rejection> {
        let Service { runs, spec, .. } = self.service_mut(id)?;
        let run = runs.kept.iter_mut().find(|run| run.number == number);
        run.map(Arc::make_mut).ok_or_else(|| Rejection::NoRun(spec.name.clone(), number))
    }

    fn record_run(&mut self, now: Now, id: ServiceId, run: &Run, what: RunEvent) {
        let change = ServiceChange::Run { number: run.number, cause: run.cause.clone(), what };
        self.record_service(now, id, Actor::warren(), change);
    }
}

/// Remembers that a revision needs this step no more, and releases its rollout after the last one.
fn step_succeeded(now: Now, service: &mut Service, revision: RevisionNumber, step: u32) {
    if let Some(revision) = service.revisions.get_mut(&revision) {
        Arc::make_mut(revision).steps_done = step + 1;
    }

    let is_last = service.next_step(revision).is_none();
    if let Some(rollout) =
        service.rollout.as_mut().filter(|rollout| rollout.to == revision && is_last)
    {
        let rollout = Arc::make_mut(rollout);
        rollout.awaits_pre_start = false;
        rollout.progress_at = now.at;
        rollout.seq += 1;
    }
}

/// Why a job can't start another run now.
fn blocking_reason(service: &Service) -> Option<String> {
    let overlap = service.spec.job.schedule.as_ref().map(|schedule| schedule.overlap);
    let live_runs: Vec<_> = service.runs.live().filter(|run| run.cause.is_job()).collect();
    match overlap.unwrap_or_default() {
        Overlap::Skip => live_runs.first().map(|run| format!("run {} hasn't ended", run.number)),
        Overlap::Allow => (live_runs.len() >= RUNS_LIVE_MAX)
            .then(|| format!("{} runs haven't ended", live_runs.len())),
    }
}

fn unplaced_run(service: &Service, number: u32) -> Result<&Arc<Run>, Rejection> {
    let run = service.runs.get(number).filter(|run| run.end.is_none() && run.task.is_none());
    run.ok_or_else(|| Rejection::Stale(format!("run {number} no longer waits for a node")))
}

fn job_run(now: Now, service: &Service, cause: Cause) -> Run {
    let spec = RunSpec { timeout: service.spec.job.timeout, ..RunSpec::default() };
    new_run(now, service.revision_for_runs(), cause, spec)
}

/// A new run. It gets its number when it's added.
fn new_run(now: Now, revision: RevisionNumber, cause: Cause, spec: RunSpec) -> Run {
    Run {
        number: 0,
        revision,
        cause,
        spec,
        attach: None,
        retry: 0,
        due: now.at,
        created: now.wall,
        task: None,
        end: None,
    }
}

fn run_end(now: Now, outcome: RunOutcome, message: String) -> RunEnd {
    RunEnd { outcome, code: None, message, wall: now.wall }
}
