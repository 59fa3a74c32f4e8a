//! Published ports, routes and virtual addresses: where they route, how they split traffic, and
//! that clients notice neither rollouts nor Warren's own processes exiting.

mod analysis;
pub(crate) mod certificates;
mod clients;
mod crashes;
mod dashboards;
mod language_models;
mod other_proxies;
mod ports;
mod promises;
mod reach;
mod routes;
mod rules;
mod shared_dashboard;
mod split;
mod srv;
mod unnoticed;
mod verdicts;
mod virtual_address;
mod without_leader;

use std::io::ErrorKind;
use std::net::{SocketAddr, TcpListener};

use anyhow::{bail, ensure};
use serde_json::Value;
use tokio::net::TcpStream;
use warren_test::cluster::Node;
use warren_test::http::Site;
use warren_test::{http, pool, wait};

use crate::node::{SOON, tasks};

/// The port that most tests publish. Each node has an address of its own for it.
const PORT: u16 = 18_080;

/// Waits until a published port reaches the workload, and returns its response.
async fn responds(address: SocketAddr) -> anyhow::Result<String> {
    wait::until(&format!("{address} responds"), SOON, async || {
        let (status, text) = http::get(address, "/").await?;
        ensure!(status == 200, "{status}: {text}");
        Ok(text)
    })
    .await
}

/// Waits until a route reaches a service whose tasks have this version.
async fn leads_to(site: &Site, path: &str, version: &str) -> anyhow::Result<()> {
    wait::until(&format!("{site}{path} leads to {version}"), SOON, async || {
        let (status, text) = site.get(path).await?;
        let is_there = text.contains(&format!("\"version\":{version:?}"));
        ensure!(status == 200 && is_there, "{status}: {text}");
        Ok(())
    })
    .await
}

/// The tasks of the service `web`. They stay the same as long as nothing replaces them.
async fn ids(node: &Node) -> anyhow::Result<Vec<Value>> {
    Ok(tasks(node, "web").await?.into_iter().map(|task| task["id"].clone()).collect())
}

/// Whether this test can bind port 80, which it needs in order to run.
pub(crate) fn port_80() -> Result<(), String> {
    let opened = TcpListener::bind((pool::loopback(), 80));
    opened.map(drop).map_err(|error| format!("port 80 cannot be opened: {error}"))
}

/// Waits until the only node of a cluster reports a problem with all these words.
async fn has_problem(node: &Node, words: &[&str]) -> anyhow::Result<()> {
    wait::until(&format!("the node has a problem: {words:?}"), SOON, async || {
        let problems = problems(node).await?;
        ensure!(words.iter().all(|words| problems.contains(words)), "{problems}");
        Ok(())
    })
    .await
}

/// Waits until the only node of a cluster reports no problem.
async fn has_no_problem(node: &Node) -> anyhow::Result<()> {
    wait::until("the node has no problem", SOON, async || {
        let problems = problems(node).await?;
        ensure!(problems == "[]", "{problems}");
        Ok(())
    })
    .await
}

async fn problems(node: &Node) -> anyhow::Result<String> {
    let nodes = node.json(&["node", "ls"]).await?;
    Ok(nodes[0]["problems"].to_string())
}

/// Checks that nothing is listening on this address.
async fn refuses(address: SocketAddr) -> anyhow::Result<()> {
    match TcpStream::connect(address).await {
        Err(error) if error.kind() == ErrorKind::ConnectionRefused => Ok(()),
        other => bail!("{address} does not refuse connections: {other:?}"),
    }
}
