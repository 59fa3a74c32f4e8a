//! Tests of planning with volumes: no task starts without its predecessors' data, and an exclusive
//! volume never has two writers.

use super::{Op, World, op, perform};
use crate::command::{Command, TaskEdge};
use crate::id::{NodeId, ServiceId};
use crate::objects::service::Actor;
use crate::objects::task::{TaskEnd, TaskPhase};
use crate::objects::volume::{VolumeChange, restore_advice};
use crate::plan::plan;
use crate::spec::{ApprovalRule, Image, Mount, MountKind, VolumeName};
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};

/// The nodes where tasks left data, regardless of the cluster's records.
#[derive(Default)]
struct Disks(BTreeMap<VolumeName, NodeId>);

impl Disks {
    /// Checks that each task runs where the data of its volume is.
    fn check(&mut self, world: &World) {
        let state = &world.feed.state;
        for task in state.tasks().filter(|task| task.is_live()) {
            for name in state.mounted(task) {
                let home = *self.0.entry(name.clone()).or_insert(task.node);
                assert_eq!(task.node, home, "{} starts without the data of {name}", task.id);
            }
        }
    }

    fn forget(&mut self, world: &mut World, name: &VolumeName) {
        forget(world, name);
        if world.feed.state.volume(name).is_none() {
            self.0.remove(name);
        }
    }
}

fn forget(world: &mut World, name: &VolumeName) {
    let (name, by) = (name.clone(), Actor::named("test"));
    world.apply(Command::ChangeVolume { name, change: VolumeChange::Forgotten, by });
}

fn named(name: &str) -> VolumeName {
    VolumeName::parse(name).unwrap()
}

/// Checks that each slot of the service has one task that can write.
fn check_writers(world: &World, service: ServiceId) {
    let live = world.feed.state.tasks_of(service).filter(|task| task.is_live());
    let mut slots = BTreeSet::new();
    for task in live {
        assert!(slots.insert(task.slot), "{} writes beside another task", task.id);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, ..ProptestConfig::default() })]

    #[test]
    fn no_task_starts_without_its_data_unless_it_was_forgotten(
        ops in prop::collection::vec((any::<bool>(), op(), proptest::option::of(1u32..4)), 0..40),
    ) {
        let mut world = World::with_nodes(&["a", "b", "c"]);
        let shared = MountKind::Volume(named("shared"));
        let web = world.feed.create_with(shared, "web", 3);
        let own = MountKind::VolumePerTask(named("own"));
        let db = world.feed.create_with(own, "db", 3);
        let mut disks = Disks::default();
        for (first, op, forgotten) in &ops {
            let service = if *first { web } else { db };
            let rounds = if let Op::Rounds(count) = op { *count } else { 1 };
            for _ in 0..rounds {
                perform(&mut world, service, if rounds > 1 { &Op::Rounds(1) } else { op });
                disks.check(&world);
                check_writers(&world, db);
            }
            if let Some(slot) = forgotten {
                disks.forget(&mut world, &named(&format!("own-{slot}")));
                disks.forget(&mut world, &named("shared"));
            }
        }
        for node in 0..3 {
            perform(&mut world, web, &Op::Up(node));
            perform(&mut world, web, &Op::Activate(node));
        }
        world.settle();
        disks.check(&world);
        let report = plan(&world.feed.state, &world.observed, world.now).report;
        for service in [web, db] {
            prop_assert_eq!(world.serving(service), report.services[&service].desired);
        }
    }
}

/// A service whose tasks share a volume, and the index of the node that has its data.
fn database(replicas: u32) -> (World, ServiceId, usize) {
    let mut world = World::with_nodes(&["a", "b", "c"]);
    let db = world.feed.create_with(MountKind::Volume(named("data")), "db", replicas);
    world.settle();
    let home = world.feed.state.volume(&named("data")).unwrap().node;
    let index = world.nodes.iter().position(|node| Some(*node) == home).unwrap();
    (world, db, index)
}

