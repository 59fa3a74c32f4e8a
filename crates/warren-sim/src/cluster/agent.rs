//! The simulated agents and their sessions. A session delivers messages in order, or it breaks.
//! Only traffic views have a lower priority, so other messages can overtake them. An agent without
//! a session keeps working, and tries one manager after the other until a leader accepts it.

use super::leader::Leader;
use super::message::{ToAgent, ToLeader};
use super::{Cluster, ClusterEvent};
use crate::world::Answers;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use warren_core::assignment::{Assignments, Want};
use warren_core::converge::stop_limit;
use warren_core::id::{NodeId, TaskId};
use warren_core::time::millis;

/// The time without messages after which an agent ends its session.
const SESSION_TIMEOUT: Duration = Duration::from_secs(3);
/// The time between two heartbeats.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
/// The wait before an unacknowledged status is resent.
const RESEND_AFTER: Duration = Duration::from_secs(60);

/// A value for each direction of a session.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Directions<T> {
    /// From the agent to the leader.
    pub(super) up: T,
    /// From the leader to the agent.
    pub(super) down: T,
}

/// The agent's side of a session, or of an attempt to open one.
#[derive(Clone, Debug)]
struct Link {
    id: u64,
    manager: usize,
    /// Whether the manager has accepted the session.
    open: bool,
    last_received: u64,
    /// When the last message in each direction arrives. Later messages cannot overtake it.
    last_arrival: Directions<u64>,
    /// The newest traffic view that is in flight. It replaces earlier ones.
    view: Option<Arc<Answers>>,
    /// The directions in which messages no longer arrive.
    lost: Directions<bool>,
}

/// The session of a simulated agent. Its [`Worker`](crate::world::state::Worker) runs the tasks.
#[derive(Clone, Debug, Default)]
pub(super) struct Agent {
    link: Option<Link>,
    links: u64,
    /// The manager to try next.
    next_manager: usize,
    tries: u32,
    /// The manager that the agent cannot reach.
    pub(super) cut_from: Option<usize>,
    /// Whether the next message and all later ones are lost, to the leader and from it.
    pub(super) loses: Directions<bool>,
    /// Until when traffic views are delayed.
    pub(super) lags_until: u64,
    /// The log index of the accepted assignments, or 0 before the first.
    applied_index: u64,
    /// The number of the last status report.
    seq: u64,
    unacked: BTreeMap<u64, BTreeSet<TaskId>>,
    /// Whether a status report is planned.
    is_report_scheduled: bool,
}

impl Agent {
    /// Whether the agent has this session with this manager, and messages arrive.
    pub(super) fn is_with(&self, manager: usize, id: u64) -> bool {
        let link = self.link.as_ref().filter(|link| link.open && !link.lost.up && !link.lost.down);
        link.is_some_and(|link| link.manager == manager && link.id == id)
    }

    /// The open session with this number.
    fn open(&self, id: u64) -> Option<&Link> {
        self.link.as_ref().filter(|link| link.id == id && link.open)
    }
}

impl Cluster {
    fn can_connect(&self, node: NodeId, manager: usize) -> bool {
        let cut = self.agents.get(&node).is_some_and(|agent| agent.cut_from == Some(manager));
        let node = self.world.nodes.get(&node);
        node.is_some_and(|node| node.up && node.reaches) && !cut && self.managers[manager].up
    }

    /// An agent without a session tries to connect to one manager.
    pub(super) fn dial(&mut self, node: NodeId) {
        let manager_count = self.managers.len();
        let is_up = self.world.nodes.get(&node).is_some_and(|node| node.up);
        let Some(agent) = self.agents.get_mut(&node) else { return };
        if !is_up || agent.link.is_some() {
            return;
        }

        let manager = agent.next_manager % manager_count;
        agent.next_manager = manager + 1;
        agent.links += 1;
        let id = agent.links;
        agent.link = Some(Link {
            id,
            manager,
            open: false,
            last_received: self.world.now,
            last_arrival: Directions::default(),
            view: None,
            lost: Directions::default(),
        });
        self.schedule(SESSION_TIMEOUT, ClusterEvent::Silent(node, id));

        if self.can_connect(node, manager) {
            let wait = self.rng.span(1, 30);
            self.schedule(wait, ClusterEvent::Attach { node, id, manager });
        } else if !self.managers[manager].up && !self.rng.one_in(8) {
            // The manager's node refuses the connection. A node without power would not respond at
            // all.
            self.disconnect(node, id);
        }
    }

