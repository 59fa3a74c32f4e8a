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

pub use faults::{ClusterFault, FaultTrigger};

use crate::fault::Behaviour;
use crate::queue::Queue;
use crate::world::World;
use crate::world::metrics::let_tasks_report;
use agent::Agent;
use entry::{LogEntry, Origin};
use leader::Leader;
use log::{Append, Manager, Matched};
use message::{ToAgent, ToLeader};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use warren_core::State;
use warren_core::command::{Applied, Command, Rejection};
use warren_core::id::{NodeId, RevisionNumber, TaskId};
use warren_core::invariant::Violation;
use warren_core::leader::reconcile::decide;
use warren_core::observed::Observed;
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
const START: Duration = Duration::from_millis(1_100);
/// How long [`Cluster::request`] waits for a response.
const PATIENCE: Duration = Duration::from_secs(10);
/// The maximum time that a leader plans without a break.
const PLANNING: Duration = Duration::from_secs(1);

/// An event that will happen at a later time.
#[derive(Clone, Debug)]
enum ClusterEvent {
    Append(Box<Append>),
    Synced { manager: usize, life: u64, upto: u64, term: u64 },
    Matched(Matched),
    Resend { manager: usize, term: u64 },
    Elect,
    StepDown { manager: usize, term: u64 },
    Restore { manager: usize, life: u64 },
    Warm { manager: usize, term: u64 },
    Plan { manager: usize, term: u64, at: u64 },
    Flush(usize),
    Timeout { manager: usize, term: u64, index: u64 },
    Hooks(usize),
    Request { command: Box<Command>, tries: u32 },
    Dial(NodeId),
    Attach { node: NodeId, id: u64, manager: usize },
    Silent(NodeId, u64),
    Up { node: NodeId, id: u64, manager: usize, said: ToLeader },
    Down { node: NodeId, id: u64, manager: usize, what: ToAgent },
    Beat(NodeId, u64),
    Report(NodeId),
    ReportAgain(NodeId, u64),
    Return(NodeId),
    Reach(NodeId),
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
    /// For each term, the manager whose entries were committed, and the cluster time of the first one.
    terms: BTreeMap<u64, (usize, ClusterTime)>,
    term: u64,
    /// The current leader and its term.
    led: Option<(usize, u64)>,
    /// The leader and the number of changes in its reports, as last seen by the checks.
    heard: Option<((usize, u64), u64)>,
    /// The leader's last report on what unfinished changes wait for.
    report: Report,
    /// The index of the client's last committed command, and the response.
    answer: Option<(u64, Result<Applied, Rejection>)>,
    /// The number of plans in a row that followed each other immediately.
    plans: u32,
    /// How many of the next proposers will not learn the result of their entry.
    lost_answers: u32,
    /// The faults that wait for a specific command.
    triggers: Vec<(FaultTrigger, ClusterFault)>,
    queue: Queue<ClusterEvent>,
    /// Whether proxies count requests.
    counts: bool,
    /// The services for which the leader has asked proxies for their history.
    asked: BTreeSet<(ServiceName, ClusterTime)>,
    /// Whether the last event was only a heartbeat. The checks do not look at those, because there are so many.
    was_heartbeat: bool,
    rng: SplitMix,
}

impl ClusterEvent {
    /// Whether this is part of the heartbeats that agents and leaders exchange all the time.
    fn is_heartbeat(&self) -> bool {
        matches!(
            self,
            Self::Beat(..)
                | Self::Silent(..)
                | Self::Up { said: ToLeader::Beat { .. }, .. }
                | Self::Down { what: ToAgent::BeatAck { .. }, .. }
        )
    }
}

