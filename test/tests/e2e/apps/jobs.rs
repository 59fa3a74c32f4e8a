//! `warren run` and jobs against PostgreSQL, with its image from a private registry.

use anyhow::{Context as _, ensure};
use warren_test::cluster::Node;
use warren_test::fleet::{Fleet, SOON};
use warren_test::images::{Image, Registry};
use warren_test::testbed::{self, Engines, Plan};
use warren_test::{binary, wait};

use super::docker;
use crate::node::tasks;

const MANIFEST: &str = "
name: db
image: $POSTGRES
secrets: [{name: password, env: POSTGRES_PASSWORD}, {name: password, target: /run/secrets/client, env: PGPASSWORD}]
env: {PGUSER: postgres}
health: {exec: {command: [pg_isready, -h, 127.0.0.1]}, interval: 1s}
update: {min_ready: 0s}
placement: {constraints: [node.role == manager]}
mounts: [{volume: data, target: /var/lib/postgresql/data}]
---
name: dump
image: $POSTGRES
mode: job
args: [pg_dump, -h, db, -U, postgres]
secrets: [{name: password, env: PGPASSWORD}]
placement: {constraints: [node.role == worker]}
";

/// Starts the database. The registry must be dropped first.
async fn start(plan: Plan, managers: usize) -> anyhow::Result<(Fleet, Registry)> {
    let image = Image::build("postgres:v1").await?;
    let fleet = Fleet::build(Plan { engines: Engines::Plain, ..plan }, managers, &[]).await?;
    let (registry, node) = (Registry::start().await?, fleet.node(0));
    let manifest = MANIFEST.replace("$POSTGRES", &registry.push(&image)?);
    Registry::store_login(node, None).await?;
    node.command_with_input(&["secret", "create", "password"], "s3cret\n").await?;
    let applied = node.command_with_input(&["apply", "--file=-"], &manifest).await?;
    ensure!(applied.code == Some(0), "{applied:?}");
    Ok((fleet, registry))
}

#[tokio::test]
async fn psql_and_pg_dump() {
    testbed::or_skip(concat!(module_path!(), "::psql_and_pg_dump"), Box::pin(run()).await);
}

async fn run() -> anyhow::Result<()> {
    let (mut fleet, _registry) = start(Plan::machines(2), 1).await?;
    let node = fleet.node(0);
    let psql = ["run", "--interactive", "db", "--", "psql", "-h", "db", "-v", "ON_ERROR_STOP=1"];
    let said =
        node.command_with_input(&psql, "create table orders as select 'socks' as item;").await?;
    ensure!(said.code == Some(0) && said.out == "SELECT 1\n", "{said:?}");
    let said = node.command_with_input(&psql, "select nothing;").await?;
    ensure!(said.code == Some(3) && said.talk.contains("does not exist"), "{said:?}");
    let shown = in_terminal(
        node,
        "run -it db -- psql -h db -P pager=off",
        "select upper(item) from orders;\n\\q\n",
    )
    .await?;
    ensure!(shown.contains("postgres=#") && shown.contains("SOCKS"), "{shown}");
    let said = node.command(&["run", "db", "--entrypoint=missing"]).await?;
    ensure!(said.code == Some(127) && said.talk.contains("missing"), "{said:?}");
    let said = node.command(&["run", "db", "--user=stranger", "true"]).await?;
    ensure!(said.talk.contains("stranger") && !said.talk.contains("not available"), "{said:?}");
    ensure!(!node.ok(&["service", "inspect", "db"]).await?.contains("s3cret"));
    wait::until("the database's usage is known", SOON, async || {
        let usage = tasks(node, "db").await?[0]["usage"].clone();
        ensure!(usage["memory_bytes"].as_u64() > Some(1 << 20), "{usage}");
        Ok(())
    })
    .await?;

    // The worker has never had the image or a `docker login`.
    ensure!(node.ok(&["job", "run", "dump"]).await?.contains("socks"));
    ensure!(node.ok(&["job", "logs", "dump"]).await?.contains("socks"));

    // Nobody sees how this run ends, and then its container is pruned.
    node.ok(&["run", "--detach", "dump", "--", "sleep", "600"]).await?;
    status_is(node, 2, "running").await?;
    fleet.node_mut(1).crash()?;
    let running = docker(&fleet, 1, &["ps", "--quiet"])?;
    docker(&fleet, 1, &["rm", "--force", running.trim()])?;
    fleet.resume(&[1]).await?;
    status_is(fleet.node(0), 2, "lost").await?;
    wait::until("the run has ended", SOON, async || {
        let runs = fleet.node(0).json(&["job", "runs", "dump"]).await?;
        ensure!(runs[1]["ended_unix_ms"] != 0 && runs[1]["status"] == "lost", "{runs}");
        Ok(())
    })
    .await?;
    ensure!(docker(&fleet, 1, &["ps", "--quiet"])?.is_empty(), "it was started again");
    Ok(())
}

