//! Releases that ruin their data, and the ways back.

use super::{COMPOSE, Shop};
use anyhow::{Context as _, ensure};
use warren_test::testbed;

const MIGRATION: &str = "
  migrate:
    image: postgres:17
    entrypoint: [psql, 'postgres://postgres:secret@db', -c, 'drop table orders', -c, '${THEN}']
    depends_on: [db]
  web:
    image: postgres:17
    entrypoint: [sleep, infinity]
    init: true
    depends_on: {migrate: {condition: service_completed_successfully}}
volumes:";

#[tokio::test]
async fn rollback_with_data_undoes_a_migration_that_drops_a_table() {
    let test =
        concat!(module_path!(), "::rollback_with_data_undoes_a_migration_that_drops_a_table");
    let run = async {
        let shop = Shop::start(1).await?;
        shop.project.write("compose.yaml", &COMPOSE.replace("\nvolumes:", MIGRATION))?;

        shop.sql("insert into orders default values").await?;
        let said = shop.project.expect(6, "export THEN=nonsense; warren deploy").await?;
        let way_back =
            said.split('`').find(|part| part.ends_with("--with-data")).context("a way back")?;
        ensure!(!shop.has_orders_table().await?);
        shop.project.says(2, way_back, "shop_db returns to its snapshot").await?;
        shop.run(&format!("{way_back} --yes")).await?;
        ensure!(shop.order_count().await? == 1);

        // This time, nobody notices until the release is live.
        shop.sql("insert into orders default values").await?;
        shop.project.says(0, "export THEN='select 1'; warren deploy", "saved shop_db@").await?;
        ensure!(!shop.has_orders_table().await?);
        shop.run(&format!("{way_back} --yes")).await?;
        ensure!(shop.order_count().await? == 2);
        Ok(())
    };
    testbed::or_skip(test, Box::pin(run).await);
}
