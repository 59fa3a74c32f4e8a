//! Unauthenticated clients: floods, idle connections and bogus tokens cost a manager little and
//! lock nobody out.

use std::net::SocketAddr;
use std::time::{Duration, Instant};
use warren_wire::internal;

use anyhow::{Context as _, ensure};
use futures::stream::{self, StreamExt as _};
use hickory_proto::rr::RecordType;
use http_body_util::StreamBody;
use hyper::body::{Bytes, Frame};
use hyper::{Request, Response};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tonic::body::Body;
use tonic::transport::Channel;
use tonic::{Code, Status};
use tower::ServiceExt as _;
use warren_core::feature_level::FeatureLevel;
use warren_test::cluster::{Node, Runtime};
use warren_test::dns::{self, Over};
use warren_test::{http, wait};
use warren_wire::channel::connect_by_ca;
use warren_wire::internal::membership_client::MembershipClient;
use warren_wire::pki::{NodeKey, install_provider};
use warren_wire::v1;

/// A generous timeout that only a broken cluster reaches.
const SOON: Duration = Duration::from_secs(60);
/// A slower response has waited for idle connections to be closed, which a node does after 5s.
const AT_ONCE: Duration = Duration::from_secs(4);
/// More than `warren-manager`'s per-address connection limit.
const MANY: usize = 300;
/// An upper bound on a manager's memory growth under attack: 200 requests of 64 KiB, plus their
/// connections.
const GROWTH_BYTES_MAX: u64 = 96 << 20;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unauthenticated_floods_are_cheap_and_lock_nobody_out() {
    attacks().await.unwrap();
}

/// Runs the attacks in turn against one manager. They come from the same address as the legitimate
/// clients.
async fn attacks() -> anyhow::Result<()> {
    install_provider();
    let manager = Node::start_with(Runtime::Process, &["--hostname", "m1"]).await?;
    let token = join_token(&manager).await?;
    let join = ["--join", manager.listen(), "--token", &token, "--hostname", "w1"];
    let mut worker = Node::start_with(Runtime::Process, &join).await?;
    half_open(&manager).await.context("half-open connections")?;
    invented(&manager).await.context("invented tokens")?;
    large(&manager).await.context("large requests")?;
    endless(&manager, &mut worker).await.context("endless calls")
}

async fn join_token(manager: &Node) -> anyhow::Result<String> {
    Ok(manager.ok(&["cluster", "token", "worker", "--quiet"]).await?.trim().to_owned())
}

async fn stranger(manager: &Node) -> anyhow::Result<Channel> {
    let authority = std::fs::read_to_string(manager.data_dir().join("pki/authority.crt"))?;
    Ok(connect_by_ca(manager.listen(), &authority).await?)
}

/// A call whose request sends these bytes and never finishes.
async fn unfinished(channel: Channel, path: &str, bytes: usize) -> anyhow::Result<Response<Body>> {
    // A message of almost a megabyte.
    let start = Bytes::from_static(&[0, 0, 0x0f, 0xff, 0xff]);
    let piece = Bytes::from(vec![0; bytes.min(16 << 10)]);
    let pieces = std::iter::repeat_n(piece, bytes.div_ceil(16 << 10));
    let frames =
        std::iter::once(start).chain(pieces).map(|data| Ok::<_, Status>(Frame::data(data)));
    let body = StreamBody::new(stream::iter(frames).chain(stream::pending()));
    let request = Request::post(format!("http://manager{path}"))
        .header("content-type", "application/grpc")
        .header("te", "trailers")
        .body(Body::new(body))?;
    Ok(channel.oneshot(request).await?)
}

/// Connections that never send anything.
async fn half_open(manager: &Node) -> anyhow::Result<()> {
    let open = async |to: SocketAddr, count| {
        let mut silent = Vec::new();
        for _ in 0..count {
            silent.push(TcpStream::connect(to).await?);
        }
        anyhow::Ok(silent)
    };
    let (web, names) = (manager.http_address()?, manager.dns_address()?);
    let _silent = (open(web, 80).await?, open(names, 150).await?);
    for path in ["/healthz", "/metrics"] {
        let asked = Instant::now();
        let (status, _) = http::get(web, path).await?;
        let took = asked.elapsed();
        ensure!(status == 200 && took < AT_ONCE, "{path} says {status} after {took:?}");
    }
    dns::ask(names, "nobody.warren.", RecordType::A, Over::Tcp).await?;
    Ok(())
}

fn machine(key: &NodeKey, secret: String) -> anyhow::Result<internal::JoinRequest> {
    let hello = internal::Hello {
        key: key.fingerprint().to_string(),
        boot: 1,
        protocol_min: 1,
        protocol_max: 1,
        feature_level: FeatureLevel::OURS.0,
        hostname: "guest".to_owned(),
        // Not where it calls from.
        address: "203.0.113.9".to_owned(),
        platform: "linux/amd64".to_owned(),
        runtime: "process".to_owned(),
        version: "0".to_owned(),
        ..internal::Hello::default()
    };
    Ok(internal::JoinRequest { secret, certificate_request: key.request()?, hello: Some(hello) })
}

