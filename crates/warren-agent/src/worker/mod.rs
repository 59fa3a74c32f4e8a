//! The part of the agent that runs tasks. It combines what the container runtime lists, what task
//! runners report and what probes find, and decides what to do.

mod checks;
mod desired;
mod disconnect;
mod file_gc;
mod jobs;
mod prefetch;
mod runtime_link;
mod smoke;

use self::checks::{checks, smoke_target};
pub(super) use self::desired::DesiredState;
use self::jobs::RunningJob;
pub(super) use self::runtime_link::NOT_ASKED;
use self::runtime_link::{Link, REOPEN_AFTER, RESUBSCRIBE_AFTER, wait_for_event};
use self::smoke::{Attempt, SmokeTester};
use crate::cache::Cached;
use crate::image_gc;
use crate::metrics;
use crate::pauses::Pauses;
use crate::prober::{ProbeResult, ProbeTargets, Prober};
use crate::runtime::{self, OpenRuntime, TaskContainer, with_timeout};
use crate::task_files::TaskFiles;
use crate::task_runner::{Done, Progress};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use warren_core::assignment::{Assignments, Want};
use warren_core::converge::health::HealthStatus;
use warren_core::converge::{
    self, Check, ContainerState as State, ConvergeResult, Inputs, OrphanPolicy, TaskState,
    TaskStatus, converge,
};
use warren_core::id::TaskId;
use warren_core::spec::PinnedImage;
use warren_core::time::Tick;
use warren_drivers::network::kernel::conntrack::ConnectionWatch;
use warren_drivers::runtime::{BoxStream, Container, ContainerRuntime, NetworkSpec, RuntimeError};

/// How often containers are listed even without an event, which bounds the delay from a lost one.
pub(crate) const LIST_EVERY: Duration = Duration::from_secs(10);
/// Delay between a change of tasks and the removal of unused images. A rollback may follow, and
/// there's no hurry.
const CLEAN_AFTER: Duration = Duration::from_secs(60);
/// The timeout for removing images. The rest is removed next time.
const CLEAN_TIMEOUT: Duration = Duration::from_secs(120);

/// Results of child tasks.
pub(super) enum Work {
    /// A task runner finished.
    Done(Done),
    Opened(Result<(Arc<dyn ContainerRuntime>, NetworkSpec), RuntimeError>),
    Listed(Result<Vec<Container>, RuntimeError>),
    /// The runtime's event stream opened, or failed to.
    Events(Result<BoxStream<()>, RuntimeError>),
    /// Something changed in the runtime. `None` if the event stream has ended.
    Hint(Option<BoxStream<()>>),
    Cleaned(Result<Vec<PinnedImage>, RuntimeError>),
    /// Files of finished tasks were removed.
    Swept(std::io::Result<bool>),
    SmokeTested(Attempt),
    /// A child task panicked.
    Panicked,
}

/// The state of the worker after a turn.
pub(super) struct WorkerState {
    pub(super) statuses: BTreeMap<TaskId, TaskStatus>,
    /// Why running containers without an assignment are kept.
    pub(super) hold_reason: Option<String>,
    /// The network of the tasks, if it was prepared since the last turn.
    pub(super) network: Option<NetworkSpec>,
}

/// The last list of containers.
#[derive(Default)]
struct Listing {
    containers: Vec<converge::Container>,
    /// The same, as the runtime describes them.
    all: Vec<Container>,
    /// The running containers, with what their probes need.
    running: BTreeMap<TaskId, Container>,
    by_task: Arc<BTreeMap<TaskId, TaskContainer>>,
}

impl Listing {
    fn new(containers: &[Container]) -> Self {
        let mut listing = Self { all: containers.to_vec(), ..Self::default() };
        let mut by_task = BTreeMap::new();
        for container in containers {
            let observed = runtime::container(container);
            let run = match observed.state {
                State::Running(run) => Some(run),
                State::Created | State::Exited(_) => None,
            };
            if run.is_some() {
                listing.running.insert(observed.task, container.clone());
            }

            let labels = &container.labels;
            let entry = TaskContainer {
                container: container.id.clone(),
                service: labels.service.clone(),
                title: labels.slot.task_name(&labels.service),
                run,
                is_spent: labels.slot.is_run() && observed.state != State::Created,
            };
            by_task.insert(observed.task, entry);
            listing.containers.push(observed);
        }

        listing.by_task = Arc::new(by_task);
        listing
    }
}

