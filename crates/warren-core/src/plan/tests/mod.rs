//! Tests of the planner. A model cluster applies its plans, with losses and delays, and must
//! converge: everything wanted runs and nothing is left to plan.

mod disconnect;
mod images;
mod moves;
mod volumes;

use super::plan;
use crate::command::{Command, TaskEdge};
use crate::hazard::Consent;
use crate::id::{NodeId, ServiceId, TaskId};
use crate::invariant;
use crate::objects::node::Availability;
use crate::objects::service::Actor;
use crate::objects::task::{Desired, StopReason, Task, TaskEnd, TaskPhase};
use crate::observed::{NodeObserved, Observed, TaskObserved};
use crate::prefetch::{Prefetch, PrefetchOutcome};
use crate::report::ServiceStatus;
use crate::rollout::Back;
use crate::rollout::ReplacementLimits;
use crate::scheduler::rebalance;
use crate::spec::tests::service;
use crate::spec::{Image, Mode, Order, Port, Protocol, Quantity, RestartCondition, ServiceSpec};
use crate::state::State;
use crate::state::tests::Feed;
use crate::time::ClusterTime;
use crate::traffic::{TTL, TTL_LIVE, TTL_SLACK};
use proptest::prelude::*;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// A cluster of three nodes whose agents do what they are told, in as many rounds as it takes.
pub(super) struct World {
    pub(super) feed: Feed,
    pub(super) observed: Observed,
    pub(super) now: ClusterTime,
    pub(super) nodes: Vec<NodeId>,
}

impl World {
    fn new() -> Self {
        Self::with_nodes(&["a", "b", "c"])
    }

    pub(super) fn with_nodes(names: &[&str]) -> Self {
        let mut feed = Feed::cluster();
        let nodes: Vec<_> = names.iter().map(|name| feed.node(name)).collect();
        let mut observed = Observed::default();
        for node in &nodes {
            let heard = NodeObserved { connected: true, ..NodeObserved::default() };
            observed.nodes.insert(*node, heard);
        }
        Self { feed, observed, now: ClusterTime::from_ms(100_000), nodes }
    }

    pub(super) fn apply(&mut self, command: Command) {
        self.feed.clock = Some(self.now);
        // A rejection is normal; the next plan retries.
        let _refused = self.feed.apply(command);
        invariant::check(&self.feed.state).unwrap();
    }

    /// One round: plan, apply, let agents move one phase, let a second pass.
    pub(super) fn round(&mut self) -> bool {
        let commands = plan(&self.feed.state, &self.observed, self.now).commands;
        let idle = commands.is_empty();
        let before = self.feed.state.clone();
        for command in commands {
            self.apply(command);
        }
        self.check_limits(&before);
        let moved = self.agents_move();
        self.now = self.now.after(Duration::from_secs(1));
        let epoch = self.feed.state.traffic_epoch();
        for node in &self.nodes {
            self.observed.nodes.entry(*node).or_default().acks.add(epoch, self.now);
        }
        idle && !moved
    }

    fn agents_move(&mut self) -> bool {
        let up = |node: NodeId| self.feed.state.node(node).is_some_and(|node| node.up);
        let tasks = self.feed.state.tasks().filter(|task| task.is_live() && up(task.node));
        let edges: Vec<_> = tasks.filter_map(|task| Some((task.node, next_edge(task)?))).collect();
        let moved = !edges.is_empty();
        for (node, edge) in edges {
            let task = edge.task;
            let running = edge.phase == TaskPhase::Running;
            self.apply(Command::ReportTasks { node, edges: vec![edge] });
            let heard = TaskObserved::running(running.then_some(self.now));
            self.observed.tasks.insert(task, heard);
        }
        self.fetch_images() || moved
    }

    /// Has agents report the images that they were asked to fetch. Returns whether there were any.
    fn fetch_images(&mut self) -> bool {
        let mut has_fetched = false;
        for task in self.feed.state.tasks() {
            let service = self.feed.state.service(task.service);
            let Some(next) = service.and_then(|own| self.feed.state.next_image(own, task.revision))
            else {
                continue;
            };
            let Some(heard) = self.observed.tasks.get_mut(&task.id) else { continue };

            let outcome = PrefetchOutcome::Fetched;
            let fetched =
                Some(Prefetch { asked_at: next.asked_at, outcome, detail: String::new() });
            has_fetched |= heard.prefetch != fetched;
            heard.prefetch = fetched;
        }
        has_fetched
    }

