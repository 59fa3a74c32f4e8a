//! Containers and machines that try to get around the isolation of apps.

use super::{Container, DEPLOY, IMAGE, container, containers_connect, project};
use crate::apps::fleet_with;
use anyhow::{Context as _, ensure};
use nix::sys::socket::{setsockopt, sockopt};
use std::net::{Ipv4Addr, UdpSocket};
use std::time::Duration;
use warren_drivers::network::{Owner, TUNNEL_PORT};
use warren_test::fleet::Fleet;
use warren_test::http::Site;
use warren_test::testbed;

/// Whether `victim` gets the datagram that `send` sends to its port 4000.
fn arrives(victim: &Container, send: impl Fn() -> anyhow::Result<usize>) -> anyhow::Result<bool> {
    let socket = {
        let _inside = victim.network.enter()?;
        UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 4000))?
    };
    socket.set_read_timeout(Some(Duration::from_secs(2)))?;
    send()?;
    Ok(socket.recv(&mut [0; 64]).is_ok())
}

fn gateway(container: &Container) -> Ipv4Addr {
    Ipv4Addr::from_bits(container.address.to_bits() & !0xff | 1)
}

/// A VXLAN packet with an empty datagram from `source` to port 4000 of `target`.
fn tunnelled(fleet: &Fleet, source: Ipv4Addr, target: Ipv4Addr) -> anyhow::Result<Vec<u8>> {
    let run = fleet.node(0).run()?;
    let tag = run["cluster_id"].as_str().context("a cluster")?;
    let owner = Owner { tag: tag.to_owned(), pool: "10.210.0.0/16".parse()? };
    let vxlan = [8 << 24, owner.network_number() << 8].map(u32::to_be_bytes).concat();

    let mac = |address: Ipv4Addr| [&[0x0a, 0x57], &address.octets()[..3], &[0]].concat();
    let ethernet = [mac(target), mac(source), vec![8, 0]].concat();

    let mut ip = vec![0x45, 0, 0, 28, 0, 0, 0, 0, 64, 17, 0, 0];
    ip.extend([source.octets(), target.octets()].concat());
    let sum: u32 = ip.chunks(2).map(|word| u32::from(word[0]) << 8 | u32::from(word[1])).sum();
    ip[10..12].copy_from_slice(&(!u16::try_from(sum % 0xffff)?).to_be_bytes());

    let udp = [4000, 4000, 8, 0].map(u16::to_be_bytes).concat();
    Ok([vxlan, ethernet, ip, udp].concat())
}

#[tokio::test]
async fn addresses_cannot_be_forged() {
    let test = concat!(module_path!(), "::addresses_cannot_be_forged");
    testbed::or_skip(test, Box::pin(forge()).await);
}

async fn forge() -> anyhow::Result<()> {
    let fleet = fleet_with(2, &[IMAGE]).await?;
    project(&fleet)?.expect(0, DEPLOY).await?;
    containers_connect(&fleet).await?;
    let attacker = container(&fleet, "shop-web", 0).await?;
    let victim = container(&fleet, "shop-web", 1).await?;
    let own_node = &fleet.bed().machine(0).namespace;
    let other_node = fleet.bed().machine(1).address;

    // Only a node can send into the tunnel.
    let packet = tunnelled(&fleet, gateway(&attacker), victim.address)?;
    let inject = || Ok(UdpSocket::bind("0.0.0.0:0")?.send_to(&packet, (other_node, TUNNEL_PORT))?);
    ensure!(!arrives(&victim, inject)?, "from another machine");
    for (network, may) in [(&**own_node, true), (&attacker.network, false)] {
        let _inside = network.enter()?;
        ensure!(arrives(&victim, inject)? == may, "from {}", network.name());
    }

    // With segmentation offload, the packet can hide behind a harmless one.
    for (network, node, may) in [
        (&**own_node, other_node, true),
        (&attacker.network, other_node, false),
        (&attacker.network, gateway(&victim), false),
    ] {
        let _inside = network.enter()?;
        let socket = UdpSocket::bind("0.0.0.0:0")?;
        setsockopt(&socket, sockopt::UdpGsoSegment, &i32::try_from(packet.len())?)?;
        let both = [vec![0; packet.len()], packet.clone()].concat();
        let inject = || Ok(socket.send_to(&both, (node, TUNNEL_PORT))?);
        ensure!(arrives(&victim, inject)? == may, "as a second segment to {node}");
    }

    // Nor can another machine go around it.
    let forged = gateway(&attacker);
    let commands =
        format!("address add {forged} dev lo\nroute add {} via {other_node}", victim.address);
    testbed::run("ip", &["-batch", "-"], &commands)?;
    let send = || Ok(UdpSocket::bind((forged, 0))?.send_to(b"x", (victim.address, 4000))?);
    ensure!(!arrives(&victim, send)?, "beside the tunnel");

    // A container's ARP replies for another address get nowhere.
    let taken = Ipv4Addr::from_bits(attacker.address.to_bits() + 100);
    attacker.network.ip(&["address", "add", &taken.to_string(), "dev", "eth0"])?;
    let impostor = Container { address: taken, ..attacker };
    let _inside = own_node.enter()?;
    let send = || Ok(UdpSocket::bind("0.0.0.0:0")?.send_to(b"x", (taken, 4000))?);
    ensure!(!arrives(&impostor, send)?, "by ARP");
    Ok(())
}

