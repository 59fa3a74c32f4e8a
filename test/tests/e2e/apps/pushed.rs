//! Pushes images from an old engine and from current ones with both image stores, and runs them on
//! all three.

use anyhow::{Context as _, ensure};
use warren_test::fleet::Fleet;
use warren_test::images::Image;
use warren_test::testbed::{self, Engines, Plan};
use warren_test::wait;

use super::project::Project;
use crate::node::SOON;

#[tokio::test]
async fn pushed_images_run_on_every_image_store() {
    let test = concat!(module_path!(), "::pushed_images_run_on_every_image_store");
    testbed::or_skip(test, Box::pin(run()).await);
}

async fn run() -> anyhow::Result<()> {
    let mut images = Vec::new();
    for name in ["musl:v0", "musl:v1", "musl:v2"] {
        images.push(Image::build(name).await?);
    }
    let mut fleet =
        Fleet::build(Plan { engines: Engines::Mixed, ..Plan::machines(3) }, 3, &[]).await?;
    fleet.all_vote().await?;
    let client = Project::new(&fleet, &[])?;
    for (index, image) in images.iter().enumerate() {
        let engine = fleet.bed().machine(index).engine.as_ref().context("an engine")?;
        image.load(&engine.client()?).await?;
        let push = format!(
            "export DOCKER_HOST=unix://{}; warren image push musl:v{index}",
            engine.socket().display()
        );
        let said = client.expect(0, &push).await?;
        ensure!(said.contains("sent 0 of") == (index > 0), "the tags share their layers: {said}");
    }

    // The manager that took the pushes has lost its copies.
    let leader = fleet.leader(0).await?;
    wait::until("every manager has the blobs", SOON, async || {
        let count = |index: usize| {
            anyhow::Ok(fleet.node(index).data_dir().join("images").read_dir()?.count())
        };
        ensure!(count(0)? == count(1)? && count(1)? == count(2)?);
        Ok(())
    })
    .await?;
    fleet.node_mut(leader).crash()?;
    for file in fleet.node(leader).data_dir().join("images").read_dir()? {
        std::fs::write(file?.path(), "damaged")?;
    }
    fleet.resume(&[leader]).await?;
    for index in 0..3 {
        fleet.is(0, index, "up").await?;
    }
    for index in 0..3 {
        let options = "--mode global --min-ready 0s --init --wait-timeout 3m -- sleep 600";
        client
            .expect(
                0,
                &format!(
                    "warren service create v{index} --image warren.internal/musl:v{index} {options}"
                ),
            )
            .await?;
        client
            .says(
                0,
                &format!("warren service exec v{index} -- busybox env"),
                &format!("\nVERSION=v{index}"),
            )
            .await?;
    }
    client.says(1, "warren image rm musl:v0", "a rollback may need it").await
}

#[tokio::test]
async fn move_fetches_a_built_image_before_it_stops_the_tasks() {
    let test = concat!(module_path!(), "::move_fetches_a_built_image_before_it_stops_the_tasks");
    testbed::or_skip(test, Box::pin(move_to_a_worker()).await);
}

/// `web` mounts nothing, and only moves because the app is tied to its node.
const TIED_APP: &str = "\
services:
  web: {build: ., init: true, command: sleep 900}
  db: {image: 'musl:v1', init: true, command: sleep 900, volumes: [data:/data]}
volumes: {data: }
";

