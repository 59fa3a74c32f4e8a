//! The checks that need nothing but this machine.

use super::Check;
use super::Status::{self, Failed, Skipped, Warning};
use crate::config::{NodeConfig, RuntimeChoice};
use crate::identity::Member;
use crate::runtime::NodeRuntime;
use crate::storage::disk;
use ipnet::Ipv4Net;
use nix::unistd::geteuid;
use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use warren_core::objects::node::VIRTUAL_POOL;
use warren_core::spec::{HTTP_PORT, HTTPS_PORT, Protocol};
use warren_drivers::network::kernel::{HostFirewall, Kernel, features};
use warren_drivers::network::{Backend, NodeNetwork as _, check_pool};
use warren_drivers::runtime::process::listener_at;

/// Also returns whether tasks would be containers.
pub(super) async fn engine(config: &NodeConfig, has_joined: bool) -> (Check, bool) {
    match NodeRuntime::find_engine(config, has_joined).await {
        Ok(Some(info)) => {
            let found = format!("Docker {} on {}", info.version, info.platform);
            (Check::new("engine", Status::Ok, found), true)
        }
        Ok(None) if !has_joined && config.runtime == RuntimeChoice::Auto => {
            let message = format!(
                "Docker doesn't respond at {}, so this node can only run programs, and no images or \
                 compose files. For those, install and start Docker before the node's first start",
                config.docker_socket.display()
            );
            (Check::new("engine", Warning, message), false)
        }
        Ok(None) => (Check::new("engine", Skipped, "tasks run as processes"), false),
        Err(error) => (Check::new("engine", Failed, error), false),
    }
}

pub(super) async fn kernel(config: &NodeConfig) -> Vec<Check> {
    if !geteuid().is_root() {
        return vec![Check::new(
            "kernel",
            Warning,
            "only root can set up the containers' network: use sudo",
        )];
    }

    let mut checks = Vec::new();
    if let Err(error) = features::check_firewall_tools().await {
        checks.push(Check::new("kernel", Failed, error));
    }

    let may_tunnel = matches!(config.network, Backend::Auto | Backend::Vxlan);
    let mut available_modules = Vec::new();
    for (module, is_used, status_if_missing, purpose) in [
        ("br_netfilter", true, Failed, "to keep apps apart"),
        ("vxlan", may_tunnel, Warning, "to reach containers on other nodes"),
        ("wireguard", config.network.may_encrypt(), Warning, "to encrypt traffic between nodes"),
    ] {
        match features::has_module(module) {
            _ if !is_used => {}
            Some(true) => available_modules.push(module),
            Some(false) => {
                let message = format!(
                    "the kernel lacks {module}, which Warren needs {purpose}. Install your distribution's \
                     standard kernel with all of its modules"
                );
                checks.push(Check::new("kernel", status_if_missing, message));
            }
            None => {
                let message = format!("{module} isn't loaded, and there's no list of modules");
                checks.push(Check::new("kernel", Skipped, message));
            }
        }
    }

    if !available_modules.is_empty() {
        checks.insert(
            0,
            Check::new("kernel", Status::Ok, format!("has {}", available_modules.join(", "))),
        );
    }
    checks
}

pub(super) async fn firewall(config: &NodeConfig, member: Option<&Member>) -> Check {
    if !geteuid().is_root() {
        return Check::new("firewall", Skipped, "only root can read it");
    }
    let Some(firewall) = HostFirewall::read().await else {
        return Check::new("firewall", Status::Ok, "neither ufw nor firewalld closes any ports");
    };

    let manager = other_manager(config, member);
    let address = manager.and_then(|address| address.parse::<SocketAddr>().ok());
    let peer = address.map_or_else(|| "OTHER_IP".to_owned(), |address| address.ip().to_string());

    let mut commands = Vec::new();
    for (port, protocol) in super::setup::cluster_ports(config) {
        if !firewall.admits_some(port, protocol) {
            commands.push(firewall.command_to_admit(&peer, port, protocol));
        }
    }

    if commands.is_empty() {
        return Check::new(
            "firewall",
            Status::Ok,
            format!("{firewall} lets some machines reach the cluster's ports"),
        );
    }
    let advice = match manager {
        Some(_) => "which this node needs. Run this here, and the same for each further node",
        None => "which is fine for a single server. For each other node, run",
    };
    let message =
        format!("{firewall} closes the cluster's ports, {advice}:\n  {}", commands.join("\n  "));
    Check::new("firewall", Warning, message)
}

