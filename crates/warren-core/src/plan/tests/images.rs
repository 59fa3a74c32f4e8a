//! Placement by an image's platforms, and by the nodes that have it.

use super::World;
use crate::command::Command;
use crate::id::{NodeId, ServiceId};
use crate::objects::node::{NodeFacts, Role};
use crate::objects::service::Actor;
use crate::observed::NodeObserved;
use crate::spec::tests::service;
use crate::spec::{Mode, PinnedImage, ServiceSpec};
use crate::state::tests::facts;
use std::collections::{BTreeMap, BTreeSet};

const AMD: &str = "linux/amd64";
const ARM: &str = "linux/arm64";

fn image(version: u32) -> PinnedImage {
    PinnedImage(format!("web@sha256:{version}"))
}

impl World {
    fn join(&mut self, name: &str, platform: &str) -> NodeId {
        self.apply(Command::RegisterNode {
            key: name.to_owned(),
            role: Role::Worker,
            facts: Box::new(NodeFacts { platform: platform.to_owned(), ..facts(name) }),
            subnet: None,
            labels: BTreeMap::new(),
        });

        let node = self.feed.state.node_with_key(name).unwrap().id;
        self.nodes.push(node);
        self.observed.nodes.insert(node, NodeObserved { connected: true, ..Default::default() });
        node
    }

    fn run_first_image(&mut self, mut spec: ServiceSpec) -> ServiceId {
        let name = spec.name.clone();
        spec.template.pinned = Some(image(1));
        self.apply(Command::CreateService { spec: Box::new(spec), by: Actor::named("test") });
        self.settle();
        self.feed.state.service_named(&name).unwrap().id
    }

    fn hosts_of(&self, service: ServiceId) -> BTreeSet<NodeId> {
        let live = self.feed.state.tasks_of(service).filter(|task| task.is_live());
        live.map(|task| task.node).collect()
    }
}

#[test]
fn tasks_only_run_on_their_images_platforms() {
    for mode in [Mode::Replicated { replicas: 4 }, Mode::Global] {
        // Where no node has the image's platform, any may try.
        for (platforms, expected) in [
            (&[AMD][..], &[0][..]),
            (&[ARM], &[1]),
            (&[AMD, ARM], &[0, 1]),
            (&["linux/386"], &[0, 1]),
        ] {
            let mut world = World::with_nodes(&["amd"]);
            world.join("arm", ARM);
            let platforms = platforms.iter().map(ToString::to_string).collect();
            world.apply(Command::RecordPlatforms { image: image(1), platforms });

            let web = world.run_first_image(ServiceSpec { mode, ..service("web", 1) });
            world.rebalance();
            world.settle();

            let expected: BTreeSet<_> =
                expected.iter().map(|index: &usize| world.nodes[*index]).collect();
            assert_eq!(world.hosts_of(web), expected, "{mode:?}");
        }
    }
}

#[test]
fn image_of_unknown_platform_stays_on_one_that_has_run_it() {
    let mut world = World::with_nodes(&["amd"]);
    let web = world.run_first_image(service("web", 1));
    let second = world.join("second", AMD);
    world.join("arm", ARM);

    world.change(web, |spec| spec.mode = Mode::Replicated { replicas: 6 });
    world.settle();

    assert_eq!(world.hosts_of(web), BTreeSet::from([world.nodes[0], second]));
}

#[test]
fn return_to_an_old_image_avoids_nodes_without_it() {
    let mut world = World::with_nodes(&["a", "b"]);
    let web = world.run_first_image(service("web", 3));
    let late = world.join("late", AMD);

    world.change(web, |spec| spec.template.pinned = Some(image(2)));
    world.settle();
    assert!(world.hosts_of(web).contains(&late));

    world.change(web, |spec| spec.template.pinned = Some(image(1)));
    world.settle();
    assert!(!world.hosts_of(web).contains(&late));

    world.rebalance();
    world.settle();
    assert!(world.hosts_of(web).contains(&late));
}

#[test]
fn image_that_lacks_a_platform_does_not_shrink_a_global_service() {
    let mut world = World::with_nodes(&["amd"]);
    let arm = world.join("arm", ARM);
    let web = world.run_first_image(ServiceSpec { mode: Mode::Global, ..service("web", 1) });

    world.apply(Command::RecordPlatforms { image: image(2), platforms: [AMD.to_owned()].into() });
    world.change(web, |spec| spec.template.pinned = Some(image(2)));
    for _ in 0..120 {
        world.round();
        assert!(world.hosts_of(web).contains(&arm));
    }
}
