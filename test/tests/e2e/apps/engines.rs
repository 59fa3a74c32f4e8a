//! One cluster with an old engine and current ones, on both of Docker's image stores.

use anyhow::{Context as _, ensure};
use warren_test::fleet::Fleet;
use warren_test::images::{Image, Registry};
use warren_test::testbed::{self, Engines, Plan};
use warren_test::wait;

use super::docker;
use crate::node::{SOON, tasks};

#[tokio::test]
async fn local_images_run_on_every_image_store() {
    let test = concat!(module_path!(), "::local_images_run_on_every_image_store");
    testbed::or_skip(test, Box::pin(run()).await);
}

async fn run() -> anyhow::Result<()> {
    let (first, second) = (Image::build("musl:v1").await?, Image::build("musl:v2").await?);
    // The manager has the containerd store, so it's the one that resolves names.
    let fleet = Fleet::build(Plan { engines: Engines::Mixed, ..Plan::machines(3) }, 1, &[]).await?;
    let (node, registry) = (fleet.node(0), Registry::start().await?);
    for (machine, node) in fleet.bed().machines().iter().zip(fleet.nodes()) {
        first.load(&machine.engine.as_ref().context("an engine")?.client()?).await?;
        registry.log_in(machine, node)?;
    }
    let id =
        |machine| docker(&fleet, machine, &["image", "inspect", "--format={{.Id}}", "musl:v1"]);
    ensure!(id(0)? != id(1)?, "both stores use the same ID, so this test shows nothing");
    let options =
        ["--mode=global", "--min-ready=0s", "--init", "--port=http=80", "--", "httpd", "-f"];
    node.ok(&[&["service", "create", "loaded", "--image=musl:v1"], &options[..]].concat()).await?;

    // This image is deployed while only one node has it, and pushed afterwards.
    let name = Registry::reference(&second);
    second.load(&fleet.bed().machine(0).engine.as_ref().context("an engine")?.client()?).await?;
    docker(&fleet, 0, &["tag", "musl:v2", &name])?;
    node.ok(
        &[&["service", "create", "pushed", "--detach", "--image", &name], &options[..]].concat()
    )
    .await?;
    wait::until("a node misses the image", SOON, async || {
        let why = node.ok(&["service", "ps", "pushed", "--all"]).await?;
        ensure!(why.contains("push it"), "{why}");
        Ok(())
    })
    .await?;
    registry.push(&second)?;
    wait::until("every node runs it", SOON, async || {
        let tasks = tasks(node, "pushed").await?;
        ensure!(tasks.iter().filter(|task| task["ready"] == true).count() == 3, "{tasks:#?}");
        Ok(())
    })
    .await?;

    // Current engines have stricter firewall rules. Every task reaches every other one all the
    // same.
    let servers = tasks(node, "pushed").await?;
    let addresses: Vec<_> = servers
        .iter()
        .filter(|task| task["ready"] == true)
        .filter_map(|task| task["address"].as_str())
        .collect();
    let script = format!(
        "for to in pushed {}; do timeout 5 fetch $to 80 || exit; done",
        addresses.join(" ")
    );
    for client in tasks(node, "loaded").await? {
        let id = client["id"].as_str().context("an ID")?;
        let exec = ["service", "exec", id, "--", "sh", "-c", &script];
        wait::until(&format!("{id} reaches all"), SOON, async || node.ok(&exec).await).await?;
    }
    Ok(())
}
