//! A Docker that stays down, or comes back damaged.

use super::{DEPLOY, IMAGE, containers_connect, no_problems, problem, project};
use crate::apps::{docker, fleet_with};
use crate::node::SOON;
use anyhow::{Context as _, ensure};
use warren_test::testbed::disk::Disk;
use warren_test::{testbed, wait};

#[tokio::test]
async fn stateless_tasks_leave_a_dead_engine() {
    let test = concat!(module_path!(), "::stateless_tasks_leave_a_dead_engine");
    testbed::or_skip(test, Box::pin(leave()).await);
}

async fn leave() -> anyhow::Result<()> {
    let mut fleet = fleet_with(2, &[IMAGE]).await?;
    let project = project(&fleet)?;
    for service in
        ["web --replicas 2", "db --mount source=db,target=/data --constraint node.hostname==m2"]
    {
        project
            .expect(
                0,
                &format!("warren service create {service} --image musl:v1 --init -- sleep 600"),
            )
            .await?;
    }

    fleet.bed_mut().engine(1).stop().await?;
    wait::until("both tasks of web run on m1", 3 * SOON, async || {
        ensure!(fleet.runs(0).await?.len() == 2);
        Ok(())
    })
    .await?;
    project
        .expect(0, "warren node drain m2 --accept stops-service --wait --wait-timeout 3m")
        .await?;

    fleet.bed_mut().engine(1).resume().await?;
    project.expect(0, "warren node activate m2").await?;
    fleet.settled(&[0, 1]).await
}

#[tokio::test]
async fn container_that_cannot_start_again_is_replaced() {
    let test = concat!(module_path!(), "::container_that_cannot_start_again_is_replaced");
    testbed::or_skip(test, Box::pin(damaged()).await);
}

async fn damaged() -> anyhow::Result<()> {
    let fleet = fleet_with(1, &[IMAGE]).await?;
    project(&fleet)?.expect(0, DEPLOY).await?;
    let container = docker(&fleet, 0, &["ps", "--quiet"])?.trim().to_owned();

    // The engine writes this file at each start.
    let file = docker(&fleet, 0, &["inspect", "--format={{.HostnamePath}}", &container])?;
    std::fs::remove_file(file.trim())?;
    std::fs::create_dir(file.trim())?;
    docker(&fleet, 0, &["kill", &container])?;

    wait::until("another container runs", SOON, async || {
        let running = docker(&fleet, 0, &["ps", "--quiet"])?;
        ensure!(!running.trim().is_empty() && running.trim() != container, "{running}");
        Ok(())
    })
    .await
}

#[tokio::test]
async fn pruned_network_is_created_again() {
    let test = concat!(module_path!(), "::pruned_network_is_created_again");
    testbed::or_skip(test, Box::pin(pruned()).await);
}

async fn pruned() -> anyhow::Result<()> {
    let fleet = fleet_with(2, &[IMAGE]).await?;
    for machine in 0..2 {
        wait::until("the network is pruned", SOON, async || {
            let deleted = docker(&fleet, machine, &["network", "prune", "--force"])?;
            ensure!(deleted.contains("warren-"), "{deleted}");
            Ok(())
        })
        .await?;
    }

    let project = project(&fleet)?;
    project.expect(0, DEPLOY).await?;
    containers_connect(&fleet).await?;
    project.says(0, "warren service exec shop-web -- timeout 20 fetch web 80", "open for").await?;
    no_problems(&fleet).await
}

#[tokio::test]
async fn task_gives_up_on_an_engine_that_cannot_create_it() {
    let test = concat!(module_path!(), "::task_gives_up_on_an_engine_that_cannot_create_it");
    testbed::or_skip(test, Box::pin(unable_to_create()).await);
}

async fn unable_to_create() -> anyhow::Result<()> {
    let fleet = fleet_with(1, &[IMAGE]).await?;
    let root = docker(&fleet, 0, &["info", "--format={{.DockerRootDir}}"])?;
    let containers = std::path::Path::new(root.trim()).join("containers");
    std::fs::remove_dir(&containers)?;
    std::fs::write(&containers, "")?;

    let project = project(&fleet)?;
    project.expect(0, "warren service create web --image musl:v1 --detach -- sleep 600").await?;
    wait::until("the task is rejected", SOON, async || {
        let listed = project.json("warren service ps web --all").await?.to_string();
        ensure!(listed.contains("\"rejected\""), "{listed}");
        Ok(())
    })
    .await?;

    let logs = fleet.node(0).command(&["service", "logs", "web"]).await?;
    ensure!(logs.talk.contains("never started: container"), "{logs:?}");
    Ok(())
}

#[tokio::test]
async fn full_disk_of_the_engine_is_reported() {
    let test = concat!(module_path!(), "::full_disk_of_the_engine_is_reported");
    let run = async {
        let fleet = fleet_with(1, &[]).await?;
        let root = docker(&fleet, 0, &["info", "--format={{.DockerRootDir}}"])?;
        let disk = Disk::mount(root.trim().as_ref()).context("a small disk")?;

        disk.fill()?;
        problem(&fleet, 0, &format!("{} is nearly full", root.trim())).await.map(drop)
    };
    testbed::or_skip(test, Box::pin(run).await);
}
