//! What the metrics of a rollout decide: whether the new revision has failed, and whether the gate
//! of a step opens.

use super::{
    Back, Kind, Objection, Pause, Phase, Rollout, RolloutWait, Skip, Transition, Trigger, Waiver,
};
use crate::analysis::checks::{GOOD_MIN, MetricResult, Rule, Tallies, Tally, Verdict, rules};
use crate::spec::{
    FailureAction, MetricSource, RequestMetric, ServiceSpec, Step, StepAnalysis, TriggerAction,
    profile,
};
use crate::time::ClusterTime;
use crate::units::{Weight, span};
use std::time::Duration;

/// The maximum duration of a step if its gate waits for missing data, as a multiple of its hold.
const DATA_WAIT_FACTOR: u32 = 3;

/// The metrics of a rollout, with their results in the current step.
#[derive(Clone, Debug, Default)]
pub struct MetricFacts {
    /// The metrics and triggers that can be measured, each with its measurements so far.
    results: Vec<MeasuredRule>,
    /// Whether the new revision only gets the requests that match a rule.
    is_matched_only: bool,
}

#[derive(Clone, Debug)]
struct MeasuredRule {
    rule: Rule,
    tally: Tally,
}

/// Why the metrics fail a rollout.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MetricFinding {
    /// The kind of failure.
    pub trigger: Trigger,
    /// The reason, with its numbers.
    pub reason: String,
    /// How fast the traffic returns.
    pub action: TriggerAction,
    /// What a user would waive by resuming. Absent if that would only measure again.
    pub waiver: Option<Waiver>,
}

/// Why metrics keep the gate of a step closed.
pub(super) enum Closed {
    /// Some haven't passed yet.
    Wait(RolloutWait),
    /// There will be no result, so the rollout pauses or rolls back.
    Act(Transition),
}

impl Rollout {
    /// The metrics and triggers of the rollout, with the thresholds of its current step.
    #[must_use]
    pub fn rules(&self) -> Vec<Rule> {
        let analyze = self.current_step().map(|step| &step.analyze);
        rules(&self.settings.analysis.metrics, analyze.unwrap_or(&StepAnalysis::Off))
    }

    /// Whether the current step waits for the thresholds that the user has set, because no step
    /// asks for an analysis and a short rollout would otherwise end before their first result.
    /// That's the last step in which both revisions have traffic, or else the very last.
    fn checks_own_limits(&self) -> bool {
        let is_split = |step: &Step| {
            step.weight.is_some_and(|weight| weight > Weight::ZERO && weight < Weight::FULL)
        };
        let is_here = match self.steps.iter().rposition(is_split) {
            Some(step) => step == self.step as usize,
            None => self.is_last_step(),
        };
        is_here
            && self.kind == Kind::Update
            && self.from.is_some()
            && !self.steps.iter().any(|step| step.analyze.is_on())
    }

    /// Whether the user has set a threshold or a trigger. Those get their time even without
    /// requests.
    pub(crate) fn has_user_thresholds(&self) -> bool {
        self.heeds_analysis() && self.rules().iter().any(|rule| self.is_own_limit(rule))
    }

    /// Whether a metric can fail the rollout by a threshold that doesn't come from its profile.
    fn is_own_limit(&self, rule: &Rule) -> bool {
        let of_profile = self.settings.profile.map(|name| profile(name).analysis.metrics.checks);
        !rule.check.limits.critical.is_empty()
            && !of_profile.unwrap_or_default().contains(&rule.check)
    }
}

impl MetricFacts {
    /// The metrics of `rollout`, without the waived ones. `tallies` are its measurements in the
    /// current step.
    pub(crate) fn of(rollout: &Rollout, spec: &ServiceSpec, tallies: Option<&Tallies>) -> Self {
        let known = tallies.map(|tallies| &tallies.metrics[..]).unwrap_or_default();
        let mut results = Vec::new();
        for (index, rule) in rollout.rules().into_iter().enumerate() {
            if rule.is_measured(spec) && !rollout.has_waived(&Waiver::Metric(rule.title())) {
                let tally = known.get(index).cloned().unwrap_or_default();
                results.push(MeasuredRule { rule, tally });
            }
        }
        Self { results, is_matched_only: rollout.is_matched_only(&spec.update) }
    }

