//! Runs tasks' health and readiness probes, and reports when a result changes. Each probe of each
//! run has its own loop, which is aborted when the task leaves the target list.

use crate::pauses::Pauses;
use crate::runtime::unix_nanos;
use crate::stall;
use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use tokio::sync::{Semaphore, mpsc};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, timeout};
use warren_core::converge::Check;
use warren_core::converge::health::{HealthFold, HealthStatus};
use warren_core::id::TaskId;
use warren_core::spec::{HealthCheck, Probe};
use warren_core::time::Tick;
use warren_drivers::probe::{ProbeOutcome, Target, probe};
use warren_drivers::runtime::{ContainerKey, ContainerRuntime};

/// Maximum number of concurrent probes, not counting slow ones. 252 tasks whose probes take 2s
/// every 10s need 51.
const CONCURRENT_MAX: usize = 64;
/// A probe that takes this long gives up its permit: by then it's only waiting for its task, and
/// must not hold up other probes.
const SLOW_AFTER: Duration = Duration::from_secs(2);
/// How long a snapshot's pause waits for an exec probe. A command that has run for this long is
/// past its start.
const COMMAND_START_MAX: Duration = Duration::from_secs(10);
/// Capacity of the result queue: two per task on a node.
pub(crate) const PROBE_RESULTS_QUEUED: usize = 512;
/// Probes of tasks that started together are staggered over one part in this many of their
/// interval.
const STAGGER_DIVISOR: u32 = 10;
/// The number of different delays. A task's ID selects one.
const STAGGER_STEPS: u32 = 16;

/// A running task and its probe.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct ProbeTarget {
    pub(crate) check: HealthCheck,
    /// When the run started, in wall-clock nanoseconds. This also identifies the run.
    pub(crate) run: u64,
    pub(crate) address: Ipv4Addr,
    pub(crate) container: ContainerKey,
}

/// All probes that must run.
pub(crate) type ProbeTargets = BTreeMap<(TaskId, Check), ProbeTarget>;

/// A probe result. It's reported when it changes the task's state, and when a probe fails before
/// there is a state.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct ProbeResult {
    pub(crate) task: TaskId,
    pub(crate) check: Check,
    pub(crate) run: u64,
    /// The new state, or `None` before the first one.
    pub(crate) status: Option<HealthStatus>,
    /// Why the last probe failed.
    pub(crate) detail: String,
}

/// The running probes of a node.
pub(crate) struct Prober {
    loops: JoinSet<()>,
    active: BTreeMap<(TaskId, Check), ActiveProbe>,
    permits: Arc<Semaphore>,
    pauses: Pauses,
    result_sender: mpsc::Sender<ProbeResult>,
}

/// A running [`ProbeLoop`].
struct ActiveProbe {
    target: ProbeTarget,
    handle: AbortHandle,
}

impl Prober {
    /// A prober without tasks. It sends results to `result_sender`.
    pub(crate) fn new(result_sender: mpsc::Sender<ProbeResult>, pauses: Pauses) -> Self {
        let permits = Arc::new(Semaphore::new(CONCURRENT_MAX));
        Self { loops: JoinSet::new(), active: BTreeMap::new(), permits, pauses, result_sender }
    }

    /// Stops all exec probes until they're requested again.
    pub(crate) fn pause_commands(&mut self) {
        self.active.retain(|_, ActiveProbe { target, handle }| {
            let command = matches!(target.check.probe, Probe::Exec { .. });
            if command {
                handle.abort();
            }
            !command
        });
    }

