//! Published ports and routes that are closed on a node, because another program has them or a
//! firewall blocks them.

use crate::node_problem::{NodeProblem, NodeProblemKind, PortUse, Subject};
use crate::observed::Observed;
use crate::spec::{HTTP_PORT, HTTPS_PORT, ServiceSpec};
use crate::state::State;

/// One problem for each node on which a port of this service is closed. Its text names the node.
///
/// A port that the node can't open takes precedence over one that its firewall blocks.
#[must_use]
pub fn closed_ports(state: &State, observed: &Observed, spec: &ServiceSpec) -> Vec<NodeProblem> {
    let mut found = Vec::new();
    if spec.publish.is_empty() && spec.routes.is_empty() {
        return found;
    }

    for (id, node) in observed.nodes.iter().filter(|(_, node)| node.connected) {
        let first_of = |kind: NodeProblemKind| {
            node.problems.iter().find(|problem| problem.kind == kind && concerns(problem, spec))
        };
        let unavailable = first_of(NodeProblemKind::PortUnavailable);
        if let Some(problem) = unavailable.or_else(|| first_of(NodeProblemKind::PortFirewalled)) {
            let text = format!("on {}, {problem}", state.host(*id));
            found.push(NodeProblem { text, ..problem.clone() });
        }
    }
    found
}

/// Whether every connected entry point reports the port of `problem` as closed, for whichever
/// reason.
pub(crate) fn is_closed_everywhere(observed: &Observed, problem: &NodeProblem) -> bool {
    let mut entry_points = observed.nodes.values().filter(|node| node.connected && node.ingress);
    entry_points.all(|node| node.problems.iter().any(|own| own.subject == problem.subject))
}

/// Whether `problem` is about a port that the service with this spec needs.
pub(crate) fn concerns(problem: &NodeProblem, spec: &ServiceSpec) -> bool {
    let Subject::Port(closed) = &problem.subject else { return false };

    match &closed.port_use {
        PortUse::Routes => spec.routes.iter().any(|route| {
            closed.number == HTTP_PORT || (closed.number == HTTPS_PORT && route.tls.is_on())
        }),
        PortUse::Published(service) if *service == spec.name => spec.publish.iter().any(|port| {
            (port.port..=port.last()).contains(&closed.number)
                && port.app_in(&spec.template).transport() == closed.protocol
        }),
        PortUse::Published(_) | PortUse::Virtual(_) => false,
    }
}
