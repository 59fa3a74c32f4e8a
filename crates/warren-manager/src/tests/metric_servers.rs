//! Metrics from external servers.

use super::site::with_node;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::sleep;
use warren_core::State;
use warren_core::command::{Command, RolloutAction};
use warren_core::objects::secret::NewVersion;
use warren_core::objects::service::Actor;
use warren_core::rollout::{Pause, Trigger};
use warren_core::spec::{
    Bound, FileKind, FileName, FileVersion, METRIC_SPAN_MIN, Measuring, MetricCheck, MetricName,
    Step, Strategy,
};
use warren_core::units::Weight;
use warren_outbound::hook::fake::ScriptedResponse;
use warren_wire::pki::{SealKey, SealKeys};
use zeroize::Zeroizing;

#[tokio::test(start_paused = true)]
async fn webhook_metric_fails_a_version() {
    let (home, site, mut node) = with_node("a").await;
    let scores = ScriptedResponse::Status(200, r#"{"v1":0.99,"v2":0.5}"#.to_owned());
    home.metric_servers.script.respond("/scores", [scores]);
    let secrets = &site.handle.secrets;
    secrets.unlock(SealKeys::new(SealKey::generate().unwrap()), Zeroizing::default());
    let (kind, name, by) = (FileKind::Secret, FileName::parse("key").unwrap(), Actor::named("ann"));
    let body = secrets.seal_file(kind, &name, FileVersion(1), b"Bearer canary\n").unwrap();
    let file = NewVersion { kind, name: name.clone(), body, bytes: 14, by };
    site.apply(Command::CreateFile { file, labels: BTreeMap::new() }).await.unwrap();
    let web = site.create("web", 1).await;
    let up = site.until("it is accepted", |state| state.service(web).unwrap().past.len() == 1);
    node.during("it is accepted", up).await;

    site.update(web, "web:v2", |update| {
        update.strategy = Strategy::Canary;
        let half = Weight::from_per_mille(500).unwrap();
        update.steps = vec![Step::weight(half, Duration::from_secs(3_600))];
        let source = "webhook=http://checks.example/scores".parse().unwrap();
        let metric = MetricName::parse("score").unwrap();
        let mut check = MetricCheck::new(metric, source, "/{{version}}".to_owned());
        check.secret = Some(name);
        check.limits.critical.insert(Bound::Min, "0.95".parse().unwrap());
        let (interval, window, failures) = (METRIC_SPAN_MIN, METRIC_SPAN_MIN, 1);
        let defaults = Measuring { interval, window, failures, ..Measuring::default() };
        update.analysis.metrics.defaults = defaults;
        update.analysis.metrics.checks = vec![check];
    })
    .await;
    let back = site.until("it rolls back", |state| {
        let live = state.service(web).and_then(|web| web.rollout.as_ref());
        live.is_some_and(|live| live.abort.is_some())
    });
    let state = node.during("it rolls back", back).await;
    let live = state.service(web).unwrap().rollout.clone().unwrap();
    let abort = live.abort.as_ref().unwrap();
    assert_eq!(abort.trigger, Trigger::Analysis);
    assert!(abort.reason.starts_with("score was 0.5"), "{}", abort.reason);
    let heard = home.metric_servers.script.heard().borrow().clone();
    let key = ("authorization", "Bearer canary".to_owned());
    assert!(heard.iter().all(|(_, message)| message.headers.contains(&key)), "{heard:?}");
    site.stop().await;
}

#[tokio::test(start_paused = true)]
async fn source_that_has_failed_is_measured_again() {
    let (home, site, mut node) = with_node("a").await;
    let script = &home.metric_servers.script;
    script.respond("/scores", [ScriptedResponse::Status(500, String::new())]);
    let web = site.create("web", 1).await;
    let up = site.until("it is accepted", |state| state.service(web).unwrap().past.len() == 1);
    node.during("it is accepted", up).await;

    site.update(web, "web:v2", |update| {
        update.strategy = Strategy::Canary;
        let half = Weight::from_per_mille(500).unwrap();
        update.steps = vec![Step { analyze: true.into(), ..Step::weight(half, METRIC_SPAN_MIN) }];
        let source = "webhook=http://checks.example/scores".parse().unwrap();
        let mut check =
            MetricCheck::new(MetricName::parse("score").unwrap(), source, "/score".to_owned());
        check.limits.critical.insert(Bound::Min, "0.95".parse().unwrap());
        let (interval, window) = (METRIC_SPAN_MIN, METRIC_SPAN_MIN);
        update.analysis.metrics.defaults = Measuring { interval, window, ..Measuring::default() };
        update.analysis.metrics.checks = vec![check];
    })
    .await;
    let is_paused = |state: &State| {
        let rollout = state.service(web).unwrap().rollout.as_ref();
        rollout.is_some_and(|rollout| rollout.pauses.contains_key(&Pause::Provider))
    };
    node.during("it measures", sleep(METRIC_SPAN_MIN * 5)).await;
    node.during("it pauses", site.until("it pauses", is_paused)).await;

    // Resuming waives nothing, so it pauses again in the same step.
    let steer = RolloutAction::Resume { reason: String::new() };
    let resume =
        Command::SteerRollout { service: web, rollout: None, steer, by: Actor::named("ann") };
    site.apply(resume).await.unwrap();
    node.during("it measures again", sleep(METRIC_SPAN_MIN * 5)).await;
    let state = node.during("it pauses again", site.until("it pauses again", is_paused)).await;
    assert_eq!(state.service(web).unwrap().rollout.as_ref().unwrap().step, 0);

    script.respond("/scores", [ScriptedResponse::Status(200, r#"{"score":0.99}"#.to_owned())]);
    let next_step = site.until("it goes on by itself", |state| {
        let rollout = state.service(web).unwrap().latest_rollout().unwrap();
        rollout.step == 1 && rollout.abort.is_none()
    });
    node.during("it goes on by itself", next_step).await;
    site.stop().await;
}
