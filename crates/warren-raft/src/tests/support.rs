//! Test helpers: in-process managers, and a command whose effect is easy to check.

use crate::tests::local_network::LocalNetwork;
use crate::{
    Leadership, MemoryDisk, Options, Raft, SingleNodeTransport, SnapshotPolicy, StoreKind, TIMERS,
    Timers, start,
};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use warren_core::State;
use warren_core::command::Command;
use warren_core::id::NodeId;
use warren_core::objects::node::{NodeFacts, Role};
use warren_core::objects::service::Actor;
use warren_core::timings::Timings;

/// Longer than anything here takes, even on a busy machine.
pub(crate) const PATIENCE: Duration = Duration::from_secs(60);

pub(crate) const ME: NodeId = NodeId(1);

/// A manager with its proposer task.
pub(crate) struct Manager {
    pub(crate) raft: Raft,
    stop: CancellationToken,
    released: watch::Receiver<()>,
    tasks: JoinSet<Result<(), crate::StorageFault>>,
}

impl Manager {
    pub(crate) async fn start(options: Options) -> Self {
        let (raft, proposer) = start(options).await.unwrap();
        let stop = CancellationToken::new();
        let mut tasks = JoinSet::new();
        let released = proposer.released.clone();
        tasks.spawn(proposer.run(stop.clone()));
        Self { raft, stop, released, tasks }
    }

    pub(crate) async fn alone(options: Options) -> Self {
        let manager = Self::start(options).await;
        if !manager.raft.is_initialised().await.unwrap() {
            manager.raft.init_single("").await.unwrap();
        }
        manager.lead().await;
        manager
    }

    pub(crate) async fn lead(&self) -> u64 {
        let mut leadership = self.raft.leadership();
        let leads = leadership.wait_for(|now| matches!(now, Leadership::Leader { .. }));
        match *timeout(PATIENCE, leads).await.expect("leads in time").unwrap() {
            Leadership::Leader { term } => term,
            Leadership::Follower { .. } | Leadership::None => unreachable!(),
        }
    }

    /// Waits until the local state meets a condition.
    pub(crate) async fn until(&self, what: &str, wanted: impl FnMut(&Arc<State>) -> bool) {
        let mut state = self.raft.state();
        timeout(PATIENCE, state.wait_for(wanted)).await.expect(what).unwrap();
    }

    /// Writes a label, and then sleeps so that a paused clock advances towards the next snapshot.
    pub(crate) async fn grow_log(&self, key: &str, value: &str) {
        self.raft.propose(vec![set_label(key, value)]).await.unwrap();
        sleep(Duration::from_millis(10)).await;
    }

    pub(crate) async fn stop(self) -> Result<(), crate::StorageFault> {
        self.stop.cancel();
        self.ended().await
    }

    /// Kills it without a graceful shutdown.
    pub(crate) async fn kill(mut self) {
        self.tasks.shutdown().await;
        self.raft.shared.core.shutdown().await.unwrap();
        // Unlike a process that is killed, its tasks may still be using the disk.
        timeout(PATIENCE, self.released.changed()).await.expect("closes its log").unwrap_err();
    }

    pub(crate) async fn ended(mut self) -> Result<(), crate::StorageFault> {
        timeout(PATIENCE, self.tasks.join_next()).await.expect("ends in time").unwrap().unwrap()
    }
}

pub(crate) fn options(data_dir: &Path, store: StoreKind) -> Options {
    Options {
        data_dir: data_dir.to_owned(),
        store,
        node: ME,
        had_log: false,
        address: String::new(),
        timers: quick(),
        snapshots: SnapshotPolicy { entries: 1 << 40, bytes: 1 << 40, keep: 512 },
        transport: Arc::new(SingleNodeTransport),
    }
}

/// The production election timeouts, with more heartbeats. On a busy machine, shorter ones depose
/// healthy leaders.
pub(crate) fn quick() -> Timers {
    Timers { heartbeat: Duration::from_millis(50), propose: PATIENCE, ..TIMERS }
}

pub(crate) async fn three(network: &LocalNetwork, dirs: &[tempfile::TempDir]) -> Vec<Manager> {
    let mut managers = Vec::new();
    for (id, dir) in (1..).zip(dirs) {
        managers.push(join(network, NodeId(id), dir.path()).await);
    }
    managers[0].raft.init_single("first").await.unwrap();
    managers[0].lead().await;
    for id in 2..=dirs.len() as u64 {
        managers[0].raft.add_learner(NodeId(id), "next").await.unwrap();
    }
    let voters: BTreeSet<NodeId> = (1..=dirs.len() as u64).map(NodeId).collect();
    managers[0].raft.set_voters(&voters).await.unwrap();
    managers
}