async fn status_is(node: &Node, number: usize, status: &str) -> anyhow::Result<()> {
    wait::until(&format!("run {number} is {status}"), SOON, async || {
        let runs = node.json(&["job", "runs", "dump"]).await?;
        ensure!(runs[number - 1]["status"] == status, "{runs}");
        Ok(())
    })
    .await
}

/// Runs `warren` on a pseudo-terminal, and types `keys` once it has shown a prompt.
async fn in_terminal(node: &Node, arguments: &str, keys: &str) -> anyhow::Result<String> {
    use std::process::Stdio;
    use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
    let command = format!("{} {arguments}", binary::warren()?.display());
    let mut script = tokio::process::Command::new("script");
    script
        .args(["--quiet", "--return", "--command", &command, "/dev/null"])
        .env("WARREN_DATA_DIR", node.data_dir());
    let mut child =
        script.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true).spawn()?;
    let (mut input, mut output) = (
        child.stdin.take().context("stdin")?,
        BufReader::new(child.stdout.take().context("stdout")?),
    );
    let mut shown = Vec::new();
    let session = async {
        output.read_until(b'#', &mut shown).await?;
        input.write_all(keys.as_bytes()).await?;
        output.read_to_end(&mut shown).await?;
        child.wait().await
    };
    let status = tokio::time::timeout(SOON, session).await;
    let shown = String::from_utf8_lossy(&shown).into_owned();
    ensure!(matches!(status, Ok(Ok(status)) if status.success()), "{status:?}: {shown}");
    Ok(shown)
}

mod nightly {
    use super::*;

    #[tokio::test]
    async fn every_minute_is_accounted_for_while_machines_die() {
        let test = concat!(module_path!(), "::every_minute_is_accounted_for_while_machines_die");
        testbed::or_skip(test, Box::pin(run()).await);
    }

    async fn run() -> anyhow::Result<()> {
        let (mut fleet, _registry) = start(Plan::machines(4), 3).await?;
        fleet
            .node(0)
            .ok(&["service", "update", "dump", "--schedule=* * * * *", "--set=timeout=30s"])
            .await?;
        for round in 0..4 {
            let now = u64::try_from(std::time::UNIX_EPOCH.elapsed()?.as_millis())?;
            tokio::time::sleep(std::time::Duration::from_millis(
                60_000 - now % 60_000 + 400 * round,
            ))
            .await;
            let victim = if round == 2 { 3 } else { fleet.leader(0).await? };
            fleet.node_mut(victim).crash()?;
            fleet.resume(&[victim]).await?;
        }
        let runs = wait::until("every run has ended", SOON, async || {
            let runs = fleet
                .node(0)
                .json(&["job", "runs", "dump"])
                .await?
                .as_array()
                .context("a list")?
                .clone();
            ensure!(
                runs.len() >= 4 && runs.iter().all(|run| run["ended_unix_ms"] != 0),
                "{runs:#?}"
            );
            Ok(runs)
        })
        .await?;
        let minutes: Vec<_> =
            runs.iter().filter_map(|run| Some(run["created_unix_ms"].as_u64()? / 60_000)).collect();
        ensure!(minutes.windows(2).all(|pair| pair[1] == pair[0] + 1), "{runs:#?}");
        for run in &runs {
            // The run's node may not have a session with the last leader yet.
            let command = ["job", "logs", "dump", &run["number"].to_string()];
            let logs =
                wait::until("its logs", SOON, async || fleet.node(0).ok(&command).await).await?;
            ensure!(
                run["status"] == "succeeded" && logs.matches("dump complete").count() == 1,
                "{run}: {logs}"
            );
        }
        Ok(())
    }
}
