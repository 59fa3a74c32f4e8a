//! The images that the shop doesn't use yet run under Warren and talk to each other.

use anyhow::{Context as _, ensure};
use warren_test::fleet::Fleet;
use warren_test::images::Image;
use warren_test::testbed::{self, Engines, Plan};
use warren_test::wait;

use crate::node::SOON;

#[tokio::test]
async fn musl_client_reaches_nginx_and_node() {
    let test = concat!(module_path!(), "::musl_client_reaches_nginx_and_node");
    testbed::or_skip(test, Box::pin(fetch_from_both()).await);
}

async fn fetch_from_both() -> anyhow::Result<()> {
    let mut images = Vec::new();
    for name in ["nginx:v1", "node:v7", "musl:v1"] {
        images.push(Image::build(name).await?);
    }
    let fleet = Fleet::build(Plan { engines: Engines::Plain, ..Plan::machines(1) }, 1, &[]).await?;
    let docker = fleet.bed().machine(0).engine.as_ref().context("an engine")?.client()?;
    for image in &images {
        image.load(&docker).await?;
    }
    let node = fleet.node(0);
    let create = async |arguments: &[&str]| {
        node.ok(&[&["service", "create", "--min-ready=0s"], arguments].concat()).await
    };
    tokio::try_join!(
        create(&["front", "--image=nginx:v1", "--port=http=80"]),
        create(&["api", "--image=node:v7", "--port=http=3000"]),
        create(&["client", "--image=musl:v1", "--", "sleep", "3600"]),
    )?;
    for (host, port, expected) in
        [("front.warren", "80", "Server: nginx"), ("api.warren", "3000", r#""version":"v7""#)]
    {
        wait::until(&format!("musl reaches {host}"), SOON, async || {
            let response =
                node.ok(&["service", "exec", "client", "--", "fetch", host, port]).await?;
            ensure!(response.contains(expected), "{response}");
            Ok(())
        })
        .await?;
    }
    Ok(())
}