    /// I2 and I3 of the rollout design: each plan stays within a service's limits.
    fn check_limits(&self, before: &State) {
        for service in self.feed.state.services() {
            let Some(report) =
                plan(before, &self.observed, self.now).report.services.remove(&service.id)
            else {
                continue;
            };
            let Some(was) = before.service(service.id) else { continue };
            let live = was.rollout.as_ref();
            let settings = live.map_or(&was.spec.update, |live| &live.settings);
            let limits = ReplacementLimits::new(settings, &was.spec.template, report.desired);
            let serving = |state| serving(state, &self.observed, service.id);
            // Tasks that outlast a drain deadline are evicted regardless of the limits, as are
            // those that no other node can replace.
            let evicted = |task: &Task| {
                let node = before.node(task.node);
                let drains = node.is_some_and(|node| node.availability == Availability::Drain);
                let overdue = node.is_some_and(|node| node.is_overdue(self.now));
                overdue || (drains && before.shares_volume_of_node(task))
            };
            let ready = |task: &&Arc<Task>| task.is_routable() && self.observed.is_ready(task.id);
            let tasks = before.tasks_of(service.id).filter(ready);
            let gone = u32::try_from(tasks.filter(|task| evicted(task)).count()).unwrap();
            let stay = serving(before).saturating_sub(gone);
            let least = report.desired.saturating_sub(limits.unavailable).min(stay);
            assert!(serving(&self.feed.state) >= least, "I2: too few serve");
            let counts = |task: &&Arc<Task>| match limits.order {
                Order::StartFirst => task.is_wanted(),
                Order::StopFirst => task.is_live(),
            };
            let count = |state: &State| state.tasks_of(service.id).filter(counts).count();
            let is_back = service.rollout.as_ref().is_some_and(|live| live.is_rollback());
            let surge = if is_back { limits.surge.max(report.desired) } else { limits.surge };
            let most = (report.desired + surge) as usize;
            assert!(count(&self.feed.state) <= most.max(count(before)), "I3: too many tasks");
        }
    }

    /// Runs rounds until the cluster converges.
    pub(super) fn settle(&mut self) {
        for _ in 0..2_000 {
            let quiet = self.round();
            let next = plan(&self.feed.state, &self.observed, self.now);
            if quiet && next.wake_at.is_none() && next.commands.is_empty() {
                return;
            }
        }
        panic!("not quiet: {:?}", plan(&self.feed.state, &self.observed, self.now));
    }

    /// An operator rebalances the tasks.
    pub(super) fn rebalance(&mut self) {
        let found = rebalance(&self.feed.state, &self.observed, None);
        let mut services: BTreeMap<ServiceId, BTreeMap<TaskId, NodeId>> = BTreeMap::new();
        for one in found.moves {
            services.entry(one.service).or_default().insert(one.task, one.to);
        }
        for (service, moves) in services {
            let Some(found) = self.feed.state.service(service) else { continue };
            let (expect, by) = (found.generation, Actor::named("test"));
            self.apply(Command::MoveTasks { service, expect, moves, by });
        }
    }

    fn end(&mut self, task: &Task, phase: TaskPhase) {
        let end =
            TaskEnd { code: Some(1), message: "exit code 1".to_owned(), ..TaskEnd::default() };
        let edge = TaskEdge { task: task.id, phase, end: Some(end) };
        self.observed.tasks.remove(&task.id);
        self.apply(Command::ReportTasks { node: task.node, edges: vec![edge] });
    }

    pub(super) fn serving(&self, service: ServiceId) -> u32 {
        serving(&self.feed.state, &self.observed, service)
    }

    pub(super) fn update(&mut self, service: ServiceId, image: &str) {
        self.change(service, |spec| spec.template.image = Image::parse(image).unwrap());
    }

    pub(super) fn change(&mut self, service: ServiceId, change: impl FnOnce(&mut ServiceSpec)) {
        let Some(found) = self.feed.state.service(service) else { return };
        let mut spec = Box::new(found.spec.clone());
        change(&mut spec);
        let by = Actor::named("test".to_owned());
        let (expect, cause) = (found.generation, String::new());
        self.apply(Command::UpdateService { service, expect, spec, by, cause });
    }
}

