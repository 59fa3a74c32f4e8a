//! Jobs, `warren run` and `pre_start` steps, with the host's shell as the image.

use anyhow::{Context as _, ensure};
use serde_json::Value;
use warren_test::cluster::{Node, Runtime};
use warren_test::{binary, wait};

use super::{SOON, web_manifest};

async fn create_job(node: &Node, name: &str, options: &[&str], script: &str) -> anyhow::Result<()> {
    let create = ["service", "create", name, "--mode=job", "--image=/bin/sh", "--stop-timeout=1s"];
    node.ok(&[&create, options, &["--", "-c", script]].concat()).await.map(drop)
}

async fn runs(node: &Node, name: &str) -> anyhow::Result<Vec<Value>> {
    Ok(node.json(&["job", "runs", name]).await?.as_array().context("a list")?.clone())
}

async fn last_is(node: &Node, name: &str, status: &str) -> anyhow::Result<()> {
    wait::until(&format!("the last run of {name} is {status}"), SOON, async || {
        let runs = runs(node, name).await?;
        ensure!(runs.last().is_some_and(|run| run["status"] == status), "{runs:#?}");
        Ok(())
    })
    .await
}

#[tokio::test]
async fn failure_of_a_replaced_version_only_stays_listed_with_a_schedule() -> anyhow::Result<()> {
    let node = Node::start(Runtime::Process).await?;
    create_job(&node, "migrate", &[], "exit 1").await?;
    create_job(&node, "yearly", &["--schedule=0 0 1 1 *"], "exit 1").await?;

    for name in ["migrate", "yearly"] {
        node.command(&["job", "run", name]).await?;
        last_is(&node, name, "failed").await?;
        let listed = node.command(&["status", "--check"]).await?.out;
        ensure!(listed.contains(name), "{listed}");

        node.ok(&["service", "update", name, "--env=VERSION=2"]).await?;
    }

    let listed = node.command(&["status", "--check"]).await?.out;
    ensure!(listed.contains("yearly") && !listed.contains("migrate"), "{listed}");
    Ok(())
}

#[tokio::test]
async fn exit_codes_output_retries_and_timeouts() -> anyhow::Result<()> {
    let node = Node::start(Runtime::Process).await?;
    let script = "echo run $WARREN_RUN; echo oops >&2; [ $WARREN_RUN = 3 ] || exit 7";
    create_job(&node, "flaky", &["--set=retries=1", "--set=restart.delay=100ms"], script).await?;
    let said = node.command(&["job", "run", "flaky"]).await?;
    ensure!(
        said.code == Some(7) && said.out == "run 1\nrun 2\n" && said.talk.contains("oops"),
        "{said:?}"
    );
    ensure!(node.command(&["status"]).await?.out.contains("run 2 failed"));
    ensure!(node.ok(&["job", "run", "flaky"]).await? == "run 3\n");
    ensure!(node.ok(&["job", "logs", "flaky", "1"]).await? == "run 1\n");
    ensure!(!node.command(&["status"]).await?.out.contains("failed"));
    let said = node.command(&["run", "flaky", "--env=A=b", "--", "-c", "echo $A; exit 42"]).await?;
    ensure!(said.code == Some(42) && said.out == "b\n", "{said:?}");
    let said = node.command(&["run", "--interactive", "flaky"]).await?;
    ensure!(said.code != Some(0) && said.talk.contains("needs a container"), "{said:?}");

    create_job(&node, "slow", &["--set=timeout=1s", "--set=retries=3"], "exec sleep 600").await?;
    let said = node.command(&["job", "run", "slow"]).await?;
    ensure!(said.code == Some(1) && said.talk.contains("timed-out"), "{said:?}");
    ensure!(runs(&node, "slow").await?.len() == 1, "a timeout isn't retried");
    let said = node.command(&["service", "update", "slow", "--schedule=0 0 30 2 *"]).await?;
    ensure!(said.code == Some(2) && said.talk.contains("never"), "{said:?}");
    node.ok(&["service", "rm", "slow", "--yes"]).await.map(drop)
}

#[tokio::test]
async fn run_survives_a_crash_of_its_node_process_and_blocks_the_next() -> anyhow::Result<()> {
    let mut node = Node::start(Runtime::Process).await?;
    create_job(&node, "long", &[], "echo begun; exec sleep 600").await?;
    ensure!(node.ok(&["job", "run", "long", "--detach"]).await? == "1\n");
    last_is(&node, "long", "running").await?;
    node.crash()?;
    node.resume().await?;
    let said = node.command(&["job", "run", "long"]).await?;
    ensure!(said.code == Some(1) && said.talk.contains("run 1 hasn't ended"), "{said:?}");
    node.ok(&["job", "stop", "long"]).await?;
    last_is(&node, "long", "stopped").await?;
    ensure!(node.ok(&["job", "logs", "long"]).await? == "begun\n");
    Ok(())
}