    /// Runs exactly the probes of `targets` from now on.
    pub(crate) fn set_targets(
        &mut self,
        targets: ProbeTargets,
        runtime: &Arc<dyn ContainerRuntime>,
    ) {
        // Reap the loops that have exited.
        while self.loops.try_join_next().is_some() {}

        self.active.retain(|key, ActiveProbe { target, handle }| {
            let is_wanted = targets.get(key).is_some_and(|wanted| wanted == target);
            if !is_wanted {
                handle.abort();
            }
            is_wanted
        });

        for ((task, check), target) in targets {
            if self.active.contains_key(&(task, check)) {
                continue;
            }
            let probe_loop = ProbeLoop {
                task,
                kind: check,
                target: target.clone(),
                runtime: Arc::clone(runtime),
                permits: Arc::clone(&self.permits),
                pauses: self.pauses.clone(),
                result_sender: self.result_sender.clone(),
            };
            let handle = self.loops.spawn(probe_loop.run());
            self.active.insert((task, check), ActiveProbe { target, handle });
        }
    }
}

/// Runs one probe of one run of a task.
struct ProbeLoop {
    task: TaskId,
    kind: Check,
    target: ProbeTarget,
    runtime: Arc<dyn ContainerRuntime>,
    permits: Arc<Semaphore>,
    pauses: Pauses,
    result_sender: mpsc::Sender<ProbeResult>,
}

impl ProbeLoop {
    async fn run(self) {
        let check = &self.target.check;
        // Count ticks from the start of the run. `target.run` is that time, in Unix nanoseconds.
        let age_ns = unix_nanos(SystemTime::now()).saturating_sub(self.target.run);
        let age = Duration::from_nanos(age_ns);
        let loop_start = Instant::now();
        let current_tick = || Tick::from_ms(0).after(age).after(loop_start.elapsed());
        let run_start = Tick::from_ms(0);
        let step = u32::try_from(self.task.0 % u64::from(STAGGER_STEPS)).unwrap_or(0);
        let stagger = check.interval / STAGGER_DIVISOR / STAGGER_STEPS * step;

        let mut fold = HealthFold::default();
        let mut last_detail = String::new();
        loop {
            // Let a slow probe finish without its permit, so that it doesn't hold up the others.
            let Ok(permit) = self.permits.acquire().await else { return };
            let started_at = Instant::now();
            let mut attempt = pin!(stall::measure(self.probe_once()));
            let fast_result = timeout(SLOW_AFTER, &mut attempt).await;
            drop(permit);
            let (outcome, stalled) = match fast_result {
                Ok(measured) => measured,
                Err(_) => attempt.await,
            };

            // A task can't respond while it's paused for a snapshot, so repeat the probe after
            // that.
            if !outcome.passed() && self.pauses.has_paused(&self.target.container, started_at) {
                drop(self.pauses.exclude().await);
                continue;
            }
            if !outcome.passed() && fold.try_excuse(check, stalled) {
                tracing::warn!(task = %self.task, ?stalled, "repeating a probe, because this node was stalled");
                continue;
            }

            let now = current_tick();
            let new_status = fold.observe(check, run_start, now, outcome.passed());
            let detail = match outcome {
                ProbeOutcome::Pass => String::new(),
                ProbeOutcome::Fail(reason) => reason,
            };
            let has_new_reason = fold.status() == HealthStatus::Unknown && detail != last_detail;
            if new_status.is_some() || has_new_reason {
                last_detail.clone_from(&detail);
                if !self.report(new_status, detail).await {
                    return;
                }
            }

            let wait = fold.next_at(check, run_start, now).since(now);
            let healthy = fold.status() == HealthStatus::Healthy;
            tokio::time::sleep(if healthy { wait + stagger } else { wait }).await;
        }
    }

    async fn probe_once(&self) -> ProbeOutcome {
        let check = &self.target.check;
        let target = Target {
            address: self.target.address,
            container: &self.target.container,
            runtime: &*self.runtime,
        };
        let mut attempt =
            pin!(probe(&check.probe, check.timeout.max(Duration::from_millis(1)), target));

        // If Docker pauses a container while `runc exec` is entering it, the two deadlock and it
        // stays frozen.
        if matches!(check.probe, Probe::Exec { .. }) {
            let _no_pause = self.pauses.exclude().await;
            if let Ok(outcome) = timeout(COMMAND_START_MAX, &mut attempt).await {
                return outcome;
            }
        }
        attempt.await
    }

