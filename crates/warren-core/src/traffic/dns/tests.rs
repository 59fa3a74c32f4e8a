//! Properties that DNS answers have for every view and draw.

use super::*;
use crate::id::{NodeId, RevisionNumber};
use crate::spec::{AddressMode, Port, PortName, Protocol};
use crate::traffic::{Endpoint, Host, ServiceTraffic};
use crate::traffic::{TTL, TTL_LIVE};
use crate::units::Weight;
use proptest::prelude::*;

fn endpoint(task: u64, revision: u32, ready: bool) -> Endpoint {
    let [.., c, d] = u32::try_from(task).unwrap().to_be_bytes();
    let address = Ipv4Addr::new(10, 210, c, d);
    Endpoint {
        task: TaskId(task),
        revision: RevisionNumber(revision),
        node: NodeId(1),
        address,
        ready,
    }
}

fn service(weights: &[(u32, u16)], endpoints: Vec<Endpoint>) -> ServiceTraffic {
    let weight = |(revision, weight): &(u32, u16)| {
        (RevisionNumber(*revision), Weight::from_per_mille(*weight).unwrap())
    };
    let http = Port {
        name: Some(PortName::parse("http").unwrap()),
        container: 8080,
        protocol: Protocol::Tcp,
        host: None,
    };
    ServiceTraffic {
        split_epoch: 3,
        weights: weights.iter().map(weight).collect(),
        stable: Some(RevisionNumber(1)),
        incoming: Some(RevisionNumber(2)),
        outgoing: None,
        ttl: TTL_LIVE,
        ports: vec![http],
        endpoints,
        ..ServiceTraffic::default()
    }
}

