//! The plan of the leader: what should happen next for all services, and what each unfinished
//! change waits for.
//!
//! Each plan is computed from the replicated state ([`State`]) and the reports of agents
//! ([`Observed`]). Nothing is remembered between plans. A converged cluster has an empty plan.

mod afterwards;
mod autoscale;
mod baseline;
mod bystanders;
mod data;
mod disturbance;
mod drain;
mod findings;
mod health;
mod idle;
mod old_pages;
mod paused;
mod prefetch;
mod probation;
mod reconnect;
mod release;
mod replace;
mod rollout;
mod runs;
mod runtime_outage;
mod service;
mod slots;
mod smoke;
mod start;
mod store_restart;
mod task_counts;
mod task_view;
mod transfers;
mod transitions;
mod verify;
mod wanted_slots;
mod way_back;

pub(crate) use slots::is_done;

use crate::command::Command;
use crate::id::{NodeId, RevisionNumber, ServiceId, TaskId};
use crate::leader_view::LeaderView;
use crate::objects::node::{Availability, Node};
use crate::objects::service::Service;
use crate::objects::task::{StopReason, Task};
use crate::observed::Observed;
use crate::report::Report;
use crate::scheduler::NodeSet;
use crate::spec::RUN_TIMEOUT;
use crate::state::State;
use crate::time::ClusterTime;
use std::cell::{OnceCell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use task_view::TaskView;

/// The maximum number of placements in one command. This limits the size of a log entry (about 30
/// bytes each).
const PLACEMENTS_PER_COMMAND: usize = 1_000;

/// The maximum time that a node needs to notice that it is cut off, and to confirm that the tasks
/// it kills have exited.
const STOP_SLACK: Duration = Duration::from_secs(5);

/// The commands to propose, and when to plan again.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Plan {
    /// The commands to propose, in this order. Each carries a guard against a changed state. If one
    /// is refused, the next round plans it again.
    pub commands: Vec<Command>,
    /// When to plan again at the latest, even if nothing changes before.
    pub wake_at: Option<ClusterTime>,
    /// What each unfinished change waits for.
    pub report: Report,
}

/// Plans all services.
#[must_use]
pub fn plan(state: &State, observed: &Observed, now: ClusterTime) -> Plan {
    let mut commands = node_commands(state, now);
    commands.extend(runtime_outage::lose_stopping(LeaderView { state, observed, now }));
    let after = state.predict(&commands, now);

    let mut planner = Planner::new(after.as_ref().unwrap_or(state), observed, now);
    planner.plan.commands = commands;
    planner.wake_for_nodes();

    let by_service = Arc::clone(&planner.tasks);
    for service in state.services() {
        let tasks = by_service.get(&service.id).map_or(&[][..], Vec::as_slice);
        service::plan(&mut planner, service, tasks);
    }
    start::place_idle(&mut planner);
    for app in state.apps() {
        release::plan(&mut planner, app);
        let services: Vec<_> = state.services_of(&app.name).map(Arc::as_ref).collect();
        reconnect::plan(&mut planner, &services);
    }
    for service in state.services() {
        afterwards::check_restart(&mut planner, service);
    }
    transfers::plan(&mut planner);
    planner.plan
}

/// The commands that do not depend on the rest of the plan. They mark tasks on dead nodes as lost,
/// and drain the tasks of draining nodes that cannot wait for a replacement. The rest of the plan
/// starts from their result.
fn node_commands(state: &State, now: ClusterTime) -> Vec<Command> {
    let mut commands = Vec::new();
    for node in state.nodes() {
        if !node.up {
            let live_tasks = state.tasks_on(node.id).filter(|task| task.is_live());
            let gone = live_tasks.filter(|task| ends_at(state, node, task) <= now);
            let tasks: Vec<_> = gone.map(|task| task.id).collect();
            if !tasks.is_empty() {
                commands.push(Command::LoseTasks { node: node.id, runtime_down: false, tasks });
            }
        } else if node.availability == Availability::Drain {
            evict(state, node, now, &mut commands);
        }
    }
    commands
}

/// When a task on a node that is down may be replaced: it no longer runs, or its service accepts
/// two copies. The node hasn't heard from a leader since before it was marked as down.
fn ends_at(state: &State, node: &Node, task: &Task) -> ClusterTime {
    let Some(service) = state.service(task.service) else { return node.since };
    let span = match service.runs.of_task(task.id) {
        // A run may finish out of sight, and its node can report that later. Whoever stops it gives
        // up on that.
        Some(run) => task.is_wanted().then(|| run.timeout().unwrap_or(RUN_TIMEOUT)),
        None => service.spec.restart.on_disconnect.stop_after(),
    };
    let Some(span) = span else { return node.since };

    let stop = template_of(service, task.revision).map(|template| template.stop.timeout);
    node.since.after(span + stop.unwrap_or_default() + STOP_SLACK)
}

