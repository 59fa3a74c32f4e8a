//! A second event during a hold or an automatic restore.

use super::{Site, browse, visit, volumes};
use anyhow::{Context as _, ensure};
use std::time::Duration;
use warren_test::fleet::SOON;
use warren_test::{testbed, wait};

/// How long a rollout may take to reach a phase, or to end after a fault.
const ROLLOUT_TIMEOUT: Duration = Duration::from_secs(240);

/// What `warren events` says as each phase of an automatic restore begins.
const PHASES: [&str; 5] = ["out of traffic", "stopped on", "placed on", "rolls back", "restore of"];

/// The events so far, as the first machine that responds has them.
async fn events(site: &Site) -> anyhow::Result<String> {
    for node in site.fleet.nodes() {
        if let Ok(events) = node.ok(&["events", "--verbose"]).await {
            return Ok(events);
        }
    }
    anyhow::bail!("no node responds")
}

/// Kills Warren on the leader and on the volume's machine as soon as there's another event with
/// this text.
async fn crash_at(site: &mut Site, phase: &str) -> anyhow::Result<()> {
    let before = events(site).await?.matches(phase).count();
    let leader = site.fleet.leader(0).await?;
    site.project.write(".env", "TAG=v2\nFAULT=ruins exits\n")?;
    site.project.expect(0, "warren deploy --detach").await?;

    wait::until(phase, ROLLOUT_TIMEOUT, async || {
        let events = events(site).await?;
        ensure!(events.matches(phase).count() > before, "{events}");
        Ok(())
    })
    .await?;

    let mut victims = vec![0, leader];
    victims.dedup();
    for victim in &victims {
        site.fleet.node_mut(*victim).crash()?;
    }
    site.fleet.resume(&victims).await
}

/// Waits for the end of the release. If Warren couldn't be sure that a restore is safe, does what
/// it then advises.
async fn recover(site: &Site) -> anyhow::Result<()> {
    let status = wait::until("a verdict", ROLLOUT_TIMEOUT, async || {
        let history = site.project.json("warren app history site").await?;
        let release = history.as_array().and_then(|all| all.last()).context("a release")?;
        let status = release["status"].as_str().context("a status")?.to_lowercase();
        ensure!(status.contains("rolled") || status.contains("paused"), "{status}");
        Ok(status)
    })
    .await?;

    warren_test::say(&format!("the release is {status}"));
    if status != "rolled-back" {
        warren_test::say(&events(site).await?);
        site.project.expect(0, "warren app rollback site --with-data --yes").await?;
    }
    site.serves("v1").await
}

#[tokio::test]
async fn crashes_during_a_restore_lose_no_write() {
    let test = concat!(module_path!(), "::crashes_during_a_restore_lose_no_write");
    let run = async {
        let mut site = Site::new(3, &volumes::compose(), &[]).await?;
        site.project.expect(0, "warren volume create site_data --node m1").await?;
        site.deploy("v1", "", 0, "is live").await?;
        let ports = [0, 1, 2].map(|machine| site.port(machine));

        for phase in PHASES {
            let release = async {
                browse().await?;
                crash_at(&mut site, phase).await?;
                recover(&site).await
            };
            let visits = visit(&ports, &["POST"], release).await.context(phase)?;
            ensure!(!visits.saved.is_empty(), "{visits:?}");
            wait::until("the notes", SOON, async || site.has_notes(&visits).await).await?;
        }
        Ok(())
    };
    testbed::or_skip(test, Box::pin(run).await);
}
