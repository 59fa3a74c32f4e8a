//! A node comes back after all other managers have been replaced.

use anyhow::ensure;
use warren_core::lease::AT_ONCE;
use warren_test::cluster::{Node, QUICK_DETECTION};
use warren_test::wait;

use super::{SOON, joined, node_named, three_managers_with, token, voters};

const REMEDY: &str = "keep the node's data directory";

#[tokio::test]
async fn stranded_nodes_are_named_and_can_return() {
    Box::pin(strand()).await.unwrap();
}

#[tokio::test]
async fn dead_manager_is_removed_with_one_command() -> anyhow::Result<()> {
    let mut managers = three_managers_with(&[QUICK_DETECTION]).await?;
    managers[2].crash()?;
    has_status(&managers[0], "m3", "down").await?;

    managers[0].ok(&["node", "rm", "m3", "--force", "--yes"]).await?;
    let nodes = managers[0].ok(&["node", "ls"]).await?;
    ensure!(!nodes.contains("m3"), "{nodes}");
    Ok(())
}

async fn strand() -> anyhow::Result<()> {
    let mut old = three_managers_with(&[QUICK_DETECTION]).await?;
    let mut away = [("w1", joined(&old[0], "worker", "w1").await?), ("m3", old.remove(2))];
    let mut ids = Vec::new();
    for (name, node) in &mut away {
        ids.push(node.run()?["node_id"].clone());
        node.stop().await?;
        has_status(&old[0], name, "down").await?;
    }

    let new = [joined(&old[0], "manager", "m4").await?, joined(&old[0], "manager", "m5").await?];
    for (name, manager) in ["m1", "m2"].into_iter().zip(&mut old) {
        for command in [&["node", "demote", name][..], &["node", "rm", name, "--force", "--yes"]] {
            let said = wait::until("the managers can spare it", SOON, async || {
                let said = new[0].command(command).await?;
                ensure!(said.code == Some(0), "{said:?}");
                Ok(said.talk)
            })
            .await?;
            ensure!(said.contains("this strands m3, w1") && said.contains(REMEDY), "{said}");
        }
        manager.crash()?;
    }

    for ((name, node), id) in away.iter_mut().zip(ids) {
        prints_remedy(node).await?;

        node.stop().await?;
        let token = token(&new[0], "worker").await?;
        node.set_arguments(&["--hostname", name, "--join", new[0].listen(), "--token", &token]);
        node.resume().await?;

        has_status(&new[0], name, "up").await?;
        ensure!(node.run()?["node_id"] == id, "{name} has become another node");
    }

    for manager in &new {
        let said = std::fs::read_to_string(manager.scratch("warren.log"))?;
        ensure!(!said.contains("empty data directory"), "{said}");
    }
    voters(&new[0], 3).await
}

async fn prints_remedy(node: &mut Node) -> anyhow::Result<()> {
    let log = node.scratch("warren.log");
    let printed = wait::until("the node says what to do", SOON, async || {
        let said = std::fs::read_to_string(&log)?;
        ensure!(said.contains(REMEDY) && !said.contains("empty data directory"), "{said}");
        Ok(())
    });

    tokio::select! {
        started = node.resume() => anyhow::bail!("it didn't wait for an operator: {started:?}"),
        printed = printed => printed,
    }
}

async fn has_status(manager: &Node, name: &str, status: &str) -> anyhow::Result<()> {
    // The brake on mass failures keeps a second silent node up for that long.
    wait::until(&format!("{name} is {status}"), AT_ONCE + SOON, async || {
        let node = node_named(manager, name).await?;
        ensure!(node["status"] == status, "{node}");
        Ok(())
    })
    .await
}