    /// A manager accepts or refuses the session of an agent.
    pub(super) fn attach(&mut self, node: NodeId, id: u64, manager: usize) {
        if !self.can_connect(node, manager) {
            return;
        }
        let Some(agent) = self.agents.get(&node) else { return };
        if agent.link.as_ref().is_none_or(|link| link.id != id) {
            return;
        }

        let applied_index = agent.applied_index;
        let assignments = self.assignments(node);
        if !self.accept(manager, node, id, applied_index, &assignments) {
            // The refusal names the leader that the manager knows.
            let leader = self.leader();
            if let (Some(leader), Some(agent)) = (leader, self.agents.get_mut(&node)) {
                agent.next_manager = leader;
            }
            self.disconnect(node, id);
        }
    }

    /// The assignments that a node has accepted.
    fn assignments(&self, node: NodeId) -> Arc<Assignments> {
        let node = self.world.nodes.get(&node);
        node.map(|node| Arc::clone(&node.worker.assignments)).unwrap_or_default()
    }

    /// Ends a session or a failed attempt.
    fn disconnect(&mut self, node: NodeId, id: u64) {
        let Some(agent) = self.agents.get_mut(&node) else { return };
        let Some(link) = agent.link.take_if(|link| link.id == id) else { return };

        // Exponential backoff with jitter, which an accepted session resets.
        agent.tries = if link.open { 0 } else { (agent.tries + 1).min(5) };
        let backoff_ms = (100 << agent.tries).min(3_000);
        if link.open {
            let gone =
                ClusterEvent::Up { node, id, manager: link.manager, message: ToLeader::Gone };
            self.schedule(Duration::from_millis(20), gone);
        }

        let wait = self.rng.span(backoff_ms / 2, backoff_ms);
        self.schedule(wait, ClusterEvent::Dial(node));
    }

    /// Ends the session if no message has arrived for a while.
    pub(super) fn check_link(&mut self, node: NodeId, id: u64) {
        let now = self.world.now;
        let Some(agent) = self.agents.get(&node) else { return };
        let Some(link) = agent.link.as_ref().filter(|link| link.id == id) else { return };

        let silent = now.saturating_sub(link.last_received);
        if silent >= millis(SESSION_TIMEOUT) {
            self.disconnect(node, id);
        } else {
            let rest = Duration::from_millis(millis(SESSION_TIMEOUT) - silent);
            self.schedule(rest, ClusterEvent::Silent(node, id));
        }
    }

    /// Sends a message from a leader to an agent.
    pub(super) fn send_to_agent(&mut self, manager: usize, node: NodeId, message: ToAgent) {
        let leader = self.managers[manager].leader();
        if let Some(session) = leader.and_then(|leader| leader.sessions.get(&node)) {
            self.send_down(manager, node, session.id, message);
        }
    }

    fn send_down(&mut self, manager: usize, node: NodeId, id: u64, message: ToAgent) {
        let wait = self.rng.span(3, 40);
        let now = self.world.now;
        let Some(agent) = self.agents.get_mut(&node) else { return };
        let link = agent.link.as_mut().filter(|link| link.id == id && link.manager == manager);
        let Some(link) = link else { return };

        link.lost.down |= agent.loses.down;
        let mut at = link.last_arrival.down.max(now + millis(wait));
        if let ToAgent::View(view) = &message {
            at = at.max(agent.lags_until);
            let was_in_flight = link.view.is_some();
            link.view = Some(Arc::clone(view));
            if was_in_flight {
                return;
            }
        } else {
            link.last_arrival.down = at;
        }
        self.queue.add(at, ClusterEvent::Down { node, id, manager, message });
    }

    pub(super) fn send_to_leader(&mut self, node: NodeId, message: ToLeader) {
        let wait = self.rng.span(3, 40);
        let is_duplicated = self.rng.one_in(20) && matches!(message, ToLeader::Status { .. });
        let now = self.world.now;
        let Some(agent) = self.agents.get_mut(&node) else { return };
        let Some(link) = agent.link.as_mut().filter(|link| link.open) else { return };

        link.lost.up |= agent.loses.up;
        link.last_arrival.up = link.last_arrival.up.max(now + millis(wait));
        let at = link.last_arrival.up;

        let event = ClusterEvent::Up { node, id: link.id, manager: link.manager, message };
        if is_duplicated {
            // Delivery is at least once, so a message may arrive twice.
            self.queue.add(at + 30, event.clone());
        }
        self.queue.add(at, event);
    }

    /// Handles the arrival of an agent's message.
    pub(super) fn deliver_to_leader(
        &mut self,
        node: NodeId,
        id: u64,
        manager: usize,
        message: ToLeader,
    ) {
        let is_reachable = self.can_connect(node, manager);
        let Some(agent) = self.agents.get_mut(&node) else { return };
        if let Some(link) = agent.link.as_mut()
            && link.id == id
        {
            link.lost.up |= !is_reachable;
            if link.lost.up {
                return;
            }
        }

        if is_reachable {
            self.handle_agent_message(manager, node, id, message);
        }
    }

