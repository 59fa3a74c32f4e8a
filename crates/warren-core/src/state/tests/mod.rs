//! Tests of `apply`.

mod paths;
mod rollouts;
mod ties;

use super::*;
use crate::command::{Applied, Command, Entry, Placing, Rejection};
use crate::id::{Generation, LogIndex, NodeId, RevisionNumber, ServiceId, Slot};
use crate::objects::node::{NodeFacts, Role};
use crate::objects::service::Actor;
use crate::spec::tests::service;
use crate::spec::{HostName, Mount, MountKind, NetworkMode, ServiceSpec};
use crate::time::{ClusterTime, WallTime};
use crate::timings::Timings;
use std::collections::BTreeMap;

/// A state that is fed commands one after the other, a second apart.
#[derive(Default)]
pub(crate) struct Feed {
    pub(crate) state: State,
    index: u64,
    /// The timestamp of the next entries. If absent, they're a second apart.
    pub(crate) clock: Option<ClusterTime>,
    /// Their wall clock, which stands still.
    pub(crate) wall: WallTime,
}

impl Feed {
    pub(crate) fn apply(&mut self, command: Command) -> Result<Applied, Rejection> {
        self.index += 1;
        self.state.apply(Entry {
            index: LogIndex(self.index),
            at: self.clock.unwrap_or_else(|| ClusterTime::from_ms(self.index * 1000)),
            wall: self.wall,
            command,
        })
    }

    pub(crate) fn node(&mut self, name: &str) -> NodeId {
        match self.register(name, None) {
            Ok(Applied::Node { id }) => id,
            other => panic!("{other:?}"),
        }
    }

    pub(crate) fn register(
        &mut self,
        name: &str,
        subnet: Option<ipnet::Ipv4Net>,
    ) -> Result<Applied, Rejection> {
        self.apply(Command::RegisterNode {
            key: name.to_owned(),
            role: Role::Worker,
            facts: Box::new(facts(name)),
            subnet,
            labels: BTreeMap::new(),
        })
    }

    pub(crate) fn create(&mut self, name: &str, replicas: u32) -> ServiceId {
        self.create_from(service(name, replicas))
    }

    /// Creates a service whose tasks write to a volume.
    pub(crate) fn create_with(&mut self, kind: MountKind, name: &str, replicas: u32) -> ServiceId {
        let mut spec = service(name, replicas);
        spec.template.mounts = vec![Mount::new(kind, "/data")];
        self.create_from(spec)
    }

    pub(crate) fn create_from(&mut self, spec: ServiceSpec) -> ServiceId {
        let (spec, by) = (Box::new(spec), Actor::named("test"));
        match self.apply(Command::CreateService { spec, by }) {
            Ok(Applied::Service { id, .. }) => id,
            other => panic!("{other:?}"),
        }
    }

    pub(crate) fn cluster() -> Self {
        let mut feed = Self::default();
        let pool = "10.210.0.0/16".parse().unwrap();
        let init = Command::InitCluster {
            id: ClusterId(7),
            zone: "warren".to_owned(),
            pool,
            timings: Timings::STANDARD,
        };
        feed.apply(init).unwrap();
        feed
    }
}

/// The facts that a machine with this name reports.
pub(crate) fn facts(name: &str) -> NodeFacts {
    NodeFacts { probe_port: 7400, ..NodeFacts::example(HostName::parse(name).unwrap()) }
}

#[test]
fn service_that_shares_its_network_keeps_one_task() {
    let mut feed = Feed::cluster();
    let vpn = feed.create("vpn", 1);
    let mut client = service("client", 1);
    client.template.container.network_mode = Some(NetworkMode::Service("vpn".parse().unwrap()));
    feed.create_from(client);

    let mut scale = |replicas| {
        feed.apply(Command::ScaleService {
            service: vpn,
            expect: None,
            replicas,
            by: Actor::warren(),
        })
    };
    assert!(scale(2).unwrap_err().to_string().contains("client uses its network"));
    scale(0).unwrap();
    scale(1).unwrap();
}

