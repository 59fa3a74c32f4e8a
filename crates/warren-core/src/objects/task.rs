//! Tasks: running copies of revisions, each on one node.

use crate::id::{NodeId, RevisionNumber, ServiceId, Slot, TaskId};
use crate::spec::VolumeName;
use crate::time::ClusterTime;
use crate::units::{counted, span};
use crate::variants::unknown_variant;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::net::Ipv4Addr;
use std::time::Duration;
use strum::{Display, EnumIter, EnumString, VariantNames};

/// The progress of a task. It only moves forward, and everything from [`TaskPhase::Completed`] on
/// is final.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize)]
#[derive(Display, EnumIter, EnumString, VariantNames)]
#[strum(serialize_all = "kebab-case", parse_err_ty = String, parse_err_fn = unknown_variant::<Self>)]
pub enum TaskPhase {
    /// The task has a node.
    #[default]
    Assigned,
    /// The node is fetching what the task needs.
    Preparing,
    /// The container is starting.
    Starting,
    /// The container is running. A task stays in this phase during restarts in place.
    Running,
    /// The task exited successfully, and should not run again.
    Completed,
    /// The task failed, and the node gave up.
    Failed,
    /// The task could not be started on its node.
    Rejected,
    /// The task was stopped on request.
    Stopped,
    /// The task's node is gone.
    Lost,
}

impl TaskPhase {
    /// Whether this phase is final.
    #[must_use]
    pub fn is_final(self) -> bool {
        self >= Self::Completed
    }
}

/// Why a task has to stop.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[derive(Display)]
#[strum(serialize_all = "kebab-case")]
pub enum StopReason {
    /// The service has fewer replicas now.
    #[strum(serialize = "scaled in")]
    ScaledIn,
    /// Another task has taken its slot.
    Replaced,
    /// Its service is being deleted.
    #[strum(serialize = "service deleted")]
    Deleted,
    /// Its node is being drained, or no longer fits.
    #[strum(serialize = "moved to another node")]
    Moved,
    /// The deadline for the drain of its node has passed.
    #[strum(serialize = "the drain deadline of its node has passed")]
    Overdue,
    /// Its node is being drained, and no other node has its volume.
    #[strum(serialize = "its volume stays on the draining node")]
    VolumeStays,
    /// Its volume is about to switch to another copy.
    #[strum(serialize = "its volume is being moved or replaced")]
    VolumeSwitch,
    /// It had no traffic, and a task with traffic needs its room.
    #[strum(serialize = "a task with traffic needs its room")]
    GaveWay,
    /// Somebody stopped its run.
    #[strum(serialize = "stopped on request")]
    Requested,
    /// Its run didn't start within its timeout.
    #[strum(serialize = "it didn't start within its timeout")]
    NotStarted,
}

/// What the cluster wants a task to do. It only moves down this list.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum Desired {
    /// Run, and get traffic.
    Run,
    /// Run without new traffic, until no client uses the task.
    Drain {
        /// When it was taken out of traffic.
        since: ClusterTime,
        /// The first traffic epoch without it.
        epoch: u64,
        /// The reason.
        reason: StopReason,
    },
    /// Stop.
    Stop {
        /// The reason.
        reason: StopReason,
    },
}

/// Something that happened to a running task without changing its phase.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum Incident {
    /// It stopped being ready.
    Unready {
        /// What its node reported, such as the output of a probe.
        why: String,
    },
    /// It's ready again.
    Recovered {
        /// How long it was unready.
        after: Duration,
    },
    /// One of its processes was OOM-killed.
    OutOfMemory {
        /// How many have been killed so far.
        kills: u32,
    },
}

impl fmt::Display for Incident {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unready { why } if why.is_empty() => f.write_str("is not ready"),
            Self::Unready { why } => write!(f, "is not ready: {why}"),
            Self::Recovered { after } => write!(f, "is ready again after {}", span(*after)),
            Self::OutOfMemory { kills } => {
                write!(
                    f,
                    "ran out of memory ({} so far); raise its memory limit",
                    counted(*kills, "OOM kill")
                )
            }
        }
    }
}

/// How a task ended.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TaskEnd {
    /// The exit code, or 128 + n after signal n. Absent if the container never ran or its code is
    /// unknown.
    pub code: Option<i32>,
    /// Whether it was OOM-killed.
    pub out_of_memory: bool,
    /// Whether its node stopped it at the timeout of its run.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub timed_out: bool,
    /// Whether its node has watched its mounts, and found them as they were before it started,
    /// apart from uploads.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub mounts_unchanged: bool,
    /// Whether its node has watched its connections, and seen none but DNS queries and its own
    /// probes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub was_isolated: bool,
    /// The volume that it couldn't start without, because its data is gone from the node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub missing_volume: Option<VolumeName>,
    /// Whether it couldn't start because the registry rejected the login for its image.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub login_rejected: bool,
    /// A readable message, at most [`END_MESSAGE_BYTES_MAX`] long.
    pub message: String,
}

/// The maximum length of an end message, since it is part of the replicated state.
pub const END_MESSAGE_BYTES_MAX: usize = 512;

/// One running copy of a revision, in a slot of a service. Its service, revision, slot, node and
/// address never change.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Task {
    /// Its ID.
    pub id: TaskId,
    /// Its service.
    pub service: ServiceId,
    /// The revision that it runs.
    pub revision: RevisionNumber,
    /// The slot it fills.
    pub slot: Slot,
    /// The node that runs it.
    pub node: NodeId,
    /// Its own address, from the node's subnet.
    pub address: Ipv4Addr,
    /// The service's restart round when the task was placed.
    pub round: u32,
    /// Its progress.
    pub phase: TaskPhase,
    /// What the cluster wants it to do.
    pub desired: Desired,
    /// When it was placed.
    pub created: ClusterTime,
    /// When `phase` last changed.
    pub changed: ClusterTime,
    /// How it ended, if it has.
    pub end: Option<TaskEnd>,
}

impl Task {
    /// Whether it has not ended.
    #[must_use]
    pub fn is_live(&self) -> bool {
        !self.phase.is_final()
    }

    /// Whether it has not ended and should keep running with traffic.
    #[must_use]
    pub fn is_wanted(&self) -> bool {
        self.is_live() && self.desired == Desired::Run
    }

    /// Whether it failed on its own.
    #[must_use]
    pub fn end_was_failure(&self) -> bool {
        matches!(self.phase, TaskPhase::Failed | TaskPhase::Rejected)
    }

    /// Whether it may get traffic as soon as it is ready.
    #[must_use]
    pub fn is_routable(&self) -> bool {
        self.phase == TaskPhase::Running && self.desired == Desired::Run && !self.slot.is_run()
    }
}
