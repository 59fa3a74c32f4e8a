//! Rollouts as the command line shows them: lines about their progress, and the wait for their end.

mod args;
pub mod explain;
mod follow;
mod metrics;
pub mod migration;
mod page;
mod requests;
pub mod snapshots;
mod view;

pub use args::RolloutArgs;
pub use follow::{AwaitedRollout, Show, follow, latest, number, until_begun};
pub use page::page;
pub use requests::requests;
pub use view::{bar, notes, queued, smoke_problem, stage, status, timeline_entry};
pub use warren_view::format::{share, version_change};

use crate::output;
use std::time::Duration;
use warren_wire::v1::{self, DeploymentStrategy, RolloutKind, RolloutPhase};

/// Formats milliseconds as a human-readable duration.
pub fn span(ms: u64) -> String {
    output::duration(Duration::from_millis(ms))
}

/// The kind of a rollout in one word. A rollback without steps is a switch, whatever the strategy
/// of the service is.
pub fn strategy_label(rollout: &v1::Rollout) -> String {
    let is_instant = |step: &v1::RolloutStep| step.weight_per_mille == Some(0) && step.hold_ms == 0;
    let is_switch = rollout.kind() == RolloutKind::Rollback
        && rollout.strategy() == DeploymentStrategy::BlueGreen
        && rollout.plan.first().is_some_and(is_instant);
    if is_switch { "one switch".to_owned() } else { rollout.strategy().to_string() }
}

/// The progress of a running rollout as a short text: `canary v1 → v2: holding, step 2 of 4, 25%`.
pub fn brief(rollout: &v1::Rollout) -> String {
    if rollout.is_unstarted() {
        return format!(
            "update {} to {}: {}",
            rollout.id,
            rollout.to_image,
            outcome_or_phase(rollout)
        );
    }

    let mut text = format!(
        "{} {}: {}",
        strategy_label(rollout),
        version_change(rollout),
        phase_summary(rollout)
    );
    for pause in &rollout.pauses {
        text.push_str(&format!(", paused {pause}"));
    }
    let is_at_gate = matches!(rollout.phase(), RolloutPhase::Preparing | RolloutPhase::Gating);
    if is_at_gate && !rollout.approval_wanted.is_empty() {
        text.push_str(", waits for approval");
    }
    text
}

/// How a rollout has ended, or else what it's doing.
pub fn outcome_or_phase(rollout: &v1::Rollout) -> String {
    if rollout.has_ended() { rollout.outcome().to_string() } else { rollout.phase().to_string() }
}

/// The phase, the step and the traffic weight: `holding, step 2 of 4, 25%`.
pub fn phase_summary(rollout: &v1::Rollout) -> String {
    let mut text = outcome_or_phase(rollout);
    if rollout.steps > 0 && rollout.step > 0 {
        text.push_str(&format!(", step {} of {}", rollout.step, rollout.steps));
    }
    if let Some(per_mille) = rollout.weight_per_mille {
        text.push_str(&format!(", {}", share(per_mille)));
    }
    text
}

#[cfg(test)]
pub mod tests {
    use super::*;

    /// A canary in the hold of its second step.
    pub fn canary() -> v1::Rollout {
        let weight = |per_mille, hold_ms| v1::RolloutStep {
            weight_per_mille: Some(per_mille),
            hold_ms,
            ..Default::default()
        };
        let rule = v1::ApprovalRule { roles: vec!["approver".into()], min: Some(1) };
        let tasks = |version, live, ready, per_mille| v1::VersionTasks {
            version,
            live,
            ready: Some(ready),
            per_mille: Some(per_mille),
        };
        let moment = |after_ms, action: &str, text: &str| v1::Moment {
            at_unix_ms: 1_000_000 + after_ms,
            after_ms,
            by: if action == "started" { "ann" } else { "warren" }.into(),
            text: text.into(),
            action: action.into(),
        };
        v1::Rollout {
            id: "r7".into(),
            service_id: "s1".into(),
            service: "web".into(),
            from_version: 1,
            to_version: 2,
            strategy: DeploymentStrategy::Canary.into(),
            phase: RolloutPhase::Holding.into(),
            attempt: 1,
            step: 2,
            steps: 4,
            progress_percent: 25,
            started_by: "ann".into(),
            started_unix_ms: 1_000_000,
            waits: vec![v1::Wait {
                reason: "holding for another 228s".into(),
                kind: v1::WaitKind::Hold.into(),
                ..Default::default()
            }],
            kind: RolloutKind::Update.into(),
            weight_per_mille: Some(250),
            phase_for_ms: 72_000,
            held_ms: 72_000,
            hold_ms: 300_000,
            plan: vec![
                weight(100, 300_000),
                weight(250, 300_000),
                v1::RolloutStep { approve: Some(rule), ..weight(500, 300_000) },
                weight(1000, 0),
            ],
            tasks: vec![tasks(1, 4, 4, 750), tasks(2, 2, 1, 250)],
            timeline: vec![
                moment(0, "started", "started"),
                moment(9_000, "entered", "step 1: holding"),
                moment(309_000, "shifted", "25% of the traffic to v2"),
                moment(310_000, "entered", "step 2: holding"),
            ],
            cause: "a faster response".into(),
            duration_ms: 382_000,
            from_image: "web:v1".into(),
            to_image: "web:v2".into(),
            to_digest: "sha256:5f70".into(),
            ..Default::default()
        }
    }

    #[test]
    fn a_rollout_is_described_in_a_few_words() {
        assert_eq!(brief(&canary()), "canary v1 → v2: holding, step 2 of 4, 25%");
        let first = v1::Rollout {
            strategy: DeploymentStrategy::Rolling.into(),
            phase: RolloutPhase::Updating.into(),
            to_version: 1,
            pauses: vec!["by ann: lunch".into()],
            weight_per_mille: Some(333),
            ..Default::default()
        };
        assert_eq!(brief(&first), "rolling v1: updating, 33.3%, paused by ann: lunch");
        let asks = v1::Rollout {
            phase: RolloutPhase::Gating.into(),
            approval_wanted: "step 2 needs 1 approval".into(),
            ..canary()
        };
        assert!(brief(&asks).ends_with(", waits for approval"), "{}", brief(&asks));
        let step = v1::RolloutStep { weight_per_mille: Some(0), ..Default::default() };
        let back = v1::Rollout {
            kind: RolloutKind::Rollback.into(),
            strategy: DeploymentStrategy::BlueGreen.into(),
            plan: vec![step],
            ..canary()
        };
        assert!(brief(&back).starts_with("one switch v1 → v2"), "{}", brief(&back));
    }
}
