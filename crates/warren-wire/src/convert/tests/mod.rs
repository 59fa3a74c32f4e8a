//! Round-trip tests, and tests that errors name the invalid field.

mod metric_strategies;
mod rollout_strategies;
mod strategies;

use super::*;
use crate::internal;
use crate::v1;
use ipnet::Ipv4Net;
use proptest::prelude::*;
use prost_reflect::{DescriptorPool, Kind};
use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;
use strum::IntoEnumIterator as _;
use warren_core::assignment::{Assignment, Want};
use warren_core::converge::TaskStatus;
use warren_core::id::{NodeId, RevisionNumber, ServiceId, Slot, TaskId};
use warren_core::objects::node::{Encryption, WireGuard, WireGuardKey};
use warren_core::objects::task::{TaskEnd, TaskPhase};
use warren_core::spec::{AppProtocol, ServiceSpec, UpdateSettings, VolumeName};
use warren_core::traffic::{
    Endpoint, Host, PublishedTraffic, RouteTraffic, ServiceTraffic, SplitRules, TrafficView,
};
use warren_core::units::Weight;
use warren_manifest::{Shape, document};

proptest! {
    // Generating a spec is slow.
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn specs_survive_the_api_and_storage(spec in strategies::service_spec()) {
        let bytes = prost::Message::encode_to_vec(&spec::render::<v1::ServiceSpec>(&spec));
        let message: v1::ServiceSpec = prost::Message::decode(bytes.as_slice()).unwrap();
        prop_assert_eq!(spec::read(&message), Ok(spec.clone()));
        prop_assert_eq!(document(&message), document(&spec), "JSON output is the manifest");
        prop_assert_eq!(decode("spec", &encode(&spec)), Ok(spec));
    }

    #[test]
    fn omitted_defaults_are_filled_in_again(mut spec in admitted_spec()) {
        spec.template.pinned = None;
        let message: v1::ServiceSpec = spec::render(&warren_manifest::without_defaults(&spec));
        prop_assert_eq!(warren_manifest::parse(document(&message)), Ok(spec));
    }

    #[test]
    fn changed_paths_turn_any_spec_into_any_other(before in admitted_spec(), after in admitted_spec()) {
        let mask = warren_manifest::changed_paths(&before, &after);
        let given = document(&spec::render::<v1::ServiceSpec>(&after));
        prop_assert_eq!(warren_manifest::patch(&before, given, &mask), Ok(after), "{:?}", mask);
    }

    #[test]
    fn empty_patch_changes_nothing(spec in admitted_spec()) {
        let given = document(&v1::ServiceSpec::default());
        prop_assert_eq!(warren_manifest::patch(&spec, given, &[]), Ok(spec));
    }

    #[test]
    fn assignments_round_trip(
        name in strategies::service_name(),
        template in strategies::template(),
        restart in strategies::restart(),
        ids in any::<(u64, u64, u32, u32)>(),
        address in any::<Ipv4Addr>(),
        want in prop_oneof![Just(Want::Run), Just(Want::Stop), Just(Want::Keep)],
        existing in proptest::collection::vec(Just(VolumeName::parse("data").unwrap()), 0..2),
    ) {
        let (task, service, slot, revision) = ids;
        let assignment = Assignment { is_scoped: false,
            run: (slot == 0).then_some(warren_core::assignment::RunTerms {
                timeout: None,
                is_attached: true,
                is_command: true,
            }),
            task: TaskId(task),
            service: ServiceId(service),
            slot: Slot(slot),
            revision: RevisionNumber(revision),
            healthy_deadline: Duration::from_secs(30),
            smoke: Default::default(),
            watches_mounts: false,
            app_names: existing.iter().map(ToString::to_string).collect(),
            next_image: None,
            copies: existing.iter().map(|name| (name.clone(), warren_core::id::CopyId(slot))).collect(),
            name, template, restart, address, want, existing,
        };
        prop_assert_eq!(assignment::parse(assignment::render(&assignment)), Ok(assignment));
    }

    #[test]
    fn delta_turns_any_view_into_any_other(old in view(), new in view()) {
        let start = merge_into(&TrafficView::default(), traffic::full(&old, old.digest()));
        prop_assert_eq!(&start, &old);
        match traffic::changes(&old, &new, new.digest()) {
            Some(message) => prop_assert_eq!(merge_into(&start, message), new.clone()),
            None => prop_assert_eq!(&old, &new),
        }
        prop_assert_eq!(old == new, old.digest() == new.digest());
        let same = traffic::confirm(&old, old.digest());
        prop_assert_eq!(&merge_into(&old, same), &old);
        prop_assert_eq!(merge_into(&old, traffic::full(&new, new.digest())), new);
    }

    #[test]
    fn reports_round_trip(
        id in any::<u64>(),
        phase in prop_oneof![Just(TaskPhase::Assigned), Just(TaskPhase::Running), Just(TaskPhase::Failed)],
        flags in any::<(bool, Option<bool>, u32, bool)>(),
        detail in strategies::line("\\PC{0,40}"),
        end in any::<(Option<i32>, bool)>(),
    ) {
        let (ready, healthy, restarts, waiting) = flags;
        let (code, out_of_memory) = end;
        let missing_volume = code.is_none().then(|| "data".parse().unwrap());
        let end = TaskEnd {
            code, out_of_memory, timed_out: out_of_memory, mounts_unchanged: ready, missing_volume,
            was_isolated: ready,
            login_rejected: !ready,
            message: detail.clone(),
        };
        let end = phase.is_final().then_some(end);
        let task = TaskId(id);
        let (unseen, is_suspect, oom_kills) = (waiting, !ready, restarts);
        let status = TaskStatus {
            phase, ready, healthy, restarts, waiting, unseen, is_suspect, oom_kills, detail, end,
            interruptions: restarts / 2,
            was_unhealthy: waiting,
            ..TaskStatus::default()
        };
        prop_assert_eq!(task::parse(task::render(task, &status)), Ok((task, status)));
    }
}

