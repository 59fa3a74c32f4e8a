//! Several real nodes on one machine, each with its own process, data and ports: how they form a
//! cluster, and what it survives. Tasks are processes here; the testbed covers containers and
//! separate networks.

mod access;
mod alone;
mod audit;
mod certificates;
mod commands;
mod copies;
mod disaster;
mod disks;
mod durability;
mod failover;
mod histories;
mod join;
mod managers;
mod moves;
mod permissions;
mod refused;
mod roles;
mod rotation;
mod secrets;
mod stale;
mod stranded;
mod timings;
mod upgrade;
mod watching;
mod writes;

use std::time::Duration;

use anyhow::{Context as _, ensure};
use serde_json::Value;
use warren_test::cluster::{Node, Runtime};
use warren_test::wait;

/// A generous timeout that only a broken cluster reaches.
pub(crate) const SOON: Duration = Duration::from_secs(60);

/// A token for joining `node`'s cluster as `role`.
pub(crate) async fn token(node: &Node, role: &str) -> anyhow::Result<String> {
    Ok(node.ok(&["cluster", "token", role, "--quiet"]).await?.trim().to_owned())
}

/// Joins a new node to `node`'s cluster as `role`, and waits until it's ready.
pub(crate) async fn joined(node: &Node, role: &str, name: &str) -> anyhow::Result<Node> {
    let token = token(node, role).await?;
    let arguments = ["--join", node.listen(), "--token", &token, "--hostname", name];
    Node::start_with(Runtime::Process, &arguments).await
}

/// Three managers that all vote.
pub(crate) async fn three_managers() -> anyhow::Result<Vec<Node>> {
    three_managers_with(&[]).await
}

/// Like [`three_managers`], with more arguments of `warren up` for the one that creates the
/// cluster.
async fn three_managers_with(arguments: &[&str]) -> anyhow::Result<Vec<Node>> {
    three_managers_on("redb", arguments).await
}

/// Like [`three_managers_with`], with this storage engine on each of them.
async fn three_managers_on(store: &str, arguments: &[&str]) -> anyhow::Result<Vec<Node>> {
    let arguments = [&["--hostname", "m1", "--store", store], arguments].concat();
    let mut managers = vec![Node::start_with(Runtime::Process, &arguments).await?];

    for name in ["m2", "m3"] {
        let first = &managers[0];
        let token = token(first, "manager").await?;
        let join =
            ["--join", first.listen(), "--token", &token, "--hostname", name, "--store", store];
        let manager = Node::start_with(Runtime::Process, &join).await?;
        managers.push(manager);
    }

    // The leader counts a new voter before the voter itself has heard of it, and until then it
    // wouldn't campaign.
    for manager in &managers {
        voters(manager, 3).await?;
    }
    Ok(managers)
}

/// Checks the storage engine of the manager that responds to `node`'s commands.
async fn ensure_store(node: &Node, store: &str) -> anyhow::Result<()> {
    let info = node.json(&["cluster", "info"]).await?;
    ensure!(info["store"] == store, "{info}");
    Ok(())
}

/// Waits until `node` reports this many voters.
pub(crate) async fn voters(node: &Node, count: usize) -> anyhow::Result<()> {
    wait::until(&format!("{count} managers vote"), SOON, async || {
        let info = node.json(&["cluster", "info"]).await?;
        let managers = info["managers"].as_array().context("managers")?;
        let voting = managers.iter().filter(|manager| manager["votes"] == true).count();
        ensure!(voting == count, "{managers:?}");
        Ok(())
    })
    .await
}

/// Looks up a cluster node by hostname, as `node` reports it.
pub(crate) async fn node_named(node: &Node, name: &str) -> anyhow::Result<Value> {
    let nodes = node.json(&["node", "ls"]).await?;
    let found = nodes.as_array().context("a list")?.iter().find(|node| node["hostname"] == name);
    Ok(found.with_context(|| format!("no node {name} in {nodes}"))?.clone())
}

/// The index of the leader, according to the manager at index `asked`.
async fn leader(managers: &[Node], asked: usize) -> anyhow::Result<usize> {
    wait::until("somebody leads", SOON, async || {
        let cluster = managers[asked].json(&["cluster", "info"]).await?;
        let leader = cluster["leader_id"].as_str().unwrap_or_default();
        // A manager that exited by itself has removed its run file, and isn't the leader.
        let leads = |manager: &Node| manager.run().is_ok_and(|run| run["node_id"] == leader);
        managers.iter().position(leads).with_context(|| format!("{leader:?} leads"))
    })
    .await
}
