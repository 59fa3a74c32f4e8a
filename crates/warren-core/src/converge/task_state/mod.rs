//! What a node remembers about one task between rounds of [`converge`](super::converge).

mod status;

use super::cause::{
    Cause, ExitKind, SIGKILL_CODE, code_message, removed_cause, stop_timeout_message,
    unhealthy_message,
};
use super::checks::{Check, Results};
use super::failure::{Failure, FailureKind};
use super::mounts::{MountWatch, Scan};
use super::smoke::SmokeGate;
use super::{Container, ContainerKey, ContainerState, Exit, RuntimeStep};
use crate::assignment::{Assignment, Want};
use crate::objects::task::{TaskEnd, TaskPhase};
use crate::prefetch::{Prefetch, PrefetchOutcome};
use crate::smoke::Report;
use crate::spec::{HealthCheck, RestartCondition, SPAN_MAX, Stop, Template};
use crate::time::Tick;
use crate::units::Span;
use std::collections::VecDeque;
use std::time::Duration;

/// The initial backoff after a step fails transiently. It doubles with each retry.
const RETRY: Duration = Duration::from_secs(1);
/// The maximum backoff. A runtime that recovers is used again within half a minute.
const RETRY_MAX: Duration = Duration::from_secs(30);
/// The wait after a step whose container was gone. The next listing shows the real state. The wait
/// prevents a busy loop if the runtime contradicts itself.
const RELIST_DELAY: Duration = Duration::from_millis(100);
/// The number of retries after a conflict (an address or host port in use, or a foreign container
/// with the task's name). With the backoff above they take 15 s, which is longer than the default
/// stop timeout of a previous task.
const CONFLICTS_MAX: u32 = 4;
/// A task that exits with 0 after this long has done some work. Docker resets its restart delay
/// after the same time.
const BATCH_MIN: Duration = Duration::from_secs(10);

/// What a node remembers about one task. It's empty for a new task.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct TaskState {
    phase: TaskPhase,
    end: Option<TaskEnd>,
    /// The times of the restarts within the window, oldest first.
    restarts: VecDeque<Tick>,
    /// The same for interruptions, which use up none of the policy's attempts.
    interruptions: VecDeque<Tick>,
    /// The number of abnormal exits.
    crashes: u32,
    /// The earliest time of the next step.
    due: Option<Tick>,
    /// Whether a container exists whose exit hasn't been counted yet.
    is_exit_pending: bool,
    /// The current run.
    run: Option<u64>,
    /// When this agent first saw the current run.
    running_since: Option<Tick>,
    /// The last exit that was counted, so that none counts twice.
    counted_exit: Option<u64>,
    /// The number of runs that ended in an OOM kill.
    oom_kills: u32,
    /// The number of processes that were OOM-killed in earlier runs.
    earlier_kills: u32,
    /// The same in the current run.
    current_kills: u32,
    /// When the container started whose network it has joined.
    pub(super) owner_start: Option<u64>,
    checks: Results,
    smoke: SmokeGate,
    mounts: MountWatch,
    prefetch: Option<Prefetch>,
    /// Whether the current run is being stopped because it is unhealthy.
    unhealthy: bool,
    /// Whether the previous run was.
    was_unhealthy: bool,
    /// When the task has to stop, if it belongs to a run with a timeout.
    deadline: Option<Tick>,
    /// Whether it was still running then.
    timed_out: bool,
    /// The number of consecutive failed steps.
    failures: u32,
    /// Whether a stop took too long, so that the container must be killed.
    kill: bool,
    /// When the cluster gave up on the task, if it's still running.
    given_up: Option<Tick>,
    /// How the previous run ended, if that counted as a restart.
    last_end: String,
    detail: String,
}

impl TaskState {
    /// The state of a task that was ready in `run` when the agent last stopped. If that run
    /// continues, the task stays ready until a check fails.
    #[must_use]
    pub fn adopted(run: u64) -> Self {
        Self {
            phase: TaskPhase::Running,
            is_exit_pending: true,
            run: Some(run),
            checks: Results::ready(),
            smoke: SmokeGate::adopted(),
            ..Self::default()
        }
    }

    /// The phase of the task. It never returns to an earlier one.
    #[must_use]
    pub const fn phase(&self) -> TaskPhase {
        self.phase
    }

    /// The current run. Absent while nothing runs.
    #[must_use]
    pub const fn run(&self) -> Option<u64> {
        self.run
    }

