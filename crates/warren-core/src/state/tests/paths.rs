//! Tests of the volumes that stand for bind-mounted paths.

use super::Feed;
use crate::command::{Applied, Command, Placing, Rejection, TaskEdge};
use crate::id::{Generation, NodeId, RevisionNumber, ServiceId, Slot};
use crate::objects::service::Actor;
use crate::objects::task::TaskPhase;
use crate::objects::transfer::{TransferChange, TransferRequest};
use crate::objects::volume::{LinkTarget, Place, TrackedPath, VolumeChange};
use crate::spec::tests::service;
use crate::spec::{AppName, Mount, MountKind, ServiceSpec, VolumeName};
use std::sync::Arc;
use std::time::Duration;

/// A node on which `/link` is a symlink to `/srv/data`.
struct Site {
    feed: Feed,
    node: NodeId,
}

fn app(name: &str) -> AppName {
    name.parse().unwrap()
}

fn volume(path: &str) -> VolumeName {
    VolumeName::of_path(&app("shop"), path)
}

impl Site {
    fn new() -> Self {
        let mut feed = Feed::cluster();
        let node = feed.node("m1");
        Self { feed, node }
    }

    /// The spec of a service that mounts `path`, as a release completes it.
    fn spec(&mut self, name: &str, path: &str) -> ServiceSpec {
        if self.feed.state.volume(&volume(path)).is_none() {
            let tracked = TrackedPath {
                node: self.node,
                path: path.to_owned(),
                app: app("shop"),
                place: Place::InProject,
                size: None,
            };
            let change = VolumeChange::Tracked(Box::new(tracked));
            let command = Command::ChangeVolume { name: volume(path), change, by: Actor::warren() };
            self.feed.apply(command).unwrap();

            let resolved = path.replace("/link", "/srv/data");
            let change = VolumeChange::Resolved(LinkTarget { node: self.node, path: resolved });
            let command = Command::ChangeVolume { name: volume(path), change, by: Actor::warren() };
            self.feed.apply(command).unwrap();
        }

        let mut mount = Mount::new(MountKind::Bind(path.to_owned()), "/data");
        mount.as_volume = Some(volume(path));
        let mut spec = service(name, 1);
        spec.template.mounts = vec![mount];
        spec
    }

    /// Adds a service to `owner`, like a release whose hazards have been accepted.
    fn add(&mut self, owner: &str, spec: ServiceSpec) -> ServiceId {
        let id = self.feed.create(spec.name.as_str(), 1);
        let service = self.feed.state.service_mut(id).unwrap();
        for revision in service.revisions.values_mut() {
            Arc::make_mut(revision).template.mounts.clone_from(&spec.template.mounts);
        }
        service.spec = spec;
        service.app = Some(app(owner));
        id
    }

    /// Adds a service to `owner` whose task is running.
    fn run(&mut self, owner: &str, name: &str, path: &str) -> ServiceId {
        let spec = self.spec(name, path);
        let id = self.add(owner, spec);
        let node = self.node;
        let placements = vec![Placing { slot: Slot(1), revision: RevisionNumber(1), node }];
        self.feed
            .apply(Command::PlaceTasks { service: id, expect: Generation(1), placements })
            .unwrap();

        let task = self.feed.state.tasks_of(id).last().unwrap().id;
        let edges = vec![TaskEdge { task, phase: TaskPhase::Running, end: None }];
        self.feed.apply(Command::ReportTasks { node, edges }).unwrap();

        self.feed.state.service_mut(id).unwrap().rollout = None;
        id
    }

    /// Checks a release of the shop with these services and paths.
    fn check_release(&mut self, members: &[(&str, &str)]) -> Result<(), Rejection> {
        let specs: Vec<_> = members.iter().map(|(name, path)| self.spec(name, path)).collect();
        let specs: Vec<_> = specs.iter().collect();
        self.feed.state.check_aliases(&app("shop"), &specs, &[])
    }

