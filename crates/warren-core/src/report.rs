//! Reports what services are waiting for, as data. `warren why`, `service ps` and the live progress
//! print this and nothing else.

use crate::id::{Generation, RevisionNumber, RolloutId, ServiceId, Slot, TaskId};
use crate::objects::service::Actor;
use crate::objects::service::Service;
use crate::objects::task::{StopReason, TaskPhase};
use crate::objects::transfer::TransferKind;
use crate::objects::volume::restore_advice;
use crate::objects::volume_copy::EngineVolume;
use crate::rollout::RolloutWait;
use crate::scheduler::{Explain, Obstacle};
use crate::spec::{Image, ServiceName, VolumeName};
use crate::time::ClusterTime;
use crate::units::counted;
use std::collections::BTreeMap;
use std::fmt;
use strum::Display;

/// The maximum number of waits listed per service, as many as anyone will read. The rest are only
/// counted, in `more`.
pub const WAITS_LISTED: usize = 25;

/// Everything unfinished, and what it is waiting for.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Report {
    /// The reports of all services.
    pub services: BTreeMap<ServiceId, ServiceReport>,
    /// Why the steps of releases can't be taken yet, by the names of their services.
    pub releases: BTreeMap<ServiceName, String>,
    /// Why an app's pages haven't worked since a restart, by the service that was restarted.
    pub failing_pages: BTreeMap<ServiceId, String>,
}

impl Report {
    /// What the current rollout of a service is waiting for.
    pub fn rollout_waits(&self, service: &Service) -> impl Iterator<Item = &RolloutWait> + use<'_> {
        // The plan may be older than the last change of `advance`.
        let advance = service.spec.advance;
        let waits = self.services.get(&service.id).into_iter().flat_map(|report| &report.waits);
        waits.filter_map(move |wait| {
            let WaitReason::Rollout(wait) = &wait.reason else { return None };
            let is_outdated = matches!(wait, RolloutWait::Declared(planned) if *planned != advance);
            (!is_outdated).then_some(wait)
        })
    }
}

/// The status of a service in one word.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[derive(Display)]
#[strum(serialize_all = "kebab-case")]
pub enum ServiceStatus {
    /// Every wanted task is ready, or has completed.
    #[default]
    Running,
    /// Every task has exited successfully, and won't be restarted.
    Completed,
    /// A task has failed, and the restart policy doesn't restart it.
    Failed,
    /// Tasks are being replaced.
    Updating,
    /// Tasks are missing or not ready yet.
    Pending,
    /// Tasks fail repeatedly.
    CrashLooping,
    /// It was stopped with its app. Its last tasks may still be exiting.
    Stopped,
    /// The service is being deleted.
    Deleting,
}

/// The report of one service.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct ServiceReport {
    /// The generation of the service that was planned.
    pub generation: Generation,
    /// Its status in one word.
    pub status: ServiceStatus,
    /// The number of wanted tasks.
    pub desired: u32,
    /// The number of tasks that completed and are not wanted again.
    pub completed: u32,
    /// The number of tasks that failed and won't be restarted.
    pub failed: u32,
    /// The number of running tasks.
    pub running: u32,
    /// The number of tasks that get traffic.
    pub ready: u32,
    /// Whether it needs more tasks than `autoscale.max` or the nodes allow.
    pub is_limited: bool,
    /// What the service is waiting for, at most [`WAITS_LISTED`] entries.
    pub waits: Vec<Wait>,
    /// The number of waits that are not listed.
    pub more: u32,
}

impl ServiceReport {
    pub(crate) fn wait(&mut self, wait: Wait) {
        if self.waits.len() < WAITS_LISTED {
            self.waits.push(wait);
        } else {
            self.more += 1;
        }
    }
}

/// One thing that a service is waiting for.
#[derive(Clone, PartialEq, Debug)]
pub struct Wait {
    /// The slot that is waiting. Absent if the whole service is.
    pub slot: Option<Slot>,
    /// What it is waiting for.
    pub reason: WaitReason,
    /// Since when, if known.
    pub since: Option<ClusterTime>,
    /// When the wait ends on its own. Absent if that depends on something else.
    pub until: Option<ClusterTime>,
}

