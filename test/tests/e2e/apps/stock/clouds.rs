//! What providers do to packets.

use super::{DEPLOY, IMAGE, containers_connect, project, provider};
use crate::apps::fleet_with;
use warren_test::testbed;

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
