//! A task together with the latest report about it.

use crate::id::{ServiceId, TaskId};
use crate::objects::task::Task;
use crate::observed::{Observed, TaskObserved};
use crate::rollout::RECOVERY;
use crate::state::State;
use crate::time::ClusterTime;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;

/// A task together with the latest report about it.
#[derive(Clone, Copy)]
pub(super) struct TaskView<'a> {
    pub(super) task: &'a Task,
    pub(super) status: Option<&'a TaskObserved>,
}

impl Deref for TaskView<'_> {
    type Target = Task;

    fn deref(&self) -> &Task {
        self.task
    }
}

impl TaskView<'_> {
    /// Since when the task has been ready without interruption.
    pub(super) fn ready_since(&self) -> Option<ClusterTime> {
        self.status.and_then(|status| status.ready_since)
    }

    /// Like [`Self::ready_since`], but absent for a task that only gets traffic because no other
    /// could take it.
    pub(super) fn proven_since(&self) -> Option<ClusterTime> {
        self.status.filter(|status| status.smoke.is_clear())?.ready_since
    }

    pub(super) fn is_ready(&self) -> bool {
        self.ready_since().is_some()
    }

    /// Whether the task gets traffic.
    pub(super) fn is_serving(&self) -> bool {
        self.is_routable() && self.is_ready()
    }

    /// Whether the task is unready although it's past its start: it has been ready before, has
    /// exited before, or was already there when a rollout `started`.
    pub(super) fn is_sick(&self, started: ClusterTime) -> bool {
        let is_past_start = |status: &TaskObserved| {
            status.lapses.total() > 0 || status.restarts > 0 || self.created < started
        };
        self.is_routable() && !self.is_ready() && self.status.is_some_and(is_past_start)
    }

    /// From when a task that runs without being ready is no longer worth waiting for on a way back.
    pub(super) fn sick_at(&self) -> Option<ClusterTime> {
        let unready_since = self.status?.unready_since?;
        self.is_routable().then(|| unready_since.after(RECOVERY))
    }

    /// The node's description of the task.
    pub(super) fn detail(&self) -> String {
        self.status.map(|status| status.detail.clone()).unwrap_or_default()
    }

    /// The same without the time of its next restart, for a reason that's stored.
    pub(super) fn lasting_detail(&self) -> String {
        match self.status {
            Some(status) if status.is_waiting => status.last_exit.clone(),
            Some(_) | None => self.detail(),
        }
    }

    /// How often the node has restarted the task in place.
    pub(super) fn restarts(&self) -> u32 {
        self.status.map_or(0, |status| status.restarts)
    }
}

/// The tasks in the slots of each service. Both maps are sorted by task ID, so one pass joins them.
/// Reports about tasks on a node that is down are ignored: such a task is not ready.
pub(super) fn by_service<'a>(
    state: &'a State,
    observed: &'a Observed,
) -> BTreeMap<ServiceId, Vec<TaskView<'a>>> {
    let down: BTreeSet<_> = state.nodes().filter(|node| !node.up).map(|node| node.id).collect();
    let mut reports = observed.tasks.iter().peekable();

    let mut services: BTreeMap<ServiceId, Vec<TaskView<'a>>> = BTreeMap::new();
    for task in state.tasks().filter(|task| !task.slot.is_run()) {
        while reports.next_if(|(id, _)| **id < task.id).is_some() {}
        let report = reports.next_if(|(id, _): &(&TaskId, _)| **id == task.id);

        let is_down = down.contains(&task.node);
        let status = if is_down { None } else { report.map(|(_, status)| status) };
        services.entry(task.service).or_default().push(TaskView { task, status });
    }
    services
}