/// The address of a manager on another machine, if this one knows of any.
fn other_manager<'a>(config: &'a NodeConfig, member: Option<&'a Member>) -> Option<&'a str> {
    let Some(member) = member else { return Some(&config.join.as_ref()?.manager) };
    let other = member.managers.iter().find(|manager| manager.node != member.node)?;
    Some(&other.address)
}

/// Checks the ports of a node that isn't running.
pub(super) fn ports(config: &NodeConfig, member: Option<&Member>) -> Vec<Check> {
    // A taken --listen port only fails a cluster's first node. Any other may be a worker, which can
    // do without it.
    let creates_cluster = config.join.is_none() && member.is_none();
    let mut needed_ports = vec![
        (
            config.listen,
            if creates_cluster { Failed } else { Warning },
            "choose another address with --listen",
        ),
        (config.dns, Failed, "choose another address with --dns"),
    ];
    if let Some(http) = config.http {
        needed_ports.push((http, Failed, "choose another address with --http, or --http off"));
    }
    if config.ingress && config.publish_addresses.is_empty() {
        for port in [HTTP_PORT, HTTPS_PORT] {
            needed_ports.push((
                (Ipv4Addr::UNSPECIFIED, port).into(),
                Warning,
                "routes won't work on this node",
            ));
        }
    }

    let mut checks = Vec::new();
    for (address, status, otherwise) in needed_ports {
        let Some(holder) = holder_of(address) else { continue };

        // On a member, ignore Warren itself: the data plane keeps running while the node is
        // stopped.
        let is_warren = holder.starts_with("warren");
        if !is_warren || member.is_none() {
            let message = format!("{holder} already listens on {address}: stop it, or {otherwise}");
            checks.push(Check::new("ports", if is_warren { Warning } else { status }, message));
        }
    }

    if checks.is_empty() {
        checks.push(Check::new("ports", Status::Ok, "no other program has Warren's TCP ports"));
    }
    checks
}

fn holder_of(address: SocketAddr) -> Option<String> {
    if TcpListener::bind(address).err()?.kind() != ErrorKind::AddrInUse {
        return None;
    }
    Some(listener_at(address, Protocol::Tcp).unwrap_or_else(|| "another process".to_owned()))
}

pub(super) async fn disk(config: &NodeConfig) -> Check {
    let path = std::path::absolute(&config.data_dir).unwrap_or_default();
    let existing = path.ancestors().find(|path| path.exists()).unwrap_or(&path);
    let Some(space) = disk::space(existing).await else {
        return Check::new("disk", Skipped, format!("can't measure {}", existing.display()));
    };

    match disk::problem(&path, space.free, space.total) {
        Some(problem) => Check::new("disk", Warning, problem),
        None => {
            let gib = space.free as f64 / f64::from(1 << 30);
            Check::new("disk", Status::Ok, format!("{gib:.1} GiB free for {}", path.display()))
        }
    }
}

/// `pool` is that of the machine's cluster, if it's known.
pub(super) async fn subnets(
    pool: Option<Ipv4Net>,
    config: &NodeConfig,
    member: Option<&Member>,
) -> Check {
    let Some(pool) = pool else {
        return Check::new("subnets", Skipped, "the cluster's pool is unknown");
    };
    let owner = member.map_or_else(|| crate::network::nobody(pool), Member::owner);
    let mut actual = match Kernel::new(owner).read().await {
        Ok(actual) => actual,
        Err(error) => return Check::new("subnets", Skipped, error),
    };

    // Don't count the route that Docker adds for the node's own bridge as an overlap.
    for interface in actual.addresses.values() {
        let is_bridge = interface.name.starts_with("warren") || interface.name.starts_with("br-");
        if member.is_some() && is_bridge && pool.contains(&interface.link) {
            actual.foreign.remove(&interface.link);
        }
    }

    if member.is_some() && config.network == Backend::None {
        // The operator routes the pool, so routes inside it are expected.
        actual.foreign.retain(|route| !pool.contains(route));
    }

    if let Err(overlap) = check_pool(pool, &actual) {
        if config.join.is_none() && member.is_none() {
            return Check::new("subnets", Failed, overlap);
        }
        return Check::new(
            "subnets",
            Failed,
            crate::identity::join::pool_taken(&overlap.to_string()),
        );
    }
    if let Err(overlap) = check_pool(VIRTUAL_POOL, &actual) {
        let message = format!(
            "your network {} overlaps the virtual addresses in {VIRTUAL_POOL}, so compose apps can't start \
             here. Narrow or remove that route",
            overlap.route
        );
        return Check::new("subnets", Warning, message);
    }
    Check::new("subnets", Status::Ok, format!("no other network overlaps {pool} or {VIRTUAL_POOL}"))
}
