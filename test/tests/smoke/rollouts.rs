//! Updates of a service on one node, whose tasks are processes.

use anyhow::ensure;
use warren_test::cluster::{Node, Runtime, Said};
use warren_test::rollout::Web;
use warren_test::wait;
use warren_wire::v1::RolloutOutcome;

use crate::{EVENTUALLY, wait_for_version};

const PUBLISHED_PORT: u16 = 8000;
/// The CLI's exit code if an update was rolled back.
const ROLLED_BACK: i32 = 6;

/// A node with two tasks of the service `web`.
struct Site {
    node: Node,
    web: Web,
}

impl Site {
    async fn start() -> anyhow::Result<Self> {
        let node = Node::start(Runtime::Process).await?;
        let web = Web::create_published(&node, Runtime::Process, "web", 2, PUBLISHED_PORT).await?;
        Ok(Self { node, web })
    }

    async fn update_to_v2(&self, flags: &[&str]) -> anyhow::Result<Said> {
        let update = ["service", "update", "web", "--env", "VERSION=v2"];
        self.node.command(&[&update, flags].concat()).await
    }

    /// Waits until only this revision runs, and clients get it.
    async fn settles_on(&self, revision: u32) -> anyhow::Result<()> {
        let what = format!("only v{revision} runs");
        wait::until(&what, EVENTUALLY, async || self.web.runs_only(revision).await).await?;
        wait_for_version(self.node.published(PUBLISHED_PORT), &format!("v{revision}")).await
    }
}

async fn update_completes(strategy: &str, flags: &[&str]) -> anyhow::Result<()> {
    let site = Site::start().await?;

    let said = site.update_to_v2(&[&["--strategy", strategy], flags].concat()).await?;
    ensure!(said.code == Some(0), "{said:?}");

    let rollout = site.web.end().await?;
    ensure!(rollout.outcome() == RolloutOutcome::Completed, "{rollout:#?}");
    site.settles_on(2).await
}

#[tokio::test]
async fn rolling_update_completes() -> anyhow::Result<()> {
    update_completes("rolling", &[]).await
}

#[tokio::test]
async fn blue_green_update_completes() -> anyhow::Result<()> {
    update_completes("blue-green", &[]).await
}

#[tokio::test]
async fn canary_update_completes() -> anyhow::Result<()> {
    update_completes("canary", &["--canary-steps=50,100", "--canary-window=1s"]).await
}

#[tokio::test]
async fn recreate_update_completes() -> anyhow::Result<()> {
    update_completes("recreate", &[]).await
}

#[tokio::test]
async fn dns_follows_the_canary_weight() -> anyhow::Result<()> {
    let site = Site::start().await?;

    let canary = ["--strategy=canary", "--canary-steps=10,100", "--canary-window=24h", "--detach"];
    let said = site.update_to_v2(&canary).await?;
    ensure!(said.code == Some(0), "{said:?}");

    // Five standard deviations around 10%. Without weights, one task in three would be the canary.
    wait::until("10% of the answers name the canary", EVENTUALLY, async || {
        let answers = site.web.split(&site.node, 1_000).await?;
        ensure!(matches!(answers.get(&2), Some(50..=150)), "by revision: {answers:?}");
        Ok(())
    })
    .await
}

#[tokio::test]
async fn crashing_version_is_rolled_back() -> anyhow::Result<()> {
    let site = Site::start().await?;

    // If it could become ready, the result would depend on whether a probe comes before the crash.
    let faults = ["--env=FAULT_NEVER_READY=1", "--env=FAULT_CRASH_AFTER_S=1"];
    let said = site.update_to_v2(&faults).await?;
    ensure!(said.code == Some(ROLLED_BACK), "{said:?}");

    site.settles_on(1).await
}
