//! A compose project on a Docker engine of its own, so that the machine's engine and firewall stay
//! as they are.

use warren_test::fleet::Fleet;
use warren_test::skip;
use warren_test::testbed::{Engines, NotHere, Plan};

use crate::wait_for_version;

const PROJECT: &str = "
name: hello
services:
  web:
    image: IMAGE
    ports: ['8000:8080']
    volumes: ['data:/data']
volumes:
  data:
";

#[tokio::test]
async fn project_is_deployed() -> anyhow::Result<()> {
    let Some(fleet) = start_server().await? else {
        let test = concat!(module_path!(), "::project_is_deployed");
        skip(test, "it needs root, Docker, iproute2 and nftables");
        return Ok(());
    };
    let node = fleet.node(0);
    let file = node.scratch("compose.yaml");
    std::fs::write(&file, PROJECT.replace("IMAGE", &fleet.image().await?))?;

    node.ok(&["deploy", "--file", &file.to_string_lossy()]).await?;

    wait_for_version(node.published(8000), "v1").await
}

/// Returns `None` if this machine can't run one.
async fn start_server() -> anyhow::Result<Option<Fleet>> {
    let plan = Plan { engines: Engines::Installed, ..Plan::machines(1) };
    match Fleet::build(plan, 1, &[]).await {
        Err(error) if error.is::<NotHere>() => Ok(None),
        built => built.map(Some),
    }
}