#[tokio::test]
async fn schedule_starts_a_run_unless_it_is_paused() -> anyhow::Result<()> {
    let node = Node::start(Runtime::Process).await?;
    create_job(&node, "paused", &[], "true").await?;
    node.ok(&["service", "update", "paused", "--schedule=* * * * *"]).await?;
    node.ok(&["job", "pause", "paused"]).await?;
    let before = runs(&node, "paused").await?.len();
    create_job(&node, "tick", &["--schedule=* * * * *"], "echo $WARREN_SCHEDULED_AT").await?;
    wait::until("a minute has begun", SOON * 2, async || {
        node.ok(&["job", "logs", "tick", "1", "--follow"]).await
    })
    .await?;
    last_is(&node, "tick", "succeeded").await?;
    let at = node.ok(&["job", "logs", "tick", "1"]).await?;
    ensure!(at.ends_with(":00Z\n"), "{at}");
    ensure!(runs(&node, "paused").await?.len() == before);
    let listed = node.ok(&["job", "ls"]).await?;
    ensure!(listed.contains("paused by") && listed.contains("succeeded (run"), "{listed}");
    Ok(())
}

#[tokio::test]
async fn slow_apply_shows_a_step_that_has_already_ended() -> anyhow::Result<()> {
    let node = Node::start(Runtime::Process).await?;
    let manifest = node.scratch("web.yaml");
    let step = "pre_start: [{image: /bin/sh, args: [-c, 'echo migrated']}]\n";
    std::fs::write(&manifest, web_manifest("v1").await? + step)?;

    // A full pipe holds the command up after it has created the service, as a slow registry for the
    // next one would.
    let script = r#"{ head -c 65536 /dev/zero; "$0" apply --file "$1"; } | { sleep 8; cat; }"#;
    let mut shell = tokio::process::Command::new("sh");
    shell.args(["-c", script]).arg(binary::warren()?).arg(manifest);
    shell.env("WARREN_DATA_DIR", node.data_dir()).kill_on_drop(true);
    let output = tokio::time::timeout(SOON, shell.output()).await??;

    let talk = String::from_utf8_lossy(&output.stderr);
    ensure!(talk.contains("| migrated"), "{talk}");
    Ok(())
}

#[tokio::test]
async fn failed_pre_start_step_stops_the_rollout() -> anyhow::Result<()> {
    let node = Node::start(Runtime::Process).await?;
    let apply = async |version: &str, script: &str| {
        let step = format!("pre_start: [{{image: /bin/sh, args: [-c, '{script}']}}]\n");
        let manifest =
            web_manifest(version).await? + &step + "update: {min_ready: 0s, monitor: 0s}\n";
        node.command_with_input(&["apply", "--file=-"], &manifest).await
    };
    let said = apply("v1", "echo no database; exit 3").await?;
    ensure!(said.code != Some(0) && said.talk.contains("| no database"), "{said:?}");
    ensure!(super::tasks(&node, "web").await?.is_empty(), "a task started without its step");
    let said = apply("v1", "echo no database; exit 3").await?;
    ensure!(said.code == Some(1) && said.talk.contains("warren rollout retry web"), "{said:?}");
    let said = apply("v1", "echo migrated").await?;
    ensure!(said.code == Some(0) && said.talk.contains("| migrated"), "{said:?}");
    let before = super::tasks(&node, "web").await?;
    let said = apply("v2", "echo locked; exit 3").await?;
    ensure!(
        said.code == Some(1)
            && said.talk.contains("| locked")
            && said.talk.contains("pre_start step 1"),
        "{said:?}"
    );
    ensure!(super::tasks(&node, "web").await?[0]["id"] == before[0]["id"]);
    let said = node.command(&["service", "rollback", "web", "--to=v3"]).await?;
    ensure!(
        said.code == Some(1) && said.talk.contains("pre_start step 1"),
        "it's an update: {said:?}"
    );
    ensure!(apply("v2", "echo migrated again").await?.code == Some(0));
    node.ok(&["service", "scale", "web=2"]).await?;
    node.ok(&["service", "rollback", "web"]).await?;
    node.ok(&["service", "restart", "web"]).await?;
    ensure!(runs(&node, "web").await?.len() == 5, "steps only run until they succeed");
    Ok(())
}
