//! Tests of copied data directories: started alongside the original, or in its place after the
//! original has moved on.

use super::support::{
    Manager, PATIENCE, copied, disks_idle, found, label, options, set_label, until,
};
use crate::tests::local_network::LocalNetwork;
use crate::{DuplicateNode, Options, Rpc, StoreKind, TIMERS, Timers};
use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;
use tempfile::TempDir;
use tokio::time::timeout;
use warren_core::id::NodeId;

const TWO: NodeId = NodeId(2);

/// Longer timeouts than in production. A leader remembers what the others have acknowledged only
/// while it stays the leader, so a slow link must not cause an election.
const PATIENT: Timers = Timers { election_min: Duration::from_millis(1_500), ..TIMERS };

/// How long it takes to empty a manager and start it again. On a paused clock, the new process
/// would otherwise be a member before the last responses of the old one have arrived.
const RESTART: Duration = Duration::from_millis(500);

/// Three managers, each on its own disk. The first is the leader.
async fn cluster() -> (LocalNetwork, Vec<TempDir>, Vec<Manager>) {
    let network = LocalNetwork::new();
    let dirs: Vec<_> = (0..3).map(|_| tempfile::tempdir().unwrap()).collect();
    let mut managers = Vec::new();
    for (id, dir) in (1..).zip(&dirs) {
        managers.push(join(&network, NodeId(id), dir.path()).await);
    }
    let first = &managers[0];
    first.raft.init_single("n1").await.unwrap();
    first.lead().await;
    first.raft.add_learner(TWO, "n2").await.unwrap();
    first.raft.add_learner(NodeId(3), "n3").await.unwrap();
    first.raft.set_voters(&BTreeSet::from([NodeId(1), TWO, NodeId(3)])).await.unwrap();
    first.raft.propose(found()).await.unwrap();
    // The response comes as soon as a quorum has the entry. The last manager may still be writing,
    // and a copy of its files would then be damaged.
    for manager in &managers {
        manager.until("it has the log", |state| state.cluster().is_some()).await;
    }
    disks_idle().await;
    (network, dirs, managers)
}

/// Starts a manager at its committed address.
async fn join(network: &LocalNetwork, node: NodeId, dir: &Path) -> Manager {
    let manager = start(network, node, node.to_string(), dir).await;
    network.attach(node, manager.raft.clone());
    manager
}

/// Starts a manager that can send requests, but receives none.
async fn start(network: &LocalNetwork, node: NodeId, address: String, dir: &Path) -> Manager {
    let (transport, timers) = (network.port(node), PATIENT);
    let options = options(dir, StoreKind::Redb);
    Manager::start(Options { node, address, transport, timers, ..options }).await
}

/// Waits until `manager` is told why it must not continue.
async fn wait_for_duplicate(manager: &Manager) -> DuplicateNode {
    let mut duplicate = manager.raft.duplicate();
    let told = duplicate.wait_for(Option::is_some);
    let told = timeout(PATIENCE, told).await.expect("told in time").unwrap();
    told.clone().unwrap()
}

#[tokio::test(start_paused = true)]
async fn copy_running_alongside_the_original_is_refused() {
    let (network, dirs, managers) = cluster().await;
    let copy = copied(dirs[1].path());
    let second = start(&network, TWO, "elsewhere".to_owned(), copy.path()).await;
    let why = wait_for_duplicate(&second).await;
    let DuplicateNode::RunsTwice { node: TWO, address, by: NodeId(1) } = &why else {
        panic!("{why}")
    };
    assert_eq!(address, "n2", "where the original says that it is");
    assert!(why.to_string().contains("is in use twice"), "{why}");
    assert!(network.sent(TWO, Rpc::PreVote) > 0, "it asked, and nobody listened");
    assert_eq!(network.sent(TWO, Rpc::Vote), 0);
    second.kill().await;

    managers[0].raft.propose(vec![set_label("after", "yes")]).await.unwrap();
    managers[1].until("the original follows", |state| label(state, "after").is_some()).await;
    for manager in &managers {
        assert_eq!(*manager.raft.duplicate().borrow(), None);
    }
    for manager in managers {
        manager.kill().await;
    }
}

