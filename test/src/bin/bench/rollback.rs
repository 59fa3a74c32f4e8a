//! Measures rollbacks under load. Each starts once clients are already reaching the new version.

use std::time::Instant;

use anyhow::{Context as _, ensure};
use warren_test::cluster::{Node, Runtime};
use warren_test::load::Load;
use warren_test::rollout::{Change, Settings, Web, steps};
use warren_wire::v1::{DeploymentStrategy, RolloutOutcome};

use crate::{Figure, Unit, median, row};

const REPLICAS: u32 = 4;
const NAME: &str = "web";
/// How often each rollback is measured.
const RUNS: usize = 3;
/// Far longer than a run, so that no rollout completes before its rollback.
const HOLD_MS: u64 = 600_000;

/// The strategies, each with the promised time until the new version's last response. After a
/// partial rolling update, old tasks have to start again.
const CASES: [(DeploymentStrategy, &str, &str); 3] = [
    (DeploymentStrategy::Canary, "a canary with half of the traffic", "< 10 s"),
    (DeploymentStrategy::BlueGreen, "blue-green after the switch", "< 10 s"),
    (DeploymentStrategy::Rolling, "a rolling update", "< 60 s"),
];

/// The seconds from the command to the new version's last response, and until only the old version
/// runs.
struct Times {
    served: f64,
    alone: f64,
}

pub(crate) async fn run(runtime: Runtime) -> anyhow::Result<()> {
    let node = Node::start(runtime).await?;
    let web = Web::create(&node, runtime, NAME, REPLICAS).await?;
    let load = Load::start(&node, &[NAME]).await?;
    for (strategy, name, aim) in CASES {
        let mut times = Vec::new();
        for _ in 0..RUNS {
            times.push(roll_back(&web, &load, strategy).await?);
        }
        let what = format!("rollback of {name}, {REPLICAS} tasks");
        let seconds = |of: fn(&Times) -> f64| {
            let value = median(times.iter().map(of).collect());
            Figure { value, unit: Unit::Seconds }
        };
        let served = seconds(|times| times.served);
        row(&format!("{what}: command → last response of the new version"), served, None, aim);
        let alone = seconds(|times| times.alone);
        row(&format!("{what}: asked → only the old version runs"), alone, None, "–");
        let clients = load.take(NAME)?;
        #[expect(clippy::cast_precision_loss, reason = "requests of a few minutes")]
        let failed = Figure { value: clients.failed as f64, unit: Unit::Count };
        row(&format!("{what}: failed of {} requests", clients.requests), failed, None, "0");
    }
    Ok(())
}

async fn roll_back(web: &Web, load: &Load, strategy: DeploymentStrategy) -> anyhow::Result<Times> {
    let is_canary = strategy == DeploymentStrategy::Canary;
    let config = Settings {
        parallelism: Some(1),
        max_surge: Some(1),
        steps: if is_canary { steps(&[(50, HOLD_MS), (100, 0)]) } else { Vec::new() },
        monitor_ms: Some(HOLD_MS),
        ..Settings::default()
    };
    web.update(&Change { version: "v2", strategy, config, ..Change::default() }).await?;
    load.served_by(NAME, "v2").await?;
    let asked = Instant::now();
    web.roll_back().await?;
    let rollout = web.end().await?;
    let alone = asked.elapsed().as_secs_f64();
    ensure!(rollout.outcome() == RolloutOutcome::RolledBack, "{rollout:?}");
    let last = load.seen(NAME)?.last_of("v2").context("a response from v2")?;
    Ok(Times { served: last.saturating_duration_since(asked).as_secs_f64(), alone })
}