fn serving(state: &State, observed: &Observed, service: ServiceId) -> u32 {
    let up = |task: &Task| state.node(task.node).is_some_and(|node| node.up);
    let ready = |task: &&Arc<Task>| task.is_routable() && observed.is_ready(task.id) && up(task);
    u32::try_from(state.tasks_of(service).filter(ready).count()).unwrap()
}

fn next_edge(task: &Task) -> Option<TaskEdge> {
    let phase = match (task.phase, task.desired) {
        (_, Desired::Stop { .. }) => TaskPhase::Stopped,
        (TaskPhase::Running, _) => return None,
        (_, Desired::Run | Desired::Drain { .. }) => TaskPhase::Running,
    };
    let end = phase.is_final().then(TaskEnd::default);
    Some(TaskEdge { task: task.id, phase, end })
}

#[derive(Clone, Debug)]
pub(super) enum Op {
    Scale(u32),
    Update(u8),
    Restart,
    Settings { surge: u32, unavailable: u32, parallelism: u32, stop_first: bool },
    Crash(usize),
    Down(usize),
    Up(usize),
    Drain(usize, Option<u64>),
    Activate(usize),
    Rebalance,
    Rounds(u8),
}

pub(super) fn op() -> impl Strategy<Value = Op> {
    prop_oneof![
        (0u32..20).prop_map(Op::Scale),
        (0u8..5).prop_map(Op::Update),
        Just(Op::Restart),
        (0u32..3, 0u32..3, 0u32..4, any::<bool>())
            .prop_filter("both 0 is refused", |(surge, unavailable, ..)| surge + unavailable > 0)
            .prop_map(|(surge, unavailable, parallelism, stop_first)| {
                Op::Settings { surge, unavailable, parallelism, stop_first }
            }),
        (0usize..50).prop_map(Op::Crash),
        (0usize..3).prop_map(Op::Down),
        (0usize..3).prop_map(Op::Up),
        (0usize..3, proptest::option::of(0u64..12)).prop_map(|(n, within)| Op::Drain(n, within)),
        (0usize..3).prop_map(Op::Activate),
        Just(Op::Rebalance),
        (1u8..8).prop_map(Op::Rounds),
    ]
}

pub(super) fn perform(world: &mut World, web: ServiceId, op: &Op) {
    let by = Actor::named("test".to_owned());
    let availability = |node, availability, within: Option<u64>| Command::SetAvailability {
        node,
        availability,
        within: within.map(Duration::from_secs),
        by: Actor::named("test"),
    };
    match *op {
        Op::Scale(replicas) => {
            world.apply(Command::ScaleService { service: web, expect: None, replicas, by });
        }
        Op::Update(version) => world.update(web, &format!("web:v{version}")),
        Op::Restart => world.apply(Command::RestartService { service: web, by }),
        Op::Settings { surge, unavailable, parallelism, stop_first } => {
            world.change(web, |spec| {
                spec.update.max_surge = Quantity::Count(surge);
                spec.update.max_unavailable = Quantity::Count(unavailable);
                spec.update.parallelism = parallelism;
                spec.update.order = if stop_first { Order::StopFirst } else { Order::StartFirst };
            });
        }
        Op::Crash(nth) => {
            let live = world.feed.state.tasks_of(web).filter(|task| task.is_live());
            let tasks: Vec<_> = live.cloned().collect();
            if let Some(task) = tasks.get(nth) {
                world.end(task, TaskPhase::Failed);
            }
        }
        Op::Down(n) => {
            world.observed.nodes.entry(world.nodes[n]).or_default().connected = false;
            world.apply(Command::SetNodeUp { node: world.nodes[n], up: false });
        }
        Op::Up(n) => {
            world.observed.nodes.entry(world.nodes[n]).or_default().connected = true;
            world.apply(Command::SetNodeUp { node: world.nodes[n], up: true });
        }
        Op::Drain(n, within) => {
            let consent = Consent::to(&world.feed.state.hazards_of_drain(world.nodes[n]));
            let drain = availability(world.nodes[n], Availability::Drain, within);
            world.apply(drain.accepting(consent));
        }
        Op::Activate(n) => world.apply(availability(world.nodes[n], Availability::Active, None)),
        Op::Rebalance => world.rebalance(),
        Op::Rounds(count) => {
            for _ in 0..count {
                world.round();
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, ..ProptestConfig::default() })]

    /// After any sequence of operations and crashes a quiet system reaches desired = running with
    /// an empty plan.
    #[test]
    fn idle_cluster_converges(ops in prop::collection::vec(op(), 0..40)) {
        let mut world = World::new();
        let web = world.feed.create("web", 3);
        for op in &ops {
            perform(&mut world, web, op);
        }
        for n in 0..3 {
            perform(&mut world, web, &Op::Up(n));
            perform(&mut world, web, &Op::Activate(n));
        }
        world.settle();
        let after = plan(&world.feed.state, &world.observed, world.now);
        prop_assert!(after.commands.is_empty());
        let report = &after.report.services[&web];
        prop_assert_eq!(world.serving(web), report.desired);
        prop_assert!(report.waits.is_empty(), "{:?}", report.waits);
        let service = world.feed.state.service(web).unwrap();
        let mut live = world.feed.state.tasks_of(web).filter(|task| task.is_live());
        let (current, round) = (service.current, service.round);
        let replaced = live.all(|task| task.revision == current && task.round == round);
        prop_assert!(replaced);
        prop_assert_eq!(service.stable, Some(service.current));
    }

    /// The same arguments give the same plan, even from a restored snapshot.
    #[test]
    fn plans_are_deterministic(ops in prop::collection::vec(op(), 0..20)) {
        let mut world = World::new();
        let web = world.feed.create("web", 3);
        for op in &ops {
            perform(&mut world, web, op);
        }
        let bytes = crate::codec::encode(&world.feed.state).unwrap();
        let restored: State = crate::codec::decode(&bytes).unwrap();
        prop_assert_eq!(&restored, &world.feed.state);
        let again = plan(&restored, &world.observed, world.now);
        prop_assert_eq!(plan(&world.feed.state, &world.observed, world.now), again);
    }
}

