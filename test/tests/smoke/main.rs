//! Smoke tests of the real binary, with which `make test` ends.
//!
//! A slow machine must not change their result. So they run one at a time, and only assert states
//! that last: never how long something took, or what happened on the way. The cluster tests do
//! that.

mod compose;
mod failover;
mod rollouts;

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::ensure;
use warren_test::{http, wait};

/// A timeout that only a broken cluster reaches.
const EVENTUALLY: Duration = Duration::from_secs(300);

/// Waits until the demo workload at `address` responds with this version.
async fn wait_for_version(address: SocketAddr, version: &str) -> anyhow::Result<()> {
    wait::until(&format!("{address} serves {version}"), EVENTUALLY, async || {
        let (status, body) = http::get(address, "/health").await?;
        ensure!(status == 200 && body.contains(&format!("\"{version}\"")), "{status}: {body}");
        Ok(())
    })
    .await
}