/// What a service or a slot is waiting for.
#[derive(Clone, PartialEq, Debug)]
pub enum WaitReason {
    /// No node fits.
    NoNode {
        /// The number of tasks without a node.
        missing: u32,
        /// Why each node does not fit.
        explain: Explain,
    },
    /// The task cannot run on the node that has its volume.
    Volume {
        /// The volume.
        name: VolumeName,
        /// The name of the node that has its data.
        node: String,
        /// Why the task cannot run there.
        obstacle: Obstacle,
    },
    /// The node of the task's volume no longer has it, so its data has to be restored or given up.
    MissingVolume {
        /// The volume's current copy.
        location: EngineVolume,
        /// The name of the node that had its data.
        node: String,
    },
    /// The task is of a version that a rollback with data is leaving.
    DataRollback,
    /// The service was renamed, and a task with its other name still has the data.
    Renamed {
        /// That name.
        other: ServiceName,
    },
    /// The task's volume is about to switch to another copy.
    Transfer {
        /// The volume.
        name: VolumeName,
        /// Why it switches.
        kind: TransferKind,
    },
    /// The slot's tasks have failed, and the next one starts later.
    BackOff {
        /// The number of consecutive failures.
        failures: u32,
        /// How the last one exited.
        last: String,
    },
    /// The node is starting the task.
    Starting {
        /// The task.
        task: TaskId,
        /// The name of the node that runs it.
        node: String,
        /// The phase of the task.
        phase: TaskPhase,
        /// Details from the node.
        detail: String,
    },
    /// The task's node is down, and will fence the task by stopping it on its own.
    CutOff {
        /// The task.
        task: TaskId,
        /// The name of the node that runs it.
        node: String,
    },
    /// The task is running but not ready.
    NotReady {
        /// The task.
        task: TaskId,
        /// The number of restarts in place so far.
        restarts: u32,
        /// The result of its check.
        detail: String,
    },
    /// The task is ready, and has to stay ready for `min_ready`.
    MinReady {
        /// The task.
        task: TaskId,
    },
    /// A task is up again after repeated crashes, and has to outlast its earlier runs.
    Recovering {
        /// How its last run ended. Empty if that's unknown.
        detail: String,
    },
    /// Tasks of another revision or restart round, or on a draining node, have to be replaced.
    Replacing {
        /// The number of tasks left.
        left: u32,
        /// The revision that replaces them.
        revision: RevisionNumber,
        /// What currently limits the replacement.
        limit: &'static str,
    },
    /// An update is queued until the current rollout ends.
    Queued {
        /// The rollout that it will become.
        rollout: RolloutId,
        /// Who wrote the update.
        by: Actor,
        /// The image of the update.
        image: Image,
        /// The rollout for which it is waiting.
        behind: RolloutId,
    },
    /// A run is waiting.
    Run {
        /// Its number.
        number: u32,
        /// What it's waiting for.
        reason: Box<WaitReason>,
    },
    /// The node of a run is down.
    RunLost {
        /// The name of the node.
        node: String,
    },
    /// A new service starts no tasks, because a hook or a `pre_start` step didn't succeed.
    Unprepared {
        /// How its rollout ended.
        why: String,
    },
    /// The autoscaler can't follow the load, for this reason.
    Autoscale(String),
    /// A new leader has not yet heard from every node about its tasks.
    Listening,
    /// The current rollout is waiting.
    Rollout(RolloutWait),
    /// The task has to stop, but is needed until others are ready.
    Held {
        /// The task.
        task: TaskId,
        /// Why the task stops.
        reason: StopReason,
    },
    /// The task gets no new traffic, but clients may still use it: those that have its address from
    /// DNS, and those with open requests.
    Draining {
        /// The task.
        task: TaskId,
        /// Why the task stops.
        reason: StopReason,
    },
    /// The node is stopping the task.
    Stopping {
        /// The task.
        task: TaskId,
        /// The name of the node that runs it.
        node: String,
        /// Why the task stops.
        reason: StopReason,
    },
}

const DATA_ROLLBACK: &str = "this version must not start on the older data that `warren app rollback --with-data` \
    restores. If that has failed, run it again, or deploy";

impl WaitReason {
    /// The task that has to start or stop, if the wait is for one.
    #[must_use]
    pub const fn task(&self) -> Option<TaskId> {
        if let Self::Starting { task, .. }
        | Self::NotReady { task, .. }
        | Self::MinReady { task }
        | Self::Held { task, .. }
        | Self::Draining { task, .. }
        | Self::Stopping { task, .. } = self
        {
            return Some(*task);
        }
        None
    }
}

