//! A node measures its tasks' resource usage, and versions that use too much are rolled back.

use anyhow::ensure;
use warren_test::cluster::{Node, Runtime};
use warren_test::rollout::Web;
use warren_wire::v1::{RollbackCause, RolloutOutcome};

use super::on_each_runtime;

on_each_runtime!(a_version_that_uses_too_much_memory_is_rolled_back);

// req: A14
async fn a_version_that_uses_too_much_memory_is_rolled_back(
    runtime: Runtime,
) -> anyhow::Result<()> {
    let node = Node::start(runtime).await?;
    // The task may use 256 MiB, of which the binary itself needs only a few.
    is_rolled_back(&node, runtime, "FAULT_MEMORY_MIB=236", "memory > 90%").await
}

/// A machine with one GPU, which all tasks of the new version use.
const NVIDIA_SMI: &str = r#"#!/bin/sh
case "$1" in
--query-gpu=*) echo "GPU-1, 99, 4096, 81920" ;;
*) grep -lsz '^VERSION=busy$' /proc/[0-9]*/environ | sed 's:/proc/\([0-9]*\)/environ:GPU-1, \1:' ;;
esac
"#;

// req: A15
#[tokio::test]
async fn a_version_that_keeps_a_gpu_too_busy_is_rolled_back() {
    busy_gpu().await.unwrap();
}

async fn busy_gpu() -> anyhow::Result<()> {
    let mut node = Node::stopped(Runtime::Process, &[])?;
    node.replace_tool("nvidia-smi", NVIDIA_SMI)?;
    node.resume().await?;
    is_rolled_back(&node, Runtime::Process, "VERSION=busy", "gpu_use > 95%").await
}

/// Checks that a version with this variable is rolled back because of this threshold.
async fn is_rolled_back(
    node: &Node,
    runtime: Runtime,
    variable: &str,
    limit: &str,
) -> anyhow::Result<()> {
    let image = runtime.web_image("v1").await?;
    let service = format!("name: web\nimage: {image}\nports: [{{name: http, container: 8080}}]\n");
    let settings = "resources: {memory: 256Mi}\nupdate: {min_ready: 0s}\n";
    // The defaults are a minute each, and two measurements have to fail.
    let analysis = "analysis: {defaults: {interval: 10s, window: 15s}}\n";
    let file = [&service, settings, analysis].concat();
    let said = node.command_with_input(&["apply", "-f", "-"], &file).await?;
    ensure!(said.code == Some(0), "{said:#?}");
    let update = ["service", "update", "web", "--env", variable, "--fail-if", limit];
    node.ok(&[&update[..], &["--monitor", "5m", "--detach"]].concat()).await?;
    let web = Web::of(node, "web", image);
    let ended = web.end().await?;
    ensure!(
        ended.outcome() == RolloutOutcome::RolledBack && ended.trigger() == RollbackCause::Analysis,
        "{ended:#?}"
    );
    let (metric, most) = limit.split_once(" > ").unwrap_or_default();
    let why = &ended.reason;
    ensure!(why.contains(metric) && why.contains(&format!("above {most}")), "{why}");
    web.runs_only(1).await
}
