//! A service's short name is a virtual address on which every port works, declared or not.

use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpSocket, TcpStream, UdpSocket};
use tokio::time::timeout;
use warren_test::cluster::{Node, PORT};
use warren_test::fleet::Fleet;
use warren_test::{http, testbed, wait};

use super::fleet_with;
use crate::node::{SOON, tasks};

// req: B7
#[tokio::test]
async fn undeclared_ports_follow_the_traffic_split() {
    let test = concat!(module_path!(), "::undeclared_ports_follow_the_traffic_split");
    testbed::or_skip(test, Box::pin(split()).await);
}

async fn split() -> anyhow::Result<()> {
    let fleet = fleet_with(2, &[]).await?;
    let (node, image) = (fleet.node(0), fleet.image().await?);
    node.ok(&["service", "create", "web", "--image", &image, "--replicas=2", "--min-ready=0s"])
        .await?;
    let web = SocketAddr::new(virtual_address(node, "web").await?, PORT);
    let _inside = fleet.bed().machine(1).namespace.enter()?;
    let update = ["service", "update", "web", "--env=VERSION=v2", "--detach"];

    node.ok(&[&update[..], &["--strategy=canary", "--canary-steps=10,100", "--canary-window=10m"]]
        .concat())
        .await?;
    reaches(node, "holding", ["active", "canary"]).await?;
    // 10% of 1,000 has a standard deviation of 9.5, so this range misses once in several million
    // runs.
    let counts = answered_by_v2(web, 1000).await?;
    ensure!(counts.iter().all(|count| (55..=155).contains(count)), "TCP and UDP: {counts:?}");
    node.ok(&["service", "rollback", "web"]).await?;
    v2_answers(0, web).await.context("after the rollback")?;

    node.ok(
        &[&update[..], &["--strategy=blue-green", "--approve-switch", "--monitor=10m"]].concat()
    )
    .await?;
    reaches(node, "gating", ["active", "standby"]).await?;
    v2_answers(0, web).await.context("before the switch")?;
    let flow = UdpSocket::bind("0.0.0.0:0").await?;
    ensure!(!udp_reaches_v2(&flow, web).await?, "before the switch");
    node.ok(&["rollout", "approve", "web"]).await?;
    reaches(node, "monitoring", ["standby", "active"]).await?;
    wait::until("a running UDP flow to move", SOON, async || {
        ensure!(udp_reaches_v2(&flow, web).await?, "v1 still responds");
        Ok(())
    })
    .await?;
    v2_answers(100, web).await.context("after the switch")
}

/// Checks that `percent` (0 or 100) of the traffic reaches v2.
async fn v2_answers(percent: u32, web: SocketAddr) -> anyhow::Result<()> {
    let [tcp, _] = answered_by_v2(web, 100).await?;
    ensure!(tcp == percent, "{tcp} of 100 TCP connections reached v2");
    // A UDP socket may reuse the port of an older flow, and those are moved just after the rules
    // change.
    wait::until("UDP flows to move", SOON, async || {
        let counts = answered_by_v2(web, 100).await?;
        ensure!(counts == [percent; 2], "TCP and UDP: {counts:?}");
        Ok(())
    })
    .await
}

async fn virtual_address(node: &Node, service: &str) -> anyhow::Result<IpAddr> {
    let seen = node.json(&["service", "inspect", service]).await?;
    Ok(seen["service"]["virtual_address"].as_str().context("a virtual address")?.parse()?)
}

/// Waits for a phase of the rollout, and checks the state labels of the old and the new version.
async fn reaches(node: &Node, phase: &str, states: [&str; 2]) -> anyhow::Result<()> {
    wait::until(phase, SOON, async || {
        let seen = node.json(&["service", "inspect", "web"]).await?;
        ensure!(seen["service"]["rollout"]["phase"] == phase, "{seen}");
        Ok(())
    })
    .await?;
    let history = node.json(&["service", "history", "web"]).await?;
    let versions = &history["versions"];
    let state = |index: usize| &versions[index]["deployment_labels"]["warren.deployment.state"];
    ensure!([state(1), state(0)] == states, "{versions:#}");
    Ok(())
}