    /// The current run, if it passes the task's own checks or there are none.
    pub(super) fn healthy_run(&self, template: &Template) -> Option<u64> {
        let is_healthy = self.checks.is_ready(template) || !self.checks.has_own(template);
        if is_healthy { self.run } else { None }
    }

    /// Records that the node itself removes the container, so that this doesn't count as a crash.
    pub(super) const fn expect_removal(&mut self) {
        self.is_exit_pending = false;
    }

    /// How many runs ended in an OOM kill. Resets to 0 when the agent restarts.
    #[must_use]
    pub const fn oom_kills(&self) -> u32 {
        self.oom_kills
    }

    /// The earliest time of the next step. Absent if the task does not have to wait at `now`.
    #[must_use]
    pub fn due(&self, now: Tick) -> Option<Tick> {
        self.due.filter(|due| *due > now)
    }

    /// Whether a task must keep running although the cluster has given up on it, for example
    /// because its node was considered lost. DNS answers may still point to the task for `span`.
    /// That time starts when the node learns of the decision, which is later than the decision
    /// itself.
    pub(super) fn linger(&mut self, span: Duration, now: Tick) -> bool {
        let until = self.given_up.get_or_insert(now).after(span);
        let keeps_running = until > now && !self.phase.is_final();
        if keeps_running {
            self.due = Some(until);
            "kept running until cached DNS answers expire: the cluster has given up this task"
                .clone_into(&mut self.detail);
        }
        keeps_running
    }

    /// Records that the task is assigned to this node, even if it had been given up before.
    pub(super) fn mark_wanted(&mut self) {
        if self.given_up.take().is_some() {
            self.due = None;
            self.detail.clear();
        }
    }

    pub(super) const fn must_stop(&self) -> bool {
        self.unhealthy || self.timed_out
    }

    /// When to look at the task again, even if nothing happens.
    pub(super) fn wake_at(&self, now: Tick) -> Option<Tick> {
        let deadline = self.deadline.filter(|at| *at > now && self.run.is_some());
        [self.due(now), deadline, self.mounts.wake_at(now)].into_iter().flatten().min()
    }

    /// Records the start of a step.
    pub fn begin(&mut self, step: &RuntimeStep) {
        if matches!(step, RuntimeStep::Start(_) | RuntimeStep::StartCreated) {
            self.is_exit_pending = true;
            self.mounts.start();
        }
        if let Some(phase) = step.phase()
            && self.restarts.is_empty()
        {
            self.advance(phase);
            self.detail.clear();
        }
    }

    /// Sets a readable description of what the task is doing.
    pub fn note(&mut self, detail: String) {
        self.detail = detail;
    }

    /// Records that all steps of a job succeeded.
    pub fn record_success(&mut self) {
        self.failures = 0;
        self.kill = false;
        self.due = None;
    }

    /// Records that a step failed, and with it the rest of its job.
    pub fn record_failure(&mut self, step: &RuntimeStep, failure: Failure, now: Tick) {
        let is_starting = step.phase().is_some();
        let give_up = match failure.kind {
            FailureKind::Moot => {
                self.due = Some(now.after(RELIST_DELAY));
                return;
            }
            FailureKind::Transient => false,
            FailureKind::Conflict => self.failures >= CONFLICTS_MAX,
            FailureKind::Fatal
            | FailureKind::VolumeMissing(_)
            | FailureKind::LoginRejected
            | FailureKind::StartedBefore => true,
        };
        if is_starting && give_up {
            return self.fail_to_start(failure);
        }

        // A container that didn't stop is killed next time.
        self.kill = matches!(step, RuntimeStep::Stop(..) | RuntimeStep::Kill(_));

        // Retry with exponential backoff.
        let factor = 1_u32.checked_shl(self.failures.min(16)).unwrap_or(u32::MAX);
        self.failures = self.failures.saturating_add(1);
        self.due = Some(now.after(RETRY.saturating_mul(factor).min(RETRY_MAX)));
        self.detail = failure.message;
    }

    /// Ends a task whose container can't be started. It counts as rejected if it has never run.
    fn fail_to_start(&mut self, failure: Failure) {
        let has_run =
            self.phase >= TaskPhase::Running || failure.kind == FailureKind::StartedBefore;
        if !has_run {
            self.mounts.never_started();
        }

        let mut end = TaskEnd { message: failure.message, ..TaskEnd::default() };
        end.login_rejected = failure.kind == FailureKind::LoginRejected;
        if let FailureKind::VolumeMissing(name) = failure.kind {
            end.missing_volume = Some(name);
        }
        self.finish(if has_run { TaskPhase::Failed } else { TaskPhase::Rejected }, end);
    }

