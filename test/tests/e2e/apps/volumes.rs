//! Which volumes go with an app, and which tasks wait for each other because of one.

use anyhow::ensure;
use warren_test::{testbed, wait};

use super::project::Project;
use super::{docker, fleet_with};
use crate::node::SOON;

const PROJECT: &str = "
name: pics
services:
  web:
    image: IMAGE
    volumes: ['library:/a', 'adopted:/b', 'protected:/c', 'shared:/d', 'cache:/e', 'named:/f', 'retired:/g']
volumes:
  library: {external: true, name: pics_library}
  adopted: {}
  protected: {}
  shared: {}
  retired: {}
  cache: {}
  named: {name: thumbnails}
";

#[tokio::test]
async fn removal_only_deletes_what_the_app_owns() {
    let test = concat!(module_path!(), "::removal_only_deletes_what_the_app_owns");
    testbed::or_skip(test, Box::pin(run()).await);
}

async fn run() -> anyhow::Result<()> {
    let fleet = fleet_with(1, &[]).await?;
    let image = fleet.image().await?;
    let file = PROJECT.replace("IMAGE", &image);
    let project = Project::new(&fleet, &[("compose.yaml", &file)])?;
    let on_disk = || docker(&fleet, 0, &["volume", "ls", "--quiet"]);

    let refusal = project.command("warren deploy")?.output().await?;
    let advice = "warren volume create pics_library --node NODE";
    ensure!(String::from_utf8_lossy(&refusal.stdout).contains(advice), "{refusal:?}");
    ensure!(!refusal.status.success() && on_disk()?.trim().is_empty());

    project.expect(0, &advice.replace("NODE", "m1")).await?;
    docker(&fleet, 0, &["volume", "create", "pics_adopted"])?;
    project.expect(0, "warren volume create pics_adopted --node m1 --adopt").await?;
    project.expect(0, "warren deploy").await?;

    // This changes no spec, and must count all the same.
    let protected = "protected: {external: true, name: pics_protected}";
    project.write("compose.yaml", &file.replace("protected: {}", protected))?;
    project.expect(0, "warren deploy").await?;

    // So must one that the same release stops mounting.
    let retired = "retired: {external: true, name: pics_retired}";
    let file = file.replace("retired: {}", retired).replace(", 'retired:/g'", "");
    project.write("compose.yaml", &file)?;
    project.expect(0, "warren deploy --accept leaves-data").await?;

    // Without a task, only its spec shows that this service needs the volume.
    let flags = format!("--image {image} --replicas 0 --mount source=pics_shared,target=/data");
    project.expect(0, &format!("warren service create other {flags}")).await?;

    project.says(0, "warren app rm pics --volumes --yes", "pics_library").await?;
    let kept = ["pics_adopted", "pics_library", "pics_protected", "pics_retired", "pics_shared"];
    let left = on_disk()?;
    ensure!(left.lines().eq(kept), "{left}");
    Ok(())
}

#[tokio::test]
async fn task_only_waits_for_writers_of_its_own_volume() {
    let test = concat!(module_path!(), "::task_only_waits_for_writers_of_its_own_volume");
    testbed::or_skip(test, Box::pin(slow_neighbour()).await);
}

async fn slow_neighbour() -> anyhow::Result<()> {
    let fleet = fleet_with(1, &["musl:v1"]).await?;
    let project = Project::new(&fleet, &[])?;
    // As PID 1, `sleep` ignores SIGTERM, so these tasks only stop when they're killed.
    let create = |name: &str, volume: &str, flags: &str| {
        format!(
            "warren service create {name} --image musl:v1 --min-ready 0s --mount source={volume},target=/data \
             {flags} -- sleep 1d"
        )
    };
    let container_of = |name: &str| {
        docker(&fleet, 0, &["ps", "--quiet", &format!("--filter=label=warren.service={name}")])
    };

    project.expect(0, &create("slow", "queue", "--stop-timeout 5m")).await?;
    project.expect(0, "warren service scale slow 0 --detach").await?;
    project.expect(0, &create("heir", "queue", "--stop-timeout 1s --detach")).await?;
    wait::until("the next writer says what it waits for", SOON, async || {
        project.says(0, "warren service ps heir", "no longer writes to its volume").await
    })
    .await?;

    project.expect(0, &create("db", "orders", "--stop-timeout 1s --wait-timeout 40s")).await?;
    ensure!(container_of("heir")?.trim().is_empty(), "the volume has two writers");

    docker(&fleet, 0, &["kill", container_of("slow")?.trim()])?;
    wait::until("the next writer starts", SOON, async || {
        ensure!(!container_of("heir")?.trim().is_empty());
        Ok(())
    })
    .await
}
