//! Tests of `warren rebalance`: it only improves the spread, respects all limits, and converges in
//! one pass.

use super::World;
use crate::command::{Command, Rejection};
use crate::id::{NodeId, ServiceId};
use crate::objects::node::Availability;
use crate::objects::service::{Actor, Service};
use crate::objects::task::Task;
use crate::plan::plan;
use crate::scheduler::{Improvement, Relocation, SkipReason, rebalance};
use crate::spec::{Constraint, LabelKey, Order, Quantity};
use crate::state::State;
use crate::units::Bytes;
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};

fn by() -> Actor {
    Actor::named("test")
}

fn set(world: &mut World, node: NodeId, availability: Availability) {
    world.apply(Command::SetAvailability { node, availability, within: None, by: by() });
}

fn label(world: &mut World, node: NodeId, value: &str) {
    let set = BTreeMap::from([(LabelKey::parse("zone").unwrap(), value.to_owned())]);
    world.apply(Command::LabelNode { node, set, remove: BTreeSet::new(), by: by() });
}

/// A cluster with all tasks on one node, as after the loss of all others.
fn all_on_one_node(names: &[&str], replicas: &[u32]) -> (World, Vec<ServiceId>) {
    let mut world = World::with_nodes(names);
    for node in world.nodes.clone().into_iter().skip(1) {
        set(&mut world, node, Availability::Drain);
    }
    let create = |(i, count): (usize, &u32)| world.feed.create(&format!("s{i}"), *count);
    let services = replicas.iter().enumerate().map(create).collect();
    world.settle();
    for node in world.nodes.clone() {
        set(&mut world, node, Availability::Active);
    }
    world.settle();
    (world, services)
}

fn wanted_on(state: &State, service: ServiceId) -> BTreeMap<NodeId, u32> {
    let mut counts = BTreeMap::new();
    for task in state.tasks_of(service).filter(|task| task.is_wanted()) {
        *counts.entry(task.node).or_default() += 1;
    }
    counts
}

fn moves(world: &World) -> Vec<Relocation> {
    rebalance(&world.feed.state, &world.observed, None).moves
}

#[test]
fn rebalance_spreads_tasks_after_a_failover() {
    let (mut world, services) = all_on_one_node(&["a", "b", "c"], &[3]);
    let web = services[0];
    let before = world.feed.state.clone();
    for _ in 0..20 {
        world.round();
    }
    assert_eq!(
        wanted_on(&world.feed.state, web),
        wanted_on(&before, web),
        "nothing moves automatically"
    );
    let found = moves(&world);
    let words: Vec<_> = found.iter().map(|one| one.why.to_string()).collect();
    assert_eq!(words.len(), 2, "{words:?}");
    assert!(words.contains(&"3 of the service there, 0 here".to_owned()), "{words:?}");
    world.rebalance();
    assert_eq!(moves(&world), [], "moves in progress are not planned again");
    world.settle();
    assert_eq!(wanted_on(&world.feed.state, web).into_values().collect::<Vec<_>>(), [1, 1, 1]);
    assert_eq!(world.serving(web), 3);
    assert_eq!(moves(&world), []);
    assert!(world.feed.state.service(web).unwrap().moves.is_empty(), "all done");
}

#[test]
fn services_of_one_task_are_spread_over_nodes_too() {
    let (mut world, services) = all_on_one_node(&["a", "b"], &[1, 1, 1, 1]);
    let found = moves(&world);
    assert_eq!(found.len(), 2);
    assert!(matches!(found[0].why, Improvement::All { .. }), "{found:?}");
    world.rebalance();
    world.settle();
    let on = |node: NodeId| world.feed.state.tasks_on(node).filter(|task| task.is_wanted()).count();
    assert_eq!((on(world.nodes[0]), on(world.nodes[1])), (2, 2));
    assert!(services.iter().all(|service| world.serving(*service) == 1));
    assert_eq!(moves(&world), []);
}