/// What the last image cleanup was scheduled for. A change schedules another.
struct CleanupInputs {
    assignments: Arc<Assignments>,
    /// The number of services whose images are kept.
    service_count: usize,
}

pub(super) struct Worker {
    open: OpenRuntime,
    link: Link,
    network: Option<NetworkSpec>,
    /// Whether the network was prepared since the last turn.
    is_network_new: bool,
    /// Why the state of the containers is unknown. `None` while the runtime is responding.
    runtime_problem: Option<String>,
    listing: Option<Listing>,
    /// When to list containers again, and whether a list was requested.
    list_at: Tick,
    is_listing: bool,
    /// Whether something happened since the current list was requested.
    list_again: bool,
    is_subscribed: bool,
    task_states: BTreeMap<TaskId, TaskState>,
    /// Tasks with a running task runner.
    busy: BTreeMap<TaskId, RunningJob>,
    /// Tasks whose task runner has finished since `listing` was requested, so it may not reflect
    /// the result. No decisions are made about them.
    stale: BTreeSet<TaskId>,
    /// The subset of `stale` whose result the next listing will reflect.
    stale_until_next_listing: BTreeSet<TaskId>,
    jobs: JoinSet<Done>,
    work: JoinSet<Work>,
    progress: mpsc::Sender<Progress>,
    prober: Prober,
    pauses: Pauses,
    smoke: SmokeTester,
    prefetcher: prefetch::Prefetcher,
    resolved: BTreeMap<TaskId, PinnedImage>,
    /// The watches of tasks on trial, between their task runners.
    connections: BTreeMap<TaskId, ConnectionWatch>,
    /// The tasks of runs whose output is part of their service's logs.
    public_runs: BTreeSet<TaskId>,
    wake_at: Option<Tick>,
    cleaned_for: Option<CleanupInputs>,
    clean_at: Option<Tick>,
    cleaning: bool,
    task_files: TaskFiles,
    files: file_gc::Files,
    disconnect: disconnect::Disconnect,
}

impl Worker {
    pub(super) fn new(
        open: OpenRuntime,
        cached: &Cached,
        task_files: TaskFiles,
        progress: mpsc::Sender<Progress>,
        probe_sender: mpsc::Sender<ProbeResult>,
    ) -> Self {
        // Initialize the counter, so that Prometheus sees the first restart.
        metrics::warren_agent_restarts_total().increment(0);
        let adopted = cached.ready.iter().map(|(task, run)| (*task, TaskState::adopted(*run)));
        let pauses = Pauses::default();

        Self {
            open,
            link: Link::Closed(Tick::default()),
            network: None,
            is_network_new: false,
            runtime_problem: Some(NOT_ASKED.to_owned()),
            listing: None,
            list_at: Tick::default(),
            is_listing: false,
            list_again: false,
            is_subscribed: false,
            task_states: adopted.collect(),
            busy: BTreeMap::new(),
            stale: BTreeSet::new(),
            stale_until_next_listing: BTreeSet::new(),
            jobs: JoinSet::new(),
            work: JoinSet::new(),
            progress,
            prober: Prober::new(probe_sender, pauses.clone()),
            pauses,
            smoke: SmokeTester::default(),
            connections: BTreeMap::new(),
            prefetcher: prefetch::Prefetcher::default(),
            resolved: BTreeMap::new(),
            public_runs: BTreeSet::new(),
            wake_at: None,
            cleaned_for: None,
            clean_at: None,
            cleaning: false,
            task_files,
            files: file_gc::Files::default(),
            disconnect: disconnect::Disconnect::default(),
        }
    }

    pub(super) fn runtime(&self) -> Option<&Arc<dyn ContainerRuntime>> {
        match &self.link {
            Link::Open(runtime) => Some(runtime),
            Link::Closed(_) | Link::Opening => None,
        }
    }

