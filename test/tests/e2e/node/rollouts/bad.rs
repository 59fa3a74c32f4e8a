//! Bad versions are rolled back automatically, and only the operator notices.

use std::net::SocketAddr;

use anyhow::{Context as _, ensure};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;
use warren_test::cluster::{PORT, Runtime};
use warren_test::rollout::{Change, Settings, Web, steps};
use warren_test::{http, wait};
use warren_wire::v1::{
    DeploymentStrategy, DesiredState, Hook, Measuring, MetricCheck, Moment, RollbackCause, Rollout,
    RolloutOutcome, RolloutPhase,
};

use super::Stage;
use crate::node::{SOON, on_each_runtime};

/// The promised time until all traffic is back on the old version, in milliseconds. Its tasks are
/// still running, so only a few log entries separate the decision from the switch. A leader that
/// took this long to commit them would have lost leadership.
const BACK_MS_MAX: u64 = 10_000;

on_each_runtime!(
    bad_version_is_rolled_back_automatically,
    crash_after_the_switch_restores_blue,
    rollback_starts_all_old_tasks_at_once
);

// req: A2, A27, B3, B4, B12, B33, B34, C31, C34, E31
async fn bad_version_is_rolled_back_automatically(runtime: Runtime) -> anyhow::Result<()> {
    let names = ["crash", "unready", "slow", "sick", "refused", "behind"];
    let stage = Stage::set(runtime, 2, &names).await?;
    let [crash, unready, slow, sick, refused, behind] = &stage.webs[..] else { unreachable!() };
    let half = || Settings { steps: steps(&[(50, 1000), (100, 1000)]), ..impatient() };
    tokio::try_join!(
        rolls_back(&stage, crash, DeploymentStrategy::Rolling, impatient(), ("CRASH_AFTER_S", "0")),
        rolls_back(&stage, unready, DeploymentStrategy::Canary, half(), ("NEVER_READY", "1")),
        rolls_back(
            &stage,
            slow,
            DeploymentStrategy::BlueGreen,
            impatient(),
            ("SLOW_START_S", "60")
        ),
        rolls_back(&stage, sick, DeploymentStrategy::Rolling, impatient(), ("NEVER_READY", "1")),
        is_refused(&stage, refused),
        falls_behind(&stage, behind),
    )?;
    Ok(())
}

fn impatient() -> Settings {
    Settings { healthy_deadline_ms: Some(2000), ..Settings::default() }
}

async fn rolls_back(
    stage: &Stage,
    web: &Web,
    strategy: DeploymentStrategy,
    config: Settings,
    fault: (&'static str, &'static str),
) -> anyhow::Result<()> {
    let faults = vec![fault];
    let change = Change { version: "v2", faults, strategy, config, ..Change::default() };
    let rollout = web.roll_out(&change).await?;
    ensure!(rollout.outcome() == RolloutOutcome::RolledBack, "{rollout:#?}");
    // On a slow machine, a task may not even have started by its short deadline.
    let causes = if fault.0.contains("CRASH") {
        [RollbackCause::Crashed, RollbackCause::StartFailed]
    } else {
        [RollbackCause::HealthCheck, RollbackCause::StartFailed]
    };
    ensure!(causes.contains(&rollout.trigger()), "{rollout:#?}");
    let took = back_ms(&rollout)?;
    web.runs_only(1).await?;
    let seen = stage.load.all_succeeded(&web.name, &format!("{fault:?}, back in {took}ms"))?;
    ensure!(seen.of("v2") == 0, "users met it: {seen}");
    Ok(())
}

/// A gate is rejected after half of the users have seen the version.
async fn is_refused(stage: &Stage, web: &Web) -> anyhow::Result<()> {
    let gatekeeper = TcpListener::bind("127.0.0.1:0").await?;
    let url = format!("http://{}/gate", gatekeeper.local_addr()?);
    let hook = Hook { on: "per_step".into(), url, ..Hook::default() };
    let config = Settings {
        steps: steps(&[(50, 1000), (100, 1000)]),
        hooks: vec![hook],
        ..Settings::default()
    };
    let strategy = DeploymentStrategy::Canary;
    web.update(&Change { version: "v2", strategy, config, ..Change::default() }).await?;
    stage.load.served_by(&web.name, "v2").await?;
    let (mut asker, _) = gatekeeper.accept().await?;
    // A reply sent before the gate asks doesn't count.
    ensure!(asker.read(&mut [0; 4096]).await? > 0, "it asks");
    asker.write_all(b"HTTP/1.1 409 Conflict\r\nContent-Length: 8\r\n\r\ntoo soon").await?;
    let rollout = web.end().await?;
    ensure!(
        rollout.outcome() == RolloutOutcome::RolledBack && rollout.trigger() == RollbackCause::Hook,
        "{rollout:#?}"
    );
    ensure!(rollout.reason.ends_with("returned 409 Conflict"), "{rollout:#?}");
    ensure!(rollout.hook_responses == ["127.0.0.1: too soon"], "{rollout:#?}");
    let took = back_ms(&rollout)?;
    web.runs_only(1).await?;
    stage.load.all_succeeded(&web.name, &format!("a gate said no, back in {took}ms"))?;
    Ok(())
}

