//! Rollouts during which the leader is killed, once in each phase that any of them reaches.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use futures::future::try_join_all;
use warren_wire::v1::{DeploymentStrategy, RolloutOutcome, RolloutPhase};

use crate::cluster::Node;
use crate::load::Load;
use crate::rollout::{Change, Settings, Web, steps};
use crate::{say, wait};

/// The service whose new version never becomes ready.
pub const BAD: &str = "bad";
/// The timeout for reaching the next phase or the end, which is a rollout's maximum duration.
const PHASE_TIME_MAX: Duration = Duration::from_secs(180);
/// How long the tasks may take to converge on a finished rollout's result.
const SETTLE_TIME_MAX: Duration = Duration::from_secs(90);
/// The phases that these rollouts always reach: staging, shifting, finalizing and one that waits.
const PHASES_MIN: usize = 4;

/// The update for the service `name`. `rolling` and `canary` get a rollout of that strategy, `blue`
/// a blue-green switch, and [`BAD`] a canary that must be rolled back.
#[must_use]
pub fn change(name: &str) -> Change {
    let slow = Settings { min_ready_ms: Some(1500), ..Settings::default() };
    let (strategy, config, faults) = match name {
        "rolling" => (DeploymentStrategy::Rolling, slow, vec![]),
        "canary" => {
            let steps = steps(&[(50, 2500), (100, 2000)]);
            (DeploymentStrategy::Canary, Settings { steps, ..slow }, vec![])
        }
        "blue" => {
            let (monitor_ms, standby_ms) = (Some(2000), Some(2000));
            let config = Settings { monitor_ms, standby_ms, ..slow };
            (DeploymentStrategy::BlueGreen, config, vec![])
        }
        _ => {
            let config = Settings { healthy_deadline_ms: Some(4000), ..slow };
            (DeploymentStrategy::Canary, config, vec![("NEVER_READY", "1")])
        }
    };
    Change { version: "v2", faults, strategy, config, ..Change::default() }
}

/// Starts a rollout of all `webs` at the same time, and calls `kill` in each new phase.
///
/// # Errors
/// A rollout does not end, or there were fewer phases than expected.
pub async fn killed_in_each_phase(
    webs: &[Web],
    mut kill: impl AsyncFnMut() -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let changes = webs.iter().map(|web| async move { web.update(&change(&web.name)).await });
    try_join_all(changes).await?;
    let mut killed = BTreeSet::new();
    while let Some(phases) = next_phases(webs, &killed).await? {
        kill().await.with_context(|| format!("the leader is killed while {phases:?}"))?;
        killed.extend(phases);
    }
    say(&format!("leaders were killed while {killed:?}"));
    ensure!(killed.len() >= PHASES_MIN, "killed while {killed:?} only");
    Ok(())
}

/// Waits for a new phase and returns the phases of all rollouts in progress. `None` if all rollouts
/// have ended.
async fn next_phases(
    webs: &[Web],
    killed: &BTreeSet<RolloutPhase>,
) -> anyhow::Result<Option<BTreeSet<RolloutPhase>>> {
    wait::until("a phase in which no leader was killed, or the end", PHASE_TIME_MAX, async || {
        let rollouts = try_join_all(webs.iter().map(Web::rollout)).await?;
        let running = rollouts.into_iter().filter(|rollout| rollout.ended_unix_ms == 0);
        let phases: BTreeSet<RolloutPhase> = running.map(|rollout| rollout.phase()).collect();
        if phases.is_empty() {
            return Ok(None);
        }
        ensure!(!phases.is_subset(killed), "{phases:?}");
        Ok(Some(phases))
    })
    .await
}

/// Checks that each rollout ended as expected and that no request failed. If one did, the error
/// contains the events and tasks that `asked` reports.
///
/// # Errors
/// The message contains the rollout or the failed requests.
pub async fn ended_well(webs: &[Web], load: &Load, asked: &Node) -> anyhow::Result<()> {
    for web in webs {
        let (outcome, revision) = if web.name == BAD {
            (RolloutOutcome::RolledBack, 1)
        } else {
            (RolloutOutcome::Completed, 2)
        };
        let ended = web.end().await?;
        ensure!(ended.outcome() == outcome, "{ended:#?}");
        // The agent on the node of the last killed leader may still be reconnecting.
        let what = format!("{} runs revision {revision} only", web.name);
        wait::until(&what, SETTLE_TIME_MAX, async || web.runs_only(revision).await).await?;
        if let Err(failed) = load.all_succeeded(&web.name, "with a leader killed in each phase") {
            let events = asked.ok(&["events", "--verbose", &web.name]).await?;
            let tasks = asked.ok(&["service", "ps", &web.name, "--all"]).await?;
            bail!("{failed:#}\n{events}\n{tasks}");
        }
    }
    Ok(())
}
