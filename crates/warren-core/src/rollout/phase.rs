//! The vocabulary of a rollout: its phases and outcomes, and the reasons for pauses and rollbacks.

use crate::words::words;
use serde::{Deserialize, Serialize};

words! {
    /// The phase of a rollout.
    #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
    pub enum Phase {
        /// The rollout waits for the end of a freeze. Nothing has changed yet.
        Queued = "queued",
        /// The rollout waits for hooks and approvals, and prepares the stable revision for the strategy.
        Preparing = "preparing",
        /// Tasks are being replaced. Only rolling and recreate have this phase.
        Updating = "updating",
        /// Tasks of the new revision start. The traffic split does not change yet.
        Scaling = "scaling",
        /// The new revision scales to its full size for the last step.
        Promoting = "promoting",
        /// Some DNS servers use the new traffic split, but not yet all.
        Shifting = "shifting",
        /// The traffic weight stays as it is for the hold time of the step.
        Holding = "holding",
        /// The hold time is over. The rollout waits for hooks and approvals.
        Gating = "gating",
        /// The new revision has all traffic. The old one still runs.
        Monitoring = "monitoring",
        /// The new revision is stable. The old one stays at full size, so that a rollback is immediate.
        Standby = "standby",
        /// The tasks of the old revision stop.
        Finalizing = "finalizing",
        /// Traffic returns to the old revision, then the new tasks stop.
        RollingBack = "rolling-back",
        /// The rollback takes longer than a task may take to become ready. A user must intervene.
        RollbackStalled = "rollback-stalled",
    }
}

impl Phase {
    /// Whether the rollout is being rolled back.
    #[must_use]
    pub const fn is_back(self) -> bool {
        matches!(self, Self::RollingBack | Self::RollbackStalled)
    }

    /// Whether the new revision has been accepted as stable.
    #[must_use]
    pub const fn is_accepted(self) -> bool {
        matches!(self, Self::Standby | Self::Finalizing)
    }
}

words! {
    /// How a rollout ended.
    #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
    pub enum Outcome {
        /// The new revision is the stable one.
        Completed = "completed",
        /// The old revision is in place again.
        RolledBack = "rolled-back",
        /// Another update replaced this one.
        Superseded = "superseded",
        /// The rollout was cancelled before anything changed.
        Cancelled = "cancelled",
        /// The rollout failed, and there was no revision to roll back to, or nothing had changed.
        Failed = "failed",
    }
}

words! {
    /// Why a rollout is paused. A pause only stops progress. A failed gate, or any other failure, can still cause a
    /// rollback.
    #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
    pub enum Pause {
        /// A user paused it.
        User = "by a person",
        /// The rollout failed, and its `failure_action` is to pause.
        FailureAction = "after a failure",
        /// The analysis was inconclusive.
        Inconclusive = "because the analysis was inconclusive",
        /// The metrics source isn't responding.
        Provider = "because the source of the metrics does not respond",
    }
}

words! {
    /// Why a rollout is rolled back. The text forms are the label values of `warren_rollbacks_total`.
    #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
    pub enum Trigger {
        /// Tasks of the new revision exited, or did not become ready in time.
        HealthCheck = "health_check",
        /// The rollout made no progress for too long.
        Deadline = "deadline",
        /// A hook refused, or did not respond.
        Hook = "hook",
        /// A `pre_start` step didn't succeed.
        PreStart = "pre_start",
        /// The error rate was too high.
        ErrorRate = "error_rate",
        /// The latency was too high.
        Latency = "latency",
        /// The analysis failed for another metric.
        Analysis = "analysis",
        /// A user rolled back.
        Manual = "manual",
        /// An update requested the stable revision again.
        Reverted = "reverted",
    }
}

words! {
    /// How traffic returns to the old revision in a rollback.
    #[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
    pub enum Back {
        /// At once. The default.
        #[default]
        Immediate = "at once",
        /// By 20 percentage points a minute, or at once if the new revision does not have enough ready tasks for its
        /// weight.
        Gradual = "gradually",
    }
}

words! {
    /// The purpose of a rollout.
    #[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
    pub enum Kind {
        /// The first revision of a service.
        Deploy = "deploy",
        /// A new revision.
        Update = "update",
        /// The return to an earlier revision, after the rollout of its successor was accepted.
        Rollback = "rollback",
    }
}
