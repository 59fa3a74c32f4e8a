//! HAProxy finds a service's tasks by its SRV name.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::ensure;
use warren_test::cluster::{Node, Runtime};
use warren_test::program::Program;
use warren_test::{http, pool, wait};

use crate::node::{SOON, create_web};

/// More tasks than an answer has addresses.
const TASKS: usize = 12;
/// How long HAProxy is watched. It asks every 200ms.
const WATCHED: Duration = Duration::from_secs(5);

#[tokio::test]
async fn haproxy_keeps_every_task_of_an_srv_name() {
    balance().await.unwrap();
}

async fn balance() -> anyhow::Result<()> {
    let node = Node::start(Runtime::Process).await?;
    create_web(&node, Runtime::Process, "web", &[&format!("--replicas={TASKS}")]).await?;

    let front = pool::lasting();
    let config = format!(
        "resolvers warren
           nameserver node {}
           timeout resolve 200ms
         listen web
           mode http
           bind {front}
           timeout connect 10s
           timeout client 10s
           timeout server 10s
           server-template task 20 _http._tcp.web.warren resolvers warren init-addr none resolve-prefer ipv4
        \n",
        node.dns_address()?
    );
    let path = node.scratch("haproxy.cfg");
    std::fs::write(&path, config)?;
    let log = node.scratch("haproxy.log");
    let _haproxy = Program::start(Command::new("haproxy").arg("-db").arg("-f").arg(&path), &log)?;

    wait::until("HAProxy uses every task", SOON, async || reaches_all(front).await).await?;
    let started = Instant::now();
    while started.elapsed() < WATCHED {
        reaches_all(front).await?;
    }

    let log = std::fs::read_to_string(log)?;
    ensure!(!log.contains("is going DOWN"), "{log}");
    Ok(())
}

/// Each task's response names it, and HAProxy takes them in turns.
async fn reaches_all(front: SocketAddr) -> anyhow::Result<()> {
    let mut responses = BTreeSet::new();
    for _ in 0..2 * TASKS {
        let (status, body) = http::get(front, "/").await?;
        ensure!(status == 200, "{status}: {body}");
        responses.insert(body);
    }
    ensure!(responses.len() == TASKS, "{} tasks responded", responses.len());
    Ok(())
}
