//! Events, for people and for watchers. Every event is the effect of one committed entry.

use crate::feature_level::FeatureLevel;
use crate::id::{LogIndex, NodeId, RevisionNumber, RolloutId, ServiceId, Slot, TaskId};
use crate::objects::actor::Actor;
use crate::objects::app::AppEvent;
use crate::objects::node::{Availability, Role};
use crate::objects::run::{Cause, RunEnd};
use crate::objects::task::{Incident, StopReason, TaskPhase};
use crate::objects::transfer::TransferKind;
use crate::objects::volume::VolumeChange;
use crate::rollout::RolloutEvent;
use crate::spec::{
    Advance, AppName, FileKind, FileName, FileVersion, HostName, MetricName, RouteHost,
    ServiceName, Strategy, VolumeName,
};
use crate::time::{ClusterTime, WallTime};
use crate::units::{counted, span};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::time::Duration;
use strum::Display;

/// The number of events in the replicated state. All events of the newest entry are kept, even if
/// there are more. A watcher that reconnects within this many events misses none.
pub const EVENTS_KEPT: usize = 2_000;

/// One event.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Event {
    /// The log entry that caused it. Several events may share one.
    pub index: LogIndex,
    /// The cluster time.
    pub at: ClusterTime,
    /// The time on the leader's wall clock.
    pub wall: WallTime,
    /// What happened.
    pub kind: EventKind,
}

/// What happened.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum EventKind {
    /// The cluster was created.
    ClusterCreated,
    /// A service was created, changed or deleted.
    Service {
        /// Its ID.
        id: ServiceId,
        /// Its name.
        name: ServiceName,
        /// Who did it.
        by: Actor,
        /// What changed.
        change: ServiceChange,
    },
    /// A task changed.
    Task {
        /// Its ID.
        id: TaskId,
        /// Its service.
        service: ServiceId,
        /// The service's name.
        name: ServiceName,
        /// Its slot.
        slot: Slot,
        /// The revision that it runs.
        revision: RevisionNumber,
        /// The node that runs it.
        node: NodeId,
        /// What changed.
        change: TaskChange,
    },
    /// A node joined, left or changed.
    Node {
        /// Its ID.
        id: NodeId,
        /// Its name.
        hostname: HostName,
        /// What changed.
        change: NodeChange,
    },
    /// A rollout made progress.
    Rollout {
        /// Its ID.
        id: RolloutId,
        /// Its service.
        service: ServiceId,
        /// The service's name.
        name: ServiceName,
        /// The previous revision. Absent for a first deployment.
        from: Option<RevisionNumber>,
        /// The new revision.
        to: RevisionNumber,
        /// Its strategy.
        strategy: Strategy,
        /// Who did it: a user, or a part of Warren.
        by: Actor,
        /// What happened.
        what: RolloutEvent,
    },
    /// Rollouts were frozen, or a freeze ended.
    Freeze {
        /// The service. If absent, all services.
        service: Option<ServiceName>,
        /// The reason. Absent if the freeze ended.
        reason: Option<String>,
        /// Who did it.
        by: Actor,
    },
    /// The cluster continues from a backup, or from one of several managers.
    EpochBegan {
        /// The new epoch.
        epoch: u32,
        /// The manager that continues.
        manager: NodeId,
    },
    /// The feature level of the cluster was raised.
    LevelRaised {
        /// The level that every node must support from now on.
        to: FeatureLevel,
    },
    /// A secret or a config was created, changed or deleted.
    File {
        /// Whether it is a secret or a config.
        kind: FileKind,
        /// Its name.
        name: FileName,
        /// Who did it.
        by: Actor,
        /// What changed.
        change: FileChange,
    },
    /// A volume was created or given up.
    Volume {
        /// Its name.
        name: VolumeName,
        /// Who did it.
        by: Actor,
        /// What changed.
        change: VolumeChange,
    },
    /// The cluster's state couldn't be uploaded to the bucket.
    StateBackupFailed {
        /// Why.
        why: String,
    },
    /// A transfer has ended.
    Transfer {
        /// The volume.
        name: VolumeName,
        /// What it was for.
        kind: TransferKind,
        /// The node for the new copy.
        node: NodeId,
        /// Why it has failed, if it has.
        failure: Option<String>,
    },
    /// Something happened to the certificate of a hostname.
    Certificate {
        /// The hostname.
        host: RouteHost,
        /// What happened.
        change: CertificateEvent,
    },
    /// Something happened to an app.
    App {
        /// Its name.
        name: AppName,
        /// Who did it.
        by: Actor,
        /// What happened.
        change: AppEvent,
    },
    /// An analysis template was created, changed or deleted.
    AnalysisTemplate {
        /// Its name.
        name: MetricName,
        /// Who did it.
        by: Actor,
        /// What happened.
        change: AnalysisTemplateChange,
    },
}

