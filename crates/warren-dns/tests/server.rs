//! Tests the server through its sockets, querying it the way `dig` and container resolvers do.

#![expect(clippy::unwrap_used, reason = "a test should panic on unexpected errors")]

use hickory_proto::op::{Edns, Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::rdata::{A, CNAME, SOA};
use hickory_proto::rr::{DNSClass, Name, RData, Record, RecordType};
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::watch;
use tokio::task::JoinSet;
use warren_core::id::{NodeId, RevisionNumber, TaskId};
use warren_core::spec::{HostName, Port, PortName, Protocol, ServiceName};
use warren_core::traffic::{Endpoint, Host, ServiceTraffic, TTL, TTL_LIVE, TrafficView};
use warren_core::units::Weight;
use warren_dns::{Options, Server, Sockets, TrafficLease};

/// The timeout for every wait in these tests.
const DEADLINE: Duration = Duration::from_secs(60);

/// A running server, which stops when the test ends.
struct Running {
    address: SocketAddr,
    server: Server,
    views: watch::Sender<Arc<TrafficView>>,
    readiness: watch::Sender<Arc<BTreeMap<TaskId, bool>>>,
}

fn options(upstreams: Vec<SocketAddr>) -> Options {
    Options {
        upstreams,
        workers: NonZeroUsize::new(2).unwrap(),
        local: Vec::new(),
        foreign_answers_per_second: 0,
        fast_path: true,
    }
}

async fn start(options: Options, view: TrafficView) -> Running {
    start_at(bind(SocketAddr::from(([127, 0, 0, 1], 0))), options, view).await
}

/// Starts a server that forwards to `upstreams`, and stops the clock so that no query times out or
/// is retransmitted. Tokio doesn't auto-advance it, because the server's UDP threads are blocking
/// tasks. [`DEADLINE`] can't expire either, so a missing answer hangs the test until nextest kills
/// it.
async fn start_frozen(upstreams: Vec<SocketAddr>) -> Running {
    let running = start(options(upstreams), view()).await;
    tokio::time::pause();
    running
}

fn bind(address: SocketAddr) -> Sockets {
    Sockets::bind(address, NonZeroUsize::new(2).unwrap()).unwrap()
}

async fn start_at(sockets: Sockets, options: Options, view: TrafficView) -> Running {
    let (views, views_out) = watch::channel(Arc::new(TrafficView::default()));
    let (readiness, readiness_out) = watch::channel(Arc::default());
    let mut server = Server::new(options, views_out, readiness_out, TrafficLease::Always);
    let address = sockets.address();
    server.add(sockets).unwrap();
    let running = Running { address, server, views, readiness };
    running.publish(view).await;
    running
}

impl Running {
    /// Publishes a view and waits until the server answers from it.
    async fn publish(&self, view: TrafficView) {
        let epoch = view.epoch;
        self.views.send_replace(Arc::new(view));
        let mut acked = self.server.acked();
        let acked = acked.wait_for(|acked| *acked == epoch);
        tokio::time::timeout(DEADLINE, acked).await.unwrap().unwrap();
    }

    async fn udp(&self, message: &Message) -> Message {
        let answer = self.exchange(&message.to_vec().unwrap()).await;
        let answer = Message::from_vec(&answer).unwrap();
        assert_eq!(answer.metadata.id, message.metadata.id);
        answer
    }

    async fn exchange(&self, packet: &[u8]) -> Vec<u8> {
        let socket = UdpSocket::bind((self.address.ip(), 0)).await.unwrap();
        socket.send_to(packet, self.address).await.unwrap();
        let mut answer = vec![0; 65_535];
        let received = tokio::time::timeout(DEADLINE, socket.recv(&mut answer)).await;
        answer.truncate(received.unwrap().unwrap());
        answer
    }

    async fn ask(&self, name: &str, kind: RecordType) -> Message {
        self.udp(&question(name, kind)).await
    }

    async fn addresses(&self, name: &str) -> Vec<Ipv4Addr> {
        let answer = self.ask(name, RecordType::A).await;
        assert_eq!(answer.metadata.response_code, ResponseCode::NoError, "{name}");
        let mut addresses: Vec<_> = answer.answers.iter().filter_map(ipv4).collect();
        addresses.sort_unstable();
        addresses
    }
}

fn ipv4(record: &Record) -> Option<Ipv4Addr> {
    match record.data {
        RData::A(A(address)) => Some(address),
        _ => None,
    }
}

fn question(name: &str, kind: RecordType) -> Message {
    let mut message = Message::new(id(), MessageType::Query, OpCode::Query);
    message.metadata.recursion_desired = true;
    message.add_query(Query::query(Name::from_ascii(name).unwrap(), kind));
    message
}

fn with_edns(mut message: Message, payload: u16) -> Message {
    let mut edns = Edns::new();
    edns.set_max_payload(payload);
    message.set_edns(edns);
    message
}

fn id() -> u16 {
    static NEXT: AtomicUsize = AtomicUsize::new(1);
    u16::try_from(NEXT.fetch_add(1, Ordering::Relaxed) % 65_536).unwrap()
}

fn endpoint(task: u8, revision: u32, ready: bool) -> Endpoint {
    Endpoint {
        task: TaskId(task.into()),
        revision: RevisionNumber(revision),
        node: NodeId(1),
        address: Ipv4Addr::new(10, 210, 1, task),
        ready,
    }
}

fn web(endpoints: Vec<Endpoint>) -> ServiceTraffic {
    let http = Port {
        name: Some(PortName::parse("http").unwrap()),
        container: 8080,
        protocol: Protocol::Tcp,
        host: None,
    };
    ServiceTraffic {
        ttl: TTL,
        stable: Some(RevisionNumber(1)),
        ports: vec![http],
        endpoints,
        ..ServiceTraffic::default()
    }
}

fn view_of(epoch: u64, web: ServiceTraffic) -> TrafficView {
    let empty = ServiceTraffic::default();
    let named = |(name, traffic)| (ServiceName::parse(name).unwrap(), Arc::new(traffic));
    let host = |name: &str, address: &str| {
        let address: IpAddr = address.parse().unwrap();
        (HostName::parse(name).unwrap(), Host::plain(NodeId(1), address))
    };
    TrafficView {
        pool: None,
        proxies: Arc::default(),
        epoch,
        zone: "warren".to_owned(),
        services: [("web", web), ("down", empty)].map(named).into(),
        hosts: [host("one", "192.0.2.1"), host("two", "2001:db8::2")].into(),
    }
}

fn view() -> TrafficView {
    view_of(1, web(vec![endpoint(1, 1, true), endpoint(2, 1, true), endpoint(3, 2, false)]))
}

/// Checks that the server at `dns.address` knows the versions of `web`, and follows their weights.
async fn assert_serves_weighted_versions(dns: &Running) {
    let canary = Ipv4Addr::new(10, 210, 1, 2);
    let mut traffic = web(vec![endpoint(1, 1, true), endpoint(2, 2, true)]);
    traffic.incoming = Some(RevisionNumber(2));
    traffic.weights = vec![
        (RevisionNumber(1), Weight::from_per_mille(800).unwrap()),
        (RevisionNumber(2), Weight::from_per_mille(200).unwrap()),
    ];
    dns.publish(view_of(2, traffic)).await;

    assert_eq!(dns.addresses("canary.web.warren.").await, [canary]);
    let unknown = dns.ask("nobody.warren.", RecordType::A).await;
    assert_eq!(unknown.metadata.response_code, ResponseCode::NXDomain);

    let mut to_canary = 0;
    for _ in 0..1000 {
        if dns.addresses("web.warren.").await == [canary] {
            to_canary += 1;
        }
    }
    // More than six standard deviations on each side.
    assert!((120..=280).contains(&to_canary), "{to_canary} of 1000");
}

#[tokio::test]
async fn resolver_serves_the_zone_without_the_fast_path() {
    let dns = start(Options { fast_path: false, ..options(Vec::new()) }, view()).await;
    assert_serves_weighted_versions(&dns).await;
}

#[tokio::test]
async fn resolver_serves_the_zone_in_hickorys_own_server() {
    let mut dns = start(options(Vec::new()), view()).await;
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    dns.address = socket.local_addr().unwrap();
    let mut hickory = hickory_server::server::Server::new(dns.server.handler());
    hickory.register_socket(socket);

    assert_serves_weighted_versions(&dns).await;
}

#[tokio::test]
async fn names_of_the_zone() {
    let dns = start(options(Vec::new()), view()).await;
    let [one, two] = [1, 2].map(|task| Ipv4Addr::new(10, 210, 1, task));
    assert_eq!(dns.addresses("web.warren.").await, [one, two]);
    assert_eq!(dns.addresses("WEB.warren.").await, [one, two]);
    assert_eq!(dns.addresses("v1.web.warren.").await, [one, two]);
    assert_eq!(dns.addresses("stable.web.warren.").await, [one, two]);
    assert_eq!(dns.addresses("t2.web.warren.").await, [two]);
    assert_eq!(dns.addresses("one.node.warren.").await, [Ipv4Addr::new(192, 0, 2, 1)]);
    let first = |answer: Message| answer.answers[0].data.to_string();
    let ask = async |name, kind| first(dns.ask(name, kind).await);
    assert_eq!(ask("two.node.warren.", RecordType::AAAA).await, "2001:db8::2");
    assert_eq!(ask("2.1.210.10.in-addr.arpa.", RecordType::PTR).await, "t2.web.warren.");
    assert_eq!(ask("1.2.0.192.in-addr.arpa.", RecordType::PTR).await, "one.node.warren.");
    assert!(ask("web.warren.", RecordType::TXT).await.contains("epoch=1"));
    let soa = ask("warren.", RecordType::SOA).await;
    assert!(soa.starts_with("warren. . 1 "), "{soa}");
    let services = dns.ask("_http._tcp.web.warren.", RecordType::SRV).await;
    let mut targets: Vec<_> = services.answers.iter().map(|r| r.data.to_string()).collect();
    targets.sort_unstable();
    assert_eq!(targets, ["0 65535 8080 t1.web.warren.", "0 65535 8080 t2.web.warren."]);
    assert_eq!(services.additionals.iter().filter_map(ipv4).count(), 2);
}

#[tokio::test]
async fn nodata_and_nxdomain_are_distinct_and_carry_the_soa() {
    let dns = start(options(Vec::new()), view()).await;
    for (name, kind, code) in [
        ("web.warren.", RecordType::AAAA, ResponseCode::NoError),
        ("web.warren.", RecordType::MX, ResponseCode::NoError),
        ("down.warren.", RecordType::A, ResponseCode::NoError),
        ("v2.web.warren.", RecordType::A, ResponseCode::NoError),
        ("t3.web.warren.", RecordType::A, ResponseCode::NoError),
        ("canary.web.warren.", RecordType::A, ResponseCode::NoError),
        ("warren.", RecordType::A, ResponseCode::NoError),
        ("nobody.warren.", RecordType::A, ResponseCode::NXDomain),
        ("v7.web.warren.", RecordType::AAAA, ResponseCode::NXDomain),
        ("a.b.c.web.warren.", RecordType::A, ResponseCode::NXDomain),
    ] {
        let answer = dns.ask(name, kind).await;
        assert_eq!(answer.metadata.response_code, code, "{name} {kind}");
        assert!(answer.metadata.authoritative && answer.answers.is_empty(), "{name} {kind}");
        let [soa] = answer.authorities.as_slice() else { panic!("{name} {kind}: {answer}") };
        assert_eq!((soa.name.to_string().as_str(), soa.ttl), ("warren.", 1));
        assert!(matches!(&soa.data, RData::SOA(soa) if soa.minimum == 1), "{soa}");
    }
}

#[tokio::test]
async fn unsupported_queries_get_the_right_rcode() {
    let dns = start(options(Vec::new()), view()).await;
    let code = |answer: Message| answer.metadata.response_code;
    assert_eq!(code(dns.ask("web.warren.", RecordType::ANY).await), ResponseCode::Refused);
    assert_eq!(code(dns.ask("example.com.", RecordType::A).await), ResponseCode::Refused);
    let mut chaos = question("version.bind.", RecordType::TXT);
    chaos.queries[0].set_query_class(DNSClass::CH);
    assert_eq!(code(dns.udp(&chaos).await), ResponseCode::Refused);
    let mut notify = question("warren.", RecordType::SOA);
    notify.metadata.op_code = OpCode::Notify;
    assert_eq!(code(dns.udp(&notify).await), ResponseCode::NotImp);
    let mut twice = question("web.warren.", RecordType::A);
    twice.add_query(Query::query(Name::from_ascii("down.warren.").unwrap(), RecordType::A));
    assert_eq!(code(dns.udp(&twice).await), ResponseCode::FormErr);
    let mut torn = question("web.warren.", RecordType::A).to_vec().unwrap();
    torn.truncate(20);
    let answer = Message::from_vec(&dns.exchange(&torn).await).unwrap();
    assert_eq!(code(answer), ResponseCode::FormErr);
    let mut newer = with_edns(question("web.warren.", RecordType::A), 1232);
    newer.edns.as_mut().unwrap().set_version(1);
    let answer = dns.udp(&newer).await;
    assert_eq!(answer.edns.as_ref().unwrap().version(), 0);
    assert_eq!(u16::from(code(answer)), u16::from(ResponseCode::BADVERS));
}

/// A response and a runt packet get no answer, but the next query does.
#[tokio::test]
async fn non_queries_are_dropped() {
    let dns = start(options(Vec::new()), view()).await;
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let mut response = question("web.warren.", RecordType::TXT);
    response.metadata.message_type = MessageType::Response;
    let query = question("web.warren.", RecordType::TXT);
    let long = [0; 4000];
    for packet in [&response.to_vec().unwrap(), &b"stump"[..], &long, &query.to_vec().unwrap()] {
        socket.send_to(packet, dns.address).await.unwrap();
    }
    let mut answer = [0; 1500];
    let length = tokio::time::timeout(DEADLINE, socket.recv(&mut answer)).await.unwrap().unwrap();
    let answer = Message::from_vec(&answer[..length]).unwrap();
    assert_eq!(answer.metadata.id, query.metadata.id);
}

#[tokio::test]
async fn edns_is_answered_with_edns_and_its_size_is_bounded() {
    // The TXT records for this many revisions exceed 1232 bytes.
    let endpoints = (1..=60).map(|task| endpoint(task, 1_000_000 + u32::from(task), true));
    let dns = start(options(Vec::new()), view_of(1, web(endpoints.collect()))).await;
    for (payload, limit) in [(None, 512), (Some(100), 512), (Some(1232), 1232), (Some(9000), 1232)]
    {
        let large = question("web.warren.", RecordType::TXT);
        let small = question("web.warren.", RecordType::A);
        for (message, truncated) in [(large, true), (small, false)] {
            let message = match payload {
                Some(payload) => with_edns(message, payload),
                None => message,
            };
            let bytes = dns.exchange(&message.to_vec().unwrap()).await;
            assert!(bytes.len() <= limit, "{} of {limit}", bytes.len());
            let answer = Message::from_vec(&bytes).unwrap();
            assert_eq!(answer.metadata.truncation, truncated);
            assert_eq!(answer.answers.is_empty(), truncated);
            assert_eq!(answer.edns.is_some(), payload.is_some());
            assert!(answer.edns.is_none_or(|edns| edns.max_payload() == 1232));
        }
    }
}

/// Sends two queries on one connection.
async fn tcp(address: SocketAddr, messages: [&Message; 2]) -> [Message; 2] {
    let mut stream = TcpStream::connect(address).await.unwrap();
    let mut sent = Vec::new();
    for message in messages {
        let bytes = message.to_vec().unwrap();
        sent.extend(u16::try_from(bytes.len()).unwrap().to_be_bytes());
        sent.extend(bytes);
    }
    stream.write_all(&sent).await.unwrap();
    let mut answers = Vec::new();
    for _ in messages {
        let length = tokio::time::timeout(DEADLINE, stream.read_u16()).await.unwrap().unwrap();
        let mut bytes = vec![0; usize::from(length)];
        stream.read_exact(&mut bytes).await.unwrap();
        answers.push(Message::from_vec(&bytes).unwrap());
    }
    answers.try_into().unwrap()
}

#[tokio::test]
async fn tcp_carries_what_udp_cannot() {
    let endpoints = (1..=60).map(|task| endpoint(task, 1_000_000 + u32::from(task), true));
    let dns = start(options(Vec::new()), view_of(1, web(endpoints.collect()))).await;
    let small = question("web.warren.", RecordType::A);
    let large = question("web.warren.", RecordType::TXT);
    let answers = tcp(dns.address, [&small, &large]).await;
    assert_eq!(answers[0].answers.len(), 60, "every address");
    assert_eq!(dns.udp(&small).await.answers.len(), 8);
    assert_eq!(answers[0].metadata.id, small.metadata.id);
    assert!(!answers[1].metadata.truncation);
    assert!(answers[1].to_vec().unwrap().len() > 1232);
    // An invalid query closes its own connection, and no other.
    let mut stream = TcpStream::connect(dns.address).await.unwrap();
    stream.write_all(&[0, 3, 1, 2, 3]).await.unwrap();
    let mut rest = Vec::new();
    tokio::time::timeout(DEADLINE, stream.read_to_end(&mut rest)).await.unwrap().unwrap();
    assert!(rest.is_empty());
    let mut stream = TcpStream::connect(dns.address).await.unwrap();
    stream.write_all(&[0xff, 0xff, 1]).await.unwrap();
    let ended = tokio::time::timeout(DEADLINE, stream.read_to_end(&mut rest)).await.unwrap();
    assert!(ended.is_err() || rest.is_empty());
    tcp(dns.address, [&small, &large]).await;
}

#[tokio::test]
async fn an_epoch_is_acked_only_once_it_is_answered_from() {
    let dns = start(options(Vec::new()), view()).await;
    for epoch in 2..200_u64 {
        let task = u8::try_from(epoch).unwrap();
        dns.publish(view_of(epoch, web(vec![endpoint(task, 1, true)]))).await;
        assert_eq!(dns.addresses("web.warren.").await, [Ipv4Addr::new(10, 210, 1, task)]);
    }
}

#[tokio::test]
async fn answers_follow_the_traffic_weights() {
    let weights = |first, second| {
        let weight = |n, w| (RevisionNumber(n), Weight::from_per_mille(w).unwrap());
        vec![weight(1, first), weight(2, second)]
    };
    let endpoints = vec![endpoint(1, 1, true), endpoint(2, 1, true), endpoint(3, 2, true)];
    let split = ServiceTraffic { weights: weights(500, 500), ttl: TTL_LIVE, ..web(endpoints) };
    let dns = start(options(Vec::new()), view_of(1, split.clone())).await;
    let third = Ipv4Addr::new(10, 210, 1, 3);
    let mut first = 0_u32;
    for _ in 0..400 {
        let answer = dns.ask("web.warren.", RecordType::A).await;
        assert_eq!(answer.answers[0].ttl, 1);
        first += u32::from(ipv4(&answer.answers[0]) == Some(third));
    }
    assert!((140..=260).contains(&first), "{first} of 400 at 50 %");
    dns.publish(view_of(2, ServiceTraffic { weights: weights(1000, 0), ..split })).await;
    for _ in 0..100 {
        assert!(!dns.addresses("web.warren.").await.contains(&third));
    }
}

#[tokio::test]
async fn a_task_that_its_own_agent_finds_unready_leaves() {
    answers_follow_readiness_within(DEADLINE).await;
}

/// Checks that each change of local readiness shows in the answers within `limit`.
async fn answers_follow_readiness_within(limit: Duration) {
    let dns = start(options(Vec::new()), view()).await;
    let one = Ipv4Addr::new(10, 210, 1, 1);
    let two = Ipv4Addr::new(10, 210, 1, 2);
    let wait_for = async |expected: &[Ipv4Addr]| {
        let start = Instant::now();
        while dns.addresses("web.warren.").await != expected {
            assert!(start.elapsed() < limit, "not {expected:?} within {limit:?}");
        }
    };
    dns.readiness.send_replace(Arc::new([(TaskId(1), false), (TaskId(3), true)].into()));
    wait_for(&[two]).await;
    assert!(dns.addresses("t1.web.warren.").await.is_empty());
    dns.readiness.send_replace(Arc::new([(TaskId(1), true)].into()));
    wait_for(&[one, two]).await;
    dns.readiness.send_replace(Arc::new([(TaskId(1), false), (TaskId(2), false)].into()));
    wait_for(&[]).await;
}

/// An upstream that serves a few names over UDP, and oversized answers over TCP.
struct Upstream {
    address: SocketAddr,
    asked: Arc<AtomicUsize>,
    _loops: JoinSet<()>,
}

impl Upstream {
    async fn start() -> Self {
        let (tcp, udp) = loop {
            let tcp = TcpListener::bind("127.0.0.1:0").await.unwrap();
            if let Ok(udp) = UdpSocket::bind(tcp.local_addr().unwrap()).await {
                break (tcp, udp);
            }
        };
        let address = tcp.local_addr().unwrap();
        let asked = Arc::new(AtomicUsize::new(0));
        let mut loops = JoinSet::new();
        let count = asked.clone();
        loops.spawn(async move {
            let mut packet = [0; 1500];
            while let Ok((length, client)) = udp.recv_from(&mut packet).await {
                count.fetch_add(1, Ordering::Relaxed);
                if let Some(answer) = upstream_answer(&packet[..length], false) {
                    udp.send_to(&answer, client).await.unwrap();
                }
            }
        });
        loops.spawn(async move {
            while let Ok((mut stream, _)) = tcp.accept().await {
                while let Ok(length) = stream.read_u16().await {
                    let mut packet = vec![0; usize::from(length)];
                    stream.read_exact(&mut packet).await.unwrap();
                    let answer = upstream_answer(&packet, true).unwrap();
                    stream.write_u16(u16::try_from(answer.len()).unwrap()).await.unwrap();
                    stream.write_all(&answer).await.unwrap();
                }
            }
        });
        Self { address, asked, _loops: loops }
    }
}

/// The upstream's answer to a packet. Queries for `silent` get none.
fn upstream_answer(packet: &[u8], over_tcp: bool) -> Option<Vec<u8>> {
    let query = Message::from_vec(packet).unwrap();
    let name = query.queries[0].name().clone();
    let mut answer = Message::new(query.metadata.id, MessageType::Response, OpCode::Query);
    answer.metadata.recursion_desired = true;
    answer.metadata.recursion_available = true;
    answer.add_queries(query.queries.clone());
    let record = |name: &Name, data| Record::from_rdata(name.clone(), 300, data);
    let address = |last| RData::A(A(Ipv4Addr::new(198, 51, 100, last)));
    let root = Name::from_ascii("example.").unwrap();
    let soa = SOA::new(root.clone(), root.clone(), 1, 1, 1, 1, 77);
    let lower = name.to_lowercase().to_string();
    if lower.ends_with("silent.example.") {
        return None;
    }
    match (lower.as_str(), query.queries[0].query_type()) {
        ("www.example.", RecordType::A) => {
            answer.add_answer(record(&name, address(1)));
        }
        ("alias.example.", RecordType::A) => {
            let target = Name::from_ascii("www.example.").unwrap();
            answer.add_answer(record(&name, RData::CNAME(CNAME(target.clone()))));
            answer.add_answer(record(&target, address(1)));
        }
        ("large.example.", RecordType::A) if over_tcp => {
            answer.add_answers((0..100).map(|last| record(&name, address(last))));
        }
        ("large.example.", RecordType::A) => answer.metadata.truncation = true,
        ("broken.example.", _) => answer.metadata.response_code = ResponseCode::ServFail,
        ("www.example.", _) => {
            answer.add_authority(record(&root, RData::SOA(soa)));
        }
        _ => {
            answer.metadata.response_code = ResponseCode::NXDomain;
            answer.add_authority(record(&root, RData::SOA(soa)));
        }
    }
    Some(answer.to_vec().unwrap())
}

#[tokio::test]
async fn external_names_are_forwarded_and_cached() {
    let upstream = Upstream::start().await;
    let dns = start_frozen(vec![upstream.address]).await;
    let www = Ipv4Addr::new(198, 51, 100, 1);
    assert_eq!(dns.addresses("www.example.").await, [www]);
    let asked = upstream.asked.load(Ordering::Relaxed);
    for name in ["www.example.", "WWW.eXample."] {
        assert_eq!(dns.addresses(name).await, [www]);
    }
    assert_eq!(upstream.asked.load(Ordering::Relaxed), asked, "the second time is from the cache");
    let alias = dns.ask("alias.example.", RecordType::A).await;
    assert_eq!(alias.answers.len(), 2);
    assert!(!alias.metadata.authoritative && alias.metadata.recursion_available);
    let refused = |answer: Message| answer.metadata.response_code;
    assert_eq!(refused(dns.ask("www.example.", RecordType::ANY).await), ResponseCode::Refused);
    assert_eq!(refused(dns.ask("www.example.", RecordType::AXFR).await), ResponseCode::Refused);
    let mut iterative = question("www.example.", RecordType::A);
    iterative.metadata.recursion_desired = false;
    assert_eq!(refused(dns.udp(&iterative).await), ResponseCode::Refused);
    // Names in the zone are never forwarded.
    let asked = upstream.asked.load(Ordering::Relaxed);
    dns.ask("nobody.warren.", RecordType::A).await;
    assert_eq!(upstream.asked.load(Ordering::Relaxed), asked);
}

#[tokio::test]
async fn upstream_negative_answers_keep_their_rcode() {
    let upstream = Upstream::start().await;
    let dns = start_frozen(vec![upstream.address]).await;
    for (name, kind, code, soas) in [
        ("nobody.example.", RecordType::A, ResponseCode::NXDomain, 1),
        ("www.example.", RecordType::AAAA, ResponseCode::NoError, 1),
        ("broken.example.", RecordType::A, ResponseCode::ServFail, 0),
        ("silent.example.", RecordType::A, ResponseCode::ServFail, 0),
    ] {
        if name == "silent.example." {
            // Only this last query is meant to time out.
            tokio::time::resume();
        }
        let answer = dns.ask(name, kind).await;
        assert_eq!(answer.metadata.response_code, code, "{name} {kind}");
        assert_eq!(answer.answers, [], "{name} {kind}");
        let soa = answer.authorities.iter().filter(|r| matches!(r.data, RData::SOA(_)));
        assert_eq!(soa.count(), soas, "{name} {kind}: {answer}");
    }
}

#[tokio::test]
async fn an_answer_too_large_for_udp_comes_over_tcp_from_end_to_end() {
    let upstream = Upstream::start().await;
    let dns = start_frozen(vec![upstream.address]).await;
    let large = question("large.example.", RecordType::A);
    assert!(dns.udp(&large).await.metadata.truncation);
    let answers = tcp(dns.address, [&large, &large]).await;
    assert_eq!(answers.map(|answer| answer.answers.len()), [100, 100]);
}

#[tokio::test]
async fn first_upstream_is_preferred() {
    let first = Upstream::start().await;
    let second = Upstream::start().await;
    let dns = start_frozen(vec![first.address, second.address]).await;

    for number in 0..20 {
        dns.ask(&format!("n{number}.example."), RecordType::A).await;
    }
    assert_eq!(second.asked.load(Ordering::Relaxed), 0);
}

#[tokio::test]
async fn dead_upstream_is_passed_over() {
    let dead = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let upstream = Upstream::start().await;
    let upstreams = vec![dead.local_addr().unwrap(), upstream.address];
    let dns = start(options(upstreams), view()).await;

    assert_eq!(dns.addresses("www.example.").await.len(), 1);
}

/// A flood of queries for an unresponsive upstream must not crowd out queries for the zone.
#[tokio::test]
async fn a_silent_upstream_keeps_nobody_else_waiting() {
    let upstream = Upstream::start().await;
    let dns = start_frozen(vec![upstream.address]).await;
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    for n in 0..220 {
        let message = question(&format!("n{n}.silent.example."), RecordType::A);
        socket.send_to(&message.to_vec().unwrap(), dns.address).await.unwrap();
    }

    // With the clock stopped, an answer can't have waited for an upstream's timeout.
    assert_eq!(dns.ask("web.warren.", RecordType::TXT).await.answers.len(), 1);
    assert_eq!(dns.addresses("web.warren.").await.len(), 2);
}

/// An address unique to this process, so that it can be configured before a server binds it.
fn own_address() -> SocketAddr {
    let [.., high, middle, low] = std::process::id().to_be_bytes();
    static NEXT: AtomicUsize = AtomicUsize::new(5300);
    let port = u16::try_from(NEXT.fetch_add(1, Ordering::Relaxed)).unwrap();
    SocketAddr::from(([127, 128 | high, middle, low], port))
}

#[tokio::test]
async fn server_does_not_forward_to_itself() {
    let own = own_address();
    let dns = start_at(bind(own), options(vec![own]), view()).await;
    let answer = dns.ask("example.com.", RecordType::A).await;
    assert_eq!(answer.metadata.response_code, ResponseCode::Refused);
    assert!(!answer.metadata.recursion_available);
}

#[tokio::test]
async fn address_in_use_error_names_the_address_and_cause() {
    let first = start(options(Vec::new()), view()).await;
    let text = Sockets::bind(first.address, NonZeroUsize::MIN).unwrap_err().to_string();
    assert!(
        text.contains(&first.address.to_string()) && text.contains("another DNS server"),
        "{text}"
    );
}

/// A node's bridge only gets its address once its first container runs.
#[test]
fn an_address_that_is_not_there_yet_can_be_bound() {
    let sockets = bind("192.0.2.53:0".parse().unwrap());
    assert_eq!(sockets.address().ip(), IpAddr::from([192, 0, 2, 53]));
}

/// A node only learns its bridge's network from the cluster some time after starting.
#[tokio::test]
async fn a_later_address_is_served_and_not_forwarded_to() {
    let later = own_address();
    let mut dns = start(options(vec![later]), view()).await;
    dns.server.add(bind(later)).unwrap();
    dns.address = later;
    let answer = dns.ask("example.com.", RecordType::A).await;
    assert_eq!(answer.metadata.response_code, ResponseCode::Refused);
    assert!(!answer.metadata.recursion_available);
}

/// An upgrade hands the sockets to another process, played here by a second server.
#[tokio::test]
async fn duplicated_sockets_outlive_the_server() {
    let sockets = bind(SocketAddr::from(([127, 0, 0, 1], 0)));
    let address = sockets.address();
    let fds = sockets.into_fds();
    let copies: Vec<_> = fds.iter().map(|fd| fd.try_clone().unwrap()).collect();
    let old = start_at(Sockets::from_fds(fds).unwrap(), options(Vec::new()), view()).await;
    assert_eq!(old.addresses("web.warren.").await.len(), 2);
    let new = Sockets::from_fds(copies).unwrap();
    let new = start_at(new, options(Vec::new()), view()).await;
    drop(old);
    for _ in 0..100 {
        assert_eq!(new.addresses("web.warren.").await.len(), 2);
    }
    let small = question("web.warren.", RecordType::A);
    assert_eq!(tcp(address, [&small, &small]).await[1].answers.len(), 2);
}

/// Waits until nothing is bound to an address.
async fn wait_until_free(address: SocketAddr) {
    let start = Instant::now();
    let is_taken = || {
        std::net::UdpSocket::bind(address).is_err() || std::net::TcpStream::connect(address).is_ok()
    };
    while is_taken() {
        assert!(start.elapsed() < DEADLINE, "{address} is still in use");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test]
async fn a_removed_address_is_free_and_the_others_are_served() {
    let mut dns = start(options(Vec::new()), view()).await;
    let other = bind(SocketAddr::from(([127, 0, 0, 1], 0)));
    let first = std::mem::replace(&mut dns.address, other.address());
    dns.server.add(other).unwrap();
    dns.server.remove(first);
    wait_until_free(first).await;
    assert_eq!(dns.addresses("web.warren.").await.len(), 2);
}

#[tokio::test]
async fn dropping_a_server_closes_its_sockets() {
    let dns = start(options(Vec::new()), view()).await;
    let address = dns.address;
    let _open = TcpStream::connect(address).await.unwrap();
    drop(dns);
    wait_until_free(address).await;
}

/// Tasks that no answer has included can be stopped early.
#[tokio::test]
async fn answers_that_include_tasks_are_recorded() {
    let [web, down] = ["web", "down"].map(|name| ServiceName::parse(name).unwrap());
    for (name, kind, epoch) in [
        ("web.warren.", RecordType::A, 1),
        ("v1.web.warren.", RecordType::A, 1),
        ("t1.web.warren.", RecordType::A, 1),
        ("_http._tcp.web.warren.", RecordType::SRV, 1),
        ("web.warren.", RecordType::AAAA, 0),
        ("web.warren.", RecordType::TXT, 0),
        ("v2.web.warren.", RecordType::A, 0),
        ("one.node.warren.", RecordType::A, 0),
    ] {
        let dns = start(options(Vec::new()), view()).await;
        dns.ask(name, kind).await;
        assert_eq!(dns.server.last_named(&web), epoch, "{name} {kind}");
        assert_eq!(dns.server.last_named(&down), 0, "{name} {kind}");
    }
    let dns = start(options(Vec::new()), view()).await;
    dns.ask("web.warren.", RecordType::A).await;
    dns.publish(TrafficView { epoch: 7, ..view() }).await;
    assert_eq!(dns.server.last_named(&web), 1);
    dns.ask("web.warren.", RecordType::A).await;
    assert_eq!(dns.server.last_named(&web), 7);
}

#[tokio::test]
async fn a_virtual_address_names_no_task() {
    let virtual_address = Some(Ipv4Addr::new(10, 211, 0, 5));
    let traffic = ServiceTraffic { virtual_address, ..web(vec![endpoint(1, 1, true)]) };
    let dns = start(options(Vec::new()), view_of(1, traffic)).await;
    let service = ServiceName::parse("web").unwrap();
    assert_eq!(dns.addresses("web.").await, [Ipv4Addr::new(10, 211, 0, 5)]);
    assert_eq!(dns.server.last_named(&service), 0);
    assert_eq!(dns.addresses("stable.web.warren.").await, [Ipv4Addr::new(10, 210, 1, 1)]);
    assert_eq!(dns.server.last_named(&service), 1);
}

/// Tests that need a machine that keeps up with the real clock.
mod real_time {
    use super::*;

    #[tokio::test]
    async fn slow_upstream_overrules_the_denial_of_the_next() {
        let private = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let public = Upstream::start().await;
        let dns = start(options(vec![private.local_addr().unwrap(), public.address]), view()).await;

        // The private server only answers once the public one has denied the name.
        let answer_late = async {
            let mut packet = [0; 1500];
            let (length, client) = private.recv_from(&mut packet).await.unwrap();
            while public.asked.load(Ordering::Relaxed) == 0 {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            tokio::time::sleep(Duration::from_millis(200)).await;

            let query = Message::from_vec(&packet[..length]).unwrap();
            let name = query.queries[0].name().clone();
            let mut answer = Message::new(query.metadata.id, MessageType::Response, OpCode::Query);
            answer.add_queries(query.queries);
            answer.add_answer(Record::from_rdata(
                name,
                300,
                RData::A(A(Ipv4Addr::new(10, 0, 0, 7))),
            ));
            private.send_to(&answer.to_vec().unwrap(), client).await.unwrap();
        };

        let (addresses, ()) = tokio::join!(dns.addresses("ldap.example."), answer_late);
        assert_eq!(addresses, [Ipv4Addr::new(10, 0, 0, 7)]);
    }

    #[tokio::test]
    async fn a_task_that_its_own_agent_finds_unready_leaves_at_once() {
        answers_follow_readiness_within(Duration::from_secs(1)).await;
    }
}