#[test]
fn an_update_never_serves_with_fewer_tasks() {
    let mut world = World::new();
    let web = world.feed.create("web", 4);
    world.settle();
    assert_eq!(world.serving(web), 4);
    world.update(web, "web:v2");
    let mut most = 0;
    while world.feed.state.service(web).unwrap().stable.unwrap().0 != 2 {
        world.round();
        assert!(world.serving(web) >= 4, "max_unavailable is 0");
        let wanted = world.feed.state.tasks_of(web).filter(|task| task.is_wanted()).count();
        most = most.max(wanted);
    }
    world.settle();
    assert_eq!(most, 5, "max_surge is 1");
}

/// A service of 12 tasks, this many seconds after the start of an update that replaces one at a
/// time.
fn updated_for(seconds: usize, drain: Duration) -> (World, ServiceId) {
    let mut world = World::new();
    let web = world.feed.create("web", 12);
    world.change(web, |spec| {
        spec.update.min_ready = Duration::ZERO;
        spec.update.drain = drain;
    });
    world.settle();
    world.update(web, "web:v2");
    for _ in 0..seconds {
        world.round();
    }
    (world, web)
}

#[test]
fn tasks_that_have_left_traffic_do_not_delay_the_next_ones() {
    // The world needs three seconds for a task: to start it, to count it, and to take the old one
    // out of traffic.
    let (world, web) = updated_for(45, Duration::ZERO);
    let new = world.feed.state.tasks_of(web).filter(|task| task.revision.0 == 2);
    assert_eq!(new.filter(|task| task.is_routable()).count(), 12);

    let (world, web) = updated_for(100, Duration::from_secs(600));
    let leaving = |task: &&Arc<Task>| task.is_live() && !task.is_wanted();
    let leaving = world.feed.state.tasks_of(web).filter(leaving).count();
    assert!((3..8).contains(&leaving), "a long drain would double the service: {leaving}");
}

/// One replica per node, with no unavailability allowed and no room to surge.
fn drained_where_nothing_can_be_spared(within: Option<u64>) -> (World, ServiceId, NodeId) {
    let mut world = World::new();
    let web = world.feed.create("web", 3);
    world.change(web, |spec| spec.placement.max_per_node = Some(1));
    world.settle();
    let node = world.nodes[0];
    perform(&mut world, web, &Op::Drain(0, within));
    (world, web, node)
}

