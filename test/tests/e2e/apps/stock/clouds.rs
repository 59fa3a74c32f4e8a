//! What providers do to packets.

use super::{DEPLOY, IMAGE, containers_connect, project, provider};
use crate::apps::{fleet_with, load_images};
use warren_test::fleet::Fleet;
use warren_test::images::Image;
use warren_test::testbed::{self, Engines, Plan};

#[tokio::test]
async fn subnet_may_drop_container_addresses() {
    let test = concat!(module_path!(), "::subnet_may_drop_container_addresses");
    testbed::or_skip(test, Box::pin(filtered()).await);
}

async fn filtered() -> anyhow::Result<()> {
    let fleet = fleet_with(2, &[IMAGE]).await?;
    provider(
        "add table bridge cloud
         add chain bridge cloud filter { type filter hook prerouting priority 0; }
         add rule bridge cloud filter ip saddr != 198.18.0.0/15 drop",
    )?;

    project(&fleet)?.expect(0, DEPLOY).await?;
    containers_connect(&fleet).await
}

#[tokio::test]
async fn node_may_be_behind_nat() {
    let test = concat!(module_path!(), "::node_may_be_behind_nat");
    testbed::or_skip(test, Box::pin(behind_nat()).await);
}

async fn behind_nat() -> anyhow::Result<()> {
    Image::build(IMAGE).await?;
    let plan = Plan { machines: 2, links: 2, engines: Engines::Plain };
    let fleet = Fleet::build_with(plan, 1, |machine| {
        if machine.name == "m1" {
            return Vec::new();
        }
        let nat = "add table ip cloud
             add chain ip cloud inbound { type nat hook prerouting priority -100; }
             add chain ip cloud outbound { type nat hook postrouting priority 100; }
             add rule ip cloud inbound ip daddr 198.19.0.2 dnat to 198.18.1.11
             add rule ip cloud outbound ip saddr 198.18.1.11 snat to 198.19.0.2";
        provider(nat).expect("the hub takes the rules");
        vec!["--advertise=198.19.0.2".to_owned()]
    })
    .await?;
    load_images(&fleet, &[IMAGE]).await?;

    project(&fleet)?.expect(0, DEPLOY).await?;
    containers_connect(&fleet).await
}