/// Joins with bogus tokens leave nothing behind, and a valid token keeps working throughout.
async fn invented(manager: &Node) -> anyhow::Result<()> {
    let mut client = MembershipClient::new(stranger(manager).await?);
    let key = NodeKey::generate()?;
    let before = manager.json(&["audit"]).await?;
    let mut joins = JoinSet::new();
    for guess in 0..100_u128 {
        let request = machine(&key, format!("{guess:032x}"))?;
        let mut client = client.clone();
        joins.spawn(async move { client.join(request).await.map(drop) });
    }
    let refused =
        joins.join_all().await.into_iter().map(|joined| joined.map_err(|error| error.code()));
    let held_up = refused.clone().filter(|code| *code == Err(Code::ResourceExhausted)).count();
    let refused = refused.filter(|code| *code == Err(Code::PermissionDenied)).count();
    ensure!(refused + held_up == 100 && refused <= 15, "{refused} refused, {held_up} held up");
    ensure!(manager.json(&["audit"]).await? == before, "strangers are in the audit");
    let log = std::fs::read_to_string(manager.scratch("warren.log"))?;
    let lines = log.lines().filter(|line| line.contains("machines were refused")).count();
    ensure!(lines == 1, "{lines} lines of the log tell of them");

    let token = join_token(manager).await?;
    let (_, secret) = token.rsplit_once('-').context("a token ends with its secret")?;
    client.join(machine(&key, secret.to_owned())?).await?;
    let entries = manager.json(&["audit", "guest"]).await?;
    ensure!(entries[0]["from"] == "127.0.0.1", "the audit log trusts the client: {entries}");
    manager.ok(&["audit", "--verify"]).await?;
    Ok(())
}

/// Requests larger than any that an unauthenticated client needs.
async fn large(manager: &Node) -> anyhow::Result<()> {
    let before = memory(manager)?;
    let mut calls = JoinSet::new();
    for number in 0..200 {
        let channel = stranger(manager).await?;
        let path = ["/grpc.health.v1.Health/Check", "/warren.internal.v1.Membership/Join"]
            [number % 2]
            .to_owned();
        calls.spawn(async move { unfinished(channel, &path, 900 << 10).await });
    }
    for response in calls.join_all().await {
        let response = response?;
        let status = Status::from_header_map(response.headers()).context("a status")?;
        ensure!(status.code() == Code::ResourceExhausted, "{status:?}");
    }
    let after = memory(manager)?;
    ensure!(after < before + GROWTH_BYTES_MAX, "{before} bytes before, {after} bytes after");
    Ok(())
}

/// Calls that never finish, on more connections than the per-address limit.
async fn endless(manager: &Node, worker: &mut Node) -> anyhow::Result<()> {
    let mut calls = JoinSet::new();
    for _ in 0..MANY {
        let channel = stranger(manager).await?;
        let call = unfinished(channel, "/grpc.health.v1.Health/Check", 1);
        calls.spawn(async move { call.await.is_ok() });
    }
    let channel = stranger(manager).await?;
    let mut health = tonic_health::pb::health_client::HealthClient::new(channel);
    let watched = health.watch(tonic_health::pb::HealthCheckRequest::default()).await;
    let code = watched.err().map(|status| status.code());
    ensure!(code == Some(Code::Unauthenticated), "a stranger may watch: {code:?}");

    let made = manager.ok(&["token", "create", "ann", "--role", "admin", "--quiet"]).await?;
    let mut request = tonic::Request::new(v1::ListNodesRequest::default());
    request.metadata_mut().insert("authorization", format!("Bearer {}", made.trim()).parse()?);
    let mut nodes = v1::nodes_client::NodesClient::new(stranger(manager).await?);
    nodes.list_nodes(request).await.context("an admin with a token")?;
    worker.crash()?;
    worker.resume().await.context("a worker that starts again")?;
    wait::until("the worker is back", SOON, async || {
        let nodes = manager.json(&["node", "ls"]).await?;
        let nodes = nodes.as_array().context("a list")?;
        let back = nodes.iter().any(|node| node["hostname"] == "w1" && node["status"] == "up");
        ensure!(back, "{nodes:?}");
        Ok(())
    })
    .await
}

/// The manager process's memory usage, in bytes.
fn memory(manager: &Node) -> anyhow::Result<u64> {
    let pid = manager.run()?["pid"].as_u64().context("a pid")?;
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status.lines().find(|line| line.starts_with("VmRSS")).context("VmRSS")?;
    let kib: u64 = line.split_whitespace().nth(1).context("a number")?.parse()?;
    Ok(kib * 1024)
}
