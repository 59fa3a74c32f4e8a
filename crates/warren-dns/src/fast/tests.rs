//! Checks the fast path against the resolver, for arbitrary packets.

use super::*;
use crate::dispatch;
use crate::options::Options;
use crate::shared::Shared;
use hickory_proto::op::{Edns, Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::rdata::opt::EdnsOption;
use hickory_proto::rr::{Name, RData, RecordType};
use hickory_server::net::xfer::Protocol;
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use warren_core::id::{NodeId, RevisionNumber, TaskId};
use warren_core::spec::ServiceName;
use warren_core::traffic::{Endpoint, ServiceTraffic, TTL_LIVE, TrafficView};

/// `web` with nine ready tasks of v1 and two of v2, weighted 900 to 100; `vip`, the same with a
/// virtual address; and `down` with no task.
fn view() -> TrafficView {
    let endpoint = |task: u8| Endpoint {
        task: TaskId(task.into()),
        revision: RevisionNumber(if task > 9 { 2 } else { 1 }),
        node: NodeId(1),
        address: Ipv4Addr::new(10, 210, 0, task),
        ready: true,
    };
    let weight = warren_core::units::Weight::from_per_mille;
    let web = ServiceTraffic {
        weights: vec![
            (RevisionNumber(1), weight(900).unwrap()),
            (RevisionNumber(2), weight(100).unwrap()),
        ],
        stable: Some(RevisionNumber(1)),
        incoming: Some(RevisionNumber(2)),
        ttl: TTL_LIVE,
        endpoints: (1..=11).map(endpoint).collect(),
        ..ServiceTraffic::default()
    };
    let vip = ServiceTraffic { virtual_address: Some(Ipv4Addr::new(10, 211, 0, 1)), ..web.clone() };
    let named = |(name, traffic)| (ServiceName::parse(name).unwrap(), Arc::new(traffic));
    TrafficView {
        pool: None,
        proxies: Arc::default(),
        epoch: (1 << 32) + 7,
        zone: "warren".to_owned(),
        services: [("web", web), ("vip", vip), ("down", ServiceTraffic::default())]
            .map(named)
            .into(),
        hosts: BTreeMap::new(),
    }
}

fn shared() -> Arc<Shared> {
    let options = Options {
        upstreams: Vec::new(),
        workers: NonZeroUsize::MIN,
        local: Vec::new(),
        foreign_answers_per_second: 0,
        fast_path: true,
    };
    Arc::new(Shared::new(options, &view(), &BTreeMap::new()))
}

fn query(name: &str, kind: RecordType, edns: Option<u16>) -> Message {
    let mut message = Message::new(4711, MessageType::Query, OpCode::Query);
    message.metadata.recursion_desired = true;
    message.add_query(Query::query(Name::from_ascii(name).unwrap(), kind));
    if let Some(payload) = edns {
        let mut edns = Edns::new();
        edns.set_max_payload(payload);
        edns.set_dnssec_ok(payload.is_multiple_of(2));
        message.set_edns(edns);
    }
    message
}

fn fast(shared: &Shared, packet: &[u8], draw: u64) -> Option<Vec<u8>> {
    let mut out = [0; RESPONSE_BYTES_MAX];
    let answered =
        answer(packet, [127, 0, 0, 1].into(), &shared.published.load(), false, draw, &mut out)?;
    Some(out[..answered.length].to_vec())
}

fn resolve(shared: &Arc<Shared>, packet: &[u8], transport: Protocol, draw: u64) -> Option<Vec<u8>> {
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let client = SocketAddr::from(([127, 0, 0, 1], 5353));
    shared.next_draw.store(draw, Ordering::Relaxed);
    runtime.block_on(dispatch::respond(shared, packet.to_vec(), client, transport))
}

#[test]
fn plain_query_is_answered_in_place_preserving_case() {
    let shared = shared();
    let asked = query("wEb.WaRRen.", RecordType::A, None);
    let packet = asked.to_vec().unwrap();
    let answer = Message::from_vec(&fast(&shared, &packet, 1).unwrap()).unwrap();
    assert_eq!(answer.metadata.id, 4711);
    assert_eq!(answer.metadata.response_code, ResponseCode::NoError);
    assert!(answer.metadata.authoritative && answer.metadata.recursion_desired);
    assert!(!answer.metadata.truncation);
    assert!(answer.queries[0].name().eq_case(asked.queries[0].name()));
    assert_eq!(answer.answers.len(), 8);
    assert!(answer.answers.iter().all(|record| record.ttl == 1));
    assert!(answer.edns.is_none());
}

#[test]
fn short_names_skip_the_resolver_which_a_silent_upstream_can_fill() {
    let shared = shared();
    for (kind, records) in [(RecordType::A, 8), (RecordType::AAAA, 0)] {
        let packet = query("Web.", kind, None).to_vec().unwrap();
        let answer = Message::from_vec(&fast(&shared, &packet, 1).unwrap()).unwrap();
        assert_eq!(answer.metadata.response_code, ResponseCode::NoError);
        assert_eq!(answer.answers.len(), records);
    }
}

#[test]
fn unusual_queries_are_left_to_the_resolver() {
    let shared = shared();
    let plain = query("web.warren.", RecordType::A, Some(1232)).to_vec().unwrap();
    assert!(fast(&shared, &plain, 1).is_some());
    let mut trailing = plain.clone();
    trailing.push(0);
    let changed = |at: usize, value: u8| {
        let mut packet = plain.clone();
        packet[at] = value;
        packet
    };
    let opt = plain.len() - 11;
    for (what, packet) in [
        ("a response", changed(2, 0x80)),
        ("another opcode", changed(2, 0x28)),
        ("truncated", changed(2, 0x02)),
        ("no question", changed(5, 0)),
        ("an answer", changed(7, 1)),
        ("two extra records", changed(11, 2)),
        ("an extra record that is not counted", changed(11, 0)),
        ("a compressed name", changed(12, 0xc0)),
        ("a label that runs over the end", changed(12, 63)),
        ("another class", changed(opt - 1, 3)),
        ("a newer EDNS", changed(opt + 6, 1)),
        ("options that are not there", changed(opt + 10, 9)),
        ("trailing bytes", trailing),
        ("a text question", query("web.warren.", RecordType::TXT, None).to_vec().unwrap()),
        ("the zone", query("warren.", RecordType::A, None).to_vec().unwrap()),
        ("the root", query(".", RecordType::A, None).to_vec().unwrap()),
        ("another zone", query("web.xwarren.", RecordType::A, None).to_vec().unwrap()),
        ("a deep name", query("a.b.web.warren.", RecordType::A, None).to_vec().unwrap()),
        ("an unknown name", query("nobody.warren.", RecordType::A, None).to_vec().unwrap()),
    ] {
        assert_eq!(fast(&shared, &packet, 1), None, "{what}");
    }
}

#[test]
fn rate_limited_client_gets_a_truncated_answer() {
    let packet = query("web.warren.", RecordType::A, Some(4096)).to_vec().unwrap();
    let mut out = [0; RESPONSE_BYTES_MAX];
    let length = truncated(&packet, &mut out).unwrap();
    assert!(length <= packet.len(), "a rate-limited response must not amplify");
    let answer = Message::from_vec(&out[..length]).unwrap();
    assert!(answer.metadata.truncation && answer.edns.is_some());
    assert_eq!(truncated(&packet[..20], &mut out), None);
}

fn any_query() -> impl Strategy<Value = Message> {
    let name = prop_oneof![
        5 => "(v1\\.|v2\\.|stable\\.|canary\\.|v9\\.|t3\\.)?(web|down|WEB|x|vip)\\.(warren|WARREN)\\.",
        1 => "[a-zA-Z0-9_]{1,20}(\\.[a-z]{1,9}){0,3}\\.",
        2 => "(web|WEB|down|other|vip)\\.",
        1 => Just("warren.".to_owned()),
    ];
    let kind = prop_oneof![
        4 => Just(RecordType::A),
        2 => Just(RecordType::AAAA),
        1 => any::<u16>().prop_map(RecordType::from),
    ];
    // These codes include client subnet, which hickory validates, and cookies.
    let option = (7..12_u16, prop::collection::vec(any::<u8>(), 0..10));
    let edns = prop::option::of(0..5000_u16);

    (name, kind, edns, prop::option::of(option), any::<bool>(), any::<bool>()).prop_map(
        |(name, kind, edns, option, recursion, checking)| {
            let mut message = query(&name, kind, edns);
            message.metadata.recursion_desired = recursion;
            message.metadata.checking_disabled = checking;
            if let Some(edns) = &mut message.edns
                && let Some((code, value)) = option
            {
                edns.options_mut().insert(EdnsOption::Unknown(code, value));
            }
            message
        },
    )
}

/// A valid packet with some bytes mutated, or truncated.
fn any_mutation() -> impl Strategy<Value = Vec<u8>> {
    let changes = prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..4);
    (any_query(), changes, prop::option::of(any::<prop::sample::Index>())).prop_map(
        |(message, changes, cut)| {
            let mut packet = message.to_vec().unwrap();
            for (at, value) in changes {
                let at = at.index(packet.len());
                packet[at] = value;
            }
            if let Some(cut) = cut {
                packet.truncate(cut.index(packet.len() + 1));
            }
            packet
        },
    )
}