/// How many of `count` new TCP connections and UDP flows reach v2. All must be answered.
async fn answered_by_v2(web: SocketAddr, count: u32) -> anyhow::Result<[u32; 2]> {
    let (mut tcp, mut udp) = (0, 0);
    // Holding the sockets keeps their ports from being reused, and with them their conntrack
    // entries.
    let mut sockets = Vec::new();
    for _ in 0..count {
        tcp += u32::from(http::get(web, "/").await?.1.contains(r#""v2""#));
        let socket = UdpSocket::bind("0.0.0.0:0").await?;
        udp += u32::from(udp_reaches_v2(&socket, web).await?);
        sockets.push(socket);
        sockets.drain(..sockets.len().saturating_sub(500));
    }
    Ok([tcp, udp])
}

async fn udp_reaches_v2(socket: &UdpSocket, web: SocketAddr) -> anyhow::Result<bool> {
    let mut reply = [0; 512];
    socket.send_to(b"?", web).await?;
    let (length, from) = timeout(SOON, socket.recv_from(&mut reply)).await??;
    ensure!(from == web, "the reply came from {from}");
    Ok(String::from_utf8_lossy(&reply[..length]).contains(r#""v2""#))
}

#[tokio::test]
async fn database_connections_outlive_warren_and_are_private() {
    let test = concat!(module_path!(), "::database_connections_outlive_warren_and_are_private");
    testbed::or_skip(test, Box::pin(database()).await);
}

async fn database() -> anyhow::Result<()> {
    let mut fleet = fleet_with(1, &["redis:v1"]).await?;
    let create =
        ["service", "create", "db", "--image=redis:v1", "--min-ready=0s", "--port=redis=6379"];
    fleet.node(0).ok(&[&create[..], &["--mount=type=tmpfs,target=/data"]].concat()).await?;
    let db = SocketAddr::new(virtual_address(fleet.node(0), "db").await?, 6379);
    let task =
        tasks(fleet.node(0), "db").await?[0]["address"].as_str().context("an address")?.parse()?;
    let task = SocketAddr::new(task, 6379);
    neighbours_stay_out(&fleet, task).await?;

    let connect = async |fleet: &Fleet, to| {
        let _inside = fleet.bed().machine(0).namespace.enter()?;
        anyhow::Ok(BufReader::new(TcpStream::connect(to).await?))
    };
    let (mut session, mut direct) = (connect(&fleet, db).await?, connect(&fleet, task).await?);
    let id = ask(&mut session, "CLIENT ID").await?;
    let (through, without) = (round_trip(&mut session).await?, round_trip(&mut direct).await?);
    warren_test::say(&format!(
        "Redis round trip: {through:?} through the virtual address, {without:?} without"
    ));

    fleet.node_mut(0).lose()?;
    ensure!(ask(&mut session, "CLIENT ID").await? == id, "while Warren is down");
    ensure!(ask(&mut connect(&fleet, db).await?, "PING").await? == "+PONG", "a new connection");
    fleet.resume(&[0]).await?;
    fleet.node(0).ok(&["service", "scale", "db=1"]).await?;
    ensure!(ask(&mut session, "CLIENT ID").await? == id, "after the restart");
    Ok(())
}

/// The hub is on the same link as the node, whose firewall forwards everything.
async fn neighbours_stay_out(fleet: &Fleet, task: SocketAddr) -> anyhow::Result<()> {
    let machine = fleet.bed().machine(0);
    machine.namespace.run("iptables", &["--policy", "FORWARD", "ACCEPT"], "")?;
    testbed::run(
        "ip",
        &["route", "add", &task.ip().to_string(), "via", &machine.address.to_string()],
        "",
    )?;
    let connected = timeout(Duration::from_secs(1), TcpStream::connect(task)).await;
    ensure!(connected.is_err(), "{connected:?}");
    testbed::run("ip", &["address", "add", "10.210.200.9/32", "dev", "lo"], "")?;
    let forged = TcpSocket::new_v4()?;
    forged.bind("10.210.200.9:0".parse()?)?;
    let connected = timeout(Duration::from_secs(1), forged.connect(task)).await;
    ensure!(connected.is_err(), "with an address of the pool: {connected:?}");
    Ok(())
}

async fn ask(session: &mut BufReader<TcpStream>, command: &str) -> anyhow::Result<String> {
    session.write_all(format!("{command}\r\n").as_bytes()).await?;
    let mut reply = String::new();
    timeout(SOON, session.read_line(&mut reply)).await??;
    ensure!(reply.starts_with(['+', ':']), "{command}: {reply:?}");
    Ok(reply.trim_end().to_owned())
}

/// The median of 1,001.
async fn round_trip(session: &mut BufReader<TcpStream>) -> anyhow::Result<Duration> {
    let mut times = Vec::new();
    for _ in 0..1001 {
        let start = Instant::now();
        ask(session, "PING").await?;
        times.push(start.elapsed());
    }
    times.sort();
    Ok(times[500])
}
