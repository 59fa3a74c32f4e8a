//! Checks that incremental updates match a computation from scratch.

use super::site::service;
use crate::dispatcher::assignments;
use crate::dispatcher::traffic::Traffic;
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};
use warren_core::assignment::{self, Assignments};
use warren_core::command::{Command, Entry, Placing, TaskEdge};
use warren_core::id::{LogIndex, NodeId, ServiceId, Slot, TaskId};
use warren_core::objects::node::{Availability, NodeFacts, Role};
use warren_core::objects::service::Actor;
use warren_core::objects::task::{StopReason, TaskPhase};
use warren_core::objects::volume::VolumeChange;
use warren_core::observed::{Observed, TaskObserved};
use warren_core::spec::{HostName, Mount, MountKind, RestartPolicy, ServiceSpec, VolumeName};
use warren_core::time::{ClusterTime, WallTime};
use warren_core::timings::Timings;
use warren_core::traffic;
use warren_core::{ClusterId, State};
use warren_wire::convert;

#[derive(Clone, Debug)]
enum Op {
    Register(u8, u8),
    Create(u8),
    Delete(u8),
    Forget(u8),
    /// Changes settings that reach the running tasks of a service.
    Update(u8, u32, bool),
    Place(u8, u8),
    Advance(u8, bool),
    Drain(u8),
    Stop(u8),
    ForgetTask(u8),
    /// Forgets the shared volume, or adopts it on a node.
    Volume(Option<u8>),
    Up(u8, bool),
    Ready(u8, bool),
    /// Sends everything that changed since the last `Tell`.
    Tell,
}

fn op() -> impl Strategy<Value = Op> {
    prop_oneof![
        1 => (0..4_u8, 0..3_u8).prop_map(|(node, address)| Op::Register(node, address)),
        1 => (0..4_u8).prop_map(Op::Create),
        1 => (0..4_u8).prop_map(Op::Delete),
        1 => (0..4_u8).prop_map(Op::Forget),
        3 => (0..4_u8, 0..2_u32, any::<bool>()).prop_map(|(a, b, c)| Op::Update(a, b, c)),
        8 => (0..4_u8, 0..4_u8).prop_map(|(service, node)| Op::Place(service, node)),
        8 => (any::<u8>(), any::<bool>()).prop_map(|(task, ends)| Op::Advance(task, ends)),
        1 => any::<u8>().prop_map(Op::Drain),
        1 => any::<u8>().prop_map(Op::Stop),
        1 => any::<u8>().prop_map(Op::ForgetTask),
        1 => (0..4_u8, any::<bool>()).prop_map(|(node, up)| Op::Up(node, up)),
        6 => (any::<u8>(), any::<bool>()).prop_map(|(task, ready)| Op::Ready(task, ready)),
        4 => proptest::option::of(0..4_u8).prop_map(Op::Volume),
        6 => Just(Op::Tell),
    ]
}

/// The committed and observed state of a cluster.
pub(crate) struct World {
    pub(crate) state: State,
    index: u64,
    observed: Observed,
    touched: BTreeSet<ServiceId>,
}

impl World {
    fn new() -> Self {
        let observed = Observed::default();
        let mut world =
            Self { state: State::default(), index: 0, observed, touched: BTreeSet::new() };
        let pool = "10.210.0.0/16".parse().unwrap();
        world.apply(Command::InitCluster {
            id: ClusterId(7),
            zone: "warren".to_owned(),
            pool,
            timings: Timings::STANDARD,
        });
        world
    }

    /// A world with `nodes` nodes and `each` assigned tasks per node.
    pub(crate) fn with_tasks(nodes: u8, each: u32) -> Self {
        let mut world = Self::new();
        world.run(&Op::Create(0));
        for node in 0..nodes {
            world.apply(register(node, 0));
            for _ in 0..each {
                world.run(&Op::Place(0, node));
            }
        }
        assert_eq!(world.state.tasks().len(), usize::from(nodes) * each as usize);
        world
    }