#[tokio::test]
async fn broadcasts_do_not_reach_other_apps() {
    let test = concat!(module_path!(), "::broadcasts_do_not_reach_other_apps");
    testbed::or_skip(test, Box::pin(broadcast()).await);
}

async fn broadcast() -> anyhow::Result<()> {
    let fleet = fleet_with(1, &[IMAGE]).await?;
    let project = project(&fleet)?;
    let other = "warren service create other --image musl:v1 --init -- sleep 600";
    tokio::try_join!(project.expect(0, DEPLOY), project.expect(0, other))?;
    let shop = container(&fleet, "shop-web", 0).await?;
    let other = container(&fleet, "other", 0).await?;

    for (sender, victim) in [(&shop, &other), (&other, &shop)] {
        let _inside = sender.network.enter()?;
        let socket = UdpSocket::bind("0.0.0.0:0")?;
        socket.set_broadcast(true)?;

        let subnet = Ipv4Addr::from_bits(sender.address.to_bits() | 0xff);
        for address in [Ipv4Addr::new(224, 0, 0, 1), Ipv4Addr::BROADCAST, subnet] {
            let send = || Ok(socket.send_to(b"x", (address, 4000))?);
            ensure!(!arrives(victim, send)?, "from {} to {address}", sender.address);
        }
    }
    Ok(())
}

const INTERNAL: &str = "
services:
  web:
    networks: [default, back]
    x-warren: {routes: [{host: staff.test, to: 80, allow: [10.0.0.0/8, 198.18.0.0/24]}]}
  db: {image: musl:v1, init: true, command: sleep 3600, networks: [back]}
networks: {back: {internal: true}}
";

#[tokio::test]
async fn containers_get_no_privileges_from_their_nodes() {
    let test = concat!(module_path!(), "::containers_get_no_privileges_from_their_nodes");
    testbed::or_skip(test, Box::pin(reach_nodes()).await);
}

async fn reach_nodes() -> anyhow::Result<()> {
    let fleet = fleet_with(2, &[IMAGE]).await?;
    let project = project(&fleet)?;
    project.write("compose.override.yaml", INTERNAL)?;
    project.expect(0, DEPLOY).await?;
    project.says(0, "warren service exec shop-db -- timeout 20 fetch web 80", "open for").await?;

    for machine in fleet.bed().machines() {
        let fetch = format!("fetch {} 8000", machine.address);
        project
            .says(0, &format!("warren service exec shop-web -- timeout 20 {fetch}"), "open for")
            .await?;
        project.expect(143, &format!("warren service exec shop-db -- timeout 2 {fetch}")).await?;

        let staff = Site::http((machine.address, 80).into(), "staff.test");
        ensure!(staff.get("/").await?.0 == 200);
        let _inside = container(&fleet, "shop-web", 0).await?.network.enter()?;
        ensure!(staff.get("/").await?.0 == 403, "a container passes `allow` on {}", machine.name);
    }
    Ok(())
}