#[test]
fn tasks_get_unique_addresses_from_their_nodes_subnet() {
    let mut feed = Feed::cluster();
    let (first, second) = (feed.node("a"), feed.node("b"));
    let web = feed.create("web", 4);
    let place = |slot, node| Placing { slot: Slot(slot), revision: RevisionNumber(1), node };
    let placements = vec![place(1, first), place(2, second), place(3, first)];
    let command = Command::PlaceTasks { service: web, expect: Generation(1), placements };
    feed.apply(command).unwrap();
    let addresses: Vec<_> = feed.state.tasks().map(|task| task.address.to_string()).collect();
    assert_eq!(addresses, ["10.210.0.2", "10.210.1.2", "10.210.0.3"]);
}

#[test]
fn a_node_has_addresses_of_the_pool_or_of_loopback_and_keeps_them() {
    let mut feed = Feed::cluster();
    let mut join = |name: &str, runtime: &str, subnet: &str| {
        let facts = Box::new(NodeFacts { runtime: runtime.to_owned(), ..facts(name) });
        let (key, role, labels) = (name.to_owned(), Role::Worker, BTreeMap::new());
        let subnet = subnet.parse().ok();
        feed.apply(Command::RegisterNode { key, role, facts, subnet, labels })
    };
    let wrong = ["10.210.0.0/16", "8.8.8.0/24", "10.210.4.0/25", "0.0.0.0/0", "127.64.4.0/22"];
    for subnet in wrong {
        let refused = join("a", "docker 28", subnet).unwrap_err().to_string();
        assert!(refused.contains("is not a /24 in 10.210.0.0/16"), "{refused}");
    }
    for subnet in ["127.64.0.0/10", "127.0.0.0/22", "10.210.4.0/24", "8.8.8.0/22"] {
        let refused = join("p", "process 1", subnet).unwrap_err().to_string();
        assert!(refused.contains("is not a /22 in 127.64.0.0/10"), "{refused}");
    }
    join("a", "docker 28", "10.210.4.0/24").unwrap();
    join("p", "process 1", "127.64.4.0/22").unwrap();
    assert!(join("b", "docker 28", "10.210.4.0/24").is_err(), "another node has it");
    // A known node asks for a different subnet.
    join("p", "process 1", "127.64.4.0/22").unwrap();
    assert!(join("p", "process 1", "127.64.8.0/22").is_err());
    assert!(join("p", "docker 28", "").is_err(), "others would send it packets for loopback");
    assert!(join("a", "docker 28", "10.210.5.0/24").is_err());
}

#[test]
fn another_nodes_address_is_trusted_only_from_that_address() {
    let mut feed = Feed::cluster();
    let mut facts = facts("manager");
    facts.address = [10, 0, 0, 1].into();
    let (key, role, labels) = ("m".to_owned(), Role::Manager, BTreeMap::new());
    let facts = Box::new(facts);
    feed.apply(Command::RegisterNode { key, role, facts, subnet: None, labels }).unwrap();
    let claim = |key: &str, claimed: [u8; 4], from: [u8; 4]| {
        feed.state.foreign_address(key, claimed.into(), from.into())
    };
    let refused = claim("w", [10, 0, 0, 1], [10, 0, 0, 2]).unwrap();
    assert!(refused.contains("the address of n1 (manager)"), "{refused}");
    assert_eq!(claim("w", [10, 0, 0, 1], [10, 0, 0, 1]), None, "two nodes of one machine");
    assert_eq!(claim("m", [10, 0, 0, 1], [10, 0, 0, 2]), None, "its own");
    assert_eq!(claim("w", [10, 0, 0, 3], [10, 0, 0, 2]), None, "nobody has it");
}

#[test]
fn stale_plan_is_rejected_atomically() {
    let mut feed = Feed::cluster();
    let node = feed.node("a");
    let web = feed.create("web", 2);
    let place = |slot, node| Placing { slot: Slot(slot), revision: RevisionNumber(1), node };
    let with = |expect, placements| Command::PlaceTasks { service: web, expect, placements };

    let wrong_node = with(Generation(1), vec![place(1, node), place(2, NodeId(99))]);
    assert!(matches!(feed.apply(wrong_node), Err(Rejection::Stale(_))));
    let wrong_generation = with(Generation(2), vec![place(1, node)]);
    assert!(matches!(feed.apply(wrong_generation), Err(Rejection::Stale(_))));
    assert_eq!(feed.state.tasks().len(), 0);

    feed.apply(with(Generation(1), vec![place(1, node)])).unwrap();
    let again = feed.apply(with(Generation(1), vec![place(1, node)]));
    assert!(matches!(again, Err(Rejection::Stale(_))), "a repeated plan fills no slot twice");
}

