//! Preempts idle tasks: those that run without traffic, such as blue on standby or green before the
//! switch.
//!
//! They only get the room that no task with traffic needs, in any service. So they're placed last
//! in each plan, and they stop if such a task fits nowhere else.

use super::Planner;
use super::task_view::TaskView;
use super::template_of;
use crate::id::{NodeId, RevisionNumber};
use crate::objects::service::Service;
use crate::objects::task::StopReason;
use crate::scheduler::{self, Group, Presence};
use crate::traffic::{has_weight, split_rules};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The idle tasks on each node whose room hasn't been claimed in this plan. Those that are already
/// stopping come first.
pub(super) type IdleTasks<'a> = BTreeMap<NodeId, Vec<TaskView<'a>>>;

/// Which idle tasks a claim for room may count on.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Candidates {
    AlreadyStopping,
    All,
}

/// Tells the tasks of one service that visitors reach, or would if they were ready, from the idle
/// ones.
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
    /// Makes idle tasks give up the room for one task of `group`, on the node `only` or else on
    /// any. Returns whether they have enough. A later plan places the task, when they have exited.
    pub(super) fn preempt(
        &mut self,
        group: &Group<'_>,
        only: Option<NodeId>,
        presence: &mut Presence<'a>,
    ) -> bool {
        let nodes = self.idle_tasks().keys().copied();
        let nodes: Vec<_> = nodes.filter(|node| only.is_none_or(|only| only == *node)).collect();

        // Room that's being freed comes first, or every plan would stop more tasks for the same
        // claim.
        for candidates in [Candidates::AlreadyStopping, Candidates::All] {
            for node in &nodes {
                if let Some(victims) = self.find_victims(group, *node, candidates, presence) {
                    self.take_room(group, *node, &victims);
                    return true;
                }
            }
        }
        false
    }

    /// Which of a node's idle tasks have to exit before a task of `group` fits there. `None` if all
    /// aren't enough.
    fn find_victims(
        &mut self,
        group: &Group<'_>,
        id: NodeId,
        candidates: Candidates,
        presence: &mut Presence<'a>,
    ) -> Option<Vec<TaskView<'a>>> {
        let state = self.state;
        let node = self.node(id)?;
        let index = self.nodes().index_of(id)?;
        let mut scratch_nodes = self.nodes().only(index);

        let mut victims = Vec::new();
        for task in self.idle_tasks().get(&id)? {
            let owner = state.service(task.service)?;
            let may_stop = candidates == Candidates::All
                && (owner.id == group.service || !is_reserved(owner, task.revision));
            if task.is_wanted() && !may_stop {
                continue;
            }

            victims.push(*task);
            scratch_nodes.release(0, template_of(owner, task.revision)?);
            if scheduler::place_on(group, node, &mut scratch_nodes, presence).is_ok() {
                return Some(victims);
            }
        }
        None
    }

    /// Drains the victims on a node, and keeps other tasks from taking their room in this plan.
    fn take_room(&mut self, group: &Group<'_>, node: NodeId, victims: &[TaskView<'a>]) {
        if let Some(index) = self.nodes().index_of(node) {
            self.nodes().reserve(index, group.template);
        }
        if let Some(idle) = self.idle_tasks().get_mut(&node) {
            idle.retain(|task| victims.iter().all(|victim| victim.id != task.id));
        }

        for task in victims.iter().filter(|task| task.is_wanted()) {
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

/// Whether the idle tasks of a revision only give way to their own service. They have no weight,
/// but are more than a spare: they serve the requests that match a rule, or get all traffic back as
/// soon as they have recovered.
fn is_reserved(service: &Service, revision: RevisionNumber) -> bool {
    let Some(rollout) = service.active_rollout().filter(|rollout| rollout.to == revision) else {
        return false;
    };

    let is_recovering = rollout.stand_in_since.is_some() && !rollout.is_paused_by_failure();
    is_recovering || split_rules(service).is_some_and(|rules| !rules.match_rules.is_empty())
}