    /// Handles the arrival of a leader's message.
    pub(super) fn deliver_to_agent(
        &mut self,
        node: NodeId,
        id: u64,
        manager: usize,
        message: ToAgent,
    ) {
        let is_reachable = self.can_connect(node, manager) || matches!(message, ToAgent::Closed);
        let now = self.world.now;
        let Some(agent) = self.agents.get_mut(&node) else { return };
        let Some(link) = agent.link.as_mut().filter(|link| link.id == id) else { return };

        // A session is an ordered stream: once a message is lost, so are all later ones.
        link.lost.down |= !is_reachable;
        if link.lost.down {
            return;
        }
        link.last_received = now;

        match message {
            ToAgent::Welcome => self.welcome(node, id),
            ToAgent::Full { at, assignments, allowed } => {
                self.apply_full_assignments(node, at, assignments, allowed);
            }
            ToAgent::Assign { from, to, assignments } => {
                if agent.applied_index == from {
                    agent.applied_index = to;
                    self.world.assign(node, assignments);
                }
                let repeat = false;
                self.send_heartbeat(node, id, repeat);
            }
            ToAgent::View(sent_view) => {
                let newest_view = link.view.take().unwrap_or(sent_view);
                let epoch = newest_view.view.epoch;
                self.world.receive(node, newest_view);
                self.send_to_leader(node, ToLeader::Epoch(epoch));
            }
            ToAgent::StatusAck(seq) => agent.unacked.retain(|sent, _| *sent > seq),
            ToAgent::HeartbeatAck { sent, epoch } => self.world.renew_lease(node, sent, epoch),
            ToAgent::Probe { suspect, requested_at } => {
                let is_online =
                    |node| self.world.nodes.get(&node).is_some_and(|node| node.up && node.reaches);
                let reached = is_online(node) && is_online(suspect);
                self.send_to_leader(node, ToLeader::Probed { suspect, requested_at, reached });
            }
            ToAgent::Closed => self.disconnect(node, id),
        }
    }

    /// Starts an accepted session. The agent reports all of its tasks, because the leader may not
    /// know them.
    fn welcome(&mut self, node: NodeId, id: u64) {
        let Some(agent) = self.agents.get_mut(&node) else { return };
        if let Some(link) = agent.link.as_mut() {
            link.open = true;
        }
        agent.unacked.clear();
        if let Some(worker) = self.world.nodes.get_mut(&node).map(|node| &mut node.worker) {
            worker.unreported = worker.statuses.keys().copied().collect();
        }
        self.send_heartbeat(node, id, true);
    }

    /// Accepts a full list of assignments, unless it would stop too many tasks at once.
    fn apply_full_assignments(
        &mut self,
        node: NodeId,
        index: u64,
        new_assignments: Arc<Assignments>,
        stop_allowance: Option<u32>,
    ) {
        let old_assignments = self.assignments(node);
        let Some(agent) = self.agents.get_mut(&node) else { return };

        let wants_running = |assignments: &Assignments, task: &TaskId| {
            assignments.get(task).is_some_and(|assignment| assignment.want == Want::Run)
        };
        let running_tasks: Vec<_> = self
            .world
            .containers
            .iter()
            .filter(|(_, container)| container.node == node && container.run().is_some())
            .map(|(task, _)| *task)
            .collect();

        // Count only the tasks that this list gives up, not those that an earlier one already did.
        let is_first_list = agent.applied_index == 0;
        let was_wanted = |task: &TaskId| is_first_list || wants_running(&old_assignments, task);
        let stop_count = running_tasks
            .iter()
            .filter(|task| was_wanted(task) && !wants_running(&new_assignments, task))
            .count();

        let stops_max = match stop_allowance {
            Some(stop_allowance) => stop_allowance as usize,
            // A list that is older than the accepted one may stop nothing.
            None if index < agent.applied_index => 0,
            None => stop_limit(running_tasks.len()),
        };
        if stop_count <= stops_max {
            agent.applied_index = index;
            if let Some(node) = self.world.nodes.get_mut(&node) {
                node.worker.stop_allowance = stop_allowance;
            }
            self.world.assign(node, new_assignments);
        }
    }