/// The new version responds correctly, but its own metrics show that it isn't draining its queue.
async fn falls_behind(stage: &Stage, web: &Web) -> anyhow::Result<()> {
    let check = MetricCheck {
        name: "backlog".to_owned(),
        source: "scrape".to_owned(),
        query: "max(offline_queue_depth)".to_owned(),
        critical: Some(warren_wire::v1::Thresholds { max: "0".to_owned(), ..Default::default() }),
        ..MetricCheck::default()
    };
    // The shortest times that Warren accepts.
    let often = Measuring {
        interval: "10s".to_owned(),
        window: "10s".to_owned(),
        failures: Some(1),
        ..Measuring::default()
    };
    let config = Settings {
        // Far longer than the test: only the metric ends it.
        steps: steps(&[(50, 600_000), (100, 1000)]),
        metrics: vec![check],
        measuring: Some(often),
        ..Settings::default()
    };
    let (strategy, faults) = (DeploymentStrategy::Canary, vec![("QUEUE_STALL", "1")]);
    web.update(&Change { version: "v2", faults, strategy, config, ..Change::default() }).await?;
    web.reach(RolloutPhase::Holding).await?;
    for address in web.addresses(2).await? {
        http::post(SocketAddr::new(address, PORT), "/items", "").await?;
    }
    let rollout = web.end().await?;
    ensure!(
        rollout.outcome() == RolloutOutcome::RolledBack
            && rollout.trigger() == RollbackCause::Analysis,
        "{rollout:#?}"
    );
    let why = &rollout.reason;
    ensure!(why.contains("backlog was ") && why.contains("above 0"), "{rollout:#?}");
    let took = back_ms(&rollout)?;
    web.runs_only(1).await?;
    stage.load.all_succeeded(&web.name, &format!("its queue grew, back in {took}ms"))?;
    Ok(())
}

/// Green has all the traffic when one of its tasks crashes. Blue comes back automatically.
// req: B34, E6, E11
async fn crash_after_the_switch_restores_blue(runtime: Runtime) -> anyhow::Result<()> {
    let stage = Stage::set(runtime, 2, &["blue"]).await?;
    let [web] = &stage.webs[..] else { unreachable!() };
    // Far longer than the test: only the crash ends the monitoring.
    let config = Settings { monitor_ms: Some(600_000), ..Settings::default() };
    let strategy = DeploymentStrategy::BlueGreen;
    web.update(&Change { version: "v2", strategy, config, ..Change::default() }).await?;
    web.reach(RolloutPhase::Monitoring).await?;
    stage.load.served_by(&web.name, "v2").await?;
    let green = web.addresses(2).await?;
    let task = SocketAddr::new(*green.first().context("a task of green")?, PORT);
    // The task may crash before it has responded.
    let _ = http::post(task, "/admin/faults", "crash_after_s=0").await;

    let rollout = web.end().await?;
    ensure!(rollout.outcome() == RolloutOutcome::RolledBack, "{rollout:#?}");
    ensure!(rollout.trigger() == RollbackCause::Crashed, "{rollout:#?}");
    // Traffic returns in the same moment as the decision, before any task stops.
    let actions = rollout.timeline.iter().map(|moment| moment.action.as_str());
    let after: Vec<&str> = actions.skip_while(|action| *action != "monitoring").collect();
    let way = [
        "monitoring",
        "slot-failed",
        "aborted",
        "settings-kept",
        "rolling-back",
        "shifted",
        "rolled-back",
    ];
    ensure!(after == way, "{after:?}");
    let took = back_ms(&rollout)?;
    web.runs_only(1).await?;
    // Requests to the crashed task are lost, but none may fail from now on.
    stage.load.begin_anew(&web.name)?;
    stage.load.served_by(&web.name, "v1").await?;
    let when = format!("green crashed after the switch, back in {took}ms");
    let seen = stage.load.all_succeeded(&web.name, &when)?;
    ensure!(seen.of("v2") == 0, "green still responds: {seen}");
    Ok(())
}

/// Measures at a client, from the command to the bad version's last response. `test/data/scenarios`
/// asserts the deadline.
// req: B34
async fn rollback_starts_all_old_tasks_at_once(runtime: Runtime) -> anyhow::Result<()> {
    let stage = Stage::set(runtime, 3, &["web"]).await?;
    let [web] = &stage.webs[..] else { unreachable!() };
    web.roll_out(&Change { version: "v2", ..Change::default() }).await?;
    web.runs_only(2).await?;
    let asked = std::time::Instant::now();
    web.roll_back().await?;
    wait::until("all old tasks exist", SOON, async || {
        let old = web
            .tasks()
            .await?
            .values()
            .filter(|task| task.version == 1 && task.desired() == DesiredState::Run)
            .count();
        ensure!(old > 0, "none has been placed");
        Ok(old)
    })
    .await
    .and_then(|old| (old == 3).then_some(()).context("they start one at a time"))?;
    web.end().await?;
    web.runs_only(1).await?;
    let last = stage
        .load
        .all_succeeded("web", "a rollback")?
        .last_of("v2")
        .context("v2 never responded")?;
    warren_test::say(&format!(
        "the last response of v2 came {:?} after the command",
        last.saturating_duration_since(asked)
    ));
    Ok(())
}

/// Checks that all traffic was back in time after the decision to roll back. Returns the cluster
/// time until the rollback finished, when the last new task stopped.
fn back_ms(rollout: &Rollout) -> anyhow::Result<u64> {
    let decided = rollout.timeline.iter().position(|moment| moment.action == "aborted");
    let after = &rollout.timeline[decided.context("no decision to roll back")?..];
    let since = |moment: &Moment| moment.after_ms - after[0].after_ms;
    // Without such an entry, the new version never had traffic.
    let took = after.iter().rfind(|moment| moment.action == "shifted").map_or(0, since);
    ensure!(took < BACK_MS_MAX, "traffic was back after {took}ms: {after:#?}");
    Ok(after.last().map_or(0, since))
}