#[test]
fn a_task_waits_for_the_node_of_its_volume_and_says_what_to_do() {
    let (mut world, db, home) = database(1);
    let node = world.feed.state.host(world.nodes[home]);
    for (leave, back, why) in [
        (
            Op::Down(home),
            Op::Up(home),
            format!(
                "down. Wait for {node}, run `warren volume restore data` if it has a backup \
             or a snapshot, or run \
                 `warren volume forget data` to start with an empty volume"
            ),
        ),
        (
            Op::Drain(home, None),
            Op::Activate(home),
            format!(
                "draining. Run `warren node activate {node}`, or `warren volume move data --to NODE`"
            ),
        ),
    ] {
        perform(&mut world, db, &leave);
        perform(&mut world, db, &Op::Rounds(100));
        let report = plan(&world.feed.state, &world.observed, world.now).report;
        let waits = report.services[&db].waits.iter().map(|wait| wait.reason.to_string());
        let told = format!("volume data is on {node}, which is {why}");
        assert_eq!(waits.collect::<Vec<_>>(), [told]);
        perform(&mut world, db, &back);
        world.settle();
        assert_eq!(world.serving(db), 1);
    }
    perform(&mut world, db, &Op::Down(home));
    perform(&mut world, db, &Op::Rounds(2));
    forget(&mut world, &named("data"));
    world.settle();
    assert_eq!(world.serving(db), 1, "it starts on another node");
}

/// Fails the task of the service, because its node no longer has the volume `data`.
fn lose_volume(world: &mut World, service: ServiceId) {
    let task = world.feed.state.tasks_of(service).find(|task| task.is_live()).unwrap();
    let (task, node) = (task.id, task.node);
    let end = TaskEnd { missing_volume: Some(named("data")), ..TaskEnd::default() };
    let edges = vec![TaskEdge { task, phase: TaskPhase::Failed, end: Some(end) }];
    world.apply(Command::ReportTasks { node, edges });
}

#[test]
fn task_with_missing_volume_waits_for_an_operator() {
    let (mut world, db, home) = database(1);
    let node = world.nodes[home];
    for change in [VolumeChange::Created(Some(node)), VolumeChange::Forgotten] {
        lose_volume(&mut world, db);
        perform(&mut world, db, &Op::Rounds(100));
        let report = plan(&world.feed.state, &world.observed, world.now).report;
        let waits = report.services[&db].waits.iter().map(|wait| wait.reason.to_string());
        let told = restore_advice(&named("data").into(), &world.feed.state.host(node));
        assert_eq!(waits.collect::<Vec<_>>(), [told]);
        let (name, by) = (named("data"), Actor::named("test"));
        world.apply(Command::ChangeVolume { name, change: change.clone(), by });
        world.settle();
        assert_eq!(world.serving(db), 1, "after {change:?}");
    }
}

#[test]
fn an_update_stops_the_only_writer_of_a_volume_before_the_next_one_starts() {
    let (mut world, db, _) = database(1);
    world.update(db, "web:v2");
    while world.feed.state.service(db).unwrap().stable.unwrap().0 != 2 {
        world.round();
        check_writers(&world, db);
    }
}

#[test]
fn a_drain_stops_the_tasks_that_share_a_volume_of_the_node() {
    let (mut world, web, home) = database(3);
    perform(&mut world, web, &Op::Drain(home, None));
    perform(&mut world, web, &Op::Rounds(100));
    let node = world.nodes[home];
    assert!(!world.feed.state.tasks_on(node).any(|task| task.is_live()), "they cannot move");
    perform(&mut world, web, &Op::Activate(home));
    world.settle();
    assert_eq!(world.serving(web), 3);
}

#[test]
fn the_first_task_decides_where_a_shared_volume_is() {
    let mut world = World::with_nodes(&["a", "b"]);
    for (name, node) in ["own-1", "own-2"].into_iter().zip(world.nodes.clone()) {
        let (change, by) = (VolumeChange::Created(Some(node)), Actor::named("test"));
        world.apply(Command::ChangeVolume { name: named(name), change, by });
    }
    let db = world.feed.create_with(MountKind::VolumePerTask(named("own")), "db", 2);
    world.change(db, |spec| {
        let (kind, target) = (MountKind::Volume(named("shared")), "/shared".to_owned());
        spec.template.mounts.push(Mount::new(kind, target));
    });
    perform(&mut world, db, &Op::Rounds(10));
    assert_eq!(world.serving(db), 1, "the other one waits, and does not hinder the first");
}

#[test]
fn no_version_starts_beside_a_writer_that_waits_for_an_approval() {
    let (mut world, db, _) = database(1);
    world.update(db, "web:v2");
    while !world.feed.state.tasks_of(db).any(|task| task.revision.0 == 2 && task.is_live()) {
        world.round();
    }
    for image in ["web:v3", "web:v2"] {
        world.change(db, |spec| {
            spec.template.image = Image::parse(image).unwrap();
            spec.update.approve = Some(ApprovalRule { roles: Vec::new(), min: 1 });
        });
    }
    for _ in 0..50 {
        world.round();
        check_writers(&world, db);
    }
}
