//! Shell completion.

use std::path::Path;

use anyhow::ensure;
use warren_test::binary;
use warren_test::cluster::{Node, Runtime};

use super::create_web;

#[tokio::test]
async fn shell_completes_names_from_the_cluster() {
    offered_names().await.unwrap();
}

async fn offered_names() -> anyhow::Result<()> {
    let node = Node::start(Runtime::Process).await?;
    create_web(&node, Runtime::Process, "web", &["--replicas", "2"]).await?;
    let here = node.data_dir();
    let services = offered(&here, &["service", "restart", ""]).await?;
    ensure!(services.iter().any(|name| name == "web"), "{services:?}");
    let mut tasks = offered(&here, &["service", "logs", "web."]).await?;
    tasks.sort_unstable();
    ensure!(tasks == ["web.1", "web.2"], "{tasks:?}");
    // Without a reachable cluster, only flags are completed, and no errors appear at the prompt.
    let flags = offered(&node.scratch("nowhere"), &["service", "restart", ""]).await?;
    ensure!(!flags.is_empty() && flags.iter().all(|name| name.starts_with('-')), "{flags:?}");
    Ok(())
}

/// Requests completions for the last word of a command line, as the bash script does.
async fn offered(data_dir: &Path, words: &[&str]) -> anyhow::Result<Vec<String>> {
    let last = words.len() + 2;
    let output = tokio::process::Command::new(binary::warren()?)
        .args(["--", "warren", "--data-dir"])
        .arg(data_dir)
        .args(words)
        .env("WARREN_COMPLETE", "bash")
        .env("_CLAP_COMPLETE_INDEX", last.to_string())
        .output()
        .await?;
    ensure!(output.status.success() && output.stderr.is_empty(), "{output:?}");
    Ok(String::from_utf8(output.stdout)?.lines().map(str::to_owned).collect())
}
