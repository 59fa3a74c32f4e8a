//! The desired state of this machine's network.

use super::state::Mac;
use ipnet::Ipv4Net;
use std::fmt;
use std::net::Ipv4Addr;
use std::str::FromStr;
use warren_core::id::NodeId;
use warren_core::objects::node::{Encryption, WireGuard, WireGuardKey};

/// The UDP port for VXLAN. It's next to the node's ports 7400 and 7401, and nothing else uses it.
pub const TUNNEL_PORT: u16 = 7402;

/// The bytes that a tunnel adds to a packet: outer IP 20, UDP 8, VXLAN 8, inner Ethernet 14.
pub const TUNNEL_OVERHEAD: u32 = 50;

/// The bytes that encryption adds to a packet: outer IP 20, UDP 8, WireGuard 32. Like other
/// WireGuard tools, Warren reserves 20 more (an MTU of 1420 for 1500), so that the same MTU also
/// works over IPv6.
pub const WIREGUARD_OVERHEAD: u32 = 80;

/// How containers on different nodes reach each other.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub enum Backend {
    /// A tunnel to every peer, because clouds drop packets with container addresses even within a
    /// subnet. It's WireGuard if either address is public and both ends support it, and VXLAN if
    /// not.
    #[default]
    Auto,
    /// Plain routes. They are as fast as the link, but only work between nodes on the same link.
    HostGw,
    /// A VXLAN tunnel to every peer. It works over every network that carries UDP, and is not
    /// encrypted.
    Vxlan,
    /// WireGuard to every peer. Peers that do not support it are not reached.
    WireGuard,
    /// No connectivity. Containers only reach those on their own node, unless something else routes
    /// the pool.
    None,
}

impl Backend {
    /// Whether a node with this backend uses WireGuard, if its machine supports it.
    #[must_use]
    pub const fn may_encrypt(self) -> bool {
        match self {
            Self::Auto | Self::WireGuard => true,
            Self::HostGw | Self::Vxlan | Self::None => false,
        }
    }

    /// The name in the configuration.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Auto => "auto",
            Self::HostGw => "host-gw",
            Self::Vxlan => "vxlan",
            Self::WireGuard => "wireguard",
            Self::None => "none",
        }
    }
}

impl fmt::Display for Backend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for Backend {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let all = [Self::Auto, Self::HostGw, Self::Vxlan, Self::WireGuard, Self::None];
        all.into_iter().find(|backend| backend.name() == text).ok_or_else(|| {
            format!(
                "no network backend is called {text}: choose auto, host-gw, vxlan, wireguard or none"
            )
        })
    }
}

/// The owner of routes, devices and firewall rules: one cluster on one node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Owner {
    /// Eight characters of the cluster's ID. The names of all devices and chains contain them.
    pub tag: String,
    /// The addresses of all tasks of the cluster.
    pub pool: Ipv4Net,
}

impl Owner {
    /// The name of the VXLAN device. Device names are limited to 15 characters.
    #[must_use]
    pub fn tunnel(&self) -> String {
        format!("wrn-{:.8}", self.tag)
    }

    /// The name of the WireGuard device, with the same limit.
    #[must_use]
    pub fn wireguard(&self) -> String {
        format!("wrg-{:.8}", self.tag)
    }

    /// The name of Warren's chain in a firewall table. Chain names are limited to 28 characters.
    #[must_use]
    pub fn chain(&self, hook: &str) -> String {
        format!("WARREN-{:.8}-{hook}", self.tag)
    }

    /// The VXLAN network identifier (VNI), 24 bits. It differs between clusters.
    #[must_use]
    pub fn network_number(&self) -> u32 {
        // FNV-1a. Any evenly distributed hash would do, but it must be the same on all nodes and
        // never change.
        let hash = self
            .tag
            .bytes()
            .fold(0x811c_9dc5_u32, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193));
        // Tools treat 0 as no identifier.
        ((hash ^ (hash >> 24)) & 0x00ff_ffff).max(1)
    }
}

/// Another node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Peer {
    /// The node.
    pub node: NodeId,
    /// The address of its machine.
    pub address: Ipv4Addr,
    /// The subnet of its containers.
    pub subnet: Ipv4Net,
    /// What the node has announced about encryption.
    pub encryption: Encryption,
}

impl Peer {
    /// The node's WireGuard key, if it supports WireGuard.
    pub(super) fn key(&self) -> Option<WireGuardKey> {
        self.encryption.wireguard.map(|there| there.key)
    }
}

/// The desired state of this machine's network.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DesiredNetwork {
    /// The owner.
    pub owner: Owner,
    /// How the nodes are connected.
    pub backend: Backend,
    /// This machine's advertised address. Behind NAT, none of its interfaces has it.
    pub address: Ipv4Addr,
    /// The subnet of this node's containers.
    pub subnet: Ipv4Net,
    /// This node's WireGuard key and port. `None` until the other nodes know them, since they
    /// couldn't reply before then.
    pub wireguard: Option<WireGuard>,
    /// All other nodes that have a subnet. If two have the same subnet, the first wins.
    pub peers: Vec<Peer>,
    /// The virtual addresses of services, which this machine serves itself. Absent if it should
    /// not.
    pub virtual_pool: Option<Ipv4Net>,
}

/// The MAC address of a node's VXLAN device. It's derived from the subnet, so nodes don't need to
/// announce it.
pub(super) fn mac_of(subnet: Ipv4Net) -> Mac {
    let [a, b, c, d] = subnet.network().octets();
    // The second lowest bit of the first byte marks a locally administered address.
    Mac([0x0a, 0x57, a, b, c, d])
}