fn sane(packet: &[u8], answer: &[u8], transport: Protocol) -> Result<(), TestCaseError> {
    prop_assert!(transport == Protocol::Tcp || answer.len() <= usize::from(PAYLOAD_BYTES_MAX));
    let parsed = Message::from_vec(answer);
    prop_assert!(parsed.is_ok(), "{parsed:?}");
    prop_assert_eq!(&answer[..2], &packet[..2]);
    prop_assert_eq!(parsed.unwrap().metadata.message_type, MessageType::Response);
    Ok(())
}

/// If the fast path answers this packet, checks that the resolver responds the same and returns
/// true.
fn assert_paths_agree(packet: &[u8], draw: u64) -> bool {
    let shared = shared();
    let published = shared.published.load();
    let mut out = [0; RESPONSE_BYTES_MAX];
    let client = IpAddr::from([127, 0, 0, 1]);
    let Some(answered) = answer(packet, client, &published, false, draw, &mut out) else {
        return false;
    };
    let fast = &out[..answered.length];
    sane(packet, fast, Protocol::Udp).unwrap();

    // Records compare equal whatever their TTLs, but their text includes them.
    let text = |response: &[u8]| Message::from_vec(response).unwrap().to_string().to_lowercase();
    let resolved = resolve(&shared, packet, Protocol::Udp, draw).unwrap();
    assert_eq!(Message::from_vec(fast).unwrap(), Message::from_vec(&resolved).unwrap());
    assert_eq!(text(fast), text(&resolved));

    let must_drain = shared.last_answers.last(published.slots[answered.service]) > 0;
    assert_eq!(answered.names_tasks, must_drain);
    true
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2000))]

    #[test]
    fn fast_path_equals_the_resolver(message in any_query(), draw: u64) {
        assert_paths_agree(&message.to_vec().unwrap(), draw);
    }

    #[test]
    fn mutated_packets_get_valid_answers_or_none(packet in any_mutation(), draw: u64) {
        let shared = shared();
        assert_paths_agree(&packet, draw);
        for transport in [Protocol::Udp, Protocol::Tcp] {
            if let Some(answer) = resolve(&shared, &packet, transport, draw) {
                sane(&packet, &answer, transport)?;
            }
        }
        let mut out = [0; RESPONSE_BYTES_MAX];
        if let Some(length) = truncated(&packet, &mut out) {
            sane(&packet, &out[..length], Protocol::Udp)?;
        }
    }

    #[test]
    fn random_bytes_do_not_panic_or_amplify(packet in prop::collection::vec(any::<u8>(), 0..600), draw: u64) {
        let shared = shared();
        prop_assert_eq!(truncated(&packet, &mut [0; RESPONSE_BYTES_MAX]), None);
        prop_assert_eq!(fast(&shared, &packet, draw), None);
        if let Some(answer) = resolve(&shared, &packet, Protocol::Udp, draw) {
            prop_assert!(answer.len() <= packet.len().max(HEADER_BYTES));
            sane(&packet, &answer, Protocol::Udp)?;
        }
    }
}

