//! Tests of placement.

use super::*;
use crate::State;
use crate::command::Command;
use crate::id::ServiceId;
use crate::objects::node::Role;
use crate::spec::tests::service;
use crate::spec::{Constraint, LabelKey, Mount, MountKind, Port, Protocol, ServiceSpec};
use crate::state::tests::{Feed, facts};
use crate::units::{Bytes, MilliCpu};
use std::collections::BTreeMap as Map;

fn nodes(count: usize) -> Feed {
    let mut feed = Feed::cluster();
    for i in 0..count {
        feed.node(&format!("host-{i}"));
    }
    feed
}

fn run(state: &State, spec: &ServiceSpec, wanted: u32) -> (Map<NodeId, u32>, String) {
    let nodes: Vec<Node> = state.nodes().map(|node| Node::clone(node)).collect();
    run_on(&nodes, spec, wanted)
}

fn run_on(nodes: &[Node], spec: &ServiceSpec, wanted: u32) -> (Map<NodeId, u32>, String) {
    let group = Group {
        service: ServiceId(1),
        revision: RevisionNumber(1),
        template: &spec.template,
        placement: &spec.placement,
        image: ImageFit::default(),
        near: BTreeSet::new(),
    };
    let mut set = NodeSet::empty(nodes.iter());
    let node = |id| nodes.iter().find(|node| node.id == id);
    let mut presence = Presence::of(&group, std::iter::empty(), node);
    let (chosen, explain) = place(&group, wanted, &mut set, &mut presence);
    let mut counts = Map::new();
    for node in chosen {
        *counts.entry(node).or_default() += 1;
    }
    (counts, explain.to_string())
}

#[test]
fn tasks_are_spread_evenly() {
    let feed = nodes(4);
    let (counts, _) = run(&feed.state, &service("web", 10), 10);
    assert_eq!(counts.values().sum::<u32>(), 10);
    assert!(counts.values().all(|count| (2..=3).contains(count)), "{counts:?}");
}

#[test]
fn memory_is_never_overcommitted() {
    let feed = nodes(2);
    let mut spec = service("web", 10);
    spec.template.resources.memory = Some(Bytes::from_mib(1500));
    let (counts, explain) = run(&feed.state, &spec, 10);
    assert_eq!(counts.values().copied().collect::<Vec<_>>(), [2, 2]);
    assert_eq!(explain, "0/2 nodes: 2 insufficient memory (1500Mi requested, at most 1096Mi free)");
}

#[test]
fn explanation_reports_the_most_free_resources_of_any_node() {
    let feed = nodes(3);
    let mut nodes: Vec<Node> = feed.state.nodes().map(|node| Node::clone(node)).collect();
    for (node, mib) in nodes.iter_mut().zip([100, 300, 200]) {
        // Like real machines' memory, this isn't a whole number of mebibytes.
        node.facts.memory = Bytes(Bytes::from_mib(mib).0 + 1);
    }
    let mut spec = service("web", 1);
    spec.template.resources.memory = Some(Bytes::from_mib(512));
    let (_, explain) = run_on(&nodes, &spec, 1);
    assert_eq!(explain, "0/3 nodes: 3 insufficient memory (512Mi requested, at most 300Mi free)");
    spec.template.resources.memory = None;
    spec.template.resources.cpus = Some(MilliCpu(8500));
    let (_, explain) = run_on(&nodes, &spec, 1);
    assert_eq!(explain, "0/3 nodes: 3 insufficient CPU (8500m requested, at most 4 free)");
}

#[test]
fn an_impossible_constraint_says_so() {
    let feed = nodes(3);
    let mut spec = service("web", 1);
    spec.placement.constraints = vec!["node.labels.disk==ssd".parse::<Constraint>().unwrap()];
    let (counts, explain) = run(&feed.state, &spec, 1);
    assert!(counts.is_empty());
    assert_eq!(explain, "0/3 nodes: 3 excluded by node.labels.disk==ssd");
}

