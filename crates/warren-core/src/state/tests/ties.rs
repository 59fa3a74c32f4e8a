//! Tests of moves that take a whole app along, because it's tied to its node.

use super::Feed;
use crate::command::{Command, Placing};
use crate::id::{Generation, NodeId, RevisionNumber, Slot};
use crate::objects::app::App;
use crate::objects::node::NodeFacts;
use crate::objects::service::{Actor, Service};
use crate::objects::task::TaskPhase;
use crate::objects::transfer::{TransferChange, TransferRequest};
use crate::spec::tests::service;
use crate::spec::{
    AppName, HostName, Mode, Mount, MountKind, PinnedImage, RestartCondition, ServiceSpec,
};
use crate::units::Bytes;
use std::sync::Arc;
use std::time::Duration;

const AMD64: &str = "linux/amd64";
const ARM64: &str = "linux/arm64";

/// An app that's tied to the node `old`. Its `db` mounts the volume, and its `web` nothing.
struct Shop {
    feed: Feed,
    old: NodeId,
    new: NodeId,
}

impl Shop {
    /// The image of the service `built` only runs on amd64.
    fn new(built: &str) -> Self {
        let mut feed = Feed::cluster();
        let old = feed.node("old");
        let new = feed.node("new");
        let name: AppName = "shop".parse().unwrap();
        let host = HostName::parse("old").unwrap();

        let image = PinnedImage("sha256:1".to_owned());
        let mut db = service("db", 1);
        db.template.mounts = vec![Mount::new(MountKind::Volume("data".parse().unwrap()), "/data")];

        let mut shop = Self { feed, old, new };
        for mut spec in [db, service("web", 1)] {
            spec.placement.constraints = vec![App::constraint(&host).unwrap()];
            spec.template.resources.memory = Some(Bytes(600 << 20));
            spec.template.pinned = (spec.name.as_str() == built).then(|| image.clone());
            shop.run(spec, &name);
        }
        shop.run(service("other", 1), &"blog".parse().unwrap());

        let platforms = [AMD64.to_owned()].into();
        shop.feed.apply(Command::RecordPlatforms { image, platforms }).unwrap();
        let app = App {
            name: name.clone(),
            node: Some(host),
            git_remote: String::new(),
            releases: Vec::new(),
        };
        shop.feed.state.stored.apps.insert(name, Arc::new(app));
        shop
    }

    fn run(&mut self, spec: ServiceSpec, app: &AppName) {
        let id = self.feed.create_from(spec);
        let placing = Placing { slot: Slot(1), revision: RevisionNumber(1), node: self.old };
        let placements = vec![placing];
        let command = Command::PlaceTasks { service: id, expect: Generation(1), placements };
        self.feed.apply(command).unwrap();

        // The first rollout would exclude transfers.
        let service = self.feed.state.service_mut(id).unwrap();
        service.rollout = None;
        service.app = Some(app.clone());
    }

    fn facts(&mut self, node: NodeId) -> &mut NodeFacts {
        &mut Arc::make_mut(self.feed.state.stored.nodes.get_mut(&node).unwrap()).facts
    }

    fn service(&mut self, name: &str) -> &mut Service {
        let is_named = |service: &&Arc<Service>| service.spec.name.as_str() == name;
        let id = self.feed.state.services().find(is_named).unwrap().id;
        self.feed.state.service_mut(id).unwrap()
    }

    fn start_move(&mut self) -> Result<(), String> {
        let change = TransferChange::Start(TransferRequest::Move {
            volume: "data".parse().unwrap(),
            to: self.new,
            max_downtime: Duration::from_secs(60),
        });
        let started = self.feed.apply(Command::ChangeTransfer { change, by: Actor::named("ann") });
        started.map(drop).map_err(|refusal| refusal.to_string())
    }
}

#[test]
fn all_services_of_a_tied_app_move_and_no_others() {
    let mut shop = Shop::new("web");
    shop.start_move().unwrap();

    let state = &shop.feed.state;
    let moving = state.services_needing_images(state.active_transfers().next().unwrap());
    let names: Vec<_> = moving.iter().map(|service| service.spec.name.as_str()).collect();
    assert_eq!(names, ["db", "web"]);
}

#[test]
fn tied_app_does_not_move_to_a_platform_that_one_of_its_images_lacks() {
    for built in ["db", "web"] {
        let mut shop = Shop::new(built);
        shop.facts(shop.new).platform = ARM64.to_owned();

        let refusal = shop.start_move().unwrap_err();
        let expected = format!("{built} can't run on new: on the wrong platform");
        assert!(refusal.contains(&expected), "{refusal}");
    }
}

#[test]
fn tied_app_that_runs_in_an_emulator_may_move() {
    let mut shop = Shop::new("web");
    for node in [shop.old, shop.new] {
        shop.facts(node).platform = ARM64.to_owned();
    }
    shop.start_move().unwrap();
}

#[test]
fn tied_app_only_moves_to_a_node_with_room_for_all_of_it() {
    let mut shop = Shop::new("web");
    shop.facts(shop.new).memory = Bytes(1 << 30);

    let refusal = shop.start_move().unwrap_err();
    assert!(refusal.contains("web can't run on new"), "{refusal}");
}

#[test]
fn replicas_without_a_task_need_room_too() {
    let mut shop = Shop::new("web");
    shop.facts(shop.new).memory = Bytes(2 << 30);
    shop.service("web").spec.mode = Mode::Replicated { replicas: 3 };

    let refusal = shop.start_move().unwrap_err();
    assert!(refusal.contains("web can't run on new"), "{refusal}");
}

#[test]
fn service_that_has_done_its_work_needs_no_room() {
    let mut shop = Shop::new("web");
    shop.facts(shop.new).memory = Bytes(1 << 30);
    let seed = shop.service("web");
    seed.spec.restart.condition = RestartCondition::Never;
    let seed = seed.id;

    let task = shop.feed.state.tasks_of(seed).next().unwrap().id;
    Arc::make_mut(shop.feed.state.stored.tasks.get_mut(&task).unwrap()).phase =
        TaskPhase::Completed;
    shop.start_move().unwrap();
}

#[test]
fn service_that_is_scaled_to_zero_needs_neither_room_nor_an_image() {
    let mut shop = Shop::new("web");
    shop.facts(shop.new).memory = Bytes(1 << 30);
    shop.facts(shop.new).platform = ARM64.to_owned();
    shop.service("web").spec.mode = Mode::Replicated { replicas: 0 };
    shop.start_move().unwrap();

    let state = &shop.feed.state;
    let needing = state.services_needing_images(state.active_transfers().next().unwrap());
    assert!(needing.iter().all(|service| service.spec.name.as_str() != "web"));
}