fn merge_into(view: &TrafficView, message: internal::Traffic) -> TrafficView {
    traffic::merge(view, message).unwrap()
}

fn any_host() -> impl Strategy<Value = Host> {
    let address = any::<std::net::IpAddr>();
    let subnet =
        prop::option::of((0..255_u8).prop_map(|c| Ipv4Net::new_assert([10, 210, c, 0].into(), 24)));
    let at = (0..9_u64, address, subnet, encryption());
    at.prop_map(|(node, address, subnet, encryption)| Host {
        node: NodeId(node),
        address,
        subnet,
        encryption,
        virtual_share: subnet,
        hides_clients: subnet.is_some(),
    })
}

fn view() -> impl Strategy<Value = TrafficView> {
    use proptest::collection::{btree_map, vec};
    let name = prop_oneof![Just("api"), Just("web"), Just("db")].prop_map(|n| n.parse().unwrap());
    let host = prop_oneof![Just("one"), Just("two")].prop_map(|n| n.parse().unwrap());
    let endpoint = (0..9_u64, 1..3_u32, any::<Ipv4Addr>(), any::<bool>()).prop_map(
        |(task, revision, address, ready)| Endpoint {
            task: TaskId(task),
            revision: RevisionNumber(revision),
            node: NodeId(1),
            address,
            ready,
        },
    );
    // In the order of task ids, each task once, as a view has them.
    let endpoints = vec(endpoint, 0..6).prop_map(|endpoints: Vec<Endpoint>| {
        let by_task = endpoints.into_iter().map(|endpoint| (endpoint.task, endpoint));
        by_task.collect::<BTreeMap<_, _>>().into_values().collect::<Vec<_>>()
    });
    let weight = (1..4_u32, 0..=1000_u16)
        .prop_map(|(v, w)| (RevisionNumber(v), Weight::from_per_mille(w).unwrap()));
    let revision = || proptest::option::of((1..4_u32).prop_map(RevisionNumber));
    let names = (vec(strategies::port(), 0..3), endpoints, vec(weight, 0..3));
    let revisions = (revision(), revision(), revision());
    let more = (vec(published(), 0..3), any::<(u64, bool, u32)>());
    let ingress = (vec(route(), 0..3), any::<Option<Ipv4Addr>>(), proptest::option::of(split()));
    let service = (names, revisions, more, ingress).prop_map(
        |(names, (stable, incoming, outgoing), (published, numbers), ingress)| {
            let (ports, endpoints, weights) = names;
            let (split_epoch, live, drain_ms) = numbers;
            let (routes, virtual_address, split) = ingress;
            Arc::new(ServiceTraffic {
                app: live.then(|| "shop".parse().unwrap()),
                scope: None,
                split_epoch,
                weights,
                stable,
                incoming,
                outgoing,
                ttl: Duration::from_secs(if live { 1 } else { 5 }),
                ports,
                endpoints,
                published,
                drain: Duration::from_millis(drain_ms.into()),
                routes,
                virtual_address,
                address_mode: warren_core::spec::AddressMode::iter()
                    .nth(drain_ms as usize % 3)
                    .unwrap(),
                split: split.map(Arc::new),
                is_set_here: live,
                is_held: live,
                peers: Vec::from_iter(live.then(|| "peer".parse().unwrap())),
                stand_ins: vec![RevisionNumber(1)],
                incoming_was_public: !live,
            })
        },
    );
    let services = btree_map(name, service, 0..4);
    let hosts = btree_map(host, any_host(), 0..3);
    (0..9_u64, "[a-z]{1,5}", services, hosts).prop_map(|(epoch, zone, services, hosts)| {
        TrafficView {
            pool: "10.210.0.0/16".parse().ok(),
            proxies: Arc::default(),
            epoch,
            zone,
            services,
            hosts,
        }
    })
}

