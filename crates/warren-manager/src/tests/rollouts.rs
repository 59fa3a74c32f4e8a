//! The metrics of real rollouts.

use super::agent::Attached;
use super::site::{Site, with_node};
use crate::leader::rollout_metrics::{self, Count, counts, set_gauges, since};
use metrics_exporter_prometheus::PrometheusBuilder;
use std::sync::Arc;
use std::time::Duration;
use warren_core::State;
use warren_core::analysis::checks::{Measurement, Measurements, Verdict};
use warren_core::analysis::judge::{Requests, Sides};
use warren_core::command::{Command, Guard};
use warren_core::id::{LogIndex, ServiceId};
use warren_core::objects::service::Actor;
use warren_core::rollout::{Back, Evidence, Outcome, Phase, Transition, Trigger};
use warren_core::spec::{Step, Strategy, UpdateSettings};
use warren_core::time::ClusterTime;
use warren_core::units::Weight;

const LONG: Duration = Duration::from_secs(3_600);

fn percent(percent: u16, hold: Duration) -> Step {
    Step::weight(Weight::from_per_mille(percent * 10).unwrap(), hold)
}

fn quick(update: &mut UpdateSettings, strategy: Strategy) {
    update.strategy = strategy;
    update.monitor = Some(Duration::ZERO);
    update.standby = Duration::ZERO;
    update.scale_down_delay = Duration::ZERO;
}

/// The counter changes since entry `seen`, with durations zeroed.
fn counted(state: &State, seen: LogIndex) -> Vec<Count> {
    let mut all = counts(state, &since(state, seen));
    for count in &mut all {
        match count {
            Count::Deployed { took, .. } => *took = None,
            Count::SwitchSeen(took) => *took = Duration::ZERO,
            Count::Promoted | Count::RolledBack { .. } | Count::Switched => {}
        }
    }
    all
}

/// The gauges in the Prometheus text format.
fn gauges(state: &State) -> String {
    let recorder = PrometheusBuilder::new().build_recorder();
    metrics::with_local_recorder(&recorder, || set_gauges(state));
    recorder.handle().render()
}

/// A rollback by a user.
fn back(service: ServiceId, by: &Actor) -> Command {
    let (back, reason) = (Back::Immediate, "it is slow".to_owned());
    Command::RollbackService { service, rollout: None, to: None, back, by: by.clone(), reason }
}

async fn live(site: &Site, node: &mut Attached, web: ServiceId, phase: Phase) -> Arc<State> {
    let there = site.until("the rollout gets there", |state| {
        let live = state.service(web).and_then(|web| web.rollout.as_ref());
        live.is_some_and(|live| live.phase == phase)
    });
    node.during("the rollout gets there", there).await
}

async fn rest(site: &Site, node: &mut Attached, web: ServiceId) -> Arc<State> {
    let there = site.until("the rollout ends", |state| {
        state.service(web).is_some_and(|web| web.rollout.is_none())
    });
    node.during("the rollout ends", there).await
}

// req: B25 B27 B28 B29 B36 A31 A34
#[tokio::test(start_paused = true)]
async fn a_canary_is_shown_while_it_runs_and_counted_once() {
    let (_home, site, mut node) = with_node("a").await;
    let web = site.create("web", 2).await;
    let state = rest(&site, &mut node, web).await;
    let ended = |strategy, outcome| Count::Deployed { strategy, outcome, took: None };
    assert_eq!(counted(&state, LogIndex(0)), [ended(Strategy::Rolling, Outcome::Completed)]);
    assert!(
        gauges(&state)
            .contains("warren_canary_traffic_weight{service=\"web\",version=\"v1\"} 100\n")
    );

    let seen = state.applied();
    site.update(web, "web:v2", |update| {
        quick(update, Strategy::Canary);
        update.steps = vec![percent(10, Duration::ZERO), percent(25, LONG)];
    })
    .await;
    let held = site.until("it holds at 25%", |state| {
        let live = state.service(web).and_then(|web| web.rollout.as_ref());
        live.is_some_and(|live| live.phase == Phase::Holding && live.step == 1)
    });
    let state = node.during("it holds at 25%", held).await;
    let text = gauges(&state);
    for series in [
        "# TYPE warren_canary_traffic_weight gauge\n",
        "warren_canary_traffic_weight{service=\"web\",version=\"v1\"} 75\n",
        "warren_canary_traffic_weight{service=\"web\",version=\"v2\"} 25\n",
        "warren_rollout_incoming{service=\"web\",version=\"v2\"} 1\n",
        "warren_canary_progress{service=\"web\"} 25\n",
        "warren_rollout_phase{service=\"web\",phase=\"holding\"} 1\n",
    ] {
        assert!(text.contains(series), "{series} is not in {text}");
    }
    assert_eq!(counted(&state, seen), [Count::Promoted, Count::Promoted]);

    let seen = state.applied();
    let by = Actor::named("mira".to_owned());
    site.apply(back(web, &by)).await.unwrap();
    let state = rest(&site, &mut node, web).await;
    let (strategy, trigger) = (Strategy::Canary, Trigger::Manual);
    let went = Count::RolledBack { strategy, trigger };
    assert_eq!(counted(&state, seen), [went, ended(strategy, Outcome::RolledBack)]);
    let text = gauges(&state);
    assert!(!text.contains("warren_rollout_phase") && !text.contains("v2"), "{text}");

    site.apply(Command::DeleteService { service: web, by }).await.unwrap();
    let gone = site.until("it is gone", |state| state.services().len() == 0);
    let state = node.during("it is gone", gone).await;
    assert_eq!(gauges(&state), "", "series of a deleted service stay");
    site.stop().await;
}

