//! The facts that this machine reports about itself.

use crate::config::NodeConfig;
use crate::identity::Member;
use crate::network::encryption;
use crate::runtime::NodeRuntime;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs, UdpSocket};
use std::time::{SystemTime, UNIX_EPOCH};
use warren_core::feature_level::FeatureLevel;
use warren_core::id::NodeId;
use warren_core::objects::node::NodeFacts;
use warren_core::spec::HostName;
use warren_core::time::millis;
use warren_wire::convert;
use warren_wire::internal;

/// The destination used to discover this machine's source address when no manager is known. It's
/// reserved for documentation, so no machine has it and it takes the default route.
const DEFAULT_ROUTE_PROBE: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)), 9);

/// Collects the facts about this machine. `port` is its port for other nodes, or 0 for none.
/// `member` is what is known from earlier runs.
pub(crate) fn facts(
    config: &NodeConfig,
    runtime: &NodeRuntime,
    port: u16,
    member: Option<&Member>,
) -> NodeFacts {
    let info = &runtime.info;
    let hostname = match &config.hostname {
        Some(name) => name.clone(),
        None => host_name(&info.hostname),
    };

    NodeFacts {
        hostname,
        address: own_address(config, member),
        port,
        probe_port: port,
        platform: info.platform.clone(),
        cpu: info.cpus,
        memory: info.memory,
        runtime: format!("{} {}", info.kind, info.version),
        version: env!("CARGO_PKG_VERSION").into(),
        level: FeatureLevel::OURS,
        encryption: encryption::wanted(config, runtime.has_containers()),
    }
}

/// Creates the Hello that a node sends when it joins. The cluster will recognise the node by `key`.
pub(crate) fn hello(
    config: &NodeConfig,
    runtime: &NodeRuntime,
    facts: &NodeFacts,
    key: String,
) -> internal::Hello {
    let labels = config.node_labels.iter();
    internal::Hello {
        key,
        subnet: runtime.subnet.map(|subnet| subnet.to_string()).unwrap_or_default(),
        wall_unix_ms: SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, millis),
        labels: labels.map(|(key, value)| (key.to_string(), value.clone())).collect(),
        ..convert::node::hello(facts)
    }
}

/// Converts a machine's name to a valid hostname, replacing invalid characters with dashes.
fn host_name(name: &str) -> HostName {
    let legal = |c: char| if c.is_ascii_lowercase() || c.is_ascii_digit() { c } else { '-' };
    let labels = name.to_ascii_lowercase();
    let labels = labels.split('.').map(|label| {
        let label: String = label.chars().map(legal).take(63).collect();
        label.trim_matches('-').to_owned()
    });
    let labels: Vec<String> = labels.filter(|label| !label.is_empty()).collect();

    let fallback = || HostName::parse("node").ok();
    let named = HostName::parse(&labels.join(".")).ok().or_else(fallback);
    named.unwrap_or_else(|| unreachable!("`node` is a hostname"))
}

/// The address at which other nodes reach this machine.
pub(crate) fn own_address(config: &NodeConfig, member: Option<&Member>) -> IpAddr {
    address(config, member, |address| UdpSocket::bind((address, 0)).is_ok())
}

/// Chooses that address. In order of preference: the configured address, the specific address it
/// listens on, the address other nodes last knew this manager by, and the source address for
/// packets to a manager. Nothing is sent. `is_local` says whether an address is local.
fn address(
    config: &NodeConfig,
    member: Option<&Member>,
    is_local: impl Fn(IpAddr) -> bool,
) -> IpAddr {
    if let Some(address) = config.advertise {
        return address;
    }
    if !config.listen.ip().is_unspecified() {
        return config.listen.ip();
    }

    let managers = member.map(|member| member.managers.as_slice()).unwrap_or_default();
    let manager_addresses: Vec<(NodeId, SocketAddr)> = managers
        .iter()
        .filter_map(|manager| Some((manager.node, manager.address.parse().ok()?)))
        .collect();
    let is_own = |node: NodeId| member.is_some_and(|member| member.node == node);
    let previous_ip =
        manager_addresses.iter().find(|(node, _)| is_own(*node)).map(|(_, address)| address.ip());
    // A machine without a route to others keeps its previous address, as long as that address
    // exists.
    if let Some(previous_ip) = previous_ip.filter(|ip| !ip.is_loopback() && is_local(*ip)) {
        return previous_ip;
    }

    let join_target =
        config.join.as_ref().and_then(|join| join.manager.to_socket_addrs().ok()?.next());
    let other_manager =
        manager_addresses.iter().find(|(node, _)| !is_own(*node)).map(|(_, address)| *address);
    let destination = join_target.or(other_manager).unwrap_or(DEFAULT_ROUTE_PROBE);
    source_address(destination).unwrap_or_else(|_| {
        tracing::warn!(
            "this machine has no route to others: set its address for them with --advertise"
        );
        IpAddr::V4(Ipv4Addr::LOCALHOST)
    })
}

/// The source address for packets to `destination`. Connecting a UDP socket picks a route without
/// sending anything.
fn source_address(destination: SocketAddr) -> std::io::Result<IpAddr> {
    let any: IpAddr = if destination.is_ipv4() {
        Ipv4Addr::UNSPECIFIED.into()
    } else {
        Ipv6Addr::UNSPECIFIED.into()
    };
    let socket = UdpSocket::bind((any, 0))?;
    socket.connect(destination)?;
    Ok(socket.local_addr()?.ip())
}

#[cfg(test)]
mod tests {
    use super::*;
    use warren_core::cluster::known_managers::KnownManager;
    use warren_core::objects::node::Role;

    #[test]
    fn a_manager_keeps_its_address_after_a_restart_while_its_machine_has_it() {
        let config = NodeConfig::example();
        let manager = |id: u64| KnownManager {
            node: NodeId(id),
            address: format!("198.51.100.{id}:7400"),
            key: String::new(),
            votes: true,
        };
        let member = Member {
            node: NodeId(2),
            role: Role::Manager,
            cluster: "0000000000000007".to_owned(),
            pool: config.pool,
            managers: vec![manager(1), manager(2)],
            election: warren_raft::TIMERS.election_min,
            had_log: true,
            token: String::new(),
        };
        let before = IpAddr::from([198, 51, 100, 2]);
        assert_eq!(address(&config, Some(&member), |_| true), before);
        assert_ne!(address(&config, Some(&member), |_| false), before, "the machine has moved");
    }

    #[test]
    fn any_machine_name_becomes_a_valid_hostname() {
        for (name, host) in [
            ("db-1.example.com", "db-1.example.com"),
            ("My_Laptop", "my-laptop"),
            ("-x-..Y", "x.y"),
            ("", "node"),
            ("___", "node"),
        ] {
            assert_eq!(host_name(name).as_str(), host, "{name}");
        }
    }
}