#[test]
fn stop_first_moves_land_on_their_target_nodes() {
    let (mut world, services) = all_on_one_node(&["a", "b"], &[4]);
    let web = services[0];
    world.change(web, |spec| {
        spec.update.order = Order::StopFirst;
        spec.update.max_unavailable = Quantity::Count(1);
    });
    world.settle();
    let to: BTreeSet<_> = moves(&world).into_iter().map(|one| (one.slot, one.to)).collect();
    world.rebalance();
    world.settle();
    let tasks = world.feed.state.tasks_of(web).filter(|task| task.is_wanted());
    let after: BTreeSet<_> = tasks.map(|task| (task.slot, task.node)).collect();
    assert!(!to.is_empty() && to.is_subset(&after), "{to:?} {after:?}");
    assert!(world.feed.state.service(web).unwrap().moves.is_empty());
}

#[test]
fn rollout_or_departing_node_cancels_moves() {
    let (mut world, services) = all_on_one_node(&["a", "b"], &[4]);
    let web = services[0];
    let other = world.nodes[1];
    world.rebalance();
    set(&mut world, other, Availability::Drain);
    assert!(world.feed.state.service(web).unwrap().moves.is_empty(), "b takes none");
    set(&mut world, other, Availability::Active);
    world.rebalance();
    world.update(web, "web:v2");
    let service = world.feed.state.service(web).unwrap().clone();
    assert!(service.moves.is_empty(), "the rollout replaces them anyway");
    let found = rebalance(&world.feed.state, &world.observed, None);
    let rollout = service.rollout.as_ref().unwrap().id;
    assert_eq!((found.moves, found.left), (vec![], vec![(web, SkipReason::Rollout(rollout))]));
    let moves = BTreeMap::new();
    let refused = Command::MoveTasks { service: web, expect: service.generation, moves, by: by() };
    assert!(matches!(world.feed.apply(refused), Err(Rejection::Busy { .. })));
}

#[derive(Clone, Debug)]
struct Wanted {
    replicas: u32,
    memory_mib: u64,
    spread: bool,
    only_east: bool,
    per_node: Option<u32>,
}

fn wanted() -> impl Strategy<Value = Wanted> {
    (1u32..6, 0u64..1_500, any::<bool>(), prop::bool::weighted(0.2), prop::option::of(1u32..4))
        .prop_map(|(replicas, memory_mib, spread, only_east, per_node)| Wanted {
            replicas,
            memory_mib,
            spread,
            only_east,
            per_node,
        })
}

/// Nodes in two zones, services with limits and constraints, and nodes that were unavailable for a
/// while.
fn lived_through(services: &[Wanted], away: &[usize]) -> World {
    const NAMES: [&str; 5] = ["a", "b", "c", "d", "e"];
    let mut world = World::with_nodes(&NAMES);
    for (i, node) in world.nodes.clone().into_iter().enumerate() {
        label(&mut world, node, if i % 2 == 0 { "east" } else { "west" });
    }
    for (i, one) in services.iter().enumerate() {
        let service = world.feed.create(&format!("s{i}"), one.replicas);
        world.change(service, |spec| {
            spec.template.resources.memory = Some(Bytes::from_mib(one.memory_mib + 1));
            spec.placement.max_per_node = one.per_node;
            if one.spread {
                spec.placement.spread = vec![LabelKey::parse("zone").unwrap()];
            }
            if one.only_east {
                let east: Constraint = "node.labels.zone==east".parse().unwrap();
                spec.placement.constraints = vec![east];
            }
        });
    }
    for node in away {
        let node = world.nodes[*node];
        set(&mut world, node, Availability::Drain);
        for _ in 0..60 {
            world.round();
        }
        set(&mut world, node, Availability::Active);
        for _ in 0..60 {
            world.round();
        }
    }
    world
}

