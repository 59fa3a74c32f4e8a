//! Releases that ruin their data, and the ways back.

use super::{COMPOSE, Shop};
use crate::apps::fleet_with;
use crate::apps::project::Project;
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

#[tokio::test]
async fn deploy_migrates_the_restored_data_of_an_earlier_release() {
    let test = concat!(module_path!(), "::deploy_migrates_the_restored_data_of_an_earlier_release");
    let run = async {
        let shop = Shop::start(1).await?;
        shop.run("warren volume snapshot shop_db").await?;
        shop.project.write("compose.yaml", &COMPOSE.replace("\nvolumes:", MIGRATION))?;
        let deploy = "export THEN='select 1'; warren deploy";
        shop.run(deploy).await?;
        ensure!(!shop.has_orders_table().await?);

        let restore = "warren volume restore shop_db --yes";
        shop.project.says(0, restore, "shop_db is from release 1").await?;
        ensure!(shop.has_orders_table().await?);

        shop.run(deploy).await?;
        ensure!(!shop.has_orders_table().await?);
        shop.project.says(0, deploy, "up to date").await
    };
    testbed::or_skip(test, Box::pin(run).await);
}

/// Version 1 adds a note as it starts and as it stops, and shows their number. Version 2 drops
/// them, and crashes.
const NOTES: &str = r"
name: notes
services:
  web:
    image: stores:${TAG}
    ports: ['8000:8000']
    volumes: ['data:/data']
    x-warren: {update: {on_changed_data: restore}}
    entrypoint:
      - python3
      - -c
      - |
        import os, signal, sqlite3, sys, wsgiref.simple_server
        db = sqlite3.connect('/data/notes.db', isolation_level=None)
        if os.environ['VERSION'] == 'v2':
            db.execute('drop table if exists notes')
            sys.exit('the upgrade has failed')
        db.executescript('create table if not exists notes (n); insert into notes values (1)')
        signal.signal(signal.SIGTERM, lambda *_: (db.execute('insert into notes values (2)'), os._exit(0)))
        def count(request, start):
            start('200 OK', [])
            return [b'%d notes' % db.execute('select count(*) from notes').fetchone()]
        wsgiref.simple_server.make_server('', 8000, count).serve_forever()
volumes:
  data: {}
";

#[tokio::test]
async fn upgrade_that_ruins_its_sqlite_database_is_undone() {
    let test = concat!(module_path!(), "::upgrade_that_ruins_its_sqlite_database_is_undone");
    let run = async {
        let fleet = fleet_with(1, &["stores:v1", "stores:v2"]).await?;
        let project = Project::new(&fleet, &[("compose.yaml", NOTES)])?;
        project.expect(0, "export TAG=v1; warren deploy").await?;

        project.says(6, "export TAG=v2; warren deploy", "its data was restored").await?;
        project
            .says(
                0,
                &format!("curl -s --noproxy '*' --retry 20 {}", fleet.node(0).published(8000)),
                "3 notes",
            )
            .await?;
        project.says(0, "warren volume history notes_data", "replaced").await
    };
    testbed::or_skip(test, Box::pin(run).await);
}