    fn apply(&mut self, command: Command) {
        self.index += 1;
        let (index, at) = (LogIndex(self.index), ClusterTime::from_ms(self.index * 1000));
        // A refusal is fine: the operations are random.
        drop(self.state.apply(Entry { index, at, wall: WallTime(0), command }));
    }

    fn service(&self, nth: u8) -> Option<ServiceId> {
        let name = format!("svc-{nth}").parse().unwrap();
        self.state.service_named(&name).map(|service| service.id)
    }

    fn node(&self, nth: u8) -> Option<NodeId> {
        self.state.nodes().find(|node| node.key == format!("k{nth}")).map(|node| node.id)
    }

    fn task(&self, nth: u8) -> Option<TaskId> {
        let count = self.state.tasks().len();
        self.state.tasks().nth(usize::from(nth) % count.max(1)).map(|task| task.id)
    }

    fn run(&mut self, op: &Op) -> Option<()> {
        let by = Actor::named("test".to_owned());
        let command = match op {
            Op::Register(node, address) => register(*node, *address),
            Op::Create(nth) => Command::CreateService { spec: Box::new(new_service(*nth)), by },
            Op::Delete(nth) => Command::DeleteService { service: self.service(*nth)?, by },
            Op::Forget(nth) => Command::ForgetService { service: self.service(*nth)? },
            Op::Update(nth, attempts, is_scoped) => {
                let service = self.state.service(self.service(*nth)?)?;
                let mut spec = Box::new(service.spec.clone());
                spec.restart = RestartPolicy { attempts: *attempts, ..spec.restart };
                spec.network.networks =
                    is_scoped.then(|| "back".parse().unwrap()).into_iter().collect();
                let expect = service.generation;
                Command::UpdateService {
                    service: service.id,
                    expect,
                    spec,
                    by,
                    cause: String::new(),
                }
            }
            Op::Place(nth, node) => {
                let service = self.state.service(self.service(*nth)?)?;
                let slot = Slot(u32::try_from(self.state.tasks().len()).unwrap() + 1);
                let placing = Placing { slot, revision: service.current, node: self.node(*node)? };
                let (service, expect) = (service.id, service.generation);
                Command::PlaceTasks { service, expect, placements: vec![placing] }
            }
            Op::Advance(nth, ends) => {
                let task = self.state.task(self.task(*nth)?)?;
                let phase = if *ends { TaskPhase::Failed } else { TaskPhase::Running };
                let edges = vec![TaskEdge { task: task.id, phase, end: None }];
                Command::ReportTasks { node: task.node, edges }
            }
            Op::Drain(nth) => {
                let task = self.state.task(self.task(*nth)?)?;
                let service = self.state.service(task.service)?;
                let (service, expect) = (service.id, service.generation);
                let (tasks, reason) = (vec![task.id], StopReason::Moved);
                Command::DrainTasks { service, expect, tasks, reason }
            }
            Op::Stop(nth) => {
                Command::StopTasks { tasks: vec![self.task(*nth)?], reason: StopReason::Moved }
            }
            Op::ForgetTask(nth) => Command::ForgetTasks { tasks: vec![self.task(*nth)?] },
            Op::Volume(node) => {
                let node = node.and_then(|node| self.node(node));
                let change = node.map_or(VolumeChange::Forgotten, VolumeChange::Adopted);
                Command::ChangeVolume { name: "data".parse().unwrap(), change, by }
            }
            Op::Up(node, up) => Command::SetNodeUp { node: self.node(*node)?, up: *up },
            Op::Ready(nth, ready) => {
                let id = self.task(*nth)?;
                let heard = TaskObserved::running(ready.then_some(ClusterTime::START));
                self.observed.tasks.insert(id, heard);
                self.touched.insert(self.state.task(id)?.service);
                return None;
            }
            Op::Tell => return None,
        };
        self.apply(command);
        None
    }
}