    /// Records that a user runs a command in a task. A restore could discard what it writes.
    pub(super) fn note_exec(&mut self, task: TaskId) {
        if let Some(state) = self.task_states.get_mut(&task) {
            state.record_exposure();
        }
    }

    pub(super) const fn pauses(&self) -> &Pauses {
        &self.pauses
    }

    pub(super) fn resolved(&self) -> &BTreeMap<TaskId, PinnedImage> {
        &self.resolved
    }

    /// The current run of a task.
    pub(super) fn run(&self, task: TaskId) -> Option<u64> {
        self.task_states.get(&task).and_then(TaskState::run)
    }

    /// How many of a task's runs were OOM-killed.
    pub(super) fn oom_kills(&self, task: TaskId) -> u32 {
        self.task_states.get(&task).map_or(0, TaskState::oom_kills)
    }

    /// The tasks that are running, as far as the agent knows.
    pub(super) fn running(&self) -> BTreeSet<TaskId> {
        match &self.listing {
            Some(listing) => listing.running.keys().copied().collect(),
            // Before the first list, every task that ran before may still run.
            None => self.task_states.keys().copied().collect(),
        }
    }

    pub(super) fn containers(&self) -> &Arc<BTreeMap<TaskId, TaskContainer>> {
        static EMPTY: std::sync::LazyLock<Arc<BTreeMap<TaskId, TaskContainer>>> =
            std::sync::LazyLock::new(Arc::default);
        self.listing.as_ref().map_or(&EMPTY, |listing| &listing.by_task)
    }

    /// When the worker must act even if nothing happens.
    pub(super) fn wake_at(&self, desired: DesiredState<'_>) -> Option<Tick> {
        let link = match (&self.link, self.is_listing) {
            // Before the first session, the agent does not know whose containers to list.
            (Link::Closed(at), _) => desired.membership.is_some().then_some(*at),
            (Link::Open(_), false) => Some(self.list_at),
            (Link::Open(_), true) | (Link::Opening, _) => None,
        };
        [link, self.wake_at, self.clean_at, self.disconnect.at].into_iter().flatten().min()
    }

    /// Waits for the next child task to finish.
    pub(super) async fn next(&mut self) -> Work {
        let Self { jobs, work, smoke, .. } = self;
        tokio::select! {
            Some(done) = jobs.join_next() => done.map_or(Work::Panicked, Work::Done),
            Some(work) = work.join_next() => work.unwrap_or(Work::Panicked),
            Some(attempt) = smoke.next() => Work::SmokeTested(attempt),
            else => std::future::pending().await,
        }
    }

    pub(super) fn handle_progress(&mut self, progress: Progress) {
        match progress {
            Progress::Begun(task, step) => {
                if let Some(state) = self.task_states.get_mut(&task) {
                    state.begin(&step);
                }
            }
            Progress::Note(task, note) => {
                if let Some(state) = self.task_states.get_mut(&task) {
                    state.note(note);
                }
            }
            Progress::Prefetch(task, prefetch) => {
                if let Some(state) = self.task_states.get_mut(&task) {
                    state.record_prefetch(prefetch);
                }
            }
        }
    }

    fn handle_done(&mut self, done: Done, now: Tick) {
        let Done { task, image, scans, connections, result } = done;
        self.busy.remove(&task);
        self.stale.insert(task);
        self.list_soon(now);
        if let Some(image) = image {
            self.resolved.insert(task, image);
        }
        if let Some(watch) = connections {
            self.connections.insert(task, watch);
        }

        let state = self.task_states.entry(task).or_default();
        for found in scans {
            state.record_scan(found, now);
        }
        match result {
            Ok(()) => state.record_success(),
            Err((step, failure)) => state.record_failure(&step, failure, now),
        }
    }

