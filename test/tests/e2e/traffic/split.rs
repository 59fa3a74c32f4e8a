//! The traffic split is exact per request, even if the new version listens on another port, and is
//! reported per version.

use std::net::{IpAddr, SocketAddr};
use std::num::NonZero;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use serde_json::Value;
use warren_test::cluster::{Node, Runtime};
use warren_test::http::{self, Client};
use warren_test::load::PortLoad;
use warren_test::wait;

use super::{PORT, ids, responds};
use crate::node::{SOON, create_web, tasks, web_manifest};

// req: A3, A18, A43, B29, C7, D16, D17, D28, D35, D36
#[tokio::test]
async fn traffic_split_is_exact_and_counted_per_version() {
    split().await.unwrap();
}

async fn split() -> anyhow::Result<()> {
    let node = Node::start(Runtime::Process).await?;
    let publish = format!("--publish={PORT}:http");
    create_web(&node, Runtime::Process, "web", &["--replicas", "2", &publish]).await?;
    responds(node.published(PORT)).await?;

    // The port has the same name in both versions, but another number.
    let moved = ["--port-rm=8080", "--port=http=9090", "--health-http=9090/health", &publish];
    let version = ["--env=PORT=9090", "--env=VERSION=v2"];
    let canary = ["--strategy=canary", "--canary-steps=10,100", "--canary-window=10m", "--detach"];
    // The new version will fail, and has to stay.
    let stays = ["--analysis=off"];
    let all = [&["service", "update", "web"][..], &moved, &version, &canary, &stays].concat();
    node.ok(&all).await?;
    holds(&node, 10).await?;
    shares(node.published(PORT), 10).await?;
    let before = ids(&node).await?;
    node.ok(&["rollout", "promote", "web", "--to", "50"]).await?;
    holds(&node, 50).await?;
    shares(node.published(PORT), 50).await?;
    ensure!(ids(&node).await? == before, "a weight replaces no task");
    errors_of_each_version(&node).await
}

// req: D41
#[tokio::test]
async fn manifest_starts_a_canary_with_its_version_and_weight() {
    manifest().await.unwrap();
}

async fn manifest() -> anyhow::Result<()> {
    const SLOW_START_MS: u64 = 3_000;
    let node = Node::start(Runtime::Process).await?;
    let publish = format!("--publish={PORT}:http");
    create_web(&node, Runtime::Process, "web", &["--replicas", "2", &publish]).await?;
    responds(node.published(PORT)).await?;

    let web = web_manifest("v2").await?;
    let version = "env: {VERSION: v2, FAULT_SLOW_START_S: 3}\n";
    let canary = "update: {strategy: canary, min_ready: 0s}\ncanary: {weight: 5, window: 10m}\n";
    let file = format!("{web}publish: [{{port: {PORT}, to: http}}]\n{version}{canary}");
    let said = node.command_with_input(&["apply", "-f", "-", "--detach"], &file).await?;
    ensure!(said.code == Some(0), "{said:#?}");
    holds(&node, 5).await?;
    shares(node.published(PORT), 5).await?;
    let seen = node.json(&["rollout", "status", "web"]).await?;
    let mut moments = seen["timeline"].as_array().into_iter().flatten();
    let held = moments.find(|moment| moment["action"] == "holding");
    let after = held.and_then(|moment| moment["after_ms"].as_u64()).unwrap_or_default();
    ensure!(after >= SLOW_START_MS, "the step began before the canary was ready: {seen}");
    Ok(())
}

/// Waits until the canary has this traffic weight.
pub(super) async fn holds(node: &Node, percent: u32) -> anyhow::Result<()> {
    wait::until(&format!("the canary has {percent} %"), SOON, async || {
        let seen = node.json(&["service", "canary", "status", "web"]).await?;
        let there = seen["phase"] == "holding" && seen["weight_per_mille"] == percent * 10;
        ensure!(there, "{seen}");
        Ok(())
    })
    .await
}

/// Sends 100 requests on one connection, then 100 on separate connections.
pub(super) async fn shares(address: SocketAddr, percent: u32) -> anyhow::Result<()> {
    let mut client = Client::new(address);
    let (mut on_one, mut on_many) = (0, 0);
    for _ in 0..100 {
        on_one += of_canary(&client.get("/health").await?)?;
    }
    for _ in 0..100 {
        on_many += of_canary(&http::get(address, "/health").await?)?;
    }
    warren_test::say(&format!("{percent} %: {on_one} and {on_many} of 100 requests"));
    // One thread serves the connection, so its split is exact to within one request.
    ensure!(on_one.abs_diff(percent) <= 1, "{on_one} of one connection");
    // The other connections are spread across all threads.
    let threads = u32::try_from(std::thread::available_parallelism().map_or(1, NonZero::get))?;
    ensure!(on_many.abs_diff(percent) <= threads, "{on_many} of many connections");
    Ok(())
}

/// 1 if the new version responded, and 0 if the old one did.
fn of_canary((status, text): &(u16, String)) -> anyhow::Result<u32> {
    let who: Value = serde_json::from_str(text).with_context(|| format!("{status}: {text}"))?;
    Ok(u32::from(who["version"] == "v2"))
}

/// Makes the new version fail, and checks what operators see.
async fn errors_of_each_version(node: &Node) -> anyhow::Result<()> {
    for task in tasks(node, "web").await?.iter().filter(|task| task["version"] == 2) {
        let address: IpAddr = task["address"].as_str().context("an address")?.parse()?;
        http::post((address, 9090).into(), "/admin/faults", "error_rate=1").await?;
    }
    let load = PortLoad::start("web", &[node.published(PORT)], 0, Duration::ZERO).await?;
    wait::until("the live traffic shows the errors of v2", SOON, async || {
        let seen = node.json(&["service", "traffic", "web", "--once"]).await?;
        let of = |revision: u32| {
            let mut all = seen["versions"].as_array().into_iter().flatten();
            let found = all.find(|one| one["version"] == revision);
            let figure = |key: &str| found.and_then(|one| one[key].as_f64()).unwrap_or_default();
            (figure("requests_per_second"), figure("error_share"))
        };
        let ((old, old_errors), (new, new_errors)) = (of(1), of(2));
        let right = old > 0.0 && new > 0.0 && old_errors < 0.01 && new_errors > 0.99;
        ensure!(right, "{seen}");
        Ok(())
    })
    .await?;
    drop(load);
    let requests = async |version: &str, outcome: &str| {
        let labels = ["service=\"web\"", version, outcome];
        node.metric("warren_requests_total", &labels).await
    };
    let (old, new) = ("version=\"v1\"", "version=\"v2\"");
    let (ok, failed) = ("outcome=\"2xx\"", "outcome=\"5xx\"");
    ensure!(requests(old, ok).await? >= 100.0 && requests(old, failed).await? < 1.0);
    ensure!(requests(new, ok).await? >= 50.0 && requests(new, failed).await? >= 1.0);
    for metric in ["warren_response_bytes_total", "warren_request_full_duration_seconds_count"] {
        let value = node.metric(metric, &["service=\"web\"", old]).await?;
        ensure!(value >= 100.0, "{metric} {value}");
    }
    let weight = node.metric("warren_traffic_weight", &["service=\"web\"", new]).await?;
    ensure!((weight - 50.0).abs() < 0.1, "{weight} %");
    Ok(())
}
