//! Crashes of the data plane and the node process, separately and together.

use std::time::{Duration, Instant};

use anyhow::ensure;
use futures::future::try_join_all;
use nix::unistd::geteuid;
use warren_test::cluster::{Node, Runtime};
use warren_test::wait::until;
use warren_test::{http, sweep};

use super::{PORT, refuses, responds};
use crate::node::{SOON, create_web};

/// How long a port may be unresponsive after the data plane is killed.
const SILENCE_MAX: Duration = Duration::from_secs(1);
/// Clients that connect while there is no data plane.
const CLIENTS: usize = 50;

#[tokio::test]
async fn ports_survive_a_crash_of_either_process() {
    if !geteuid().is_root() {
        let name = "ports_survive_a_crash_of_either_process";
        return warren_test::skip(name, "only root sees which data plane belongs to a node");
    }
    crash().await.unwrap();
}

async fn crash() -> anyhow::Result<()> {
    let mut node = Node::start(Runtime::Process).await?;
    let publish = format!("--publish={PORT}:http");
    create_web(&node, Runtime::Process, "web", &[&publish]).await?;
    let address = node.published(PORT);
    responds(address).await?;
    has_no_rights(&node)?;
    crash_data_plane(&node).await?;

    // Without the node process, nobody starts another data plane.
    node.crash()?;
    ensure!(http::get(address, "/").await?.0 == 200, "it serves without the node process");
    node.crash_data_plane()?;
    // A killed process keeps its sockets until the kernel has cleaned up after it.
    until("the port is closed", SOON, async || refuses(address).await).await?;
    node.resume().await?;
    responds(address).await?;

    // The next node process replaces a hung data plane.
    node.crash()?;
    node.freeze_data_plane()?;
    node.resume().await?;
    responds(address).await?;

    // It can also close the ports of an earlier node process.
    node.crash()?;
    node.resume().await?;
    node.ok(&["service", "rm", "web", "--yes"]).await?;
    until("the port is closed", SOON, async || refuses(address).await).await
}

/// The data plane parses untrusted input, so it must be unprivileged and unable to become root.
fn has_no_rights(node: &Node) -> anyhow::Result<()> {
    let found = sweep::data_planes_below(&node.data_dir());
    ensure!(!found.is_empty(), "there is no data plane");
    for process in found {
        let status = std::fs::read_to_string(format!("/proc/{process}/status"))?;
        let has = |line: &str| status.contains(line);
        let has_only_net_raw = has("\nCapPrm:\t0000000000002000\n") && has("\nSeccomp:\t2\n");
        let is_confined =
            (has_only_net_raw || has("\nCapPrm:\t0000000000000000\n")) && has("\nNoNewPrivs:\t1\n");
        ensure!(is_confined && !has("\nUid:\t0\t"), "{status}");
    }
    Ok(())
}

/// Kills the data plane. The kernel queues new connections until the next one accepts them.
async fn crash_data_plane(node: &Node) -> anyhow::Result<()> {
    node.crash_data_plane()?;
    let begun = Instant::now();
    let clients = (0..CLIENTS).map(|_| http::get(node.published(PORT), "/"));
    for (status, text) in try_join_all(clients).await? {
        ensure!(status == 200, "{status}: {text}");
    }
    let silence = begun.elapsed();
    warren_test::say(&format!("the port was silent for {silence:?}"));
    ensure!(silence < SILENCE_MAX, "the port was silent for {silence:?}");
    Ok(())
}
