//! Published ports on nodes that do not run a task of the service.

use anyhow::ensure;
use warren_test::cluster::{Node, Runtime};
use warren_test::fleet::Fleet;
use warren_test::testbed::{self, Engines, Plan};
use warren_test::{http, wait};

use super::{PORT, refuses, responds};
use crate::cluster::{joined, token};
use crate::node::{SOON, create_web};

// Processes listen on loopback addresses, which no other machine reaches.
#[tokio::test]
async fn node_without_reachable_tasks_refuses_and_says_why() {
    out_of_reach().await.unwrap();
}

async fn out_of_reach() -> anyhow::Result<()> {
    let manager = Node::start_with(Runtime::Process, &["--hostname", "m1"]).await?;
    let token = token(&manager, "worker").await?;
    let join = ["--join", manager.listen(), "--token", &token, "--hostname", "w1"];
    let mut worker = Node::stopped(Runtime::Process, &join)?;
    // Its address makes it look like another machine.
    worker.listen_at("127.0.0.2:0");
    worker.resume().await?;
    for (name, role, port) in [("web", "manager", PORT), ("api", "worker", PORT + 1)] {
        let place = format!("--constraint=node.role=={role}");
        let publish = format!("--publish={port}:http");
        create_web(&manager, Runtime::Process, name, &[&place, &publish]).await?;
    }
    responds(manager.published(PORT)).await?;
    responds(worker.published(PORT + 1)).await?;
    for (name, node, port) in [("web", "w1", PORT), ("api", "m1", PORT + 1)] {
        let port = port.to_string();
        wait::until(&format!("{node} says why it does not serve {name}"), SOON, async || {
            let why = manager.ok(&["why", name]).await?;
            ensure!(why.contains(node) && why.contains(&port), "{why}");
            Ok(())
        })
        .await?;
    }
    // The ports were open while the services had no task.
    for address in [worker.published(PORT), manager.published(PORT + 1)] {
        wait::until(&format!("{address} is closed"), SOON, async || refuses(address).await).await?;
    }
    Ok(())
}

#[tokio::test]
async fn a_drained_node_serves_clients_until_it_leaves() {
    until_it_leaves().await.unwrap();
}

async fn until_it_leaves() -> anyhow::Result<()> {
    let manager = Node::start_with(Runtime::Process, &["--hostname", "m1"]).await?;
    let worker = joined(&manager, "worker", "w1").await?;
    let publish = format!("--publish={PORT}:http");
    let place = "--constraint=node.role==manager";
    create_web(&manager, Runtime::Process, "web", &[place, &publish]).await?;
    responds(worker.published(PORT)).await?;
    manager.ok(&["node", "drain", "w1", "--wait"]).await?;
    let (status, text) = http::get(worker.published(PORT), "/").await?;
    ensure!(status == 200, "{status}: {text}");
    worker.ok(&["cluster", "leave", "--yes"]).await?;
    refuses(worker.published(PORT)).await?;
    responds(manager.published(PORT)).await?;
    Ok(())
}

#[tokio::test]
async fn every_node_routes_to_containers_on_all_nodes() {
    let test = concat!(module_path!(), "::every_node_routes_to_containers_on_all_nodes");
    let plan = Plan { engines: Engines::Plain, ..Plan::machines(2) };
    let built = Fleet::build(plan, 1, &[]).await;
    let Some(fleet) = testbed::or_skip(test, built) else { return };
    on_another_machine(&fleet).await.unwrap();
}

async fn on_another_machine(fleet: &Fleet) -> anyhow::Result<()> {
    let image = fleet.image().await?;
    let publish = format!("--publish={PORT}:http");
    let create = ["service", "create", "web", "--image", &image, "--port", "http=8080"];
    fleet.node(0).ok(&[&create[..], &["--min-ready", "0s", &publish]].concat()).await?;
    let [here, there] = [0, 1].map(|index| fleet.node(index).published(PORT));
    let who = responds(here).await?;
    ensure!(responds(there).await? == who, "there is only one task");
    // The test is at the first address of the link.
    for address in [here, there] {
        let (_, head) = http::get(address, "/echo").await?;
        let client = "x-forwarded-for: 198.18.0.1\r\n";
        ensure!(head.to_ascii_lowercase().contains(client), "{address}: {head}");
    }
    Ok(())
}
