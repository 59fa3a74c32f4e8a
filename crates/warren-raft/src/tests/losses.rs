//! Tests of managers that come back without entries that they acknowledged: they must not
//! participate, and no acknowledged change is lost.

use super::support::{
    ME, Manager, PATIENCE, copied, disks_idle, found, join, label, options, set_label, three,
    until, write_somewhere,
};
use crate::tests::local_network::LocalNetwork;
use crate::{Options, Rpc, SnapshotPolicy, StartError, StoreKind, read_log, start};
use std::fs;
use std::path::Path;
use tempfile::TempDir;
use tokio::time::timeout;
use warren_core::id::{LogIndex, NodeId};

const TWO: NodeId = NodeId(2);
const THREE: NodeId = NodeId(3);

async fn refusal(options: &Options) -> String {
    match start(options.clone()).await {
        Ok(_) => panic!("it started"),
        Err(error @ StartError::Storage(_)) => error.to_string(),
        Err(other) => panic!("{other}"),
    }
}

/// Replaces `raft` with that of another data directory.
fn exchange(raft: &Path, other: &TempDir) {
    fs::remove_dir_all(raft).unwrap();
    fs::rename(other.path().join("raft"), raft).unwrap();
}

#[tokio::test(start_paused = true)]
async fn manager_that_lost_entries_refuses_to_start_with_a_remedy() {
    for kind in [StoreKind::Redb, StoreKind::Sled] {
        let dir = tempfile::tempdir().unwrap();
        let options = Options { had_log: true, ..options(dir.path(), kind.clone()) };
        let manager = Manager::alone(Options { had_log: false, ..options.clone() }).await;
        manager.raft.propose(found()).await.unwrap();
        disks_idle().await;
        let older = copied(dir.path());
        manager.raft.propose(vec![set_label("a", "1")]).await.unwrap();
        manager.stop().await.unwrap();
        let whole = copied(dir.path());
        let raft = dir.path().join("raft");

        fs::remove_dir_all(&raft).unwrap();
        let missing = refusal(&options).await;
        assert!(!raft.exists(), "nothing is made where a disk may have to be mounted");
        fs::create_dir(&raft).unwrap();
        let empty = refusal(&options).await;
        assert_eq!(fs::read_dir(&raft).unwrap().count(), 0);
        exchange(&raft, &copied(whole.path()));
        let log = raft.join(format!("log.{kind}"));
        if log.is_dir() {
            fs::remove_dir_all(log).unwrap()
        } else {
            fs::remove_file(log).unwrap()
        }
        let without_file = refusal(&options).await;
        for text in [&missing, &empty, &without_file] {
            assert!(text.starts_with(&format!("{} holds no log", raft.display())), "{text}");
        }

        exchange(&raft, &older);
        let copy = refusal(&options).await;
        assert!(copy.contains("was acknowledged"), "{kind}: {copy}");
        assert_eq!(refusal(&options).await, copy, "it is still known the next time");
        let left = read_log(dir.path(), &kind, ME).await.expect("what is left can be recovered");
        assert!(left.state.node(ME).is_some() && label(&left.state, "a").is_none());
        assert_eq!(refusal(&options).await, copy, "looking at it changes nothing");
        for text in [&missing, &copy] {
            for words in ["`warren node demote NAME`", "`warren node rm NAME", "new data directory"]
            {
                assert!(text.contains(words), "{text}");
            }
        }

        exchange(&raft, &whole);
        let manager = Manager::alone(options).await;
        assert_eq!(label(&manager.raft.state().borrow(), "a").as_deref(), Some("1"));
        manager.stop().await.unwrap();
    }
}

/// One of three managers is down while the other two acknowledge a change, and then one of those
/// loses its log without noticing. With its vote, the first could be elected without the change.
#[tokio::test(start_paused = true)]
async fn manager_without_a_log_does_not_vote() {
    let network = LocalNetwork::new();
    let dirs = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let mut managers = three(&network, &dirs).await;
    managers[0].raft.propose(found()).await.unwrap();
    let members = |manager: &Manager| manager.raft.status().voters.len();
    until("all know that they vote", || {
        managers.iter().all(|manager| members(manager) == 3).then_some(())
    })
    .await;
    let second = managers.remove(1);
    network.detach(TWO);
    second.kill().await;
    let others: Vec<_> = managers.iter().map(|manager| manager.raft.clone()).collect();
    write_somewhere(&others, &set_label("acknowledged", "yes")).await;
    for (node, manager) in [NodeId(1), THREE].into_iter().zip(managers) {
        network.detach(node);
        manager.kill().await;
    }

    let (asked, stood) = (network.sent(TWO, Rpc::PreVote), network.sent(TWO, Rpc::Vote));
    let emptied = tempfile::tempdir().unwrap();
    let third = join(&network, THREE, emptied.path()).await;
    let second = join(&network, TWO, dirs[1].path()).await;
    until("the second has asked for its vote five times", || {
        (network.sent(TWO, Rpc::PreVote) >= asked + 5 * 2).then_some(())
    })
    .await;
    assert_eq!(network.sent(TWO, Rpc::Vote), stood, "nobody let it stand");
    let first = join(&network, NodeId(1), dirs[0].path()).await;
    for manager in [&first, &second, &third] {
        manager.until("it has the change", |state| label(state, "acknowledged").is_some()).await;
    }
    for manager in [first, second, third] {
        manager.kill().await;
    }
}

/// A manager whose log begins after a snapshot.
async fn with_compacted_log(options: Options) -> Manager {
    let manager = Manager::alone(options).await;
    manager.raft.propose(found()).await.unwrap();
    let cut = async {
        while manager.raft.status().purged < LogIndex(20) {
            manager.grow_log("a", "1").await;
        }
    };
    timeout(PATIENCE, cut).await.expect("the log is cut in time");
    manager
}

fn delete_snapshots(dir: &Path) {
    for file in fs::read_dir(dir.join("raft/snapshots")).unwrap() {
        fs::remove_file(file.unwrap().path()).unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn deleted_snapshot_is_rewritten_or_reported_with_a_remedy() {
    let network = LocalNetwork::new();
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let options = Options {
        transport: network.port(ME),
        snapshots: SnapshotPolicy { entries: 10, bytes: 1 << 40, keep: 1 },
        ..options(dirs[0].path(), StoreKind::Redb)
    };
    let first = with_compacted_log(options.clone()).await;
    network.attach(ME, first.raft.clone());
    delete_snapshots(dirs[0].path());
    let second = join(&network, TWO, dirs[1].path()).await;
    first.raft.add_learner(TWO, "second").await.unwrap();
    second.until("it gets a snapshot all the same", |state| label(state, "a").is_some()).await;
    second.kill().await;
    first.stop().await.unwrap();

    delete_snapshots(dirs[0].path());
    let text = refusal(&options).await;
    let directory = dirs[0].path().join("raft/snapshots");
    let named = format!("{} is damaged: the snapshot is missing", directory.display());
    assert!(text.starts_with(&named), "{text}");
    assert!(text.contains("`warren node demote NAME`") && text.contains("restore a backup"));
}
