//! Managers that return with less than they acknowledged, and commands that leave too few of them.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use serde_json::Value;
use warren_test::cluster::{Node, Runtime, Said};
use warren_test::wait;

use super::{SOON, joined, node_named, three_managers, token, voters};

/// How long to watch for a voter change that must not happen. The leader checks twice a second.
const LOOKS: Duration = Duration::from_secs(3);

/// How many times a manager is asked for its vote without granting it.
const ASKED: usize = 3;

/// Checks the advice printed by a manager that can't start.
fn says_how_to_replace(said: &Said, why: &str) -> anyhow::Result<()> {
    ensure!(said.code == Some(1) && said.talk.contains(why), "{said:?}");
    for words in ["`warren node demote", "`warren node rm", "new data directory"] {
        ensure!(said.talk.contains(words), "{words}: {said:?}");
    }
    ensure!(!said.talk.contains("move it away"), "{said:?}");
    Ok(())
}

async fn label(node: &Node, label: &str) -> anyhow::Result<()> {
    wait::until(&format!("{label} is written"), SOON, async || {
        node.ok(&["node", "label", "m1", &format!("{label}=yes")]).await.map(drop)
    })
    .await
}

#[tokio::test]
async fn manager_without_its_log_refuses_to_start() {
    lost_log().await.unwrap();
}

async fn lost_log() -> anyhow::Result<()> {
    let [mut first, mut second, mut third]: [Node; 3] =
        three_managers().await?.try_into().map_err(|_| anyhow::anyhow!("three managers"))?;
    // Only the first and third managers have the change.
    second.crash()?;
    label(&first, "acknowledged").await?;
    first.crash()?;
    third.crash()?;
    let (raft, aside) = (third.data_dir().join("raft"), third.scratch("aside"));
    std::fs::rename(&raft, &aside)?;
    let up = ["--http", "off", "--hostname", "m3"];
    says_how_to_replace(&third.refused(&up).await?, "holds no log")?;
    // Simulate an unmounted disk.
    std::fs::create_dir(&raft)?;
    says_how_to_replace(&third.refused(&up).await?, "is its disk mounted?")?;
    let (one, two) = tokio::join!(first.resume(), second.resume());
    one.and(two)?;
    let known = node_named(&second, "m1").await?;
    ensure!(known["labels"]["acknowledged"] == "yes", "{known}");

    // Nor does it come back as the same manager with a token.
    let member = third.data_dir().join("member.json");
    let kept = std::fs::read(&member)?;
    std::fs::remove_file(&member)?;
    let token = token(&first, "manager").await?;
    let join = [&up[..], &["--join", first.listen(), "--token", &token]].concat();
    says_how_to_replace(&third.refused(&join).await?, "has lost the log")?;
    std::fs::write(&member, kept)?;
    std::fs::remove_dir(&raft)?;
    std::fs::rename(&aside, &raft)?;
    third.resume().await?;
    ensure!(node_named(&third, "m1").await?["labels"]["acknowledged"] == "yes");
    replaced(first, second, third).await
}

/// The third is lost and removed before another one joins.
async fn replaced(first: Node, second: Node, mut third: Node) -> anyhow::Result<()> {
    third.crash()?;
    let info = wait::until("the loss is noticed", SOON, async || {
        let info = first.ok(&["cluster", "info"]).await?;
        ensure!(info.contains("3, 2 up"), "{info}");
        Ok(info)
    })
    .await?;
    ensure!(info.contains("cannot lose another until m3 responds again or is replaced"), "{info}");
    for _ in 0..10 {
        node_named(&first, "m1").await?;
        node_named(&second, "m1").await?;
    }
    let logs = [first.log_end(), second.log_end()].concat();
    ensure!(logs.contains("another manager does not respond"), "{logs}");
    ensure!(!logs.contains("ERROR"), "a read is no error: {logs}");

    let warns = "warning: 2 of 3 voting managers are up";
    for command in [&["node", "demote", "m3"][..], &["node", "rm", "m3", "--force", "--yes"]] {
        let said = first.command(command).await?;
        ensure!(said.code == Some(0) && said.talk.contains(warns), "{said:?}");
    }
    let alone = wait::until("one manager votes alone", LOOKS, async || {
        let info = first.json(&["cluster", "info"]).await?;
        let managers = info["managers"].as_array().context("managers")?;
        ensure!(managers.iter().filter(|manager| manager["votes"] == true).count() < 3);
        Ok(info)
    });
    ensure!(alone.await.is_err(), "changes were on one disk only");
    label(&second, "meanwhile").await?;
    let fourth = joined(&second, "manager", "m4").await?;
    wait::until("the new manager votes", SOON, async || {
        let info = fourth.ok(&["cluster", "info"]).await?;
        ensure!(info.contains("3, 3 up; 1 of them can fail"), "{info}");
        Ok(())
    })
    .await?;
    let said = first.command(&["node", "demote", "m4"]).await?;
    ensure!(said.talk.contains("warning: only 1 manager has a vote now"), "{said:?}");
    voters(&first, 1).await
}

