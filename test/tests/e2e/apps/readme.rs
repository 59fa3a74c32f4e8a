//! Types the README's commands on a laptop, against servers that only let SSH in, Pebble and
//! SeaweedFS.

use super::bucket::{Bucket, RESTIC};
use super::ssh::Servers;
use crate::node::SOON;
use anyhow::{Context as _, ensure};
use warren_core::objects::backup::RESTIC_IMAGE;
use warren_test::acme::Acme;
use warren_test::http::Site;
use warren_test::images::Image;
use warren_test::sink::Sink;
use warren_test::testbed::{self, HUB};
use warren_test::{tree, wait};

const SERVERS: [(&str, &str); 3] =
    [("one.example", "m1"), ("two.example", "m2"), ("three.example", "m3")];

#[tokio::test]
async fn readme_leads_to_https_backups_and_notifications() {
    let test = concat!(module_path!(), "::readme_leads_to_https_backups_and_notifications");
    testbed::or_skip(test, Box::pin(follow_the_readme()).await);
}

async fn follow_the_readme() -> anyhow::Result<()> {
    let readme = std::fs::read_to_string(tree::root().join("README.md"))?;
    let layers = tempfile::tempdir()?;
    let images = [Image::build(RESTIC).await?, Image::web("v1", layers.path())?];

    let mut servers = Servers::boot(3).await?;
    // `load` points the laptop's Docker at that server, so each one gets the tag, and the laptop
    // then builds on m1.
    for name in ["m3", "m2", "m1"] {
        servers.load(name, &images).await?;
        servers.laptop.expect(0, &format!("docker tag {RESTIC} {RESTIC_IMAGE}")).await?;
    }

    let laptop = &servers.laptop;
    let compose = readme.split("```yaml\n").nth(1).and_then(|rest| rest.split("```").next());
    laptop.write("compose.yaml", compose.context("a compose file")?)?;
    laptop.write("Dockerfile", "FROM acme/web:v1\n")?;
    laptop.write(".dockerignore", "*\n")?;

    let _bucket = Bucket::serve(laptop).await?;
    let inbox = Sink::open_at(HUB).await?;
    let acme = Acme::start(HUB).await?.context("pebble is installed")?;
    acme.names.lead_to(&[servers.bed.machine(0).address]);

    let (_, steps) = readme.split_once("## From a compose file").context("the steps")?;
    for line in steps.lines().filter_map(|line| line.strip_prefix("$ ")) {
        laptop.expect(0, &localize(line, &acme, &inbox)).await?;
    }

    let trusted = acme.trusted().await?;
    for machine in servers.bed.machines() {
        let site = Site::https((machine.address, 443).into(), "shop.example", &trusted);
        wait::until("the shop responds over HTTPS", SOON, async || {
            let (status, page) = site.get("/").await?;
            ensure!(status == 200 && page.contains("v1"), "{status} {page}");
            Ok(())
        })
        .await?;
    }

    laptop.says(0, "warren backup verify", "shop_uploads").await?;
    let calls = inbox.calls();
    ensure!(calls.iter().any(|call| call.path == "/ping/1f0c"), "no heartbeat: {calls:?}");
    ensure!(calls.iter().any(|call| call.path == "/shop-alerts"), "no test message: {calls:?}");
    Ok(())
}

/// Replaces the README's hosts with the test's, and answers the questions that a reader would.
fn localize(line: &str, acme: &Acme, inbox: &Sink) -> String {
    let mut line = Bucket::localize(line).replace("~/", "./");
    for host in ["https://ntfy.example/", "https://monitor.example/"] {
        line = line.replace(host, &inbox.url(""));
    }
    for (host, name) in SERVERS {
        line = line.replace(host, name);
    }

    if line.starts_with("warren node add") {
        line += &format!(" --yes -- {}", acme.arguments().join(" "));
    }
    line
}
