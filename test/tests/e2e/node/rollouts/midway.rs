//! Changes in the middle of a rollout: another update, a return to the old version, and scaling.

use anyhow::ensure;
use warren_test::cluster::Runtime;
use warren_test::rollout::{Change, Settings, Web, steps};
use warren_wire::v1::{DeploymentStrategy, RollbackCause, Rollout, RolloutOutcome, RolloutPhase};

use super::Stage;
use crate::node::on_each_runtime;

on_each_runtime!(nightly: changes_during_a_rollout_lose_no_request);

// req: A19, B1, B33, E3, E13
async fn changes_during_a_rollout_lose_no_request(runtime: Runtime) -> anyhow::Result<()> {
    let stage = Stage::set(runtime, 3, &["next", "revert", "out", "in"]).await?;
    let [next, revert, out, less] = &stage.webs[..] else { unreachable!() };
    tokio::try_join!(
        overtaken(&stage, next),
        reverted(&stage, revert),
        scaled(&stage, out, 5, DeploymentStrategy::Canary),
        scaled(&stage, less, 2, DeploymentStrategy::Rolling),
    )?;
    Ok(())
}

fn canary(version: &'static str, hold_ms: u64) -> Change {
    let config = Settings { steps: steps(&[(34, hold_ms), (100, 500)]), ..Settings::default() };
    let strategy = DeploymentStrategy::Canary;
    Change { version, strategy, config, ..Change::default() }
}

async fn overtaken(stage: &Stage, web: &Web) -> anyhow::Result<()> {
    web.update(&canary("v2", 60_000)).await?;
    let first = web.reach(RolloutPhase::Holding).await?;
    let rolling = Change { version: "v3", ..Change::default() };
    web.update(&rolling).await?;
    let ended = web.end().await?;
    ensure!(ended.outcome() == RolloutOutcome::Completed && ended.from_version == 1, "{ended:#?}");
    let rollouts = web.rollouts().await?;
    let outcome = rollouts.iter().find(|past| past.id == first.id).map(Rollout::outcome);
    ensure!(outcome == Some(RolloutOutcome::Superseded), "{rollouts:#?}");
    web.runs_only(3).await?;
    stage.load.all_succeeded(&web.name, "v3 overtakes a canary of v2")?;
    Ok(())
}

async fn reverted(stage: &Stage, web: &Web) -> anyhow::Result<()> {
    web.update(&canary("v2", 60_000)).await?;
    let first = web.reach(RolloutPhase::Holding).await?;
    web.update(&Change { version: "v1", ..Change::default() }).await?;
    let ended = web.end().await?;
    ensure!(ended.id == first.id && ended.outcome() == RolloutOutcome::RolledBack, "{ended:#?}");
    ensure!(ended.trigger() == RollbackCause::Reverted, "{ended:#?}");
    web.runs_only(1).await?;
    stage.load.all_succeeded(&web.name, "v1 asked for again in a canary of v2")?;
    Ok(())
}

async fn scaled(
    stage: &Stage,
    web: &Web,
    replicas: u32,
    strategy: DeploymentStrategy,
) -> anyhow::Result<()> {
    let mut change = Change { strategy, ..canary("v2", 1000) };
    let phase = if strategy == DeploymentStrategy::Canary {
        RolloutPhase::Holding
    } else {
        RolloutPhase::Updating
    };
    if phase == RolloutPhase::Updating {
        // With analysis, the new tasks would serve out `min_ready` in the trial, leaving nothing to
        // update.
        change.config.analysis = Some("off".into());
        change.config.min_ready_ms = Some(2000);
    }
    web.update(&change).await?;
    web.reach(phase).await?;
    web.scale(replicas).await?;
    let ended = web.end().await?;
    ensure!(ended.outcome() == RolloutOutcome::Completed, "{ended:#?}");
    web.runs_only(2).await?;
    ensure!(web.service().await?.desired == replicas);
    stage.load.all_succeeded(&web.name, &format!("scaled to {replicas} while {phase}"))?;
    Ok(())
}