/// How uneven a service is: over zones where it asks for that, then over nodes. Smaller is better.
fn unevenness(state: &State, service: &Service, at: impl Fn(&Task) -> NodeId) -> (u32, u32) {
    let (mut zones, mut nodes) = (BTreeMap::<String, u32>::new(), BTreeMap::<NodeId, u32>::new());
    for task in state.tasks_of(service.id).filter(|task| task.is_wanted()) {
        let node = state.node(at(task)).unwrap();
        *nodes.entry(node.id).or_default() += 1;
        let zone = service.spec.placement.spread.first().and_then(|key| node.labels.get(key));
        *zones.entry(zone.cloned().unwrap_or_default()).or_default() += 1;
    }
    let squares = |count: &u32| count * count;
    (zones.values().map(squares).sum(), nodes.values().map(squares).sum())
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, ..ProptestConfig::default() })]

    #[test]
    fn moves_improve_spread_and_respect_limits(
        services in prop::collection::vec(wanted(), 1..6),
        away in prop::collection::vec(0usize..5, 0..4),
    ) {
        let mut world = lived_through(&services, &away);
        let state = world.feed.state.clone();
        let found = rebalance(&state, &world.observed, None);
        let to: BTreeMap<_, _> = found.moves.iter().map(|one| (one.task, one.to)).collect();
        let after = |task: &Task| to.get(&task.id).copied().unwrap_or(task.node);
        for service in state.services() {
            let was = unevenness(&state, service, |task| task.node);
            prop_assert!(unevenness(&state, service, after) <= was, "{found:#?}");
        }
        for one in &found.moves {
            prop_assert!(one.from != one.to);
            let service = state.service(one.service).unwrap();
            let node = state.node(one.to).unwrap();
            let zone = node.labels.values().next().unwrap();
            prop_assert!(service.spec.placement.constraints.is_empty() || zone == "east");
        }
        for node in state.nodes() {
            let there = |task: &&std::sync::Arc<Task>| task.is_live() && after(task) == node.id;
            let used: u64 = state.tasks().filter(there).map(|task| {
                let service = state.service(task.service).unwrap();
                service.revisions[&task.revision].template.resources.memory_reserved().0
            }).sum();
            prop_assert!(used <= node.facts.memory.0);
            for service in state.services() {
                let most = service.spec.placement.max_per_node.unwrap_or(u32::MAX) as usize;
                let wanted = state.tasks_of(service.id).filter(there);
                let wanted = wanted.filter(|task| task.is_wanted());
                let was = state.tasks_of(service.id).filter(|task| task.node == node.id).count();
                prop_assert!(wanted.count() <= most.max(was));
            }
        }
        world.rebalance();
        prop_assert_eq!(moves(&world), [], "requested moves are not planned again");
    }

    #[test]
    fn tasks_move_once_to_their_planned_nodes(
        replicas in prop::collection::vec(1u32..7, 1..5),
        nodes in 2usize..5,
    ) {
        let (mut world, services) = all_on_one_node(&["a", "b", "c", "d"][..nodes], &replicas);
        let found = moves(&world);
        world.rebalance();
        world.settle();
        for one in &found {
            let tasks = world.feed.state.tasks_of(one.service).filter(|task| task.slot == one.slot);
            let on: Vec<_> = tasks.filter(|task| task.is_wanted()).map(|task| task.node).collect();
            prop_assert_eq!(on, [one.to]);
        }
        for (service, replicas) in services.iter().zip(&replicas) {
            let counts = wanted_on(&world.feed.state, *service);
            let nodes = u32::try_from(nodes).unwrap();
            prop_assert!(counts.values().all(|count| *count <= replicas.div_ceil(nodes)));
            prop_assert_eq!(world.serving(*service), *replicas);
        }
        prop_assert_eq!(moves(&world), []);
        let next = plan(&world.feed.state, &world.observed, world.now);
        prop_assert!(next.commands.is_empty());
    }
}
