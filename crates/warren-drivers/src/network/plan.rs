//! Computes the changes that bring the machine's network to its desired state.

use super::change::{Change, MissingFeature, Problem};
use super::desired::{
    Backend, DesiredNetwork, Peer, TUNNEL_OVERHEAD, TUNNEL_PORT, WIREGUARD_OVERHEAD, mac_of,
};
use super::pool::check_pool;
use super::state::{
    Actual, Hop, Mac, Route, Rules, Tunnel, Uplink, WireGuardDevice, WireGuardPeer,
};
use ipnet::Ipv4Net;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};
use warren_core::objects::node::WireGuardKey;

/// The necessary changes, and the problems.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Plan {
    /// The changes, in the order in which they must be applied.
    pub changes: Vec<Change>,
    /// The problems that changes cannot solve.
    pub problems: Vec<Problem>,
}

/// The desired state of everything that belongs to the owner.
#[derive(Default)]
struct Target {
    has_rules: bool,
    has_peers: bool,
    /// The interface from which packets with a source address in the pool are dropped.
    blocked: Option<String>,
    tunnel: Option<Tunnel>,
    neighbours: BTreeMap<Ipv4Addr, Mac>,
    forwards: BTreeMap<Mac, Ipv4Addr>,
    wireguard: Option<WireGuardDevice>,
    wireguard_peers: BTreeMap<WireGuardKey, WireGuardPeer>,
    routes: BTreeMap<Ipv4Net, Route>,
}

/// Computes the changes from the `actual` to the `desired` state. Without a desired state, the
/// changes delete everything that is Warren's. After all changes are applied, the next plan is
/// empty.
#[must_use]
pub fn plan(desired: Option<&DesiredNetwork>, actual: &Actual) -> Plan {
    let mut problems = Vec::new();
    let target = desired.map(|desired| target(desired, actual, &mut problems)).unwrap_or_default();
    Plan { changes: changes(&target, actual), problems }
}

fn target(desired: &DesiredNetwork, actual: &Actual, problems: &mut Vec<Problem>) -> Target {
    let mut target = Target { has_rules: true, ..Target::default() };
    if let Some(pool) = desired.virtual_pool {
        match overlap(pool, desired, actual) {
            Some(by) => problems.push(Problem::VirtualTaken { pool, by }),
            None => {
                target.routes.insert(pool, Route { hop: Hop::Here, source: None });
            }
        }
    }

    // A single node needs no other changes to its machine.
    if desired.backend == Backend::None || desired.peers.is_empty() {
        return target;
    }
    target.has_peers = true;
    let Some((local_address, uplink)) = actual.uplink(desired.address) else {
        problems.push(Problem::AddressNotHere(desired.address));
        return target;
    };

    // If the backend requires encryption, drop packets from pool addresses that arrive on the link,
    // where any machine can spoof them.
    target.blocked = (desired.backend == Backend::WireGuard).then(|| uplink.name.clone());

    // Packets to unassigned pool addresses must not leak out through the default route, where
    // others could read them.
    let nowhere = Route { hop: Hop::Nowhere, source: None };
    target.routes.insert(desired.owner.pool.trunc(), nowhere);
    if let Some(problem) = without_wireguard(desired, actual) {
        problems.push(problem);
        return target;
    }

    let bridge_address = own_address(desired.subnet);
    let source = actual.addresses.contains_key(&bridge_address).then_some(bridge_address);
    let mut seen_subnets = BTreeSet::from([desired.subnet]);
    let mut seen_keys: BTreeSet<_> =
        desired.wireguard.iter().map(|wireguard| wireguard.key).collect();
    for peer in &desired.peers {
        let subnet = peer.subnet;
        let in_pool = desired.owner.pool.contains(&subnet) && desired.owner.pool.trunc() != subnet;
        if !in_pool || !seen_subnets.insert(subnet) {
            problems.push(Problem::BadSubnet { node: peer.node, subnet });
            continue;
        }
        if let Some(by) = conflicting_route(subnet, actual) {
            problems.push(Problem::Taken { node: peer.node, subnet, by });
            continue;
        }

        let hop = match hop(desired, peer, uplink) {
            Ok(hop) => hop,
            Err(problem) => {
                problems.push(problem);
                continue;
            }
        };
        if hop == Hop::WireGuard {
            let is_new_key = match peer.key() {
                Some(key) => seen_keys.insert(key),
                None => false,
            };
            if !is_new_key {
                problems.push(Problem::SameKey { node: peer.node });
                continue;
            }
        }
        target.add_peer(desired, *local_address, uplink, peer, Route { hop, source });
    }
    target
}

