//! Which nodes pull an image, and which run it.

use super::IMAGE;
use crate::apps::project::Project;
use crate::apps::{docker, fleet_with};
use anyhow::{Context as _, ensure};
use std::path::{Path, PathBuf};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{UnixListener, UnixStream};
use tokio::task::JoinSet;
use warren_test::images::{Image, Registry};
use warren_test::testbed;

#[tokio::test]
async fn only_the_node_that_runs_an_image_pulls_it() {
    let test = concat!(module_path!(), "::only_the_node_that_runs_an_image_pulls_it");
    testbed::or_skip(test, Box::pin(pulls()).await);
}

async fn pulls() -> anyhow::Result<()> {
    let versions = [Image::build("redis:v1").await?, Image::build("redis:v2").await?];
    let fleet = fleet_with(2, &[]).await?;
    let registry = Registry::start_public().await?;
    let first = registry.push(&versions[0])?.replace(":v1", ":index");
    registry.index("redis", "v1", "index", &["s390x", "amd64"])?;
    let second = registry.push(&versions[1])?;

    let project = Project::new(&fleet, &[])?;
    for image in [first, second] {
        project.write("compose.yaml", &format!("services: {{cache: {{image: '{image}'}}}}"))?;
        project.expect(0, "warren deploy --app shop --on m2").await?;

        // Only the image's config mentions this volume.
        project.says(0, "warren volume ls", "shop-cache").await?;
        let pulled = docker(&fleet, 0, &["images", "--quiet"])?;
        ensure!(pulled.trim().is_empty(), "the manager has pulled {image}");
    }
    Ok(())
}

#[tokio::test]
async fn tasks_follow_their_images_platforms() {
    let test = concat!(module_path!(), "::tasks_follow_their_images_platforms");
    testbed::or_skip(test, Box::pin(platforms()).await);
}

async fn platforms() -> anyhow::Result<()> {
    let mut fleet = fleet_with(2, &[IMAGE]).await?;
    let project = Project::new(&fleet, &[])?;
    let engine = fleet.bed().machine(1).engine.as_ref().context("an engine")?.socket();
    let disguised = project.path("arm64.sock");
    let mut proxy = JoinSet::new();
    proxy.spawn(claim_arm64(UnixListener::bind(&disguised)?, engine));

    let node = fleet.node_mut(1);
    node.stop().await?;
    node.set_arguments(&["--hostname=m2", &format!("--docker-socket={}", disguised.display())]);
    node.resume().await?;
    project.says(0, "warren node inspect m2", "linux/arm64").await?;

    let registry = Registry::start().await?;
    Registry::store_login(fleet.node(0), None).await?;
    let remote = registry.push(&Image::build("musl:v2").await?)?;
    registry.index("musl", "v2", "both", &["amd64", "arm64"])?;
    project.expect(0, "warren image push musl:v1").await?;

    let service = "init: true, command: sleep 600, scale: 2";
    let app = format!(
        "services:
           local: {{image: '{IMAGE}', {service}}}
           remote: {{image: '{remote}', {service}}}
           pushed: {{image: 'warren.internal/musl:v1', {service}}}"
    );
    project.write("compose.yaml", &app)?;
    project.expect(0, "warren deploy --app shop").await?;
    ensure!(fleet.runs(1).await?.is_empty(), "an amd64 image runs on arm64");

    let both = remote.replace(":v2", ":both");
    let create =
        format!("warren service create both --image {both} --replicas 2 --init -- sleep 600");
    project.expect(0, &create).await?;
    ensure!(fleet.runs(1).await?.len() == 1, "an image for both platforms avoids one");
    Ok(())
}

/// Proxies an engine's socket, and changes the architecture that the engine reports for its
/// machine.
async fn claim_arm64(listener: UnixListener, engine: PathBuf) {
    let mut connections = JoinSet::new();
    while let Ok((client, _)) = listener.accept().await {
        let engine = engine.clone();
        connections.spawn(async move { rewrite(client, &engine).await });
    }
}

async fn rewrite(client: UnixStream, engine: &Path) -> std::io::Result<()> {
    // Both have the same length, so HTTP's framing stays intact.
    const REAL: &[u8] = br#""Architecture":"x86_64""#;
    const CLAIMED: &[u8] = br#""Architecture": "arm64""#;

    let (mut from_client, mut to_client) = client.into_split();
    let (mut from_engine, mut to_engine) = UnixStream::connect(engine).await?.into_split();
    let responses = async {
        let mut chunk = Vec::with_capacity(64 << 10);
        while from_engine.read_buf(&mut chunk).await? > 0 {
            if let Some(at) = chunk.windows(REAL.len()).position(|window| window == REAL) {
                chunk[at..at + REAL.len()].copy_from_slice(CLAIMED);
            }
            to_client.write_all(&chunk).await?;
            chunk.clear();
        }
        Ok(())
    };

    tokio::select! {
        ended = tokio::io::copy(&mut from_client, &mut to_engine) => ended.map(drop),
        ended = responses => ended,
    }
}
