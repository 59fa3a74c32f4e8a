//! What it takes to connect a machine to its peers and its visitors, for `warren node add`.

use crate::config::NodeConfig;
use crate::identity::Member;
use std::net::{IpAddr, Ipv4Addr};
use warren_core::spec::{HTTP_PORT, HTTPS_PORT, Protocol};
use warren_drivers::network::TUNNEL_PORT;
use warren_drivers::network::kernel::HostFirewall;

/// A machine's address, and the shell commands that open its firewall.
#[derive(Debug)]
pub struct Access {
    /// The address at which other nodes reach it.
    pub address: IpAddr,
    /// Opens the cluster's ports to the peers that don't get in yet.
    pub open_to_peers: Vec<String>,
    /// Opens the ports of routes, unless a rule already allows or denies them.
    pub open_to_visitors: Vec<String>,
}

impl Access {
    /// Examines this machine, and changes nothing.
    pub async fn read(config: &NodeConfig, member: Option<&Member>, peers: &[Ipv4Addr]) -> Self {
        let address = crate::facts::own_address(config, member);
        let mut access = Self { address, open_to_peers: Vec::new(), open_to_visitors: Vec::new() };
        let Some(firewall) = HostFirewall::read().await else { return access };

        for peer in peers.iter().filter(|peer| address != **peer) {
            for (port, protocol) in cluster_ports(config) {
                if !firewall.admits(*peer, port, protocol) {
                    access.open_to_peers.push(firewall.command_to_admit(peer, port, protocol));
                }
            }
        }

        for port in [HTTP_PORT, HTTPS_PORT] {
            if config.ingress && !firewall.has_rule_for(port, Protocol::Tcp) {
                access
                    .open_to_visitors
                    .push(firewall.command_to_open(&(port..=port), Protocol::Tcp));
            }
        }
        access
    }
}

/// The ports on which nodes reach each other.
pub(super) const fn cluster_ports(config: &NodeConfig) -> [(u16, Protocol); 3] {
    [
        (config.listen.port(), Protocol::Tcp),
        (TUNNEL_PORT, Protocol::Udp),
        (config.wireguard_port, Protocol::Udp),
    ]
}
