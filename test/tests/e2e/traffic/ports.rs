//! The kinds of published ports on one node, and those that cannot be opened.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use futures::stream::{self, StreamExt as _, TryStreamExt as _};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::timeout;
use warren_test::cluster::{Node, Runtime};
use warren_test::{http, pool, wait};

use super::{PORT, has_no_problem, has_problem, refuses, responds};
use crate::node::{SOON, create_web};

/// The timeout for a reply to a datagram. Locally it takes milliseconds, unless it was lost.
const REPLY_TIME_MAX: Duration = Duration::from_secs(1);
/// The number of concurrent idle connections.
const IDLE: usize = 10_000;
/// The additional file descriptors that the data plane and this test need.
const OTHER_FILES: u64 = 2_000;

#[tokio::test]
async fn a_service_publishes_ports_of_each_kind() {
    publish().await.unwrap();
}

async fn publish() -> anyhow::Result<()> {
    let other = pool::loopback();
    let other_flag = format!("--publish-address={other}");
    let node = Node::start_with(Runtime::Process, &[&other_flag]).await?;
    // The range starts at the tasks' port 8079, where nothing is listening.
    let ports = [
        format!("--publish={PORT}:http"),
        "--publish=18081:8080/tcp".to_owned(),
        "--publish=18082:8080/udp".to_owned(),
        "--publish=18083-18084:8079-8080/http".to_owned(),
        format!("--publish={other}:18085:http"),
    ];
    create_web(&node, Runtime::Process, "web", &ports.each_ref().map(String::as_str)).await?;

    let who = responds(node.published(PORT)).await?;
    ensure!(who.contains("\"version\":\"v1\""), "{who}");
    let (_, head) = http::get(node.published(PORT), "/echo").await?;
    let client = "x-forwarded-for: 127.0.0.1";
    ensure!(head.to_ascii_lowercase().contains(client), "the task does not see its client: {head}");

    responds(node.published(18_081)).await?;
    let (_, head) = http::get(node.published(18_081), "/echo").await?;
    ensure!(!head.to_ascii_lowercase().contains("forwarded"), "TCP is forwarded as it is: {head}");

    let udp = node.published(18_082);
    let reply = wait::until("the UDP port replies", SOON, async || datagram(udp).await).await?;
    ensure!(reply == who, "{reply}");

    responds(node.published(18_084)).await?;
    let (status, text) = http::get(node.published(18_083), "/cart?token=7b1c42").await?;
    ensure!(status == 502, "{status}: {text}");
    let log = node.log_end();
    ensure!(log.contains(" path=/cart ") && log.contains(" version=v1 "), "{log}");
    ensure!(!log.contains("7b1c42"), "queries can have secrets: {log}");

    responds((other, 18_085).into()).await?;
    refuses(node.published(18_085)).await?;

    taken_by_a_service(&node).await?;
    taken_by_a_process(&node).await
}

/// Sends a datagram from a new port. Returns the reply.
async fn datagram(to: SocketAddr) -> anyhow::Result<String> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).await?;
    socket.connect(to).await?;
    socket.send(b"who").await?;
    let mut reply = [0; 512];
    let length = timeout(REPLY_TIME_MAX, socket.recv(&mut reply)).await??;
    Ok(String::from_utf8_lossy(&reply[..length]).into_owned())
}

async fn taken_by_a_service(node: &Node) -> anyhow::Result<()> {
    let image = Runtime::Process.web_image("v1").await?;
    let taken = format!("{PORT}:80");
    let create = ["service", "create", "api", "--image", &image, "--publish", &taken];
    let said = node.command(&create).await?;
    let why = format!("port {PORT}/tcp of the nodes belongs to service web");
    ensure!(said.code != Some(0) && said.talk.contains(&why), "{said:?}");
    Ok(())
}

async fn taken_by_a_process(node: &Node) -> anyhow::Result<()> {
    let address = node.published(18_086);
    let taken = TcpListener::bind(address)?;
    node.ok(&["service", "update", "web", "--publish", "18086:http", "--detach"]).await?;
    let who = format!("(process {}) already uses it", std::process::id());
    has_problem(node, &["port 18086/tcp of service web", &who]).await?;
    drop(taken);
    responds(address).await?;
    has_no_problem(node).await
}

#[tokio::test]
async fn missing_permission_for_port_80_is_reported() {
    let first = std::fs::read_to_string("/proc/sys/net/ipv4/ip_unprivileged_port_start");
    if first.is_ok_and(|first| first.trim().parse().is_ok_and(|first: u16| first <= 80)) {
        let name = "missing_permission_for_port_80_is_reported";
        return warren_test::skip(name, "this machine lets everybody open port 80");
    }
    without_right().await.unwrap();
}

async fn without_right() -> anyhow::Result<()> {
    let mut node = Node::stopped(Runtime::Process, &[])?;
    node.forbid_low_ports()?;
    node.resume().await?;
    let publish = format!("--publish={PORT}:http");
    create_web(&node, Runtime::Process, "web", &[&publish]).await?;
    node.ok(&["service", "update", "web", "--route=shop.test", "--detach"]).await?;
    let advice = "need root or CAP_NET_BIND_SERVICE; start Warren as root";
    has_problem(&node, &["port 80/tcp for the routes of services", advice]).await?;
    responds(node.published(PORT)).await?;
    Ok(())
}

#[tokio::test]
async fn ten_thousand_idle_connections_lock_nobody_out() {
    if let Err(why) = warren_test::allow_files(IDLE as u64 + OTHER_FILES) {
        let name = "ten_thousand_idle_connections_lock_nobody_out";
        return warren_test::skip(name, &why);
    }
    idle().await.unwrap();
}

async fn idle() -> anyhow::Result<()> {
    let node = Node::start(Runtime::Process).await?;
    let port = format!("--publish={PORT}:http");
    create_web(&node, Runtime::Process, "web", &[&port]).await?;
    let address = node.published(PORT);
    responds(address).await?;
    let connections = stream::repeat_with(|| TcpStream::connect(address)).take(IDLE);
    let mut idle: Vec<TcpStream> = connections.buffer_unordered(100).try_collect().await?;
    let (status, text) = http::get(address, "/").await?;
    ensure!(status == 200, "{status}: {text}");
    // The idle connections still work.
    for at in [0, IDLE / 2, IDLE - 1] {
        let connection = idle.get_mut(at).context("a connection")?;
        connection.write_all(b"GET / HTTP/1.1\r\nHost: web\r\n\r\n").await?;
        let mut status = [0; 12];
        let read = timeout(SOON, connection.read_exact(&mut status)).await?;
        read.with_context(|| format!("connection {at} was closed"))?;
        ensure!(&status == b"HTTP/1.1 200", "connection {at}: {}", status.escape_ascii());
    }
    Ok(())
}