/// One of these services has a volume per task, and another a shared one.
fn new_service(nth: u8) -> ServiceSpec {
    let mut spec = service(&format!("svc-{nth}"), 3);
    if nth == 1 || nth == 2 {
        let name = VolumeName::parse("data").unwrap();
        let kind = if nth == 1 { MountKind::VolumePerTask(name) } else { MountKind::Volume(name) };
        let target = "/data".to_owned();
        spec.template.mounts = vec![Mount::new(kind, target)];
    }
    spec
}

fn register(node: u8, address: u8) -> Command {
    Command::RegisterNode {
        key: format!("k{node}"),
        role: Role::Worker,
        facts: Box::new(NodeFacts {
            address: std::net::IpAddr::from([127, 0, 0, address]),
            ..NodeFacts::example(HostName::parse(&format!("host-{node}")).unwrap())
        }),
        subnet: None,
        labels: BTreeMap::new(),
    }
}

/// A node's copy of its assignments, built from the deltas it received.
#[derive(Default)]
struct Copy {
    assignments: Assignments,
    revision: u64,
}

impl Copy {
    fn take(&mut self, delta: warren_wire::internal::AssignmentDelta) {
        assert_eq!(delta.applies_to, self.revision);
        for task in delta.remove {
            assert!(
                self.assignments.remove(&task.parse().unwrap()).is_some(),
                "removes only known tasks"
            );
        }
        self.assignments.extend(convert::assignment::parse_all(delta.set).unwrap());
        self.revision = delta.results_in;
        assert_eq!(delta.digest, assignment::digest(&self.assignments));
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn incremental_updates_match_a_full_recompute(ops in proptest::collection::vec(op(), 1..120)) {
        let mut world = World::new();
        for node in 0..3 {
            world.apply(register(node, 0));
        }
        world.apply(Command::SetAvailability {
        node: NodeId(1),
        availability: Availability::Active,
            within: None,
        by: Actor::named("test"),
    });
        let mut told = world.state.clone();
        let mut traffic = Traffic::new(&told, &world.observed);
        let mut view = traffic::TrafficView::default();
        let all = convert::traffic::full(traffic.sent(), traffic.sent().digest());
        view = convert::traffic::merge(&view, all).unwrap();
        let mut copies: BTreeMap<NodeId, Copy> = BTreeMap::new();
        for op in ops.iter().chain([&Op::Tell]) {
            world.run(op);
            if !matches!(op, Op::Tell) {
                continue;
            }
            let changes = world.state.changes_since(&told);
            traffic.touch(std::mem::take(&mut world.touched));
            traffic.follow(&told, &world.state, &changes);
            let before = std::sync::Arc::clone(traffic.sent());
            let changed = traffic.refresh(&world.state, &world.observed).is_some();
            prop_assert!(!traffic.is_behind());
            prop_assert!(changed || **traffic.sent() == *before);
            let digest = traffic.sent().digest();
            if let Some(message) = convert::traffic::changes(&before, traffic.sent(), digest) {
                prop_assert!(digest != before.digest());
                view = convert::traffic::merge(&view, message).unwrap();
            }
            prop_assert_eq!(view.digest(), digest);
            let whole = traffic::view(&world.state, &world.observed);
            prop_assert_eq!(&**traffic.sent(), &whole);
            prop_assert_eq!(&view, &whole);
            let affected = assignments::affected(&told, &world.state, &changes);
            for node in world.state.nodes() {
                let copy = copies.entry(node.id).or_default();
                let digest = assignment::digest(&copy.assignments);
                let at = assignments::Position { revision: copy.revision, digest };
                let tasks = affected.get(&node.id);
                let change = tasks.and_then(|tasks| assignments::delta(&told, &world.state, tasks, at));
                if let Some((delta, _)) = change {
                    copy.take(delta);
                }
                let whole = assignment::assignments(&world.state, node);
                prop_assert_eq!(&copy.assignments, &whole);
            }
            told = world.state.clone();
        }
    }
}
