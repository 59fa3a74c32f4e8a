//! Black-box tests of the agent, with a real session over a Unix socket and an in-memory runtime.
//!
//! They run on tokio's paused clock, so a slow machine can't make a lease expire. That clock only
//! advances while no task can run and no disk is busy: a loop that waits for a timer has to sleep,
//! not yield.

mod files;
mod life;
mod manager;
mod metrics;
mod offline;
mod relay;
mod sessions;
mod sim;

use crate::{Agent, Options, Published};
use manager::{Manager, Session};
pub(crate) use sim::Sim;
use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use warren_core::assignment::{Assignment, Want};
use warren_core::objects::node::{Encryption, NodeFacts};
use warren_core::spec::{HealthCheck, HostName, Probe};
use warren_wire::channel::{Dialer, Target};

/// Awaits `work`, failing the test on timeout.
pub(crate) async fn within<T>(what: &str, work: impl Future<Output = T>) -> T {
    let limit = Duration::from_secs(60);
    tokio::time::timeout(limit, work).await.unwrap_or_else(|_| panic!("{what}: timed out"))
}

/// The poll interval for conditions that have no change notification.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Polls for a condition that has no change notification, such as one on disk.
pub(crate) async fn until(what: &str, condition: impl Fn() -> bool) {
    let mut ticks = tokio::time::interval(POLL_INTERVAL);
    let held = async {
        while !condition() {
            ticks.tick().await;
        }
    };
    within(what, held).await;
}

/// A test machine: its disk, its runtime and its manager's socket.
pub(crate) struct Machine {
    dir: tempfile::TempDir,
    pub(crate) sim: Sim,
}

/// An agent running on a test machine.
pub(crate) struct Running {
    pub(crate) published: Published,
    shutdown: CancellationToken,
    agent: JoinSet<()>,
}

impl Machine {
    pub(crate) fn new() -> Self {
        Self { dir: tempfile::tempdir().unwrap(), sim: Sim::new() }
    }

    pub(crate) fn data(&self) -> PathBuf {
        self.dir.path().join("data")
    }

    pub(crate) fn socket(&self) -> PathBuf {
        self.dir.path().join("manager.sock")
    }

    pub(crate) async fn manager(&self) -> Manager {
        Manager::listen(&self.socket()).await
    }

    /// Starts a manager and an agent, and opens their first session.
    pub(crate) async fn up(&self) -> (Manager, Running, Session) {
        let mut manager = self.manager().await;
        let agent = self.agent();
        let session = manager.welcome().await;
        (manager, agent, session)
    }

    pub(crate) fn agent(&self) -> Running {
        self.agent_with(|agent| agent)
    }

    /// An agent that `with` connects to other parts of its process.
    pub(crate) fn agent_with(&self, with: impl FnOnce(Agent) -> Agent) -> Running {
        self.agent_of(options(&self.data(), self.socket()), with)
    }

    pub(crate) fn agent_of(&self, options: Options, with: impl FnOnce(Agent) -> Agent) -> Running {
        let (agent, published) = Agent::new(options, self.sim.opener()).unwrap();
        let shutdown = CancellationToken::new();
        let mut running = JoinSet::new();
        running.spawn(with(agent).run(shutdown.clone()));
        Running { published, shutdown, agent: running }
    }
}

impl Running {
    pub(crate) async fn end(mut self) {
        self.shutdown.cancel();
        within("the agent exits", self.agent.join_next()).await.unwrap().unwrap();
    }

    pub(crate) async fn until_ready(&mut self, task: u64, ready: bool) {
        let task = warren_core::id::TaskId(task);
        let wait = self.published.readiness.wait_for(|all| all.get(&task) == Some(&ready));
        within("readiness is published", wait).await.unwrap();
    }
}

pub(crate) fn options(dir: &Path, socket: PathBuf) -> Options {
    Options {
        data_dir: dir.to_owned(),
        files: dir.join("files"),
        key: "the-key-of-box".to_owned(),
        dialer: Dialer::local(),
        managers: vec![Target::Unix(socket)],
        facts: NodeFacts::example(HostName::parse("box").unwrap()),
        encryption: watch::channel(Encryption::default()).1,
        manager: false,
        subnet: None,
        labels: BTreeMap::new(),
        ingress: true,
        resolver: true,
        mtu: None,
        paths: watch::channel(None).1,
        shutdown: watch::Sender::default(),
        problems: watch::channel(BTreeSet::new()).1,
    }
}

/// A task that restarts quickly, up to `attempts` times.
pub(crate) fn task(id: u64, attempts: u32) -> Assignment {
    let mut task = crate::assignments::tests::task(id, Want::Run);
    task.slot = warren_core::id::Slot(u32::try_from(id).unwrap());
    task.address = Ipv4Addr::new(10, 210, 0, u8::try_from(id + 1).unwrap());
    task.restart.delay = Duration::from_millis(10);
    task.restart.attempts = attempts;
    task
}

pub(crate) fn with(mut task: Assignment, want: Want) -> Assignment {
    task.want = want;
    task
}

/// A check that runs `check` in the container ten times a second.
pub(crate) fn check() -> HealthCheck {
    HealthCheck {
        interval: Duration::from_millis(100),
        retries: 2,
        start_period: Some(Duration::ZERO),
        ..HealthCheck::new(Probe::Exec { command: vec!["check".to_owned()] })
    }
}
