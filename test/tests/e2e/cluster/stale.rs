//! Managers that lag behind acknowledged writes. Without a leader, they either refuse reads with a
//! clear error, or serve stale data and report its age. The writes they missed aren't lost.

use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use tonic::Request;
use warren_test::api::Api;
use warren_test::cluster::Node;
use warren_test::cluster::QUICK_DETECTION;
use warren_test::wait;
use warren_wire::status::{AGE, STALE};
use warren_wire::v1::ListServicesRequest;

use super::{SOON, leader, node_named, three_managers_with};

/// Ages are in whole milliseconds, and each message between two managers takes some time too.
const ROUNDING: Duration = Duration::from_millis(10);

/// How stale a manager reports that its state may be.
async fn age(manager: &Node) -> anyhow::Result<Duration> {
    let mut request = Request::new(ListServicesRequest::default());
    request.metadata_mut().insert(STALE, "1".parse()?);
    let response = Api::of(manager).services.list_services(request).await?;
    let age = response.metadata().get(AGE).context("it has heard no leader")?;
    Ok(Duration::from_millis(age.to_str()?.parse()?))
}

/// How many times a manager has searched for a new leader.
fn searches(manager: &Node) -> anyhow::Result<usize> {
    let log = std::fs::read_to_string(manager.scratch("warren.log"))?;
    Ok(log.matches("no leader heard").count())
}

#[tokio::test]
async fn isolated_manager_serves_stale_reads_on_request() {
    left_alone().await.unwrap();
}

async fn left_alone() -> anyhow::Result<()> {
    let mut managers = three_managers_with(&[QUICK_DETECTION]).await?;
    managers[0].ok(&["node", "label", "m1", "written=before"]).await?;
    let last = managers.pop().context("three managers")?;
    // It may lag a step, so poll until it catches up. A follower responds from its own state.
    let (asked, fresh) = wait::until("a follower has it", SOON, async || {
        let said = last.command(&["node", "inspect", "m1", "--stale"]).await?;
        ensure!(said.code == Some(0) && said.out.contains("written=before"), "{said:?}");
        ensure!(said.talk.contains("as of entry "), "{said:?}");
        Ok((Instant::now(), age(&last).await?))
    })
    .await?;
    // It's frozen while the others acknowledge a change. Then the leader is frozen, and the third
    // manager dies.
    last.hang(true)?;
    wait::until("the others continue", SOON, async || {
        managers[0].ok(&["node", "label", "m1", "hidden=yes"]).await
    })
    .await?;
    let leads = leader(&managers, 0).await?;
    managers[leads].hang(true)?;
    let mut lost = managers.remove(1 - leads);
    let mut leads = managers.remove(0);
    lost.crash()?;
    let alone = Instant::now();
    // With the vote of a manager that has lost its log, the last one could lead without the change.
    std::fs::remove_dir_all(lost.data_dir().join("raft"))?;
    let said = lost.refused(&["--http", "off"]).await?;
    ensure!(said.talk.contains("holds no log"), "{said:?}");
    // The leader's earlier messages only arrive now, and must not make the state look fresher.
    let before = searches(&last)?;
    last.hang(false)?;
    wait::until("it looks for a leader in vain", SOON, async || {
        ensure!(searches(&last)? >= before + 2, "it has just begun");
        Ok(())
    })
    .await?;
    let least = alone.elapsed();
    let told = age(&last).await?;
    let most = fresh + asked.elapsed();
    ensure!(told + ROUNDING >= least, "{told:?}, but it has been alone for {least:?}");
    ensure!(told <= most + ROUNDING, "{told:?}, but it was up to date {most:?} ago");
    leads.crash()?;
    answers_alone(&last).await?;

    leads.resume().await?;
    for manager in [&leads, &last] {
        let known = wait::until("it has a leader", SOON, async || node_named(manager, "m1").await);
        let labels = known.await?["labels"].clone();
        ensure!(labels["hidden"] == "yes" && labels["written"] == "before", "{labels}");
    }
    Ok(())
}

/// An isolated manager refuses whatever it can't know, and serves the rest on request.
async fn answers_alone(last: &Node) -> anyhow::Result<()> {
    let refused = wait::until("there is no leader", SOON, async || {
        let said = last.command(&["node", "ls"]).await?;
        ensure!(said.code != Some(0) && said.talk.contains("m1 ("), "{said:?}");
        Ok(said)
    })
    .await?;
    ensure!(refused.out.is_empty() && refused.talk.contains("no leader"), "{refused:?}");
    ensure!(refused.talk.contains("--stale"), "{refused:?}");
    let written = last.command(&["node", "label", "m1", "written=after"]).await?;
    ensure!(written.code == Some(1), "nothing is changed without a majority: {written:?}");
    let said = last.command(&["status", "--stale"]).await?;
    ensure!(said.code == Some(0) && said.out.contains("nodes:    3 of 3 up"), "{said:?}");
    let told = said.talk.lines().filter(|line| line.starts_with("as of entry ")).count();
    ensure!(told == 1 && said.talk.contains("may be missing"), "said once: {said:?}");
    let known = last.json(&["node", "inspect", "m1", "--stale"]).await?;
    ensure!(known["labels"]["written"] == "before", "{known}");
    for read in [&["service", "ls"][..], &["why"], &["audit"], &["freeze", "status"]] {
        last.ok(&[read, &["--stale"]].concat()).await?;
    }
    Ok(())
}

#[tokio::test]
async fn follower_reads_are_linearizable_by_default() {
    newest_by_default().await.unwrap();
}

async fn newest_by_default() -> anyhow::Result<()> {
    let managers = three_managers_with(&[QUICK_DETECTION]).await?;
    for number in 0..10 {
        let (written, read) = (&managers[number % 3], &managers[(number + 1) % 3]);
        written.ok(&["node", "label", "m1", &format!("number={number}")]).await?;
        let seen = node_named(read, "m1").await?;
        let label = seen["labels"]["number"].as_str().unwrap_or_default();
        ensure!(label.parse() == Ok(number), "{seen}");
    }
    Ok(())
}
