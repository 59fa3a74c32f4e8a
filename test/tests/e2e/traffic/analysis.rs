//! A new version is judged by its responses to real requests, with no configuration. Prometheus
//! sees that too.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use warren_test::cluster::{self, Node, REAL_WAITS, Runtime};
use warren_test::load::PortLoad;
use warren_test::prometheus::Prometheus;
use warren_test::rollout::{Change, Web};
use warren_test::tree;
use warren_wire::v1::{RollbackCause, RolloutOutcome};

use super::{PORT, dashboards};

// req: A21, A29, A32, A33, B12, B28, C1, E29
#[tokio::test]
async fn healthy_version_that_returns_errors_is_rolled_back() {
    errors().await.unwrap();
}

async fn errors() -> anyhow::Result<()> {
    let node = Node::start_with(Runtime::Process, &[REAL_WAITS]).await?;
    let prometheus = Prometheus::of(node.http_address()?).await?;
    let web = Web::create_published(&node, Runtime::Process, "web", 2, PORT).await?;
    let load = PortLoad::start("web", &[node.published(PORT)], 0, Duration::ZERO).await?;
    // The smoke test would reject a version that fails all of its requests.
    let faults = vec![("ERROR_RATE", "0.5")];
    let ended = web.roll_out(&Change { version: "v2", faults, ..Change::default() }).await?;
    ensure!(
        ended.outcome() == RolloutOutcome::RolledBack
            && ended.trigger() == RollbackCause::ErrorRate,
        "{ended:#?}"
    );
    let seen = ended.analysis.as_ref().is_some_and(|seen| seen.new_errors > 0);
    ensure!(seen && ended.reason.contains("requests to the new version failed"), "{ended:#?}");
    ensure!(node.metric("warren_rollbacks_total", &["reason=\"error_rate\""]).await? >= 1.0);
    for name in ["warren_canary_analysis_total", "warren_canary_analysis_failed"] {
        ensure!(node.metric(name, &[]).await? >= 1.0, "{name}");
    }
    web.runs_only(1).await?;
    match prometheus {
        Some(prometheus) => dashboards::have_data(&node, &web, &prometheus).await?,
        None => warren_test::skip("traffic::dashboards::have_data", "there is no prometheus"),
    }
    drop(load);
    Ok(())
}

#[tokio::test]
async fn canary_is_rolled_back_as_in_the_readme() -> anyhow::Result<()> {
    let readme = std::fs::read_to_string(tree::root().join("README.md"))?;
    let (_, example) = readme.split_once("```console\n$ warren ").context("an example")?;
    let (example, _) = example.split_once("```").context("its end")?;
    let (command, shown) = example.split_once('\n').context("its output")?;

    let node = Node::start_with(Runtime::Process, &[REAL_WAITS]).await?;
    let image = Runtime::Process.web_image("v1").await?;
    let port = format!("--port=http={}", cluster::PORT);
    let publish = format!("--publish={PORT}:http");
    let health = format!("--health-http={}/health", cluster::PORT);
    node.ok(&[
        "service",
        "create",
        "web",
        "--image",
        &image,
        "--replicas=3",
        &port,
        &publish,
        &health,
    ])
    .await?;
    let _load = PortLoad::start("web", &[node.published(PORT)], 0, Duration::ZERO).await?;

    let command = command.replace("web:v2", &image) + " --env FAULT_ERROR_RATE=0.2";
    let said = node.command(&command.split(' ').collect::<Vec<_>>()).await?;
    ensure!(said.code == Some(6), "{said:#?}");

    // The figures differ from run to run.
    let words = |text: &str| -> BTreeSet<String> {
        let words = text.split_whitespace().filter(|word| word.chars().all(char::is_alphabetic));
        words.map(str::to_owned).collect()
    };
    let missing: Vec<_> = words(shown).difference(&words(&said.talk)).cloned().collect();
    ensure!(missing.is_empty(), "the README also says {missing:?}: {}", said.talk);
    Ok(())
}