    async fn report(&self, status: Option<HealthStatus>, detail: String) -> bool {
        let Self { task, kind, .. } = *self;
        let result = ProbeResult { task, check: kind, run: self.target.run, status, detail };
        self.result_sender.send(result).await.is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::Sim;
    use std::net::TcpListener;

    #[tokio::test(start_paused = true)]
    async fn probes_that_hang_do_not_hold_up_those_of_other_tasks() {
        // Nothing accepts its connections, so requests get no response.
        let server = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let port = server.local_addr().unwrap().port();
        let target = |id: u64, probe: Probe| {
            let timeout = Duration::from_secs(3_600);
            let check = HealthCheck { timeout, ..HealthCheck::new(probe) };
            let (address, container) = (Ipv4Addr::LOCALHOST, ContainerKey(id.to_string()));
            ((TaskId(id), Check::Health), ProbeTarget { check, run: 1, address, container })
        };
        let last = u64::try_from(CONCURRENT_MAX).unwrap() + 1;
        let http = || Probe::Http { port, path: "/".to_owned(), headers: BTreeMap::new() };
        let hanging = (1..last).map(|id| target(id, http()));
        let targets = hanging.chain([target(last, Probe::Tcp { port })]).collect();
        let runtime: Arc<dyn ContainerRuntime> = Arc::new(Sim::new());
        let (result_sender, mut results) = mpsc::channel(PROBE_RESULTS_QUEUED);
        let mut prober = Prober::new(result_sender, Pauses::default());
        prober.set_targets(targets, &runtime);
        assert_eq!(results.recv().await.unwrap().task, TaskId(last));
    }

    #[tokio::test(start_paused = true)]
    async fn no_command_starts_during_a_pause() {
        let check = HealthCheck::new(Probe::Exec { command: vec!["true".to_owned()] });
        let container = ContainerKey("db".to_owned());
        let target = ProbeTarget { check, run: 1, address: Ipv4Addr::LOCALHOST, container };
        let runtime: Arc<dyn ContainerRuntime> = Arc::new(Sim::new());
        let (result_sender, mut results) = mpsc::channel(PROBE_RESULTS_QUEUED);
        let pauses = Pauses::default();
        let mut prober = Prober::new(result_sender, pauses.clone());

        let pause = pauses.begin().await;
        prober.set_targets([((TaskId(1), Check::Health), target)].into(), &runtime);
        assert!(timeout(Duration::from_secs(60), results.recv()).await.is_err());

        drop(pause);
        assert_eq!(results.recv().await.unwrap().task, TaskId(1));
    }

    #[tokio::test(start_paused = true)]
    async fn probe_is_repeated_if_the_agent_was_stalled() {
        let silent_server = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let port = silent_server.local_addr().unwrap().port();
        let probe = Probe::Http { port, path: "/".to_owned(), headers: BTreeMap::new() };
        let check = HealthCheck { retries: 1, ..HealthCheck::new(probe) };
        let limit = check.timeout;
        let container = ContainerKey("web".to_owned());
        let target = ProbeTarget { check, run: 1, address: Ipv4Addr::LOCALHOST, container };

        let runtime: Arc<dyn ContainerRuntime> = Arc::new(Sim::new());
        let (result_sender, mut results) = mpsc::channel(PROBE_RESULTS_QUEUED);
        let mut prober = Prober::new(result_sender, Pauses::default());
        prober.set_targets([((TaskId(1), Check::Health), target)].into(), &runtime);

        // The clock jumps past the timeout while the probe is under way.
        tokio::time::sleep(limit / 10).await;
        tokio::time::advance(limit * 2).await;
        let resumed = Instant::now();

        assert_eq!(results.recv().await.unwrap().status, Some(HealthStatus::Unhealthy));
        assert!(resumed.elapsed() >= limit, "the task didn't get another chance");
    }
}
