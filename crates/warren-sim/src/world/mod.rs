//! The part of a simulated cluster that is the same for any number of managers: the clock, the committed state, and the
//! nodes with their containers and DNS servers. Its checks see every committed entry from the point of view of the
//! leader that wrote it.

pub(crate) mod check;
pub(crate) mod container;
mod data;
pub(crate) mod metrics;
pub(crate) mod requests;
pub(crate) mod resolver;
mod smoke;
pub(crate) mod volume;
pub(crate) mod worker;

use crate::queue::Queue;
use check::{Checked, Checker};
use container::{BehaviourFault, Change, Container};
use metrics::MetricValues;
use requests::Requests;
pub(crate) use requests::{Page, PersistentClient};
use resolver::Resolver;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;
use warren_core::command::{Applied, Command, Entry, Rejection};
use warren_core::id::{HookCallId, LogIndex, NodeId, RevisionNumber, TaskId};
use warren_core::invariant::Violation;
use warren_core::objects::node::{NodeFacts, Role};
use warren_core::observed::Observed;
use warren_core::spec::HostName;
use warren_core::split_mix::SplitMix;
use warren_core::time::{ClusterTime, WallTime, millis};
use warren_core::timings::Timings;
use warren_core::traffic::TRAFFIC_LEASE;
use warren_core::units::{Bytes, MilliCpu};
use warren_core::{ClusterId, State};
use worker::Worker;

/// The wall clock of the leader at the start of a simulation: 1 January 2026.
const WALL_START: u64 = 1_767_225_600_000;

/// Something that happens on a node on its own.
#[derive(Clone, Copy, Debug)]
pub(crate) enum NodeEvent {
    /// A container changes, unless it has changed since this event was scheduled.
    Change(TaskId, Change),
    /// A step of a task's job ends.
    Step(NodeId, TaskId),
    /// The node's worker rechecks its tasks.
    Wake(NodeId),
    /// The traffic lease of a node's DNS server may have expired.
    Lease(NodeId),
}

/// A simulated node.
#[derive(Clone, Debug)]
pub(crate) struct Node {
    pub(crate) name: String,
    /// Whether the node has power.
    pub(crate) up: bool,
    /// Whether the node can reach any other node.
    pub(crate) reaches: bool,
    /// Since when the node has a session with the current leader in which messages arrive.
    pub(crate) session: Option<u64>,
    pub(crate) worker: Worker,
    pub(crate) resolver: Resolver,
}

/// What the current leader knows, for the checks.
#[derive(Clone, Debug, Default)]
pub(crate) struct LeaderView {
    pub(crate) leads: bool,
    pub(crate) since: TermStart,
    pub(crate) observed: Observed,
}

/// The moment at which a leader took over.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct TermStart {
    /// Milliseconds since the start of the simulation.
    pub(crate) at: u64,
    pub(crate) cluster_time: ClusterTime,
}

impl TermStart {
    /// The leader's cluster time at `now`.
    pub(crate) fn cluster_time_at(self, now: u64) -> ClusterTime {
        self.cluster_time.after(Duration::from_millis(now - self.at))
    }
}

/// See the module's documentation.
#[derive(Clone, Debug)]
pub(crate) struct World {
    /// The committed state.
    pub(crate) state: State,
    /// The log index of the last committed entry.
    pub(crate) index: u64,
    /// The time since the start of the simulation, in milliseconds.
    pub(crate) now: u64,
    /// When the time-based checks last ran.
    pub(crate) checked_at: u64,
    /// How far the leader's wall clock has jumped, in milliseconds.
    pub(crate) wall_ahead: u64,
    /// The tasks of runs whose containers were started.
    started_runs: std::collections::BTreeSet<TaskId>,
    pub(crate) leader: LeaderView,
    pub(crate) nodes: BTreeMap<NodeId, Node>,
    pub(crate) containers: BTreeMap<TaskId, Container>,
    /// The data in the volumes of the nodes.
    data: volume::VolumeData,
    conversions: data::Conversions,
    pub(crate) queue: Queue<NodeEvent>,
    /// Increases with everything that an operator or a client could notice.
    pub(crate) changes: u64,
    /// The behaviour of new tasks of each revision.
    behaviours: BTreeMap<RevisionNumber, BehaviourFault>,
    pub(crate) requests: Requests,
    /// The metrics of tasks that a fault has set.
    pub(crate) metrics: MetricValues,
    /// Hooks whose URL contains one of these strings refuse.
    pub(crate) hooks_that_fail: Vec<String>,
    pub(crate) rng: SplitMix,
    /// The total time for which faults have delayed the leader's plans.
    pub(crate) delayed: Duration,
    /// Whether the current command was planned for an earlier state.
    pub(crate) outdated: bool,
    /// Whether the leader planned without knowing the result of its last plan. It may then start one task too many.
    pub(crate) unaware: bool,
    checker: Checker,
    pub(crate) broken: Option<Violation>,
}