// req: B11 B30
#[tokio::test(start_paused = true)]
async fn the_errors_of_each_version_are_shown_during_a_rollout() {
    let (_home, site, mut node) = with_node("a").await;
    let web = site.create("web", 1).await;
    rest(&site, &mut node, web).await;
    site.update(web, "web:v2", |update| {
        quick(update, Strategy::Canary);
        update.steps = vec![percent(10, LONG)];
        update.analysis.metrics.fail_if("memory > 90%".parse().unwrap()).unwrap();
    })
    .await;
    let holds = site.until("it holds", |state| {
        let live = state.service(web).and_then(|web| web.rollout.as_ref());
        live.is_some_and(|live| live.phase == Phase::Holding && live.eligible_since.is_some())
    });
    let state = node.during("it holds", holds).await;
    let live = state.service(web).unwrap().rollout.clone().unwrap();
    let failed = |bad, all| Requests { all, bad: [bad, 0, 0] };
    let requests = Sides { new: failed(5, 20), stable: failed(1, 200) };
    let evidence = Evidence { at: ClusterTime::START, requests, ..Evidence::default() };
    let guard = Guard::new(live.seq, ClusterTime::START);
    let to = Transition::Learn(Box::new(evidence));
    site.apply(Command::MoveRollout { service: web, rollout: live.id, guard, to }).await.unwrap();
    let knows = |state: &State| {
        let live = state.service(web).and_then(|web| web.rollout.as_ref());
        live.is_some_and(|live| live.evidence.is_some())
    };
    let state = site.until("the evidence is stored", knows).await;
    let live = state.service(web).unwrap().rollout.clone().unwrap();
    let (verdict, text) = (Verdict::Fail, "95.00%, above 90%".to_owned());
    let found = Measurement { verdict, text, canary: Some(0.95), stable: Some(0.5) };
    let found = Measurements { at: ClusterTime::START, found: [(0, found)].into() };
    let guard = Guard::new(live.seq, ClusterTime::START);
    let to = Transition::Measure(Box::new(found));
    site.apply(Command::MoveRollout { service: web, rollout: live.id, guard, to }).await.unwrap();
    let knows = |state: &State| {
        state.services().any(|one| {
            one.rollout.as_ref().is_some_and(|now| now.id == live.id && now.tallies().is_some())
        })
    };
    let text = gauges(&*site.until("the measurement is stored", knows).await);
    for series in [
        "warren_canary_error_rate{service=\"web\",version=\"v1\"} 0.5\n",
        "warren_canary_error_rate{service=\"web\",version=\"v2\"} 25\n",
        "warren_canary_metric{service=\"web\",metric=\"memory\",version=\"v1\"} 0.5\n",
        "warren_canary_metric{service=\"web\",metric=\"memory\",version=\"v2\"} 0.95\n",
    ] {
        assert!(text.contains(series), "{series} is not in {text}");
    }
    site.stop().await;
}

// req: A35 A36 A37
#[tokio::test(start_paused = true)]
async fn a_switch_is_counted_and_timed() {
    let (_home, site, mut node) = with_node("a").await;
    let web = site.create("web", 1).await;
    let seen = rest(&site, &mut node, web).await.applied();
    site.update(web, "web:v2", |update| {
        quick(update, Strategy::BlueGreen);
        update.monitor = Some(LONG);
    })
    .await;
    let state = live(&site, &mut node, web, Phase::Monitoring).await;
    let times = counts(&state, &since(&state, seen));
    let [Count::Switched, Count::SwitchSeen(took)] = times[..] else { panic!("{times:?}") };
    assert!(took < Duration::from_secs(30), "{took:?}");
    let seen = state.applied();
    site.apply(back(web, &Actor::named("mira".to_owned()))).await.unwrap();
    let state = rest(&site, &mut node, web).await;
    let (strategy, trigger, outcome) = (Strategy::BlueGreen, Trigger::Manual, Outcome::RolledBack);
    let ended = Count::Deployed { strategy, outcome, took: None };
    assert_eq!(counted(&state, seen), [Count::RolledBack { strategy, trigger }, ended]);
    site.stop().await;
}

#[test]
fn metric_names_used_by_dashboards_exist() {
    for name in [
        "warren_deployments_total",
        "warren_deployment_duration_seconds",
        "warren_canary_promotion_steps_total",
        "warren_rollbacks_total",
        "warren_deployments_rolled_back_total",
        "warren_canary_traffic_weight",
        "warren_canary_progress",
        "warren_canary_analysis_total",
        "warren_canary_analysis_failed",
        "warren_canary_error_rate",
        "warren_canary_metric",
        "warren_canary_measurements_total",
        "warren_canary_rollback_total",
        "warren_bluegreen_switch_total",
        "warren_bluegreen_switch_duration_seconds",
        "warren_bluegreen_rollback_total",
        "warren_rollout_phase",
    ] {
        assert!(rollout_metrics::ALL.iter().any(|metric| metric.name == name), "{name}");
    }
}