impl fmt::Display for WaitReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoNode { missing, explain } => write!(f, "{missing} without a node: {explain}"),
            Self::Volume { name, node, obstacle } => {
                write!(f, "volume {name} is on {node}{}", at_volume(name, node, obstacle))
            }
            Self::MissingVolume { location, node } => f.write_str(&restore_advice(location, node)),
            Self::Renamed { other } => write!(f, "waiting until {other} has let go of its data"),
            Self::DataRollback => f.write_str(DATA_ROLLBACK),
            Self::Transfer { name, kind } => write!(f, "waiting for the {kind} of volume {name}"),
            Self::BackOff { failures, last } => {
                write!(f, "failed {} in a row, last: {last}", counted(*failures, "time"))
            }
            Self::Starting { task, node, phase, detail } => {
                write_with_detail(f, &format!("{task} is {phase} on {node}"), detail)
            }
            Self::CutOff { task, node } => {
                write!(f, "{node} is down: the replacement of {task} ")?;
                f.write_str("waits until it has stopped there")
            }
            Self::NotReady { task, restarts, detail } => {
                write!(f, "{task} is not ready")?;
                if *restarts > 0 {
                    write!(f, " and was restarted {}", counted(*restarts, "time"))?;
                }
                if detail.is_empty() { Ok(()) } else { write!(f, ": {detail}") }
            }
            Self::MinReady { task } => write!(f, "{task} is ready and being watched"),
            Self::Recovering { detail } => {
                write_with_detail(f, "a task has crashed repeatedly, and is being watched", detail)
            }
            Self::Replacing { left, revision, limit } => {
                let tasks = counted(*left, "task");
                write!(f, "{tasks} still to be replaced by {revision} ({limit})")
            }
            Self::Queued { rollout, by, image, behind } => {
                write!(
                    f,
                    "the update by {by} to {image} (rollout {rollout}) waits for the end of {behind}"
                )
            }
            Self::Run { number, reason } => write!(f, "run {number}: {reason}"),
            Self::RunLost { node } => write!(
                f,
                "lost, because {node} is down. It may still be running, so Warren waits for {node} or the run's \
                 timeout; `warren job stop` gives it up"
            ),
            Self::Unprepared { why } => {
                write!(f, "{why}; update the service, or run `warren rollout retry`")
            }
            Self::Autoscale(why) => write!(f, "autoscaling {why}"),
            Self::Listening => {
                f.write_str("the new leader is waiting until nodes have reported all tasks")
            }
            Self::Rollout(wait) => write!(f, "rollout: {wait}"),
            Self::Held { task, reason } => {
                write!(f, "{task} ({reason}) stays until enough others are ready")
            }
            Self::Draining { task, reason } => {
                write!(
                    f,
                    "{task} ({reason}) gets no new traffic, and stops when its clients are gone"
                )
            }
            Self::Stopping { task, node, reason } => {
                write!(f, "{task} ({reason}) is being stopped on {node}")
            }
        }
    }
}

fn write_with_detail(f: &mut fmt::Formatter<'_>, text: &str, detail: &str) -> fmt::Result {
    if detail.is_empty() { f.write_str(text) } else { write!(f, "{text}: {detail}") }
}

/// Describes why a task cannot run on the node that has its volume, and what to do about it.
fn at_volume(name: &VolumeName, node: &str, obstacle: &Obstacle) -> String {
    let empty = format!("`warren volume forget {name}` to start with an empty volume");
    if *obstacle == Obstacle::Down {
        format!(
            ", which is down. Wait for {node}, run `warren volume restore {name}` if it has a backup or a snapshot, or \
             run {empty}"
        )
    } else if *obstacle == Obstacle::Draining {
        format!(
            ", which is draining. Run `warren node activate {node}`, or `warren volume move {name} --to NODE`"
        )
    } else if *obstacle == Obstacle::Removed {
        format!(
            ", which was removed from the cluster. If its machine has joined again, run `warren volume create {name} \
             --node NODE`. If the data is lost, run `warren volume restore {name}` for a backup, or {empty}"
        )
    } else {
        format!(
            ", where the task does not fit: {obstacle}. It cannot run elsewhere without its data"
        )
    }
}
