//! A simulated cluster with one or more managers, in virtual time.
//!
//! | file | content |
//! |---|---|
//! | `log`, `election` | a simplified Raft |
//! | `leader` | the leader, which decides as a real one does |
//! | `agent` | the agents' sessions |
//! | `requests` | the requests to published ports |
//! | `faults` | everything that can fail |
//! | `check` | the invariants of managers |
//!
//! The nodes with their containers and DNS servers are in [`crate::world`].

mod agent;
mod check;
mod election;
mod entry;
mod faults;
mod leader;
mod log;
mod message;
mod requests;
mod status_batch;
mod transfers;

pub use faults::{ClusterFault, FaultTrigger};

use crate::fault::Behaviour;
use crate::queue::Queue;
use crate::world::{World, let_tasks_report};
use agent::Agent;
use entry::{LogEntry, Origin};
use faults::DelayedFault;
use leader::{ClientRequest, Leader, PublishCause};
use log::{Append, Manager, Matched};
use message::{ToAgent, ToLeader};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use warren_core::State;
use warren_core::command::{Applied, Command, Rejection};
use warren_core::id::{NodeId, RevisionNumber, ServiceId, TaskId};
use warren_core::invariant::Violation;
use warren_core::leader::reconcile::decide;
use warren_core::node_problem::{NodeProblem, NodeProblemKind};
use warren_core::observed::Observed;
use warren_core::paths::Paths;
use warren_core::report::Report;
use warren_core::spec::ServiceName;
use warren_core::split_mix::SplitMix;
use warren_core::time::{ClusterTime, millis};
use warren_core::traffic::dns::{Answer, Data, QueryType, Question, answer};

/// The delay before a client retries a request that got no response.
const RETRY_DELAY: Duration = Duration::from_millis(400);
/// The maximum number of retries per request.
const TRIES_MAX: u32 = 12;
/// How long a new cluster needs to elect a leader and to open the sessions of its agents.
const STARTUP_TIME: Duration = Duration::from_millis(1_100);
/// How long [`Cluster::request`] waits for a response.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum time that a leader plans without a break.
const PLANNING_MAX: Duration = Duration::from_secs(1);

/// An event that will happen at a later time.
#[derive(Clone, Debug)]
enum ClusterEvent {
    Append(Box<Append>),
    Synced { manager: usize, incarnation: u64, upto: u64, term: u64 },
    Matched(Matched),
    Resend { manager: usize, term: u64 },
    Elect,
    StepDown { manager: usize, term: u64 },
    Restore { manager: usize, incarnation: u64 },
    Warm { manager: usize, term: u64 },
    Plan { manager: usize, term: u64, at: u64 },
    Flush(usize),
    Timeout { manager: usize, term: u64, index: u64 },
    Hooks(usize),
    Request { command: Box<Command>, tries: u32 },
    Dial(NodeId),
    Attach { node: NodeId, id: u64, manager: usize },
    Silent(NodeId, u64),
    Up { node: NodeId, id: u64, manager: usize, message: ToLeader },
    Down { node: NodeId, id: u64, manager: usize, message: ToAgent },
    Heartbeat(NodeId, u64),
    Report(NodeId),
    ResendReports(NodeId, u64),
    Return(NodeId),
    Reach(NodeId),
    StartRuntime(NodeId),
    Inject(ClusterFault),
    Cell,
}

/// See the module's documentation.
#[derive(Clone, Debug)]
pub struct Cluster {
    pub(crate) world: World,
    managers: Vec<Manager>,
    agents: BTreeMap<NodeId, Agent>,
    /// The committed entries.
    committed: Vec<Arc<LogEntry>>,
    /// The first committed entry of each term.
    terms: BTreeMap<u64, Arc<LogEntry>>,
    term: u64,
    /// The current leader.
    current_leader: Option<LeaderId>,
    /// Which of the leader's observations the checks last saw.
    observed_version: Option<ObservedVersion>,
    /// The leader's last report on what unfinished changes wait for.
    report: Report,
    /// The response to the client's last committed command.
    answer: Option<ClientResponse>,
    /// The number of plans in a row that followed each other immediately.
    plans: u32,
    /// How many of the next proposers will not learn the result of their entry.
    lost_answers: u32,
    /// The faults that wait for a specific command.
    triggers: Vec<DelayedFault>,
    queue: Queue<ClusterEvent>,
    /// Whether proxies count requests.
    is_counting: bool,
    /// The services for which the leader has asked proxies for their history.
    history_requested: BTreeSet<(ServiceName, ClusterTime)>,
    /// Whether the last event was only a heartbeat. The checks do not look at those, because there
    /// are so many.
    was_heartbeat: bool,
    rng: SplitMix,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct LeaderId {
    manager: usize,
    term: u64,
}

/// Identifies what a leader has observed, so that the checks only copy it after a change.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct ObservedVersion {
    leader: LeaderId,
    changes: u64,
}

