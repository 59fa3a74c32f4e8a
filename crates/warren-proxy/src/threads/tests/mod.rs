//! Tests the proxy over real sockets, with the test acting as both clients and tasks.

mod attacks;
mod ejection;
mod faults;
mod holding;
mod http2;
mod https;
mod known_bugs;
mod options;
mod refusals;
mod requests;
mod routes;
mod rules;
mod skew;
mod streams;
mod tap;

use super::*;
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use warren_core::analysis::request_counts::{Counts, RequestOutcome};
use warren_core::id::{NodeId, RevisionNumber, TaskId};
use warren_core::spec::{AppProtocol, HostName, IngressRoute, PublishedPort, ServiceName};
use warren_core::traffic::route::Routes;
use warren_core::traffic::{
    Endpoint, Host, PublishedTraffic, RouteTraffic, ServiceTraffic, SplitRules, TrafficView,
};
use warren_core::units::Weight;

/// The timeout for every wait in these tests.
const DEADLINE: Duration = Duration::from_secs(60);
/// For timeouts that a test expects to expire.
const SHORT: Duration = Duration::from_millis(100);
/// For timeouts that must not expire, however slowly the test runs.
const NEVER: Duration = Duration::from_secs(3600);

const GET: &str = "GET / HTTP/1.1\r\nhost: shop\r\nconnection: close\r\n\r\n";
/// A keep-alive request.
const GET_KEEP_ALIVE: &[u8] = b"GET / HTTP/1.1\r\nhost: shop\r\n\r\n";

/// One thread that serves one published port, or the HTTP port of some routes.
struct Engine {
    threads: Threads,
    routing: Arc<Routing>,
    certificates: Arc<Certificates>,
    port: Arc<PublishedPort>,
    routes: Vec<Arc<IngressRoute>>,
    /// The rules of the rollout to the second revision, beyond its traffic split.
    rules: Option<Arc<SplitRules>>,
    /// The address that clients connect to.
    address: SocketAddr,
    drain: Duration,
    /// Whether the service is held while it has no task.
    is_held: bool,
    proxies: Arc<warren_core::spec::ClusterProxies>,
    _serving: Serving,
}

impl Engine {
    /// Serves a port with these settings, such as `http,retry=idempotent`. It has no tasks yet.
    fn start(settings: &str, limits: &Limits) -> Self {
        Self::start_at(SocketUse::Published, settings, limits)
    }

    /// Serves these routes over HTTP or HTTPS. They have no tasks yet.
    fn serve_routes(socket_use: SocketUse, routes: &[&str]) -> Self {
        let mut engine = Self::start_at(socket_use, "http", &patient_limits());
        engine.routes = routes.iter().map(|route| Arc::new(route.parse().unwrap())).collect();
        engine.route_to(&[], &[]);
        engine
    }

    fn start_at(socket_use: SocketUse, settings: &str, limits: &Limits) -> Self {
        let (routing, certificates) = (Arc::default(), Arc::default());
        let threads = Threads::with_limits(NonZeroUsize::MIN, &routing, &certificates, limits);
        let threads = threads.unwrap();
        let (address, serving) = if settings.starts_with("udp") {
            let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
            (socket.local_addr().unwrap(), threads.serve_udp(socket).unwrap())
        } else {
            let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
            let address = listener.local_addr().unwrap();
            (address, threads.serve_tcp(listener, address, socket_use).unwrap())
        };
        let port = format!("{}:80/{settings}", address.port()).parse().unwrap();
        let (port, drain) = (Arc::new(port), Duration::from_millis(900));
        let engine = Self {
            threads,
            routing,
            certificates,
            port,
            routes: Vec::new(),
            rules: None,
            address,
            drain,
            is_held: false,
            proxies: Arc::default(),
            _serving: serving,
        };
        engine.route_to(&[], &[]);
        engine
    }