fn view(services: impl IntoIterator<Item = (&'static str, ServiceTraffic)>) -> TrafficView {
    let named = |(name, traffic)| (ServiceName::parse(name).unwrap(), Arc::new(traffic));
    let host = |name: &str, address: &str| {
        let address: IpAddr = address.parse().unwrap();
        (HostName::parse(name).unwrap(), Host::plain(NodeId(1), address))
    };
    TrafficView {
        pool: None,
        proxies: Arc::default(),
        epoch: 12,
        zone: "warren".to_owned(),
        services: services.into_iter().map(named).collect(),
        hosts: [host("one", "192.0.2.1"), host("two.rack", "2001:db8::2")].into(),
    }
}

/// `web` with one ready task of v1 and two of v2, of which one is ready, at 900 to 100.
fn canary() -> TrafficView {
    let endpoints = vec![endpoint(1, 1, true), endpoint(2, 2, true), endpoint(3, 2, false)];
    view([("web", service(&[(1, 900), (2, 100)], endpoints))])
}

fn ask(view: &TrafficView, name: &str, kind: QueryType) -> Answer {
    answer(view, &Question::new(name, kind), 7)
}

fn addresses(answer: &Answer) -> Vec<Ipv4Addr> {
    let Answer::Records { data, .. } = answer else { return Vec::new() };
    let address = |data: &Data| match data {
        Data::A(address) => *address,
        other => panic!("{other:?} is no address"),
    };
    data.iter().map(address).collect()
}

fn a(text: &str) -> Data {
    Data::A(text.parse().unwrap())
}

fn found(seconds: u64, data: Vec<Data>) -> Answer {
    records(Duration::from_secs(seconds), data)
}

// req: B14
#[test]
fn names_resolve_as_documented() {
    let view = canary();
    for (name, expected) in [
        ("v1.web.warren", found(1, vec![a("10.210.0.1")])),
        ("v2.web.warren.", found(1, vec![a("10.210.0.2")])),
        ("stable.web.warren", found(1, vec![a("10.210.0.1")])),
        ("canary.web.warren", found(1, vec![a("10.210.0.2")])),
        ("preview.web.warren", found(1, vec![a("10.210.0.2")])),
        ("t1.web.warren", found(1, vec![a("10.210.0.1")])),
        ("t3.web.warren", Answer::NoData),
        ("t4.web.warren", Answer::NoSuchName),
        ("v3.web.warren", Answer::NoSuchName),
        ("v01.web.warren", Answer::NoSuchName),
        ("blue.web.warren", found(1, vec![a("10.210.0.1")])),
        ("green.web.warren", found(1, vec![a("10.210.0.2")])),
        ("a.v1.web.warren", Answer::NoSuchName),
        ("web.warren.lan", Answer::Foreign),
        ("wed", Answer::Foreign),
        ("example.web", Answer::Foreign),
        ("node", Answer::Foreign),
        ("", Answer::Foreign),
        ("db.warren", Answer::NoSuchName),
        ("warren", Answer::NoData),
        ("node.warren", Answer::NoData),
        ("one.node.warren", found(5, vec![a("192.0.2.1")])),
        ("two.rack.node.warren", Answer::NoData),
        ("rack.node.warren", Answer::NoData),
        ("k.node.warren", Answer::NoSuchName),
        ("_tcp.web.warren", Answer::NoData),
        ("_udp.web.warren", Answer::NoSuchName),
        ("_http._tcp.web.warren", Answer::NoData),
        ("1.0.210.10.in-addr.arpa", Answer::NoData),
        ("1.0.0.11.in-addr.arpa", Answer::Foreign),
    ] {
        assert_eq!(ask(&view, name, QueryType::A), expected, "{name}");
    }
}

#[test]
fn other_types_of_known_names() {
    let view = canary();
    assert_eq!(ask(&view, "web.warren", QueryType::Aaaa), Answer::NoData);
    assert_eq!(ask(&view, "web.warren", QueryType::Other), Answer::NoData);
    assert_eq!(ask(&view, "web.warren", QueryType::Any), Answer::Refused);
    assert_eq!(ask(&view, "nobody.warren", QueryType::Any), Answer::Refused);
    assert_eq!(ask(&view, "warren", QueryType::Soa), found(1, vec![Data::Soa]));
    let v6 = Data::Aaaa("2001:db8::2".parse().unwrap());
    assert_eq!(ask(&view, "two.rack.node.warren", QueryType::Aaaa), found(5, vec![v6]));
    let ptr = |name: &str| found(5, vec![Data::Ptr(name.to_owned())]);
    assert_eq!(ask(&view, "3.0.210.10.in-addr.arpa", QueryType::Ptr), ptr("t3.web.warren"));
    assert_eq!(ask(&view, "1.2.0.192.in-addr.arpa", QueryType::Ptr), ptr("one.node.warren"));
    let v6 = "2.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.8.b.d.0.1.0.0.2.ip6.arpa";
    assert_eq!(ask(&view, v6, QueryType::Ptr), ptr("two.rack.node.warren"));
    for odd in ["01.2.0.192.in-addr.arpa", "256.2.0.192.in-addr.arpa", "2.0.192.in-addr.arpa"] {
        assert_eq!(ask(&view, odd, QueryType::Ptr), Answer::Foreign, "{odd}");
    }
    let text = Data::Txt(
        ["epoch=12", "split-epoch=3", "stable=v1", "incoming=v2", "v1 weight=900 ready=1"]
            .into_iter()
            .chain(["v2 weight=100 ready=1"])
            .map(str::to_owned)
            .collect(),
    );
    assert_eq!(ask(&view, "web.warren", QueryType::Txt), found(1, vec![text]));
}

#[test]
fn srv_names_the_port_and_each_task() {
    let target = "t2.web.warren".to_owned();
    let expected = Answer::Records {
        ttl: Duration::from_secs(1),
        data: vec![Data::Srv { weight: u16::MAX, port: 8080, target: target.clone() }],
        extra: vec![(target, Ipv4Addr::new(10, 210, 0, 2))],
        is_truncated: false,
    };
    let view = canary();
    assert_eq!(ask(&view, "_http._tcp.canary.web.warren", QueryType::Srv), expected);
    for wrong in ["_http._udp.web.warren", "_grpc._tcp.web.warren", "_http._tcp.x.web.warren"] {
        assert_eq!(ask(&view, wrong, QueryType::Srv), Answer::NoSuchName, "{wrong}");
    }
    assert_eq!(ask(&view, "web.warren", QueryType::Srv), Answer::NoData);
}

#[test]
fn names_resolve_without_the_zone_and_are_never_forwarded() {
    let view = canary();
    for name in ["web", "canary.web", "v1.web", "t1.web", "_http._tcp.web", "one.node"] {
        for kind in [QueryType::A, QueryType::Aaaa, QueryType::Srv, QueryType::Other] {
            let full = ask(&view, &format!("{name}.warren"), kind);
            assert_eq!(ask(&view, name, kind), full, "{name} {kind:?}");
        }
    }
}

#[test]
fn service_does_not_shadow_public_domains() {
    for (name, asked) in [("com", "v1.com"), ("io", "stable.io"), ("localhost", "localhost")] {
        let mut view = canary();
        let web = view.services.values().next().cloned().unwrap();
        view.services.insert(name.parse().unwrap(), web);
        assert_eq!(ask(&view, asked, QueryType::A), Answer::Foreign, "{asked}");
    }
}

#[test]
fn the_address_mode_decides_which_names_are_virtual() {
    let virtual_address = Some(Ipv4Addr::new(10, 211, 0, 5));
    for (address_mode, expected) in [
        (AddressMode::Auto, ["10.211.0.5", "10.210.0.1"]),
        (AddressMode::Tasks, ["10.210.0.1", "10.210.0.1"]),
        (AddressMode::Virtual, ["10.211.0.5", "10.211.0.5"]),
    ] {
        let web = service(&[], vec![endpoint(1, 1, true)]);
        let view = view([("web", ServiceTraffic { virtual_address, address_mode, ..web })]);
        let answers = ["web", "web.warren"].map(|name| ask(&view, name, QueryType::A));
        assert_eq!(answers, expected.map(|address| found(1, vec![a(address)])), "{address_mode}");
    }
}

#[test]
fn a_virtual_address_stands_for_all_tasks_and_versions_keep_their_names() {
    let mut view = canary();
    for service in view.services.values_mut() {
        Arc::make_mut(service).virtual_address = Some(Ipv4Addr::new(10, 211, 0, 5));
        Arc::make_mut(service).address_mode = AddressMode::Virtual;
    }
    for (name, address) in [
        ("web.warren", "10.211.0.5"),
        ("stable.web.warren", "10.210.0.1"),
        ("v2.web.warren", "10.210.0.2"),
        ("t1.web.warren", "10.210.0.1"),
    ] {
        assert_eq!(ask(&view, name, QueryType::A), found(1, vec![a(address)]), "{name}");
    }
    let target = "web.warren".to_owned();
    let expected = Answer::Records {
        ttl: Duration::from_secs(1),
        data: vec![Data::Srv { weight: u16::MAX, port: 8080, target: target.clone() }],
        extra: vec![(target, Ipv4Addr::new(10, 211, 0, 5))],
        is_truncated: false,
    };
    assert_eq!(ask(&view, "_http._tcp.web.warren", QueryType::Srv), expected);
    let index = Index::new(&view, &BTreeSet::new(), None);
    let has_tasks = |qualifier| index.pool(b"web", qualifier).unwrap().0.has_tasks();
    assert!(!has_tasks(None) && has_tasks(Some(b"stable")));
    for service in view.services.values_mut() {
        Arc::make_mut(service).endpoints.clear();
    }
    let answer = ask(&view, "web.warren", QueryType::A);
    assert_eq!(answer, found(1, vec![a("10.211.0.5")]), "it never changes");
}

#[test]
fn known_service_without_ready_tasks_never_gets_nxdomain() {
    let mut down = service(&[(1, 1000)], vec![endpoint(1, 1, false), endpoint(2, 2, true)]);
    let known = view([("web", down.clone()), ("empty", service(&[], vec![]))]);
    for name in ["web", "stable.web", "v1.web", "empty", "v1.empty", "canary.empty"] {
        let name = format!("{name}.warren");
        for kind in [QueryType::A, QueryType::Aaaa, QueryType::Other] {
            assert_eq!(ask(&known, &name, kind), Answer::NoData, "{name} {kind:?}");
        }
    }
    assert_eq!(ask(&known, "_http._tcp.web.warren", QueryType::Srv), Answer::NoData);
    // A revision without a weight is left out of the service's answers, but its own name resolves.
    assert_eq!(addresses(&ask(&known, "v2.web.warren", QueryType::A)).len(), 1);
    down.stable = None;
    down.incoming = None;
    let resting = view([("web", down)]);
    for name in ["stable.web.warren", "canary.web.warren", "preview.web.warren"] {
        assert_eq!(ask(&resting, name, QueryType::A), Answer::NoData, "{name}");
    }
}

#[test]
fn all_names_are_foreign_before_cluster_init() {
    let view = TrafficView::default();
    for name in ["", "web", "web.warren", "1.0.0.127.in-addr.arpa"] {
        assert_eq!(ask(&view, name, QueryType::A), Answer::Foreign, "{name}");
    }
}

/// The fraction of 100,000 draws in which the first record, and in which a random record, is a
/// canary.
fn shares(weight: u16, stable: u64, canary: u64) -> (f64, f64) {
    const DRAWS: u32 = 100_000;
    let endpoints = (1..=stable).map(|task| endpoint(task, 1, true));
    let canaries = (stable + 1..=stable + canary).map(|task| endpoint(task, 2, true));
    let traffic = service(&[(1, 1000 - weight), (2, weight)], endpoints.chain(canaries).collect());
    let index = Index::new(&view([("web", traffic)]), &BTreeSet::new(), None);
    let (pool, ..) = index.pool(b"web", None).unwrap();
    let (mut first, mut any) = (0_u32, 0.0);
    for draw in 0..DRAWS {
        let drawn = pool.draw(u64::from(draw));
        let canary = |target: &&Target| target.task.0 > stable;
        first += u32::from(drawn.iter().next().filter(canary).is_some());
        let canaries = u32::try_from(drawn.iter().filter(canary).count()).unwrap();
        any += f64::from(canaries) / f64::from(u32::try_from(drawn.iter().len()).unwrap());
    }
    (f64::from(first) / f64::from(DRAWS), any / f64::from(DRAWS))
}

// req: B11
#[test]
fn shares_are_exact_for_clients_that_take_the_first_record_or_any() {
    for (weight, stable, canary) in [
        (100, 9, 1),
        (100, 3, 1),
        (10, 3, 1),
        (250, 3, 1),
        (333, 10, 5),
        (500, 4, 4),
        (500, 1, 7),
        (750, 10, 30),
        (999, 1, 3),
        (1000, 3, 3),
    ] {
        let wanted = f64::from(weight) / 1000.0;
        let (first, any) = shares(weight, stable, canary);
        for (client, share) in [("first", first), ("any", any)] {
            let off = (share - wanted).abs();
            assert!(off < 0.005, "{client} of {stable}+{canary} at {weight}: {share}");
        }
    }
}

#[test]
fn tasks_are_drawn_uniformly_without_a_split() {
    const DRAWS: u32 = 50_000;
    let tasks = (1..=20).map(|task| endpoint(task, 1 + u32::from(task > 15), true));
    let index = Index::new(&view([("web", service(&[], tasks.collect()))]), &BTreeSet::new(), None);
    let (pool, ..) = index.pool(b"web", None).unwrap();
    let mut counts = [[0_u32; 21]; ANSWER_SIZE_MAX];
    for draw in 0..u64::from(DRAWS) {
        for (place, target) in pool.draw(draw).iter().enumerate() {
            counts[place][usize::try_from(target.task.0).unwrap()] += 1;
        }
    }
    for (place, counts) in counts.iter().enumerate() {
        for (task, count) in counts.iter().enumerate().skip(1) {
            let share = f64::from(*count) / f64::from(DRAWS);
            assert!((share - 0.05).abs() < 0.005, "task {task} at place {place}: {share}");
        }
    }
}

/// The weight of each target in an SRV answer of at most `bytes`, and whether it's truncated.
fn srv_weights(view: &TrafficView, bytes: u16, draw: u64) -> (BTreeMap<String, u32>, bool) {
    let question = Question::new("_http._tcp.web.warren", QueryType::Srv);
    let question = Question { room: AnswerLimit::Packet(bytes), ..question };
    let Answer::Records { data, is_truncated, .. } = answer(view, &question, draw) else {
        panic!("no records")
    };

    let mut weights = BTreeMap::new();
    for record in data {
        let Data::Srv { weight, target, .. } = record else { panic!("{record:?}") };
        weights.insert(target, weight.into());
    }
    (weights, is_truncated)
}

#[test]
fn srv_lists_every_task_with_traffic_at_its_weight() {
    // Tasks 11 and 12 are canaries, 13 isn't ready, and 14 has no traffic.
    let revision = |task| match task {
        11..=13 => 2,
        14 => 3,
        _ => 1,
    };
    let tasks = (1..=14).map(|task| endpoint(task, revision(task), task != 13)).collect();
    let view = view([("web", service(&[(1, 900), (2, 100), (3, 0)], tasks))]);

    let (weights, is_truncated) = srv_weights(&view, 512, 1);
    assert_eq!((weights.len(), is_truncated), (12, false));
    let canaries = weights["t11.web.warren"] + weights["t12.web.warren"];
    assert_eq!((canaries * 1000).div_ceil(weights.values().sum()), 100);
}

#[test]
fn srv_answer_that_lacks_room_keeps_its_tasks_and_the_split() {
    let tasks = (1..=100).map(|task| endpoint(task, 1 + u32::from(task == 100), true)).collect();
    let view = view([("web", service(&[(1, 750), (2, 250)], tasks))]);

    for bytes in [512, 1232] {
        let (weights, is_truncated) = srv_weights(&view, bytes, 1);
        assert!(is_truncated && weights.len() > usize::from(bytes) / 45);
        let percent =
            f64::from(weights["t100.web.warren"] * 100) / f64::from(weights.values().sum::<u32>());
        assert!((percent - 25.0).abs() < 0.1, "{percent}");
        assert_eq!(srv_weights(&view, bytes, 2).0, weights);
    }
}

#[test]
fn over_tcp_an_answer_names_every_task_that_its_share_allows() {
    let tasks = || (1..=40).map(|task| endpoint(task, 1 + u32::from(task > 36), true)).collect();
    for (weights, count) in [(vec![], 40), (vec![(1, 900), (2, 100)], 40), (vec![(1, 1000)], 36)] {
        let view = view([("web", service(&weights, tasks()))]);
        for kind in [QueryType::A, QueryType::Srv] {
            let name = if kind == QueryType::A { "web.warren" } else { "_http._tcp.web.warren" };
            let question = Question { room: AnswerLimit::Stream, ..Question::new(name, kind) };
            let Answer::Records { data, .. } = answer(&view, &question, 7) else {
                panic!("{name}")
            };
            assert_eq!(data.len(), count, "{name} {weights:?}");
        }
    }
    // More would give the new version less than its half.
    let view = view([("web", service(&[(1, 500), (2, 500)], tasks()))]);
    let question =
        Question { room: AnswerLimit::Stream, ..Question::new("web.warren", QueryType::A) };
    assert_eq!(addresses(&answer(&view, &question, 7)).len(), 8);
}

// req: B40
#[test]
fn ttl_is_5s_when_idle_and_1s_while_tasks_change() {
    let mut traffic = service(&[], vec![endpoint(1, 1, true)]);
    for (ttl, seconds) in [(TTL, 5), (TTL_LIVE, 1)] {
        traffic.ttl = ttl;
        let view = view([("web", traffic.clone())]);
        let expected = found(seconds, vec![a("10.210.0.1")]);
        assert_eq!(ask(&view, "web.warren", QueryType::A), expected);
        assert_eq!(
            ask(&view.cut_off(), "web.warren", QueryType::A),
            found(1, vec![a("10.210.0.1")])
        );
    }
}

fn any_traffic() -> impl Strategy<Value = ServiceTraffic> {
    let endpoints = prop::collection::vec((1..4_u32, any::<bool>()), 0..24);
    let weights = prop_oneof![
        Just(vec![]),
        (0..=1000_u16).prop_map(|w| vec![(1, 1000 - w), (2, w)]),
        (0..=500_u16, 0..=500_u16).prop_map(|(v, w)| vec![(1, 1000 - v - w), (2, v), (3, w)]),
    ];
    (endpoints, weights, 1..1000_u64).prop_map(|(endpoints, weights, first)| {
        let endpoints = endpoints.into_iter().zip(first..);
        let endpoints = endpoints.map(|((revision, ready), task)| endpoint(task, revision, ready));
        service(&weights, endpoints.collect())
    })
}

fn any_view() -> impl Strategy<Value = TrafficView> {
    prop::collection::vec(any_traffic(), 0..4)
        .prop_map(|services| view(["db", "web", "api", "mail"].into_iter().zip(services)))
}

fn any_tasks() -> impl Strategy<Value = BTreeSet<u64>> {
    prop::collection::btree_set(1..40_u64, 0..6)
}

fn any_labels() -> impl Strategy<Value = Vec<String>> {
    let label = "[a-z0-9_.-]{1,8}|warren|node|web|arpa|in-addr|t1|v1|_tcp";
    prop::collection::vec(label, 0..7)
}

const NAMES: [&str; 16] = [
    "warren",
    "web.warren",
    "db.warren",
    "api.warren",
    "v1.web.warren",
    "v2.web.warren",
    "stable.db.warren",
    "canary.web.warren",
    "t2.web.warren",
    "_http._tcp.web.warren",
    "_http._tcp.v2.web.warren",
    "_tcp.web.warren",
    "one.node.warren",
    "5.0.210.10.in-addr.arpa",
    "1.2.0.192.in-addr.arpa",
    "example.com",
];
const KINDS: [QueryType; 8] = [
    QueryType::A,
    QueryType::Aaaa,
    QueryType::Srv,
    QueryType::Ptr,
    QueryType::Txt,
    QueryType::Soa,
    QueryType::Any,
    QueryType::Other,
];

proptest! {
    /// Only ready tasks, each once, at most eight, and of each revision as many as its share of the
    /// answer rounded down or up.
    #[test]
    fn answer_contains_ready_tasks_of_weighted_revisions(
        traffic in any_traffic(),
        draw: u64,
    ) {
        let view = view([("web", traffic.clone())]);
        let given = addresses(&ask_with(&view, "web.warren", draw));
        let distinct: BTreeSet<_> = given.iter().collect();
        prop_assert_eq!(distinct.len(), given.len());
        prop_assert!(given.len() <= ANSWER_SIZE_MAX);
        let weight = |revision| {
            traffic.weights.iter().find(|(n, _)| *n == revision).map(|(_, weight)| *weight)
        };
        let eligible = |endpoint: &&Endpoint| {
            endpoint.ready
                && (traffic.weights.is_empty() || weight(endpoint.revision) > Some(Weight::ZERO))
        };
        let eligible: Vec<_> = traffic.endpoints.iter().filter(eligible).collect();
        prop_assert_eq!(given.is_empty(), eligible.is_empty());
        for address in &given {
            prop_assert!(eligible.iter().any(|endpoint| endpoint.address == *address));
        }
        let revisions: BTreeSet<_> = eligible.iter().map(|endpoint| endpoint.revision).collect();
        let total: usize =
            revisions.iter().filter_map(|n| weight(*n)).map(|w| usize::from(w.per_mille())).sum();
        for revision in revisions {
            let Some(weight) = weight(revision) else { continue };
            let ours = |address: &&Ipv4Addr| {
                eligible.iter().any(|e| e.revision == revision && e.address == **address)
            };
            let count = given.iter().filter(ours).count();
            let exact = given.len() * usize::from(weight.per_mille());
            prop_assert!(count >= exact / total && count <= exact.div_ceil(total));
        }
    }

    /// An incrementally updated index answers like a fresh one, and does so repeatably.
    #[test]
    fn incremental_index_matches_fresh_index(
        views in prop::collection::vec((any_view(), any_tasks()), 1..5),
        keep in any::<bool>(),
        draw: u64,
    ) {
        let mut index: Option<Index> = None;
        let mut last: Option<TrafficView> = None;
        for (mut view, unready) in views {
            if let Some(last) = last.filter(|_| keep) {
                view.services.extend(last.services);
            }
            let unready = unready.into_iter().map(TaskId).collect();
            let grown = Index::new(&view, &unready, index.as_ref());
            let fresh = Index::new(&view, &unready, None);
            for (name, kind) in NAMES.into_iter().flat_map(|name| KINDS.map(|kind| (name, kind))) {
                let question = Question::new(name, kind);
                let answer = grown.answer(&question, draw);
                // If two services have a task at the same address, it's unspecified which name is
                // returned.
                if !name.ends_with("arpa") {
                    prop_assert_eq!(&answer, &fresh.answer(&question, draw), "{} {:?}", name, kind);
                }
                prop_assert_eq!(&answer, &grown.answer(&question, draw));
                let known = name.strip_suffix(".warren").and_then(|name| name.rsplit('.').next());
                let known = known.and_then(|name| ServiceName::parse(name).ok());
                if known.is_some_and(|name| view.services.contains_key(&name))
                    && !name.starts_with(['t', 'v', '_'])
                {
                    prop_assert_ne!(&answer, &Answer::NoSuchName);
                }
            }
            index = Some(grown);
            last = Some(view);
        }
    }

    /// A task that the local agent reports as down appears in no answer.
    #[test]
    fn an_unready_task_is_left_out(traffic in any_traffic(), out: usize, draw: u64) {
        let view = view([("web", traffic.clone())]);
        let before = Index::new(&view, &BTreeSet::new(), None);
        prop_assume!(!traffic.endpoints.is_empty());
        let gone = &traffic.endpoints[out % traffic.endpoints.len()];
        let index = Index::new(&view, &[gone.task].into(), Some(&before));
        for name in ["web.warren".to_owned(), format!("{}.web.warren", gone.revision)] {
            let answer = index.answer(&Question::new(&name, QueryType::A), draw);
            prop_assert!(!addresses(&answer).contains(&gone.address));
        }
        let own = format!("{}.web.warren", gone.task);
        prop_assert_eq!(index.answer(&Question::new(&own, QueryType::A), draw), Answer::NoData);
    }

    /// Without a leader every task that was ready is kept, and a split falls back to the stable
    /// revision if it can.
    #[test]
    fn cut_off_resolver_falls_back_to_stable(traffic in any_traffic(), draw: u64) {
        let before = view([("web", traffic.clone())]);
        let view = before.cut_off();
        prop_assert_eq!(&view.services.values().next().unwrap().endpoints, &traffic.endpoints);
        let stable = |address: &Ipv4Addr| {
            let ours = |endpoint: &&Endpoint| endpoint.address == *address;
            traffic.endpoints.iter().find(ours).unwrap().revision == RevisionNumber(1)
        };
        let stable_ready =
            traffic.endpoints.iter().any(|e| e.ready && e.revision == RevisionNumber(1));
        let given = addresses(&ask_with(&view, "web.warren", draw));
        if stable_ready && !traffic.weights.is_empty() {
            prop_assert!(!given.is_empty() && given.iter().all(stable));
        } else {
            prop_assert_eq!(given, addresses(&ask_with(&before, "web.warren", draw)));
        }
    }

    /// No name causes a panic, however odd, and only names in the zone get NXDOMAIN.
    #[test]
    fn any_labels_are_answered(
        labels in any_labels(),
        view in any_view(),
        kind in 0..KINDS.len(),
        draw: u64,
    ) {
        let labels: Vec<_> = labels.iter().map(String::as_bytes).collect();
        let inside = labels.last() == Some(&b"warren".as_slice());
        let question = Question { labels, kind: KINDS[kind], room: AnswerLimit::Stream };
        let answer = answer(&view, &question, draw);
        prop_assert!(inside || answer != Answer::NoSuchName);
        prop_assert!(!inside || answer != Answer::Foreign);
    }
}

fn ask_with(view: &TrafficView, name: &str, draw: u64) -> Answer {
    answer(view, &Question::new(name, QueryType::A), draw)
}