fn published() -> impl Strategy<Value = PublishedTraffic> {
    let target = (1..3_u32, 1..=u16::MAX).prop_map(|(v, port)| (RevisionNumber(v), port));
    let app = proptest::sample::select(Vec::from_iter(AppProtocol::iter()));
    (strategies::published_port(), app, prop::collection::vec(target, 0..3))
        .prop_map(|(port, app, targets)| PublishedTraffic { port: Arc::new(port), app, targets })
}

fn route() -> impl Strategy<Value = RouteTraffic> {
    (strategies::route(), published()).prop_map(|(route, published)| RouteTraffic {
        route: Arc::new(route),
        app: published.app,
        targets: published.targets,
    })
}

fn split() -> impl Strategy<Value = SplitRules> {
    strategies::update().prop_map(|UpdateSettings { match_rules, sticky, mirror, .. }| SplitRules {
        match_rules,
        sticky,
        mirror,
    })
}

fn encryption() -> impl Strategy<Value = Encryption> {
    let known = (any::<[u8; 32]>(), 1..=u16::MAX);
    let known = known.prop_map(|(key, port)| WireGuard { key: WireGuardKey(key), port });
    (prop::option::of(known), any::<bool>())
        .prop_map(|(wireguard, only)| Encryption { wireguard, only })
}

/// Any spec that a manager would store. Like every stored one, it has the steps of its profile
/// instead of none.
fn admitted_spec() -> impl Strategy<Value = ServiceSpec> {
    let admit = |spec| warren_manifest::parse(document(&spec)).ok();
    // Unboxed, the value tree overflows the stack of a debug build.
    strategies::service_spec().boxed().prop_filter_map("refused at admission", admit)
}

/// Lists each scalar of a manifest with its type, as in `ports[].container: integer`.
fn keys_of_shape(shape: &Shape, path: &str, keys: &mut BTreeSet<String>) {
    let kind = match shape {
        Shape::Text(_) => "string",
        Shape::Integer(_) => "integer",
        Shape::Boolean => "boolean",
        Shape::List(item) => return keys_of_shape(item, &format!("{path}[]"), keys),
        Shape::Map(_, value) => return keys_of_shape(value, &format!("{path}.*"), keys),
        Shape::Either(full, _) => return keys_of_shape(full, path, keys),
        Shape::Object(fields) => {
            let keys_of = |field: &warren_manifest::Field| {
                keys_of_shape(&field.shape, &format!("{path}.{}", field.name), keys)
            };
            return fields.iter().for_each(keys_of);
        }
    };
    keys.insert(format!("{path}: {kind}"));
}

/// The same for a field of a message.
fn keys_of_kind(kind: &Kind, path: &str, keys: &mut BTreeSet<String>) {
    let Kind::Message(message) = kind else {
        let name = format!("{kind:?}").replace("uint32", "integer").replace("bool", "boolean");
        keys.insert(format!("{path}: {name}"));
        return;
    };
    for field in message.fields() {
        let name =
            if field.name() == "items" { String::new() } else { format!(".{}", field.name()) };
        match field.kind() {
            Kind::Message(entry) if field.is_map() => {
                keys_of_kind(
                    &entry.map_entry_value_field().kind(),
                    &format!("{path}{name}.*"),
                    keys,
                );
            }
            kind if field.is_list() => keys_of_kind(&kind, &format!("{path}{name}[]"), keys),
            kind => keys_of_kind(&kind, &format!("{path}{name}"), keys),
        }
    }
}

#[test]
fn proto_messages_have_the_shape_of_the_manifest() {
    let pool = DescriptorPool::decode(v1::FILE_DESCRIPTOR_SET).unwrap();
    for (name, shape) in
        [("ServiceSpec", Shape::service()), ("AnalysisTemplate", Shape::analysis_template())]
    {
        let message = pool.get_message_by_name(&format!("warren.v1.{name}")).unwrap();
        let (mut of_core, mut of_proto) = (BTreeSet::new(), BTreeSet::new());
        keys_of_shape(shape, name, &mut of_core);
        keys_of_kind(&Kind::Message(message), name, &mut of_proto);
        of_proto.remove("AnalysisTemplate.services[]: string");
        let differing: Vec<_> = of_core.symmetric_difference(&of_proto).collect();
        assert!(differing.is_empty(), "only in core's type, or only in spec.proto: {differing:#?}");
    }
}

