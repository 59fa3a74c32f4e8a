//! A short summary of a rollout: how the new version is doing, what happens next, and who has to
//! act. Shared by the pages and the CLI.

use crate::format::{counted, share};
use warren_wire::Signs;
use warren_wire::v1::{self, ActionNeeded, RolloutOutcome, RolloutPhase};

/// The phases in which tasks of the new version start. In the others, all of them should be ready.
const STARTING: [RolloutPhase; 5] = [
    RolloutPhase::Queued,
    RolloutPhase::Preparing,
    RolloutPhase::Updating,
    RolloutPhase::Scaling,
    RolloutPhase::Promoting,
];

/// A rollout's state, as displayed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RolloutState {
    /// It continues by itself.
    Fine,
    /// The new version may be worse, but Warren still decides by itself.
    Suspicious,
    /// It waits for a person.
    Waiting,
    /// The new version failed, and is being or has been rolled back.
    Failed,
    /// Rolled back at a user's request.
    RolledBack,
    /// Superseded or cancelled. This says nothing about the new version.
    Dropped,
    /// Completed successfully.
    Completed,
}

impl RolloutState {
    /// The state in one or two words.
    #[must_use]
    pub const fn label(self) -> &'static str {
        match self {
            Self::Fine => "In progress",
            Self::Suspicious => "Warning",
            Self::Waiting => "Needs you",
            Self::Failed => "Failed",
            Self::RolledBack => "Rolled back",
            Self::Dropped => "Ended early",
            Self::Completed => "Completed",
        }
    }
}

/// What matters about a rollout.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Summary {
    /// Its state.
    pub state: RolloutState,
    /// How the new version is doing, as a sentence.
    pub health: String,
    /// What happens next, as a sentence. Empty if the rollout has ended.
    pub next: String,
    /// When that happens, in milliseconds. Absent if it depends on more than time.
    pub next_in_ms: Option<u64>,
    /// What a person has to do, as a sentence. Empty if nobody has to do anything.
    pub to_do: String,
}

impl Summary {
    /// Summarises a rollout.
    #[must_use]
    pub fn of(rollout: &v1::Rollout) -> Self {
        let to_do = to_do(rollout);
        let Health { is_suspicious, text: health } = health(rollout);
        if rollout.has_ended() {
            let state = final_state(rollout);
            return Self { state, health, next: String::new(), next_in_ms: None, to_do };
        }

        let state = if !to_do.is_empty() {
            RolloutState::Waiting
        } else if rollout.is_aborted() && !is_requested_rollback(rollout) {
            RolloutState::Failed
        } else if is_suspicious {
            RolloutState::Suspicious
        } else {
            RolloutState::Fine
        };

        let (next, next_in_ms) = if to_do.is_empty() {
            next(rollout)
        } else {
            ("The rollout continues after that.".to_owned(), None)
        };
        Self { state, health, next, next_in_ms, to_do }
    }
}

/// The state of a rollout that has ended.
fn final_state(rollout: &v1::Rollout) -> RolloutState {
    match rollout.outcome() {
        RolloutOutcome::Completed => RolloutState::Completed,
        _ if is_requested_rollback(rollout) => RolloutState::RolledBack,
        RolloutOutcome::Superseded | RolloutOutcome::Cancelled if !rollout.has_trigger() => {
            RolloutState::Dropped
        }
        _ => RolloutState::Failed,
    }
}

/// Whether a person asked for the rollback, so that it says nothing against the new version.
fn is_requested_rollback(rollout: &v1::Rollout) -> bool {
    matches!(rollout.trigger(), v1::RollbackCause::Manual | v1::RollbackCause::Reverted)
}

/// How the new version is doing.
struct Health {
    /// Whether it may be worse than the old one.
    is_suspicious: bool,
    text: String,
}

impl Health {
    fn neutral(text: String) -> Self {
        Self { is_suspicious: false, text }
    }

