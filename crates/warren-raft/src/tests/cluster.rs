//! Black-box tests of managers: acknowledged writes survive whatever happens to the process or the
//! leader.

use super::support::{Manager, PATIENCE, found, join, label, options, set_label, three, until};
use crate::tests::local_network::LocalNetwork;
use crate::{
    Leadership, MemoryDisk, Options, ProposeError, Rpc, SnapshotPolicy, StorageFault, StoreKind,
    Transport, TransportError, start,
};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};
use warren_core::State;
use warren_core::command::{Applied, Command, Rejection};
use warren_core::id::{LogIndex, NodeId};

#[tokio::test(start_paused = true)]
async fn acknowledged_writes_survive_a_restart() {
    let disk = MemoryDisk::new();
    for kind in [StoreKind::Redb, StoreKind::Sled, StoreKind::Memory(disk)] {
        let dir = tempfile::tempdir().unwrap();
        let manager = Manager::alone(options(dir.path(), kind.clone())).await;
        let responses = manager.raft.propose(found()).await.unwrap();
        assert_eq!(responses, [Ok(Applied::Done), Ok(Applied::Node { id: NodeId(1) })]);
        let again = manager.raft.propose(found()).await.unwrap();
        assert_eq!(again[0], Err(Rejection::AlreadyInitialised), "a refusal is an answer");
        let before = manager.raft.state().borrow().clone();
        let term = manager.lead().await;
        manager.stop().await.unwrap();

        let manager = Manager::start(options(dir.path(), kind.clone())).await;
        if !matches!(kind, StoreKind::Memory(_)) {
            assert_eq!(*manager.raft.state().borrow(), before, "{kind}: shown before anyone leads");
        }
        assert!(manager.lead().await >= term, "{kind}");
        assert_eq!(*manager.raft.state().borrow(), before, "{kind}");
        assert_eq!(manager.raft.status().store, kind.name());
        manager.stop().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_writers_are_batched_and_get_their_own_responses() {
    let dir = tempfile::tempdir().unwrap();
    let manager = Manager::alone(options(dir.path(), StoreKind::Redb)).await;
    manager.raft.propose(found()).await.unwrap();
    let before = manager.raft.status().last.0;
    let mut writers = JoinSet::new();
    for writer in 0..32 {
        let raft = manager.raft.clone();
        writers.spawn(async move {
            for round in 0..8 {
                let (key, value) = (format!("w{writer}"), round.to_string());
                let no_service = Command::ForgetTasks { tasks: Vec::new() };
                let responses =
                    raft.propose(vec![no_service, set_label(&key, &value)]).await.unwrap();
                assert!(responses.iter().all(Result::is_ok), "{responses:?}");
                assert_eq!(
                    label(&raft.state().borrow(), &key),
                    Some(value),
                    "applied before the answer"
                );
            }
        });
    }
    while let Some(done) = writers.join_next().await {
        done.unwrap();
    }
    let entries = manager.raft.status().last.0 - before;
    assert!(entries < 32 * 8, "{entries} entries for 256 proposals: they share fsyncs");
    manager.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn unwritable_proposal_is_rejected_with_a_reason() {
    let dir = tempfile::tempdir().unwrap();
    let manager = Manager::alone(options(dir.path(), StoreKind::Redb)).await;
    let many = vec![Command::Checkpoint; 1_001];
    let error = manager.raft.propose(many).await.unwrap_err();
    assert_eq!(
        error.to_string(),
        "the change is 11014 bytes in 1001 commands; at most 1048576 in 1000 can be written at once"
    );
    let long = set_label("long", &"x".repeat(2 << 20));
    let error = manager.raft.propose(vec![long]).await.unwrap_err();
    assert!(matches!(error, ProposeError::TooLarge { .. }), "{error}");
    assert_eq!(manager.raft.propose(Vec::new()).await.unwrap(), []);

    let raft = manager.raft.clone();
    manager.stop().await.unwrap();
    let error = raft.propose(vec![Command::Checkpoint]).await.unwrap_err();
    assert!(matches!(error, ProposeError::Stopped), "{error}");
    let error = raft.barrier().await.unwrap_err();
    assert!(matches!(error, ProposeError::Stopped), "{error}");
    assert_eq!(*raft.leadership().borrow(), Leadership::None);
}

#[tokio::test(flavor = "multi_thread")]
async fn full_queue_rejects_proposals_as_overloaded() {
    let dir = tempfile::tempdir().unwrap();
    // The proposer isn't running, so every proposal stays queued.
    let (raft, proposer) = start(options(dir.path(), StoreKind::Redb)).await.unwrap();
    let mut callers = JoinSet::new();
    for _ in 0..64 {
        let raft = raft.clone();
        callers
            .spawn(async move { raft.propose(vec![set_label("a", &"x".repeat(1 << 19))]).await });
    }
    // 31 proposals of just over half a MiB each fit into 16 MiB.
    for _ in 31..64 {
        let refused = timeout(PATIENCE, callers.join_next()).await.unwrap().unwrap().unwrap();
        assert!(matches!(refused, Err(ProposeError::Overloaded)), "{refused:?}");
    }
    drop(proposer);
    while let Some(stopped) = callers.join_next().await {
        assert!(matches!(stopped.unwrap(), Err(ProposeError::CutOff)));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_time_advances_only_while_leading() {
    let dir = tempfile::tempdir().unwrap();
    let manager = Manager::alone(options(dir.path(), StoreKind::Redb)).await;
    let begun = Instant::now();
    let moved = |from| manager.raft.now().since(from) > Duration::from_millis(20);
    let from = manager.raft.now();
    timeout(PATIENCE, async {
        while !moved(from) {
            tokio::task::yield_now().await
        }
    })
    .await
    .unwrap();
    manager.raft.propose(vec![Command::Checkpoint]).await.unwrap();
    let committed = manager.raft.state().borrow().time();
    assert!(committed.since(from) > Duration::from_millis(20));
    assert!(committed.since(from) <= begun.elapsed() + Duration::from_millis(1));
    manager.stop().await.unwrap();

    let (raft, _runner) = start(options(dir.path(), StoreKind::Redb)).await.unwrap();
    assert_eq!(raft.now(), committed, "nobody leads, so no time passes");
}

#[tokio::test(start_paused = true)]
async fn log_is_compacted_into_snapshots() {
    let disk = MemoryDisk::new();
    for kind in [StoreKind::Redb, StoreKind::Sled, StoreKind::Memory(disk)] {
        let dir = tempfile::tempdir().unwrap();
        let mut options = options(dir.path(), kind.clone());
        options.snapshots = SnapshotPolicy { entries: 20, bytes: 1 << 40, keep: 4 };
        let manager = Manager::alone(options.clone()).await;
        manager.raft.propose(found()).await.unwrap();
        let mut count = 0;
        let cut = async {
            while manager.raft.status().purged < LogIndex(40) {
                count += 1;
                manager.grow_log("count", &count.to_string()).await;
            }
        };
        timeout(PATIENCE, cut).await.expect("cut in time");
        let status = manager.raft.status();
        assert!(status.snapshot > status.purged && status.applied >= status.snapshot, "{status:?}");
        let before = manager.raft.state().borrow().clone();
        manager.stop().await.unwrap();
        if !matches!(kind, StoreKind::Memory(_)) {
            let files = std::fs::read_dir(dir.path().join("raft/snapshots")).unwrap().count();
            assert_eq!(files, 1, "older snapshots are gone");
        }

        let manager = Manager::alone(options).await;
        assert_eq!(*manager.raft.state().borrow(), before, "{kind}");
        manager.stop().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn log_from_before_a_restart_counts_towards_a_snapshot() {
    let dir = tempfile::tempdir().unwrap();
    let mut options = options(dir.path(), StoreKind::Redb);
    let manager = Manager::alone(options.clone()).await;
    manager.raft.propose(found()).await.unwrap();
    for count in 0..100 {
        manager.grow_log("count", &count.to_string()).await;
    }
    manager.stop().await.unwrap();

    options.snapshots.bytes = 4096;
    let manager = Manager::alone(options).await;
    let snapshot = async {
        while manager.raft.status().snapshot == LogIndex(0) {
            tokio::time::sleep(PATIENCE / 100).await;
        }
    };
    timeout(PATIENCE, snapshot).await.expect("a snapshot");
    manager.stop().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_killed_leader_is_replaced_and_no_acknowledged_write_is_lost() {
    let network = LocalNetwork::new();
    let dirs = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let mut managers = three(&network, &dirs).await;
    let leader = managers.remove(0);
    leader.raft.propose(found()).await.unwrap();
    for count in 0..50 {
        leader.raft.propose(vec![set_label("count", &count.to_string())]).await.unwrap();
    }
    let error = managers[0].raft.propose(vec![Command::Checkpoint]).await.unwrap_err();
    assert_eq!(error.to_string(), "this manager is not the leader; n1 is");
    let time = leader.raft.now();

    let killed = Instant::now();
    network.detach(NodeId(1));
    // Crashes without notifying the others.
    network.isolate(NodeId(1), true);
    leader.stop().await.unwrap();
    let new = timeout(PATIENCE, async {
        tokio::select! { _ = managers[0].lead() => 0, _ = managers[1].lead() => 1 }
    });
    let new = new.await.expect("a new leader in time");
    tracing::info!(ms = killed.elapsed().as_millis(), "new leader");
    let state = managers[new].raft.state().borrow().clone();
    assert_eq!(label(&state, "count").as_deref(), Some("49"));
    assert!(state.time() <= time);
    managers[new].raft.propose(vec![set_label("count", "50")]).await.unwrap();
    assert!(managers[new].raft.now() >= state.time());

    network.isolate(NodeId(1), false);
    let back = join(&network, NodeId(1), dirs[0].path()).await;
    back.until("the old leader catches up", |state| label(state, "count").as_deref() == Some("50"))
        .await;
    assert_eq!(back.raft.status().voters.len(), 3);
    for manager in managers.into_iter().chain([back]) {
        manager.stop().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn partitioned_leader_steps_down_and_acknowledges_nothing() {
    let network = LocalNetwork::new();
    let dirs = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let managers = three(&network, &dirs).await;
    managers[0].raft.propose(found()).await.unwrap();
    managers[0].raft.barrier().await.unwrap();

    network.isolate(NodeId(1), true);
    let cut = managers[0].raft.clone();
    let mut lost = JoinSet::new();
    lost.spawn(async move { cut.propose(vec![set_label("who", "old")]).await });
    let mut leadership = managers[0].raft.leadership();
    let gone = leadership.wait_for(|now| !matches!(now, Leadership::Leader { .. }));
    timeout(PATIENCE, gone).await.expect("stops leading").unwrap();
    let new = tokio::select! { _ = managers[1].lead() => 1, _ = managers[2].lead() => 2 };
    managers[new].raft.propose(vec![set_label("who", "new")]).await.unwrap();

    network.isolate(NodeId(1), false);
    managers[0]
        .until("hears of the new leader", |state| label(state, "who").as_deref() == Some("new"))
        .await;
    let response = timeout(PATIENCE, lost.join_next()).await.unwrap().unwrap().unwrap();
    assert!(response.is_err(), "written by nobody, so acknowledged to nobody: {response:?}");
    for manager in &managers {
        let new = |state: &Arc<State>| label(state, "who").as_deref() == Some("new");
        manager.until("has the write that was acknowledged", new).await;
    }
    for manager in managers {
        manager.stop().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn new_manager_gets_a_snapshot_if_the_log_is_compacted() {
    let network = LocalNetwork::new();
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let snapshots = SnapshotPolicy { entries: 10, bytes: 1 << 40, keep: 1 };
    let mut first = options(dirs[0].path(), StoreKind::Redb);
    first.transport = network.port(NodeId(1));
    first.snapshots = snapshots;
    let first = Manager::alone(first).await;
    network.attach(NodeId(1), first.raft.clone());
    first.raft.propose(found()).await.unwrap();
    // A few MiB, so that the snapshot takes several chunks.
    let big = "x".repeat(60_000);
    let mut count = 0;
    let cut = async {
        while count < 64 || first.raft.status().purged < LogIndex(20) {
            let (key, value) = (format!("k{}", count % 60), format!("{count} {big}"));
            first.grow_log(&key, &value).await;
            count += 1;
        }
    };
    timeout(PATIENCE, cut).await.expect("cut in time");

    let second = join(&network, NodeId(2), dirs[1].path()).await;
    first.raft.add_learner(NodeId(2), "second").await.unwrap();
    let wanted = first.raft.state().borrow().clone();
    second.until("has the same state", |state| **state == *wanted).await;
    // The state is published before the status.
    let status = || (second.raft.status().snapshot > LogIndex(0)).then_some(());
    until("it came in a snapshot", status).await;
    assert!(first.raft.status().learners.contains_key(&NodeId(2)));
    second.stop().await.unwrap();
    let second = join(&network, NodeId(2), dirs[1].path()).await;
    second.until("has it after a restart too", |state| **state == *wanted).await;
    second.stop().await.unwrap();
    first.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn full_disk_rejects_writes_but_manager_keeps_running() {
    let disk = MemoryDisk::new();
    let dir = tempfile::tempdir().unwrap();
    let manager = Manager::alone(options(dir.path(), StoreKind::Memory(disk.clone()))).await;
    manager.raft.propose(found()).await.unwrap();
    disk.set_full(true);
    let error = manager.raft.propose(vec![set_label("a", "lost")]).await.unwrap_err();
    assert!(matches!(error, ProposeError::Storage(StorageFault::DiskFull { .. })), "{error:?}");
    assert!(error.to_string().contains("nothing acknowledged is lost; make space"), "{error}");
    manager.raft.barrier().await.expect("reads continue");
    disk.set_full(false);
    manager.raft.propose(vec![set_label("b", "kept")]).await.unwrap();
    let state = manager.raft.state().borrow().clone();
    assert_eq!((label(&state, "a"), label(&state, "b")), (None, Some("kept".to_owned())));
    manager.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broken_disk_stops_the_manager_with_the_reason() {
    let disk = MemoryDisk::new();
    let dir = tempfile::tempdir().unwrap();
    let options = options(dir.path(), StoreKind::Memory(disk.clone()));
    let manager = Manager::alone(options.clone()).await;
    manager.raft.propose(found()).await.unwrap();
    disk.set_broken(true);
    let error = manager.raft.propose(vec![set_label("a", "lost")]).await.unwrap_err();
    assert!(matches!(error, ProposeError::Storage(StorageFault::Io { .. })), "{error:?}");
    let raft = manager.raft.clone();
    let fault = manager.ended().await.unwrap_err();
    assert_eq!(
        fault.to_string(),
        "cannot write to memory: check the disk and its permissions, then start again"
    );
    assert_eq!(*raft.leadership().borrow(), Leadership::None);
    assert_eq!(raft.status().fault, Some(fault.to_string()));
    let error = raft.propose(vec![Command::Checkpoint]).await.unwrap_err();
    assert!(matches!(error, ProposeError::Storage(StorageFault::Io { .. })), "{error:?}");

    disk.set_broken(false);
    let manager = Manager::alone(options).await;
    manager.until("has what was acknowledged", |state| state.nodes().len() == 1).await;
    manager.stop().await.unwrap();
}

/// A manager's outgoing link, which carries 100 kB/s. The time that it takes counts towards the
/// timeout.
struct SlowLink(Arc<dyn Transport>);

#[async_trait::async_trait]
impl Transport for SlowLink {
    async fn call(
        &self,
        node: NodeId,
        address: &str,
        rpc: Rpc,
        body: Vec<u8>,
        timeout: Duration,
    ) -> Result<Vec<u8>, TransportError> {
        let takes = Duration::from_micros(10 * body.len() as u64);
        tokio::time::sleep(takes.min(timeout)).await;
        let left = timeout.checked_sub(takes).ok_or(TransportError::Timeout { node, timeout })?;
        self.0.call(node, address, rpc, body, left).await
    }

    async fn listens(&self, node: NodeId, address: &str, timeout: Duration) -> bool {
        self.0.listens(node, address, timeout).await
    }
}

#[tokio::test(start_paused = true)]
async fn a_follower_catches_up_although_its_backlog_takes_longer_than_a_timeout() {
    let (network, dirs) = (LocalNetwork::new(), [(); 2].map(|()| tempfile::tempdir().unwrap()));
    let transport = Arc::new(SlowLink(network.port(NodeId(1))));
    let leader =
        Manager::alone(Options { transport, ..options(dirs[0].path(), StoreKind::Redb) }).await;
    network.attach(NodeId(1), leader.raft.clone());
    leader.raft.propose(found()).await.unwrap();
    // 150 kB in 30 entries.
    for count in 0..30 {
        let commands = vec![set_label("padding", &"x".repeat(50)); 70];
        leader.raft.propose(commands).await.unwrap();
        leader.raft.propose(vec![set_label("count", &count.to_string())]).await.unwrap();
    }
    let follower = join(&network, NodeId(2), dirs[1].path()).await;
    leader.raft.add_learner(NodeId(2), "next").await.unwrap();
    follower.until("it catches up", |state| label(state, "count").as_deref() == Some("29")).await;
    // A single entry that takes two seconds.
    let mut large = vec![set_label("padding", &"x".repeat(50_000)); 4];
    large.push(set_label("large", "yes"));
    leader.raft.propose(large).await.unwrap();
    follower.until("it gets a large entry", |state| label(state, "large").is_some()).await;
    for manager in [follower, leader] {
        manager.stop().await.unwrap();
    }
}
