//! Network changes, and the problems that can prevent them.

use super::desired::Backend;
use super::error::NetworkError;
use super::state::{Hop, Mac, Route, Tunnel, WireGuardDevice, WireGuardPeer};
use ipnet::Ipv4Net;
use std::fmt;
use std::net::Ipv4Addr;
use warren_core::id::NodeId;
use warren_core::objects::node::WireGuardKey;

/// One change to the kernel's network configuration.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Change {
    /// Enable IP forwarding.
    AllowForwarding,
    /// Write Warren's firewall rules, replacing its existing ones. If an interface is given, they
    /// drop packets arriving on it with a source address in the pool.
    WriteRules(Option<String>),
    /// Delete Warren's firewall rules.
    RemoveRules,
    /// Create the VXLAN device, which is this machine's end of the tunnels.
    MakeTunnel(Tunnel),
    /// Delete the VXLAN device, along with its neighbor and FDB entries.
    RemoveTunnel,
    /// Set the neighbor (ARP) entry for a remote tunnel endpoint.
    SetNeighbour(Ipv4Addr, Mac),
    /// Delete the neighbor entry for a remote tunnel endpoint.
    RemoveNeighbour(Ipv4Addr),
    /// Set the FDB entry that maps a MAC address to its machine.
    SetForward(Mac, Ipv4Addr),
    /// Delete the FDB entry for a MAC address.
    RemoveForward(Mac),
    /// Create the WireGuard device and set its key.
    MakeWireGuard(WireGuardDevice),
    /// Delete the WireGuard device, with its key and all peers.
    RemoveWireGuard,
    /// Set a WireGuard peer's endpoint and allowed IPs.
    SetWireGuardPeer(WireGuardKey, Box<WireGuardPeer>),
    /// Delete a WireGuard peer.
    RemoveWireGuardPeer(WireGuardKey),
    /// Set the route to a subnet.
    SetRoute(Ipv4Net, Route),
    /// Delete the route to a subnet.
    RemoveRoute(Ipv4Net),
}

/// What is missing for an encrypted connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MissingFeature {
    /// The peer has announced no key.
    There,
    /// This node has no key, and uses this backend.
    Here(Backend),
}

/// A problem that keeps containers from reaching each other. Every call to
/// [`reconcile`](super::reconcile) checks again.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Problem {
    /// No interface has this node's advertised address, and there's no default route to a NAT
    /// gateway.
    AddressNotHere(Ipv4Addr),
    /// A peer is not on this node's link, and the backend cannot reach it otherwise.
    NotOnLink {
        /// The node.
        node: NodeId,
        /// The address of its machine.
        address: Ipv4Addr,
        /// The subnet of the link.
        link: Ipv4Net,
    },
    /// This machine already has a route to another network that overlaps a peer's subnet.
    Taken {
        /// The peer.
        node: NodeId,
        /// Its subnet.
        subnet: Ipv4Net,
        /// The other network.
        by: Ipv4Net,
    },
    /// This machine already has a route to another network that overlaps the virtual addresses.
    VirtualTaken {
        /// The virtual addresses.
        pool: Ipv4Net,
        /// The other network.
        by: Ipv4Net,
    },
    /// A peer's subnet is not in the pool, or belongs to another node.
    BadSubnet {
        /// The node.
        node: NodeId,
        /// Its subnet.
        subnet: Ipv4Net,
    },
    /// The backend requires encryption, but this machine has no WireGuard.
    NoWireGuard {
        /// The name that a WireGuard device must have.
        device: String,
    },
    /// The backend requires encryption, but the other nodes do not know this node's key yet.
    KeyNotAnnounced,
    /// A peer's containers may only be reached with encryption, but one of the two nodes does not
    /// support it.
    NotEncrypted {
        /// The node.
        node: NodeId,
        /// What is missing.
        missing: MissingFeature,
    },
    /// A peer has the same key as another node, so packets couldn't be encrypted for just one of
    /// them.
    SameKey {
        /// The node.
        node: NodeId,
    },
    /// A change failed.
    Failed {
        /// The change.
        change: Change,
        /// The error.
        error: NetworkError,
    },
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::AddressNotHere(address) => write!(
                f,
                "no interface has {address}, the address of this node: its containers cannot reach those of other nodes"
            ),
            Self::NotOnLink { node, address, link } => write!(
                f,
                "node {node} ({address}) is not on this node's link ({link}), so host-gw cannot reach its containers: \
                 choose auto or vxlan"
            ),
            Self::Taken { node, subnet, by } => write!(
                f,
                "the containers of node {node} have {subnet}, but this machine already has a route to {by}: remove \
                 that route, or create the cluster with another pool"
            ),
            Self::VirtualTaken { pool, by } => write!(
                f,
                "the virtual addresses of services are in {pool}, but this machine already has a route to {by}: until \
                 you remove it, the names of these services resolve to their tasks here"
            ),
            Self::BadSubnet { node, subnet } => {
                write!(
                    f,
                    "node {node} has {subnet}, which is not in the pool or belongs to another node"
                )
            }
            Self::NoWireGuard { device } => write!(
                f,
                "this machine has no WireGuard, which its network backend needs: load the kernel module wireguard, run \
                 a WireGuard program with the device {device}, or choose auto"
            ),
            Self::KeyNotAnnounced => write!(
                f,
                "other nodes do not know this node's WireGuard key yet: they learn it as soon as this node reaches \
                 a manager"
            ),
            Self::NotEncrypted { node, missing: MissingFeature::There } => write!(
                f,
                "node {node} does not encrypt, but the network backend of this node needs it: give that node WireGuard \
                 and the network backend wireguard or auto"
            ),
            Self::NotEncrypted { node, missing: MissingFeature::Here(backend) } => write!(
                f,
                "node {node} needs encryption, but this node does not encrypt: give this node WireGuard, and the \
                 network backend wireguard or auto instead of {backend}"
            ),
            Self::SameKey { node } => write!(
                f,
                "node {node} has the same WireGuard key as another node, maybe from a copied data directory: delete \
                 pki/wireguard.key there and restart it"
            ),
            Self::Failed { change, error } => write!(f, "{}: {error}", change.describe()),
        }
    }
}