/// A change of an analysis template.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[derive(Display)]
#[strum(serialize_all = "kebab-case")]
pub enum AnalysisTemplateChange {
    /// It is new.
    Created,
    /// It has other metrics or arguments.
    Changed,
    /// It no longer exists.
    Deleted,
}

/// What happened to the certificate of a hostname.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum CertificateEvent {
    /// Somebody asked for a new one.
    Requested(Actor),
    /// There is a new one.
    Issued,
    /// The order failed, for this reason.
    Failed(String),
}

/// A change of a secret or a config.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum FileChange {
    /// It was created with its first version.
    Created,
    /// It got this version.
    Updated(FileVersion),
    /// It was deleted.
    Removed,
}

/// A change of a service.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum ServiceChange {
    /// It was created with its first revision.
    Created,
    /// It got a new spec, which results in this revision.
    Updated(RevisionNumber),
    /// Its number of replicas changed.
    Scaled {
        /// The previous number.
        from: u32,
        /// The new number.
        to: u32,
    },
    /// The autoscaler changed its number of replicas.
    Autoscaled {
        /// The previous number.
        from: u32,
        /// The new number.
        to: u32,
        /// The reason.
        reason: String,
    },
    /// Its `advance` changed, for this reason.
    Declared(Advance, String),
    /// The image policy found this about the image that it's about to get.
    Verified(String),
    /// Its tasks will be replaced by identical ones.
    Restarted,
    /// The same, by Warren and for this reason, because it may not have reconnected to its
    /// database.
    RestartedToReconnect(String),
    /// It was stopped with its app.
    Stopped,
    /// It was started again.
    Started,
    /// This number of tasks will move to other nodes.
    Moved(u32),
    /// Its deletion started.
    Deleted,
    /// Its last task has ended, and the service no longer exists.
    Removed,
    /// Every slot runs this revision now.
    Accepted(RevisionNumber),
    /// It got a new spec, which waits for the current rollout to end.
    Queued,
    /// Its schedule was paused, or resumed.
    Paused(bool),
    /// Something happened to one of its runs.
    Run {
        /// The run.
        number: u32,
        /// Why it exists.
        cause: Cause,
        /// What happened.
        what: RunEvent,
    },
    /// The queued update was dropped.
    Unqueued {
        /// The author of the update.
        of: Actor,
        /// The reason.
        why: String,
    },
}

/// What happened to a run.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum RunEvent {
    /// It was created.
    Created,
    /// Its node went down, so it counts as lost unless the node reports on it later.
    NodeDown,
    /// It ended.
    Ended(RunEnd),
}

impl fmt::Display for RunEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Created => f.write_str("created"),
            Self::NodeDown => f.write_str("lost: its node is down"),
            Self::Ended(end) => write!(f, "{}: {}", end.outcome, end.message),
        }
    }
}

/// A change of a task.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum TaskChange {
    /// It was assigned to its node.
    Placed,
    /// It reached this phase. If it ended, the text says how.
    Reached(TaskPhase, String),
    /// It was taken out of traffic.
    Draining(StopReason),
    /// It was told to stop.
    Stopping(StopReason),
    /// Something happened while it was running.
    Incident(Incident),
}

/// A change of a node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum NodeChange {
    /// It joined the cluster.
    Joined,
    /// Its lease is valid again.
    Up,
    /// It no longer responds.
    Down,
    /// An operator changed its availability. For a drain, the duration is how long services may
    /// take.
    Availability(Availability, Option<Duration>),
    /// An operator changed its labels.
    Labels,
    /// It became a manager or a worker.
    Role(Role),
    /// It was removed from the cluster.
    Removed,
}

