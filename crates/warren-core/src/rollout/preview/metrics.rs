//! What a preview says about the metrics that a rollout measures.

use super::Preview;
use crate::analysis::checks::{Rule, rules};
use crate::rollout::steps_of;
use crate::spec::{Analysis, FailureAction, MetricSource, ServiceSpec, StepAnalysis};
use crate::units::span;
use std::collections::BTreeSet;

/// The metrics that the rollout of a service measures, and those that it cannot measure.
fn split(spec: &ServiceSpec) -> (Vec<Rule>, Vec<Rule>) {
    let analysis = &spec.update.analysis;
    if analysis.mode == Analysis::Off {
        return (Vec::new(), Vec::new());
    }
    let all = rules(&analysis.metrics, &StepAnalysis::Off);
    all.into_iter().partition(|rule| rule.is_measured(spec))
}

fn names(rules: &[Rule]) -> String {
    let checks = rules.iter().filter(|rule| rule.trigger.is_none());
    checks.map(|rule| rule.check.name.to_string()).collect::<Vec<_>>().join(", ")
}

/// The names of the metrics for which a gate waits. Empty if there are none.
pub(super) fn gated(spec: &ServiceSpec) -> String {
    let gates = spec.update.analysis.mode == Analysis::On;
    if gates { names(&split(spec).0) } else { String::new() }
}

/// How many requests the gates need for the thresholds that must be proven.
fn proofs(spec: &ServiceSpec, new: &str) -> BTreeSet<String> {
    let gates = steps_of(&spec.update).into_iter().filter(|step| step.analyze.is_on());
    let gated = gates.flat_map(|step| rules(&spec.update.analysis.metrics, &step.analyze));
    let mut notes = BTreeSet::new();
    for rule in gated.filter(|rule| rule.trigger.is_none() && rule.is_measured(spec)) {
        let name = &rule.check.name;
        let window = span(rule.measuring.window);
        for (bound, limit, needed) in rule.proofs() {
            notes.insert(format!(
                "to prove that {name} is not {}, {new} needs at least {needed} requests in {window}, none of them bad",
                bound.beyond(limit)
            ));
        }
    }
    notes
}

/// Adds which values of metrics would roll back from `new`, and which metrics have no source. A
/// first deployment measures none.
pub(super) fn describe(spec: &ServiceSpec, new: &str, preview: &mut Preview) {
    if preview.from.is_none() {
        return;
    }

    let (measured, missing) = split(spec);
    let update = &spec.update;
    if update.analysis.mode == Analysis::On && update.failure_action == FailureAction::Rollback {
        let mut triggers = Vec::new();
        for Rule { check, .. } in &measured {
            for (bound, limit) in &check.limits.critical {
                triggers.push(format!("{} of {new} is {}", check.name, bound.beyond(*limit)));
            }
        }
        preview.triggers.splice(0..0, triggers);
    }
    if update.analysis.mode == Analysis::On {
        preview.notes.extend(proofs(spec, new));
    }

    let of_requests = |rule: &Rule| rule.check.source == MetricSource::Proxy;
    let (requests, tasks): (Vec<_>, Vec<_>) = missing.into_iter().partition(of_requests);
    let why_requests = "Warren only sees requests that come through a route, a published port or a virtual address";
    let why_tasks = "The tasks have no TCP port to scrape them from";
    for (missing, why) in [(requests, why_requests), (tasks, why_tasks)] {
        let names = names(&missing);
        if !names.is_empty() {
            preview.notes.push(format!("not measured: {names}. {why}"));
        }
    }
}