    /// Sends a heartbeat, with the agent's current assignments and the traffic epoch of its DNS
    /// server.
    pub(super) fn send_heartbeat(&mut self, id: NodeId, link: u64, repeat: bool) {
        let Some(agent) = self.agents.get(&id).filter(|agent| agent.open(link).is_some()) else {
            return;
        };
        let Some(node) = self.world.nodes.get(&id) else { return };

        let heartbeat = ToLeader::Heartbeat {
            at: agent.applied_index,
            assignments: Arc::clone(&node.worker.assignments),
            epoch: node.resolver.answers.view.epoch,
            sent: self.world.now,
            runtime_down: node.runtime_down,
        };
        self.send_to_leader(id, heartbeat);
        if repeat {
            self.schedule(HEARTBEAT_INTERVAL, ClusterEvent::Heartbeat(id, link));
        }
    }

    /// Schedules the status reports that agents still have to send.
    pub(super) fn schedule_reports(&mut self) {
        for (node, agent) in &mut self.agents {
            let worker = self.world.nodes.get(node).map(|node| &node.worker);
            let unreported = worker.is_some_and(|worker| !worker.unreported.is_empty());
            if unreported
                && !agent.is_report_scheduled
                && agent.link.as_ref().is_some_and(|link| link.open)
            {
                agent.is_report_scheduled = true;
                let wait = millis(self.rng.span(1, 20));
                self.queue.add(self.world.now + wait, ClusterEvent::Report(*node));
            }
        }
    }

    /// Sends the status of the tasks that have changed.
    pub(super) fn report_tasks(&mut self, id: NodeId) {
        let Some(agent) = self.agents.get_mut(&id) else { return };
        agent.is_report_scheduled = false;
        let Some(link) = agent.link.as_ref().filter(|link| link.open).map(|link| link.id) else {
            return;
        };
        let Some(node) = self.world.nodes.get_mut(&id) else { return };

        let tasks = std::mem::take(&mut node.worker.unreported);
        let status = |task: &TaskId| Some((*task, node.worker.statuses.get(task)?.clone()));
        let statuses = tasks.iter().filter_map(status).collect();

        agent.seq += 1;
        let seq = agent.seq;
        let is_first = agent.unacked.is_empty();
        agent.unacked.insert(seq, tasks);
        if is_first {
            self.schedule(RESEND_AFTER, ClusterEvent::ResendReports(id, link));
        }
        self.send_to_leader(id, ToLeader::Status { seq, tasks: statuses });
    }

    /// Resends unacknowledged status reports.
    pub(super) fn resend_reports(&mut self, node: NodeId, id: u64) {
        let Some(agent) = self.agents.get_mut(&node) else { return };
        if agent.link.as_ref().is_some_and(|link| link.id == id)
            && let Some(node) = self.world.nodes.get_mut(&node)
        {
            let unacked = std::mem::take(&mut agent.unacked);
            node.worker.unreported.extend(unacked.into_values().flatten());
        }
    }

    /// Closes the sessions of a leader that steps down.
    pub(super) fn close_sessions(&mut self, manager: usize, leader: &Leader) {
        for (node, session) in &leader.sessions {
            if self.can_connect(*node, manager) {
                self.send_down(manager, *node, session.id, ToAgent::Closed);
            }
        }
    }

    /// Resets the connections to a crashed manager, or leaves them silent.
    pub(super) fn reset_sessions(&mut self, manager: usize) {
        let link_id = |agent: &Agent| {
            let link = agent.link.as_ref().filter(|link| link.manager == manager);
            link.map(|link| link.id)
        };
        let links: Vec<_> =
            self.agents.iter().filter_map(|(node, agent)| Some((*node, link_id(agent)?))).collect();

        for (node, id) in links {
            if !self.rng.one_in(4) {
                self.send_down(manager, node, id, ToAgent::Closed);
            }
        }
    }

    /// Cuts a node's power or its network.
    pub(super) fn cut_off_node(&mut self, id: NodeId, power: bool) {
        if let Some(node) = self.world.nodes.get_mut(&id) {
            node.reaches = false;
        }
        if power && let Some(agent) = self.agents.get_mut(&id) {
            agent.link = None;
            agent.unacked.clear();
            self.world.power_off(id);
        }

        // The network resets the connections, or leaves them silent.
        if self.rng.one_in(2) {
            self.reset(id);
        }
    }

    /// Brings a node back.
    pub(super) fn restore_node(&mut self, id: NodeId) {
        let Some(node) = self.world.nodes.get_mut(&id) else { return };
        node.reaches = true;
        if !node.up {
            self.world.power_on(id);
        }
        if self.agents.get(&id).is_some_and(|agent| agent.link.is_none()) {
            self.schedule(Duration::from_millis(50), ClusterEvent::Dial(id));
        }
    }
}