impl fmt::Display for FileChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Created => f.write_str("created"),
            Self::Updated(version) => write!(f, "given version {version}"),
            Self::Removed => f.write_str("removed"),
        }
    }
}

impl fmt::Display for CertificateEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Requested(by) => write!(f, "requested by {by}"),
            Self::Issued => f.write_str("issued"),
            Self::Failed(why) => write!(f, "not issued: {why}"),
        }
    }
}

impl fmt::Display for NodeChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Joined => f.write_str("joined"),
            Self::Up => f.write_str("is up"),
            Self::Down => f.write_str("is down"),
            Self::Availability(Availability::Active, _) => f.write_str("is active"),
            Self::Availability(Availability::Drain, None) => f.write_str("is draining"),
            Self::Availability(Availability::Drain, Some(within)) => {
                write!(f, "is draining, with a deadline of {}", span(*within))
            }
            Self::Labels => f.write_str("has new labels"),
            Self::Role(role) => write!(f, "is a {role} now"),
            Self::Removed => f.write_str("removed"),
        }
    }
}

impl ServiceChange {
    fn write(&self, f: &mut fmt::Formatter<'_>, name: &ServiceName, by: &Actor) -> fmt::Result {
        match self {
            Self::Created => write!(f, "service {name} created by {by}"),
            Self::Updated(to) => write!(f, "service {name} updated to {to} by {by}"),
            Self::Scaled { from, to } => {
                write!(f, "service {name} scaled from {from} to {to} by {by}")
            }
            Self::Autoscaled { from, to, reason } => {
                write!(f, "service {name} autoscaled from {from} to {to}: {reason}")
            }
            Self::Declared(to, why) => {
                let colon = if why.is_empty() { "" } else { ": " };
                write!(f, "service {name} set to `advance: {to}` by {by}{colon}{why}")
            }
            Self::Verified(text) => write!(f, "service {name}: image {text}"),
            Self::Moved(count) => {
                let tasks = counted(*count, "task");
                write!(f, "{by} moves {tasks} of service {name} to other nodes")
            }
            Self::Stopped => write!(f, "service {name} stopped by {by}"),
            Self::Started => write!(f, "service {name} started by {by}"),
            Self::Restarted => write!(f, "service {name} restarted by {by}"),
            Self::RestartedToReconnect(cause) => {
                write!(f, "service {name} restarted, because {cause}")
            }
            Self::Deleted => write!(f, "service {name} deleted by {by}"),
            Self::Removed => write!(f, "service {name} is gone"),
            Self::Queued => write!(f, "an update of service {name} by {by} is queued"),
            Self::Unqueued { of, why } => {
                write!(
                    f,
                    "the queued update of service {name} by {of} was dropped: {why} (by {by})"
                )
            }
            Self::Paused(true) => write!(f, "the schedule of {name} was paused by {by}"),
            Self::Paused(false) => write!(f, "the schedule of {name} was resumed by {by}"),
            Self::Run { number, cause, what } => {
                write!(f, "run {number} of {name} ({cause}) {what}")
            }
            Self::Accepted(to) => write!(f, "service {name} runs {to} on every slot"),
        }
    }
}

impl TaskChange {
    fn text(&self, host: &str) -> String {
        match self {
            Self::Placed => format!("placed on {host}"),
            Self::Reached(phase, message) if message.is_empty() => format!("{phase} on {host}"),
            Self::Reached(phase, message) => format!("{phase} on {host}: {message}"),
            Self::Draining(reason) => format!("out of traffic: {reason}"),
            Self::Incident(incident) => format!("on {host} {incident}"),
            Self::Stopping(reason) => format!("stopping on {host}: {reason}"),
        }
    }
}

