//! Resolves a service's published ports, routes and virtual address to the ports of its tasks. The
//! tasks of an older revision may listen on different ports.

use super::traffic_view::{Endpoint, PublishedTraffic, RouteTraffic};
use crate::id::RevisionNumber;
use crate::objects::service::{Revision, Service};
use crate::smoke::is_web_port;
use crate::spec::{AddressMode, NodePorts, Port, Protocol, PublishedPort, ServiceSpec, Template};
use ipnet::Ipv4Net;
use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::sync::Arc;

/// Where a node's own processes connect from.
const LOOPBACK: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(127, 0, 0, 0), 8);

/// The ports of a service, and the revisions whose tasks serve traffic.
pub(super) struct Ports<'s> {
    spec: &'s ServiceSpec,
    serving: Vec<&'s Revision>,
    /// The usual web ports on which any revision has listened, whether or not they're declared.
    web_ports: BTreeSet<u16>,
}

impl<'s> Ports<'s> {
    pub(super) fn new(service: &'s Service, endpoints: &[Endpoint]) -> Self {
        let serving: BTreeSet<_> = endpoints.iter().map(|endpoint| endpoint.revision).collect();
        let revisions = serving.iter().filter_map(|number| service.revisions.get(number));

        let reports = service.revisions.values().filter_map(|revision| revision.smoke.as_ref());
        let open = reports.flat_map(|report| &report.sockets).flat_map(|sockets| &sockets.open);
        let web_ports = open.copied().filter(|port| is_web_port(*port)).collect();

        Self { spec: &service.spec, serving: revisions.map(Arc::as_ref).collect(), web_ports }
    }

    /// The published ports, and those of the virtual address. After a rollback, tasks may need a
    /// published port for themselves, as their host port. `internal` is the virtual address and the
    /// address pool of tasks.
    pub(super) fn published(&self, internal: Option<(Ipv4Addr, Ipv4Net)>) -> Vec<PublishedTraffic> {
        let ServiceSpec { publish, template, .. } = self.spec;
        let opened: Vec<_> = NodePorts::of(self.spec, template).collect();
        let (published, others) = opened.split_at(publish.len());
        let is_free = |port: &NodePorts| others.iter().all(|other| other.conflict(port).is_none());
        let free = publish.iter().zip(published).filter(|(_, opened)| is_free(opened));
        let ports = free.map(|(port, _)| PublishedTraffic {
            app: port.app_in(template),
            targets: self.targets(|template| port.target_in(template)),
            port: Arc::new(port.clone()),
        });

        let mut ports: Vec<_> = ports.collect();
        if let Some((address, pool)) = internal {
            ports.extend(self.published_at(address, pool));
        }
        ports
    }

    /// The ports of the tasks at `address`, with the same numbers. If the revisions have different
    /// numbers for the same name, clients may use both.
    fn published_at(&self, address: Ipv4Addr, pool: Ipv4Net) -> Vec<PublishedTraffic> {
        let is_auto = self.spec.address == AddressMode::Auto;
        let serving_templates = self.serving.iter().map(|revision| &revision.template);
        let templates = [&self.spec.template].into_iter().chain(serving_templates);

        let declared = templates.flat_map(|template| &template.ports).cloned();
        let found = self.web_ports.iter().map(|&container| Port {
            name: None,
            container,
            protocol: Protocol::Tcp,
            host: None,
        });

        let mut seen = BTreeSet::new();
        let mut ports = Vec::new();
        for port in declared.chain(found) {
            if !seen.insert((port.container, port.protocol)) {
                continue;
            }

            // In `auto` mode, skip ports that aren't the web's. Those are only proxied on request,
            // and only by nodes whose tasks are processes.
            let mut published = PublishedPort::of_task(&port, address.into());
            let app = published.app_in(&self.spec.template);
            let is_web = port.is_tcp_with_http() || self.web_ports.contains(&port.container);
            if is_auto && !app.has_requests() && !is_web {
                continue;
            }

            // Trust the `X-Forwarded-*` headers of tasks, because a task may be a reverse proxy
            // itself.
            published.options.trusted_proxies = vec![pool.into(), LOOPBACK.into()];
            ports.push(PublishedTraffic {
                app,
                targets: self.targets(|template| Some(same_port(&port, template))),
                port: Arc::new(published),
            });
        }
        ports
    }

    pub(super) fn routes(&self) -> Vec<RouteTraffic> {
        let routes = self.spec.routes.iter().map(|route| RouteTraffic {
            app: route.app_in(&self.spec.template),
            targets: self.targets(|template| route.port.target_in(template)),
            route: Arc::new(route.clone()),
        });
        routes.collect()
    }

    /// The port that `find` returns for the template of each revision.
    fn targets(&self, find: impl Fn(&Template) -> Option<u16>) -> Vec<(RevisionNumber, u16)> {
        let revisions = self.serving.iter();
        revisions
            .filter_map(|revision| Some((revision.number, find(&revision.template)?)))
            .collect()
    }
}

/// The number that `port` has in `template`: that of the port with the same name, or else the same
/// number, because a virtual address also reaches ports that aren't declared.
fn same_port(port: &Port, template: &Template) -> u16 {
    let is_same = |other: &&Port| {
        port.name.is_some() && other.name == port.name && other.protocol == port.protocol
    };
    template.ports.iter().find(is_same).unwrap_or(port).container
}