    /// What fails the rollout. If there are several reasons, the one that returns the traffic
    /// faster.
    pub(crate) fn finding(&self, rollout: &Rollout) -> Option<MetricFinding> {
        let failed = self.failed().filter(|metric| !self.is_of_matched(&metric.rule));
        let failed = failed.map(|MeasuredRule { rule, tally }| MetricFinding {
            waiver: Some(Waiver::Metric(rule.title())),
            trigger: trigger(rule),
            reason: reason(rule, tally),
            action: rule.trigger.unwrap_or_default(),
        });
        let is_slow = |finding: &MetricFinding| finding.action == TriggerAction::Gradual;
        failed.min_by_key(is_slow).or_else(|| self.source_failure(rollout))
    }

    /// The first metric that has failed on matching requests alone.
    pub(crate) fn objection(&self) -> Option<Objection> {
        let MeasuredRule { rule, tally } =
            self.failed().find(|metric| self.is_of_matched(&metric.rule))?;
        Some(Objection { reason: reason(rule, tally), waiver: Waiver::Metric(rule.title()) })
    }

    fn failed(&self) -> impl Iterator<Item = &MeasuredRule> {
        self.results.iter().filter(|MeasuredRule { rule, tally }| {
            tally.result(rule.measuring.failures) == Some(MetricResult::Failed)
        })
    }

    fn is_of_matched(&self, rule: &Rule) -> bool {
        self.is_matched_only && rule.check.source == MetricSource::Proxy
    }

    /// Fails the rollout if the source of a gating metric has been failing for too long. Metrics
    /// that the rollout may continue without don't count.
    fn source_failure(&self, rollout: &Rollout) -> Option<MetricFinding> {
        let step_analyses = rollout.current_step().is_some_and(|step| step.analyze.is_on());
        if !step_analyses || rollout.skip != Skip::None || rollout.phase.is_back() {
            return None;
        }
        // The gate pauses it anyway, and that pause ends by itself once the source is back.
        if rollout.settings.failure_action == FailureAction::Pause {
            return None;
        }

        let MeasuredRule { rule, tally } = self.gated().find(|MeasuredRule { rule, tally }| {
            let is_needed = rule.measuring.on_error != FailureAction::Continue;
            is_needed && tally.blind_for() >= rule.measuring.blind_limit
        })?;

        let name = &rule.check.name;
        let why = last_text(tally);
        let limit = span(rule.measuring.blind_limit);
        Some(MetricFinding {
            trigger: Trigger::Analysis,
            reason: format!("{name} could not be measured for {limit}: {why}"),
            action: TriggerAction::Immediate,
            waiver: None,
        })
    }

    /// What the timeline says about metrics without a result if the current step ends now. Nothing
    /// if a user skips it.
    pub(crate) fn missing(&self, rollout: &Rollout) -> Vec<String> {
        if rollout.skip != Skip::None {
            return Vec::new();
        }

        let mut notes = Vec::new();
        for MeasuredRule { rule, tally } in self.measurable(rollout) {
            let is_missing = match tally.result(rule.measuring.failures) {
                Some(MetricResult::Inconclusive | MetricResult::Errored) => true,
                // A short step may end before there are enough measurements.
                None => tally.good == 0 && why_no_value(tally).is_some(),
                Some(MetricResult::Passed | MetricResult::Failed) => false,
            };
            if is_missing {
                let why = why_no_value(tally).unwrap_or("too few measurements had a result");
                notes.push(format!("continued without {}: {why}", rule.check.name));
            }
        }
        notes
    }

    /// The metrics for which a gate waits. Triggers are not among them.
    fn gated(&self) -> impl Iterator<Item = &MeasuredRule> {
        self.results.iter().filter(|metric| metric.rule.trigger.is_none())
    }

    /// The metrics of a gate that can have a value. At a traffic weight of 0, there are no requests
    /// to measure.
    fn measurable(&self, rollout: &Rollout) -> impl Iterator<Item = &MeasuredRule> {
        let has_requests = rollout.weight > Weight::ZERO;
        self.gated()
            .filter(move |metric| has_requests || metric.rule.check.source != MetricSource::Proxy)
    }
}

