//! `warren forward` to a PostgreSQL without published ports, with the real `psql` and `pg_dump`.

use super::fleet_with;
use super::project::Project;
use crate::node::SOON;
use anyhow::ensure;
use warren_test::{testbed, wait};

const COMPOSE: &str = "
name: shop
services:
  db:
    image: postgres:17
    environment: {POSTGRES_PASSWORD: secret}
    volumes: ['db:/var/lib/postgresql/data']
    healthcheck: {test: pg_isready --host db}
volumes:
  db: {}
";
const URL: &str = "postgres://postgres:secret@localhost:15432";

#[tokio::test]
async fn database_on_another_node_is_dumped_and_restored() {
    let test = concat!(module_path!(), "::database_on_another_node_is_dumped_and_restored");
    testbed::or_skip(test, Box::pin(run()).await);
}

async fn run() -> anyhow::Result<()> {
    let fleet = fleet_with(2, &["postgres:17"]).await?;
    let mut project = Project::new(&fleet, &[("compose.yaml", COMPOSE)])?;
    project.environment.push(("XDG_CONFIG_HOME", project.path("home").display().to_string()));
    project.expect(0, "warren volume create shop_db --node m2").await?;
    project.expect(0, "warren deploy").await?;

    for (name, limits) in [
        ("ann", "--role deployer --app shop"),
        ("bob", "--role deployer --app blog"),
        ("eve", "--role operator"),
    ] {
        project.expect(0, &format!("warren token create {name} {limits} --quiet >token")).await?;
        let manager = fleet.node(0).listen();
        project.expect(0, &format!("warren login {manager} --name {name} <token")).await?;
    }
    project.says(3, "warren forward shop-db 15432:5432 --context bob", "shop-db").await?;
    project.says(1, "warren forward shop-db 15432:5432 --context eve", "deploy").await?;
    project.says(1, "warren forward db 15432:5433 --context ann", "port 5433 of shop-db.1").await?;

    let _forward = project.command("warren forward db 15432:5432 --context ann")?.spawn()?;
    let sql = async |database: &str, statement: &str| {
        let line = format!("psql {URL}/{database} -qAtc \"{statement}\"");
        wait::until(statement, SOON, async || project.expect(0, &line).await).await
    };
    let fill = "create table orders as select id, md5(id::text) from generate_series(1, 300000) id";
    sql("postgres", fill).await?;
    sql("postgres", "create database copy").await?;

    // About 12 MB flow in each direction, on several connections at once.
    project
        .expect(0, &format!("pg_dump {URL}/postgres --format directory --jobs 3 --file dump"))
        .await?;
    project.expect(0, &format!("pg_restore --dbname {URL}/copy --jobs 3 dump")).await?;

    project.expect(0, "warren service restart shop-db").await?;
    let digest = "select count(*), md5(string_agg(md5, '' order by id)) from orders";
    let original = sql("postgres", digest).await?;
    ensure!(original.starts_with("300000|") && original == sql("copy", digest).await?);

    // No connection outlives its client.
    wait::until("only this connection is open", SOON, async || {
        let open =
            sql("copy", "select count(*) from pg_stat_activity where client_addr is not null");
        ensure!(open.await?.trim() == "1");
        Ok(())
    })
    .await?;

    let audit = project.expect(0, "warren audit").await?;
    ensure!(audit.lines().any(|line| line.contains("ann") && line.contains("forward port=5432")));
    Ok(())
}
