//! Compares published ports and a route with other proxies. All forward to the same tasks of a
//! service with a canary at 10 %. These tasks are nginx servers, and share this machine with the
//! proxies and with the clients.

mod h2load;
mod peers;
mod wrk;

use std::fs::Permissions;
use std::net::SocketAddr;
use std::num::NonZero;
use std::os::unix::fs::PermissionsExt as _;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use futures::future::try_join_all;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use warren_test::cluster::{Node, PORT, Runtime};
use warren_test::http::{self, Client};
use warren_test::rollout::{Change, Settings, Web, steps};
use warren_test::tls::Certificate;
use warren_test::{sweep, wait};
use warren_wire::v1::{DeploymentStrategy, RolloutPhase, Task};

use crate::process::{children, cpu_seconds, resident_mib};
use crate::{Figure, Unit, median, row, say, switch};
use peers::Peer;

/// How many times each proxy is measured, interleaved with the others. Single runs vary by about
/// 10%.
const RUNS: usize = 5;
/// The number of idle connections in the memory measurement.
const IDLE: u32 = 10_000;
/// The timeout for opening them. All of them must still be open at the end.
const IDLE_TIME_MAX: Duration = Duration::from_secs(60);
/// The file descriptors that this process needs for them, plus headroom.
const FILES: u64 = 16_384;
/// How long the canary holds its weight. All the measurements together take a few minutes.
const HELD: Duration = Duration::from_secs(3600);
/// The number of traffic switches.
const SWITCHES: usize = 4;
/// The connections on which requests are sent during a switch. Each thread of the data plane gets
/// some.
const CLIENTS: usize = 8;
/// The pause between a client's requests. Without it, they would starve the node of CPU.
const PACE: Duration = Duration::from_millis(1);
/// The switch is complete after this long without a response from the old version.
const QUIET: Duration = Duration::from_secs(1);
/// The timeout for a port that should be open.
const OPEN_TIME_MAX: Duration = Duration::from_secs(30);

/// The published ports. The node has its own address for them.
const HTTP_PORT: u16 = 18_080;
const TCP_PORT: u16 = 18_081;
const GRPC_PORT: u16 = 18_082;
/// The port of the route, over HTTPS.
const HTTPS_PORT: u16 = 443;
/// The route's hostname.
const HOST: &str = "web.example";
/// The port of the tasks that speaks gRPC.
const TASK_GRPC_PORT: u16 = 8081;

/// The tasks' command: an nginx that responds to every request with its version, and to every gRPC
/// call with success. It runs as a single process, so killing it leaves nothing behind.
const TASK: &str = r#"#!/bin/sh
echo "
daemon off;
master_process off;
pid nginx.pid;
events { worker_connections 4096; }
http {
    access_log off;
    keepalive_requests 1000000000;
    client_body_temp_path body;
    proxy_temp_path proxy;
    fastcgi_temp_path fastcgi;
    uwsgi_temp_path uwsgi;
    scgi_temp_path scgi;
    server {
        listen $WARREN_ADDRESS:8080 backlog=4096;
        return 200 '$VERSION';
    }
    server {
        listen $WARREN_ADDRESS:8081 http2 backlog=4096;
        default_type application/grpc;
        add_header grpc-status 0;
        return 200 '';
    }
}" >nginx.conf
exec /usr/sbin/nginx -p "$PWD" -c nginx.conf -e stderr
"#;

/// The measurements under load, each with its target. A ratio above 1 means that Warren is better.
const UNDER_LOAD: [(&str, Unit, &str); 10] = [
    ("published port: HTTP/1 on open connections", Unit::PerSecond, "≥ 1× haproxy"),
    (
        "the same: CPU of the proxy for each request",
        Unit::Microseconds,
        "≥ 0.91× (at most 1.1 times as much)",
    ),
    ("the same: p50", Unit::Milliseconds, "–"),
    ("the same: p99", Unit::Milliseconds, "≥ 1×"),
    ("published port: HTTP/1, a new connection for each request", Unit::PerSecond, "–"),
    ("published port: the same requests, forwarded as TCP", Unit::PerSecond, "–"),
    ("published port: gRPC calls", Unit::PerSecond, "≥ 0.9×"),
    ("route: HTTP/1 over TLS on open connections", Unit::PerSecond, "≥ 1× haproxy"),
    ("route: HTTP/1 over TLS, a new connection for each request", Unit::PerSecond, "–"),
    ("route: HTTP/2 over TLS", Unit::PerSecond, "≥ 1× haproxy"),
];