#[test]
fn a_drain_waits_for_what_a_service_can_spare_until_its_deadline() {
    let (mut world, web, node) = drained_where_nothing_can_be_spared(Some(60));
    let until = world.feed.state.node(node).unwrap().drain_until.unwrap();
    while world.now < until {
        let before = plan(&world.feed.state, &world.observed, world.now);
        assert!(before.wake_at.is_some_and(|at| at <= until), "it wakes for the deadline");
        world.round();
        assert_eq!(world.serving(web), 3, "nothing is moved that cannot be spared");
    }
    // A new leader knows the deadline from the state alone.
    let bytes = crate::codec::encode(&world.feed.state).unwrap();
    world.feed.state = crate::codec::decode(&bytes).unwrap();
    let commands = plan(&world.feed.state, &world.observed, world.now).commands;
    let overdue = Command::DrainTasks {
        service: web,
        expect: world.feed.state.service(web).unwrap().generation,
        tasks: world.feed.state.tasks_on(node).map(|task| task.id).collect(),
        reason: StopReason::Overdue,
    };
    assert!(commands.contains(&overdue), "{commands:?}");
    for _ in 0..30 {
        world.round();
    }
    assert_eq!(world.feed.state.tasks_on(node).filter(|task| task.is_live()).count(), 0);
    assert_eq!(world.serving(web), 2, "the others are not touched");
}

#[test]
fn latest_drain_command_wins() {
    let (mut world, web, node) = drained_where_nothing_can_be_spared(Some(60));
    let until = |world: &World| world.feed.state.node(node).unwrap().drain_until;
    let first = until(&world).unwrap();
    world.now = world.now.after(Duration::from_secs(10));
    perform(&mut world, web, &Op::Drain(0, Some(60)));
    assert_eq!(until(&world), Some(first.after(Duration::from_secs(10))));
    perform(&mut world, web, &Op::Drain(0, None));
    assert_eq!(until(&world), None);
    perform(&mut world, web, &Op::Drain(0, Some(0)));
    assert_eq!(until(&world), Some(world.now));
    perform(&mut world, web, &Op::Activate(0));
    assert_eq!(until(&world), None);
}

#[test]
fn a_deleted_service_leaves_nothing() {
    let mut world = World::new();
    let web = world.feed.create("web", 4);
    world.settle();
    world.apply(Command::DeleteService { service: web, by: Actor::named("test".to_owned()) });
    world.settle();
    assert!(world.feed.state.service(web).is_none());
    assert_eq!(world.feed.state.tasks().len(), 0);
}

#[test]
fn a_rollback_restores_the_number_of_tasks_unless_somebody_has_scaled_since() {
    for is_accepted in [false, true] {
        for scaled in [None, Some(3)] {
            let mut world = World::new();
            let web = world.feed.create("web", 5);
            world.settle();
            world.change(web, |spec| {
                spec.template.image = Image::parse("web:v2").unwrap();
                spec.mode = Mode::Replicated { replicas: 2 };
            });
            if is_accepted {
                world.settle();
            } else {
                world.round();
            }
            let by = Actor::named("test");
            if let Some(replicas) = scaled {
                let by = by.clone();
                world.apply(Command::ScaleService { service: web, expect: None, replicas, by });
            }
            let back = Back::Immediate;
            let reason = String::new();
            world.apply(Command::RollbackService {
                service: web,
                rollout: None,
                to: None,
                back,
                by,
                reason,
            });
            world.settle();
            assert_eq!(world.feed.state.service(web).unwrap().current.0, 1);
            assert_eq!(world.serving(web), scaled.unwrap_or(5), "accepted: {is_accepted}");
        }
    }
}

#[test]
fn an_update_to_an_earlier_version_keeps_the_number_of_tasks() {
    let mut world = World::new();
    let web = world.feed.create("web", 5);
    world.settle();
    let first = world.feed.state.service(web).unwrap().spec.template.image.clone();
    world.change(web, |spec| {
        spec.template.image = Image::parse("web:v2").unwrap();
        spec.mode = Mode::Replicated { replicas: 2 };
    });
    world.settle();
    world.change(web, |spec| spec.template.image = first);
    world.settle();
    assert_eq!(world.feed.state.service(web).unwrap().current.0, 1);
    assert_eq!(world.serving(web), 2, "only a rollback restores the number");
}

