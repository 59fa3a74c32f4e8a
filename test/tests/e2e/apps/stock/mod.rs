//! An ordinary app on servers as people rent them: behind firewalls and NAT, in networks that
//! filter packets.

mod clouds;
mod doctor;
mod engines;
mod firewalls;
mod images;
mod neighbours;

use super::project::Project;
use crate::node::{SOON, tasks};
use anyhow::{Context as _, ensure};
use warren_test::fleet::Fleet;
use warren_test::testbed::Namespace;
use warren_test::{http, wait};

const IMAGE: &str = "musl:v1";
const APP: &str = "
services:
  web:
    image: musl:v1
    init: true
    command: httpd -f -h /site
    volumes: ['./site:/site:ro']
    ports: ['8000:80']
    deploy: {mode: global}
";
const DEPLOY: &str = "warren deploy --app shop";

fn project(fleet: &Fleet) -> anyhow::Result<Project> {
    Project::new(fleet, &[("compose.yaml", APP), ("site/index.html", "open for business")])
}

/// A running task.
struct Container {
    network: Namespace,
    address: std::net::Ipv4Addr,
}

async fn container(fleet: &Fleet, service: &str, machine: usize) -> anyhow::Result<Container> {
    let running = fleet.runs(machine).await?;
    for task in tasks(fleet.node(0), service).await? {
        if let Some(pid) = running.get(task["id"].as_str().context("an ID")?) {
            let address = task["address"].as_str().context("an address")?.parse()?;
            return Ok(Container { network: Namespace::of_process(*pid)?, address });
        }
    }
    anyhow::bail!("no task of {service} runs on machine {machine}")
}

/// Waits until the containers of the first two machines can connect to each other.
async fn containers_connect(fleet: &Fleet) -> anyhow::Result<()> {
    wait::until("containers connect", SOON, async || {
        let first = container(fleet, "shop-web", 0).await?;
        let second = container(fleet, "shop-web", 1).await?;
        first.calls(&second).await?;
        second.calls(&first).await
    })
    .await
}

impl Container {
    async fn calls(&self, other: &Self) -> anyhow::Result<()> {
        let _inside = self.network.enter()?;
        let (status, _) = http::get((other.address, 80).into(), "/").await?;
        ensure!(status == 200, "{status}");
        Ok(())
    }
}

/// Loads nftables rules into the network between the machines.
fn provider(rules: &str) -> anyhow::Result<()> {
    warren_test::testbed::run("nft", &["-f", "-"], rules).map(drop)
}

/// Waits until a node's problems contain `text`, and returns that one.
async fn problem(fleet: &Fleet, machine: usize, text: &str) -> anyhow::Result<String> {
    wait::until(text, SOON, async || {
        let problems = fleet.seen(0, machine).await?["problems"].take();
        let listed = problems.as_array().into_iter().flatten();
        let mut texts = listed.filter_map(|problem| problem["text"].as_str());
        let found = texts.find(|problem| problem.contains(text));
        found.map(str::to_owned).with_context(|| problems.to_string())
    })
    .await
}

async fn no_problems(fleet: &Fleet) -> anyhow::Result<()> {
    wait::until("no node has a problem", SOON, async || {
        for machine in 0..fleet.nodes().len() {
            let problems = &fleet.seen(0, machine).await?["problems"];
            ensure!(problems.as_array().is_some_and(Vec::is_empty), "{problems}");
        }
        Ok(())
    })
    .await
}
