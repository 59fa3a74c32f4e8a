//! Metrics and log lines about rollouts. While this manager leads, it counts and logs each event
//! once. Gauges are computed from the state when somebody requests them.

use crate::metrics::warren_hooks_total;
use std::sync::Arc;
use std::time::Duration;
use strum::IntoEnumIterator as _;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use warren_core::State;
use warren_core::analysis::checks::Verdict;
use warren_core::analysis::judge::Requests;
use warren_core::id::{LogIndex, RolloutId, ServiceId};
use warren_core::objects::event::{Event, EventKind};
use warren_core::objects::service::Service;
use warren_core::observed::Observed;
use warren_core::rollout::{Kind, Outcome, Phase, Rollout, RolloutEvent, TimelineEntry, Trigger};
use warren_core::spec::{HookPoint, Mode, Strategy};
use warren_core::units::Weight;

warren_core::metrics! {
    /// Rollouts that ended, by strategy and status (success, failed, superseded, cancelled). A
    /// rollout that was rolled back has failed.
    counter warren_deployments_total(strategy, status);
    /// Seconds from the start of a rollout until it was accepted, or until it ended without that,
    /// by strategy.
    histogram warren_deployment_duration_seconds(strategy);
    /// Rollbacks that started, by reason (start_failed, crashed, out_of_memory, closed_port,
    /// health_check, deadline, pre_start, smoke_test, hook, error_rate, latency, analysis, manual,
    /// reverted).
    counter warren_rollbacks_total(reason);
    /// Rollbacks that started, for any reason.
    counter warren_deployments_rolled_back_total();
    /// 1 for the current phase of each rollout, by service and phase.
    gauge warren_rollout_phase(service, phase);
    /// 1 for the version that is being rolled out, by service and version.
    gauge warren_rollout_incoming(service, version);
    /// The evidence that a new version is worse than the stable one, by service. From 200 on, the
    /// rollout fails.
    gauge warren_rollout_evidence(service);
    /// 1 while a rollout has stopped instead of rolling back, because that could harm its data, by
    /// service.
    gauge warren_rollout_held_for_data(service);
    /// 1 if the latest release of a service has gone wrong during its probation and still runs, by
    /// service and version. It stays until the next rollout.
    gauge warren_release_degraded(service, version);
    /// Analyses of new versions: one every 2 seconds while a version gets requests, and one for
    /// each measurement.
    counter warren_canary_analysis_total();
    /// Analyses that found a new version worse than the stable one, or beyond a threshold.
    counter warren_canary_analysis_failed();
    /// The share of failed requests of each version in percent, by service and version, since the
    /// new version got its first request.
    gauge warren_canary_error_rate(service, version);
    /// The last measurement of each metric in the current step of a rollout, by service, metric and
    /// version. Shares are from 0 to 1, and times in seconds.
    gauge warren_canary_metric(service, metric, version);
    /// Measurements of metrics, by result (pass, warn, fail, no_data, error).
    counter warren_canary_measurements_total(result);
    /// Steps that canary rollouts started, including the last one.
    counter warren_canary_promotion_steps_total();
    /// The traffic share of each version in percent, by service and version. Without a rollout, it
    /// is 100.
    gauge warren_canary_traffic_weight(service, version);
    /// The progress of each canary rollout in percent, by service.
    gauge warren_canary_progress(service);
    /// Rollbacks of canary rollouts.
    counter warren_canary_rollback_total();
    /// Times that a blue-green rollout switched all traffic to the new version.
    counter warren_bluegreen_switch_total();
    /// Seconds from the traffic switch of a blue-green rollout until every DNS server answered with
    /// the new version.
    histogram warren_bluegreen_switch_duration_seconds();
    /// Rollbacks of blue-green rollouts.
    counter warren_bluegreen_rollback_total();
}

/// Counts and logs the events of rollouts while this manager leads. At most one leader counts an
/// event. Events during a change of the leader may not be counted at all.
pub(crate) struct RolloutCounter {
    states: watch::Receiver<Arc<State>>,
    seen: LogIndex,
}

impl RolloutCounter {
    pub(crate) fn new(states: watch::Receiver<Arc<State>>) -> Self {
        let newest = states.borrow().events().next_back().map(|event| event.index);
        Self { states, seen: newest.unwrap_or_default() }
    }

