//! The nftables rules against forged source addresses, on which the isolation of apps rests (ADR-045).

use super::super::desired::TUNNEL_PORT;
use super::super::state::Mac;
use ipnet::Ipv4Net;
use std::collections::BTreeSet;
use std::net::Ipv4Addr;

/// A bridge table that only lets each container of `subnet` use its own address, in IP packets and in ARP.
///
/// It goes by MAC addresses, which are known before a container starts, unlike its bridge port. Forging one takes
/// `CAP_NET_RAW` or `CAP_NET_ADMIN`. IPv6 is dropped, because link-local addresses would bypass all other rules.
pub(super) fn bridge_table(name: &str, subnet: Ipv4Net) -> String {
    let mut macs = Vec::new();
    let mut pairs = Vec::new();
    for address in subnet.hosts() {
        let mac = Mac::of_container(address);
        macs.push(mac.to_string());
        pairs.push(format!("{mac} . {address}"));
    }

    format!(
        "table bridge {name} {{
            set containers {{ type ether_addr; elements = {{ {} }}; }}
            set addresses {{ type ether_addr . ipv4_addr; elements = {{ {} }}; }}
            chain prerouting {{
                type filter hook prerouting priority -300
                ether saddr . ip saddr @addresses accept
                ether saddr . arp saddr ip @addresses accept
                ether saddr @containers drop
            }}
        }}\n",
        macs.join(", "),
        pairs.join(", ")
    )
}

/// A rule that drops VXLAN packets with this network identifier unless they come from one of the `peers`. In the
/// `prerouting` hook, it also stops a container's packets before they're masqueraded as those of its node.
pub(super) fn tunnel_rule(identifier: u32, peers: &BTreeSet<Ipv4Addr>) -> String {
    // The identifier is in bytes 4 to 6 after the UDP header (RFC 7348, section 5).
    let tunnelled = format!("udp dport {TUNNEL_PORT} @th,96,24 {identifier}");
    if peers.is_empty() {
        return format!("{tunnelled} drop");
    }

    let peers: Vec<_> = peers.iter().map(ToString::to_string).collect();
    format!("{tunnelled} ip saddr != {{ {} }} drop", peers.join(", "))
}

/// A strict reverse path filter (RFC 3704) for the pool, so that a neighbour can't go around the tunnel.
pub(super) fn reverse_path_rule(pool: Ipv4Net) -> String {
    format!("ip saddr {pool} iif != lo fib saddr . iif oif missing drop")
}
