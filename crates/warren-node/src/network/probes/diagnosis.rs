//! Explains a failed probe: its likely cause, and what repairs it.

use super::packets::Delivery;
use ipnet::Ipv4Net;
use std::net::IpAddr;
use warren_core::objects::node::VIRTUAL_POOL;
use warren_core::spec::{HostName, Protocol};
use warren_core::traffic::Host;
use warren_drivers::network::kernel::{HostFirewall, Kernel};
use warren_drivers::network::{Actual, Hop, NodeNetwork as _, Owner, TUNNEL_PORT};

/// What's known about this machine's network.
pub(super) struct Diagnosis {
    /// This node. Its problems are read on other machines.
    hostname: HostName,
    pool: Ipv4Net,
    actual: Actual,
    firewall: Option<HostFirewall>,
}

impl Diagnosis {
    pub(super) async fn read(owner: &Owner, hostname: HostName) -> Self {
        let actual = Kernel::new(owner.clone()).read().await.unwrap_or_default();
        Self { hostname, pool: owner.pool, actual, firewall: HostFirewall::read().await }
    }

    pub(super) fn dns(&self) -> String {
        format!(
            "containers get no response from DNS, probably because a firewall drops their packets \
             to the node. {}",
            self.how_to_trust(
                "input",
                &["th dport 53".to_owned(), format!("ip daddr {VIRTUAL_POOL}")]
            )
        )
    }

    pub(super) fn virtual_address(&self) -> String {
        format!(
            "containers can't reach services by their short names, probably because a firewall \
             doesn't forward their packets. {}",
            self.how_to_trust("forward", &[format!("ip daddr {}", self.pool)])
        )
    }

    pub(super) fn explain_peer(
        &self,
        me: &Host,
        name: &HostName,
        peer: &Host,
        delivery: Delivery,
    ) -> String {
        let cause = match delivery {
            Delivery::OnlySmall => {
                return format!(
                    "large packets to the containers on {name} get lost, so connections hang. Find \
                     the path's MTU with `tracepath {}`, and set it on the network interfaces of \
                     both nodes. It applies after `warren down`, which stops their tasks",
                    peer.address
                );
            }
            Delivery::OnlyToNode => format!(
                "packets get there, so unless Warren is stopped there, its firewall doesn't forward \
                 them. For firewalld, add {} as a source to its trusted zone",
                self.pool
            ),
            Delivery::All | Delivery::Nothing => self.explain_link(me, name, peer),
        };
        format!("containers can't reach those on {name}: {cause}")
    }

    /// Why nothing gets through between the two machines.
    fn explain_link(&self, me: &Host, name: &HostName, peer: &Host) -> String {
        let own = &self.hostname;
        let route = peer.subnet.and_then(|subnet| self.actual.routes.get(&subnet));
        let port = match (route.map(|route| route.hop), me.encryption.wireguard) {
            (Some(Hop::Tunnel(_)), _) => TUNNEL_PORT,
            (Some(Hop::WireGuard), Some(wireguard)) => wireguard.port,
            (Some(Hop::Direct(_)), _) => {
                return "the network probably drops container addresses, as clouds do. Start both \
                        nodes with `--network auto`"
                    .to_owned();
            }
            _ => return format!("{own} has no route to them"),
        };

        if let (Some(firewall), IpAddr::V4(address)) = (&self.firewall, peer.address)
            && !firewall.admits(address, port, Protocol::Udp)
        {
            let command = firewall.command_to_admit(address, port, Protocol::Udp);
            return format!("{firewall} blocks port {port}/udp. Run `{command}` on {own}");
        }
        format!(
            "port {port}/udp is probably blocked between {} and {}. Open it in both directions, in \
             the firewalls of {name}, {own} and your provider, unless {name} is down",
            me.address, peer.address
        )
    }

    /// Warren's own rules get past ufw and plain iptables, but nothing overrules another nftables
    /// table.
    fn how_to_trust(&self, hook: &str, conditions: &[String]) -> String {
        let pool = self.pool;
        if let Some(command) =
            self.firewall.as_ref().and_then(|firewall| firewall.command_to_trust(pool))
        {
            return format!("Run `{command}` on {}", self.hostname);
        }

        let rules: Vec<_> =
            conditions.iter().map(|to| format!("`ip saddr {pool} {to} accept`")).collect();
        format!(
            "Put {} at the top of its {hook} chain, usually in /etc/nftables.conf",
            rules.join(" and ")
        )
    }
}
