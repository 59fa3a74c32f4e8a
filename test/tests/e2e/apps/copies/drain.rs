//! Retires a server whose database is under pgbench.

use super::{COMPOSE, Shop};
use crate::apps::docker;
use anyhow::ensure;
use warren_test::fleet::SOON;
use warren_test::{testbed, wait};

/// pgbench prints its number of commits when it loses its connections.
const CLIENT: &str = "
  client:
    image: postgres:17
    init: true
    environment: {PGHOST: db, PGUSER: postgres, PGPASSWORD: secret, PGCONNECT_TIMEOUT: 2}
    entrypoint: [sh, -c, 'while true; do pgbench --no-vacuum --client=2 --rate=50 --time=900; sleep 0.1; done']
    deploy: {placement: {constraints: [node.hostname==m1]}}
volumes:";

const BALANCED: &str =
    "select (select sum(abalance) from pgbench_accounts) = sum(delta) from pgbench_history";
const LONGEST_GAP: &str = "select max(gap) from (select mtime - lag(mtime) over (order by mtime) as gap from pgbench_history) as gaps";

/// Counts the transactions from before (`<`) or after (`>`) the server's last start.
async fn transactions(shop: &Shop, operator: char) -> anyhow::Result<usize> {
    let query = format!(
        "select count(*) from pgbench_history where mtime {operator} pg_postmaster_start_time()"
    );
    Ok(shop.sql(&query).await?.parse()?)
}

async fn await_load(shop: &Shop) -> anyhow::Result<()> {
    wait::until("pgbench commits", SOON, async || {
        ensure!(transactions(shop, '>').await? > 100);
        Ok(())
    })
    .await
}

#[tokio::test]
async fn drain_under_pgbench_loses_no_row_and_frees_the_node() {
    let test = concat!(module_path!(), "::drain_under_pgbench_loses_no_row_and_frees_the_node");
    let run = async {
        let mut shop = Shop::start(2).await?;
        shop.run(
            "warren service exec db -- pgbench --initialize --quiet --scale=5 --username=postgres postgres",
        )
        .await?;
        shop.project.write("compose.yaml", &COMPOSE.replace("\nvolumes:", CLIENT))?;
        shop.run("warren deploy").await?;
        await_load(&shop).await?;

        shop.run("warren node drain m2 --move-volumes --wait").await?;
        await_load(&shop).await?;

        let client = docker(&shop.fleet, 0, &["ps", "--quiet", "--filter=name=client"])?;
        let mut acknowledged = 0;
        for line in docker(&shop.fleet, 0, &["logs", client.trim()])?.lines() {
            if let Some((_, count)) = line.split_once("actually processed: ") {
                acknowledged += count.parse::<usize>()?;
            }
        }
        ensure!((100..=transactions(&shop, '<').await?).contains(&acknowledged), "{acknowledged}");
        ensure!(shop.sql(BALANCED).await? == "t");
        warren_test::say(&format!("the database was down for {}", shop.sql(LONGEST_GAP).await?));

        shop.fleet.lose(1).await?;
        shop.fleet.is(0, 1, "down").await?;
        shop.run("warren node rm m2").await.map(drop)
    };
    testbed::or_skip(test, Box::pin(run).await);
}