impl Change {
    /// Whether the change requires the device that `earlier` creates.
    pub(super) const fn depends_on(&self, earlier: &Self) -> bool {
        match self {
            Self::SetNeighbour(..)
            | Self::RemoveNeighbour(_)
            | Self::SetForward(..)
            | Self::RemoveForward(_)
            | Self::SetRoute(_, Route { hop: Hop::Tunnel(_), .. }) => {
                matches!(earlier, Self::MakeTunnel(_))
            }
            Self::SetWireGuardPeer(..)
            | Self::RemoveWireGuardPeer(_)
            | Self::SetRoute(_, Route { hop: Hop::WireGuard, .. }) => {
                matches!(earlier, Self::MakeWireGuard(_))
            }
            Self::AllowForwarding
            | Self::WriteRules(_)
            | Self::RemoveRules
            | Self::MakeTunnel(_)
            | Self::RemoveTunnel
            | Self::MakeWireGuard(_)
            | Self::RemoveWireGuard
            | Self::SetRoute(..)
            | Self::RemoveRoute(_) => false,
        }
    }

    /// A human-readable description of the change.
    #[must_use]
    pub fn describe(&self) -> String {
        match self {
            Self::AllowForwarding => "enabling IP forwarding".into(),
            Self::WriteRules(_) => "writing the firewall rules of the pool".into(),
            Self::RemoveRules => "removing the firewall rules of the pool".into(),
            Self::MakeTunnel(_) => "creating the tunnel device".into(),
            Self::RemoveTunnel => "removing the tunnel device".into(),
            Self::SetNeighbour(address, _) | Self::RemoveNeighbour(address) => {
                format!("the tunnel's neighbour {address}")
            }
            Self::SetForward(mac, _) | Self::RemoveForward(mac) => {
                format!("the tunnel's entry for {mac}")
            }
            Self::MakeWireGuard(_) => "creating the WireGuard device".into(),
            Self::RemoveWireGuard => "removing the WireGuard device".into(),
            Self::SetWireGuardPeer(_, peer) => {
                let subnets: Vec<String> = peer.subnets.iter().map(ToString::to_string).collect();
                format!("the encrypted connection to {}", subnets.join(", "))
            }
            Self::RemoveWireGuardPeer(_) => "removing an encrypted connection".into(),
            Self::SetRoute(subnet, _) | Self::RemoveRoute(subnet) => {
                format!("the route to {subnet}")
            }
        }
    }
}
