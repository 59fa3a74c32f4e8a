//! The real ufw and firewalld. The tests run the commands that Warren prints.

use super::{DEPLOY, IMAGE, no_problems, problem, project};
use crate::apps::fleet_with;
use anyhow::{Context as _, ensure};
use warren_test::fleet::Fleet;
use warren_test::{http, testbed};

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
    project.says(1, DEPLOY, command).await?;
    project.says(0, "warren run shop-web -- timeout 20 fetch web 80", "open for business").await?;

    let site = (fleet.bed().machine(0).address, 8000).into();
    ensure!(http::get(site, "/").await.is_err(), "Warren has opened the port itself");
    follow_advice(fleet, 0, command).await?;
    ensure!(http::get(site, "/").await?.0 == 200);

    no_problems(fleet).await?;
    project.expect(0, DEPLOY).await.map(drop)
}