/// Counts the log lines that contain this text.
fn lines(log: &Path, words: &str) -> anyhow::Result<usize> {
    Ok(std::fs::read_to_string(log)?.lines().filter(|line| line.contains(words)).count())
}

/// Deletes a manager's log, and every trace that it ever had one.
fn forget_log(manager: &Node) -> anyhow::Result<()> {
    let data = manager.data_dir();
    std::fs::remove_dir_all(data.join("raft"))?;
    std::fs::remove_file(data.join("raft.mark"))?;
    let path = data.join("member.json");
    let mut member: Value = serde_json::from_slice(&std::fs::read(&path)?)?;
    ensure!(member["had_log"] == true, "{member}");
    member["had_log"] = false.into();
    Ok(std::fs::write(path, member.to_string())?)
}

#[tokio::test]
async fn amnesiac_manager_cannot_help_undo_a_commit() {
    forgotten_log().await.unwrap();
}

async fn forgotten_log() -> anyhow::Result<()> {
    let [mut first, mut second, mut third]: [Node; 3] =
        three_managers().await?.try_into().map_err(|_| anyhow::anyhow!("three managers"))?;
    // The third never hears of the change.
    third.crash()?;
    label(&first, "acknowledged").await?;
    first.crash()?;
    second.crash()?;
    forget_log(&second)?;
    second.set_arguments(&["--hostname", "m2", "--log", "info,warren_raft=debug"]);
    let (voter, candidate) = (second.scratch("warren.log"), third.scratch("warren.log"));
    let elections = || lines(&candidate, "starting an election");
    let before = elections()?;
    let vote = wait::until("the third has asked the second for its vote", SOON, async || {
        let (asked, stands) = (lines(&voter, "asks for a pre-vote")?, elections()? > before);
        ensure!(stands || asked >= ASKED, "{asked} times");
        Ok(stands)
    });
    let first_returns = async {
        ensure!(!vote.await?, "with that vote, the third would lead without the change");
        first.resume().await
    };
    tokio::try_join!(second.resume(), third.resume(), first_returns)?;
    for manager in [&first, &second, &third] {
        let known = node_named(manager, "m1").await?;
        ensure!(known["labels"]["acknowledged"] == "yes", "{known}");
    }
    Ok(())
}

#[tokio::test]
async fn missing_snapshot_is_reported_with_a_remedy() {
    deleted_snapshot().await.unwrap();
}

async fn deleted_snapshot() -> anyhow::Result<()> {
    let mut manager = Node::start_with(Runtime::Process, &["--hostname", "m1"]).await?;
    manager.stop().await?;
    // A recovered log begins with a snapshot.
    manager.ok(&["cluster", "recover", "--force-new-cluster", "--yes"]).await?;
    let dir = manager.data_dir().join("raft/snapshots");
    for file in std::fs::read_dir(&dir)? {
        std::fs::remove_file(file?.path())?;
    }
    let said = manager.refused(&["--http", "off"]).await?;
    let named = format!("{} is damaged: the snapshot is missing", dir.display());
    says_how_to_replace(&said, &named)
}