    /// Runs until `stop`.
    pub(crate) async fn run(mut self, stop: CancellationToken) {
        register();
        loop {
            let state = Arc::clone(&self.states.borrow_and_update());
            self.count_new_events(&state);
            tokio::select! {
                biased;
                () = stop.cancelled() => return,
                changed = self.states.changed() => if changed.is_err() { return },
            }
        }
    }

    fn count_new_events(&mut self, state: &State) {
        if state.events_compacted() > self.seen {
            tracing::warn!(
                "events came faster than they were counted, some are missing in metrics"
            );
        }

        let events = since(state, self.seen);
        let Some(newest) = events.last() else { return };
        self.seen = newest.index;

        for count in counts(state, &events) {
            count.record();
        }
        for event in &events {
            log(state, event);
        }
    }
}

/// Initializes the counters and histograms to 0, so that Prometheus sees their first increment.
fn register() {
    for strategy in Strategy::iter() {
        for outcome in [Outcome::Completed, Outcome::Failed] {
            warren_deployments_total(strategy.to_string(), status(outcome)).increment(0);
        }
        // Creating the handle registers a histogram. Recording a 0 would count as a sample.
        drop(warren_deployment_duration_seconds(strategy.to_string()));
    }

    for trigger in Trigger::iter() {
        warren_rollbacks_total(trigger.to_string()).increment(0);
    }
    warren_deployments_rolled_back_total().increment(0);

    warren_canary_analysis_total().increment(0);
    warren_canary_analysis_failed().increment(0);
    for verdict in Verdict::iter() {
        warren_canary_measurements_total(verdict.to_string()).increment(0);
    }
    warren_canary_promotion_steps_total().increment(0);
    warren_canary_rollback_total().increment(0);

    warren_bluegreen_switch_total().increment(0);
    drop(warren_bluegreen_switch_duration_seconds());
    warren_bluegreen_rollback_total().increment(0);

    for point in HookPoint::iter() {
        for outcome in ["delivered", "failed"] {
            warren_hooks_total(point.to_string(), outcome).increment(0);
        }
    }
}

/// Counts the analyses and the measurements that the leader has just made.
pub(crate) fn analysed(observed: &Observed) {
    let judgements = observed.judgements.values();
    for judgement in judgements.filter(|judgement| judgement.evidence.requests.new.all > 0) {
        warren_canary_analysis_total().increment(1);
        warren_canary_analysis_failed().increment(judgement.finding.is_some().into());
    }
    let measured = observed.measurements.values().flat_map(|measured| measured.found.values());
    for measurement in measured {
        warren_canary_measurements_total(measurement.verdict.to_string()).increment(1);
        warren_canary_analysis_total().increment(1);
        warren_canary_analysis_failed().increment((measurement.verdict == Verdict::Fail).into());
    }
}

/// The events after the log entry `seen`, oldest first.
pub(crate) fn since(state: &State, seen: LogIndex) -> Vec<Arc<Event>> {
    let newer = state.events().rev().take_while(|event| event.index > seen);
    let mut events: Vec<Arc<Event>> = newer.cloned().collect();
    events.reverse();
    events
}

/// A change of the counters.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Count {
    /// A rollout ended. `took` is the time until it was accepted, or until it ended without that.
    Deployed { strategy: Strategy, outcome: Outcome, took: Option<Duration> },
    /// A canary started its next step.
    Promoted,
    /// A rollback started.
    RolledBack { strategy: Strategy, trigger: Trigger },
    /// A blue-green rollout switched all traffic to the new revision.
    Switched,
    /// Every DNS server was serving the new revision this long after the switch.
    SwitchSeen(Duration),
}

impl Count {
    fn record(self) {
        match self {
            Self::Deployed { strategy, outcome, took } => {
                warren_deployments_total(strategy.to_string(), status(outcome)).increment(1);
                if let Some(took) = took {
                    warren_deployment_duration_seconds(strategy.to_string()).record(took);
                }
            }
            Self::Promoted => warren_canary_promotion_steps_total().increment(1),
            Self::RolledBack { strategy, trigger } => {
                warren_rollbacks_total(trigger.to_string()).increment(1);
                warren_deployments_rolled_back_total().increment(1);
                match strategy {
                    Strategy::Canary => warren_canary_rollback_total().increment(1),
                    Strategy::BlueGreen => warren_bluegreen_rollback_total().increment(1),
                    Strategy::Rolling | Strategy::Recreate => {}
                }
            }
            Self::Switched => warren_bluegreen_switch_total().increment(1),
            Self::SwitchSeen(took) => warren_bluegreen_switch_duration_seconds().record(took),
        }
    }
}

