//! The real ufw and firewalld. The tests run the commands that Warren prints.

use super::{DEPLOY, IMAGE, container, containers_connect, no_problems, problem, project};
use crate::apps::fleet_with;
use crate::node::SOON;
use anyhow::{Context as _, ensure};
use std::net::SocketAddrV4;
use warren_test::fleet::Fleet;
use warren_test::testbed::pump::{self, Sink};
use warren_test::{http, testbed};

const PRIVATE_SERVICE: &str = "
services:
  db: {image: musl:v1, init: true, command: httpd -f -h /data, ports: ['5432:80'], volumes: ['data:/data']}
volumes: {data: {}}
";

/// Waits for a problem with `text` in it, and runs its command on that machine.
async fn follow_advice(fleet: &Fleet, machine: usize, text: &str) -> anyhow::Result<()> {
    let problem = problem(fleet, machine, text).await?;
    let command = problem.split('`').nth(1).context("a command")?;
    fleet.bed().machine(machine).firewall(command).map(drop)
}

async fn start_firewalld(fleet: &mut Fleet, machine: usize) -> anyhow::Result<()> {
    fleet.bed_mut().engine(machine).stop().await?;
    fleet.bed().machine(machine).start_firewalld().await?;
    fleet.bed_mut().engine(machine).resume().await
}

#[tokio::test]
async fn one_server_works_behind_ufw() {
    let test = concat!(module_path!(), "::one_server_works_behind_ufw");
    testbed::or_skip(test, Box::pin(ufw()).await);
}

async fn ufw() -> anyhow::Result<()> {
    let fleet = fleet_with(1, &[IMAGE]).await?;
    fleet.bed().machine(0).firewall("ufw --force enable")?;
    deploy_and_open(&fleet, "sudo ufw allow 8000/tcp").await
}

#[tokio::test]
async fn one_server_works_behind_firewalld() {
    let test = concat!(module_path!(), "::one_server_works_behind_firewalld");
    testbed::or_skip(test, Box::pin(firewalld()).await);
}

async fn firewalld() -> anyhow::Result<()> {
    let mut fleet = fleet_with(1, &[IMAGE]).await?;
    start_firewalld(&mut fleet, 0).await?;
    deploy_and_open(&fleet, "sudo firewall-cmd --add-port=8000/tcp").await
}

async fn deploy_and_open(fleet: &Fleet, command: &str) -> anyhow::Result<()> {
    let project = project(fleet)?;
    project.write("compose.override.yaml", PRIVATE_SERVICE)?;
    let said = project.expect(1, DEPLOY).await?;
    ensure!(said.contains(command) && said.contains("port 5432/tcp"), "{said}");
    project.says(0, "warren run shop-web -- timeout 20 fetch web 80", "open for business").await?;

    // The first closed port mustn't keep the other services from their restart.
    let said = project.expect(1, "warren app restart shop").await?;
    ensure!(said.contains(command) && said.contains("port 5432/tcp"), "{said}");

    // A closed port is known before its next task starts. The node checks it again within this
    // time.
    project.expect(0, "warren app stop shop").await?;
    tokio::time::sleep(std::time::Duration::from_secs(5)).await;
    problem(fleet, 0, "port 5432/tcp").await?;
    project.says(1, "warren app start shop", command).await?;

    let site = (fleet.bed().machine(0).address, 8000).into();
    ensure!(http::get(site, "/").await.is_err(), "Warren has opened the port itself");
    follow_advice(fleet, 0, command).await?;
    ensure!(http::get(site, "/").await?.0 == 200);

    let private = problem(fleet, 0, "port 5432/tcp").await?;
    fleet.bed().machine(0).firewall(private.split('`').nth(3).context("a second command")?)?;
    project.expect(0, DEPLOY).await?;
    ensure!(http::get((fleet.bed().machine(0).address, 5432).into(), "/").await.is_err());
    no_problems(fleet).await
}

