//! The simulated nodes in this process, and their common counters.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use warren_core::analysis::judge::CELL;
use warren_test::wait;
use warren_wire::internal::{RequestCounts, TaskRequests};
use warren_wire::pki::{JoinToken, install_provider, pin_authority};

use super::agent::Agent;

/// The label that all simulated nodes have. Services use it to run only on them.
pub(super) const LABEL: (&str, &str) = ("simulated", "yes");
/// How many joins run in parallel, as with a tool that starts many machines.
const JOINS_AT_ONCE: usize = 64;
/// How many attempts a node has to join. The leader can change meanwhile.
const JOIN_TRIES: usize = 20;
/// The wait before another attempt to join. It is about as long as an election.
const JOIN_PAUSE: Duration = Duration::from_millis(500);

/// The requests to the tasks of each service that every node forwards in two seconds.
pub(super) type Requests = BTreeMap<String, Vec<TaskRequests>>;

/// The data that all simulated nodes share.
pub(super) struct Shared {
    pub(super) managers: Vec<String>,
    pub(super) authority: String,
    pub(super) secret: String,
    pub(super) counts: Counts,
    /// Absent until clients send requests.
    requests: OnceLock<Requests>,
    /// Why a session or a join last failed. It is shown if something takes too long.
    last_error: Mutex<String>,
}

impl Shared {
    /// Records why a session or a join ended.
    pub(super) fn trouble(&self, error: &anyhow::Error) {
        *self.last_error.lock().unwrap_or_else(PoisonError::into_inner) = format!("{error:#}");
    }

    /// What a node reports about the requests to some services.
    pub(super) fn requests_to(&self, services: &[String]) -> Vec<RequestCounts> {
        let Some(requests) = self.requests.get() else { return Vec::new() };
        let found = services.iter().filter_map(|service| requests.get_key_value(service));
        let counts = found.map(|(service, tasks)| RequestCounts {
            service: service.clone(),
            split_epoch: 1,
            span_ms: u32::try_from(CELL.as_millis()).unwrap_or_default(),
            tasks: tasks.clone(),
            ..RequestCounts::default()
        });
        counts.collect()
    }
}

/// The progress of all nodes together.
#[derive(Default)]
pub(super) struct Counts {
    pub(super) joined: AtomicUsize,
    pub(super) sessions: AtomicUsize,
    /// How many assignments the nodes hold.
    pub(super) assigned: AtomicUsize,
    /// How many of these the current leader has acknowledged as running.
    pub(super) acknowledged: AtomicUsize,
    pub(super) traffic_bytes: AtomicUsize,
}

/// The simulated nodes. Dropping it stops them all at once.
pub(super) struct Fleet {
    shared: Arc<Shared>,
    _agents: JoinSet<()>,
}

impl Fleet {
    /// Joins `count` nodes through `managers` with a real token, and opens their sessions.
    pub(super) async fn join(
        managers: Vec<String>,
        token: &JoinToken,
        count: usize,
    ) -> anyhow::Result<Self> {
        install_provider();
        let manager = managers.first().context("a manager")?;
        let authority = pin_authority(manager, token.authority).await?;
        let shared = Arc::new(Shared {
            managers,
            authority,
            secret: token.secret.to_text().to_string(),
            counts: Counts::default(),
            requests: OnceLock::new(),
            last_error: Mutex::default(),
        });
        let (numbers, queue) = mpsc::channel(count);
        for number in 0..count {
            numbers.try_send(number)?;
        }
        drop(numbers);
        let queue = Arc::new(tokio::sync::Mutex::new(queue));
        let mut workers = JoinSet::new();
        let (ready, mut joined) = mpsc::channel(JOINS_AT_ONCE);
        for _ in 0..JOINS_AT_ONCE {
            let (shared, queue, ready) = (Arc::clone(&shared), Arc::clone(&queue), ready.clone());
            workers.spawn(async move {
                while let Some(number) = next(&queue).await {
                    let agent = join_one(&shared, number).await?;
                    ready.send(agent).await.ok().context("the receiver is gone")?;
                }
                anyhow::Ok(())
            });
        }
        drop(ready);
        let mut agents = JoinSet::new();
        while let Some(agent) = joined.recv().await {
            shared.counts.joined.fetch_add(1, Ordering::Relaxed);
            agents.spawn(agent.run());
        }
        while let Some(worker) = workers.join_next().await {
            worker??;
        }
        Ok(Self { shared, _agents: agents })
    }

    pub(super) fn counts(&self) -> &Counts {
        &self.shared.counts
    }

    /// From now on, every node reports the same client requests.
    pub(super) fn forward(&self, requests: Requests) -> anyhow::Result<()> {
        self.shared.requests.set(requests).ok().context("there are requests already")
    }

    /// Waits until a count has the expected value.
    pub(super) async fn until(
        &self,
        what: &str,
        time_max: Duration,
        count: fn(&Counts) -> &AtomicUsize,
        wanted: usize,
    ) -> anyhow::Result<()> {
        wait::until(what, time_max, async || {
            let now = count(&self.shared.counts).load(Ordering::Relaxed);
            let error = self.shared.last_error.lock().unwrap_or_else(PoisonError::into_inner);
            ensure!(now == wanted, "{now} of {wanted}; the last session ended because: {error}");
            Ok(())
        })
        .await
    }
}

async fn next(queue: &tokio::sync::Mutex<mpsc::Receiver<usize>>) -> Option<usize> {
    queue.lock().await.recv().await
}

async fn join_one(shared: &Arc<Shared>, number: usize) -> anyhow::Result<Agent> {
    // Like a real node, it keeps its key. A join that timed out may still have been committed.
    let (key, mut tried) = (warren_wire::pki::NodeKey::generate()?, 0);
    loop {
        tried += 1;
        match Agent::join(Arc::clone(shared), number, tried, &key).await {
            Ok(agent) => return Ok(agent),
            Err(error) if tried == JOIN_TRIES => return Err(error.context("a join failed")),
            Err(error) => {
                shared.trouble(&error);
                tokio::time::sleep(JOIN_PAUSE).await;
            }
        }
    }
}
