//! What the agent of a simulated node knows about its tasks.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use warren_core::assignment::Assignments;
use warren_core::converge::{RuntimeStep, TaskState, TaskStatus};
use warren_core::id::TaskId;

/// The part of an agent that runs the tasks of its node.
#[derive(Clone, Debug, Default)]
pub(crate) struct Worker {
    /// The assignments that the node has accepted.
    pub(crate) assignments: Arc<Assignments>,
    /// How many containers without an assignment may stop at once, as the leader last said.
    pub(crate) stop_allowance: Option<u32>,
    pub(crate) memories: BTreeMap<TaskId, TaskState>,
    pub(in crate::world) jobs: BTreeMap<TaskId, Job>,
    pub(crate) statuses: BTreeMap<TaskId, TaskStatus>,
    /// The tasks whose status the agent still has to report.
    pub(crate) unreported: BTreeSet<TaskId>,
    /// When the worker next rechecks its tasks.
    pub(in crate::world) wake_at: Option<u64>,
}

/// The steps that are left of a task's job, and the number of the event that ends the first one.
#[derive(Clone, Debug)]
pub(crate) struct Job {
    pub(in crate::world) steps: VecDeque<RuntimeStep>,
    pub(in crate::world) event: u64,
}

impl Worker {
    /// The worker after a restart of its node. It still has its last assignments.
    pub(crate) fn restarted(&self) -> Self {
        Self { assignments: Arc::clone(&self.assignments), ..Self::default() }
    }
}