    /// The checks that the current run needs now. The caller probes the task accordingly.
    #[must_use]
    pub fn checks(&self, assignment: &Assignment) -> Vec<(Check, HealthCheck)> {
        let mut checks = self.checks.needed(&assignment.template, assignment.healthy_deadline);
        for (kind, check) in &mut checks {
            // A failed health check restarts the task, which a migration may not survive.
            if *kind == Check::Health && assignment.smoke.may_migrate() {
                check.start_period = Some(SPAN_MAX);
            }
        }
        checks
    }

    /// Whether the container's mounts must be scanned before anything else happens to the task.
    pub(super) fn needs_scan(
        &mut self,
        assignment: &Assignment,
        container: &Container,
        now: Tick,
    ) -> bool {
        if !assignment.watches_mounts || assignment.want == Want::Keep {
            return false;
        }
        match container.state {
            ContainerState::Created => false,
            ContainerState::Running(_) => {
                self.mounts.plan_scan(false, now)
                    && assignment.want == Want::Run
                    && !self.must_stop()
            }
            ContainerState::Exited(_) => self.mounts.plan_scan(true, now),
        }
    }

    /// Records the result of a scan of the task's mounts.
    pub fn record_scan(&mut self, scan: Scan, now: Tick) {
        self.mounts.record(scan, now);
    }

    /// Records that somebody has reached the task in a way that its scans don't show.
    pub const fn record_exposure(&mut self) {
        self.mounts.record_exposure();
    }

    /// Whether the node has yet to fetch the image of the task's successor.
    #[must_use]
    pub fn needs_prefetch(&self, assignment: &Assignment) -> bool {
        let is_open = |known: &Prefetch| known.outcome == PrefetchOutcome::Pending;
        assignment.next_image.is_some()
            && assignment.want == Want::Run
            && self.current_prefetch(assignment).is_none_or(is_open)
    }

    /// Records how far that is.
    pub fn record_prefetch(&mut self, prefetch: Prefetch) {
        self.prefetch = Some(prefetch);
    }

    fn current_prefetch(&self, assignment: &Assignment) -> Option<&Prefetch> {
        let asked_at = assignment.next_image.as_ref()?.asked_at;
        self.prefetch.as_ref().filter(|prefetch| prefetch.asked_at == asked_at)
    }

    /// Whether the current run needs another attempt of its smoke test.
    #[must_use]
    pub fn needs_smoke_test(&self, assignment: &Assignment) -> bool {
        self.run.is_some()
            && assignment.want == Want::Run
            && self.smoke.needs_attempt(&assignment.smoke)
    }

    /// Whether the node has to keep checking that the current run listens. It reports that like an
    /// attempt of the smoke test which has no pages, and which nobody has asked for.
    #[must_use]
    pub fn needs_port_check(&self, assignment: &Assignment) -> bool {
        self.run.is_some()
            && assignment.want == Want::Run
            && self.smoke.needs_port_check(&assignment.smoke)
    }

    /// Records an attempt of the smoke test in the run that started at `run`. Those of earlier runs
    /// are ignored.
    pub fn record_smoke_test(&mut self, run: u64, report: Report) {
        if self.run == Some(run) {
            self.smoke.record(report);
        }
    }

    /// Records the result of a check of the run that started at `run`. Results of earlier runs are
    /// ignored.
    pub fn record_check(&mut self, run: u64, check: Check, passes: bool, detail: String) {
        if self.run != Some(run) || self.phase.is_final() {
            return;
        }
        self.checks.record(check, passes);
        self.unhealthy = self.checks.is_unhealthy();
        if !passes {
            self.detail = detail;
        } else if !self.unhealthy && !self.checks.is_unready() {
            self.detail.clear();
        }
    }

    /// Records that a health probe of the run that started at `run` failed, which is not enough for
    /// a restart. The task gets no traffic until a probe succeeds, unless it's the last one.
    pub fn probe_failed(&mut self, run: u64, detail: String) {
        if self.run == Some(run) && !self.phase.is_final() {
            self.checks.fail();
            self.detail = detail;
        }
    }

    /// Records the result of a probe of the current run while its check has no status yet. If the
    /// task was ready before the agent restarted, a failed health probe takes it out of traffic.
    pub fn record_undecided_probe(&mut self, check: Check, detail: String) {
        if check == Check::Health && !detail.is_empty() {
            self.checks.fail();
        }
        self.detail = detail;
    }

