//! What providers do to packets.

use super::{DEPLOY, IMAGE, containers_connect, no_problems, problem, project, provider};
use crate::apps::{fleet_with, load_images};
use crate::node::SOON;
use anyhow::ensure;
use std::net::Ipv4Addr;
use warren_test::fleet::Fleet;
use warren_test::images::Image;
use warren_test::testbed::{self, Engines};
use warren_test::{http, wait};

#[tokio::test]
async fn subnet_may_drop_container_addresses() {
    let test = concat!(module_path!(), "::subnet_may_drop_container_addresses");
    testbed::or_skip(test, Box::pin(filtered()).await);
}

async fn filtered() -> anyhow::Result<()> {
    let fleet = fleet_with(2, &[IMAGE]).await?;
    provider(
        "add table bridge cloud
         add chain bridge cloud filter { type filter hook prerouting priority 0; }
         add rule bridge cloud filter ip saddr != 198.18.0.0/15 drop",
    )?;

    project(&fleet)?.expect(0, DEPLOY).await?;
    containers_connect(&fleet).await
}

#[tokio::test]
async fn node_may_be_behind_nat() {
    let test = concat!(module_path!(), "::node_may_be_behind_nat");
    testbed::or_skip(test, Box::pin(behind_nat()).await);
}

async fn behind_nat() -> anyhow::Result<()> {
    Image::build(IMAGE).await?;
    let fleet = Fleet::with_worker_behind_nat(Engines::Plain).await?;
    load_images(&fleet, &[IMAGE]).await?;

    project(&fleet)?.expect(0, DEPLOY).await?;
    containers_connect(&fleet).await
}

#[tokio::test]
async fn address_of_a_load_balancer_is_served() {
    let test = concat!(module_path!(), "::address_of_a_load_balancer_is_served");
    testbed::or_skip(test, Box::pin(load_balancer()).await);
}

async fn load_balancer() -> anyhow::Result<()> {
    let fleet = fleet_with(1, &[IMAGE]).await?;
    project(&fleet)?.expect(0, DEPLOY).await?;

    let machine = fleet.bed().machine(0);
    let shared = Ipv4Addr::new(203, 0, 113, 7);
    machine.namespace.ip(&["route", "add", "local", &shared.to_string(), "dev", "lo"])?;
    testbed::run("ip", &["-batch", "-"], &format!("route add {shared} via {}", machine.address))?;

    wait::until("the site responds at that address", SOON, async || {
        ensure!(http::get((shared, 8000).into(), "/").await?.0 == 200);
        Ok(())
    })
    .await
}

#[tokio::test]
async fn broken_paths_are_named_and_avoided() {
    let test = concat!(module_path!(), "::broken_paths_are_named_and_avoided");
    testbed::or_skip(test, Box::pin(broken()).await);
}

async fn broken() -> anyhow::Result<()> {
    let fleet = fleet_with(2, &[IMAGE]).await?;
    let project = project(&fleet)?;
    project.expect(0, DEPLOY).await?;

    provider(
        "add table bridge cloud
         add chain bridge cloud filter { type filter hook prerouting priority 0; }
         add rule bridge cloud filter udp dport { 7402, 7403 } drop",
    )?;
    for machine in 0..2 {
        problem(&fleet, machine, "/udp is probably blocked").await?;
    }
    for command in ["warren status", "warren why shop"] {
        project.says(0, command, "can't reach those on m2").await?;
    }

    let fetches = "for i in 1 2 3 4 5 6 7 8 9 10; do timeout 5 fetch web 80 || exit 1; done";
    project.expect(0, &format!("warren run shop-web -- sh -c '{fetches}'")).await?;
    project
        .expect(0, "warren service create idle --image musl:v1 --replicas 2 --init -- sleep 600")
        .await?;
    ensure!(fleet.runs(1).await?.len() == 1, "the node that's cut off has got a task");

    provider(
        "flush chain bridge cloud filter
         add rule bridge cloud filter udp length > 1300 drop",
    )?;
    problem(&fleet, 0, "large packets").await?;
    provider("delete table bridge cloud")?;
    no_problems(&fleet).await
}

#[tokio::test]
async fn failing_probes_take_no_service_down() {
    let test = concat!(module_path!(), "::failing_probes_take_no_service_down");
    testbed::or_skip(test, Box::pin(false_alarm()).await);
}

async fn false_alarm() -> anyhow::Result<()> {
    let fleet = fleet_with(2, &[IMAGE]).await?;
    let only_probes = "add table inet own
         add chain inet own early { type filter hook prerouting priority -200; }
         add rule inet own early ip saddr & 0.0.0.255 == 0.0.0.254 drop";
    fleet.bed().machine(1).namespace.run("nft", &["-f", "-"], only_probes)?;
    problem(&fleet, 1, "no response from DNS").await?;
    problem(&fleet, 0, "can't reach those on m2").await?;

    // The second deploy changes nothing.
    let project = project(&fleet)?;
    for _ in 0..2 {
        project
            .says(0, &format!("{DEPLOY} --on m2"), "warning: m2: The node is up, but containers")
            .await?;
    }
    ensure!(http::get((fleet.bed().machine(0).address, 8000).into(), "/").await?.0 == 200);
    Ok(())
}
