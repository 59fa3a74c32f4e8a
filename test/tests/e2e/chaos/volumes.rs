//! A worker that holds a service's volume is lost. Nothing runs without the data until an operator
//! abandons it.

use anyhow::{Context as _, ensure};
use std::path::PathBuf;
use warren_test::fleet::{Fleet, SOON};
use warren_test::rollout::Web;
use warren_test::wait;
use warren_wire::v1::TaskPhase;

use super::of_containers;

/// The directory of the volume `data` on a machine.
async fn directory(fleet: &Fleet, index: usize) -> anyhow::Result<PathBuf> {
    let engine = fleet.bed().machine(index).engine.as_ref().context("an engine")?;
    let volume = fleet.node(0).json(&["volume", "inspect", "data"]).await?;
    let name = volume["docker_volume"].as_str().context("its name in Docker")?;
    Ok(engine.client()?.inspect_volume(name).await?.mountpoint.into())
}

async fn runs_on(db: &Web, node: &str) -> anyhow::Result<()> {
    wait::until(&format!("db runs on {node} only"), SOON, async || {
        let tasks = db.tasks().await?;
        let tasks = tasks.values().map(|task| (task.node.as_str(), task.phase()));
        let tasks: Vec<_> = tasks.collect();
        ensure!(tasks == [(node, TaskPhase::Running)], "{tasks:?}");
        Ok(())
    })
    .await
}

/// Powers off `m2`, and waits until the cluster reports what its task is waiting for.
async fn lose_data(fleet: &mut Fleet, db: &Web) -> anyhow::Result<()> {
    fleet.lose(1).await?;
    wait::until("db waits for its data", SOON, async || {
        let why = fleet.node(0).ok(&["why", "db"]).await?;
        ensure!(why.contains("volume data is on m2, which is down"), "{why}");
        Ok(())
    })
    .await?;
    let tasks = db.tasks().await?;
    ensure!(tasks.is_empty(), "nothing starts without the data: {tasks:?}");
    Ok(())
}

async fn keep_data(fleet: &mut Fleet) -> anyhow::Result<()> {
    let image = fleet.image().await?;
    let manager = fleet.node(0);
    manager.ok(&["volume", "create", "data", "--node", "m2"]).await?;
    let mount = ["--mount", "source=data,target=/data"];
    manager.ok(&[&["service", "create", "db", "--image", &image][..], &mount].concat()).await?;
    let db = Web::of(manager, "db", image);
    runs_on(&db, "m2").await?;
    let written = directory(fleet, 1).await?.join("written");
    std::fs::write(&written, "by the first task")?;
    wait::until("the size of the data is known", SOON, async || {
        let seen = fleet.node(0).json(&["volume", "inspect", "data"]).await?;
        ensure!(seen["size_bytes"].is_u64(), "{seen}");
        Ok(())
    })
    .await?;

    lose_data(fleet, &db).await?;
    let volumes = fleet.node(0).ok(&["volume", "ls"]).await?;
    ensure!(volumes.contains(" ago"), "the last size is shown while its node is down: {volumes}");
    fleet.power_up(1).await?;
    runs_on(&db, "m2").await?;
    ensure!(std::fs::read_to_string(&written)? == "by the first task");

    lose_data(fleet, &db).await?;
    fleet.node(0).ok(&["volume", "forget", "data", "--yes"]).await?;
    runs_on(&db, "m1").await?;
    let files = std::fs::read_dir(directory(fleet, 0).await?)?.count();
    ensure!(files == 0, "it starts with an empty volume");
    Ok(())
}

#[tokio::test]
async fn task_waits_for_its_volume_until_it_is_abandoned() {
    let test = "task_waits_for_its_volume_until_it_is_abandoned";
    let Some(mut fleet) = of_containers(test, 2, 1).await else { return };
    keep_data(&mut fleet).await.unwrap();
}
