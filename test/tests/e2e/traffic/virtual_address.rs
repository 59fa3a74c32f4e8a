//! Virtual addresses: a service's name resolves to one stable address, and traffic through it is
//! split exactly.

use std::collections::BTreeSet;
use std::sync::Arc;

use anyhow::{Context as _, ensure};
use warren_core::objects::node::VIRTUAL_POOL;
use warren_test::cluster::{Node, Runtime};
use warren_test::fleet::Fleet;
use warren_test::http::Client;
use warren_test::testbed::{self, Engines, Plan};
use warren_test::{dns, wait};

use super::responds;
use super::split::{holds, shares};
use crate::node::{SOON, create_web, resolve, tasks};

#[tokio::test]
async fn the_name_of_a_service_keeps_its_address_during_a_rollout() {
    keeps().await.unwrap();
}

async fn keeps() -> anyhow::Result<()> {
    let node = Node::start(Runtime::Process).await?;
    create_web(&node, Runtime::Process, "web", &["--replicas=2", "--address=virtual"]).await?;
    let leads_to = async || resolve(&node, "web.warren.", 1).await.map(|found| found[0]);
    let address = leads_to().await?;
    responds(address).await?;
    let canary = ["--strategy=canary", "--canary-steps=10,100", "--canary-window=10m", "--detach"];
    let update = ["service", "update", "web", "--env=VERSION=v2", "--analysis=off"];
    node.ok(&[&update[..], &canary].concat()).await?;
    holds(&node, 10).await?;
    shares(address, 10).await?;
    ensure!(leads_to().await? == address, "the address has changed");

    let mut client = Client::new(address);
    client.get("/").await?;
    node.ok(&["service", "update", "web", "--address=tasks", "--detach"]).await?;
    wait::until("the name leads to the tasks", SOON, async || {
        let found = dns::addresses(node.dns_address()?, "web.warren.").await?;
        ensure!(!found.is_empty() && !found.contains(&address.ip()), "{found:?}");
        Ok(())
    })
    .await?;
    let (status, text) = client.get("/").await?;
    ensure!(status == 200, "an open connection leads nowhere: {status}: {text}");
    Ok(())
}

#[tokio::test]
async fn containers_on_every_node_use_the_same_address() {
    let test = concat!(module_path!(), "::containers_on_every_node_use_the_same_address");
    let plan = Plan { engines: Engines::Plain, ..Plan::machines(2) };
    let built = Fleet::build(plan, 1, &[]).await;
    let Some(mut fleet) = testbed::or_skip(test, built) else { return };
    from_containers(&fleet).await.unwrap();
    leaves_no_route(&mut fleet).await.unwrap();
}

/// Needs a machine of its own: clusters that share one also share the virtual addresses.
#[tokio::test]
async fn short_name_works_on_the_first_request_from_another_service() {
    let test =
        concat!(module_path!(), "::short_name_works_on_the_first_request_from_another_service");
    let plan = Plan { engines: Engines::Plain, ..Plan::machines(1) };
    let built = Fleet::build(plan, 1, &[]).await;
    let Some(fleet) = testbed::or_skip(test, built) else { return };
    let (node, image) = (fleet.node(0), fleet.image().await.unwrap());
    for name in ["web", "neighbour"] {
        let create = ["service", "create", name, "--image", &image, "--port=http=8080"];
        let ready = ["--health-http=8080/health", "--health-interval=500ms", "--min-ready=0s"];
        node.ok(&[&create[..], &ready].concat()).await.unwrap();
    }
    let get = ["service", "exec", "neighbour", "--", "/web", "get", "http://web:8080/"];
    let response = node.ok(&get).await.unwrap();
    assert!(response.contains(r#""version":"v1""#), "{response}");
}

async fn from_containers(fleet: &Fleet) -> anyhow::Result<()> {
    let node = fleet.node(0);
    let image = fleet.image().await?;
    let create = ["service", "create", "web", "--image", &image, "--port", "http=8080"];
    let everywhere = ["--mode=global", "--address=virtual", "--min-ready", "0s"];
    node.ok(&[&create[..], &everywhere].concat()).await?;
    let tasks = tasks(node, "web").await?;
    ensure!(tasks.len() == 2, "not one on each node: {tasks:?}");
    let mut addresses = BTreeSet::new();
    for task in &tasks {
        let [id, address] = ["id", "address"].map(|key| task[key].as_str().unwrap_or_default());
        let run = async |words: [&str; 2]| {
            node.ok(&[&["service", "exec", id, "--", "/web"][..], &words].concat()).await
        };
        wait::until(&format!("{id} reaches the service"), SOON, async || {
            let head = run(["get", "http://web.warren:8080/echo"]).await?.to_ascii_lowercase();
            let client = format!("x-forwarded-for: {address}\r\n");
            ensure!(head.contains(&client), "the service does not see {address}: {head}");
            Ok(())
        })
        .await?;
        let found = run(["resolve", "web.warren"]).await?;
        addresses.insert(found.lines().next().context("an address")?.to_owned());
        ensure!(found.lines().count() == 1, "{id}: {found}");
    }
    ensure!(addresses.len() == 1, "{addresses:?}");
    Ok(())
}

/// A node removes its route to the virtual addresses when it goes, even if its process has already
/// exited.
async fn leaves_no_route(fleet: &mut Fleet) -> anyhow::Result<()> {
    let machine = Arc::clone(&fleet.bed().machine(1).namespace);
    let pool = VIRTUAL_POOL.to_string();
    let route = || machine.ip(&["route", "show", "table", "local", &pool]);
    ensure!(!route()?.is_empty(), "there is none");
    fleet.node_mut(1).crash()?;
    {
        // The task cannot move: there is one on each node.
        let leave = ["cluster", "leave", "--yes", "--force", "--wait-timeout", "1s"];
        let _inside = machine.enter()?;
        fleet.node(1).ok(&leave).await?;
    }
    let left = route()?;
    ensure!(left.is_empty(), "{left}");
    Ok(())
}