/// Whether `metrics` keep the gate of the current step closed. `None` if it may open.
pub(super) fn closed(rollout: &Rollout, metrics: &MetricFacts, now: ClusterTime) -> Option<Closed> {
    let step_analyses = rollout.current_step().is_some_and(|step| step.analyze.is_on());
    let is_gated = step_analyses || rollout.checks_own_limits();
    if !is_gated || !rollout.heeds_analysis() || rollout.skip != Skip::None {
        return None;
    }

    let mut open = Vec::new();
    for MeasuredRule { rule, tally } in metrics.measurable(rollout) {
        if !step_analyses && !rollout.is_own_limit(rule) {
            continue;
        }

        let name = &rule.check.name;
        let why = last_text(tally);
        let is_of_requests = rule.check.source == MetricSource::Proxy;
        let missing_data = Waiver::MissingData((!is_of_requests).then(|| name.to_string()));
        let (pause, action) = match tally.result(rule.measuring.failures) {
            Some(MetricResult::Passed) => continue,
            Some(MetricResult::Inconclusive) if rollout.has_waived(&missing_data) => continue,
            Some(MetricResult::Errored) => (Pause::Provider, rule.measuring.on_error),
            // An idle service must still be updatable, unless a step has asked for an analysis.
            Some(MetricResult::Inconclusive) if !step_analyses && is_of_requests => continue,
            // There is no reason to wait for data without which the rollout may continue.
            Some(MetricResult::Inconclusive)
                if rule.measuring.on_no_data == FailureAction::Continue
                    || has_waited_for_data(rollout, now) =>
            {
                (Pause::Inconclusive, rule.measuring.on_no_data)
            }
            Some(MetricResult::Inconclusive | MetricResult::Failed) | None => {
                let good = tally.good.min(GOOD_MIN);
                let last = if why.is_empty() { why } else { format!("; the last: {why}") };
                open.push(format!("{name} ({good} of {GOOD_MIN} measurements are good{last})"));
                continue;
            }
        };

        // This metric will have no result, so its failure action decides.
        let reason = format!("{name}: {why}");
        match action {
            FailureAction::Continue => {}
            FailureAction::Pause => {
                // A source that fails can be repaired, so resuming measures again instead of
                // waiving it.
                let waiver = (pause == Pause::Inconclusive).then_some(missing_data);
                return Some(Closed::Act(Transition::Halt {
                    pause,
                    trigger: None,
                    reason,
                    waiver,
                }));
            }
            FailureAction::Rollback => {
                return Some(Closed::Act(Transition::Abort {
                    trigger: Trigger::Analysis,
                    reason,
                    back: Back::Immediate,
                }));
            }
        }
    }

    (!open.is_empty()).then_some(Closed::Wait(RolloutWait::Metrics { open }))
}

/// Ends the pause for a failing source or for missing data, once the metrics are no longer a reason
/// for it.
pub(super) fn recovery(
    rollout: &Rollout,
    metrics: &MetricFacts,
    now: ClusterTime,
) -> Option<Transition> {
    let mut own_pauses = [Pause::Provider, Pause::Inconclusive].into_iter();
    let pause = own_pauses.find(|pause| rollout.pauses.contains_key(pause))?;
    if let Some(Closed::Act(Transition::Halt { pause: due, .. })) = closed(rollout, metrics, now)
        && due == pause
    {
        return None;
    }

    let reason = if rollout.skip == Skip::None {
        "its metrics are measured again"
    } else {
        "it was promoted"
    };
    Some(Transition::Unpause { pause, reason: reason.to_owned() })
}

/// Whether the gate has waited long enough for missing data.
fn has_waited_for_data(rollout: &Rollout, now: ClusterTime) -> bool {
    let hold = rollout.current_step().map_or(Duration::ZERO, |step| step.hold);
    rollout.phase == Phase::Gating && now.since(rollout.since) >= hold * (DATA_WAIT_FACTOR - 1)
}

/// Why the last measurement has no value.
fn why_no_value(tally: &Tally) -> Option<&str> {
    let last = tally.last.as_ref()?;
    matches!(last.verdict, Verdict::NoData | Verdict::Error).then_some(last.text.as_str())
}

fn last_text(tally: &Tally) -> String {
    tally.last.as_ref().map(|last| last.text.clone()).unwrap_or_default()
}

fn reason(rule: &Rule, tally: &Tally) -> String {
    let name = &rule.check.name;
    let text = last_text(tally);
    match tally.failed {
        1 => format!("{name} was {text}"),
        failed => format!("{name} failed {failed} measurements, and was {text}"),
    }
}

/// The kind of failure, for `warren_rollbacks_total`.
fn trigger(rule: &Rule) -> Trigger {
    if rule.check.source != MetricSource::Proxy {
        return Trigger::Analysis;
    }
    match rule.check.query.parse::<RequestMetric>().ok() {
        Some(RequestMetric::ErrorRate | RequestMetric::SuccessRate) => Trigger::ErrorRate,
        Some(RequestMetric::LatencyP50 | RequestMetric::LatencyP95 | RequestMetric::LatencyP99) => {
            Trigger::Latency
        }
        Some(RequestMetric::RequestRate) | None => Trigger::Analysis,
    }
}