    pub(super) fn stop_step(&self, key: &ContainerKey, stop: Stop) -> RuntimeStep {
        if self.kill {
            RuntimeStep::Kill(key.clone())
        } else {
            RuntimeStep::Stop(key.clone(), stop)
        }
    }

    /// Updates the state from the runtime's listing.
    pub(super) fn observe(
        &mut self,
        assignment: &Assignment,
        container: Option<&Container>,
        now: Tick,
    ) {
        // Read this first, because an exit resets the count.
        let saw_oom_kill = self.current_kills > 0;
        if let Some(container) = container {
            self.checks.set_image(container.health.as_ref());
            self.count_kills(container);

            let timeout = assignment.run.and_then(|run| run.timeout);
            if let Some(timeout) = timeout
                && container.is_running()
            {
                let time_left = timeout.saturating_sub(container.age);
                let deadline = *self.deadline.get_or_insert_with(|| now.after(time_left));
                self.timed_out = deadline <= now;
            }
        }

        let container_state = container.map(|container| &container.state);
        let new_exit = match container_state {
            Some(ContainerState::Created) => {
                self.is_exit_pending = true;
                None
            }
            Some(ContainerState::Running(run)) => {
                self.observe_running(*run, now);
                return;
            }
            Some(ContainerState::Exited(exit)) => {
                // It has run and has logs, even if it was too quick to be seen running.
                self.advance(TaskPhase::Running);
                self.is_exit_pending = false;

                // An exited container stays in the listing, but its exit only counts once.
                let is_new = self.counted_exit != Some(exit.at);
                self.counted_exit = Some(exit.at);
                if is_new && exit.out_of_memory {
                    self.oom_kills += 1;
                }
                is_new.then(|| self.exit_cause(exit, saw_oom_kill))
            }
            None => {
                let has_vanished = std::mem::take(&mut self.is_exit_pending);
                has_vanished.then(removed_cause)
            }
        };

        self.run = None;
        if self.phase.is_final() {
            return;
        }
        match assignment.want {
            Want::Run => {
                if let Some(cause) = new_exit {
                    self.handle_exit(assignment, cause, now);
                }
            }
            Want::Stop => self.finish_stop(assignment, container_state, new_exit),
            Want::Keep => {}
        }
    }

    fn count_kills(&mut self, container: &Container) {
        match container.state {
            ContainerState::Running(run) if self.run == Some(run) => {
                self.current_kills = self.current_kills.max(container.oom_kills);
            }
            ContainerState::Running(_) => {
                self.earlier_kills += self.current_kills;
                self.current_kills = container.oom_kills;
            }
            ContainerState::Exited(exit) if self.counted_exit != Some(exit.at) => {
                self.earlier_kills += self.current_kills.max(exit.out_of_memory.into());
                self.current_kills = 0;
            }
            ContainerState::Created | ContainerState::Exited(_) => {}
        }
    }

    fn observe_running(&mut self, run: u64, now: Tick) {
        self.is_exit_pending = true;
        if self.run == Some(run) {
            // An adopted run has started earlier, but the agent can't tell when on its own clock.
            self.running_since.get_or_insert(now);
            return;
        }

        // A new run has to pass its checks again.
        self.run = Some(run);
        self.running_since = Some(now);
        self.checks.clear();
        self.smoke = SmokeGate::default();
        self.unhealthy = false;
        if !self.phase.is_final() {
            self.advance(TaskPhase::Running);
            self.due = None;
            self.failures = 0;
            self.detail.clear();
        }
    }

    fn advance(&mut self, phase: TaskPhase) {
        self.phase = self.phase.max(phase);
    }

    fn finish(&mut self, phase: TaskPhase, end: TaskEnd) {
        self.phase = phase;
        self.detail.clone_from(&end.message);
        self.end = Some(end);
        self.due = None;
    }

    fn exit_cause(&self, exit: &Exit, saw_oom_kill: bool) -> Cause {
        let had_oom_kill = exit.out_of_memory || saw_oom_kill;
        let failed_check =
            self.unhealthy.then(|| unhealthy_message(&self.detail, &self.checks, had_oom_kill));
        Cause::of(exit, failed_check)
    }

