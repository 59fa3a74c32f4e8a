//! Multiple managers: who votes, what happens when one is lost, and that all of them serve
//! requests.

use anyhow::{Context as _, ensure};
use warren_test::cluster::{Node, QUICK_DETECTION, Runtime};
use warren_test::wait;

use super::{SOON, joined, leader, node_named, three_managers_with, voters};

/// Waits until `manager` sees this many managers up, and returns what it reports about the votes.
async fn votes(manager: &Node, up: &str) -> anyhow::Result<String> {
    wait::until(up, SOON, async || {
        let info = manager.ok(&["cluster", "info"]).await?;
        let votes = info.lines().find(|line| line.starts_with("votes:")).context("the votes")?;
        ensure!(votes.contains(up), "{votes}");
        Ok(votes.to_owned())
    })
    .await
}

#[tokio::test]
async fn three_managers_tolerate_losing_one() {
    lose_a_leader().await.unwrap();
}

async fn lose_a_leader() -> anyhow::Result<()> {
    let mut managers = three_managers_with(&[QUICK_DETECTION]).await?;
    for (number, manager) in managers.iter().enumerate() {
        // Each one responds, whichever is the leader.
        let label = format!("asked=m{}", number + 1);
        manager.ok(&["node", "label", "m1", &label]).await?;
        ensure!(node_named(manager, "m1").await?["labels"]["asked"] == format!("m{}", number + 1));
    }
    let mut first = managers.remove(0);
    first.crash()?;
    wait::until("another leads and writes", SOON, async || {
        managers[0].ok(&["node", "label", "m2", "after=crash"]).await
    })
    .await?;
    for manager in &managers {
        let votes = votes(manager, "3, 2 up").await?;
        let none = "cannot lose another until m1 responds again or is replaced";
        ensure!(votes.ends_with(none), "one is lost already: {votes}");
    }
    ensure!(node_named(&managers[1], "m2").await?["labels"]["after"] == "crash");
    ensure!(node_named(&managers[1], "m1").await?["labels"]["asked"] == "m3", "nothing is lost");
    first.resume().await?;
    ensure!(node_named(&first, "m2").await?["labels"]["after"] == "crash");
    let votes = votes(&first, "3, 3 up").await?;
    ensure!(votes.ends_with("1 of them can fail"), "{votes}");
    Ok(())
}

#[tokio::test]
async fn a_leader_hands_over_before_it_is_demoted() {
    demote_the_leader().await.unwrap();
}

async fn demote_the_leader() -> anyhow::Result<()> {
    let managers = three_managers_with(&[QUICK_DETECTION]).await?;
    let place = leader(&managers, 0).await?;
    managers[place].ok(&["node", "demote", &format!("m{}", place + 1)]).await?;
    // Otherwise, the others refuse its messages, and elect another leader when they notice that it
    // is silent.
    let log = managers[place].log_end();
    ensure!(log.contains("leadership transferred"), "{log}");
    Ok(())
}

/// The start of the log knows the founder, but not the leader that sends it.
#[tokio::test]
async fn manager_joins_after_the_founder_is_gone() -> anyhow::Result<()> {
    let mut managers = vec![Node::start_with(Runtime::Process, &["--hostname", "m1"]).await?];
    // openraft's first message to a new follower has eight entries.
    for entry in 0..10 {
        managers[0].ok(&["node", "label", "m1", &format!("entry={entry}")]).await?;
    }
    for name in ["m2", "m3"] {
        managers.push(joined(&managers[0], "manager", name).await?);
    }
    for manager in &managers {
        voters(manager, 3).await?;
    }
    managers.remove(0).stop().await?;
    leader(&managers, 0).await?;
    let new = joined(&managers[0], "manager", "m4").await?;
    replicates(&managers[0], &new).await
}

#[tokio::test]
async fn returning_manager_follows_a_leader_that_joined_while_it_was_away() -> anyhow::Result<()> {
    let mut managers = three_managers_with(&[QUICK_DETECTION]).await?;
    let mut away = managers.remove(2);
    away.crash()?;
    managers.push(joined(&managers[0], "manager", "m4").await?);
    votes(&managers[0], "3, 3 up").await?;
    // A leader that stops hands over to a voter that responds, which leaves only the new one.
    wait::until("the new manager leads", SOON, async || {
        let old = leader(&managers, 2).await?;
        if old != 2 {
            managers[1 - old].hang(true)?;
            managers[old].stop().await?;
            managers[1 - old].hang(false)?;
            managers[old].resume().await?;
        }
        ensure!(leader(&managers, 2).await? == 2);
        Ok(())
    })
    .await?;
    away.resume().await?;
    replicates(&managers[2], &away).await
}

/// Waits until a write through `writer` is in the local state of `reader`.
async fn replicates(writer: &Node, reader: &Node) -> anyhow::Result<()> {
    wait::until("a write is replicated", SOON, async || {
        writer.ok(&["node", "label", "m2", "written=last"]).await?;
        let nodes = reader.json(&["node", "ls", "--stale"]).await?;
        ensure!(nodes.to_string().contains(r#""written":"last""#), "{nodes}");
        Ok(())
    })
    .await
}

#[tokio::test]
async fn voter_count_stays_odd_and_roles_change_while_tasks_run() {
    promote_and_demote().await.unwrap();
}

async fn promote_and_demote() -> anyhow::Result<()> {
    let mut managers = three_managers_with(&[QUICK_DETECTION]).await?;
    let worker = joined(&managers[1], "worker", "w1").await?;
    let image = Runtime::Process.web_image("v1").await?;
    let create = ["service", "create", "web", "--image", &image, "--replicas", "4"];
    let port = ["--port", "http=8080", "--health-http", "8080/health", "--min-ready", "0s"];
    managers[0].ok(&[&create[..], &port].concat()).await?;
    let ids = async |node: &Node| {
        let tasks = node.json(&["service", "ps", "web"]).await?;
        let ids: Vec<_> =
            tasks.as_array().into_iter().flatten().map(|task| task["id"].clone()).collect();
        anyhow::Ok(ids)
    };
    let before = ids(&managers[0]).await?;
    managers[0].ok(&["node", "promote", "w1"]).await?;
    wait::until("the fourth manager follows without a vote", SOON, async || {
        let info = managers[0].json(&["cluster", "info"]).await?;
        let all = info["managers"].as_array().cloned().unwrap_or_default();
        let voting = all.iter().filter(|manager| manager["votes"] == true).count();
        ensure!(all.len() == 4 && voting == 3, "{all:?}");
        Ok(())
    })
    .await?;
    managers[0].ok(&["node", "demote", "m3"]).await?;
    wait::until("the one that stood by votes instead", SOON, async || {
        let info = managers[0].json(&["cluster", "info"]).await?;
        let all = info["managers"].as_array().cloned().unwrap_or_default();
        ensure!(all.len() == 3 && all.iter().all(|manager| manager["votes"] == true), "{all:?}");
        Ok(())
    })
    .await?;
    wait::until("both are up in their new roles", SOON, async || {
        for (name, role) in [("w1", "manager"), ("m3", "worker")] {
            let node = node_named(&managers[0], name).await?;
            ensure!(node["role"] == role && node["status"] == "up", "{node}");
        }
        Ok(())
    })
    .await?;
    ensure!(ids(&managers[0]).await? == before, "no task was touched");
    wait::until("the new manager responds", SOON, async || node_named(&worker, "w1").await).await?;
    drop(managers.pop());
    voters(&worker, 3).await?;
    Ok(())
}
