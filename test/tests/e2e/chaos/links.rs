//! One-way, flapping and slow links.

use std::time::Duration;

use anyhow::ensure;
use warren_test::cluster::REAL_TIMINGS;
use warren_test::fleet::{Fleet, Ledger};
use warren_test::rollout::Change;
use warren_test::testbed::{self, Plan, Testbed};
use warren_wire::v1::RolloutOutcome;

use super::{all, of_processes, or_skip, others, runs, serving};

/// The leader can't send, or can't receive. Either way, a manager with two-way connectivity has to
/// take over, and writes continue through the connected managers.
async fn one_way(fleet: &Fleet) -> anyhow::Result<()> {
    serving(fleet, "web", 3).await?;
    let ledger = Ledger::start(fleet, &all(fleet))?;
    for heard in [false, true] {
        let leader = fleet.leader(0).await?;
        ledger.goes_on(leader).await?;
        let rest = others(fleet, leader);
        for other in &rest {
            let (from, to) = if heard { (*other, leader) } else { (leader, *other) };
            fleet.bed().cut(from, to)?;
        }
        for place in &rest {
            ledger.goes_on(*place).await?;
        }
        fleet.bed().heal()?;
        ledger.goes_on(leader).await?;
    }
    // A follower that can send to everyone but can't hear the leader must not disrupt the others.
    let leader = fleet.leader(0).await?;
    let deaf = others(fleet, leader)[0];
    fleet.bed().cut(leader, deaf)?;
    let third = others(fleet, leader)[1];
    for _ in 0..3 {
        ledger.goes_on(third).await?;
    }
    fleet.bed().heal()?;
    ledger.goes_on(deaf).await?;
    fleet.settled(&all(fleet)).await?;
    ledger.nothing_lost(fleet, deaf).await
}

#[tokio::test]
async fn asymmetric_partitions_do_not_block_the_majority() {
    let test = "asymmetric_partitions_do_not_block_the_majority";
    let Some(fleet) = of_processes(test, 3, 3).await else { return };
    one_way(&fleet).await.unwrap();
}

/// A manager and a worker flap, each staying away only until the others have written. That's
/// shorter than a lease, so no node is declared down and no task moves.
async fn flap(fleet: &Fleet) -> anyhow::Result<()> {
    serving(fleet, "web", 4).await?;
    let before = runs(fleet).await?;
    let ledger = Ledger::start(fleet, &[0, 1, 2])?;
    let leader = fleet.leader(0).await?;
    let follower = [0, 1, 2].into_iter().find(|index| *index != leader).unwrap_or_default();
    let worker = 3;
    for flapping in [&[follower][..], &[worker], &[follower, worker]] {
        for _ in 0..4 {
            fleet.bed().part(flapping)?;
            ledger.goes_on(leader).await?;
            fleet.bed().heal()?;
            ledger.goes_on(follower).await?;
        }
    }
    fleet.settled(&all(fleet)).await?;
    ensure!(runs(fleet).await? == before, "no task was touched");
    ledger.nothing_lost(fleet, follower).await
}

#[tokio::test]
async fn flapping_links_move_no_task() {
    let test = "flapping_links_move_no_task";
    let built = Fleet::build(Plan::machines(4), 3, &[REAL_TIMINGS]).await;
    let Some(fleet) = or_skip(test, built) else { return };
    flap(&fleet).await.unwrap();
}

/// The one-way delay. A round trip takes twice as long, which is more than around the world.
const SLOW: Duration = Duration::from_millis(250);

/// Everything is slower, for the leader too, but no node is declared down and rollouts complete.
async fn slow(fleet: &Fleet) -> anyhow::Result<()> {
    let web = serving(fleet, "web", 4).await?;
    let before = runs(fleet).await?;
    ensure!(before.iter().all(|runs| !runs.is_empty()), "spread over all: {before:?}");
    let ledger = Ledger::start(fleet, &[0])?;
    for index in all(fleet) {
        fleet.bed().delay(index, SLOW)?;
    }
    ledger.goes_on(0).await?;
    let ended = web.roll_out(&Change { version: "v2", ..Change::default() }).await?;
    ensure!(ended.outcome() == RolloutOutcome::Completed, "{ended:#?}");
    for index in all(fleet) {
        let seen = fleet.seen(0, index).await?;
        ensure!(seen["status"] != "down", "{seen}");
        fleet.bed().delay(index, Duration::ZERO)?;
    }
    fleet.settled(&all(fleet)).await?;
    web.runs_only(2).await?;
    ledger.nothing_lost(fleet, 0).await
}

// req: C32
#[tokio::test]
async fn slow_links_only_add_latency() {
    let test = "slow_links_only_add_latency";
    let name = format!("{}::{test}", module_path!());
    // Check that the kernel can delay packets before starting a cluster.
    let one = Testbed::build(Plan::machines(1)).await;
    let Some(one) = testbed::or_skip(&name, one) else { return };
    if testbed::or_skip(&name, one.delay(0, SLOW)).is_none() {
        return;
    }
    drop(one);
    let Some(fleet) = of_processes(test, 2, 1).await else { return };
    slow(&fleet).await.unwrap();
}
