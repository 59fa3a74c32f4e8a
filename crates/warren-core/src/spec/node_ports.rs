//! All ports that a service opens on nodes, and whether two services conflict over them.

use crate::spec::{HTTP_PORT, HTTPS_PORT, Protocol, PublishedPort, ServiceSpec, Template};
use std::net::IpAddr;

/// A range of ports that a service opens on nodes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NodePorts {
    address: Option<IpAddr>,
    first: u16,
    last: u16,
    transport: Protocol,
    kind: NodePortKind,
}

/// Why a service opens ports on nodes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum NodePortKind {
    /// They are published.
    Published,
    /// They are the host ports of tasks. Services may have the same ones, because their tasks run
    /// on different nodes.
    Host,
    /// Its routes use them, together with those of other services.
    Routes,
}

impl NodePorts {
    /// The published ports of a service whose tasks run `template`, followed by the host ports of
    /// these tasks, and the ports of its routes.
    pub(crate) fn of(spec: &ServiceSpec, template: &Template) -> impl Iterator<Item = Self> {
        let published = spec.publish.iter().map(move |port| Self::published(port, template));

        let everywhere = |port, transport, kind| Self {
            address: None,
            first: port,
            last: port,
            transport,
            kind,
        };
        let hosts = template.ports.iter().filter_map(move |port| {
            Some(everywhere(port.host?, port.protocol, NodePortKind::Host))
        });

        let http = (!spec.routes.is_empty()).then_some(HTTP_PORT);
        let is_secure = spec.routes.iter().any(|route| route.tls.is_on());
        let routes = http.into_iter().chain(is_secure.then_some(HTTPS_PORT));
        let routes = routes.map(move |port| everywhere(port, Protocol::Tcp, NodePortKind::Routes));

        published.chain(hosts).chain(routes)
    }

    /// The ports of one entry of `publish`.
    pub(crate) fn published(port: &PublishedPort, template: &Template) -> Self {
        Self {
            address: port.address,
            first: port.port,
            last: port.last(),
            transport: port.app_in(template).transport(),
            kind: NodePortKind::Published,
        }
    }

    /// The first port that both would open at the same address of a node, and could not share.
    pub(crate) fn conflict(&self, other: &Self) -> Option<(u16, Protocol)> {
        let addresses_differ =
            matches!((self.address, other.address), (Some(a), Some(b)) if a != b);
        let first = self.first.max(other.first);
        let overlap = self.transport == other.transport && first <= self.last.min(other.last);
        let can_share = self.kind == other.kind && self.kind != NodePortKind::Published;
        (overlap && !addresses_differ && !can_share).then_some((first, self.transport))
    }

    /// Whether the routes of the service use them.
    pub(crate) fn is_for_routes(&self) -> bool {
        self.kind == NodePortKind::Routes
    }
}