impl World {
    /// Creates a cluster with this number of nodes, named `node-1` and so on.
    pub(crate) fn new(nodes: u32, seed: u64) -> Self {
        let mut world = Self {
            state: State::default(),
            index: 0,
            now: 0,
            checked_at: 0,
            wall_ahead: 0,
            started_runs: [].into(),
            leader: LeaderView::default(),
            nodes: BTreeMap::new(),
            containers: BTreeMap::new(),
            data: volume::VolumeData::new(),
            conversions: data::Conversions::default(),
            queue: Queue::default(),
            changes: 0,
            behaviours: BTreeMap::new(),
            requests: Requests::default(),
            metrics: MetricValues::new(),
            hooks_that_fail: Vec::new(),
            rng: SplitMix::new(seed),
            delayed: Duration::ZERO,
            outdated: false,
            unaware: false,
            checker: Checker::default(),
            broken: None,
        };

        let pool = ipnet::Ipv4Net::new([10, 210, 0, 0].into(), 16).unwrap_or_default();
        let zone = "warren".to_owned();
        let _first = world.set_up(Command::InitCluster {
            id: ClusterId(1),
            zone,
            pool,
            timings: Timings::STANDARD,
        });

        for number in 1..=nodes {
            world.join(number);
        }
        world
    }

    fn set_up(&mut self, command: Command) -> Result<Applied, Rejection> {
        let index = LogIndex(self.index + 1);
        let at = ClusterTime::START;
        let wall = self.wall();
        self.commit(Entry { index, at, wall, command })
    }

    fn join(&mut self, number: u32) {
        let name = format!("node-{number}");
        let Ok(hostname) = HostName::parse(&name) else { return };
        let facts = NodeFacts {
            address: IpAddr::from([192, 168, 0, u8::try_from(number % 250).unwrap_or(0) + 1]),
            cpu: MilliCpu(64_000),
            memory: Bytes::from_mib(262_144),
            probe_port: 7400,
            ..NodeFacts::example(hostname)
        };

        let registered = self.set_up(Command::RegisterNode {
            key: name.clone(),
            role: Role::Worker,
            facts: Box::new(facts),
            subnet: None,
            labels: BTreeMap::new(),
        });
        let Ok(Applied::Node { id }) = registered else { return };

        let worker = Worker::default();
        let resolver = Resolver::default();
        let node = Node { name, up: true, reaches: true, session: None, worker, resolver };
        self.nodes.insert(id, node);
    }

    /// The cluster time of the leader.
    pub(crate) fn time(&self) -> ClusterTime {
        if self.leader.leads {
            self.leader.since.cluster_time_at(self.now)
        } else {
            self.state.time()
        }
    }

    /// The wall clock of the leader.
    pub(crate) fn wall(&self) -> WallTime {
        WallTime(WALL_START + self.now + self.wall_ahead)
    }

    /// Commits an entry and checks the invariants.
    pub(crate) fn commit(&mut self, entry: Entry) -> Result<Applied, Rejection> {
        let before = self.state.clone();
        let command = entry.command.clone();
        self.index = entry.index.0;
        self.changes += 1;
        let result = self.state.apply(entry);

        let checked = self.check_entry(&before, &command, result.as_ref().err());
        self.expect(checked);
        if result.is_ok() {
            self.forget_data(&command);
            self.conversions.note(&command);
        }
        result
    }

    /// Sets the clock forward to `at`, before something changes.
    pub(crate) fn pass_to(&mut self, at: u64) {
        self.now = self.now.max(at);
        let passed = Duration::from_millis(self.now - self.checked_at);
        self.checked_at = self.now;
        let checked = self.check_passed(passed);
        self.expect(checked);
    }

    /// Whether an event at `at` only finds that a traffic lease is still valid.
    pub(crate) fn is_routine(&self, at: u64, event: NodeEvent) -> bool {
        let NodeEvent::Lease(id) = event else { return false };
        self.nodes.get(&id).is_some_and(|node| !node.resolver.is_cut_off(TRAFFIC_LEASE, at))
    }

    /// Records the first violated invariant.
    pub(crate) fn expect(&mut self, checked: Checked) {
        if let Err(broken) = checked {
            self.broken.get_or_insert(broken);
        }
    }

    /// Schedules an event. Returns its number.
    fn schedule(&mut self, span: Duration, event: NodeEvent) -> u64 {
        self.queue.add(self.now + millis(span), event)
    }

    /// Handles an event and its consequences on the node.
    pub(crate) fn handle(&mut self, number: u64, event: NodeEvent) {
        match event {
            NodeEvent::Change(task, change) => self.change(number, task, change),
            NodeEvent::Step(node, task) => self.end_step(number, node, task),
            NodeEvent::Wake(node) => self.converge(node),
            NodeEvent::Lease(node) => self.check_lease(node),
        }
    }

    /// Powers off a node, which loses its containers and its agent's in-memory state.
    pub(crate) fn power_off(&mut self, id: NodeId) {
        let Some(node) = self.nodes.get_mut(&id) else { return };
        node.up = false;
        node.worker = node.worker.restarted();
        self.containers.retain(|_, container| container.node != id);
        self.changes += 1;
    }

    /// Powers a node back on. It still has its last assignments and traffic view.
    pub(crate) fn power_on(&mut self, id: NodeId) {
        let Some(node) = self.nodes.get_mut(&id) else { return };
        node.up = true;
        node.resolver.restart(self.now);
        self.converge(id);
    }

    /// The results of the hook calls that are pending in `state`.
    pub(crate) fn hook_results(&self, state: &State) -> Vec<(HookCallId, Option<String>)> {
        let result = |url: &str| {
            let refused = self.hooks_that_fail.iter().any(|part| url.contains(part));
            refused.then(|| "answered 500".to_owned())
        };
        state.hook_calls().map(|call| (call.id, result(call.hook.url.as_str()))).collect()
    }
}
