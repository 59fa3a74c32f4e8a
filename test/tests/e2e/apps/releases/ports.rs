//! What a plain `ports:` entry does, and releases that can't work although their rollouts succeed.

use super::{COMPOSE, FAILED, ROLLED_BACK, Site};
use anyhow::ensure;
use std::net::{TcpListener, UdpSocket};
use warren_test::{http, testbed};

/// Replies to each datagram with its sender's address.
const UDP_ECHO: &str = "
  echo:
    image: node:v1
    command:
      - node
      - -e
      - s = dgram.createSocket('udp4', (_, peer) => s.send(peer.address, peer.port, peer.address)).bind(5000)
    ports: ['5000:5000/udp']
";

#[tokio::test]
async fn tasks_see_the_address_of_the_client() {
    let test = concat!(module_path!(), "::tasks_see_the_address_of_the_client");
    let run = async {
        let site = Site::new(UDP_ECHO).await?;
        site.deploy("v1", "", 0, "is live").await?;
        let node = site.fleet.node(0);

        let socket = UdpSocket::bind("0.0.0.0:0")?;
        socket.set_read_timeout(Some(crate::node::SOON))?;
        socket.connect(node.published(5000))?;
        let own = socket.local_addr()?.ip();
        ensure!(own != node.published(5000).ip(), "the client is on the node itself");

        let (_, peer) = http::get(node.published(8000), "/peer").await?;
        ensure!(peer == own.to_string(), "TCP from {own} came from {peer}");

        let mut reply = [0; 64];
        socket.send(b"?")?;
        let length = socket.recv(&mut reply)?;
        let peer = str::from_utf8(&reply[..length])?;
        ensure!(peer == own.to_string(), "UDP from {own} came from {peer}");
        Ok(())
    };
    testbed::or_skip(test, Box::pin(run).await);
}

#[tokio::test]
async fn taken_port_fails_the_release() {
    let test = concat!(module_path!(), "::taken_port_fails_the_release");
    let run = async {
        let site = Site::new("").await?;
        let take = |port: u16| -> anyhow::Result<_> {
            let _inside = site.fleet.bed().machine(0).namespace.enter()?;
            Ok(TcpListener::bind(("0.0.0.0", port))?)
        };

        let other_program = take(8000)?;
        for _ in 0..2 {
            site.deploy("v1", "", FAILED, "port 8000/tcp of service site-web is not open").await?;
        }
        drop(other_program);
        site.serves("200 v1").await?;

        let _other_program = take(8001)?;
        site.project.write("compose.yaml", &COMPOSE.replace("8000", "8001"))?;
        site.deploy("v1", "", ROLLED_BACK, "already uses it").await?;
        site.serves("200 v1").await
    };
    testbed::or_skip(test, Box::pin(run).await);
}

#[tokio::test]
async fn failed_command_fails_every_deploy() {
    let test = concat!(module_path!(), "::failed_command_fails_every_deploy");
    let run = async {
        let site = Site::new(
            "  seed: {image: 'node:v1', command: [node, -e, 'process.exit(3)'], restart: 'no'}\n",
        )
        .await?;
        for _ in 0..3 {
            site.deploy("v1", "", FAILED, "code 3").await?;
        }
        Ok(())
    };
    testbed::or_skip(test, Box::pin(run).await);
}

#[tokio::test]
async fn wrong_container_port_changes_nothing() {
    let test = concat!(module_path!(), "::wrong_container_port_changes_nothing");
    let run = async {
        let site = Site::new("").await?;
        site.deploy("v1", "", 0, "is live").await?;

        site.project.write("compose.yaml", &COMPOSE.replace("8000:80", "8000:8000"))?;
        site.deploy("v1", "", FAILED, "listening on port 80, but not on 8000").await?;
        site.serves("200 v1").await?;
        site.project.says(0, "warren deploy --analysis off", "is live").await
    };
    testbed::or_skip(test, Box::pin(run).await);
}

#[tokio::test]
async fn renamed_service_takes_over_the_port() {
    let test = concat!(module_path!(), "::renamed_service_takes_over_the_port");
    let run = async {
        let site = Site::new("").await?;
        site.deploy("v1", "", 0, "is live").await?;
        site.project.write("compose.yaml", &COMPOSE.replace("web:", "front:"))?;

        site.prepare("v2", "500")?;
        site.project.says(ROLLED_BACK, "warren deploy --prune", "returns 500").await?;
        site.serves("200 v1").await?;

        site.prepare("v3", "")?;
        site.project.says(0, "warren deploy --prune", "is live").await?;
        site.serves("200 v3").await
    };
    testbed::or_skip(test, Box::pin(run).await);
}
