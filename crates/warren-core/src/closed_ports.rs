//! Published ports and routes that a node can't open, usually because another program has them.
//!
//! Nodes report these among their problems. Each such sentence begins with a [`subject`], by which the leader finds it.

use crate::observed::Observed;
use crate::spec::{HTTP_PORT, HTTPS_PORT, Protocol, ServiceName, ServiceSpec};
use crate::state::State;
use std::fmt;

/// What follows the [`subject`] if the node listens on the port, but clients can't get there.
pub const FIREWALLED: &str = " in the firewall";

/// What a port of a node is used for.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum PortUse {
    /// The routes of all services.
    Routes,
    /// A published port of this service.
    Published(ServiceName),
    /// A port of this service at its virtual address.
    Virtual(ServiceName),
}

impl fmt::Display for PortUse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Routes => f.write_str("for the routes of services"),
            Self::Published(service) => write!(f, "of service {service}"),
            Self::Virtual(service) => write!(f, "of the virtual address of service {service}"),
        }
    }
}

/// How a node's problem with a port begins.
#[must_use]
pub fn subject(port: u16, protocol: Protocol, port_use: &PortUse) -> String {
    format!("port {port}/{protocol} {port_use} is not open")
}

/// One explanation for each node that can't open a port of this service.
#[must_use]
pub fn closed_ports(state: &State, observed: &Observed, spec: &ServiceSpec) -> Vec<String> {
    let mut found = Vec::new();
    if spec.publish.is_empty() && spec.routes.is_empty() {
        return found;
    }

    for (id, node) in observed.nodes.iter().filter(|(_, node)| node.connected) {
        if let Some(problem) = node.problems.iter().find(|problem| concerns(problem, spec)) {
            found.push(format!("on {}, {problem}", state.host(*id)));
        }
    }
    found
}

fn concerns(problem: &str, spec: &ServiceSpec) -> bool {
    let number =
        problem.strip_prefix("port ").and_then(|rest| rest.split('/').next()?.parse().ok());
    let Some(number) = number else { return false };
    let is_about = |protocol, port_use| problem.starts_with(&subject(number, protocol, &port_use));

    let is_published = spec.publish.iter().any(|port| {
        let protocol = port.app_in(&spec.template).transport();
        (port.port..=port.last()).contains(&number)
            && is_about(protocol, PortUse::Published(spec.name.clone()))
    });
    let is_routed = spec
        .routes
        .iter()
        .any(|route| number == HTTP_PORT || (number == HTTPS_PORT && route.tls.is_on()));
    is_published || (is_routed && is_about(Protocol::Tcp, PortUse::Routes))
}