fn status(outcome: Outcome) -> &'static str {
    match outcome {
        Outcome::Completed => "success",
        Outcome::RolledBack | Outcome::Failed => "failed",
        Outcome::Superseded => "superseded",
        Outcome::Cancelled => "cancelled",
    }
}

/// The counter changes for `events`, which must cover whole log entries.
pub(crate) fn counts(state: &State, events: &[Arc<Event>]) -> Vec<Count> {
    let mut counts = Vec::new();
    // Count an abort only if `RollingBack` follows, which comes from the same log entry. If it
    // doesn't, the rollout hadn't changed anything yet.
    let mut aborted: Option<(RolloutId, Trigger)> = None;
    for event in events {
        let EventKind::Rollout { id, service, strategy, what, .. } = &event.kind else { continue };
        let id = *id;
        let strategy = *strategy;
        let rollout = rollout(state, *service, id);

        match what {
            RolloutEvent::Started => {
                if rollout.is_some_and(|rollout| rollout.kind == Kind::Rollback) {
                    counts.push(Count::RolledBack { strategy, trigger: Trigger::Manual });
                }
            }
            RolloutEvent::Aborted { trigger, .. } => aborted = Some((id, *trigger)),
            RolloutEvent::Entered { phase: Phase::RollingBack, .. } => {
                if let Some((aborted_id, trigger)) = aborted.take()
                    && aborted_id == id
                {
                    counts.push(Count::RolledBack { strategy, trigger });
                }
            }
            RolloutEvent::Entered { phase: Phase::Scaling | Phase::Promoting, step }
                if strategy == Strategy::Canary && *step > 0 =>
            {
                counts.push(Count::Promoted);
            }
            RolloutEvent::Entered { phase: Phase::Monitoring, .. }
                if strategy == Strategy::BlueGreen =>
            {
                if let Some(switch) = rollout.and_then(|rollout| switched(rollout, event)) {
                    counts.push(Count::SwitchSeen(event.at.since(switch.at)));
                }
            }
            RolloutEvent::Shifted { weight: Weight::FULL, .. }
                if strategy == Strategy::BlueGreen =>
            {
                counts.push(Count::Switched);
            }
            RolloutEvent::Ended { outcome, .. } => {
                let took = rollout.map(duration);
                counts.push(Count::Deployed { strategy, outcome: *outcome, took });
            }
            RolloutEvent::Entered { .. }
            | RolloutEvent::Shifted { .. }
            | RolloutEvent::SlotFailed { .. }
            | RolloutEvent::Paused { .. }
            | RolloutEvent::Resumed { .. }
            | RolloutEvent::Promoted { .. }
            | RolloutEvent::Approved { .. }
            | RolloutEvent::HooksCalled { .. }
            | RolloutEvent::HookFailed { .. }
            | RolloutEvent::Accepted
            | RolloutEvent::Retried { .. }
            | RolloutEvent::Waived { .. }
            | RolloutEvent::Unqueued { .. }
            | RolloutEvent::StoodIn
            | RolloutEvent::Disturbed { .. }
            | RolloutEvent::SettingsKept { .. }
            | RolloutEvent::Analysed { .. }
            | RolloutEvent::Alerted { .. } => {}
        }
    }
    counts
}

/// A running rollout, or an ended one that is still stored. `None` if its service is gone.
fn rollout(state: &State, service: ServiceId, id: RolloutId) -> Option<&Rollout> {
    let service = state.service(service)?;
    let all = service.rollout.iter().chain(&service.past);
    all.map(Arc::as_ref).find(|rollout| rollout.id == id)
}

/// The last switch of all traffic before `event`.
fn switched<'a>(rollout: &'a Rollout, event: &Event) -> Option<&'a TimelineEntry> {
    let full =
        |what: &RolloutEvent| matches!(what, RolloutEvent::Shifted { weight: Weight::FULL, .. });
    let mut moments = rollout.timeline.iter().rev();
    moments.find(|moment| moment.at <= event.at && full(&moment.what))
}

/// The time from the start of a rollout until it was accepted, or until it ended without that.
fn duration(rollout: &Rollout) -> Duration {
    let accepted = |moment: &&TimelineEntry| matches!(moment.what, RolloutEvent::Accepted);
    let accepted = rollout.timeline.iter().rev().find(accepted).map(|moment| moment.at);
    let ended = rollout.end.as_ref().map(|end| end.at);
    accepted.or(ended).unwrap_or(rollout.started).since(rollout.started)
}