async fn move_to_a_worker() -> anyhow::Result<()> {
    Image::build("musl:v1").await?;
    let plan = Plan { engines: Engines::Plain, ..Plan::machines(2) };
    let fleet = Fleet::build(plan, 1, &[]).await?;
    super::load_images(&fleet, &["musl:v1"]).await?;
    let files = [("compose.yaml", TIED_APP), ("Dockerfile", "FROM musl:v1\nCOPY noise /noise\n")];
    let project = Project::new(&fleet, &files)?;
    project
        .expect(0, "head -c 100000 /dev/urandom >noise; warren deploy --app shop --on m1")
        .await?;
    let fill = "echo kept >/data/mark; busybox head -c 40000000 /dev/urandom >/data/ballast";
    project.expect(0, &format!("warren service exec shop-db -- busybox sh -c '{fill}'")).await?;

    let containers = || super::docker(&fleet, 0, &["ps", "--quiet"]);
    let containers_before = containers()?;
    let images = || super::docker(&fleet, 1, &["images", "--quiet"]);
    let images_before = images()?;
    let blobs = fleet.node(0).data_dir().join("images");
    let hidden = blobs.with_extension("hidden");

    // Once the data is flowing, m2 has the image. Take it away like a cleanup, and for good.
    let lose_image = async {
        wait::until("the copy begins", SOON, async || {
            let volumes = super::docker(&fleet, 1, &["volume", "ls", "--quiet"])?;
            ensure!(!volumes.trim().is_empty(), "m2 has no volume");
            Ok(())
        })
        .await?;

        let images_now = images()?;
        let fetched = images_now.lines().find(|id| !images_before.contains(id));
        let fetched = fetched.context("m2 hasn't fetched the image of web")?;
        super::docker(&fleet, 1, &["image", "rm", "--force", fetched])?;
        std::fs::rename(&blobs, &hidden)?;
        fleet.bed().throttle(0, 10_000)
    };

    // Without the image, web couldn't start on m2, so the tasks must go on where they are.
    fleet.bed().throttle(0, 8)?;
    let line = "warren volume move shop_data --to m2";
    tokio::try_join!(project.says(1, line, "warren.internal/shop/web"), lose_image)?;
    ensure!(containers()? == containers_before, "a task was stopped");

    std::fs::rename(&hidden, &blobs)?;
    project.expect(0, line).await?;
    project.says(0, "warren service exec shop-db -- busybox cat /data/mark", "kept").await
}

#[tokio::test]
async fn oldest_versions_make_room() {
    let test = concat!(module_path!(), "::oldest_versions_make_room");
    testbed::or_skip(test, Box::pin(fill()).await);
}

async fn fill() -> anyhow::Result<()> {
    Image::build("musl:v1").await?;
    let plan = Plan { engines: Engines::Plain, ..Plan::machines(1) };
    let fleet = Fleet::build(plan, 1, &["--image-space", "20Mi"]).await?;
    super::load_images(&fleet, &["musl:v1"]).await?;
    let compose = "services: {web: {build: ., init: true, command: sleep 600}}";
    let files = [("compose.yaml", compose), ("Dockerfile", "FROM musl:v1\nCOPY noise /noise\n")];
    let project = Project::new(&fleet, &files)?;

    let deploy = "head -c 4000000 /dev/urandom >noise; warren deploy --app shop";
    for _ in 0..5 {
        project.expect(0, deploy).await?;
    }
    project.says(0, deploy, "deleted 1 old version to make room").await?;

    project.says(1, "warren app rollback shop --to 1", "was deleted").await?;
    project.says(1, "warren service rollback shop-web --to 1", "was deleted").await?;

    // An image that can't fit leaves the previous release alone.
    let too_large = "head -c 30000000 /dev/urandom >noise; warren deploy --app shop";
    project.says(1, too_large, "even after deleting").await?;
    project.expect(0, "warren app rollback shop").await?;
    Ok(())
}

/// A follower makes room by deleting the layers of removed images, and a new image may reuse one of
/// those.
#[tokio::test]
async fn follower_keeps_a_reused_layer_when_it_makes_room() {
    let test = concat!(module_path!(), "::follower_keeps_a_reused_layer_when_it_makes_room");
    testbed::or_skip(test, Box::pin(reuse_layer()).await);
}

