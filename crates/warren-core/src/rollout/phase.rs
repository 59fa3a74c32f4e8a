//! The vocabulary of a rollout: its phases and outcomes, and the reasons for pauses and rollbacks.

use serde::{Deserialize, Serialize};
use strum::{Display, EnumIter};

/// The phase of a rollout.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
#[derive(Display)]
#[strum(serialize_all = "kebab-case")]
pub enum Phase {
    /// The rollout waits for the end of a freeze. Nothing has changed yet.
    Queued,
    /// The rollout waits for hooks and approvals, and prepares the stable revision for the
    /// strategy.
    Preparing,
    /// Tasks are being replaced. Only rolling and recreate have this phase.
    Updating,
    /// Tasks of the new revision start. The traffic split does not change yet.
    Scaling,
    /// The new revision scales to its full size for the last step.
    Promoting,
    /// Some DNS servers use the new traffic split, but not yet all.
    Shifting,
    /// The traffic weight stays as it is for the hold time of the step.
    Holding,
    /// The hold time is over. The rollout waits for hooks and approvals.
    Gating,
    /// The new revision has all traffic. The old one still runs.
    Monitoring,
    /// The new revision is stable. The old one stays at full size, so that a rollback is immediate.
    Standby,
    /// The tasks of the old revision stop.
    Finalizing,
    /// Only the new revision runs, and it's the stable one. If it fails now, it's still rolled
    /// back.
    Probation,
    /// Traffic returns to the old revision, then the new tasks stop.
    RollingBack,
    /// The rollback can't proceed: the old revision isn't ready in time, fails its requests, or
    /// can't use the data. It needs attention, but continues if the cause goes away.
    RollbackStalled,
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
        matches!(self, Self::Standby | Self::Finalizing | Self::Probation)
    }
}

/// How a rollout ended.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
#[derive(Display)]
#[strum(serialize_all = "kebab-case")]
pub enum Outcome {
    /// The new revision is the stable one.
    Completed,
    /// The old revision is in place again.
    RolledBack,
    /// Another update replaced this one.
    Superseded,
    /// The rollout was cancelled before anything changed.
    Cancelled,
    /// The rollout failed, and there was no revision to roll back to, or nothing had changed.
    Failed,
}

/// Why a rollout is paused. A pause only stops progress. A failed gate, or any other failure, can
/// still cause a rollback.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
#[derive(Display)]
pub enum Pause {
    /// A user paused it.
    #[strum(serialize = "by a person")]
    User,
    /// The rollout failed, and its `failure_action` is to pause.
    #[strum(serialize = "after a failure")]
    FailureAction,
    /// The new image failed after it changed its mounts, so the old one must not start.
    #[strum(serialize = "to protect its data")]
    ChangedData,
    /// The new revision has failed, but the old one has too since the new one started.
    #[strum(serialize = "because going back wouldn't help")]
    OldVersionFails,
    /// A new task has exceeded its deadline, but may be converting data. This pause ends when the
    /// task is ready.
    #[strum(serialize = "during a possible migration")]
    Migration,
    /// The service was scaled to 0, so the new revision can't show that it works. The pause ends
    /// when it's scaled up.
    #[strum(serialize = "while the service has no replicas")]
    NoReplicas,
    /// Disturbances have lasted too long or were too many, and the new revision may be their cause.
    #[strum(serialize = "because it can't be judged")]
    Disturbed,
    /// The analysis was inconclusive.
    #[strum(serialize = "because the analysis was inconclusive")]
    Inconclusive,
    /// The metrics source isn't responding.
    #[strum(serialize = "because the source of the metrics does not respond")]
    Provider,
    /// The requests of the users that a match rule or `sticky` selects fail a step's analysis.
    #[strum(serialize = "because of the requests of selected users")]
    SelectedUsers,
}

/// Why a rollout is rolled back. The text forms are the label values of `warren_rollbacks_total`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
#[derive(Display, EnumIter)]
#[strum(serialize_all = "snake_case")]
pub enum Trigger {
    /// A task of the new revision couldn't start, as when its image is missing.
    StartFailed,
    /// One exited.
    Crashed,
    /// One used more memory than its limit.
    OutOfMemory,
    /// One failed its health or readiness check, or wasn't ready in time.
    HealthCheck,
    /// One never opened a port that the old revision had open.
    ClosedPort,
    /// They ran, but failed the smoke test in a way that `--analysis off` would overlook.
    SmokeTest,
    /// The rollout made no progress for too long.
    Deadline,
    /// A hook refused, or did not respond.
    Hook,
    /// A `pre_start` step didn't succeed, or the snapshot of `on_changed_data: restore`.
    PreStart,
    /// The error rate was too high.
    ErrorRate,
    /// The latency was too high.
    Latency,
    /// The analysis failed for another metric.
    Analysis,
    /// A user rolled back.
    Manual,
    /// An update requested the stable revision again.
    Reverted,
}

/// How traffic returns to the old revision in a rollback.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[derive(Display)]
pub enum Back {
    /// At once. The default.
    #[default]
    #[strum(serialize = "at once")]
    Immediate,
    /// By 20 percentage points a minute, or at once if the new revision does not have enough ready
    /// tasks for its weight.
    #[strum(serialize = "gradually")]
    Gradual,
}

/// How the probation of a rollout is going or has ended, from best to worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum ProbationStatus {
    /// Nothing has gone wrong until its end.
    Passed,
    /// It isn't over.
    Pending,
    /// Another change has ended it early.
    CutShort,
    /// Something was still wrong at its end, but a rollback might not have helped.
    Inconclusive,
    /// It has taken the acceptance back, but the new revision stays.
    Failed,
    /// It has taken the acceptance back, and the old revision returns.
    RolledBack,
}

/// The purpose of a rollout.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[derive(Display)]
#[strum(serialize_all = "kebab-case")]
pub enum Kind {
    /// The first revision of a service.
    Deploy,
    /// A new revision.
    Update,
    /// The return to an earlier revision, after the rollout of its successor was accepted.
    Rollback,
}

/// A setting of a service that doesn't belong to a version, so that a rollback keeps it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[derive(Display, EnumIter)]
#[strum(serialize_all = "lowercase")]
pub enum Setting {
    /// The number of tasks, or the autoscaling.
    Replicas,
    /// The published ports.
    Ports,
    /// The routes.
    Routes,
    /// The networks and aliases.
    Networks,
    /// The restart policy.
    #[strum(serialize = "restart policy")]
    RestartPolicy,
    /// The steps, approvals, hooks and metrics of rollouts.
    #[strum(serialize = "steps and gates")]
    Gates,
    /// The strategy of rollouts.
    Strategy,
}
