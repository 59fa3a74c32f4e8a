//! The current state of this machine's network.

use ipnet::Ipv4Net;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{Ipv4Addr, SocketAddr};
use warren_core::objects::node::WireGuardKey;

/// A MAC address.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Mac(pub [u8; 6]);

impl Mac {
    /// The MAC address of the container at `address`. Docker derived it in the same way before
    /// version 28.
    #[must_use]
    pub const fn of_container(address: Ipv4Addr) -> Self {
        let [a, b, c, d] = address.octets();
        Self([0x02, 0x42, a, b, c, d])
    }
}

impl fmt::Display for Mac {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [a, b, c, d, e, g] = self.0;
        write!(f, "{a:02x}:{b:02x}:{c:02x}:{d:02x}:{e:02x}:{g:02x}")
    }
}

/// The interface that has the node's address.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Uplink {
    /// Its index in the kernel.
    pub index: u32,
    /// Its name.
    pub name: String,
    /// The subnet that it reaches without a router.
    pub link: Ipv4Net,
    /// Its MTU.
    pub mtu: u32,
}

/// The next hop of a route.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Hop {
    /// A machine on the link.
    Direct(Ipv4Addr),
    /// The VXLAN tunnel. The address identifies the remote endpoint.
    Tunnel(Ipv4Addr),
    /// The WireGuard device. It chooses the peer by the destination address.
    WireGuard,
    /// An `unreachable` route: the kernel rejects packets immediately.
    Nowhere,
    /// A `local` route: this machine owns every address in the subnet.
    Here,
}

/// A route, with the preferred source address for the machine's own packets.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Route {
    /// The next hop.
    pub hop: Hop,
    /// The node's own address in the pool, if an interface already has it. Without it, peers see a
    /// source address outside the pool.
    pub source: Option<Ipv4Addr>,
}

/// The VXLAN device, which is this machine's end of the tunnels to all peers.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Tunnel {
    /// The VXLAN network identifier. Packets with another one are ignored.
    pub number: u32,
    /// The UDP port.
    pub port: u16,
    /// The address that it sends from.
    pub local: Ipv4Addr,
    /// Its MAC address.
    pub mac: Mac,
    /// The MTU.
    pub mtu: u32,
    /// The index of the interface that it sends through.
    pub uplink: u32,
}

/// The WireGuard device, which is this machine's end of the encrypted connections to peers. It's
/// provided by the kernel or by a userspace implementation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct WireGuardDevice {
    /// This node's public key. The device holds the private key.
    pub key: WireGuardKey,
    /// The UDP port.
    pub port: u16,
    /// The MTU.
    pub mtu: u32,
}

/// A peer of the WireGuard device.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct WireGuardPeer {
    /// The peer's address and port, or `None` if the peer must connect first.
    pub endpoint: Option<SocketAddr>,
    /// The peer's allowed IPs: the subnets routed to it and accepted from it.
    pub subnets: BTreeSet<Ipv4Net>,
}

/// The state of Warren's firewall rules.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub enum Rules {
    /// Warren has no rules.
    #[default]
    Absent,
    /// The rules differ from the desired ones, or are shadowed by earlier rules.
    Wrong,
    /// The rules are as desired.
    Right,
}

/// The state that [`super::NodeNetwork::read`] returns. By default, that of a machine without any
/// network.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Actual {
    /// Every address of this machine, with its interface.
    pub addresses: BTreeMap<Ipv4Addr, Uplink>,
    /// The source address of the default route, if there is one.
    pub outbound: Option<Ipv4Addr>,
    /// The subnets of routes that are not Warren's, without the default route.
    pub foreign: BTreeSet<Ipv4Net>,
    /// Warren's routes.
    pub routes: BTreeMap<Ipv4Net, Route>,
    /// Warren's VXLAN device.
    pub tunnel: Option<Tunnel>,
    /// The tunnel's neighbor entries: the MAC address of each remote endpoint.
    pub neighbours: BTreeMap<Ipv4Addr, Mac>,
    /// The tunnel's FDB entries: the machine behind each MAC address.
    pub forwards: BTreeMap<Mac, Ipv4Addr>,
    /// Whether this machine supports a WireGuard device for Warren.
    pub has_wireguard: bool,
    /// Warren's WireGuard device.
    pub wireguard: Option<WireGuardDevice>,
    /// The peers of the WireGuard device.
    pub wireguard_peers: BTreeMap<WireGuardKey, WireGuardPeer>,
    /// Whether IP forwarding is enabled.
    pub forwarding: bool,
    /// The state of Warren's firewall rules.
    pub rules: Rules,
    /// The interface from which the rules drop packets with a source address in the pool.
    pub blocked: Option<String>,
}

impl Actual {
    /// The local address and interface behind a node's `advertised` address. If no interface has
    /// that, it belongs to a NAT gateway on the default route.
    #[must_use]
    pub fn uplink(&self, advertised: Ipv4Addr) -> Option<(&Ipv4Addr, &Uplink)> {
        let own = self.addresses.get_key_value(&advertised);
        own.or_else(|| self.addresses.get_key_value(&self.outbound?))
    }
}