#[test]
fn constraints_that_no_node_meets_are_refused_for_a_running_service() {
    let feed = nodes(2);
    let nodes: Vec<&Node> = feed.state.nodes().map(AsRef::as_ref).collect();
    let refused = |constraints: &[&str]| {
        let mut spec = service("web", 1);
        spec.placement.constraints =
            constraints.iter().map(|text| text.parse::<Constraint>().unwrap()).collect();
        check_constraints(&spec, &nodes).err().map(|error| error.field)
    };
    assert_eq!(refused(&[]), None);
    assert_eq!(refused(&["node.role==worker", "node.hostname==host-1"]), None);
    let typo = refused(&["node.role==worker", "node.hostname==hots-1"]);
    assert_eq!(typo.as_deref(), Some("placement.constraints[1]"));
    let apart = refused(&["node.hostname==host-0", "node.hostname==host-1"]);
    assert_eq!(apart.as_deref(), Some("placement.constraints"));
}

#[test]
fn self_assigned_labels_do_not_satisfy_label_constraints() {
    let mut feed = Feed::cluster();
    let labels = Map::from([("disk".parse::<LabelKey>().unwrap(), "ssd".to_owned())]);
    let (key, role, facts) = ("a".to_owned(), Role::Worker, Box::new(facts("a")));
    feed.apply(Command::RegisterNode { key, role, facts, subnet: None, labels }).unwrap();
    let mut spec = service("web", 1);
    let asks = |text: &str| vec![text.parse::<Constraint>().unwrap()];
    spec.placement.constraints = asks("node.labels.disk==ssd");
    let (counts, explain) = run(&feed.state, &spec, 1);
    assert!(counts.is_empty() && explain.contains("`warren node label`"), "{explain}");
    spec.placement.constraints = asks("node.self.disk==ssd");
    assert_eq!(run(&feed.state, &spec, 1).0.len(), 1);
}

#[test]
fn empty_cluster_is_explained() {
    let (_, explain) = run(&Feed::cluster().state, &service("web", 1), 1);
    assert_eq!(explain, "there are no nodes yet");
}

fn published() -> ServiceSpec {
    let mut spec = service("web", 1);
    let host = Some(8080);
    spec.template.ports = vec![Port { name: None, container: 80, protocol: Protocol::Tcp, host }];
    spec
}

/// Two nodes, the first with the process runtime.
fn mixed() -> Vec<Node> {
    let mut nodes: Vec<Node> = nodes(2).state.nodes().map(|node| Node::clone(node)).collect();
    nodes[0].facts.runtime = "process 1.0".to_owned();
    nodes
}

#[test]
fn host_port_requires_a_runtime_that_supports_it() {
    let (counts, explain) = run_on(&mixed(), &published(), 2);
    assert_eq!(counts.values().sum::<u32>(), 1);
    let text = "0/2 nodes: 1 with a runtime that has no host ports, 1 host port 8080 taken";
    assert_eq!(explain, text);
}

#[test]
fn unsupported_capability_is_rejected_with_its_field() {
    let check = |nodes: &[Node], spec: &ServiceSpec| {
        check_capabilities(spec, nodes.iter()).map_err(|error| error.field)
    };
    let nodes = mixed();
    let process = &nodes[..1];
    let field = |name: &str| Err(name.to_owned());
    assert_eq!(check(&[], &published()), Ok(()), "nothing is known of nodes yet");
    assert_eq!(check(process, &service("web", 1)), Ok(()));
    assert_eq!(check(process, &published()), field("ports"));
    assert_eq!(check(&nodes, &published()), Ok(()), "the other node can");
    let mut mounts = service("web", 1);
    mounts.template.mounts =
        vec![Mount::new(MountKind::Tmpfs { size: None, options: Vec::new() }, "/tmp")];
    assert_eq!(check(process, &mounts), field("mounts"));
    let mut bound = published();
    bound.placement.constraints = vec!["node.hostname==host-0".parse().unwrap()];
    assert_eq!(check(&nodes, &bound), field("ports"), "the other may not");
}