    pub(super) fn handle_probe_result(&mut self, result: ProbeResult) {
        let ProbeResult { task, check, run, status, detail } = result;
        let Some(state) = self.task_states.get_mut(&task) else { return };
        if state.run() != Some(run) {
            return;
        }
        let Some(status) = status else { return state.record_undecided_probe(check, detail) };

        tracing::info!(%task, ?check, ?status, detail, "health check changed");
        match (status, check) {
            // Only health checks can fail without a decision about the task.
            (HealthStatus::Failing, Check::Health) => state.probe_failed(run, detail),
            (HealthStatus::Unknown | HealthStatus::Failing, _) => {}
            (HealthStatus::Healthy, _) => state.record_check(run, check, true, detail),
            (HealthStatus::Unhealthy, _) => {
                if check == Check::Health {
                    metrics::warren_agent_unhealthy_total().increment(1);
                }
                state.record_check(run, check, false, detail);
            }
        }
    }

    pub(super) fn handle_work(&mut self, work: Work, now: Tick) {
        match work {
            Work::Done(done) => self.handle_done(done, now),
            Work::Opened(Ok((runtime, network))) => {
                self.network = Some(network);
                self.is_network_new = true;
                self.link = Link::Open(runtime);
                self.list_at = now;
            }
            Work::Opened(Err(error)) => {
                self.link = Link::Closed(now.after(REOPEN_AFTER));
                self.handle_runtime_error(&error);
            }
            Work::Listed(Ok(containers)) => self.handle_listing(&containers, now),
            Work::Listed(Err(error)) => {
                self.is_listing = false;
                // The runtime is opened again, because its network may be gone.
                self.link = Link::Closed(now.after(REOPEN_AFTER));
                self.handle_runtime_error(&error);
            }
            Work::Events(Ok(stream)) | Work::Hint(Some(stream)) => {
                self.list_soon(now);
                self.work.spawn(wait_for_event(stream));
            }
            Work::Events(Err(_)) => self.is_subscribed = false,
            Work::Hint(None) => {
                // The stream has ended. List soon, which resubscribes and shows whether the runtime
                // itself is down.
                self.is_subscribed = false;
                self.list_at = self.list_at.min(now.after(RESUBSCRIBE_AFTER));
            }
            Work::Cleaned(cleaned) => {
                self.cleaning = false;
                match cleaned {
                    Ok(removed) if removed.is_empty() => {}
                    Ok(removed) => tracing::info!(images = removed.len(), "images removed"),
                    Err(error) => tracing::warn!(%error, "cannot clean up images"),
                }
            }
            Work::Swept(swept) => self.handle_sweep_result(swept),
            Work::SmokeTested(Attempt { task, run, report }) => {
                if let (Some(state), Some(report)) = (self.task_states.get_mut(&task), report) {
                    state.record_smoke_test(run, report);
                }
            }
            Work::Panicked => self.restart_children(now),
        }
    }

    /// Recovers after a child task panicked and its result was lost.
    fn restart_children(&mut self, now: Tick) {
        tracing::error!("a child task of the agent panicked, restarting all of them");

        // Dropping the old sets aborts the other children.
        self.jobs = JoinSet::new();
        self.work = JoinSet::new();
        self.busy.clear();

        self.is_listing = false;
        self.is_subscribed = false;
        self.cleaning = false;
        self.files = file_gc::Files::default();
        self.listing = None;
        self.link = Link::Closed(now.after(REOPEN_AFTER));
    }

    fn list_soon(&mut self, now: Tick) {
        self.list_at = now;
        self.list_again = self.is_listing;
    }

    fn handle_listing(&mut self, containers: &[Container], now: Tick) {
        self.is_listing = false;
        self.list_at = now.after(LIST_EVERY);
        if self.runtime_problem.take().is_some() {
            tracing::info!(containers = containers.len(), "container runtime responds");
        }

        let done = std::mem::take(&mut self.stale_until_next_listing);
        self.stale.retain(|task| !done.contains(task));
        if std::mem::take(&mut self.list_again) {
            self.list_at = now;
        }

        self.listing = Some(Listing::new(containers));
    }

