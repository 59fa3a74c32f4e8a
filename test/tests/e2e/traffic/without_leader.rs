//! Root can override a node's traffic while no manager is reachable.

use anyhow::{Context as _, ensure};
use warren_test::cluster::{Node, QUICK_DETECTION, Runtime};
use warren_test::{http, wait};

use super::{PORT, leads_to, responds};
use crate::cluster::joined;
use crate::node::{SOON, create_web};

// req: E14
#[tokio::test]
async fn root_can_roll_back_a_node_until_a_leader_returns() {
    by_hand().await.unwrap();
}

async fn by_hand() -> anyhow::Result<()> {
    let mut manager =
        Node::start_with(Runtime::Process, &["--hostname", "m1", QUICK_DETECTION]).await?;
    let worker = joined(&manager, "worker", "w1").await?;
    let publish = format!("--publish={PORT}:http");
    let place = "--constraint=node.role==worker";
    create_web(&manager, Runtime::Process, "web", &[place, &publish]).await?;
    responds(worker.published(PORT)).await?;
    let set = ["traffic", "set", "web", "v1=100"];
    let said = worker.command(&set).await?;
    ensure!(said.code == Some(1) && said.talk.contains("while no manager leads"), "{said:?}");

    // The old version stays for a while after the new one was accepted.
    let update = ["service", "update", "web", "--env=VERSION=v2", "--analysis=off", "--detach"];
    let blue_green = ["--strategy=blue-green", "--monitor=0s", "--standby=10m"];
    manager.ok(&[&update[..], &blue_green].concat()).await?;
    wait::until("the new version is accepted", SOON, async || {
        let rollout = manager.json(&["rollout", "status", "web"]).await?;
        ensure!(rollout["phase"] == "standby", "{rollout}");
        Ok(())
    })
    .await?;
    let site = worker.published(PORT).into();
    leads_to(&site, "/", "v2").await?;

    manager.crash()?;
    wait::until("the worker has no leader", SOON, async || worker.ok(&set).await).await?;
    leads_to(&site, "/", "v1").await?;
    for (path, expected) in [("/readyz", 503), ("/readyz/traffic", 200)] {
        let (status, said) = http::get(worker.http_address()?, path).await?;
        ensure!(status == expected, "load balancers still need the node: {path} {status} {said}");
    }

    manager.resume().await?;
    leads_to(&site, "/", "v2").await?;
    wait::until("the change is in the audit log", SOON, async || {
        let entries = manager.json(&["audit", "web"]).await?;
        let mut all = entries.as_array().into_iter().flatten();
        let change = all.find(|entry| entry["action"] == "traffic set");
        let detail = change.context("no entry")?["detail"].as_str().unwrap_or_default();
        ensure!(detail.contains("to v1 for "), "{detail}");
        Ok(())
    })
    .await
}