    fn start_move(&mut self, path: &str, to: NodeId) -> Result<Applied, Rejection> {
        let max_downtime = Duration::from_secs(60);
        let change =
            TransferChange::Start(TransferRequest::Move { volume: volume(path), to, max_downtime });
        self.feed.apply(Command::ChangeTransfer { change, by: Actor::named("ann") })
    }
}

#[test]
fn one_directory_is_not_mounted_by_two_paths() {
    let mut site = Site::new();
    assert!(site.check_release(&[("db", "/srv/data"), ("dump", "/link")]).is_err());
    site.check_release(&[("db", "/srv/data"), ("dump", "/link/dumps")]).unwrap();

    site.run("shop", "db", "/srv/data");
    let refusal = site.check_release(&[("store", "/link")]).unwrap_err().to_string();
    assert!(refusal.contains("the same as /srv/data of db"), "{refusal}");
    site.check_release(&[("store", "/srv/data")]).unwrap();
}

#[test]
fn services_switch_to_another_path_together_or_not_at_all() {
    let mut site = Site::new();
    site.run("shop", "web", "/link");
    site.run("shop", "worker", "/link");
    site.check_release(&[("web", "/srv/data"), ("worker", "/srv/data")]).unwrap();
    assert!(site.check_release(&[("web", "/srv/data"), ("worker", "/link")]).is_err());
    assert!(site.check_release(&[("web", "/srv/data")]).is_err(), "the worker isn't pruned");

    site.run("blog", "gallery", "/link");
    let refusal = site.check_release(&[("web", "/srv/data"), ("worker", "/srv/data")]).unwrap_err();
    assert!(!refusal.to_string().contains("gallery"), "{refusal}");
}

#[test]
fn readers_may_use_two_paths_until_one_starts_to_write() {
    let mut site = Site::new();
    let mut specs = [site.spec("web", "/srv/data"), site.spec("cdn", "/link")];
    for spec in &mut specs {
        spec.template.mounts[0].read_only = true;
    }
    site.feed.state.check_aliases(&app("shop"), &specs.each_ref(), &[]).unwrap();

    for spec in specs {
        site.add("shop", spec);
    }
    assert!(site.check_release(&[("web", "/srv/data"), ("cdn", "/link")]).is_err());
}

#[test]
fn path_is_nested_through_a_symlink_only_on_the_node_that_has_it() {
    let mut site = Site::new();
    site.run("shop", "web", "/srv/data");
    site.run("shop", "db", "/link/db");
    let nested = site.feed.state.nested_volumes(&volume("/srv/data"));
    assert!(matches!(nested[..], [(_, "db")]), "{nested:?}");

    let other_node = site.feed.node("m2");
    let refusal = site.start_move("/srv/data", other_node).unwrap_err().to_string();
    assert!(refusal.contains("Mount /srv/data/db instead"), "{refusal}");

    for path in ["/srv/data", "/link/db"] {
        let moved = site.feed.state.stored.volumes.get_mut(&volume(path)).unwrap();
        Arc::make_mut(moved).node = Some(other_node);
    }
    assert!(site.feed.state.nested_volumes(&volume("/srv/data")).is_empty());
}

#[test]
fn renamed_service_waits_for_its_old_task_whatever_was_released_since() {
    let mut site = Site::new();
    let old = site.run("shop", "db", "/srv/data");
    site.feed.state.service_mut(old).unwrap().deleting = true;

    let mut spec = site.spec("store", "/srv/data");
    spec.template.mounts[0].kind = MountKind::Bind("/srv/data/".to_owned());
    let new = site.add("shop", spec);

    let state = &site.feed.state;
    let predecessor = state.running_predecessor(state.service(new).unwrap());
    assert_eq!(predecessor.map(ToString::to_string).as_deref(), Some("db"));
}

#[test]
fn path_does_not_move_without_one_that_another_app_has_in_it() {
    let mut site = Site::new();
    let other_node = site.feed.node("m2");
    site.run("shop", "web", "/srv/data");
    site.run("blog", "db", "/srv/data/db");

    let refusal = site.start_move("/srv/data", other_node).unwrap_err().to_string();
    assert!(refusal.contains("/srv/data/db would stay behind"), "{refusal}");
}
