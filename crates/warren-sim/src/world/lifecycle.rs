//! Creates the world and drives it: commits entries, advances the clock and dispatches events.

use super::state::{
    Checker, Conversions, LeaderView, MetricValues, Node, NodeEvent, Requests, Resolver,
    VolumeData, Worker, World,
};
use crate::queue::Queue;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;
use warren_core::command::{Applied, Command, Entry, Rejection};
use warren_core::id::{HookCallId, LogIndex, NodeId};
use warren_core::objects::node::{NodeFacts, Role};
use warren_core::spec::HostName;
use warren_core::split_mix::SplitMix;
use warren_core::time::ClusterTime;
use warren_core::timings::Timings;
use warren_core::traffic::TRAFFIC_LEASE;
use warren_core::units::{Bytes, MilliCpu};
use warren_core::{ClusterId, State};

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
            data: VolumeData::new(),
            conversions: Conversions::default(),
            queue: Queue::default(),
            changes: 0,
            behaviours: BTreeMap::new(),
            sick_tasks: [].into(),
            requests: Requests::default(),
            metrics: MetricValues::new(),
            hooks_that_fail: Vec::new(),
            rng: SplitMix::new(seed),
            delayed: Duration::ZERO,
            outdated: false,
            is_last_plan_unknown: false,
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
        let node = Node {
            name,
            up: true,
            reaches: true,
            runtime_down: false,
            session: None,
            worker,
            resolver,
        };
        self.nodes.insert(id, node);
    }

    /// Commits an entry and checks the invariants.
    pub(crate) fn commit(&mut self, entry: Entry) -> Result<Applied, Rejection> {
        let before = self.state.clone();
        let command = entry.command.clone();
        self.index = entry.index.0;
        self.changes += 1;
        let result = self.state.apply(entry);

        let checked = self.check_entry(&before, command.inner(), result.as_ref().err());
        self.expect(checked);
        if result.is_ok() {
            let checked = self.track_data(command.inner());
            self.expect(checked);
            let checked = self.track_consent(&before, &command);
            self.expect(checked);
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

    /// Handles an event and its consequences on the node.
    pub(crate) fn handle(&mut self, number: u64, event: NodeEvent) {
        match event {
            NodeEvent::Change(task, change) => self.change(number, task, change),
            NodeEvent::Step(node, task) => self.end_step(number, node, task),
            NodeEvent::Wake(node) => self.converge(node),
            NodeEvent::Lease(node) => self.check_lease(node),
        }
    }

    /// Powers off a node, which stops its containers and loses its agent's in-memory state.
    pub(crate) fn power_off(&mut self, id: NodeId) {
        let Some(node) = self.nodes.get_mut(&id) else { return };
        node.up = false;
        node.worker = node.worker.restarted();
        self.interrupt_containers(id);
        self.changes += 1;
    }

    /// Shuts down a node's container runtime, which stops its containers first, as Docker does
    /// without live restore.
    pub(crate) fn stop_runtime(&mut self, id: NodeId) {
        let Some(node) = self.nodes.get_mut(&id) else { return };
        node.runtime_down = true;
        node.worker.jobs.clear();
        self.interrupt_containers(id);
        self.converge(id);
    }

    pub(crate) fn start_runtime(&mut self, id: NodeId) {
        if let Some(node) = self.nodes.get_mut(&id).filter(|node| node.runtime_down) {
            node.runtime_down = false;
            self.converge(id);
        }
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
