//! Commands in tasks accept any amount of input, with backpressure.

use anyhow::{Context as _, ensure};
use warren_test::cluster::{Node, Runtime};

/// Far more than a node may buffer.
const DUMP_BYTES: usize = 256 << 20;
/// The maximum growth of the node's memory during the transfer.
const GROWTH_KIB_MAX: u64 = 64 << 10;

#[tokio::test]
async fn exec_input_has_backpressure_and_may_be_left_unread() {
    dump().await.unwrap();
}

async fn dump() -> anyhow::Result<()> {
    let node = Node::start(Runtime::Process).await?;
    let create = ["service", "create", "db", "--image", "/bin/sleep", "--min-ready", "0s"];
    node.ok(&[&create[..], &["--", "86400"]].concat()).await?;
    let before = peak_kib(&node)?;
    let input = "x".repeat(DUMP_BYTES);
    let run = async |command: &str| {
        let exec = ["service", "exec", "-i", "db", "--", "/bin/sh", "-c", command];
        let said = node.command_with_input(&exec, &input).await?;
        ensure!(said.code == Some(0), "{said:?}");
        anyhow::Ok(said.out)
    };
    let counted = run("sleep 1; wc -c").await?;
    ensure!(counted.trim() == DUMP_BYTES.to_string(), "{counted}");
    ensure!(run("head -c 3").await? == "xxx");
    let growth = peak_kib(&node)?.saturating_sub(before);
    ensure!(growth < GROWTH_KIB_MAX, "the node needed {growth} KiB more");
    Ok(())
}

/// The node's peak memory usage so far.
fn peak_kib(node: &Node) -> anyhow::Result<u64> {
    let pid = node.run()?["pid"].as_u64().context("a pid")?;
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    let peak = peak.and_then(|peak| peak.split_whitespace().next()).context("a peak")?;
    Ok(peak.parse()?)
}
