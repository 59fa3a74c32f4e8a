//! Permanent loss of managers: a backup is restored, one of three continues alone, and managers
//! that return later with an old log are harmless. Tasks keep running throughout.

mod guide;
mod recover;
mod restore;

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Context as _, ensure};
use warren_test::cluster::{Node, Runtime};
use warren_test::wait;

use super::{SOON, node_named};

/// How many writes are acknowledged before the failure.
const WRITES: usize = 12;

/// The PIDs of a node's tasks. The process runtime starts them in directories next to the data
/// directory.
pub(crate) fn pids(node: &Node) -> anyhow::Result<BTreeSet<u32>> {
    let dir = node.tasks_dir().canonicalize()?;
    let entries = std::fs::read_dir("/proc")?.flatten();
    let found = entries.filter_map(|entry| {
        let directory = std::fs::read_link(entry.path().join("cwd")).ok()?;
        let pid = entry.file_name().to_str()?.parse().ok()?;
        (directory.starts_with(&dir) && directory.ends_with("work")).then_some(pid)
    });
    Ok(found.collect())
}

/// Creates `web`, whose tasks run on workers, and waits until they're ready.
async fn create_web(node: &Node, replicas: &str) -> anyhow::Result<()> {
    let image = Runtime::Process.web_image("v1").await?;
    let create = ["service", "create", "web", "--image", &image, "--replicas", replicas];
    let port = ["--port", "http=8080", "--health-http", "8080/health", "--min-ready", "0s"];
    let place = ["--constraint", "node.role == worker"];
    node.ok(&[&create[..], &port, &place].concat()).await.map(drop)
}

/// Writes to the cluster, each acknowledged before the next.
async fn write(node: &Node, name: &str) -> anyhow::Result<()> {
    for number in 0..WRITES {
        node.ok(&["node", "label", name, &format!("write-{number}={number}")]).await?;
    }
    Ok(())
}

/// Checks that all of these writes are present.
async fn written(node: &Node, name: &str) -> anyhow::Result<()> {
    let labels = node_named(node, name).await?["labels"].clone();
    for number in 0..WRITES {
        let label = &labels[format!("write-{number}")];
        ensure!(label.as_str() == Some(&number.to_string()), "write {number} is lost: {labels}");
    }
    Ok(())
}

/// Waits until `web` has this many ready tasks, and returns their IDs.
async fn ready(node: &Node, count: usize) -> anyhow::Result<BTreeSet<String>> {
    wait::until(&format!("{count} tasks are ready"), SOON, async || {
        let tasks = node.json(&["service", "ps", "web"]).await?;
        let tasks = tasks.as_array().context("a list")?.clone();
        let ready = tasks.iter().filter(|task| task["ready"] == true);
        let ids: BTreeSet<String> =
            ready.filter_map(|task| Some(task["id"].as_str()?.to_owned())).collect();
        ensure!(ids.len() == count, "{tasks:?}");
        Ok(ids)
    })
    .await
}

async fn up(node: &Node, name: &str) -> anyhow::Result<()> {
    wait::until(&format!("{name} is up"), SOON, async || {
        let known = node_named(node, name).await?;
        ensure!(known["status"] == "up", "{known}");
        Ok(())
    })
    .await
}

fn text(path: &Path) -> anyhow::Result<&str> {
    path.to_str().context("the path is text")
}