#[test]
fn the_failed_task_of_a_canary_stays_after_the_rollback_and_beside_the_next_canary() {
    let mut world = World::new();
    let web = world.feed.create("web", 5);
    world.change(web, |spec| spec.update.strategy = crate::spec::Strategy::Canary);
    world.settle();
    world.update(web, "web:v2");
    let running = |world: &World, revision| {
        let mut tasks = world.feed.state.tasks_of(web);
        let is_new = |task: &&Arc<Task>| task.revision.0 == revision && task.is_routable();
        tasks.find(is_new).cloned()
    };
    let failed = loop {
        world.round();
        if let Some(task) = running(&world, 2) {
            break task;
        }
    };
    world.end(&failed, TaskPhase::Failed);
    world.settle();
    assert_eq!(world.feed.state.service(web).unwrap().current.0, 1, "it is rolled back");
    assert!(world.feed.state.task(failed.id).is_some(), "people read its logs");
    world.update(web, "web:v3");
    while running(&world, 3).is_none() {
        world.round();
    }
    assert!(world.feed.state.task(failed.id).is_some(), "it is the last one in its slot");
}

#[test]
fn a_drained_task_stops_only_after_every_ack_and_the_ttl() {
    let mut world = World::new();
    let web = world.feed.create("web", 2);
    world.settle();
    let by = Actor::named("test".to_owned());
    world.apply(Command::ScaleService { service: web, expect: None, replicas: 1, by });
    let drained = plan(&world.feed.state, &world.observed, world.now).commands;
    assert!(matches!(drained[..], [Command::DrainTasks { .. }]), "{drained:?}");
    for command in drained {
        world.apply(command);
    }
    let next = plan(&world.feed.state, &world.observed, world.now);
    assert!(next.commands.is_empty(), "no ack yet");
    let let_go = TTL + TTL_SLACK;
    let since = world.feed.state.time();
    assert!(next.wake_at.unwrap() >= since.after(let_go));
    let given_up = crate::traffic::SilenceDeadlines::of(&world.feed.state).given_up;
    assert!(next.wake_at.unwrap() <= since.after(given_up + let_go));
}

/// The simulator doesn't need this rule, because a DNS server that misses the start of a rollout
/// also loses its traffic lease, and then uses the short TTL by itself.
#[test]
fn new_leader_waits_for_the_long_ttl_during_a_rollout() {
    let mut world = World::new();
    let web = world.feed.create("web", 2);
    world.change(web, |spec| {
        // Answers from before the rollout expire before the first task drains.
        spec.update.min_ready = Duration::from_secs(30);
        spec.update.drain = Duration::ZERO;
    });
    world.settle();

    world.update(web, "web:v2");
    let draining = run_until_a_task_drains(&mut world);
    let acknowledged = world.now;

    world.now = acknowledged.after(TTL_LIVE + TTL_SLACK);
    assert!(stops(&world, draining), "this leader has published the rollout since its start");

    world.observed.publishes_from = acknowledged;
    assert!(!stops(&world, draining), "a new leader has only just published it");

    world.now = acknowledged.after(TTL + TTL_SLACK);
    assert!(stops(&world, draining));
}

fn run_until_a_task_drains(world: &mut World) -> TaskId {
    for _ in 0..2_000 {
        world.round();
        for task in world.feed.state.tasks() {
            if matches!(task.desired, Desired::Drain { .. }) {
                return task.id;
            }
        }
    }
    panic!("no task drains");
}

#[test]
fn task_stops_once_every_node_reports_it_drained() {
    let (mut world, draining) = draining_for_long(None);
    for node in world.nodes.clone() {
        assert!(!stops(&world, draining), "a client of {node} may still use it");
        world.observed.nodes.entry(node).or_default().drained.insert(draining);
    }
    assert!(stops(&world, draining));
    let first = world.nodes[0];
    world.observed.nodes.entry(first).or_default().connected = false;
    assert!(!stops(&world, draining), "nobody knows about the clients of {first}");
}

#[test]
fn a_task_with_a_host_port_keeps_its_drain_time() {
    let (mut world, draining) = draining_for_long(Some(8080));
    for node in world.nodes.clone() {
        world.observed.nodes.entry(node).or_default().drained.insert(draining);
    }
    assert!(!stops(&world, draining), "its clients bypass the data planes");
}

