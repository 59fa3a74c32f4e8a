//! A user rolls back in each phase of a rollout.

use anyhow::ensure;
use futures::future::try_join_all;
use warren_test::cluster::Runtime;
use warren_test::rollout::{Change, Settings, Web, steps};
use warren_wire::v1::{ApprovalRule, DeploymentStrategy, RolloutOutcome, RolloutPhase};

use super::Stage;
use crate::cluster::joined;
use crate::node::on_each_runtime;

on_each_runtime!(
    nightly:
    a_rollout_can_be_rolled_back_in_each_phase,
    a_rollout_can_be_rolled_back_while_traffic_moves,
);

/// A phase of this length lasts until the rollback.
const LONG_MS: u64 = 60_000;

/// An update, the phase in which it is rolled back, and the outcome.
struct Case {
    /// `None`: after the rollout has completed.
    phase: Option<RolloutPhase>,
    strategy: DeploymentStrategy,
    config: Settings,
    outcome: RolloutOutcome,
}

impl Case {
    /// The name of its service.
    fn name(&self) -> String {
        self.phase.map_or_else(|| "completed".to_owned(), |phase| phase.to_string())
    }
}

fn cases() -> Vec<Case> {
    use DeploymentStrategy::{BlueGreen, Canary, Rolling};
    use RolloutOutcome::{Cancelled, Completed, RolledBack};
    let one = || Some(ApprovalRule { roles: vec![], min: Some(1) });
    let slowly = || Settings { min_ready_ms: Some(LONG_MS), ..Settings::default() };
    let stepping =
        |weights: &[(u32, u64)]| Settings { steps: steps(weights), ..Settings::default() };
    let mut asking = stepping(&[(50, 0), (100, 0)]);
    asking.steps[0].approve = one();
    let case =
        |phase, strategy, config, outcome| Case { phase: Some(phase), strategy, config, outcome };
    vec![
        case(RolloutPhase::Queued, Rolling, Settings::default(), Cancelled),
        case(
            RolloutPhase::Preparing,
            Canary,
            Settings { approve: one(), ..Default::default() },
            Cancelled,
        ),
        // With analysis, the new tasks would serve out `min_ready` in the trial, leaving nothing to
        // update.
        case(
            RolloutPhase::Updating,
            Rolling,
            Settings { analysis: Some("off".into()), ..slowly() },
            RolledBack,
        ),
        case(RolloutPhase::Scaling, BlueGreen, slowly(), RolledBack),
        case(RolloutPhase::Holding, Canary, stepping(&[(50, LONG_MS), (100, 0)]), RolledBack),
        case(RolloutPhase::Gating, Canary, asking, RolledBack),
        case(
            RolloutPhase::Promoting,
            Canary,
            Settings { min_ready_ms: Some(3000), ..stepping(&[(50, 0), (100, 0)]) },
            RolledBack,
        ),
        case(RolloutPhase::Monitoring, Canary, stepping(&[(50, 0), (100, LONG_MS)]), RolledBack),
        case(
            RolloutPhase::Standby,
            BlueGreen,
            Settings { standby_ms: Some(LONG_MS), ..Default::default() },
            Completed,
        ),
        case(
            RolloutPhase::Finalizing,
            Canary,
            // The old tasks are kept this long, even during the rollback.
            Settings { scale_down_delay_ms: Some(8000), ..stepping(&[(100, 0)]) },
            Completed,
        ),
        Case { phase: None, strategy: Rolling, config: Settings::default(), outcome: Completed },
    ]
}

// req: A8, A20, A28, B9, B33, C31
async fn a_rollout_can_be_rolled_back_in_each_phase(runtime: Runtime) -> anyhow::Result<()> {
    let cases = cases();
    let names: Vec<String> = cases.iter().map(Case::name).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    let stage = Stage::set(runtime, 2, &names).await?;
    stage.node.ok(&["freeze", "on", "queued", "--reason", "quarter end"]).await?;
    let pairs = stage.webs.iter().zip(&cases);
    try_join_all(pairs.map(|(web, case)| rolled_back(&stage, web, case))).await?;
    Ok(())
}

async fn rolled_back(stage: &Stage, web: &Web, case: &Case) -> anyhow::Result<()> {
    let (strategy, config) = (case.strategy, case.config.clone());
    web.update(&Change { version: "v2", strategy, config, ..Change::default() }).await?;
    let begun = match case.phase {
        Some(phase) => web.reach(phase).await?,
        None => web.end().await?,
    };
    let exposed = !matches!(
        case.phase,
        Some(RolloutPhase::Queued | RolloutPhase::Preparing | RolloutPhase::Scaling)
    );
    if exposed {
        stage.load.served_by(&web.name, "v2").await?;
    }
    web.roll_back().await?;
    let ended = web.end().await?;
    ensure!(ended.outcome() == case.outcome, "{ended:#?}");
    // If the new revision was already stable, the rollback is a rollout of its own.
    let accepted =
        matches!(case.phase, Some(RolloutPhase::Standby | RolloutPhase::Finalizing) | None);
    ensure!((ended.id != begun.id) == accepted, "{} ended {begun:#?}", ended.id);
    web.runs_only(1).await?;
    stage.load.served_by(&web.name, "v1").await?;
    let seen = stage.load.all_succeeded(&web.name, &format!("rolled back while {}", web.name))?;
    ensure!(!exposed || seen.of("v2") > 0, "no request reached v2: {seen}");
    stage.load.served_by(&web.name, "v1").await?;
    let after = stage.load.take(&web.name)?;
    ensure!(after.failed == 0 && after.of("v2") == 0, "afterwards: {after}");
    Ok(())
}

// req: B33, C31
async fn a_rollout_can_be_rolled_back_while_traffic_moves(runtime: Runtime) -> anyhow::Result<()> {
    let stage = Stage::set(runtime, 2, &["shifting"]).await?;
    let [web] = &stage.webs[..] else { unreachable!() };

    // Traffic normally moves within milliseconds. A node that doesn't acknowledge the new weights
    // makes that last.
    let silent = joined(&stage.node, "worker", "silent").await?;
    stage.node.ok(&["node", "drain", "silent"]).await?;
    silent.hang(true)?;

    let config = Settings { steps: steps(&[(50, 0), (100, 0)]), ..Settings::default() };
    let strategy = DeploymentStrategy::Canary;
    web.update(&Change { version: "v2", strategy, config, ..Change::default() }).await?;
    web.reach(RolloutPhase::Shifting).await?;
    web.roll_back().await?;
    silent.hang(false)?;

    let ended = web.end().await?;
    ensure!(ended.outcome() == RolloutOutcome::RolledBack, "too late: {}", ended.outcome());
    let turn = ended.timeline.iter().position(|moment| moment.action == "aborted");
    let before = turn.and_then(|turn| ended.timeline[..turn].last());
    ensure!(before.is_some_and(|moment| moment.action == "shifting"), "{:#?}", ended.timeline);

    web.runs_only(1).await?;
    stage.load.served_by(&web.name, "v1").await?;
    stage.load.all_succeeded(&web.name, "rolled back while traffic moves")?;
    Ok(())
}
