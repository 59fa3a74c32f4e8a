//! Tests with a full disk on one manager, and on all of them.

use super::support::{TestCluster, label, set_label, until, write_somewhere};
use crate::{ProposeError, Raft, StorageFault};
use std::time::Duration;
use tokio::time::sleep;
use warren_core::id::NodeId;

const ONE: NodeId = NodeId(1);
const TWO: NodeId = NodeId(2);
const THREE: NodeId = NodeId(3);

fn all(site: &TestCluster) -> Vec<Raft> {
    site.managers.values().map(|manager| manager.raft.clone()).collect()
}

#[tokio::test(start_paused = true)]
async fn leader_with_full_disk_transfers_to_a_manager_with_space() {
    let mut site = TestCluster::new(3).await;
    site.disk(ONE).set_nearly_full(true);
    // Only node 3 has free space, so node 2 is skipped.
    site.disk(TWO).set_nearly_full(true);
    let (leader, _) = write_somewhere(&all(&site), &set_label("a", "yes")).await;
    assert_eq!(leader, THREE);
    // They keep following with the space they have left, and don't take over when the leader dies
    // as long as there is another candidate.
    site.converge().await;
    site.disk(TWO).set_nearly_full(false);
    site.kill(THREE).await;
    let (leader, _) = write_somewhere(&all(&site), &set_label("b", "yes")).await;
    assert_eq!(leader, TWO);
    site.start(THREE).await;
    site.converge().await;
    assert_eq!(label(&site.raft(ONE).state().borrow(), "b").as_deref(), Some("yes"));
    site.end().await;
}

/// Asks the current leader, and retries if leadership has changed in the meantime.
async fn ask_leader<T>(
    site: &TestCluster,
    ask: impl AsyncFn(&Raft) -> Result<T, ProposeError>,
) -> Result<T, ProposeError> {
    loop {
        match ask(site.raft(site.leader().await)).await {
            Err(ProposeError::NotLeader { .. }) => sleep(Duration::from_millis(2)).await,
            response => return response,
        }
    }
}

#[tokio::test(start_paused = true)]
async fn all_disks_full_rejects_writes_but_serves_reads() {
    let site = TestCluster::new(3).await;
    let nodes = [ONE, TWO, THREE];
    for node in nodes {
        site.disk(node).set_nearly_full(true);
    }
    let asked = || nodes.map(|node| site.network.sent(node, crate::Rpc::Probe)).iter().sum();
    let tries: u64 = asked();
    until("leaders have looked for an heir three times", || {
        (asked() >= tries + 3 * 2).then_some(())
    })
    .await;
    ask_leader(&site, async |raft| raft.barrier().await).await.unwrap();
    let lost = || vec![set_label("a", "lost")];
    let error = ask_leader(&site, async |raft| raft.propose(lost()).await).await.unwrap_err();
    assert!(matches!(error, ProposeError::Storage(StorageFault::DiskFull { .. })), "{error}");
    until("every manager says that its disk is full", || {
        let says = |node| site.raft(node).status().full.is_some_and(|why| why.contains("no space"));
        nodes.into_iter().all(says).then_some(())
    })
    .await;
    site.disk(TWO).set_nearly_full(false);
    let (leader, _) = write_somewhere(&all(&site), &set_label("b", "kept")).await;
    assert_eq!(leader, TWO);
    site.converge().await;
    assert_eq!(label(&site.raft(ONE).state().borrow(), "a"), None);
    site.end().await;
}

#[tokio::test(start_paused = true)]
async fn leader_that_cannot_write_stops_and_the_others_continue() {
    let mut site = TestCluster::new(3).await;
    site.disk(ONE).set_full(true);
    let others = [site.raft(TWO).clone(), site.raft(THREE).clone()];
    write_somewhere(&others, &set_label("a", "yes")).await;
    // It can't even persist its vote.
    let fault = site.ended(ONE).await.unwrap_err();
    assert!(matches!(fault, StorageFault::DiskFull { .. }), "{fault}");
    site.disk(ONE).set_full(false);
    site.start(ONE).await;
    write_somewhere(&others, &set_label("b", "yes")).await;
    site.converge().await;
    site.end().await;
}
