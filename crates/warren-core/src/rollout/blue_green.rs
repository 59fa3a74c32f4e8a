//! Blue-green: the new revision starts at full size without traffic, can be tested under its own
//! DNS name, and gets all traffic in one log entry. It is a canary with two steps and has no
//! mechanism of its own.

use crate::spec::{FailureAction, MetricCheck, Quantity, Step, StepAnalysis, UpdateSettings};
use crate::units::Weight;
use std::time::Duration;

/// The default time for which the new revision gets all traffic before it is accepted.
const MONITOR: Duration = Duration::from_secs(300);

/// The steps of a blue-green rollout. Steps without a traffic weight in the settings become gates
/// before the switch.
pub(super) fn steps(settings: &UpdateSettings) -> Vec<Step> {
    let full = Some(Quantity::Percent(100));
    let without_traffic =
        |step: &Step| Step { weight: Some(Weight::ZERO), scale: full, ..step.clone() };
    let mut steps: Vec<_> =
        settings.steps.iter().filter(|step| step.is_weightless()).map(without_traffic).collect();
    if steps.is_empty() {
        steps.push(without_traffic(&Step::default()));
    }

    // The final monitoring step is also a gate, unless the rollout may continue without any metric.
    let metrics = &settings.analysis.metrics;
    let is_needed = |check: &MetricCheck| {
        check.measuring.over(&metrics.defaults).on_no_data != FailureAction::Continue
    };
    let analyze = StepAnalysis::from(metrics.checks.iter().any(is_needed));
    let monitor = settings.monitor.unwrap_or(MONITOR);
    steps.push(Step { analyze, ..Step::weight(Weight::FULL, monitor) });
    steps
}