    /// Routes to these tasks. Each has its own revision with the same number, weighted by `weights`
    /// in thousandths. The first revision is stable.
    fn route_to(&self, tasks: &[(u32, SocketAddr)], weights: &[(u32, u16)]) {
        let endpoints = tasks.iter().map(|&(number, address)| endpoint(number, number, address));
        self.route_to_endpoints(endpoints.collect(), tasks, weights);
    }

    /// Routes to `count` tasks of the first revision, all backed by the server at `address`.
    fn route_to_replicas(&self, address: SocketAddr, count: u32) {
        let endpoints = (1..=count).map(|task| endpoint(task, 1, address));
        self.route_to_endpoints(endpoints.collect(), &[(1, address)], &[]);
    }

    /// Routes to these endpoints. `revisions` has the port of each revision.
    fn route_to_endpoints(
        &self,
        endpoints: Vec<Endpoint>,
        revisions: &[(u32, SocketAddr)],
        weights: &[(u32, u16)],
    ) {
        let weight = |&(number, share): &(u32, u16)| {
            (RevisionNumber(number), Weight::from_per_mille(share).unwrap())
        };
        let target = |&(number, at): &(u32, SocketAddr)| (RevisionNumber(number), at.port());
        let targets: Vec<_> = revisions.iter().map(target).collect();
        let routes = self.routes.iter().map(|route| RouteTraffic {
            route: Arc::clone(route),
            app: route.port.app.unwrap_or(AppProtocol::Http),
            targets: targets.clone(),
        });
        let routes = routes.collect();
        let published = PublishedTraffic {
            port: Arc::clone(&self.port),
            app: self.port.app.unwrap_or(AppProtocol::Tcp),
            targets,
        };
        let shop = ServiceTraffic {
            weights: weights.iter().map(weight).collect(),
            stable: Some(RevisionNumber(1)),
            incoming: self.rules.is_some().then_some(RevisionNumber(2)),
            split: self.rules.clone(),
            routes,
            is_held: self.is_held && endpoints.is_empty(),
            endpoints,
            published: vec![published],
            drain: self.drain,
            ..ServiceTraffic::default()
        };
        let host = |node| {
            let name = HostName::parse(&format!("n{node}")).unwrap();
            (name, Host::plain(NodeId(node), [127, 0, 0, 1].into()))
        };
        let view = TrafficView {
            services: [(ServiceName::parse("shop").unwrap(), Arc::new(shop))].into(),
            hosts: [1, 2].map(host).into(),
            proxies: Arc::clone(&self.proxies),
            ..TrafficView::default()
        };
        let routes = |view: &TrafficView| Routes::new(view, NodeId(1), &BTreeSet::new());
        self.routing.store(routes(&view), routes(&view.cut_off()));
    }

    /// Stops the proxy thread's clock, so that none of its timeouts expire. The test's own clock
    /// keeps running.
    async fn freeze_clock(&self) {
        let freeze = |worker: &Worker| {
            tokio::time::pause();

            // Tokio auto-advances a paused clock unless a blocking task is running. This one ends
            // with the thread.
            let (alive, exited) = oneshot::channel::<()>();
            tokio::task::spawn_blocking(move || exited.blocking_recv());
            worker.background.spawn_local(async move {
                let _alive = alive;
                std::future::pending::<()>().await;
            });
        };
        self.threads.on_each(freeze).await;
    }

    /// Undoes [`Self::freeze_clock`].
    async fn resume_clock(&self) {
        self.threads.on_each(|_| tokio::time::resume()).await;
    }

    /// A task's counts.
    async fn counts(&self, task: u64) -> Counts {
        let mut report = self.threads.report().await;
        let tasks = report.services.values_mut().find_map(|tasks| tasks.remove(&TaskId(task)));
        tasks.map(|task| task.usage.counts()).unwrap_or_default()
    }

    /// How many requests and connections were refused without trying a task, with the reasons.
    async fn refused(&self) -> Vec<(&'static str, u64)> {
        let refused = self.threads.report().await.refused;
        refused.into_iter().map(|((_, reason), count)| (reason, count)).collect()
    }

