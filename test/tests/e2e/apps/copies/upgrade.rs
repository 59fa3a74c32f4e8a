//! The recipe for a major upgrade of PostgreSQL in `docs/guides/storage.md`.

use super::Shop;
use crate::apps::project::Project;
use crate::apps::{docker, example, fleet_with};
use anyhow::ensure;
use warren_test::testbed;

const WEB: &str =
    "  web: {image: 'musl:v1', command: sleep 1d, stop_grace_period: 1s, depends_on: [db]}\n";
const PASSWORD: &str = "    environment: {POSTGRES_PASSWORD: secret}\n";

#[tokio::test]
async fn guide_upgrades_postgresql() {
    let test = concat!(module_path!(), "::guide_upgrades_postgresql");
    testbed::or_skip(test, Box::pin(upgrade()).await);
}

/// Both tags have the distribution's version, so this checks the recipe's commands, and not the
/// dump's format.
async fn upgrade() -> anyhow::Result<()> {
    let fleet = fleet_with(1, &["postgres:16", "postgres:17", "musl:v1"]).await?;
    let new = example("storage.md", "yaml")?
        .replace("services:\n", &format!("services:\n{WEB}"))
        .replace("  db:\n", &format!("  db:\n{PASSWORD}"));
    let old = new.replace("{external: true, name: shop_db17}", "{}").replace("17", "16");

    let project = Project::new(&fleet, &[("compose.yaml", &old)])?;
    project.expect(0, "warren deploy").await?;
    let shop = Shop { fleet, project };
    shop.sql("create table orders as select 1 as id").await?;

    for line in example("storage.md", "sh")?.lines() {
        shop.run(line).await?;
    }
    shop.project.write("compose.yaml", &new)?;
    for line in example("storage.md", "bash")?.lines() {
        shop.run(line).await?;
    }
    shop.sql("insert into orders values (2)").await?;
    ensure!(shop.sql("select count(*) from orders").await? == "2");
    ensure!(docker(&shop.fleet, 0, &["ps"])?.contains("shop-web"));

    shop.run("warren app rollback --accept leaves-data:shop-db").await?;
    ensure!(shop.sql("select count(*) from orders").await? == "1");
    Ok(())
}