impl VolumeChange {
    fn text(&self, host: impl Fn(NodeId) -> String) -> String {
        match *self {
            Self::Tracked(ref tracked) => format!("created on {}", host(tracked.node)),
            Self::Created(Some(node)) => format!("created on {}", host(node)),
            Self::Created(None) => "created for all nodes".to_owned(),
            Self::Adopted(node) => format!("adopted on {}", host(node)),
            Self::AdoptedMount(node) => format!("adopted on {}, with access to it", host(node)),
            Self::Forgotten => "forgotten".to_owned(),
            Self::Deleted => "deleted".to_owned(),
            Self::Resolved(_) | Self::Measured { .. } => "measured".to_owned(),
        }
    }
}

impl fmt::Display for EventKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.write(f, |node| node.to_string())
    }
}

impl EventKind {
    /// Describes the event to users. `host` gives the names of nodes, which an event does not
    /// store.
    #[must_use]
    pub fn text(&self, host: impl Fn(NodeId) -> String) -> String {
        fmt::from_fn(|f| self.write(f, &host)).to_string()
    }

    /// Whether it's only a step on a task's way to running or stopping, each of which has an event
    /// of its own.
    #[must_use]
    pub fn is_routine(&self) -> bool {
        let Self::Task { change, .. } = self else { return false };
        match change {
            TaskChange::Placed | TaskChange::Draining(_) => true,
            TaskChange::Reached(phase, _) => *phase < TaskPhase::Running,
            // Only `Stopping` says why a task has stopped.
            TaskChange::Stopping(_) | TaskChange::Incident(_) => false,
        }
    }

    /// The service that the event is about, directly or through one of its tasks.
    #[must_use]
    pub const fn service(&self) -> Option<ServiceId> {
        let (Self::Service { id, .. }
        | Self::Task { service: id, .. }
        | Self::Rollout { service: id, .. }) = self
        else {
            return None;
        };
        Some(*id)
    }

    fn write(&self, f: &mut fmt::Formatter<'_>, host: impl Fn(NodeId) -> String) -> fmt::Result {
        match self {
            Self::ClusterCreated => f.write_str("cluster created"),
            Self::EpochBegan { epoch, manager } => {
                write!(f, "the cluster continues from {} as epoch {epoch}", host(*manager))
            }
            Self::LevelRaised { to } => {
                write!(f, "nodes must support feature level {to} from now on")
            }
            Self::Service { name, by, change, .. } => change.write(f, name, by),
            Self::App { name, by, change } => {
                write!(f, "app {name}: {change}")?;
                if by.is_person() { write!(f, " (by {by})") } else { Ok(()) }
            }
            Self::Task { id, name, slot, revision, node, change, .. } => {
                let change = change.text(&host(*node));
                write!(f, "task {name}.{slot} ({id}, {revision}) {change}")
            }
            Self::Rollout { id, name, from, to, by, what, .. } => {
                write!(f, "rollout {id} of {name} to {to}: {}", what.text(*from, *to))?;
                if by.is_person() { write!(f, " (by {by})") } else { Ok(()) }
            }
            Self::Freeze { service, reason, by } => {
                match service {
                    Some(name) => write!(f, "rollouts of {name} ")?,
                    None => f.write_str("all rollouts ")?,
                }
                match reason {
                    Some(reason) => write!(f, "frozen by {by}: {reason}"),
                    None => write!(f, "unfrozen by {by}"),
                }
            }
            Self::File { kind, name, by, change } => write!(f, "{kind} {name} {change} by {by}"),
            Self::Volume { name, by, change } => {
                write!(f, "volume {name} {}", change.text(host))?;
                if by.is_person() { write!(f, " by {by}") } else { Ok(()) }
            }
            Self::StateBackupFailed { why } => {
                write!(f, "backup of the cluster's state failed: {why}")
            }
            Self::Transfer { name, kind, node, failure } => match failure {
                Some(why) => write!(f, "{kind} of volume {name} failed: {why}"),
                None => write!(f, "{kind} of volume {name} succeeded on {}", host(*node)),
            },
            Self::Node { id, hostname, change } => write!(f, "node {hostname} ({id}) {change}"),
            Self::Certificate { host, change } => write!(f, "certificate for {host} {change}"),
            Self::AnalysisTemplate { name, by, change } => {
                write!(f, "analysis template {name} {change} by {by}")
            }
        }
    }
}