async fn reuse_layer() -> anyhow::Result<()> {
    const LAYER_BYTES: u64 = 7_000_000;

    let plan = Plan { engines: Engines::Plain, ..Plan::machines(3) };
    let fleet = Fleet::build(plan, 3, &["--image-space", "17Mi"]).await?;
    let dockerfile =
        "FROM scratch AS a\nCOPY a /\nFROM scratch AS b\nCOPY b /\nFROM a AS c\nCOPY c /\n";
    let project = Project::new(&fleet, &[("Dockerfile", dockerfile)])?;
    let noise = format!("for name in a b c; do head -c {LAYER_BYTES} /dev/urandom >$name; done");
    project.expect(0, &noise).await?;

    let push = |name: &str| {
        format!("docker build -t {name} --target {name} . && warren image push {name}")
    };
    let layers_on = |index: usize| -> anyhow::Result<usize> {
        let files = fleet.node(index).data_dir().join("images").read_dir()?;
        let sizes = files.filter_map(|file| Some(file.ok()?.metadata().ok()?.len()));
        Ok(sizes.filter(|size| *size >= LAYER_BYTES).count())
    };

    project.expect(0, &push("a")).await?;
    project.expect(0, &push("b")).await?;
    wait::until("every manager has both layers", SOON, async || {
        for index in 0..3 {
            ensure!(layers_on(index)? == 2, "manager {index} doesn't");
        }
        Ok(())
    })
    .await?;
    project.expect(0, "warren image rm a").await?;
    project.expect(0, "warren image rm b").await?;

    project.expect(0, &push("c")).await?;
    let complete = (0..3).filter(|index| layers_on(*index).is_ok_and(|count| count == 2));
    ensure!(complete.count() >= 2, "the push succeeded before a majority had its layers");
    Ok(())
}

mod nightly {
    use super::*;
    use crate::node::tasks;

    #[tokio::test]
    async fn push_and_pull_survive_the_leader() {
        let test = concat!(module_path!(), "::push_and_pull_survive_the_leader");
        testbed::or_skip(test, Box::pin(run()).await);
    }

    async fn run() -> anyhow::Result<()> {
        let image = Image::build("redis:v1").await?;
        let plan = Plan { engines: Engines::Plain, ..Plan::machines(4) };
        let mut fleet = Fleet::build(plan, 3, &[]).await?;
        fleet.all_vote().await?;
        image.load(&fleet.bed().machine(0).engine.as_ref().context("an engine")?.client()?).await?;
        let leader = fleet.leader(0).await?;
        let (mut client, other) = (Project::new(&fleet, &[])?, (leader + 1) % 3);
        client
            .environment
            .push(("WARREN_DATA_DIR", fleet.node(other).data_dir().display().to_string()));

        let kill = async {
            let blobs = fleet.node(leader).data_dir().join("images");
            wait::until("a layer arrives", SOON, async || {
                ensure!(
                    blobs
                        .read_dir()?
                        .flatten()
                        .any(|file| file.metadata().is_ok_and(|it| it.len() > 100_000))
                );
                Ok(())
            })
            .await?;
            fleet.node_mut(leader).crash()?;
            fleet.resume(&[leader]).await
        };
        tokio::try_join!(client.says(0, "warren image push redis:v1", "trying again"), kill)?;

        let create = "warren service create cache --image warren.internal/redis:v1 --constraint node.role==worker";
        client.expect(0, &format!("{create} --mount source=cache,target=/data --detach")).await?;
        let mut killed = false;
        wait::until("the worker runs it", SOON, async || {
            let tasks = tasks(fleet.node(other), "cache").await?;
            let tasks = serde_json::to_string(&tasks)?.to_lowercase();
            if !killed && tasks.contains("pulling") {
                let leader = fleet.leader(other).await?;
                fleet.node_mut(leader).crash()?;
                fleet.resume(&[leader]).await?;
                killed = true;
            }
            ensure!(tasks.contains("\"running\""), "{tasks}");
            Ok(())
        })
        .await?;
        ensure!(killed, "the pull was never seen");
        Ok(())
    }
}