/// A proxy whose ports route to the same tasks.
struct Proxy {
    name: &'static str,
    http: SocketAddr,
    tcp: SocketAddr,
    grpc: SocketAddr,
    https: SocketAddr,
    /// Its process. Child processes count too.
    pid: String,
}

pub(crate) async fn run() -> anyhow::Result<()> {
    if !peers::are_installed() {
        let install = peers::INSTALL;
        say(&format!("| (published ports are not measured without `{install}`) | | | | |"));
        return Ok(());
    }
    allow_files()?;
    let node = Node::start(Runtime::Process).await?;
    let certificate = Certificate::create(&[HOST], 2999)?.secret();
    let web = create(&node, &certificate).await?;
    let [http, tcp, grpc, https] =
        [HTTP_PORT, TCP_PORT, GRPC_PORT, HTTPS_PORT].map(|port| node.published(port));
    let pids = sweep::data_planes_below(&node.data_dir());
    let pid = pids.first().context("only root sees the data plane")?.to_string();
    let ours = Proxy { name: "Warren", http, tcp, grpc, https, pid };
    ours.responds().await?;
    compare(&node, &web, &ours, &certificate).await?;
    web.roll_back().await?;
    web.end().await?;
    let mut took = Vec::new();
    for round in 0..SWITCHES {
        took.push(switch_version(&web, http, round).await?);
    }
    let what =
        format!("published port: traffic moves → last old response, median of {SWITCHES} switches");
    row(&what, Figure { value: median(took), unit: Unit::Milliseconds }, None, "≤ 250 ms");
    Ok(())
}

/// Raises this process's open file limit.
fn allow_files() -> anyhow::Result<()> {
    let (now, most) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, now.max(FILES.min(most)), most)?;
    Ok(())
}

fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, NonZero::get)
}

/// Creates a service with a task for each core. Its HTTP port is published for HTTP and for TCP,
/// and has a route.
async fn create(node: &Node, certificate: &str) -> anyhow::Result<Web> {
    let said = node.command_with_input(&["secret", "create", "web-tls"], certificate).await?;
    ensure!(said.code == Some(0), "{said:#?}");
    let program = node.scratch("nginx-task");
    std::fs::write(&program, TASK)?;
    std::fs::set_permissions(&program, Permissions::from_mode(0o755))?;
    let image = program.to_str().context("the path is not UTF-8")?;
    let replicas = cores().to_string();
    let create = ["service", "create", "web", "--image", image, "--replicas", &replicas];
    let settings = ["--env", "VERSION=v1", "--min-ready", "0s"];
    let (http, grpc) = (format!("http={PORT}"), format!("grpc={TASK_GRPC_PORT}"));
    let ports = ["--port", &http, "--port", &grpc];
    let published = [
        format!("--publish={HTTP_PORT}:http"),
        format!("--publish={TCP_PORT}:{PORT}/tcp"),
        format!("--publish={GRPC_PORT}:grpc"),
        format!("--route={HOST},tls=web-tls"),
    ];
    let published = published.each_ref().map(String::as_str);
    node.ok(&[&create[..], &settings, &ports, &published].concat()).await?;
    Ok(Web::of(node, "web", image.to_owned()))
}

/// Measures Warren and its peers while the canary has a tenth of the traffic.
async fn compare(node: &Node, web: &Web, ours: &Proxy, certificate: &str) -> anyhow::Result<()> {
    let servers = hold_canary(web).await?;
    let nginx = Peer::nginx(&node.scratch("nginx"), &servers, certificate).await?;
    let haproxy = Peer::haproxy(&node.scratch("haproxy"), &servers, certificate).await?;
    let traefik = Peer::traefik(&node.scratch("traefik"), &servers, certificate).await?;
    let caddy = Peer::caddy(&node.scratch("caddy"), &servers, certificate).await?;
    let proxies = [ours, &nginx.proxy, &haproxy.proxy, &traefik.proxy, &caddy.proxy];
    let (first, _) = servers.first().context("a task")?;
    let alone = wrk::run(first.parse()?, &[]).await?.per_second;
    let load = wrk::DESCRIPTION;
    say(&format!(
        "| ({load}, medians of {RUNS} runs in turn; {} tasks, each is an nginx that can serve {alone:.0}/s; one thread \
         per core, no access log) | | | | |",
        servers.len()
    ));
    idle(&proxies).await?;
    let mut runs = proxies.map(|_| Vec::new());
    for _ in 0..RUNS {
        for (proxy, runs) in proxies.iter().zip(&mut runs) {
            runs.push(under_load(proxy).await?);
        }
    }
    for (at, (what, unit, aim)) in UNDER_LOAD.into_iter().enumerate() {
        let figures = runs.each_ref().map(|runs| {
            let value = median(runs.iter().map(|run| run[at]).collect());
            Figure { value, unit }
        });
        report(what, &proxies, figures, aim);
    }
    Ok(())
}

