//! Preempts idle tasks: those that run without traffic, such as blue on standby or green before the switch.
//!
//! They only get the room that no task with traffic needs, in any service. So they're placed last in each plan, and
//! they stop if such a task fits nowhere else.

use super::Planner;
use super::task_view::TaskView;
use super::template_of;
use crate::id::{NodeId, RevisionNumber};
use crate::objects::service::Service;
use crate::objects::task::StopReason;
use crate::scheduler::{self, Group, Presence};
use crate::traffic::has_weight;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The idle tasks on each node whose room hasn't been claimed in this plan. Those that are already stopping come first.
pub(super) type IdleTasks<'a> = BTreeMap<NodeId, Vec<TaskView<'a>>>;

/// Which idle tasks a claim for room may count on.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Victims {
    AlreadyStopping,
    All,
}

/// Tells the tasks of one service that visitors reach, or would if they were ready, from the idle ones.
pub(super) struct Activity<'a> {
    service: &'a Service,
    /// The revision that serves without a weight, if any.
    stand_in: Option<RevisionNumber>,
}

impl<'a> Activity<'a> {
    pub(super) fn of(service: &'a Service, tasks: &[TaskView<'_>]) -> Self {
        let serving = || tasks.iter().filter(|task| task.is_serving());
        let is_served = serving().any(|task| has_weight(&service.split.weights, task.revision));
        let serves = |revision: &RevisionNumber| serving().any(|task| task.revision == *revision);

        let stand_in = if is_served { None } else { service.stand_ins().into_iter().find(serves) };
        Self { service, stand_in }
    }

    /// Whether ready tasks of `revision` get traffic.
    pub(super) fn has_traffic(&self, revision: RevisionNumber) -> bool {
        has_weight(&self.service.split.weights, revision) || self.stand_in == Some(revision)
    }

    /// Whether tasks of `revision` have traffic, or are what a rollback waits for.
    pub(super) fn is_needed(&self, revision: RevisionNumber) -> bool {
        let rollout = self.service.active_rollout();
        let is_way_back = rollout.is_some_and(|rollout| rollout.is_rollback());
        self.has_traffic(revision) || (is_way_back && revision == self.service.current)
    }

    fn is_idle(&self, task: &TaskView<'_>) -> bool {
        // An unready task of a version that has failed won't be missed either.
        let has_failed = self.service.active_rollout().is_some_and(|rollout| {
            let is_paused = rollout.is_paused_by_failure() && !rollout.is_beside();
            task.revision == rollout.to
                && (rollout.phase.is_back() || is_paused)
                && !rollout.data.exists()
        });
        task.is_live() && (!self.is_needed(task.revision) || (has_failed && !task.is_serving()))
    }
}

impl<'a> Planner<'a> {
    /// Makes idle tasks give up the room for one task of `group`, on the node `only` or else on any. Returns whether
    /// they have enough. A later plan places the task, when they have exited.
    pub(super) fn preempt(
        &mut self,
        group: &Group<'_>,
        only: Option<NodeId>,
        presence: &mut Presence<'a>,
    ) -> bool {
        let nodes = self.idle_tasks().keys().copied();
        let nodes: Vec<_> = nodes.filter(|node| only.is_none_or(|only| only == *node)).collect();

        // Room that's being freed comes first, or every plan would stop more tasks for the same claim.
        for victims in [Victims::AlreadyStopping, Victims::All] {
            for node in &nodes {
                if let Some(count) = self.victim_count(group, *node, victims, presence) {
                    self.take_room(group, *node, count);
                    return true;
                }
            }
        }
        false
    }

    /// How many of a node's idle tasks have to exit before a task of `group` fits there. `None` if all aren't enough.
    fn victim_count(
        &mut self,
        group: &Group<'_>,
        id: NodeId,
        victims: Victims,
        presence: &mut Presence<'a>,
    ) -> Option<usize> {
        let state = self.state;
        let node = self.node(id)?;
        let index = self.nodes().index_of(id)?;
        let mut scratch_nodes = self.nodes().only(index);

        let idle = self.idle_tasks().get(&id)?.iter();
        let idle = idle.filter(|task| victims == Victims::All || !task.is_wanted());
        for (position, task) in idle.enumerate() {
            scratch_nodes.release(0, template_of(state.service(task.service)?, task.revision)?);
            if scheduler::place_on(group, node, &mut scratch_nodes, presence).is_ok() {
                return Some(position + 1);
            }
        }
        None
    }

    /// Drains the first `count` idle tasks of a node, and keeps other tasks from taking their room in this plan.
    fn take_room(&mut self, group: &Group<'_>, node: NodeId, count: usize) {
        if let Some(index) = self.nodes().index_of(node) {
            self.nodes().reserve(index, group.template);
        }

        let Some(idle) = self.idle_tasks().get_mut(&node) else { return };
        let victims: Vec<_> = idle.drain(..count).filter(|task| task.is_wanted()).collect();
        for task in victims {
            if let Some(service) = self.state.service(task.service) {
                self.drain(service, vec![task.id], StopReason::GaveWay);
            }
        }
    }

    /// The idle tasks by node, computed when the first task finds no node.
    fn idle_tasks(&mut self) -> &mut IdleTasks<'a> {
        self.idle_tasks.get_or_insert_with(|| {
            let mut by_node = IdleTasks::new();

            // A task that may be migrating data is never interrupted for room.
            let may_yield = |service: &&Arc<Service>| {
                service.rollout.is_some() && !self.state.may_be_migrating(service)
            };
            for service in self.state.services().filter(may_yield) {
                let tasks = self.tasks.get(&service.id).map_or(&[][..], Vec::as_slice);
                let activity = Activity::of(service, tasks);
                for task in tasks.iter().filter(|task| activity.is_idle(task)) {
                    by_node.entry(task.node).or_default().push(*task);
                }
            }

            for tasks in by_node.values_mut() {
                tasks.sort_by_key(|task| (task.is_wanted(), task.is_ready()));
            }
            by_node
        })
    }
}