impl Cluster {
    /// Creates a cluster with one manager and this number of nodes. The nodes are named `node-1` and so on. `seed`
    /// determines all random values.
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
            led: None,
            heard: None,
            report: Report::default(),
            answer: None,
            plans: 0,
            lost_answers: 0,
            triggers: Vec::new(),
            queue: Queue::default(),
            counts: false,
            asked: BTreeSet::new(),
            was_heartbeat: false,
            rng: SplitMix::new(seed ^ 0xf1ee7),
            world,
        };
        cluster.later(Duration::ZERO, ClusterEvent::Elect);
        for node in cluster.agents.keys() {
            cluster.queue.add(20, ClusterEvent::Dial(*node));
        }
        cluster.advance(START);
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

    /// Sets the behaviour of new and running tasks of a revision. Running tasks that should fail do so at once.
    pub fn turn_tasks(&mut self, revision: RevisionNumber, how: Behaviour) {
        self.world.turn_tasks(revision, how);
    }

    /// Terminates the task's container, as if it had exited on its own.
    pub fn kill(&mut self, task: TaskId) {
        self.world.kill(task);
    }

    /// Sends a user's command to the leader, and waits for the response and for the plans that follow from it.
    ///
    /// # Errors
    /// The reason why the command was refused, or there is no leader.
    pub fn request(&mut self, mut command: Command) -> Result<Applied, Rejection> {
        let_tasks_report(&mut command);
        let proposed = self.leader().and_then(|m| self.propose(m, Origin::Client, vec![command]));
        let until = self.world.now + millis(PATIENCE);
        while Some(self.world.index) < proposed && self.step(until) {}
        let answer = self.answer.take_if(|(index, _)| Some(*index) == proposed);
        self.finish_planning();
        answer.map_or_else(|| Err(Rejection::NotNow("no manager leads".to_owned())), |(_, it)| it)
    }

    /// Sends a user's command to a manager, and retries if there's no response. A rejection counts as a response.
    pub fn submit(&mut self, command: Command) {
        self.ask(command, 0);
    }

    fn ask(&mut self, command: Command, tries: u32) {
        // The manager forwards the command to the one that it considers the leader.
        let acts_as_leader =
            |m: &usize| self.managers[*m].up && self.managers[*m].leader().is_some();
        let acting_leaders: Vec<_> = (0..self.managers.len()).filter(acts_as_leader).collect();
        let nth = self.rng.between(0, acting_leaders.len().max(1) as u64 - 1);
        let index = acting_leaders.get(usize::try_from(nth).unwrap_or(0)).and_then(|manager| {
            let index = self.propose(*manager, Origin::Client, vec![command.clone()])?;
            let leader = self.managers[*manager].leader_mut()?;
            leader.requests.insert(index, (command.clone(), tries));
            Some(index)
        });
        if index.is_none() && tries < TRIES_MAX {
            let again = ClusterEvent::Request { command: Box::new(command), tries: tries + 1 };
            self.later(RETRY_DELAY, again);
        }
    }

    /// Clients that waited for this leader get no response, and retry.
    fn unanswered(&mut self, leader: Leader) {
        let requests = leader.requests.into_values();
        for (command, tries) in requests.filter(|(_, tries)| *tries < TRIES_MAX) {
            let again = ClusterEvent::Request { command: Box::new(command), tries: tries + 1 };
            self.later(RETRY_DELAY, again);
        }
    }

    /// Queries a node's DNS server for `name` several times. Returns how often the first address belonged to each
    /// revision, and how often there was no address.
    pub fn query(
        &mut self,
        node: &str,
        name: &str,
        times: u32,
    ) -> (BTreeMap<RevisionNumber, u32>, u32) {
        let mut counts = BTreeMap::new();
        let Some(node) = self.world.nodes.values().find(|known| known.name == node) else {
            return (counts, times);
        };
        let view = &node.resolver.answers.view;
        let endpoints = view.services.values().flat_map(|service| &service.endpoints);
        let revisions: BTreeMap<_, _> = endpoints.map(|e| (e.address, e.revision)).collect();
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
        let none = times - counts.values().sum::<u32>();
        (counts, none)
    }

    /// Advances virtual time.
    pub fn advance(&mut self, span: Duration) {
        let until = self.world.now + millis(span);
        while self.step(until) {}
    }

    /// Advances the time until something changes that an operator or a client could notice, but no further than `most`.
    /// Then the leader reacts to it.
    pub fn advance_to_change(&mut self, most: Duration) {
        let (until, changes) = (self.world.now + millis(most), self.world.changes);
        while self.step(until) && self.world.changes == changes {}
        self.finish_planning();
    }

    /// Advances the time until the leader has nothing more to plan at this moment.
    fn finish_planning(&mut self) {
        let until = self.world.now + millis(PLANNING);
        let plans = |cluster: &Self| {
            let leader = cluster.leader().and_then(|manager| cluster.managers[manager].leader());
            leader.is_some_and(|leader| leader.is_planning(cluster.world.now))
        };
        while plans(self) && self.step(until) {}
    }

    /// Handles the next event, if it's due by `until`. Otherwise, sets the clock to `until` and returns `false`.
    fn step(&mut self, until: u64) -> bool {
        if self.world.broken.is_some() {
            return false;
        }
        if !self.was_heartbeat {
            self.schedule_reports();
        }
        let of_world = self.world.queue.first();
        let of_world = of_world.map(|(at, event)| (at, self.world.is_routine(at, *event)));
        let own = self.queue.first().map(|(at, event)| (at, event.is_heartbeat()));
        let is_own = own.is_some_and(|(at, _)| of_world.is_none_or(|(first, _)| at < first));
        let next = if is_own { own } else { of_world };
        let Some((at, is_routine)) = next.filter(|(at, _)| *at <= until) else {
            self.pass_to(until);
            return false;
        };
        if is_routine {
            self.world.now = at;
        } else {
            self.pass_to(at);
        }
        if is_own && let Some((_, event)) = self.queue.pop() {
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
        if self.led.is_none() && self.managers.iter().any(acts_as_leader) {
            self.world.delayed += Duration::from_millis(next.saturating_sub(self.world.checked_at));
        }
    }

    fn later(&mut self, span: Duration, event: ClusterEvent) {
        self.queue.add(self.world.now + millis(span), event);
    }

    fn handle(&mut self, event: ClusterEvent) {
        match event {
            ClusterEvent::Append(append) => self.append(*append),
            ClusterEvent::Synced { manager, life, upto, term } => {
                self.synced(manager, life, upto, term);
            }
            ClusterEvent::Matched(answer) => self.matched(answer),
            ClusterEvent::Resend { manager, term } => self.send_again(manager, term),
            ClusterEvent::Elect => self.elect(),
            ClusterEvent::StepDown { manager, term } => self.check_majority(manager, term),
            ClusterEvent::Restore { manager, life } => self.restore(manager, life),
            ClusterEvent::Warm { manager, term } => {
                let lead = self.managers[manager].lead.as_ref();
                if lead.is_some_and(|lead| lead.term == term) {
                    self.settle(manager, false);
                }
            }
            ClusterEvent::Plan { manager, term, at } => self.plan(manager, term, at),
            ClusterEvent::Flush(manager) => self.flush(manager),
            ClusterEvent::Timeout { manager, term, index } => self.timed_out(manager, term, index),
            ClusterEvent::Hooks(manager) => self.call_hooks(manager),
            ClusterEvent::Request { command, tries } => self.ask(*command, tries),
            ClusterEvent::Dial(node) => self.dial(node),
            ClusterEvent::Attach { node, id, manager } => self.attach(node, id, manager),
            ClusterEvent::Silent(node, id) => self.check_link(node, id),
            ClusterEvent::Up { node, id, manager, said } => {
                self.arrives_up(node, id, manager, said);
            }
            ClusterEvent::Down { node, id, manager, what } => {
                self.arrives_down(node, id, manager, what);
            }
            ClusterEvent::Beat(node, id) => self.beat(node, id, true),
            ClusterEvent::Report(node) => self.report_tasks(node),
            ClusterEvent::ReportAgain(node, id) => self.report_again(node, id),
            ClusterEvent::Return(node) => self.come_back(node),
            ClusterEvent::Reach(node) => self.reach_again(node),
            ClusterEvent::Inject(fault) => self.inject(&fault),
            ClusterEvent::Cell => self.end_cell(),
        }
    }

    /// Gives the checks the view of the current leader: its term, its received reports and its sessions.
    fn update_view(&mut self) {
        let leader = self.leader();
        let led = leader.map(|m| (m, self.managers[m].term));
        let now = self.world.now;
        let memory = leader.and_then(|m| self.managers[m].leader());
        self.world.leader.leads = leader.is_some();
        if let Some(memory) = memory {
            let heard = led.map(|led| (led, memory.changes));
            if self.heard != heard {
                self.world.leader.observed = memory.observed().clone();
                self.heard = heard;
            }
            self.world.leader.since = memory.since;
        }
        for (id, node) in &mut self.world.nodes {
            let session = memory.filter(|m| m.warm).and_then(|memory| memory.sessions.get(id));
            let agent = self.agents.get(id).filter(|agent| agent.lags_until <= now);
            let hears = session.zip(agent).zip(leader).is_some_and(|((session, agent), leader)| {
                node.reaches && agent.is_with(leader, session.id)
            });
            let since = node.session.filter(|_| led == self.led).unwrap_or(now);
            node.session = hears.then_some(since);
        }
        self.led = led;
    }
}