/// The result of the client's command at a log index.
#[derive(Clone, Debug)]
struct ClientResponse {
    index: u64,
    result: Result<Applied, Rejection>,
}

/// The first event in the cluster's queue or in the world's.
#[derive(Clone, Copy)]
struct NextEvent {
    at: u64,
    /// Whether it changes nothing that the checks look at.
    is_routine: bool,
}

impl ClusterEvent {
    /// Whether this is part of the heartbeats that agents and leaders exchange all the time.
    fn is_heartbeat(&self) -> bool {
        matches!(
            self,
            Self::Heartbeat(..)
                | Self::Silent(..)
                | Self::Up { message: ToLeader::Heartbeat { .. }, .. }
                | Self::Down { message: ToAgent::HeartbeatAck { .. }, .. }
        )
    }
}

impl Cluster {
    /// Creates a cluster with one manager and this number of nodes. The nodes are named `node-1`
    /// and so on. `seed` determines all random values.
    #[must_use]
    pub fn new(nodes: u32, seed: u64) -> Self {
        Self::with_managers(1, nodes, seed)
    }

    /// Creates a cluster with several managers.
    #[must_use]
    pub fn with_managers(managers: usize, nodes: u32, seed: u64) -> Self {
        let world = World::new(nodes, seed);
        let agents = world.nodes.keys().map(|node| (*node, Agent::default())).collect();
        let mut cluster = Self {
            managers: vec![Manager::new(world.state.clone()); managers.max(1)],
            agents,
            committed: Vec::new(),
            terms: BTreeMap::new(),
            term: 0,
            current_leader: None,
            observed_version: None,
            report: Report::default(),
            answer: None,
            plans: 0,
            lost_answers: 0,
            triggers: Vec::new(),
            queue: Queue::default(),
            is_counting: false,
            history_requested: BTreeSet::new(),
            was_heartbeat: false,
            rng: SplitMix::new(seed ^ 0xf1ee7),
            world,
        };

        cluster.schedule(Duration::ZERO, ClusterEvent::Elect);
        for node in cluster.agents.keys() {
            cluster.queue.add(20, ClusterEvent::Dial(*node));
        }
        cluster.advance(STARTUP_TIME);
        cluster
    }

    /// The committed state.
    #[must_use]
    pub fn state(&self) -> &State {
        &self.world.state
    }

    /// What the leader has heard from agents.
    #[must_use]
    pub fn observed(&self) -> &Observed {
        let leader = self.leader().and_then(|manager| self.managers[manager].leader());
        leader.map_or(&self.world.leader.observed, Leader::observed)
    }

    /// What unfinished changes wait for, as of the leader's last plan.
    #[must_use]
    pub fn report(&self) -> &Report {
        &self.report
    }

    /// What unfinished changes wait for now. Without a leader, this is the report of the last plan.
    #[must_use]
    pub fn report_now(&self) -> Report {
        match self.leader() {
            Some(leader) => decide(self.state(), self.observed(), self.time_of(leader)).plan.report,
            None => self.report.clone(),
        }
    }

    /// The time since the start of the simulation.
    #[must_use]
    pub fn elapsed(&self) -> Duration {
        Duration::from_millis(self.world.now)
    }

    /// The leader's cluster time, or that of the last committed entry while there is none.
    #[must_use]
    pub fn now(&self) -> ClusterTime {
        self.leader().map_or_else(|| self.state().time(), |leader| self.time_of(leader))
    }

    /// The wall clock of the managers.
    #[must_use]
    pub fn wall(&self) -> warren_core::time::WallTime {
        self.world.wall()
    }

    /// The first violated invariant. The simulation stops when it finds one.
    #[must_use]
    pub fn broken(&self) -> Option<&Violation> {
        self.world.broken.as_ref()
    }

    /// The number of committed entries.
    #[must_use]
    pub fn steps(&self) -> u64 {
        self.world.index
    }