/// In-memory managers with production timers, on a network with fault injection.
pub(crate) struct TestCluster {
    pub(crate) network: LocalNetwork,
    pub(crate) managers: BTreeMap<NodeId, Manager>,
    disks: BTreeMap<NodeId, MemoryDisk>,
    snapshots: SnapshotPolicy,
    propose: Duration,
    dir: tempfile::TempDir,
}

impl TestCluster {
    /// This many in-memory managers, all voters, with [`found`] applied to their state.
    pub(crate) async fn new(count: u64) -> Self {
        let never = SnapshotPolicy { entries: 1 << 40, bytes: 1 << 40, keep: 512 };
        Self::with(count, never, TIMERS.propose).await
    }

    /// Like [`Self::new`], but with frequent log compaction and a short response timeout.
    pub(crate) async fn compacting(count: u64) -> Self {
        let often = SnapshotPolicy { entries: 50, bytes: 1 << 40, keep: 4 };
        Self::with(count, often, Duration::from_secs(1)).await
    }

    async fn with(count: u64, snapshots: SnapshotPolicy, propose: Duration) -> Self {
        let disks = (1..=count).map(|id| (NodeId(id), MemoryDisk::new())).collect();
        let (network, managers) = (LocalNetwork::new(), BTreeMap::new());
        let dir = tempfile::tempdir().unwrap();
        let mut site = Self { network, managers, disks, snapshots, propose, dir };
        for id in 1..=count {
            site.start(NodeId(id)).await;
        }
        let first = &site.managers[&ME].raft;
        first.init_single("n1").await.unwrap();
        site.managers[&ME].lead().await;
        first.propose(found()).await.unwrap();
        for id in 2..=count {
            first.add_learner(NodeId(id), &format!("n{id}")).await.unwrap();
        }
        first.set_voters(&(1..=count).map(NodeId).collect()).await.unwrap();
        // That only needed a majority. A manager that was cut off now might still think that it's a
        // learner.
        let has_joined = |manager: &Manager| {
            let status = manager.raft.status();
            status.learners.is_empty()
                && status.changing.is_none()
                && status.voters.len() == site.managers.len()
        };
        until("all know the voters", || site.managers.values().all(has_joined).then_some(())).await;
        site
    }

    /// Starts a manager from its disk.
    pub(crate) async fn start(&mut self, node: NodeId) {
        let options = Options {
            node,
            address: node.to_string(),
            transport: self.network.port(node),
            timers: Timers { propose: self.propose, ..TIMERS },
            snapshots: self.snapshots,
            ..options(self.dir.path(), StoreKind::Memory(self.disks[&node].clone()))
        };
        let manager = Manager::start(options).await;
        self.network.isolate(node, false);
        self.network.attach(node, manager.raft.clone());
        self.managers.insert(node, manager);
    }

    /// Kills the manager abruptly.
    pub(crate) async fn kill(&mut self, node: NodeId) {
        self.network.isolate(node, true);
        self.network.detach(node);
        self.managers.remove(&node).unwrap().kill().await;
        self.network.isolate(node, false);
    }

    /// Simulates a power loss: the machine doesn't even refuse connections.
    pub(crate) async fn lose(&mut self, node: NodeId) {
        self.kill(node).await;
        self.network.isolate(node, true);
    }

    /// Shuts the manager down gracefully.
    pub(crate) async fn stop_one(&mut self, node: NodeId) {
        let manager = self.managers.remove(&node).unwrap();
        manager.stop().await.unwrap();
        self.network.detach(node);
    }

    /// The manager's disk.
    pub(crate) fn disk(&self, node: NodeId) -> &MemoryDisk {
        &self.disks[&node]
    }

    /// Waits until the manager stops by itself, and returns the reason.
    pub(crate) async fn ended(&mut self, node: NodeId) -> Result<(), crate::StorageFault> {
        let manager = self.managers.remove(&node).unwrap();
        let ended = manager.ended().await;
        self.network.detach(node);
        ended
    }