    fn suspicious(text: String) -> Self {
        Self { is_suspicious: true, text }
    }
}

fn health(rollout: &v1::Rollout) -> Health {
    let new = format!("v{}", rollout.to_version);
    if rollout.has_ended() || rollout.is_aborted() {
        return Health::neutral(ended(rollout, &new));
    }
    if !rollout.warning.is_empty() {
        return Health::suspicious(rollout.warning.clone());
    }
    if rollout.probation.is_some() {
        return Health::neutral(format!("{new} is on probation, and hasn't failed it so far."));
    }

    let analysis = rollout.analysis.as_ref();
    let describe_errors = |analysis: &v1::RequestAnalysis| {
        format!("{} of {} {}s failed", analysis.new_errors, analysis.new_requests, analysis.unit())
    };
    if let Some(analysis) = analysis
        && Signs::of(analysis.evidence()) == Signs::Fault
    {
        return Health::suspicious(format!(
            "{new} shows signs of a regression: {}.",
            describe_errors(analysis)
        ));
    }

    let tasks = rollout.tasks.iter().find(|tasks| tasks.version == rollout.to_version);
    let (total, ready) = tasks.map_or((0, 0), |tasks| (tasks.live, tasks.ready()));
    if total == 0 {
        return Health::neutral(format!("{new} has no tasks yet."));
    }
    let readiness = format!("{ready} of {} ready", counted(total as usize, "task"));
    if ready < total && STARTING.contains(&rollout.phase()) {
        return Health::neutral(format!("{new} is starting: {readiness}."));
    }
    if ready < total {
        return Health::suspicious(format!("{new} is not ready: {readiness}."));
    }

    let requests = match analysis {
        None => String::new(),
        Some(analysis) if analysis.new_requests == 0 => {
            ", but it has had no requests yet".to_owned()
        }
        Some(analysis) => format!(", {}", describe_errors(analysis)),
    };
    Health::neutral(format!("{new} shows no regression so far: {readiness}{requests}."))
}

/// How a rollout has ended, or is about to end.
fn ended(rollout: &v1::Rollout, new: &str) -> String {
    let reason = match rollout.reason.as_str() {
        "" => ".".to_owned(),
        reason => format!(": {reason}."),
    };
    match rollout.outcome() {
        RolloutOutcome::Completed => {
            format!("{new} has all traffic and is the stable version{reason}")
        }
        RolloutOutcome::RolledBack => format!("{new} was rolled back{reason}"),
        RolloutOutcome::Unspecified if rollout.has_ended() => {
            format!("The rollout of {new} has ended{reason}")
        }
        RolloutOutcome::Unspecified => format!("{new} is being rolled back{reason}"),
        RolloutOutcome::Failed => format!("The rollout of {new} failed{reason}"),
        outcome => format!("The rollout of {new} was {outcome}{reason}"),
    }
}

/// Describes the next automatic step, and when it happens.
fn next(rollout: &v1::Rollout) -> (String, Option<u64>) {
    let old = rollout.from_version;
    let new = rollout.to_version;

    let left_ms = rollout.hold_ms.saturating_sub(rollout.held_ms);
    let left_ms = (!rollout.is_hold_stopped && left_ms > 0).then_some(left_ms);

    // `rollout.step` counts from 1, so it's also the index of the next step.
    let next_index = usize::try_from(rollout.step).unwrap_or(usize::MAX);
    let next_weight = rollout.plan.get(next_index).and_then(|step| step.weight_per_mille);
    match (rollout.phase(), left_ms) {
        (RolloutPhase::Holding | RolloutPhase::Monitoring, Some(_))
            if !rollout.approval_wanted.is_empty() =>
        {
            ("Warren asks for an approval".to_owned(), left_ms)
        }
        (RolloutPhase::Holding, Some(_)) => match next_weight {
            Some(next) => (format!("v{new} gets {} of the traffic", share(next)), left_ms),
            None if next_index < rollout.plan.len() => (format!("v{new} gets more tasks"), left_ms),
            None => (format!("v{new} is accepted"), left_ms),
        },
        (RolloutPhase::Monitoring, Some(_)) => (format!("v{new} is accepted"), left_ms),
        (RolloutPhase::Probation, Some(_)) => (format!("The probation of v{new} ends"), left_ms),
        (RolloutPhase::Standby, Some(_)) => (format!("The tasks of v{old} stop"), left_ms),
        _ => match rollout.waits.first() {
            Some(wait) => (format!("Now waiting: {}.", wait.reason), None),
            None => ("The next step begins in a moment.".to_owned(), None),
        },
    }
}

