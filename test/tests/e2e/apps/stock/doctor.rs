//! `warren doctor` before and after a machine joins.

use super::{IMAGE, problem, project};
use crate::apps::fleet_with;
use crate::node::SOON;
use anyhow::ensure;
use std::net::TcpListener;
use warren_test::{testbed, wait};

#[tokio::test]
async fn doctor_finds_what_would_not_work() {
    let test = concat!(module_path!(), "::doctor_finds_what_would_not_work");
    testbed::or_skip(test, Box::pin(examine()).await);
}

async fn examine() -> anyhow::Result<()> {
    let mut fleet = fleet_with(2, &[IMAGE]).await?;
    let project = project(&fleet)?;

    // The hub plays a new machine with two faults.
    let token = fleet.node(0).ok(&["cluster", "token", "worker", "--quiet"]).await?;
    let socket = fleet.bed_mut().engine(1).socket();
    let flags = format!(
        "--data-dir new --docker-socket {} --join {} --token {}",
        socket.display(),
        fleet.node(0).listen(),
        token.trim()
    );
    project.says(0, &format!("warren doctor {flags}"), "✓ clock").await?;

    let _taken = TcpListener::bind("127.0.0.1:7453")?;
    testbed::run("ip", &["route", "add", "10.210.7.0/24", "dev", "lo"], "")?;
    for command in ["doctor", "up --detach"] {
        let said = project.expect(1, &format!("warren {command} {flags}")).await?;
        ensure!(said.contains("listens on 127.0.0.1:7453") && said.contains("10.210.7.0/24"));
        ensure!(!project.path("new").exists(), "{command} has changed the machine");
    }

    let worker = fleet.bed().machine(1);
    let _inside = worker.namespace.enter()?;
    let doctor = format!("warren doctor --data-dir {}", fleet.node(1).data_dir().display());
    wait::until("the probes pass", SOON, async || project.says(0, &doctor, "✓ paths").await)
        .await?;

    worker.firewall("ufw --force enable")?;
    problem(&fleet, 1, "ufw blocks").await?;
    project.says(1, &doctor, "sudo ufw allow from 198.18.0.11").await
}