#[tokio::test]
async fn only_a_route_for_the_whole_site_excuses_a_closed_port() {
    let test = concat!(module_path!(), "::only_a_route_for_the_whole_site_excuses_a_closed_port");
    let run = async {
        let fleet = fleet_with(1, &[IMAGE]).await?;
        fleet.bed().machine(0).firewall("ufw allow 80/tcp && ufw --force enable")?;
        let project = project(&fleet)?;

        let deploy = |route| format!("{DEPLOY} --route web={route},to=80");
        project.says(1, &deploy("shop.test/index.html"), "sudo ufw allow 8000/tcp").await?;
        project.expect(0, &format!("{} --detach", deploy("shop.test"))).await?;
        no_problems(&fleet).await
    };
    testbed::or_skip(test, Box::pin(run).await);
}

#[tokio::test]
async fn order_of_dockers_rules_does_not_matter() {
    let test = concat!(module_path!(), "::order_of_dockers_rules_does_not_matter");
    testbed::or_skip(test, Box::pin(reordered()).await);
}

async fn reordered() -> anyhow::Result<()> {
    let mut fleet = fleet_with(2, &[IMAGE]).await?;
    project(&fleet)?.expect(0, DEPLOY).await?;
    containers_connect(&fleet).await?;
    let from = container(&fleet, "shop-web", 0).await?;
    let to = container(&fleet, "shop-web", 1).await?;

    // Without their nodes, nothing repairs the order.
    for index in 0..2 {
        fleet.node_mut(index).crash()?;
        let rules = "*filter\n-I FORWARD -j DOCKER-FORWARD\nCOMMIT\n\
                     *nat\n-I POSTROUTING -s 10.210.0.0/16 -o wr+ -j MASQUERADE\nCOMMIT\n";
        fleet.bed().machine(index).namespace.run("iptables-restore", &["--noflush"], rules)?;
    }

    let sink = Sink::open(&to.network, SocketAddrV4::new(to.address, 0), 1)?;
    pump::echo(&from.network, sink.address, SOON)?;
    ensure!(sink.seen()?[0].ip() == from.address, "the connection was masqueraded");

    // Another machine still can't connect to a container.
    let route = [&to.address.to_string(), "via", &fleet.bed().machine(1).address.to_string()];
    testbed::run("ip", &[&["route", "add"][..], &route].concat(), "")?;
    ensure!(http::get((to.address, 80).into(), "/").await.is_err());
    Ok(())
}

#[tokio::test]
async fn printed_commands_connect_two_servers() {
    let test = concat!(module_path!(), "::printed_commands_connect_two_servers");
    testbed::or_skip(test, Box::pin(two_servers()).await);
}

async fn two_servers() -> anyhow::Result<()> {
    let mut fleet = fleet_with(2, &[IMAGE]).await?;
    let (_, api_port) = fleet.node(0).listen().rsplit_once(':').context("a port")?;
    fleet.bed().machine(0).firewall(&format!("ufw allow {api_port} && ufw --force enable"))?;
    start_firewalld(&mut fleet, 1).await?;

    for machine in 0..2 {
        problem(&fleet, machine, "blocks port").await?;
    }
    follow_advice(&fleet, 0, "ufw allow from 198.18.0.12").await?;
    follow_advice(&fleet, 1, "source address=198.18.0.11").await?;
    no_problems(&fleet).await?;
    project(&fleet)?.says(1, DEPLOY, "8000/tcp").await?;
    containers_connect(&fleet).await?;

    fleet.bed().machine(0).firewall("ufw reload")?;
    fleet.bed().machine(1).firewall("firewall-cmd --reload")?;
    containers_connect(&fleet).await
}

#[tokio::test]
async fn loss_of_dockers_rules_is_reported() {
    let test = concat!(module_path!(), "::loss_of_dockers_rules_is_reported");
    testbed::or_skip(test, Box::pin(flushed()).await);
}

async fn flushed() -> anyhow::Result<()> {
    let mut fleet = fleet_with(1, &[]).await?;
    no_problems(&fleet).await?;

    fleet.bed().machine(0).namespace.run("nft", &["flush ruleset"], "")?;
    problem(&fleet, 0, "systemctl restart docker").await?;

    fleet.bed_mut().engine(0).stop().await?;
    fleet.bed_mut().engine(0).resume().await?;
    no_problems(&fleet).await
}