/// Drains tasks on a draining node, even if their services then have too few tasks. After the
/// deadline, these are all tasks. Before it, these are tasks that no other node can replace,
/// because their service shares a volume of this one.
fn evict(state: &State, node: &Node, now: ClusterTime, commands: &mut Vec<Command>) {
    let overdue = node.is_overdue(now);
    let reason = if overdue { StopReason::Overdue } else { StopReason::VolumeStays };

    let mut by_service: BTreeMap<ServiceId, Vec<TaskId>> = BTreeMap::new();
    for task in state.tasks_on(node.id).filter(|task| task.is_wanted() && !task.slot.is_run()) {
        if overdue || state.shares_volume_of_node(task) {
            by_service.entry(task.service).or_default().push(task.id);
        }
    }

    for (service, tasks) in by_service {
        let Some(expect) = state.service(service).map(|service| service.generation) else {
            continue;
        };
        commands.push(Command::DrainTasks { service, expect, tasks, reason });
    }
}

/// The input and output of one round of planning.
struct Planner<'a> {
    state: &'a State,
    observed: &'a Observed,
    now: ClusterTime,
    tasks: Arc<BTreeMap<ServiceId, Vec<TaskView<'a>>>>,
    nodes: Option<NodeSet<'a>>,
    /// When all DNS servers serve a traffic epoch. Tasks that were drained together share one.
    settled: RefCell<BTreeMap<(u64, ClusterTime), ClusterTime>>,
    /// The draining tasks that no client uses any longer. This depends on every node, so it is
    /// computed once.
    drained: OnceCell<BTreeSet<TaskId>>,
    idle_tasks: Option<idle::IdleTasks<'a>>,
    /// The slots for idle tasks, which are placed after those of all services that have traffic.
    idle_slots: Vec<start::IdleSlots<'a>>,
    plan: Plan,
}

impl<'a> Planner<'a> {
    fn new(state: &'a State, observed: &'a Observed, now: ClusterTime) -> Self {
        let tasks = Arc::new(task_view::by_service(state, observed));
        Self {
            state,
            observed,
            now,
            tasks,
            nodes: None,
            settled: RefCell::default(),
            drained: OnceCell::new(),
            idle_tasks: None,
            idle_slots: Vec::new(),
            plan: Plan::default(),
        }
    }

    const fn view(&self) -> LeaderView<'a> {
        LeaderView { state: self.state, observed: self.observed, now: self.now }
    }

    fn node(&self, id: NodeId) -> Option<&'a Node> {
        self.state.node(id).map(Arc::as_ref)
    }

    fn tasks_of(&self, service: &Service) -> &[TaskView<'a>] {
        self.tasks.get(&service.id).map_or(&[], Vec::as_slice)
    }

    /// Plans again at `at`, or earlier. This plan has already handled everything that was due
    /// before now.
    fn wake(&mut self, at: ClusterTime) {
        if at <= self.now {
            return;
        }
        let earlier = self.plan.wake_at.map_or(at, |wake| wake.min(at));
        self.plan.wake_at = Some(earlier);
    }

    /// Plans again when the drain deadline of a node with remaining tasks passes, and when a task
    /// on a dead node must have fenced itself.
    fn wake_for_nodes(&mut self) {
        let state = self.state;
        for node in state.nodes().filter(|node| !node.up) {
            for task in state.tasks_on(node.id).filter(|task| task.is_live()) {
                self.wake(ends_at(state, node, task));
            }
        }

        for node in state.nodes() {
            if let Some(at) = runtime_outage::given_up_at(self.view(), node.id) {
                self.wake(at);
            }
        }

        for (node, until) in state.nodes().filter_map(|node| Some((node.id, node.drain_until?))) {
            if state.tasks_on(node).any(|task| task.is_wanted()) {
                self.wake(until);
            }
        }
    }

    /// The free resources of the nodes. They are counted when the first task needs placing.
    fn nodes(&mut self) -> &mut NodeSet<'a> {
        self.nodes.get_or_insert_with(|| {
            free_resources(self.state, &self.tasks).with_outages(self.observed)
        })
    }
}

fn free_resources<'a>(
    state: &'a State,
    tasks: &BTreeMap<ServiceId, Vec<TaskView<'a>>>,
) -> NodeSet<'a> {
    let mut nodes = NodeSet::empty(state.nodes().map(Arc::as_ref));
    for (id, tasks) in tasks {
        let Some(service) = state.service(*id) else { continue };
        for task in tasks.iter().filter(|task| task.is_live()) {
            let template = template_of(service, task.revision);
            if let (Some(index), Some(template)) = (nodes.index_of(task.node), template) {
                nodes.reserve(index, template);
            }
        }
    }

    // Runs are outside the slots, so `tasks` doesn't include them.
    for service in state.services() {
        for task in service.runs.live().filter_map(|run| state.task(run.task?)) {
            if let Some(index) = nodes.index_of(task.node)
                && let Some(template) = service.template_of(task)
            {
                nodes.reserve(index, &template);
            }
        }
    }
    nodes
}

fn template_of(service: &Service, number: RevisionNumber) -> Option<&crate::spec::Template> {
    service.revisions.get(&number).map(|revision| &revision.template)
}

#[cfg(test)]
mod tests;