    /// Brings the runtime in line with the assignments. It may be called at any time.
    pub(super) fn turn(&mut self, desired: DesiredState<'_>, now: Tick) -> WorkerState {
        self.reach_runtime(desired, now);
        metrics::warren_agent_runtime_up().set(f64::from(self.runtime_problem.is_none()));
        let is_network_new = std::mem::take(&mut self.is_network_new);
        let network = if is_network_new { self.network.clone() } else { None };

        let assignments = self.disconnect.assignments(desired, now);
        self.resolved.retain(|task, _| assignments.contains_key(task));
        self.drop_connection_watches(&assignments);
        self.cancel_starts(&assignments);
        self.prefetch_images(&assignments);
        self.note_public_runs(&assignments);
        self.clean_images(desired, now);

        let (Some(membership), Some(listing)) = (desired.membership, &self.listing) else {
            self.wake_at = None;
            let why = self.runtime_problem.clone().unwrap_or_default();
            let statuses =
                converge::last_known_statuses(&assignments, &mut self.task_states, &why, now);
            return WorkerState { statuses, hold_reason: None, network };
        };

        let busy = self.busy.keys().chain(&self.stale).copied().collect();
        let inputs = Inputs {
            assignments: &assignments,
            containers: &listing.containers,
            busy: &busy,
            epoch: membership.epoch,
            sweep: desired.orphans,
            lease: desired.lease,
        };
        let ConvergeResult { jobs, statuses, wake_at, held } =
            converge(inputs, &mut self.task_states, now);
        self.wake_at = wake_at;

        self.start_jobs(jobs, &assignments, membership, desired.options);
        self.update_probes(&assignments, &statuses);
        self.sweep_files(&statuses, &assignments);
        WorkerState { statuses, hold_reason: held, network }
    }

    /// Starts the probes of all running tasks.
    fn update_probes(
        &mut self,
        assignments: &Assignments,
        statuses: &BTreeMap<TaskId, TaskStatus>,
    ) {
        let (Some(runtime), Some(listing)) = (self.runtime().cloned(), &self.listing) else {
            return;
        };

        let mut targets = ProbeTargets::new();
        let mut smoke_targets = BTreeMap::new();
        for (task, container) in &listing.running {
            let Some(assignment) = assignments.get(task) else { continue };
            let is_live = statuses.get(task).is_some_and(|status| !status.phase.is_final());
            if assignment.want != Want::Run || !is_live {
                continue;
            }

            let Some(state) = self.task_states.get(task) else { continue };
            targets.extend(checks(assignment, container, state));
            if let Some(target) = smoke_target(assignment, container, state) {
                smoke_targets.insert(*task, target);
            }
        }

        self.prober.set_targets(targets, &runtime);
        self.smoke.set_targets(smoke_targets, &runtime);
    }

    /// Removes unused images, some time after the tasks changed or a service was deleted.
    fn clean_images(&mut self, desired: DesiredState<'_>, now: Tick) {
        let assignments = desired.assignments;
        let service_count = desired.recent.len();
        // Comparing pointers is enough: `cleaned_for` holds on to the old `Arc`, so a change needs
        // a new allocation.
        let is_same = |last: &CleanupInputs| {
            Arc::ptr_eq(&last.assignments, assignments) && last.service_count == service_count
        };
        if !self.cleaned_for.as_ref().is_some_and(is_same) {
            self.cleaned_for =
                Some(CleanupInputs { assignments: Arc::clone(assignments), service_count });
            self.clean_at = Some(now.after(CLEAN_AFTER));
        }
        if self.clean_at.is_none_or(|at| at > now) {
            return;
        }

        // Postpone the cleanup until the leader has sent assignments, which say what images the
        // node needs.
        let is_synced = desired.orphans != OrphanPolicy::Hold;
        let is_idle = self.busy.is_empty() && !self.cleaning;
        let runtime = match self.runtime() {
            Some(runtime) if is_synced && is_idle => Arc::clone(runtime),
            Some(_) | None => {
                self.clean_at = Some(now.after(CLEAN_AFTER));
                return;
            }
        };

        let keep = image_gc::keep(desired.recent, assignments, &self.resolved);
        self.work.spawn(async move {
            let cleaned = with_timeout("cleaning images up", CLEAN_TIMEOUT, runtime.cleanup(&keep));
            Work::Cleaned(cleaned.await)
        });
        self.cleaning = true;
        self.clean_at = None;
    }
}

#[cfg(test)]
mod tests;