/// Logs one line for an event of a rollout, always with the same fields.
fn log(state: &State, event: &Event) {
    let EventKind::Rollout { id, service, name, from, to, strategy, by, what } = &event.kind else {
        return;
    };

    let rollout = rollout(state, *service, *id);
    let (phase, step) = if let RolloutEvent::Entered { phase, step } = what {
        (Some(*phase), *step)
    } else {
        let stepped_rollout = rollout.filter(|rollout| !rollout.steps.is_empty());
        (
            rollout.map(|rollout| rollout.phase),
            stepped_rollout.map_or(0, |rollout| rollout.step + 1),
        )
    };
    let weight = if let RolloutEvent::Shifted { weight, .. } = what {
        Some(*weight)
    } else {
        rollout.map(|rollout| rollout.weight)
    };

    tracing::info!(
        event = what.code(),
        service = %name,
        rollout = %id,
        version = %to,
        %strategy,
        phase = phase.map(|phase| phase.to_string()),
        step,
        weight = weight.map(|weight| weight.to_string()),
        %by,
        text = what.text(*from, *to),
        "rollout changed"
    );
}

/// Sets all rollout gauges in the current recorder. Each service has at most a phase, a progress
/// value, three versions and a few metrics, so cardinality is bounded by the number of services.
pub(crate) fn set_gauges(state: &State) {
    for service in state.services() {
        let name = || service.spec.name.to_string();
        for (version, weight) in shares(service) {
            let percent = f64::from(weight.per_mille()) / 10.0;
            warren_canary_traffic_weight(name(), version).set(percent);
        }
        if let Some(latest) = service.latest_rollout()
            && latest.alert.is_some()
            && latest.to == service.current
        {
            warren_release_degraded(name(), latest.to.to_string()).set(1.0);
        }

        let Some(rollout) = &service.rollout else { continue };
        warren_rollout_phase(name(), rollout.phase.to_string()).set(1.0);
        if service.active_rollout().is_none() {
            continue;
        }

        warren_rollout_incoming(name(), rollout.to.to_string()).set(1.0);
        warren_rollout_held_for_data(name()).set(f64::from(rollout.is_held_for_data()));
        if let Some(evidence) = &rollout.evidence {
            warren_rollout_evidence(name()).set(evidence.amount());
            let requests = &evidence.requests;
            let versions = [(Some(rollout.to), requests.new), (rollout.from, requests.stable)];
            for (version, Requests { all, bad: [errors, ..] }) in versions {
                if let Some(version) = version
                    && all > 0
                {
                    let percent = 100.0 * errors as f64 / all as f64;
                    warren_canary_error_rate(name(), version.to_string()).set(percent);
                }
            }
        }
        set_metrics(service, rollout);

        if rollout.strategy == Strategy::Canary {
            let task_count = match service.spec.mode {
                Mode::Replicated { replicas } => replicas,
                Mode::Job => 0,
                Mode::Global => {
                    u32::try_from(state.tasks_of(service.id).count()).unwrap_or(u32::MAX)
                }
            };
            warren_canary_progress(name()).set(rollout.progress(task_count));
        }
    }
}

/// Sets the last measurements of a rollout.
fn set_metrics(service: &Service, live: &Rollout) {
    let tallies = live.tallies().map(|tallies| &tallies.metrics[..]).unwrap_or_default();
    let rules = live.rules();
    // Triggers come last. If one has the same metric with another window, the metric itself is
    // shown.
    for (rule, tally) in rules.iter().zip(tallies).rev() {
        let Some(last) = &tally.last else { continue };
        for (version, value) in [(Some(live.to), last.canary), (live.from, last.stable)] {
            if let Some(version) = version
                && let Some(value) = value
            {
                let service = service.spec.name.to_string();
                let metric = rule.check.name.to_string();
                warren_canary_metric(service, metric, version.to_string()).set(value);
            }
        }
    }
}

/// Each version's traffic weight. Empty during a rollout that weights all tasks equally.
fn shares(service: &Service) -> Vec<(String, Weight)> {
    let split = &service.split.weights;
    if split.is_empty() {
        return match service.stable {
            Some(stable) if service.active_rollout().is_none() => {
                vec![(stable.to_string(), Weight::FULL)]
            }
            Some(_) | None => Vec::new(),
        };
    }
    split.iter().map(|(version, weight)| (version.to_string(), *weight)).collect()
}