    /// The current behaviour of new tasks of a revision.
    #[must_use]
    pub fn behaviour(&self, revision: RevisionNumber) -> Behaviour {
        self.world.behaviour(revision)
    }

    /// Sets the behaviour of new and running tasks of a revision. Running tasks that should fail do
    /// so at once.
    pub fn set_behaviour(&mut self, revision: RevisionNumber, how: Behaviour) {
        self.world.set_behaviour(revision, how);
    }

    /// Gives one task a fault of its own, which lasts through restarts. Its replacement behaves
    /// like its revision.
    pub fn sicken(&mut self, task: TaskId, how: Behaviour) {
        self.world.sick_tasks.insert(task);
        self.world.set_task_behaviour(task, how);
    }

    /// Ends the faults of single tasks, and those of requests.
    pub fn cure_tasks(&mut self) {
        self.world.cure_tasks();
    }

    /// For how long visitors of a service have found no ready task, since it first had one.
    #[must_use]
    pub fn downtime(&self, service: ServiceId) -> Duration {
        self.world.downtime(service)
    }

    /// The revisions that visitors of a service get.
    #[must_use]
    pub fn serving(&self, service: ServiceId) -> BTreeSet<RevisionNumber> {
        self.world.serving_revisions(service)
    }

    /// Tells the current leader that every node has problems of these kinds, and no others. Tasks
    /// aren't affected.
    pub fn report_node_problems(&mut self, kinds: &[NodeProblemKind]) {
        let problem = |kind: &NodeProblemKind| NodeProblem::new(*kind, format!("{kind:?}"));
        let problems: Vec<_> = kinds.iter().map(problem).collect();

        for manager in &mut self.managers {
            let Some((state, leader)) = manager.leading() else { continue };
            for node in state.nodes() {
                leader.observer.record_problems(node.id, problems.clone(), false);
            }
        }
    }

    /// Tells the current leader that a node's machine is shutting down. The node keeps running.
    pub fn announce_shutdown(&mut self, node: NodeId) {
        let now = self.now();
        for manager in &mut self.managers {
            let Some((_, leader)) = manager.leading() else { continue };
            leader.observer.record_shutdown(node, now);
        }
    }

    /// Makes every node report these results of its network probes to the leader.
    pub fn report_paths(&mut self, paths: &Paths) {
        for manager in &mut self.managers {
            let Some((state, leader)) = manager.leading() else { continue };
            for node in state.nodes() {
                leader.observer.record_paths(node.id, Some(paths.clone()));
            }
        }
    }

    /// Terminates the task's container, as if it had exited on its own.
    pub fn kill(&mut self, task: TaskId) {
        self.world.kill(task);
    }

    /// Sends a user's command to the leader, and waits for the response and for the plans that
    /// follow from it.
    ///
    /// # Errors
    /// The reason why the command was refused, or there is no leader.
    pub fn request(&mut self, mut command: Command) -> Result<Applied, Rejection> {
        let_tasks_report(&mut command);
        let proposed = match self.leader() {
            Some(leader) => self.propose(leader, Origin::Client, vec![command]),
            None => None,
        };
        if let Some(index) = proposed {
            let until = self.world.now + millis(REQUEST_TIMEOUT);
            while self.world.index < index && self.step(until) {}
        }

        let response = self.answer.take_if(|response| Some(response.index) == proposed);
        self.finish_planning();
        match response {
            Some(response) => response.result,
            None => Err(Rejection::NotNow("no manager leads".to_owned())),
        }
    }

    /// Sends a user's command to a manager, and retries if there's no response. A rejection counts
    /// as a response.
    pub fn submit(&mut self, command: Command) {
        self.try_submit(command, 0);
    }

    fn try_submit(&mut self, command: Command, tries: u32) {
        // The manager forwards the command to the one that it considers the leader.
        let acts_as_leader = |manager: &usize| {
            self.managers[*manager].up && self.managers[*manager].leader().is_some()
        };
        let acting_leaders: Vec<_> = (0..self.managers.len()).filter(acts_as_leader).collect();
        let nth = self.rng.between(0, acting_leaders.len().max(1) as u64 - 1);

        if let Some(&manager) = acting_leaders.get(usize::try_from(nth).unwrap_or(0))
            && let Some(index) = self.propose(manager, Origin::Client, vec![command.clone()])
            && let Some(leader) = self.managers[manager].leader_mut()
        {
            leader.requests.insert(index, ClientRequest { command, tries });
        } else {
            self.retry_later(command, tries);
        }
    }