impl Target {
    /// Adds the route to a peer, with the device and the entries that its next hop needs.
    fn add_peer(
        &mut self,
        desired: &DesiredNetwork,
        local: Ipv4Addr,
        uplink: &Uplink,
        peer: &Peer,
        route: Route,
    ) {
        self.routes.insert(peer.subnet, route);
        match (route.hop, desired.wireguard, peer.encryption.wireguard) {
            (Hop::Tunnel(endpoint), ..) => {
                let mac = mac_of(peer.subnet);
                self.neighbours.insert(endpoint, mac);
                self.forwards.insert(mac, peer.address);
                self.tunnel.get_or_insert_with(|| Tunnel {
                    number: desired.owner.network_number(),
                    port: TUNNEL_PORT,
                    local,
                    mac: mac_of(desired.subnet),
                    mtu: uplink.mtu.saturating_sub(TUNNEL_OVERHEAD),
                    uplink: uplink.index,
                });
            }
            (Hop::WireGuard, Some(own), Some(remote)) => {
                let endpoint = Some(SocketAddr::from((peer.address, remote.port)));
                let subnets = BTreeSet::from([peer.subnet]);
                self.wireguard_peers.insert(remote.key, WireGuardPeer { endpoint, subnets });
                let mtu = uplink.mtu.saturating_sub(WIREGUARD_OVERHEAD);
                self.wireguard = Some(WireGuardDevice { key: own.key, port: own.port, mtu });
            }
            (Hop::WireGuard | Hop::Direct(_) | Hop::Nowhere | Hop::Here, ..) => {}
        }
    }
}

/// The network that overlaps the virtual addresses in `pool`, and that they would shadow.
fn overlap(pool: Ipv4Net, desired: &DesiredNetwork, actual: &Actual) -> Option<Ipv4Net> {
    let own = desired.owner.pool.trunc();
    if own.contains(&pool) || pool.contains(&own) {
        return Some(own);
    }
    check_pool(pool, actual).err().map(|overlap| overlap.route)
}

/// The problem that prevents all connections, if the backend requires encryption.
fn without_wireguard(desired: &DesiredNetwork, actual: &Actual) -> Option<Problem> {
    match (desired.backend, desired.wireguard) {
        (Backend::WireGuard, None) if actual.has_wireguard => Some(Problem::KeyNotAnnounced),
        (Backend::WireGuard, None) => {
            Some(Problem::NoWireGuard { device: desired.owner.wireguard() })
        }
        _ => None,
    }
}

/// Chooses the next hop to a peer. Both ends must make the same choice, so it only depends on what
/// both know: the backend, which all nodes should share, their common link, and what the two nodes
/// have announced.
fn hop(desired: &DesiredNetwork, peer: &Peer, uplink: &Uplink) -> Result<Hop, Problem> {
    let on_link = uplink.link.contains(&peer.address);
    let both_encrypt = desired.wireguard.is_some() && peer.encryption.wireguard.is_some();
    if desired.backend == Backend::WireGuard || peer.encryption.only {
        if both_encrypt {
            return Ok(Hop::WireGuard);
        }
        let missing = if desired.wireguard.is_some() {
            MissingFeature::There
        } else {
            MissingFeature::Here(desired.backend)
        };
        return Err(Problem::NotEncrypted { node: peer.node, missing });
    }

    let direct = Hop::Direct(peer.address);
    // Nothing uses the subnet's network address, so it can stand in for the remote tunnel endpoint.
    let tunnel = Hop::Tunnel(peer.subnet.network());
    let is_public = !is_private(desired.address) || !is_private(peer.address);
    match desired.backend {
        Backend::HostGw if on_link => Ok(direct),
        Backend::HostGw => {
            Err(Problem::NotOnLink { node: peer.node, address: peer.address, link: uplink.link })
        }
        Backend::Auto | Backend::WireGuard if both_encrypt && is_public => Ok(Hop::WireGuard),
        Backend::Auto | Backend::WireGuard | Backend::Vxlan | Backend::None => Ok(tunnel),
    }
}

/// Whether packets to `address` stay off the internet. Tailscale uses the shared address space of
/// RFC 6598.
fn is_private(address: Ipv4Addr) -> bool {
    const SHARED: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(100, 64, 0, 0), 10);
    address.is_private() || SHARED.contains(&address)
}

