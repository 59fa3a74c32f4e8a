//! What a node reports about one task.

use crate::objects::task::{TaskEnd, TaskPhase};
use crate::prefetch::Prefetch;
use crate::smoke::SmokeStatus;

/// The status of a task, as its node reports it to the leader.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct TaskStatus {
    /// The phase of the task.
    pub phase: TaskPhase,
    /// Whether the task may get traffic.
    pub ready: bool,
    /// Whether the task is only unready because it has stopped listening, or because of failed
    /// health probes, too few to fail its check. It then still gets traffic if no other task can
    /// take it.
    pub is_suspect: bool,
    /// Whether the last health probe succeeded. Absent without a health check, or before its first
    /// result.
    pub healthy: Option<bool>,
    /// Whether its node is stopping it because that check has failed, or last stopped it for that.
    /// A probe that only fails because the task is crashing doesn't count.
    pub was_unhealthy: bool,
    /// How far its smoke test is.
    pub smoke: SmokeStatus,
    /// Whether its watched mounts have changed, or its node can't tell.
    pub has_changed_mounts: bool,
    /// Whether a task with watched mounts has had a connection with anyone but its node, or the
    /// node can't tell.
    pub is_exposed: bool,
    /// How far its node is with the image of its successor, if it was asked for that.
    pub prefetch: Option<Prefetch>,
    /// How many of its processes were OOM-killed, as far as this agent knows.
    pub oom_kills: u32,
    /// The number of restarts in place within the policy's window, after exits of its own.
    pub restarts: u32,
    /// How often a restart of the runtime or the machine has stopped it within that window.
    pub interruptions: u32,
    /// How often it has exited abnormally, as far as this agent knows.
    pub crashes: u32,
    /// How it exited before its latest restart in place, as readable text. Empty if it had none.
    pub last_exit: String,
    /// Whether the task has exited and is waiting for a restart in place.
    pub waiting: bool,
    /// Whether the runtime is unresponsive. The other fields then contain the last known values.
    pub unseen: bool,
    /// What the task is doing or what is wrong, as readable text.
    pub detail: String,
    /// How the task ended, if its phase is final.
    pub end: Option<TaskEnd>,
}