    fn retry_later(&mut self, command: Command, tries: u32) {
        if tries < TRIES_MAX {
            let retry = ClusterEvent::Request { command: Box::new(command), tries: tries + 1 };
            self.schedule(RETRY_DELAY, retry);
        }
    }

    /// Clients that waited for this leader get no response, and retry.
    fn retry_pending_requests(&mut self, leader: Leader) {
        for request in leader.requests.into_values() {
            self.retry_later(request.command, request.tries);
        }
    }

    /// Queries a node's DNS server for `name` several times. Returns how often the first address
    /// belonged to each revision, and how often there was no address.
    pub fn query(
        &mut self,
        node: &str,
        name: &str,
        times: u32,
    ) -> (BTreeMap<RevisionNumber, u32>, u32) {
        let mut counts = BTreeMap::new();
        let Some(node) = self.world.nodes.values().find(|candidate| candidate.name == node) else {
            return (counts, times);
        };

        let view = &node.resolver.answers.view;
        let endpoints = view.services.values().flat_map(|service| &service.endpoints);
        let revisions: BTreeMap<_, _> =
            endpoints.map(|endpoint| (endpoint.address, endpoint.revision)).collect();

        let question = format!("{name}.{}", view.zone);
        for _ in 0..times {
            let draw = self.rng.draw();
            let Answer::Records { data, .. } =
                answer(view, &Question::new(&question, QueryType::A), draw)
            else {
                continue;
            };
            if let Some(Data::A(address)) = data.first()
                && let Some(revision) = revisions.get(address)
            {
                *counts.entry(*revision).or_default() += 1;
            }
        }

        let unanswered_count = times - counts.values().sum::<u32>();
        (counts, unanswered_count)
    }

    /// Advances virtual time.
    pub fn advance(&mut self, span: Duration) {
        let until = self.world.now + millis(span);
        while self.step(until) {}
    }

    /// Advances the time until something changes that an operator or a client could notice, but at
    /// most by `limit`. Then the leader reacts to it.
    pub fn advance_to_change(&mut self, limit: Duration) {
        let until = self.world.now + millis(limit);
        let changes = self.world.changes;
        while self.step(until) && self.world.changes == changes {}
        self.finish_planning();
    }

    /// Advances the time until the leader has nothing more to plan at this moment.
    fn finish_planning(&mut self) {
        let until = self.world.now + millis(PLANNING_MAX);
        let plans = |cluster: &Self| {
            let leader = cluster.leader().and_then(|manager| cluster.managers[manager].leader());
            leader.is_some_and(|leader| leader.is_planning(cluster.world.now))
        };
        while plans(self) && self.step(until) {}
    }

    /// Handles the next event, if it's due by `until`. Otherwise, sets the clock to `until` and
    /// returns `false`.
    fn step(&mut self, until: u64) -> bool {
        if self.world.broken.is_some() {
            return false;
        }
        if !self.was_heartbeat {
            self.schedule_reports();
        }

        // On a tie, the world's event goes first.
        let world_event = self
            .world
            .queue
            .first()
            .map(|(at, event)| NextEvent { at, is_routine: self.world.is_routine(at, *event) });
        let cluster_event = self
            .queue
            .first()
            .map(|(at, event)| NextEvent { at, is_routine: event.is_heartbeat() });
        let is_cluster_first = cluster_event.is_some_and(|cluster_event| {
            world_event.is_none_or(|other| cluster_event.at < other.at)
        });
        let next = if is_cluster_first { cluster_event } else { world_event };
        let Some(NextEvent { at, is_routine }) = next.filter(|next| next.at <= until) else {
            self.pass_to(until);
            return false;
        };

        if is_routine {
            self.world.now = at;
        } else {
            self.pass_to(at);
        }
        if is_cluster_first && let Some((_, event)) = self.queue.pop() {
            self.handle(event);
        } else if let Some((number, event)) = self.world.queue.pop() {
            self.world.handle(number, event);
        }

        self.was_heartbeat = is_routine;
        if !is_routine {
            self.update_view();
        }
        true
    }

    fn pass_to(&mut self, at: u64) {
        if std::mem::take(&mut self.was_heartbeat) {
            self.update_view();
        }
        self.count_delay(at);
        self.world.pass_to(at);
    }

