//! The sentences of a preview.

use crate::objects::service::Service;
use crate::rollout::REQUESTS_MIN;
use crate::spec::{ApprovalRule, FailureAction, Step, Strategy, UpdateSettings};
use crate::time::millis;
use crate::units::{Weight, counted, span};

/// How many requests each new task needs until the analysis finds that all of them fail: two in
/// each of four blocks.
const REQUESTS_TO_FAIL: u64 = 8;

/// Describes how many requests the analysis needs in a step. `tasks` of the new revision share
/// them.
pub(super) fn traffic(step: &Step, weight: Weight, tasks: u32) -> String {
    // The requests that the service gets in a minute if the new revision gets enough during the
    // step.
    let needed = REQUESTS_TO_FAIL * u64::from(tasks) * 60_000 * 1000;
    let part = u64::from(weight.per_mille()).saturating_mul(millis(step.hold));
    let requests = counted(needed.div_ceil(part.max(1)), "request");
    format!(
        "at {weight}, the analysis needs {requests} a minute to find a version that always fails. With fewer, a canary \
         with a larger first step finds it sooner"
    )
}

/// Describes a step: its traffic weight, its duration and the gate at its end, which may wait for
/// requests and for `metrics`.
pub(super) fn describe_step(
    step: &Step,
    weight: Weight,
    waits_for_requests: bool,
    metrics: &str,
) -> String {
    let rules: Vec<_> = step.match_rules.iter().map(ToString::to_string).collect();
    let mut text = if weight == Weight::FULL || (weight > Weight::ZERO && rules.is_empty()) {
        format!("{weight} of the traffic")
    } else if rules.is_empty() {
        "without traffic".to_owned()
    } else {
        format!("{weight} of the traffic and requests with {}", rules.join(" or "))
    };
    if !step.hold.is_zero() {
        text = format!("{text}, kept for {}", span(step.hold));
    }

    if step.analyze.is_on() && waits_for_requests {
        text = format!("{text}, then {REQUESTS_MIN} requests for the analysis");
    } else if step.analyze.is_on() && metrics.is_empty() {
        text = format!("{text}, without an analysis (requests are not compared)");
    }
    if step.analyze.is_on() && !metrics.is_empty() {
        text = format!("{text}, until these metrics are good: {metrics}");
    }

    if let Some(rule) = &step.approve {
        text = format!("{text}, then {}", approvals(rule));
    }
    if let Some(url) = &step.run {
        text = format!("{text}, then {url} must return 2xx");
    }
    text
}

/// Describes the approvals that a rule requires.
pub(super) fn approvals(rule: &ApprovalRule) -> String {
    let roles: Vec<_> = rule.roles.iter().map(ToString::to_string).collect();
    let need = counted(rule.min, "approval");
    if roles.is_empty() { need } else { format!("{need} by {}", roles.join(" or ")) }
}

/// Lists what would trigger a rollback.
pub(super) fn triggers(
    settings: &UpdateSettings,
    replicas: u32,
    new: &str,
    service: &Service,
) -> Vec<String> {
    let name = &service.spec.name;
    let mut triggers = Vec::new();
    match (settings.failure_action, service.stable) {
        (FailureAction::Rollback, Some(_)) => triggers.extend(failures(settings, replicas, new)),
        (FailureAction::Pause | FailureAction::Continue, _) | (_, None) => {}
    }
    if service.stable.is_some() {
        triggers.push(format!("you run `warren service rollback {name}`"));
    }
    triggers
}

/// Describes what happens after a failure, if it is not a rollback.
pub(super) const fn after_failure(action: FailureAction) -> Option<&'static str> {
    match action {
        FailureAction::Rollback => None,
        FailureAction::Pause => {
            Some("a failure pauses the rollout until you resume it or roll it back")
        }
        FailureAction::Continue => Some("the rollout continues after failures"),
    }
}

/// Lists the conditions that make the rollout fail.
fn failures(settings: &UpdateSettings, replicas: u32, new: &str) -> Vec<String> {
    if replicas == 0 {
        return Vec::new();
    }

    let progress = span(settings.progress_deadline);
    let mut failures = vec![
        failed_tasks(settings, replicas, new),
        format!("there is no progress for {progress} while waiting for tasks"),
    ];

    let mut gates: Vec<_> =
        settings.hooks.iter().map(|hook| hook.on).filter(|on| on.is_gate()).collect();
    gates.dedup();
    for on in gates {
        failures.push(format!("a hook at {on} times out or doesn't return 2xx"));
    }
    if settings.steps.iter().any(|step| step.run.is_some()) {
        failures.push("the hook of a step times out or doesn't return 2xx".to_owned());
    }
    failures
}

/// Describes how many tasks must fail.
fn failed_tasks(settings: &UpdateSettings, replicas: u32, new: &str) -> String {
    let percent = settings.max_failure_percent;
    let deadline = span(settings.healthy_deadline);
    let allowed = u64::from(replicas) * u64::from(percent) / 100;
    if allowed == 0 {
        return format!("a task of {new} exits or is not ready within {deadline}");
    }

    let some = format!("{allowed} of {} of {new}", counted(replicas, "task"));
    let (some, at_start) = match settings.strategy {
        Strategy::Canary => (format!("{percent}% of the tasks of {new} in a step"), ""),
        Strategy::BlueGreen | Strategy::Recreate => (some, ""),
        Strategy::Rolling => (some, "; at the start, one is enough"),
    };
    format!("more than {some} exit or are not ready within {deadline}{at_start}")
}
