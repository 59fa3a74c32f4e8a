//! The nftables rules against forged source addresses, on which the isolation of apps rests
//! (ADR-045).

use super::super::desired::{Owner, TUNNEL_PORT};
use super::super::error::NetworkError;
use super::super::state::Mac;
use super::firewall::run;
use ipnet::Ipv4Net;
use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use warren_core::id::NodeId;

/// A node's two tables. They're apart from that of the virtual addresses, because they must stay if
/// those don't work.
#[derive(Debug)]
pub struct SourceFilter {
    name: String,
    owner: Owner,
    /// The script that the kernel has. Empty if that's unknown.
    written: String,
}

impl SourceFilter {
    /// Names the tables of `node`, without reading or changing anything.
    #[must_use]
    pub fn new(owner: &Owner, node: NodeId) -> Self {
        Self {
            name: format!("warren-{:.8}-{node}", owner.tag),
            owner: owner.clone(),
            written: String::new(),
        }
    }

    /// Atomically replaces the tables, unless they're up to date. Only `sources` may connect to the
    /// containers in `subnet`, other than through a host port, and only the machines in `peers` may
    /// send into the VXLAN tunnel.
    ///
    /// # Errors
    /// `nft` is missing or fails. The old rules then stay.
    pub async fn write(
        &mut self,
        subnet: Ipv4Net,
        sources: Ipv4Net,
        peers: &BTreeSet<Ipv4Addr>,
    ) -> Result<(), NetworkError> {
        let name = &self.name;
        let pool = self.owner.pool.trunc();
        let tunnel = tunnel_rules(pool, peers);
        // Skip the reverse path check if sources outside the pool are allowed: an operator's routes
        // may be asymmetric.
        let reverse_path =
            if pool.contains(&sources) { reverse_path_rule(pool) } else { String::new() };

        let mut script = self.delete_script() + &bridge_table(name, subnet);
        script += &format!(
            "table inet {name} {{
                chain prerouting {{
                    type filter hook prerouting priority -300
                    {tunnel}
                    {reverse_path}
                }}
                chain forward {{
                    type filter hook forward priority -10
                    ip daddr {subnet} ip saddr != {sources} ct state new ct status & dnat == 0 drop
                }}
            }}\n"
        );

        if script != self.written {
            run("nft", &["-f", "-"], &script).await?;
            self.written = script;
        }
        Ok(())
    }

    /// Checks that the tables still exist. If they don't, the next write restores them.
    pub async fn verify(&mut self) {
        let script = format!("flush table inet {0}\nflush table bridge {0}\n", self.name);
        if run("nft", &["--check", "-f", "-"], &script).await.is_err() {
            self.written.clear();
        }
    }

    /// Deletes the tables, if they exist.
    ///
    /// # Errors
    /// `nft` fails.
    pub async fn remove(self) -> Result<(), NetworkError> {
        match run("nft", &["-f", "-"], &self.delete_script()).await {
            Ok(_) | Err(NetworkError::Unsupported { .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }

    fn delete_script(&self) -> String {
        let delete =
            |family| format!("add table {family} {0}\ndelete table {family} {0}\n", self.name);
        delete("inet") + &delete("bridge")
    }
}

/// A bridge table that only lets each container of `subnet` use its own address, in IP packets and
/// in ARP.
///
/// It goes by MAC addresses, which are known before a container starts, unlike its bridge port.
/// Forging one takes `CAP_NET_RAW` or `CAP_NET_ADMIN`. IPv6 is dropped, because link-local
/// addresses would bypass all other rules.
fn bridge_table(name: &str, subnet: Ipv4Net) -> String {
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

/// Rules that drop packets for any machine's VXLAN port unless they come from one of the `peers`.
/// In the `prerouting` hook, they also stop a container's packets before those are masqueraded as
/// its node's.
///
/// They can't go by the VXLAN header: with UDP segmentation offload, nftables only sees the first
/// of many datagrams.
fn tunnel_rules(pool: Ipv4Net, peers: &BTreeSet<Ipv4Addr>) -> String {
    let mut foreign = format!("udp dport {TUNNEL_PORT}");
    if !peers.is_empty() {
        let peers: Vec<_> = peers.iter().map(ToString::to_string).collect();
        foreign += &format!(" ip saddr != {{ {} }}", peers.join(", "));
    }

    // The second rule is for this node's own addresses within the pool.
    format!("{foreign} ip daddr != {pool} drop\n{foreign} fib daddr type != unicast drop")
}

/// A strict reverse path filter (RFC 3704) for the pool, so that a neighbour can't go around the
/// tunnel.
fn reverse_path_rule(pool: Ipv4Net) -> String {
    format!("ip saddr {pool} iif != lo fib saddr . iif oif missing drop")
}