#[test]
fn responses_hide_hook_keys_and_url_paths() {
    let mut spec = ServiceSpec::new("web".parse().unwrap(), "web:v1".parse().unwrap());
    spec.update.hooks = spec::read(&serde_json::json!([
        { "on": "event", "url": "https://chat.example/T0KEN?x", "key": "sesame" },
        { "on": "event", "url": "https://plain.example/" },
    ]))
    .unwrap();
    let hooks = |deploys| spec::redacted(&spec, deploys).update.unwrap().hooks;
    assert_eq!(
        (&*hooks(true)[0].url, &*hooks(true)[0].key),
        ("https://chat.example/T0KEN?x", "***")
    );
    assert_eq!((&*hooks(false)[0].url, &*hooks(false)[0].key), ("https://chat.example/***", "***"));
    assert_eq!((&*hooks(false)[1].url, &*hooks(false)[1].key), ("https://plain.example/", ""));
}

#[test]
fn hello_converts_to_a_registration() {
    use warren_core::command::Command;
    let hello = internal::Hello {
        key: "k1".into(),
        hostname: "one".into(),
        address: "10.0.0.1".into(),
        platform: "linux/amd64".into(),
        cpu_milli: 2000,
        memory_bytes: 1 << 30,
        runtime: "process".into(),
        version: "0.1.0".into(),
        feature_level: warren_core::feature_level::FeatureLevel::OURS.0,
        manager: true,
        subnet: "10.210.1.0/24".into(),
        ..Default::default()
    };
    let mut facts = node::facts(&hello).unwrap();
    assert_eq!(facts.encryption, Encryption::default());
    let wireguard = Some(WireGuard { key: WireGuardKey([7; 32]), port: 7403 });
    facts.encryption = Encryption { wireguard, only: true };
    assert_eq!(node::facts(&node::hello(&facts)), Ok(facts));
    let Ok(Command::RegisterNode { key, subnet, .. }) = node::registration(hello.clone()) else {
        panic!("not a registration");
    };
    assert_eq!((key.as_str(), subnet), ("k1", Some("10.210.1.0/24".parse().unwrap())));
    let field = |hello: internal::Hello| node::registration(hello).unwrap_err().field;
    let said =
        internal::Encryption { wireguard_key: vec![7; 32], wireguard_port: 7403, only: false };
    let encrypts = |said| internal::Hello { encryption: Some(said), ..hello.clone() };
    for wireguard_port in [0, 65_536] {
        let nowhere = internal::Encryption { wireguard_port, ..said.clone() };
        assert_eq!(field(encrypts(nowhere)), "encryption.wireguard_port");
    }
    let short = internal::Encryption { wireguard_key: vec![7; 31], ..said };
    assert_eq!(field(encrypts(short)), "encryption.wireguard_key");
    assert_eq!(field(internal::Hello { hostname: "One!".into(), ..hello.clone() }), "hostname");
    assert_eq!(field(internal::Hello { address: "here".into(), ..hello.clone() }), "address");
    assert_eq!(field(internal::Hello { address: "0.0.0.0".into(), ..hello.clone() }), "address");
    assert_eq!(
        field(internal::Hello { cpu_milli: u32::MAX, ..hello.clone() }),
        "cpu_milli, memory_bytes"
    );
    let own = |value: String| internal::Hello {
        labels: [("disk".to_owned(), value)].into(),
        ..hello.clone()
    };
    assert_eq!(field(own("x".repeat(4093))), "labels");
    assert_eq!(field(own("a\nb".to_owned())), "labels");
    assert_eq!(field(internal::Hello { key: String::new(), ..hello.clone() }), "key");
    assert_eq!(field(internal::Hello { subnet: "10.0.0.0".into(), ..hello }), "subnet");
}

#[test]
fn inconsistent_reports_are_rejected() {
    let status = |phase: &str, end| internal::TaskStatus {
        task_id: "t1".into(),
        phase: phase.into(),
        end,
        ..Default::default()
    };
    let end = Some(internal::TaskEnd::default());
    assert_eq!(task::parse(status("running", end)).unwrap_err().field, "end");
    assert_eq!(task::parse(status("exploded", None)).unwrap_err().field, "phase");
    let long = internal::TaskStatus { detail: "é".repeat(4000), ..status("failed", None) };
    let (_, status) = task::parse(long).unwrap();
    assert!(status.detail.len() <= task::DETAIL_BYTES_MAX);
    assert!(status.end.is_some());
}
