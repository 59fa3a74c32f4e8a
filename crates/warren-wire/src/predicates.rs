//! Questions that several clients ask about the API's messages.

use crate::v1::{self, ActionNeeded, RollbackCause, RolloutOutcome, RolloutPhase, TaskPhase};

impl v1::Rollout {
    /// Whether it has an outcome, even one that only a newer version knows.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        self.outcome != i32::from(RolloutOutcome::Unspecified)
    }

    /// Whether it's an update that's queued behind another rollout, or has ended there.
    #[must_use]
    pub const fn is_unstarted(&self) -> bool {
        self.to_version == 0
    }

    /// Whether something has triggered its rollback.
    #[must_use]
    pub fn has_trigger(&self) -> bool {
        self.trigger != i32::from(RollbackCause::Unspecified)
    }

    /// Whether it only continues once a person has done something.
    #[must_use]
    pub fn needs_action(&self) -> bool {
        self.action_needed != i32::from(ActionNeeded::Unspecified)
    }

    /// Whether it's returning to the old version, or has done so.
    #[must_use]
    pub fn is_aborted(&self) -> bool {
        matches!(self.phase(), RolloutPhase::RollingBack | RolloutPhase::RollbackStalled)
            || self.has_trigger()
    }
}

impl v1::ReleaseStep {
    /// Whether a failure would still take its rollout back.
    #[must_use]
    pub fn is_on_probation(&self) -> bool {
        self.probation_status() == v1::ProbationStatus::Pending
    }
}

impl v1::Task {
    /// Whether it has exited for good.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        match self.phase() {
            TaskPhase::Completed
            | TaskPhase::Failed
            | TaskPhase::Rejected
            | TaskPhase::Stopped
            | TaskPhase::Lost => true,
            TaskPhase::Unspecified
            | TaskPhase::Assigned
            | TaskPhase::Preparing
            | TaskPhase::Starting
            | TaskPhase::Running => false,
        }
    }
}

impl v1::Service {
    /// Its current rollout, unless that's only on probation.
    #[must_use]
    pub fn active_rollout(&self) -> Option<&v1::Rollout> {
        self.rollout.as_ref().filter(|rollout| rollout.probation.is_none())
    }
}

impl v1::RequestAnalysis {
    /// What its numbers count: `request` or `connection`.
    #[must_use]
    pub fn unit(&self) -> &'static str {
        let mut figures = self.new_figures.iter().chain(&self.stable_figures);
        if figures.any(|figures| figures.are_connections) { "connection" } else { "request" }
    }
}