    /// Decides what follows when the task's container exits on its own: a restart, or the final
    /// phase.
    fn handle_exit(&mut self, assignment: &Assignment, mut cause: Cause, now: Tick) {
        if cause.kind == ExitKind::Finished
            && let Some(why) = self.why_unfinished(assignment)
        {
            cause.kind = ExitKind::Failed;
            cause.message = format!("{}, but {why}", cause.message);
        }

        let Cause { code, out_of_memory, kind, message } = cause;
        let failed = kind != ExitKind::Finished;
        if kind == ExitKind::Failed {
            self.crashes = self.crashes.saturating_add(1);
        }

        let policy = &assignment.restart;
        self.was_unhealthy = self.unhealthy;
        self.unhealthy = false;
        self.forget_restarts(policy.window, now);
        self.reset_backoff_after_batch(kind, now);
        let wants_restart = match policy.condition {
            RestartCondition::Any => true,
            RestartCondition::OnFailure => failed,
            RestartCondition::Never => false,
        };

        // There's no backoff: the task has done nothing wrong, and the runtime has only just come
        // back.
        if wants_restart && kind == ExitKind::Interrupted {
            self.interruptions.push_back(now);
            self.detail = message;
            return;
        }

        let restart_count = u32::try_from(self.restarts.len()).unwrap_or(u32::MAX);
        if wants_restart && restart_count < policy.attempts {
            let backoff = policy.backoff(restart_count);
            self.restarts.push_back(now);
            self.due = Some(now.after(backoff));
            let attempts = policy.attempts;
            self.detail =
                format!("{message}: restart {} of {attempts} after {backoff:?}", restart_count + 1);
            self.last_end = message;
            return;
        }

        let phase = if failed || wants_restart { TaskPhase::Failed } else { TaskPhase::Completed };
        let timeout = assignment.run.and_then(|run| run.timeout);
        let message = if self.timed_out
            && let Some(timeout) = timeout
        {
            format!("stopped at its timeout of {}", Span(timeout))
        } else if wants_restart && policy.attempts > 0 {
            let window = policy.window;
            format!(
                "{message}; restarted {restart_count} times within {window:?}, another task replaces it"
            )
        } else {
            message
        };

        let timed_out = self.timed_out;
        self.finish(
            phase,
            TaskEnd { code, out_of_memory, timed_out, message, ..TaskEnd::default() },
        );
    }

    /// Why an exit with 0 is a failure of a new version, if it is one.
    fn why_unfinished(&self, assignment: &Assignment) -> Option<&'static str> {
        if assignment.smoke.expects_server() {
            return Some("a server must keep running in the foreground");
        }

        // Only judge the successor of a running task, because a one-off command looks like a worker
        // in every other way.
        let would_complete = assignment.restart.condition != RestartCondition::Any;
        (would_complete && assignment.smoke.replaces_worker()).then_some(
            "the old version kept running (give a one-off command `restart: \"no\"` and no health check)",
        )
    }

    /// Some workers exit with 0 after each batch, to be restarted. That's no crash loop, so it uses
    /// up no attempts.
    fn reset_backoff_after_batch(&mut self, exit: ExitKind, now: Tick) {
        let uptime = self.running_since.take().map(|since| now.since(since));
        if exit == ExitKind::Finished && uptime.is_some_and(|uptime| uptime >= BATCH_MIN) {
            self.restarts.clear();
        }
    }

    /// Ends a task that was told to stop, now that nothing of it runs.
    fn finish_stop(
        &mut self,
        assignment: &Assignment,
        container: Option<&ContainerState>,
        new_exit: Option<Cause>,
    ) {
        let exit = match container {
            Some(ContainerState::Exited(exit)) => Some(exit),
            Some(ContainerState::Created | ContainerState::Running(_)) | None => None,
        };

        let message = match (exit.map(|exit| exit.code), new_exit) {
            (Some(Some(SIGKILL_CODE)), _) => stop_timeout_message(&assignment.template),
            (Some(Some(code)), _) => code_message(code),
            (Some(None), _) => "stopped".to_owned(),
            (None, Some(cause)) => cause.message,
            // Don't claim that an attached run never started: its client may have started it since
            // the last listing.
            (None, None) if assignment.run.is_some_and(|run| run.is_attached) => {
                "stopped".to_owned()
            }
            (None, None) => "stopped before it started".to_owned(),
        };

        let code = exit.and_then(|exit| exit.code);
        let out_of_memory = exit.is_some_and(|exit| exit.out_of_memory);
        self.finish(
            TaskPhase::Stopped,
            TaskEnd { code, out_of_memory, message, ..TaskEnd::default() },
        );
    }

    fn forget_restarts(&mut self, window: Duration, now: Tick) {
        self.restarts.retain(|at| now.since(*at) < window);
        self.interruptions.retain(|at| now.since(*at) < window);
    }
}
