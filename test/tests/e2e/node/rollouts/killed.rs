//! The manager is killed in every phase of a rollout, and resumes where it left off.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::ensure;
use futures::future::try_join_all;
use warren_test::cluster::{REAL_WAITS, Runtime};
use warren_test::rollout::{Change, Settings, Web, steps};
use warren_test::wait;
use warren_wire::v1::{ApprovalRule, DeploymentStrategy, Rollout, RolloutOutcome, RolloutPhase};

use super::Stage;
use crate::node::{SOON, on_each_runtime};

on_each_runtime!(nightly: rollout_resumes_after_a_manager_kill_in_any_phase);

/// The phases in which the manager must be killed. Shifting takes milliseconds on one node and is
/// hit only by chance.
const PHASES: [RolloutPhase; 10] = [
    RolloutPhase::Updating,
    RolloutPhase::Scaling,
    RolloutPhase::Holding,
    RolloutPhase::Gating,
    RolloutPhase::Promoting,
    RolloutPhase::Monitoring,
    RolloutPhase::Standby,
    RolloutPhase::Finalizing,
    RolloutPhase::Probation,
    RolloutPhase::RollingBack,
];
/// The timeout for all rollouts. A rollout that starts over after each kill does not end in time.
const TIME_MAX: Duration = Duration::from_secs(240);
/// Much shorter than any of those phases.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How precisely the next leader knows a killed leader's clock: it only has the last committed
/// time.
const CLOCK_STEP_MS: u64 = 1500;

// req: A27, B33, B43, C31, C32
async fn rollout_resumes_after_a_manager_kill_in_any_phase(runtime: Runtime) -> anyhow::Result<()> {
    let mut stage =
        Stage::set_with(runtime, 2, &["rolling", "canary", "blue", "bad"], &[REAL_WAITS]).await?;
    let mut killed = BTreeSet::new();
    // A short phase can pass while the manager restarts after the previous kill. The next update
    // then aims at it alone.
    for (revision, version) in (2..).zip(["v2", "v3", "v4", "v5"]) {
        roll_out(&mut stage, version, &mut killed).await?;
        warren_test::say(&format!("killed while {killed:?}"));
        for web in &stage.webs {
            let (outcome, revision) = if web.name == "bad" {
                (RolloutOutcome::RolledBack, 1)
            } else {
                (RolloutOutcome::Completed, revision)
            };
            let ended = web.end().await?;
            ensure!(ended.outcome() == outcome, "{ended:#?}");
            // The agent may still be reconnecting after the last kill.
            wait::until("one revision runs", SOON, async || web.runs_only(revision).await).await?;
            stage.load.all_succeeded(&web.name, "with a manager killed in each phase")?;
        }
        if PHASES.iter().all(|phase| killed.contains(phase)) {
            return Ok(());
        }
    }
    anyhow::bail!("killed while {killed:?} only, and not in each of {PHASES:?}")
}

/// Updates all services, and kills the manager in each phase that isn't in `killed` yet.
async fn roll_out(
    stage: &mut Stage,
    version: &'static str,
    killed: &mut BTreeSet<RolloutPhase>,
) -> anyhow::Result<()> {
    let update = async |web: &Web| web.update(&change(&web.name, version)).await;
    try_join_all(stage.webs.iter().map(update)).await?;
    let start = Instant::now();
    loop {
        let rollouts = look(&stage.webs).await?;
        let here: BTreeSet<RolloutPhase> = running(&rollouts).map(Rollout::phase).collect();
        if here.is_empty() {
            return Ok(());
        }
        ensure!(start.elapsed() < TIME_MAX, "not over in time: {rollouts:#?}");
        approve(stage, &rollouts, killed).await?;
        if here.is_subset(killed) {
            tokio::time::sleep(POLL_INTERVAL).await;
        } else {
            kill(stage, &rollouts).await?;
            killed.extend(here);
        }
    }
}

fn change(name: &str, version: &'static str) -> Change {
    let slow = Settings { min_ready_ms: Some(1500), ..Settings::default() };
    let mut stepping = steps(&[(50, 2500), (100, 2000)]);
    stepping[0].approve = Some(ApprovalRule { roles: vec![], min: Some(1) });
    let (strategy, config, faults) = match name {
        // One at a time, or both new tasks would start in the trial, leaving nothing to update.
        "rolling" => {
            let config = Settings { parallelism: Some(1), probation_ms: 15_000, ..slow };
            (DeploymentStrategy::Rolling, config, vec![])
        }
        "canary" => {
            let config = Settings { steps: stepping, scale_down_delay_ms: Some(2000), ..slow };
            (DeploymentStrategy::Canary, config, vec![])
        }
        "blue" => {
            let (monitor_ms, standby_ms) = (Some(2000), Some(2000));
            let config = Settings { monitor_ms, standby_ms, ..slow };
            (DeploymentStrategy::BlueGreen, config, vec![])
        }
        _ => {
            let healthy_deadline_ms = Some(2000);
            let config = Settings { healthy_deadline_ms, scale_down_delay_ms: Some(3000), ..slow };
            (DeploymentStrategy::Canary, config, vec![("NEVER_READY", "1")])
        }
    };
    Change { version, faults, strategy, config, ..Change::default() }
}

async fn look(webs: &[Web]) -> anyhow::Result<Vec<Rollout>> {
    try_join_all(webs.iter().map(Web::rollout)).await
}

fn running(rollouts: &[Rollout]) -> impl Iterator<Item = &Rollout> {
    rollouts.iter().filter(|rollout| rollout.ended_unix_ms == 0)
}

/// Lets a rollout through its gate once the manager was killed while it waited there.
async fn approve(
    stage: &Stage,
    rollouts: &[Rollout],
    killed: &BTreeSet<RolloutPhase>,
) -> anyhow::Result<()> {
    for (web, rollout) in stage.webs.iter().zip(rollouts) {
        if !rollout.approval_wanted.is_empty()
            && rollout.phase() == RolloutPhase::Gating
            && killed.contains(&RolloutPhase::Gating)
        {
            web.approve().await?;
        }
    }
    Ok(())
}

/// Kills the manager, starts it again, and checks that no rollout has lost progress.
async fn kill(stage: &mut Stage, before: &[Rollout]) -> anyhow::Result<()> {
    let tasks = try_join_all(stage.webs.iter().map(Web::tasks)).await?;
    stage.node.crash()?;
    stage.node.resume().await?;
    for ((web, before), tasks) in stage.webs.iter().zip(before).zip(tasks) {
        let after =
            wait::until("a manager leads again", SOON, async || web.rollout().await).await?;
        ensure!(after.id == before.id, "{} became {}", before.id, after.id);
        let same = after.phase() == before.phase() && after.step == before.step;
        ensure!(
            !same || after.held_ms + CLOCK_STEP_MS >= before.held_ms,
            "{}ms of the hold were forgotten: {before:?}, {after:?}",
            before.held_ms,
        );
        let now = web.tasks().await?;
        for (id, task) in tasks {
            let is_new = task.version == after.to_version && web.name != "bad";
            let kept = now.get(&id);
            ensure!(!is_new || kept.is_some(), "{}: {id} is gone: {now:?}", web.name);
            let restarted =
                kept.is_some_and(|kept| kept.restarts() > 0 || kept.address != task.address);
            ensure!(!restarted, "{}: {id} was started again: {task:?}, {kept:?}", web.name);
        }
    }
    Ok(())
}