/// The node's own address in its subnet. It is the first one, and belongs to the bridge.
fn own_address(subnet: Ipv4Net) -> Ipv4Addr {
    Ipv4Addr::from(u32::from(subnet.network()) + 1)
}

/// Finds a foreign route at least as specific as Warren's would be, which would divert or drop some
/// of the subnet's packets. A route to a larger network is harmless.
fn conflicting_route(subnet: Ipv4Net, actual: &Actual) -> Option<Ipv4Net> {
    actual.foreign.iter().copied().find(|route| subnet.contains(route))
}

fn changes(target: &Target, actual: &Actual) -> Vec<Change> {
    let mut changes = Vec::new();
    let same_tunnel = target.tunnel == actual.tunnel;
    let same_wireguard = target.wireguard == actual.wireguard;

    // Routes are deleted before their device. Otherwise, the kernel would delete them together with
    // it.
    let stale_subnets = actual.routes.keys().filter(|subnet| !target.routes.contains_key(subnet));
    changes.extend(stale_subnets.copied().map(Change::RemoveRoute));
    if actual.tunnel.is_some() && !same_tunnel {
        changes.push(Change::RemoveTunnel);
    }
    if actual.wireguard.is_some() && !same_wireguard {
        changes.push(Change::RemoveWireGuard);
    }

    if target.has_peers && !actual.forwarding {
        changes.push(Change::AllowForwarding);
    }
    match (target.has_rules, actual.rules) {
        (true, Rules::Right) if actual.blocked == target.blocked => {}
        (true, _) => changes.push(Change::WriteRules(target.blocked.clone())),
        (false, Rules::Right | Rules::Wrong) => changes.push(Change::RemoveRules),
        (false, Rules::Absent) => {}
    }

    // A new device has no entries or peers, so compare it with an empty state.
    if let Some(tunnel) = &target.tunnel {
        if same_tunnel {
            tunnel_changes(target, actual, &mut changes);
        } else {
            changes.push(Change::MakeTunnel(tunnel.clone()));
            tunnel_changes(target, &Actual::default(), &mut changes);
        }
    }
    if let Some(wireguard) = target.wireguard {
        if same_wireguard {
            wireguard_changes(target, &actual.wireguard_peers, &mut changes);
        } else {
            changes.push(Change::MakeWireGuard(wireguard));
            wireguard_changes(target, &BTreeMap::new(), &mut changes);
        }
    }

    for (subnet, route) in &target.routes {
        // Recreating a device deletes its routes, so set them again even if `actual` has them.
        let is_device_new = match route.hop {
            Hop::Tunnel(_) => !same_tunnel,
            Hop::WireGuard => !same_wireguard,
            Hop::Direct(_) | Hop::Nowhere | Hop::Here => false,
        };
        if is_device_new || actual.routes.get(subnet) != Some(route) {
            changes.push(Change::SetRoute(*subnet, *route));
        }
    }
    changes
}

/// Adds the changes to WireGuard peers. Old peers are deleted first, because a device assigns each
/// subnet to only one peer.
fn wireguard_changes(
    target: &Target,
    known: &BTreeMap<WireGuardKey, WireGuardPeer>,
    changes: &mut Vec<Change>,
) {
    let gone = known.keys().filter(|key| !target.wireguard_peers.contains_key(key));
    changes.extend(gone.copied().map(Change::RemoveWireGuardPeer));
    for (key, peer) in &target.wireguard_peers {
        if known.get(key) != Some(peer) {
            changes.push(Change::SetWireGuardPeer(*key, Box::new(peer.clone())));
        }
    }
}

/// Adds the changes to the tunnel's neighbor and FDB entries.
fn tunnel_changes(target: &Target, known: &Actual, changes: &mut Vec<Change>) {
    let gone = known.neighbours.keys().filter(|endpoint| !target.neighbours.contains_key(endpoint));
    changes.extend(gone.copied().map(Change::RemoveNeighbour));
    let gone = known.forwards.keys().filter(|mac| !target.forwards.contains_key(mac));
    changes.extend(gone.copied().map(Change::RemoveForward));

    for (mac, address) in &target.forwards {
        if known.forwards.get(mac) != Some(address) {
            changes.push(Change::SetForward(*mac, *address));
        }
    }
    for (endpoint, mac) in &target.neighbours {
        if known.neighbours.get(endpoint) != Some(mac) {
            changes.push(Change::SetNeighbour(*endpoint, *mac));
        }
    }
}
