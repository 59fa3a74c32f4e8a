//! Tests of offline recovery.

use super::*;
use crate::Options;
use crate::tests::local_network::LocalNetwork;
use crate::tests::support::{ME, Manager, found, join, label, options, set_label, three};
use warren_core::command::{Command, Entry};
use warren_core::next_epoch_start;
use warren_core::objects::service::Actor;
use warren_core::time::WallTime;

/// The state with which `node` continues as the only manager.
fn next_epoch(mut state: State, last: LogIndex) -> State {
    let expect = state.cluster().unwrap().epoch;
    let by = Actor::named("root".to_owned());
    let command = Command::BeginEpoch { expect, manager: ME, key: None, by };
    let (index, at) = (LogIndex(next_epoch_start(last.0)), state.time());
    state.apply(Entry { index, at, wall: WallTime(0), command }).unwrap();
    state
}

async fn agreed(manager: &Manager, commands: Vec<Command>) {
    for outcome in manager.raft.propose(commands).await.unwrap() {
        outcome.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn seeded_log_resumes_from_its_state_in_each_engine() {
    for kind in [StoreKind::Redb, StoreKind::Sled] {
        let (old, new) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let manager = Manager::alone(options(old.path(), kind.clone())).await;
        agreed(&manager, found()).await;
        agreed(&manager, vec![set_label("a", "1")]).await;
        let state = manager.raft.state().borrow().as_ref().clone();
        let term = manager.raft.status().term + 1;
        let last = state.applied();
        let state = next_epoch(state, last);
        let new_log = NewLog { state, node: ME, address: String::new(), term };
        create_log(new.path(), &kind, &new_log).unwrap();
        let again = create_log(new.path(), &kind, &new_log).unwrap_err();
        assert!(matches!(again, StartError::NotWritable { .. }), "{again}");
        assert_eq!(store_of(new.path()).map(|kind| kind.name()), Some(kind.name()));
        for round in ["2", "3"] {
            let manager = Manager::alone(options(new.path(), kind.clone())).await;
            let state = manager.raft.state().borrow().as_ref().clone();
            assert_eq!(label(&state, "a").as_deref(), Some("1"));
            assert_eq!(state.cluster().unwrap().epoch, 2);
            agreed(&manager, vec![set_label("round", round)]).await;
            assert!(manager.raft.status().applied.0 > next_epoch_start(last.0));
            manager.stop().await.unwrap();
        }
        let found = read_log(new.path(), &kind, ME).await.unwrap();
        assert_eq!(label(&found.state, "round").as_deref(), Some("3"));
        manager.stop().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn sole_survivor_recovers_all_acknowledged_writes() {
    let network = LocalNetwork::default();
    let dirs = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let mut managers = three(&network, &dirs).await;
    agreed(&managers[0], found()).await;
    for number in 0..20 {
        agreed(&managers[0], vec![set_label("last", &number.to_string())]).await;
    }
    let survivor = managers.remove(1);
    survivor.until("it has the last", |state| label(state, "last").as_deref() == Some("19")).await;
    for manager in managers {
        manager.kill().await;
    }
    let (dir, node) = (dirs[1].path(), NodeId(2));
    let busy = read_log(dir, &StoreKind::Redb, node).await.unwrap_err();
    assert!(matches!(busy, StartError::Locked { .. }), "{busy}");
    survivor.stop().await.unwrap();
    let other = read_log(dir, &StoreKind::Redb, ME).await.unwrap_err();
    assert!(matches!(other, StartError::OtherNode { .. }), "{other}");
    let found = read_log(dir, &StoreKind::Redb, node).await.unwrap();
    assert_eq!(found.voters.len(), 3);
    assert!(found.last.0 >= 20, "{found:?}");
    let state = next_epoch(found.state, found.last);
    let new_log = NewLog { state, node, address: "next".to_owned(), term: found.term + 1 };
    let kept = replace_log(dir, &StoreKind::Redb, &new_log).unwrap();
    assert!(kept.ends_with("raft.before-1") && kept.join("FORMAT").exists());
    let alone = Options { node, ..options(dir, StoreKind::Redb) };
    let manager = Manager::alone(alone).await;
    assert_eq!(label(&manager.raft.state().borrow(), "last").as_deref(), Some("19"));
    agreed(&manager, vec![set_label("last", "alone")]).await;
    assert_eq!(manager.raft.status().voters.len(), 1);
    manager.stop().await.unwrap();
    // A second recovery doesn't lose what the first one kept.
    let found = read_log(dir, &StoreKind::Redb, node).await.unwrap();
    let state = next_epoch(found.state, found.last);
    let new_log = NewLog { state, node, address: String::new(), term: found.term + 1 };
    assert!(replace_log(dir, &StoreKind::Redb, &new_log).unwrap().ends_with("raft.before-2"));
}

#[tokio::test(start_paused = true)]
async fn a_manager_that_joins_the_new_cluster_gets_its_log() {
    let network = LocalNetwork::default();
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let seed = tempfile::tempdir().unwrap();
    let manager = Manager::alone(options(seed.path(), StoreKind::Redb)).await;
    agreed(&manager, found()).await;
    let state = next_epoch(manager.raft.state().borrow().as_ref().clone(), LogIndex(9));
    manager.stop().await.unwrap();
    let new_log = NewLog { state, node: ME, address: "first".to_owned(), term: 9 };
    create_log(dirs[0].path(), &StoreKind::Redb, &new_log).unwrap();
    let first = join(&network, ME, dirs[0].path()).await;
    first.lead().await;
    let second = join(&network, NodeId(2), dirs[1].path()).await;
    first.raft.add_learner(NodeId(2), "next").await.unwrap();
    agreed(&first, vec![set_label("a", "1")]).await;
    second.until("it has the log", |state| label(state, "a").as_deref() == Some("1")).await;
    assert_eq!(second.raft.state().borrow().cluster().unwrap().epoch, 2);
}
