//! The enums that the API and core have in common.

use crate::{internal, v1};
use warren_core::analysis::checks::{MetricResult, Verdict};
use warren_core::assignment::Want;
use warren_core::node_problem::NodeProblemKind;
use warren_core::objects::app::{Outcome as ReleaseOutcome, Progress};
use warren_core::objects::node::{Availability, Role};
use warren_core::objects::run::RunOutcome;
use warren_core::objects::task::TaskPhase;
use warren_core::objects::transfer::{TransferKind, TransferPhase};
use warren_core::problems::{Impact, ProblemKind, Urgency};
use warren_core::release_phase::Verdict as ReleaseVerdict;
use warren_core::report::ServiceStatus;
use warren_core::rollout::{ActionNeeded, Kind, Outcome, Phase, ProbationStatus, Trigger};
use warren_core::spec::{FieldError, FileKind, Strategy};

/// Converts core's enums to those of the API, which have the same variants and possibly more.
macro_rules! from_core {
    ($($package:ident::$message:ident = $core:ident { $($variant:ident),+ })+) => { $(
        impl From<$core> for $package::$message {
            fn from(value: $core) -> Self {
                match value {
                    $($core::$variant => Self::$variant,)+
                }
            }
        }
    )+ };
}

/// Converts in both directions.
macro_rules! common {
    ($($package:ident::$message:ident = $core:ident { $($variant:ident),+ })+) => { $(
        from_core! { $package::$message = $core { $($variant),+ } }

        impl From<$package::$message> for $core {
            fn from(value: $package::$message) -> Self {
                match value {
                    $($package::$message::$variant => Self::$variant,)+
                }
            }
        }
    )+ };
}

common! {
    v1::DeploymentStrategy = Strategy { Rolling, BlueGreen, Canary, Recreate }
    internal::Want = Want { Run, Stop, Keep }
    v1::NodeProblemKind = NodeProblemKind {
        RuntimeDown, DiskFull, DiskLow, NoMasquerading, DataPlaneDown, DnsDown, VirtualAddresses,
        NoIsolation, NoProbes, RoleChangeBlocked, DashboardUnreachable, ProxyOverloaded,
        FailingRequests, NoReadyTask, MoreFailingServices, TaskEjected, PortUnavailable,
        PortFirewalled, NetworkSetup, NetworkChangeFailed, PeerSetup, BrokenLocalPath, BrokenPath,
        Silent, Other
    }
}

from_core! {
    v1::FileKind = FileKind { Secret, Config }
    v1::TransferKind = TransferKind { Snapshot, Restore, Import, Move, Backup, Verification }
    v1::TransferPhase = TransferPhase {
        Queued, Copying, Uploading, Prepared, Stopping, Finishing, Exchanging, Succeeded, Failed
    }
    v1::RolloutPhase = Phase {
        Queued, Preparing, Updating, Scaling, Promoting, Shifting, Holding, Gating, Monitoring,
        Standby, Finalizing, Probation, RollingBack, RollbackStalled
    }
    v1::RolloutOutcome = Outcome {
        Completed, RolledBack, Superseded, Cancelled, Failed
    }
    v1::RolloutKind = Kind {
        Deploy, Update, Rollback
    }
    v1::ActionNeeded = ActionNeeded {
        Approve, Advance, Resume, Rollback, Repair
    }
    v1::MetricResult = MetricResult {
        Passed, Inconclusive, Errored, Failed
    }
    v1::MetricVerdict = Verdict {
        Pass, Warn, Fail, NoData, Error
    }
    v1::ServiceStatus = ServiceStatus {
        Running, Completed, Failed, Updating, Pending, CrashLooping, Stopped, Deleting
    }
    v1::TaskPhase = TaskPhase {
        Assigned, Preparing, Starting, Running, Completed, Failed, Rejected, Stopped, Lost
    }
    v1::ReleaseStatus = ReleaseOutcome {
        Succeeded, RolledBack, PartlyRolledBack, Failed, Superseded
    }
    v1::StepProgress = Progress {
        Unchanged, Pending, Stopped, Updating, Running, Done, Reverting, Reverted, Kept
    }
    v1::RunStatus = RunOutcome {
        Succeeded, Failed, TimedOut, Stopped, Lost, Skipped, Missed
    }
    v1::RollbackCause = Trigger {
        StartFailed, Crashed, OutOfMemory, HealthCheck, ClosedPort, SmokeTest, Deadline, Hook,
        PreStart, ErrorRate, Latency, Analysis, Manual, Reverted
    }
    v1::ProbationStatus = ProbationStatus {
        Pending, Passed, CutShort, Inconclusive, Failed, RolledBack
    }
    v1::ReleaseVerdict = ReleaseVerdict {
        Open, Live, Reached, Paused, Broken, Failed, RolledBack, Superseded
    }
    v1::ProblemKind = ProblemKind {
        CrashLooping, TasksFailed, TasksMissing, FailingRequests, FailingPages, RolloutWaits,
        RolloutWarning, ReleaseDegraded, JobFailed, NodeDown, NodeSilent, NodeReported, Certificate,
        VolumeBackup, StateBackup, VanishedCopies, Source, Channel, RolledBack, Incomplete
    }
    v1::ProblemUrgency = Urgency { High, Low, Announced, Resolved }
    v1::ProblemImpact = Impact { Warning, Unsettled, Broken }
    v1::NodeRole = Role { Worker, Manager }
    v1::NodeAvailability = Availability { Active, Drain }
}

impl TryFrom<v1::NodeRole> for Role {
    type Error = FieldError;

    fn try_from(role: v1::NodeRole) -> Result<Self, FieldError> {
        match role {
            v1::NodeRole::Worker => Ok(Self::Worker),
            v1::NodeRole::Manager => Ok(Self::Manager),
            v1::NodeRole::Unspecified => Err(FieldError::new("role", "must be worker or manager")),
        }
    }
}

impl TryFrom<v1::NodeAvailability> for Availability {
    type Error = FieldError;

    fn try_from(availability: v1::NodeAvailability) -> Result<Self, FieldError> {
        match availability {
            v1::NodeAvailability::Active => Ok(Self::Active),
            v1::NodeAvailability::Drain => Ok(Self::Drain),
            v1::NodeAvailability::Unspecified => {
                Err(FieldError::new("availability", "must be active or drain"))
            }
        }
    }
}