    /// Counts the time in which a leader has lost quorum but has not noticed it.
    fn count_delay(&mut self, next: u64) {
        let acts_as_leader =
            |manager: &Manager| manager.term == self.term && manager.leader().is_some();
        if self.current_leader.is_none() && self.managers.iter().any(acts_as_leader) {
            self.world.delayed += Duration::from_millis(next.saturating_sub(self.world.checked_at));
        }
    }

    fn schedule(&mut self, span: Duration, event: ClusterEvent) {
        self.queue.add(self.world.now + millis(span), event);
    }

    fn handle(&mut self, event: ClusterEvent) {
        match event {
            ClusterEvent::Append(append) => self.append(*append),
            ClusterEvent::Synced { manager, incarnation, upto, term } => {
                self.handle_disk_sync(manager, incarnation, upto, term);
            }
            ClusterEvent::Matched(answer) => self.handle_append_response(answer),
            ClusterEvent::Resend { manager, term } => self.retransmit(manager, term),
            ClusterEvent::Elect => self.elect(),
            ClusterEvent::StepDown { manager, term } => self.check_majority(manager, term),
            ClusterEvent::Restore { manager, incarnation } => self.restore(manager, incarnation),

            ClusterEvent::Warm { manager, term } => {
                let lead = self.managers[manager].lead.as_ref();
                if lead.is_some_and(|lead| lead.term == term) {
                    self.publish_changes(manager, PublishCause::Observer);
                }
            }
            ClusterEvent::Plan { manager, term, at } => self.plan(manager, term, at),
            ClusterEvent::Flush(manager) => self.flush(manager),
            ClusterEvent::Timeout { manager, term, index } => {
                self.handle_propose_timeout(manager, term, index)
            }
            ClusterEvent::Hooks(manager) => self.call_hooks(manager),
            ClusterEvent::Request { command, tries } => self.try_submit(*command, tries),

            ClusterEvent::Dial(node) => self.dial(node),
            ClusterEvent::Attach { node, id, manager } => self.attach(node, id, manager),
            ClusterEvent::Silent(node, id) => self.check_link(node, id),
            ClusterEvent::Up { node, id, manager, message } => {
                self.deliver_to_leader(node, id, manager, message);
            }
            ClusterEvent::Down { node, id, manager, message } => {
                self.deliver_to_agent(node, id, manager, message);
            }
            ClusterEvent::Heartbeat(node, id) => self.send_heartbeat(node, id, true),
            ClusterEvent::Report(node) => self.report_tasks(node),
            ClusterEvent::ResendReports(node, id) => self.resend_reports(node, id),

            ClusterEvent::Return(node) => self.restore_node(node),
            ClusterEvent::Reach(node) => self.restore_connections(node),
            ClusterEvent::StartRuntime(node) => self.world.start_runtime(node),
            ClusterEvent::Inject(fault) => self.inject(&fault),
            ClusterEvent::Cell => self.end_cell(),
        }
    }

    /// Gives the checks the view of the current leader: its term, its received reports and its
    /// sessions.
    fn update_view(&mut self) {
        let leader = self.leader();
        let current_leader =
            leader.map(|manager| LeaderId { manager, term: self.managers[manager].term });
        let now = self.world.now;
        let leader_state = leader.and_then(|manager| self.managers[manager].leader());

        self.world.leader.leads = leader.is_some();
        self.world.leader.is_slowed =
            self.managers.iter().any(|manager| manager.stalled_until > now);
        if let Some(leader_state) = leader_state {
            let version = current_leader
                .map(|leader| ObservedVersion { leader, changes: leader_state.changes });
            if self.observed_version != version {
                self.world.leader.observed = leader_state.observed().clone();
                self.observed_version = version;
            }
            self.world.leader.since = leader_state.since;
        }

        for (id, node) in &mut self.world.nodes {
            let session = leader_state
                .filter(|leader_state| leader_state.warm)
                .and_then(|leader_state| leader_state.sessions.get(id));
            let agent = self.agents.get(id).filter(|agent| agent.lags_until <= now);
            if let (Some(session), Some(agent), Some(leader)) = (session, agent, leader)
                && node.reaches
                && agent.is_with(leader, session.id)
            {
                if node.session.is_none() || current_leader != self.current_leader {
                    node.session = Some(now);
                }
            } else {
                node.session = None;
            }
        }
        self.current_leader = current_leader;
    }
}
