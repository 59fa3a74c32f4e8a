//! Tests of the volume records.

use super::*;
use crate::assignment::assignments;
use crate::command::{Command, TaskEdge};
use crate::id::{Generation, RevisionNumber};
use crate::objects::task::{TaskEnd, TaskPhase};
use crate::objects::volume::VolumeSize;
use crate::spec::Mount;
use crate::spec::tests::service;
use crate::state::tests::Feed;
use crate::units::Bytes;

fn by() -> Actor {
    Actor::named("root")
}

fn data() -> VolumeName {
    VolumeName::parse("data").unwrap()
}

/// Starts tasks in slots 1, 2 and so on, on these nodes.
fn place(feed: &mut Feed, service: ServiceId, nodes: &[NodeId]) -> Result<Applied, Rejection> {
    let revision = RevisionNumber(1);
    let slots = (1..).map(Slot).zip(nodes);
    let placements = slots.map(|(slot, node)| Placing { slot, revision, node: *node }).collect();
    feed.apply(Command::PlaceTasks { service, expect: Generation(1), placements })
}

fn change(feed: &mut Feed, change: VolumeChange) -> Result<Applied, Rejection> {
    feed.apply(Command::ChangeVolume { name: data(), change, by: by() })
}

fn home(feed: &Feed) -> Option<NodeId> {
    feed.state.volume(&data()).and_then(|volume| volume.node)
}

fn stop(feed: &mut Feed, service: ServiceId) {
    let tasks: Vec<_> = feed.state.tasks_of(service).map(|task| (task.node, task.id)).collect();
    for (node, task) in tasks {
        let edge = TaskEdge { task, phase: TaskPhase::Stopped, end: Some(TaskEnd::default()) };
        feed.apply(Command::ReportTasks { node, edges: vec![edge] }).unwrap();
    }
}

#[test]
fn a_volume_belongs_to_the_node_of_its_first_task() {
    let mut feed = Feed::cluster();
    let (a, b) = (feed.node("a"), feed.node("b"));
    let db = feed.create_with(MountKind::Volume(data()), "db", 2);
    let apart = place(&mut feed, db, &[a, b]);
    assert!(matches!(apart, Err(Rejection::Stale(_))), "one command cannot make it twice");
    assert_eq!(feed.state.volumes().len(), 0);
    place(&mut feed, db, &[b]).unwrap();
    assert_eq!(home(&feed), Some(b));

    let other = feed.create_with(MountKind::Volume(data()), "backup", 1);
    assert!(matches!(place(&mut feed, other, &[a]), Err(Rejection::Stale(_))));
    place(&mut feed, other, &[b]).unwrap();
    let volume = feed.state.volume(&data()).unwrap();
    assert_eq!(volume.service.as_ref().map(ServiceName::as_str), Some("db"));
}

#[test]
fn a_volume_has_data_after_the_first_start_of_a_task() {
    let mut feed = Feed::cluster();
    let node = feed.node("a");
    let db = feed.create_with(MountKind::Volume(data()), "db", 1);
    place(&mut feed, db, &[node]).unwrap();
    let existing = |state: &State| {
        let all = assignments(state, state.node(node).unwrap());
        all.into_values().next().unwrap().existing
    };
    assert!(existing(&feed.state).is_empty(), "the node creates the volume");
    let before = feed.state.clone();
    let task = feed.state.tasks_of(db).next().unwrap().id;
    let edges = vec![TaskEdge { task, phase: TaskPhase::Running, end: None }];
    feed.apply(Command::ReportTasks { node, edges }).unwrap();
    assert_eq!(existing(&feed.state), [data()]);
    assert!(feed.state.changes_since(&before).volumes.contains(&node));
}

#[test]
fn each_task_has_its_own_volume_per_task() {
    let mut feed = Feed::cluster();
    let (a, b) = (feed.node("a"), feed.node("b"));
    let db = feed.create_with(MountKind::VolumePerTask(data()), "db", 2);
    place(&mut feed, db, &[a, b]).unwrap();
    let homes: Vec<_> =
        feed.state.volumes().map(|volume| (volume.name.to_string(), volume.node)).collect();
    assert_eq!(homes, [("data-1".to_owned(), Some(a)), ("data-2".to_owned(), Some(b))]);
}

