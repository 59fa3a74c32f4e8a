//! Two of three managers are lost: the third continues alone, and the others do no harm when they
//! come back.

use anyhow::ensure;
use warren_test::cluster::{Node, QUICK_DETECTION};
use warren_test::wait;

use super::super::{SOON, joined, node_named, three_managers_with, voters};
use super::{create_web, pids, ready, up, write, written};

#[tokio::test]
async fn survivor_recovers_and_returning_managers_are_harmless() {
    two_lost().await.unwrap();
}

/// It starts with the same `--join` and `--token` as ever, as an installed node does.
#[tokio::test]
async fn survivor_that_once_joined_the_lost_manager_starts_again() -> anyhow::Result<()> {
    let mut managers = three_managers_with(&[QUICK_DETECTION]).await?;
    let mut survivor = managers.remove(2);
    for manager in &mut managers {
        manager.lose()?;
    }

    survivor.stop().await?;
    survivor.ok(&["cluster", "recover", "--force-new-cluster", "--yes"]).await?;
    survivor.resume().await?;
    voters(&survivor, 1).await
}

async fn two_lost() -> anyhow::Result<()> {
    let mut managers = three_managers_with(&[QUICK_DETECTION]).await?;
    let worker = joined(&managers[0], "worker", "w1").await?;
    create_web(&managers[0], "2").await?;
    let known = ready(&managers[0], 2).await?;
    let before = pids(&worker)?;
    ensure!(!before.is_empty());
    write(&managers[0], "w1").await?;
    let mut old = managers.split_off(1);
    let mut survivor = managers.remove(0);
    // A follower may lag by a few entries, and a recovery loses those.
    wait::until("the one that is left has all of it", SOON, async || {
        written(&survivor, "w1").await
    })
    .await?;
    for manager in &mut old {
        manager.lose()?;
    }
    let recover = ["cluster", "recover", "--force-new-cluster"];
    let runs = survivor.command(&[&recover[..], &["--yes"]].concat()).await?;
    let pid = survivor.run()?["pid"].to_string();
    ensure!(runs.code == Some(1) && runs.talk.contains(&pid), "{runs:?}");
    survivor.stop().await?;
    let bare = survivor.command(&["cluster", "recover"]).await?;
    ensure!(bare.code == Some(2) && bare.talk.contains("--force-new-cluster"), "{bare:?}");
    let asks = survivor.command(&recover).await?;
    ensure!(asks.code == Some(2) && asks.talk.contains("nothing was done"), "{asks:?}");
    for fact in ["lost: every change", "m2 (n2), m3 (n3)", "as epoch 2"] {
        ensure!(asks.talk.contains(fact), "it says {fact}: {asks:?}");
    }
    survivor.ok(&[&recover[..], &["--yes"]].concat()).await?;
    survivor.resume().await?;
    let info = survivor.json(&["cluster", "info"]).await?;
    ensure!(info["epoch"] == 2, "{info}");
    voters(&survivor, 1).await?;
    written(&survivor, "w1").await?;
    up(&survivor, "w1").await?;
    ensure!(ready(&survivor, 2).await? == known && pids(&worker)? == before, "adopted");

    come_back(&mut old, &survivor).await?;
    ensure!(ready(&survivor, 2).await? == known && pids(&worker)? == before, "untouched");
    survivor.ok(&["node", "label", "w1", "after=recovery"]).await?;
    ensure!(node_named(&survivor, "w1").await?["labels"]["after"] == "recovery");
    let info = survivor.json(&["cluster", "info"]).await?;
    ensure!(info["epoch"] == 2 && info["managers"].as_array().map(Vec::len) == Some(1), "{info}");
    drop(old);
    // Wiped, they join as new nodes.
    let mut others: Vec<Node> = Vec::new();
    for name in ["m2", "m3"] {
        others.push(joined(&survivor, "manager", name).await?);
    }
    voters(&others[1], 3).await?;
    written(&others[1], "w1").await
}

/// Both old managers start at once: together they are a majority of the old cluster.
async fn come_back(old: &mut [Node], survivor: &Node) -> anyhow::Result<()> {
    const WHY: &str = "restored or recovered without this manager: it is in epoch 2";
    let [second, third] = old else { anyhow::bail!("two old managers") };
    // They may be ready briefly, as long as they don't stay up.
    let _ = tokio::join!(second.resume(), third.resume());
    for manager in [second, third] {
        wait::until("an old manager has stopped", SOON, async || {
            ensure!(manager.has_ended()?, "it runs: {}", manager.log_end());
            Ok(())
        })
        .await?;
        ensure!(manager.log_end().contains(WHY), "{}", manager.log_end());
        let again = manager.refused(&["--http", "off"]).await?;
        ensure!(again.code == Some(1) && again.talk.contains(WHY), "{again:?}");
        ensure!(again.talk.contains("join this machine again"), "{again:?}");
    }
    // Meanwhile, only the new cluster responds to its clients.
    ensure!(survivor.json(&["cluster", "info"]).await?["epoch"] == 2);
    Ok(())
}

#[tokio::test]
async fn lost_manager_is_replaced_without_downtime() {
    one_lost().await.unwrap();
}

async fn one_lost() -> anyhow::Result<()> {
    let mut managers = three_managers_with(&[QUICK_DETECTION]).await?;
    let mut lost = managers.remove(2);
    lost.lose()?;
    drop(lost);
    wait::until("the loss is noticed", SOON, async || {
        let known = node_named(&managers[0], "m3").await?;
        ensure!(known["status"] == "down", "{known}");
        Ok(())
    })
    .await?;
    managers[0].ok(&["node", "demote", "m3"]).await?;
    managers[0].ok(&["node", "rm", "m3", "--force", "--yes"]).await?;
    let _fresh = joined(&managers[1], "manager", "m3").await?;
    voters(&managers[0], 3).await?;
    ensure!(node_named(&managers[1], "m3").await?["id"] != "n3", "ids are not used again");
    Ok(())
}