/// Says what a person has to do. Empty if nobody has to do anything.
fn to_do(rollout: &v1::Rollout) -> String {
    if !rollout.needs_action() {
        return String::new();
    }

    let wait = rollout.waits.first().map_or("", |wait| &wait.reason);
    match rollout.action_needed() {
        ActionNeeded::Approve => format!("Approve or roll back: {}.", rollout.approval_wanted),
        ActionNeeded::Resume => {
            let pauses = rollout.pauses.join("; ");
            format!("Resume or roll back: the rollout is paused {pauses}.")
        }
        ActionNeeded::Advance => format!("Advance or roll back: {wait}."),
        ActionNeeded::Rollback => format!("Decide whether to roll back: {wait}."),
        // An action that only newer managers know reads as unspecified.
        ActionNeeded::Repair | ActionNeeded::Unspecified => format!("Look into it: {wait}."),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::canary;

    fn wait(reason: &str) -> v1::Wait {
        v1::Wait { reason: reason.to_owned(), ..Default::default() }
    }

    // req: A4
    #[test]
    fn a_healthy_canary_says_what_happens_next_and_that_nobody_has_to_act() {
        let summary = Summary::of(&canary());
        assert_eq!(summary.state, RolloutState::Fine);
        assert_eq!(
            summary.health,
            "v2 shows no regression so far: 2 of 2 tasks ready, 1 of 52 requests failed."
        );
        assert_eq!(summary.next, "v2 gets 50% of the traffic");
        assert_eq!((summary.next_in_ms, summary.to_do.as_str()), (Some(228_000), ""));
    }

    #[test]
    fn a_hold_names_what_really_follows() {
        let approved = v1::Rollout { approval_wanted: "step 2 needs 1".into(), ..canary() };
        let summary = Summary::of(&approved);
        assert_eq!(summary.next, "Warren asks for an approval");
        assert_eq!((summary.next_in_ms, summary.to_do.as_str()), (Some(228_000), ""));
        let waits = |text: &str| v1::Rollout { waits: vec![wait(text)], ..canary() };
        let running = Summary::of(&waits("holding for another 228s"));
        assert_eq!(running, Summary::of(&canary()));
        let stopped = Summary::of(&v1::Rollout {
            is_hold_stopped: true,
            ..waits("the step cannot end yet: v2 has too few tasks")
        });
        assert_eq!(stopped.next_in_ms, None, "nobody knows how long that takes");
        assert!(stopped.next.contains("too few tasks"), "{stopped:?}");
    }

    #[test]
    fn tasks_that_are_not_ready_are_normal_only_while_they_start() {
        let of = |phase: RolloutPhase, live, ready| {
            let ready = Some(ready);
            let tasks = v1::VersionTasks { version: 2, live, ready, ..Default::default() };
            let rollout = v1::Rollout { phase: phase.into(), tasks: vec![tasks], ..canary() };
            let Summary { state, health, .. } = Summary::of(&rollout);
            (state, health)
        };
        assert_eq!(
            of(RolloutPhase::Scaling, 0, 0),
            (RolloutState::Fine, "v2 has no tasks yet.".into())
        );
        let starting = (RolloutState::Fine, "v2 is starting: 1 of 4 tasks ready.".into());
        assert_eq!(of(RolloutPhase::Scaling, 4, 1), starting);
        let unhealthy = (RolloutState::Suspicious, "v2 is not ready: 1 of 4 tasks ready.".into());
        assert_eq!(of(RolloutPhase::Holding, 4, 1), unhealthy);
    }

    #[test]
    fn required_action_is_spelled_out() {
        let of = |action: ActionNeeded| {
            let rollout = v1::Rollout {
                action_needed: action.into(),
                approval_wanted: "step 2 needs 1 approval by approver, and has 0".into(),
                pauses: vec!["by ann: lunch".into()],
                waits: vec![wait("stalled: no node fits")],
                ..canary()
            };
            let summary = Summary::of(&rollout);
            assert_eq!((summary.state, summary.next_in_ms), (RolloutState::Waiting, None));
            summary.to_do
        };
        let approve = "Approve or roll back: step 2 needs 1 approval by approver, and has 0.";
        assert_eq!(of(ActionNeeded::Approve), approve);
        assert_eq!(
            of(ActionNeeded::Resume),
            "Resume or roll back: the rollout is paused by ann: lunch."
        );
        assert_eq!(of(ActionNeeded::Repair), "Look into it: stalled: no node fits.");
    }

    #[test]
    fn warning_signs_are_reported_before_a_failure() {
        let analysis = v1::RequestAnalysis { evidence: Some(35.0), ..canary().analysis.unwrap() };
        let signs = v1::Rollout { analysis: Some(analysis), ..canary() };
        let failed = v1::Rollout { warning: "Task 2 of v2 failed.".into(), ..canary() };
        for (rollout, words) in [(signs, "signs of"), (failed, "Task 2 of v2 failed.")] {
            let summary = Summary::of(&rollout);
            assert_eq!(summary.state, RolloutState::Suspicious);
            assert!(summary.health.contains(words), "{summary:?}");
        }
    }

    #[test]
    fn automatic_rollback_is_a_failure() {
        let back = v1::Rollout {
            phase: RolloutPhase::RollingBack.into(),
            trigger: v1::RollbackCause::ErrorRate.into(),
            reason: "25 of 52 failed".into(),
            ..canary()
        };
        let over = v1::Rollout { outcome: RolloutOutcome::RolledBack.into(), ..back.clone() };
        for (rollout, words) in [(back, "is being rolled back"), (over, "was rolled back")] {
            let summary = Summary::of(&rollout);
            assert_eq!(summary.state, RolloutState::Failed);
            assert_eq!(summary.health, format!("v2 {words}: 25 of 52 failed."));
        }
        let completed = v1::Rollout { outcome: RolloutOutcome::Completed.into(), ..canary() };
        assert_eq!(Summary::of(&completed).state, RolloutState::Completed);
    }

    #[test]
    fn manual_rollback_is_not_a_failure() {
        let back = v1::Rollout {
            phase: RolloutPhase::RollingBack.into(),
            trigger: v1::RollbackCause::Manual.into(),
            reason: "ann asked for it".into(),
            ..canary()
        };
        assert_eq!(Summary::of(&back).state, RolloutState::Fine);
        let summary =
            Summary::of(&v1::Rollout { outcome: RolloutOutcome::RolledBack.into(), ..back });
        assert_eq!(summary.state.label(), "Rolled back");
        assert_eq!(summary.health, "v2 was rolled back: ann asked for it.");
    }

    #[test]
    fn superseded_update_is_not_a_failure() {
        let over = v1::Rollout { outcome: RolloutOutcome::Superseded.into(), ..canary() };
        assert_eq!(Summary::of(&over).state.label(), "Ended early");
        let failed = v1::Rollout { trigger: v1::RollbackCause::ErrorRate.into(), ..over };
        assert_eq!(Summary::of(&failed).state, RolloutState::Failed);
    }
}