#[test]
fn a_snapshot_restores_to_the_same_state() {
    let mut feed = Feed::cluster();
    let node = feed.node("a");
    let web = feed.create("web", 1);
    let placements = vec![Placing { slot: Slot(1), revision: RevisionNumber(1), node }];
    feed.apply(Command::PlaceTasks { service: web, expect: Generation(1), placements }).unwrap();
    let bytes = crate::codec::encode(&feed.state).unwrap();
    let restored: State = crate::codec::decode(&bytes).unwrap();
    assert_eq!(restored, feed.state);
    assert_eq!(restored.tasks_on(node).count(), 1);
}

#[test]
fn events_are_kept_by_whole_entries() {
    let mut feed = Feed::cluster();
    let node = feed.node("a");
    let mut up = false;
    for _ in 0..crate::objects::event::EVENTS_KEPT + 10 {
        feed.apply(Command::SetNodeUp { node, up }).unwrap();
        up = !up;
    }
    let oldest = feed.state.events().next().unwrap().index;
    assert_eq!(feed.state.events().len(), crate::objects::event::EVENTS_KEPT);
    assert_eq!(feed.state.events_compacted(), LogIndex(oldest.0 - 1));

    // One entry with more events than are kept evicts all others, but isn't truncated itself.
    let index = LogIndex(feed.index + 1);
    for _ in 0..crate::objects::event::EVENTS_KEPT + 10 {
        let command = Command::SetNodeUp { node, up };
        let entry = Entry { index, at: feed.state.time(), wall: WallTime(0), command };
        feed.state.apply(entry).unwrap();
        up = !up;
    }
    assert_eq!(feed.state.events().len(), crate::objects::event::EVENTS_KEPT + 10);
    assert!(feed.state.events().all(|event| event.index == index));
    assert_eq!(feed.state.events_compacted(), LogIndex(index.0 - 1));
}

proptest::proptest! {
    #[test]
    fn nodes_get_the_first_free_subnets_and_none_overlap(
        asked in proptest::collection::vec(proptest::option::of((0..12_u8, 22..27_u8)), 1..20),
    ) {
        let mut feed = Feed::default();
        let pool: ipnet::Ipv4Net = "10.210.0.0/20".parse().unwrap();
        let init = Command::InitCluster { id: ClusterId(7), zone: "warren".to_owned(), pool, timings: Timings::STANDARD };
        feed.apply(init).unwrap();
        for (i, asked) in asked.into_iter().enumerate() {
            let before = feed.state.clone();
            let subnet = asked.map(|(third, len)| format!("10.210.{third}.0/{len}").parse().unwrap());
            let applied = feed.register(&format!("n{i}"), subnet);
            let overlaps = |subnet: &ipnet::Ipv4Net| {
                before.nodes().any(|n| n.subnet.contains(subnet) || subnet.contains(&n.subnet))
            };
            let free: Vec<_> = pool.subnets(24).unwrap().filter(|share| !overlaps(share)).collect();
            match (applied, subnet) {
                (Ok(Applied::Node { id }), Some(subnet)) => {
                    proptest::prop_assert_eq!(subnet.prefix_len(), 24);
                    proptest::prop_assert_eq!(feed.state.node(id).unwrap().subnet, subnet.trunc());
                }
                (Ok(Applied::Node { id }), None) => {
                    proptest::prop_assert_eq!(feed.state.node(id).unwrap().subnet, free[0]);
                }
                (_, Some(subnet)) => {
                    proptest::prop_assert!(subnet.prefix_len() != 24 || overlaps(&subnet));
                }
                (_, None) => proptest::prop_assert!(free.is_empty()),
            }
        }
    }
}