#[test]
fn a_volume_in_use_is_neither_forgotten_nor_deleted() {
    let mut feed = Feed::cluster();
    let (a, b) = (feed.node("a"), feed.node("b"));
    assert!(matches!(change(&mut feed, VolumeChange::Forgotten), Err(Rejection::NoVolume(_))));
    let db = feed.create_with(MountKind::Volume(data()), "db", 1);
    place(&mut feed, db, &[a]).unwrap();
    for to in [VolumeChange::Forgotten, VolumeChange::Deleted] {
        let refused = change(&mut feed, to).unwrap_err().to_string();
        assert!(refused.contains("task db.1 on a uses volume data"), "{refused}");
    }
    let taken = change(&mut feed, VolumeChange::Created(Some(b)));
    assert!(matches!(taken, Err(Rejection::VolumeTaken(_))));

    stop(&mut feed, db);
    change(&mut feed, VolumeChange::Forgotten).unwrap();
    change(&mut feed, VolumeChange::Created(Some(b))).unwrap();
    assert_eq!(home(&feed), Some(b));
}

#[test]
fn a_node_with_volumes_is_removed_only_by_force_and_they_stay_known() {
    let mut feed = Feed::cluster();
    let node = feed.node("a");
    change(&mut feed, VolumeChange::Created(Some(node))).unwrap();
    feed.apply(Command::SetNodeUp { node, up: false }).unwrap();
    let remove = |force| Command::RemoveNode { node, force, by: by() };
    let refused = feed.apply(remove(false)).unwrap_err().to_string();
    assert!(refused.starts_with("a has the volumes data:"), "{refused}");
    feed.apply(remove(true)).unwrap();
    assert_eq!(home(&feed), Some(node), "no task may start without its data");

    let again = feed.node("a");
    change(&mut feed, VolumeChange::Created(Some(again))).unwrap();
    assert_eq!(home(&feed), Some(again), "its machine has joined again");
    let taken = change(&mut feed, VolumeChange::Created(Some(again)));
    assert!(matches!(taken, Err(Rejection::VolumeTaken(_))));
}

#[test]
fn no_service_mounts_volumes_of_two_nodes() {
    let mut feed = Feed::cluster();
    let (mut spec, mut refused) = (service("db", 1), Vec::new());
    for name in ["one", "two"] {
        let (node, name) = (feed.node(name), VolumeName::parse(name).unwrap());
        let change = VolumeChange::Created(Some(node));
        feed.apply(Command::ChangeVolume { name: name.clone(), change, by: by() }).unwrap();
        let (target, kind) = (format!("/{name}"), MountKind::Volume(name));
        spec.template.mounts.push(Mount::new(kind, target));
        refused.push(feed.state.check_mounts(&spec).err().map(|error| error.field));
    }
    assert_eq!(refused, [None, Some("mounts[1]".to_owned())]);
}

#[test]
fn global_service_is_told_how_to_get_a_volume_for_each_task() {
    let mut spec = service("agent", 1);
    spec.mode = Mode::Global;
    spec.template.mounts.push(Mount::new(MountKind::Volume(data()), "/state".to_owned()));

    let advice = Feed::cluster().state.check_mounts(&spec).unwrap_err().to_string();
    assert!(advice.contains("`volumes: [/state]`"), "{advice}");
}

#[test]
fn the_size_of_a_volume_stays_known_until_its_data_is_given_up() {
    let mut feed = Feed::cluster();
    let (a, b) = (feed.node("a"), feed.node("b"));
    let size = VolumeSize { bytes: Bytes::from_mib(7), is_partial: false };
    let measured = |node| VolumeChange::Measured { node, size };
    assert!(matches!(change(&mut feed, measured(a)), Err(Rejection::Stale(_))), "no volume");
    change(&mut feed, VolumeChange::Created(Some(a))).unwrap();
    assert!(matches!(change(&mut feed, measured(b)), Err(Rejection::Stale(_))), "not its node");
    let events = feed.state.events().len();
    change(&mut feed, measured(a)).unwrap();
    assert_eq!(feed.state.events().len(), events, "a measurement is no event");
    feed.apply(Command::SetNodeUp { node: a, up: false }).unwrap();
    let known = feed.state.volume(&data()).unwrap().size;
    assert_eq!(known.map(|known| known.size), Some(size));

    let of = |mib, is_partial| VolumeSize { bytes: Bytes::from_mib(mib), is_partial };
    assert!(!size.has_changed(known.as_ref()) && size.has_changed(None));
    assert!(of(8, false).has_changed(known.as_ref()) && of(7, true).has_changed(known.as_ref()));
}
