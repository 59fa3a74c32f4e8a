//! Questions that several clients ask about the API's messages.

use crate::v1::{self, RolloutOutcome, RolloutPhase, TaskPhase};

impl v1::Rollout {
    /// Whether it has an outcome, even one that only a newer version knows.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        self.outcome != i32::from(RolloutOutcome::Unspecified)
    }

    /// Whether it's returning to the old version, or has done so.
    #[must_use]
    pub fn is_aborted(&self) -> bool {
        matches!(self.phase(), RolloutPhase::RollingBack | RolloutPhase::RollbackStalled)
            || !self.trigger.is_empty()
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