#[tokio::test(start_paused = true)]
async fn restarted_manager_is_accepted_and_not_mistaken_for_a_copy() {
    let (network, dirs, mut managers) = cluster().await;
    for round in 0..3 {
        let manager = managers.remove(1);
        network.detach(TWO);
        manager.kill().await;
        managers.insert(1, join(&network, TWO, dirs[1].path()).await);
        let key = format!("round-{round}");
        managers[0].raft.propose(vec![set_label(&key, "yes")]).await.unwrap();
        managers[1].until("it follows again", |state| label(state, &key).is_some()).await;
        assert_eq!(*managers[1].raft.duplicate().borrow(), None);
    }
    for manager in managers {
        manager.kill().await;
    }
}

// openraft treats a shrinking follower log as its own bug, so this used to stop the leader.
#[tokio::test(start_paused = true)]
async fn stale_copy_replacing_the_original_is_refused_and_leader_survives() {
    let (network, dirs, mut managers) = cluster().await;
    let term = managers[0].lead().await;
    let copy = copied(dirs[1].path());
    managers[0].raft.propose(vec![set_label("later", "yes")]).await.unwrap();
    managers[1].until("the original has it", |state| label(state, "later").is_some()).await;
    let last = managers[0].raft.status().last;
    until("the leader knows", || {
        (managers[0].raft.status().followers.get(&TWO) == Some(&last)).then_some(())
    })
    .await;
    let original = managers.remove(1);
    network.detach(TWO);
    original.kill().await;

    let old = join(&network, TWO, copy.path()).await;
    let why = wait_for_duplicate(&old).await;
    assert_eq!(why, DuplicateNode::LostEntries { node: TWO, acknowledged: last, by: NodeId(1) });
    assert!(why.to_string().contains("is an old copy"), "{why}");
    managers[0].raft.propose(vec![set_label("after", "yes")]).await.unwrap();
    assert_eq!(managers[0].lead().await, term, "no election was needed");
    assert_eq!(label(&old.raft.state().borrow(), "after"), None, "nothing is given to it");
    old.kill().await;
    for manager in managers {
        manager.kill().await;
    }
}

#[tokio::test(start_paused = true)]
async fn rejoining_founder_does_not_campaign_while_replaying_old_membership() {
    let (network, founder) = (LocalNetwork::new(), NodeId(1));
    let dirs = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let first = join(&network, founder, dirs[0].path()).await;
    first.raft.init_single("n1").await.unwrap();
    first.lead().await;
    first.raft.propose(found()).await.unwrap();
    for count in 0..20 {
        first.raft.propose(vec![set_label("count", &count.to_string())]).await.unwrap();
    }
    let second = join(&network, TWO, dirs[1].path()).await;
    first.raft.add_learner(TWO, "n2").await.unwrap();
    first.raft.set_voters(&BTreeSet::from([founder, TWO])).await.unwrap();
    first.raft.transfer_leader().await.unwrap();
    let term = second.lead().await;
    second.raft.remove(founder).await.unwrap();
    network.detach(founder);
    first.kill().await;
    tokio::time::sleep(RESTART).await;

    // Between two messages, its log says that it's the only voter.
    network.slow(founder, Duration::from_millis(400));
    let again = join(&network, founder, dirs[2].path()).await;
    second.raft.add_learner(founder, "n1").await.unwrap();
    second.raft.propose(vec![set_label("after", "yes")]).await.unwrap();
    until("it has the log", || {
        assert!(again.raft.status().term <= term, "it has elected itself");
        label(&again.raft.state().borrow(), "after")
    })
    .await;
    again.kill().await;
    second.kill().await;
}

#[tokio::test(start_paused = true)]
async fn removed_manager_can_rejoin_with_an_empty_log() {
    let (network, dirs, mut managers) = cluster().await;
    managers[0].raft.remove(TWO).await.unwrap();
    let former = managers.remove(1);
    network.detach(TWO);
    former.kill().await;
    tokio::time::sleep(RESTART).await;
    let empty = tempfile::tempdir().unwrap();
    let again = join(&network, TWO, empty.path()).await;
    managers[0].raft.add_learner(TWO, "n2").await.unwrap();
    managers[0].raft.propose(vec![set_label("after", "yes")]).await.unwrap();
    again.until("it has the log", |state| label(state, "after").is_some()).await;
    assert_eq!(*again.raft.duplicate().borrow(), None);
    again.kill().await;
    for manager in managers {
        manager.kill().await;
    }
    drop(dirs);
}
