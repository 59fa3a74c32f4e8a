//! Reports published ports and routes that the machine's firewall keeps closed.
//!
//! Docker's own published ports bypass ufw, so people who come from Compose have never had to open
//! one.

use super::sockets::is_virtual;
use super::wanted::{Wanted, expected};
use crate::status::conditions::{self, Problems};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::sleep;
use warren_core::id::NodeId;
use warren_core::node_problem::{NodePort, NodeProblem, NodeProblemKind, PortUse, Subject};
use warren_core::spec::{IngressRoute, Protocol};
use warren_core::traffic::TrafficView;
use warren_drivers::network::kernel::HostFirewall;
use warren_proxy::control::SocketName;

/// How often the firewall is read, and how often while somebody may be about to open a port and try
/// again.
const CHECK_INTERVAL: Duration = Duration::from_secs(15);
const RECHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Reports the published and route ports that the host's firewall blocks. Never returns.
///
/// That includes the ports of services without a task. Reading the firewall can take longer than a
/// task needs to become ready, and the command that started it would report success meanwhile.
pub(super) async fn follow(
    own: NodeId,
    mut traffic: watch::Receiver<Arc<TrafficView>>,
    mut entry_addresses: watch::Receiver<BTreeSet<IpAddr>>,
    problems: watch::Sender<Problems>,
) {
    let mut reported = Problems::new();
    loop {
        let addresses = external_addresses(&entry_addresses.borrow_and_update());
        let view = Arc::clone(&traffic.borrow_and_update());
        let expected_sockets = expected(&view, own, &addresses);

        let mut current_problems = Problems::new();
        if !addresses.is_empty()
            && let Some(firewall) = HostFirewall::read().await
        {
            let mut needed = expected_sockets.clone();
            needed.retain(|socket, port_use| !is_also_routed(&view, socket, port_use));
            current_problems = blocked_port_problems(&firewall, &needed);
        }
        for problem in conditions::report(&problems, &mut reported, current_problems) {
            tracing::warn!(problem, "the firewall blocks a port");
        }

        let pause = if reported.is_empty() { CHECK_INTERVAL } else { RECHECK_INTERVAL };
        let has_other_ports =
            |view: &Arc<TrafficView>| expected(view, own, &addresses) != expected_sockets;
        tokio::select! {
            () = sleep(pause) => {}
            Ok(()) = entry_addresses.changed() => {}
            true = async { traffic.wait_for(has_other_ports).await.is_ok() } => {}
        }
    }
}

/// The addresses at which the node expects clients from other machines.
fn external_addresses(all: &BTreeSet<IpAddr>) -> BTreeSet<IpAddr> {
    let addresses = all.iter().copied();
    addresses.filter(|ip| ip.is_ipv4() && !ip.is_loopback() && !is_virtual(*ip)).collect()
}

/// Whether a hostname route has the same targets as this published port. Compose files usually keep
/// their `ports:` after HTTPS is added, and opening those would let visitors bypass TLS.
fn is_also_routed(view: &TrafficView, socket: &SocketName, port_use: &PortUse) -> bool {
    let PortUse::Published(name) = port_use else { return false };
    let Some(service) = view.services.get(name) else { return false };
    if socket.protocol != Protocol::Tcp {
        return false;
    }

    // A route for one path doesn't replace the port, but opening that would bypass its guard.
    let replaces_port = |route: &IngressRoute| {
        route.path == "/"
            || !route.port.options.allow.is_empty()
            || route.rules.basic_auth.is_some()
    };
    let routes = || service.routes.iter().filter(|traffic| replaces_port(&traffic.route));
    let mut ports = service.published.iter();
    ports.any(|published| {
        published.port.port == socket.address.port()
            && routes().any(|route| route.targets == published.targets)
    })
}

fn blocked_port_problems(firewall: &HostFirewall, wanted: &Wanted) -> Problems {
    let mut closed_ports: BTreeMap<_, BTreeSet<u16>> = BTreeMap::new();
    for (socket, port_use) in wanted {
        let port = socket.address.port();
        if !matches!(port_use, PortUse::Virtual(_)) && !firewall.has_rule_for(port, socket.protocol)
        {
            closed_ports.entry((port_use, socket.protocol)).or_default().insert(port);
        }
    }

    let mut problems = Problems::new();
    for ((port_use, protocol), ports) in closed_ports {
        for range in ranges(&ports) {
            let port = NodePort { number: *range.start(), protocol, port_use: port_use.clone() };
            let mut text = format!(
                "{port} is not open in the firewall ({firewall}). On that node, run `{}` to open it to everyone",
                firewall.command_to_open(&range, protocol),
            );
            if matches!(port_use, PortUse::Published(_)) {
                let deny = firewall.command_to_deny(&range, protocol);
                text += &format!(", or `{deny}` to keep it private, as for a database");
            }

            let kind = NodeProblemKind::PortFirewalled;
            problems.insert(NodeProblem { kind, subject: Subject::Port(port), text });
        }
    }
    problems
}

/// Joins consecutive ports.
fn ranges(ports: &BTreeSet<u16>) -> Vec<RangeInclusive<u16>> {
    let mut ranges: Vec<RangeInclusive<u16>> = Vec::new();
    for &port in ports {
        match ranges.last_mut() {
            Some(last) if last.end() + 1 == port => *last = *last.start()..=port,
            Some(_) | None => ranges.push(port..=port),
        }
    }
    ranges
}