    /// Waits for a leader, and returns it.
    pub(crate) async fn leader(&self) -> NodeId {
        let leads = |manager: &Manager| {
            matches!(*manager.raft.leadership().borrow(), Leadership::Leader { .. })
        };
        until("somebody leads", || {
            self.managers.iter().find(|(_, manager)| leads(manager)).map(|(node, _)| *node)
        })
        .await
    }

    pub(crate) fn raft(&self, node: NodeId) -> &Raft {
        &self.managers[&node].raft
    }

    pub(crate) fn term(&self, node: NodeId) -> u64 {
        self.raft(node).status().term
    }

    /// Waits until all managers have the same state as the leader.
    pub(crate) async fn converge(&self) {
        until("all managers show the same state", || {
            let mut states = self.managers.values().map(|m| m.raft.state().borrow().clone());
            let first = states.next().unwrap();
            states.all(|state| *state == *first).then_some(())
        })
        .await;
    }

    pub(crate) async fn end(self) {
        for (node, manager) in self.managers {
            self.network.detach(node);
            manager.kill().await;
        }
    }
}

/// Polls every few milliseconds until `found` returns a value.
pub(crate) async fn until<T>(what: &str, mut found: impl FnMut() -> Option<T>) -> T {
    let looked = async {
        loop {
            if let Some(found) = found() {
                return found;
            }
            sleep(Duration::from_millis(2)).await;
        }
    };
    timeout(PATIENCE, looked).await.unwrap_or_else(|_| panic!("not in time: {what}"))
}

/// Waits for the disk writes in progress. It needs a paused clock, which stands still until they're
/// done.
pub(crate) async fn disks_idle() {
    sleep(Duration::from_millis(10)).await;
}

/// Retries the proposal until a manager accepts it, and returns that manager and the term.
pub(crate) async fn write_somewhere(rafts: &[Raft], command: &Command) -> (NodeId, u64) {
    let written = async {
        loop {
            for raft in rafts {
                let term = match *raft.leadership().borrow() {
                    Leadership::Leader { term } => term,
                    Leadership::Follower { .. } | Leadership::None => continue,
                };
                if let Ok(responses) = raft.propose(vec![command.clone()]).await {
                    assert!(responses.iter().all(Result::is_ok), "{responses:?}");
                    return (raft.status().node, term);
                }
            }
            sleep(Duration::from_millis(2)).await;
        }
    };
    timeout(PATIENCE, written).await.expect("somebody takes it in time")
}

pub(crate) async fn join(network: &LocalNetwork, node: NodeId, dir: &Path) -> Manager {
    let options = Options { node, transport: network.port(node), ..options(dir, StoreKind::Redb) };
    let manager = Manager::start(options).await;
    network.attach(node, manager.raft.clone());
    manager
}

/// Commands that create a cluster and its first node, [`NodeId`] 1.
pub(crate) fn found() -> Vec<Command> {
    let init = Command::InitCluster {
        id: warren_core::ClusterId(7),
        zone: "warren".to_owned(),
        pool: "10.210.0.0/16".parse().unwrap(),
        timings: Timings::STANDARD,
    };
    let register = Command::RegisterNode {
        key: "one".to_owned(),
        role: Role::Manager,
        facts: Box::new(NodeFacts::example("one".parse().unwrap())),
        subnet: None,
        labels: BTreeMap::new(),
    };
    vec![init, register]
}

/// Writes `value` under `key`, to be found by [`label`].
pub(crate) fn set_label(key: &str, value: &str) -> Command {
    Command::LabelNode {
        node: ME,
        set: BTreeMap::from([(key.parse().unwrap(), value.to_owned())]),
        remove: BTreeSet::new(),
        by: Actor::named("test"),
    }
}

pub(crate) fn label(state: &State, key: &str) -> Option<String> {
    state.node(ME)?.labels.get(&key.parse().unwrap()).cloned()
}

/// A copy of a data directory as it is now.
pub(crate) fn copied(from: &Path) -> tempfile::TempDir {
    let to = tempfile::tempdir().unwrap();
    copy(from, to.path());
    to
}

fn copy(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for item in std::fs::read_dir(from).unwrap() {
        let item = item.unwrap();
        let target = to.join(item.file_name());
        if item.file_type().unwrap().is_dir() {
            copy(&item.path(), &target);
        } else {
            std::fs::copy(item.path(), target).unwrap();
        }
    }
}