    /// Sends a request and returns everything received until the connection closes.
    async fn ask(&self, request: impl AsRef<[u8]>) -> String {
        let mut stream = self.connect().await;
        stream.write_all(request.as_ref()).await.unwrap();
        rest(&mut stream).await
    }

    /// Waits until there are `count` client connections.
    async fn has_connections(&self, count: u64) {
        let has = async {
            while self.threads.report().await.connections != count {
                tokio::task::yield_now().await;
            }
        };
        soon(has).await;
    }

    async fn connect(&self) -> TcpStream {
        TcpStream::connect(self.address).await.unwrap()
    }
}

/// The default limits, with timeouts that never expire. Each test shortens the ones it's about.
fn patient_limits() -> Limits {
    Limits {
        connect: NEVER,
        connect_only_task: NEVER,
        ready_task: NEVER,
        held_wait: NEVER,
        hold: NEVER,
        request_head: NEVER,
        response: NEVER,
        unread: NEVER,
        last_request: NEVER,
        half_closed: NEVER,
        give_up: NEVER,
        long_wait: NEVER,
        stall: NEVER,
        reuse: NEVER,
        udp_silence: NEVER,
        udp_reply: NEVER,
        ..Limits::default()
    }
}

/// A ready task of a revision.
fn endpoint(task: u32, revision: u32, address: SocketAddr) -> Endpoint {
    let IpAddr::V4(address) = address.ip() else { panic!("{address} is not IPv4") };
    let (task, revision) = (TaskId(task.into()), RevisionNumber(revision));
    Endpoint { task, revision, node: NodeId(1), address, ready: true }
}

/// Awaits `future`, failing the test on timeout.
async fn soon<F: Future>(future: F) -> F::Output {
    timeout(DEADLINE, future).await.expect("timed out")
}

/// Reads until the peer closes or resets the connection.
async fn rest(stream: &mut (impl AsyncRead + Unpin)) -> String {
    let mut text = Vec::new();
    let _ = soon(stream.read_to_end(&mut text)).await;
    String::from_utf8(text).unwrap()
}

/// Reads until the text ends with `end`, or until EOF.
async fn read_until(stream: &mut (impl AsyncRead + Unpin), end: &str) -> String {
    let mut text = Vec::new();
    while !text.ends_with(end.as_bytes()) {
        let mut byte = [0];
        match soon(stream.read(&mut byte)).await {
            Ok(1) => text.extend(byte),
            _ => break,
        }
    }
    String::from_utf8_lossy(&text).into_owned()
}

/// Starts a task that runs `handler` on each connection.
async fn task<F: Future<Output = ()> + Send + 'static>(
    handler: impl Fn(TcpStream) -> F + Send + 'static,
) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(handler(stream));
        }
    });
    address
}

/// Responds to each bodyless request with `text`.
async fn reply(mut stream: TcpStream, text: &'static str) {
    while !read_until(&mut stream, "\r\n\r\n").await.is_empty() {
        let head = format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n", text.len());
        stream.write_all((head + text).as_bytes()).await.unwrap();
    }
}

/// Echoes each request's body, if it's chunked.
async fn echo_body(mut stream: TcpStream, version: &'static str) {
    loop {
        let head = read_until(&mut stream, "\r\n\r\n").await;
        if head.is_empty() {
            return;
        }
        let mut body = String::new();
        if head.contains("\r\ntransfer-encoding: chunked\r\n") {
            body = read_until(&mut stream, "\r\n0\r\n\r\n").await;
        }
        let head = format!("{version} 200 OK\r\nconnection: keep-alive\r\ncontent-length:");
        let response = format!("{head} {}\r\n\r\n{body}", body.len());
        stream.write_all(response.as_bytes()).await.unwrap();
    }
}

/// The address of a task that refuses connections.
fn refusing() -> SocketAddr {
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let address = socket.local_addr().unwrap();

    // The socket stays bound without listening, so that no other server gets its port.
    std::mem::forget(socket);
    address
}