#[test]
fn the_longest_name_is_answered() {
    let mut view = view();
    let label = "z".repeat(63);
    view.zone = [label.as_str(), &label, &label, &"y".repeat(57)].join(".");
    let shared = Shared::new(shared().options.clone(), &view, &BTreeMap::new());
    for kind in [RecordType::A, RecordType::AAAA] {
        let packet = query(&format!("web.{}.", view.zone), kind, Some(1232)).to_vec().unwrap();
        assert_eq!(packet[12..].len(), 255 + 4 + 11);
        let answer = Message::from_vec(&fast(&shared, &packet, 3).unwrap()).unwrap();
        let addresses: BTreeSet<_> = answer.answers.iter().map(|record| &record.data).collect();
        assert_eq!(addresses.len(), if kind == RecordType::A { 8 } else { 0 });
        let soa = answer.authorities.iter().filter(|record| matches!(record.data, RData::SOA(_)));
        assert_eq!(soa.count(), usize::from(kind == RecordType::AAAA));
    }
}

/// The resolver parses with hickory, so it's an independent check of whatever the fast path chooses
/// to answer.
#[test]
fn fuzz_dns_query() {
    warren_fuzz::check("dns_query", |packet| {
        let mut out = [0; RESPONSE_BYTES_MAX];
        if let Some(length) = truncated(packet, &mut out) {
            assert!(length <= packet.len(), "a rate-limited response must not amplify");
            sane(packet, &out[..length], Protocol::Udp).unwrap();
        }
        assert_paths_agree(packet, 1)
    });
}