/// Measures what it costs to count the requests on a TCP port. The tap gives up at a target in
/// absolute form.
pub(crate) async fn tap_cost() -> anyhow::Result<()> {
    if !peers::are_installed() {
        say(&format!("| (the tap is not measured without `{}`) | | | | |", peers::INSTALL));
        return Ok(());
    }

    let node = Node::start(Runtime::Process).await?;
    let certificate = Certificate::create(&[HOST], 2999)?.secret();
    let web = create(&node, &certificate).await?;
    // Counting costs most during a rollout, when it's done for each endpoint.
    hold_canary(&web).await?;

    let address = node.published(TCP_PORT);
    let script = node.scratch("absolute-form.lua");
    std::fs::write(&script, "wrk.path = 'http://web/'")?;

    let mut counted = Vec::new();
    let mut relayed = Vec::new();
    for _ in 0..RUNS {
        counted.push(wrk::run(address, &[]).await?.per_second);
        relayed.push(wrk::run(address, &["--script", &script.to_string_lossy()]).await?.per_second);
    }

    let [counted, relayed] =
        [counted, relayed].map(|runs| Figure { value: median(runs), unit: Unit::PerSecond });
    row(
        "published port: TCP, counting its requests",
        counted,
        Some(("only relaying", relayed)),
        "≥ 0.9×",
    );
    Ok(())
}

/// Prints a line for each peer.
fn report(what: &str, proxies: &[&Proxy; 5], figures: [Figure; 5], aim: &str) {
    let [ours, theirs @ ..] = figures;
    for (peer, figure) in proxies[1..].iter().zip(theirs) {
        if peer.name != "Caddy" || !what.ends_with("TCP") {
            row(what, ours, Some((peer.name, figure)), aim);
        }
    }
}

/// Starts a canary that keeps a tenth of the traffic. Returns the addresses of all tasks, with
/// their weights.
async fn hold_canary(web: &Web) -> anyhow::Result<Vec<(String, usize)>> {
    let config = Settings {
        steps: steps(&[(10, HELD.as_secs() * 1000), (100, 0)]),
        min_ready_ms: Some(0),
        ..Settings::default()
    };
    let strategy = DeploymentStrategy::Canary;
    web.update(&Change { version: "canary", strategy, config, ..Change::default() }).await?;
    web.reach(RolloutPhase::Holding).await?;
    let tasks = web.tasks().await?;
    let is_old = |task: &Task| task.version == 1;
    let old = tasks.values().filter(|task| is_old(task)).count();
    let new = tasks.len() - old;
    // The tasks of a version share its weight.
    let weight = |task: &Task| if is_old(task) { 9 * new } else { old };
    Ok(tasks.values().map(|task| (format!("{}:{PORT}", task.address), weight(task))).collect())
}

/// Measures the memory of idle connections.
async fn idle(proxies: &[&Proxy; 5]) -> anyhow::Result<()> {
    let mut figures = [Figure { value: 0.0, unit: Unit::Bytes }; 5];
    for (proxy, figure) in proxies.iter().zip(&mut figures) {
        let before = proxy.sum(resident_mib)?;
        let mut connections = Vec::new();
        let opened = timeout(IDLE_TIME_MAX, async {
            for _ in 0..IDLE {
                connections.push(used_connection(proxy.http).await?);
            }
            anyhow::Ok(())
        });
        opened.await.with_context(|| format!("{} is slow", proxy.name))??;
        let mib = proxy.sum(resident_mib)? - before;
        figure.value = mib * f64::from(1 << 20) / f64::from(IDLE);
    }
    let what = format!("published port: memory of each of {IDLE} idle connections");
    report(&what, proxies, figures, "≤ 20,000 B");
    Ok(())
}

