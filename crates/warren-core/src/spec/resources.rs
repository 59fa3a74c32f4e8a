//! The resource limits and reservations of a task.

use super::form::is_unset;
use crate::units::{Bytes, MilliCpu};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Limits (enforced by the runtime) and reservations (counted by the scheduler). Without a
/// reservation, the limit is reserved, so that a limit alone never overcommits a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Resources {
    /// The memory limit, such as `256Mi`. A task that exceeds it is killed. At least `6Mi`.
    #[serde(skip_serializing_if = "is_unset")]
    pub memory: Option<Bytes>,
    /// How much swap a task with a memory limit may use on top of it. By default none. Needs
    /// Docker.
    #[serde(skip_serializing_if = "is_unset")]
    pub swap: Option<Bytes>,
    /// The CPU limit in cores, such as `0.5` or `500m`. A task that reaches it is throttled. At
    /// least `0.01`. The process runtime only reserves it.
    #[serde(skip_serializing_if = "is_unset")]
    pub cpus: Option<MilliCpu>,
    /// The maximum number of processes and threads. Needs Docker.
    #[serde(skip_serializing_if = "is_unset")]
    pub pids: Option<u32>,
    /// The size of `/dev/shm`, such as `256Mi`. By default Docker's, `64Mi`. What's used of it
    /// counts towards `memory`.
    #[serde(skip_serializing_if = "is_unset")]
    pub shm_size: Option<Bytes>,
    /// The memory that the scheduler reserves for each task. By default, the limit.
    #[serde(skip_serializing_if = "is_unset")]
    pub reserve_memory: Option<Bytes>,
    /// The CPU that the scheduler reserves for each task. By default, the limit.
    #[serde(skip_serializing_if = "is_unset")]
    pub reserve_cpus: Option<MilliCpu>,
}

impl Resources {
    /// The memory that the scheduler counts for one task.
    #[must_use]
    pub fn memory_reserved(&self) -> Bytes {
        self.reserve_memory.or(self.memory).unwrap_or_default()
    }

    /// The CPU that the scheduler counts for one task.
    #[must_use]
    pub fn cpu_reserved(&self) -> MilliCpu {
        self.reserve_cpus.or(self.cpus).unwrap_or_default()
    }
}