/// A cluster in which one of two tasks drains for up to ten minutes.
fn draining_for_long(host: Option<u16>) -> (World, TaskId) {
    let mut world = World::new();
    let web = world.feed.create("web", 2);
    let port = Port { name: None, container: 80, protocol: Protocol::Tcp, host };
    world.change(web, |spec| {
        spec.template.ports = vec![port];
        spec.update.max_unavailable = Quantity::Count(1);
    });
    world.settle();
    world.change(web, |spec| spec.update.drain = Duration::from_secs(600));
    world.settle();
    let by = Actor::named("test");
    world.apply(Command::ScaleService { service: web, expect: None, replicas: 1, by });
    for command in plan(&world.feed.state, &world.observed, world.now).commands {
        world.apply(command);
    }
    let mut tasks = world.feed.state.tasks_of(web);
    let draining = tasks.find(|task| task.is_live() && !task.is_wanted()).unwrap().id;
    drop(tasks);
    (world, draining)
}

fn stops(world: &World, task: TaskId) -> bool {
    let commands = plan(&world.feed.state, &world.observed, world.now).commands;
    commands.iter().any(|command| match command {
        Command::StopTasks { tasks, .. } => tasks.contains(&task),
        _ => false,
    })
}

/// What a rollout does about a new task that has not been ready for longer than the deadline.
fn failures_of_an_unready_task(unseen: bool) -> Vec<Command> {
    let mut world = World::new();
    let web = world.feed.create("web", 2);
    world.settle();
    world.update(web, "web:v2");
    let new = |world: &World| {
        let new = world.feed.state.tasks_of(web).find(|task| task.revision.0 == 2);
        new.map(|task| (task.id, task.node))
    };
    let (id, node) = loop {
        if let Some(found) = new(&world) {
            break found;
        }
        for command in plan(&world.feed.state, &world.observed, world.now).commands {
            world.apply(command);
        }
        let epoch = world.feed.state.traffic_epoch();
        world.now = world.now.after(Duration::from_secs(1));
        for node in &world.nodes {
            world.observed.nodes.entry(*node).or_default().acks.add(epoch, world.now);
        }
    };
    let edge = TaskEdge { task: id, phase: TaskPhase::Running, end: None };
    world.apply(Command::ReportTasks { node, edges: vec![edge] });
    let unready_since = Some(world.now);
    let heard = TaskObserved { unready_since, unseen, ..TaskObserved::running(None) };
    world.observed.tasks.insert(id, heard);
    world.now = world.now.after(Duration::from_secs(5 * 60 + 1));
    world.observed.nodes.entry(node).or_default().heard = world.now;
    let commands = plan(&world.feed.state, &world.observed, world.now).commands;
    let fails = |command: &Command| {
        use crate::rollout::Transition::{Abort, FailSlot};
        matches!(command, Command::MoveRollout { to: FailSlot { .. } | Abort { .. }, .. })
    };
    commands.into_iter().filter(fails).collect()
}

#[test]
fn unresponsive_runtime_does_not_fail_the_revision() {
    assert_eq!(failures_of_an_unready_task(false).len(), 1);
    assert_eq!(failures_of_an_unready_task(true), []);
}

#[test]
fn one_off_job_completes_or_fails() {
    let ends = [
        (TaskPhase::Completed, ServiceStatus::Completed),
        (TaskPhase::Failed, ServiceStatus::Failed),
    ];
    for (phase, expected) in ends {
        let mut world = World::new();
        let job = world.feed.create("job", 1);
        world.change(job, |spec| spec.restart.condition = RestartCondition::Never);
        world.settle();
        let live = world.feed.state.tasks_of(job).find(|task| task.is_live());
        let task = Task::clone(live.unwrap());
        world.end(&task, phase);
        world.settle();
        let report = plan(&world.feed.state, &world.observed, world.now).report;
        assert_eq!(report.services[&job].status, expected);
        assert!(world.feed.state.tasks_of(job).all(|task| !task.is_live()), "it runs once");
    }
}

#[test]
fn a_global_service_that_no_node_may_run_says_why() {
    let mut world = World::new();
    let mut spec = service("agent", 1);
    spec.mode = Mode::Global;
    spec.placement.constraints = vec!["node.labels.disk==sdd".parse().unwrap()];
    world.apply(Command::CreateService { spec: Box::new(spec), by: Actor::named("test") });
    world.round();
    let report = plan(&world.feed.state, &world.observed, world.now).report;
    let report = report.services.values().next().unwrap();
    assert_eq!(report.status, ServiceStatus::Pending);
    let why = report.waits[0].reason.to_string();
    assert!(why.ends_with("0/3 nodes: 3 excluded by node.labels.disk==sdd"), "{why}");
}