/// Opens a connection and sends one request on it. Proxies may close a connection that never had
/// any.
async fn used_connection(address: SocketAddr) -> anyhow::Result<TcpStream> {
    let mut stream = TcpStream::connect(address).await?;
    stream.write_all(b"GET / HTTP/1.1\r\nHost: web\r\n\r\n").await?;
    let mut response = [0; 1024];
    let length = stream.read(&mut response).await?;
    let response = String::from_utf8_lossy(&response[..length]);
    ensure!(response.starts_with("HTTP/1.1 200"), "{address} says {response:?}");
    Ok(stream)
}

/// Measures everything in [`UNDER_LOAD`] once.
async fn under_load(proxy: &Proxy) -> anyhow::Result<[f64; UNDER_LOAD.len()]> {
    let before = proxy.sum(cpu_seconds)?;
    let kept = wrk::run(proxy.http, &[]).await?;
    let cpu = proxy.sum(cpu_seconds)? - before;
    let new = wrk::run(proxy.http, &["--header", "Connection: close"]).await?;
    let tcp = wrk::run(proxy.tcp, &[]).await?;
    let grpc = h2load::run(proxy.grpc, h2load::GRPC, h2load::FIVE_SECONDS).await?;
    let tls = h2load::run(proxy.https, h2load::HTTP1, h2load::FIVE_SECONDS).await?;
    let new_tls = h2load::run(proxy.https, h2load::HTTP1, h2load::NEW_CONNECTIONS).await?;
    let http2 = h2load::run(proxy.https, h2load::HTTP2, h2load::FIVE_SECONDS).await?;
    let troubles = [&kept, &new, &tcp].map(|load| &load.trouble);
    let more = [&grpc, &tls, &new_tls, &http2].map(|load| &load.trouble);
    for trouble in troubles.into_iter().chain(more).flatten() {
        say(&format!("| ({}: {trouble}) | | | | |", proxy.name));
    }
    Ok([
        kept.per_second,
        1e6 * cpu / kept.requests,
        kept.p50_ms,
        kept.p99_ms,
        new.per_second,
        tcp.per_second,
        grpc.per_second,
        tls.per_second,
        new_tls.per_second,
        http2.per_second,
    ])
}

impl Proxy {
    /// Waits until all ports reach the tasks.
    async fn responds(&self) -> anyhow::Result<()> {
        wait::until(&format!("{} forwards requests", self.name), OPEN_TIME_MAX, async || {
            for address in [self.http, self.tcp] {
                let (status, text) = http::get(address, "/").await?;
                ensure!(status == 200, "{status}: {text}");
            }
            for (address, kind) in [(self.grpc, h2load::GRPC), (self.https, h2load::HTTP2)] {
                let trouble = h2load::run(address, kind, h2load::ONCE).await?.trouble;
                ensure!(trouble.is_none(), "{address}: {trouble:?}");
            }
            Ok(())
        })
        .await
    }

    /// Sums a figure over all its processes.
    fn sum(&self, of: impl Fn(&str) -> anyhow::Result<f64>) -> anyhow::Result<f64> {
        let others = children(&self.pid)?;
        others.iter().chain([&self.pid]).map(|pid| of(pid)).sum()
    }
}

/// Moves all traffic to another version and back. Returns the milliseconds from the log entry that
/// moved it to the old version's last response.
async fn switch_version(web: &Web, address: SocketAddr, round: usize) -> anyhow::Result<f64> {
    web.update(&switch::change(round)).await?;
    web.asked(0).await?;
    let clients = try_join_all((0..CLIENTS).map(|_| last_old_response(address)));
    let (last, ()) = tokio::try_join!(clients, web.approve())?;
    let proposed = switch::proposed(&web.rollout().await?, "shifted").context("a shift")?;
    web.roll_back().await?;
    web.end().await?;
    let last = last.into_iter().max().context("there are clients")?;
    Ok(1000.0 * last.saturating_duration_since(proposed).as_secs_f64())
}

/// Sends requests on one connection until the old version stops responding. Returns when it last
/// did.
async fn last_old_response(address: SocketAddr) -> anyhow::Result<Instant> {
    let mut client = Client::new(address);
    let mut last = Instant::now();
    while last.elapsed() < QUIET {
        let (status, version) = client.get("/").await?;
        ensure!(status == 200, "{status}: {version}");
        if version == "v1" {
            last = Instant::now();
        }
        sleep(PACE).await;
    }
    Ok(last)
}
