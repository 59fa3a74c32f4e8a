//! Runs the attempts of smoke tests. [`TaskState`](warren_core::converge::TaskState) says when one
//! is needed, and what it means.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep};
use warren_core::id::{RolloutId, ServiceId, TaskId};
use warren_core::smoke::{Outcome, Page, Report};
use warren_core::time::ClusterTime;
use warren_drivers::runtime::{ContainerKey, ContainerRuntime};

/// The pause between attempts is a tenth of the time since the first, within these bounds.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// The minimum pause after an attempt that made the task serve pages.
const PAUSE_AFTER_PAGES: Duration = Duration::from_secs(1);
/// The pause while the pages of an accepted task keep working. Each attempt shows up in its access
/// log.
const PAUSE_WHILE_WORKING: Duration = Duration::from_secs(10);
/// The pause between port checks. It takes two of them to find that a task has stopped listening.
const PAUSE_BETWEEN_PORT_CHECKS: Duration = Duration::from_secs(1);
/// How many tasks of one service are tested at once. A limit for the node would let one service
/// hold up all others.
const CONCURRENT_PER_SERVICE: usize = 4;

/// A run of a task, and what to request from it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Target {
    pub(super) service: ServiceId,
    pub(super) run: u64,
    pub(super) container: ContainerKey,
    pub(super) address: Ipv4Addr,
    pub(super) rollout: Option<RolloutId>,
    pub(super) asked_at: Option<ClusterTime>,
    pub(super) repeats: bool,
    pub(super) pages: Vec<Page>,
    pub(super) explored_ports: Vec<u16>,
    /// Whether the task has passed, and the node only checks that it still listens.
    pub(super) is_port_check: bool,
}

/// A finished attempt.
pub(crate) struct Attempt {
    pub(super) task: TaskId,
    pub(super) run: u64,
    /// Absent if the runtime failed, which says nothing about the task.
    pub(super) report: Option<Report>,
}

/// The smoke tests of a node.
#[derive(Default)]
pub(super) struct SmokeTester {
    attempts: JoinSet<Attempt>,
    tests: BTreeMap<TaskId, Test>,
    permits: BTreeMap<ServiceId, Arc<Semaphore>>,
}

struct Test {
    target: Target,
    began: Instant,
    /// The pause before the next attempt.
    pause: Duration,
    attempt: Option<AbortHandle>,
}

impl Test {
    fn pause_after(&self, attempt: &Attempt) -> Duration {
        if self.target.is_port_check {
            return PAUSE_BETWEEN_PORT_CHECKS;
        }

        let outcomes = || attempt.report.iter().flat_map(|report| report.pages.values());
        let has_served = outcomes().any(|outcome| *outcome != Outcome::Closed);
        if self.target.repeats && has_served && outcomes().all(Outcome::is_success) {
            return PAUSE_WHILE_WORKING;
        }

        let shortest = if has_served { PAUSE_AFTER_PAGES } else { PAUSE_MIN };
        (self.began.elapsed() / 10).clamp(shortest, PAUSE_MAX)
    }
}

impl Drop for Test {
    fn drop(&mut self) {
        if let Some(attempt) = &self.attempt {
            attempt.abort();
        }
    }
}

impl SmokeTester {
    /// Keeps one attempt in progress for each of `targets`, and cancels all others.
    pub(super) fn set_targets(
        &mut self,
        targets: BTreeMap<TaskId, Target>,
        runtime: &Arc<dyn ContainerRuntime>,
    ) {
        self.tests.retain(|task, test| targets.get(task) == Some(&test.target));
        // Drop the semaphores that no attempt refers to.
        self.permits.retain(|_, permits| Arc::strong_count(permits) > 1);

        for (task, target) in targets {
            let new_test = || Test {
                target: target.clone(),
                began: Instant::now(),
                pause: Duration::ZERO,
                attempt: None,
            };
            let test = self.tests.entry(task).or_insert_with(new_test);
            if test.attempt.is_some() {
                continue;
            }

            let entry = self.permits.entry(target.service);
            let permits =
                Arc::clone(entry.or_insert_with(|| Semaphore::new(CONCURRENT_PER_SERVICE).into()));
            let runtime = Arc::clone(runtime);
            let pause = test.pause;
            test.attempt = Some(self.attempts.spawn(async move {
                sleep(pause).await;
                let _permit = permits.acquire().await;
                Attempt { task, run: target.run, report: attempt(&target, &*runtime).await }
            }));
        }
    }

    /// Waits for the next attempt to finish. `None` if none is in progress. It's cancellation-safe.
    pub(super) async fn next(&mut self) -> Option<Attempt> {
        loop {
            // After a panic, the task stays unready rather than getting a chance to cause another.
            let Ok((id, attempt)) = self.attempts.join_next_with_id().await? else { continue };
            let Some(test) = self.tests.get_mut(&attempt.task) else { continue };
            if test.attempt.as_ref().map(AbortHandle::id) != Some(id) {
                continue;
            }

            test.pause = test.pause_after(&attempt);
            test.attempt = None;
            return Some(attempt);
        }
    }
}

async fn attempt(target: &Target, runtime: &dyn ContainerRuntime) -> Option<Report> {
    let sockets = runtime.sockets(&target.container).await.ok()?;

    let mut pages = target.pages.clone();
    pages.extend(Page::explore(&target.explored_ports, sockets.as_ref()));

    let mut loads = Vec::new();
    for page in &pages {
        let is_closed = sockets.as_ref().is_some_and(|sockets| !sockets.open.contains(&page.port));
        loads.push(async move {
            if is_closed {
                return (page.id(), Outcome::Closed);
            }
            (page.id(), warren_drivers::smoke::load(target.address, page).await)
        });
    }

    let pages = futures::future::join_all(loads).await.into_iter().collect();
    Some(Report { rollout: target.rollout, asked_at: target.asked_at, sockets, pages })
}
