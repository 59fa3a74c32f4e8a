//! A manager's data directory is replaced by a stale copy, which has forgotten what it
//! acknowledged. A copy running beside the original takes two machines, so `chaos::managers` covers
//! that.

use anyhow::ensure;
use serde_json::Value;
use warren_test::cluster::{Node, Runtime};
use warren_test::wait;

use super::{SOON, leader, node_named, three_managers};

/// Only the leader remembers what others acknowledged, and on a stalling machine it may lose
/// leadership too early.
const TRIES_MAX: usize = 3;

#[tokio::test]
async fn stale_manager_copy_stops_without_disrupting_the_leader() {
    for _ in 0..TRIES_MAX {
        if old_copy().await.unwrap() {
            return;
        }
        warren_test::say("there was an election meanwhile, once more");
    }
    panic!("the lead changed each time that an old copy came");
}

/// Returns `false` if the leader changed in the meantime.
async fn old_copy() -> anyhow::Result<bool> {
    let mut managers = three_managers().await?;
    let leads = leader(&managers, 0).await?;
    let follows = (leads + 1) % managers.len();
    let before = term(&managers[leads]).await?;
    let copy = Node::stopped(Runtime::Process, &[])?;
    managers[follows].stop().await?;
    managers[follows].copy_data_to(&copy)?;
    managers[follows].resume().await?;
    // The leader replicates in order, so later entries are only sent once the manager has
    // acknowledged the first.
    for label in ["acknowledged", "after"] {
        managers[follows].ok(&["node", "label", "m1", &format!("{label}=yes")]).await?;
        has_label(&managers[follows], label).await?;
    }
    managers[follows].lose()?;
    let said = copy.refused(&["--http", "off", "--hostname", "copy"]).await;
    if term(&managers[leads]).await? != before {
        return Ok(false);
    }
    let said = said?;
    ensure!(said.code == Some(1), "{said:?}");
    ensure!(said.talk.contains("is an old copy"), "{said:?}");
    let said = copy.refused(&["--http", "off"]).await?;
    ensure!(said.talk.contains("is not started again"), "{said:?}");
    // The original has everything, and resumes where it left off.
    managers[follows].resume().await?;
    for (at, manager) in managers.iter().enumerate() {
        let label = format!("back-{at}");
        manager.ok(&["node", "label", "m1", &format!("{label}=yes")]).await?;
        ensure!(node_named(manager, "m1").await?["labels"][&label] == "yes", "{label}");
    }
    Ok(true)
}

/// Waits until `manager` itself has the label, which a majority may have committed without it.
async fn has_label(manager: &Node, label: &str) -> anyhow::Result<()> {
    wait::until(&format!("the manager has {label}"), SOON, async || {
        let node = manager.json(&["node", "inspect", "m1", "--stale"]).await?;
        ensure!(node["labels"][label] == "yes", "{node}");
        Ok(())
    })
    .await
}

async fn term(manager: &Node) -> anyhow::Result<Value> {
    Ok(manager.json(&["cluster", "info"]).await?["term"].clone())
}
