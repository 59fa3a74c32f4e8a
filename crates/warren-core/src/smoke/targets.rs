//! Which ports of a task have clients, and which pages the smoke test requests from them.

use super::report::{FRONT_PAGES_MAX, Outcome, PageId, Report, Sockets};
use crate::spec::{
    AppProtocol, IngressRoute, Protocol, ProxyProtocol, PublishedPort, ServiceSpec, Smoke, Template,
};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use std::collections::BTreeSet;
use std::ops::RangeInclusive;

/// The default ports of web servers and frameworks.
const WEB_PORTS: [RangeInclusive<u16>; 9] = [
    80..=80,
    3000..=3001,
    4000..=4000,
    4200..=4200,
    5000..=5000,
    5173..=5173,
    8000..=8008,
    8080..=8090,
    8888..=8888,
];

/// A page that the smoke test requests.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Page {
    /// The task's port.
    pub port: u16,
    /// The scheme, host and port that clients use, such as `https://shop.example`. They only appear
    /// in headers.
    pub origin: String,
    /// The path, which begins with `/`.
    pub path: String,
    /// Whether only the port's number suggests that it speaks HTTP.
    pub is_guess: bool,
    /// Whether the user listed it in `update.smoke`, so that it must work even if it didn't before.
    pub is_required: bool,
    /// Whether only other services use its port. Warren then knows neither the visitors' hostname
    /// nor who serves the scripts, so only clear faults count.
    pub is_internal: bool,
}

impl Page {
    fn front(port: u16, origin: String) -> Self {
        let path = "/".to_owned();
        Self { port, origin, path, is_guess: false, is_required: false, is_internal: false }
    }

    /// The front pages of those `ports` that are open. `ports` are those that [`ports_to_explore`]
    /// has returned.
    #[must_use]
    pub fn explore(ports: &[u16], sockets: Option<&Sockets>) -> Vec<Self> {
        let is_open = |port: &&u16| sockets.is_some_and(|sockets| sockets.open.contains(port));
        let page = |port: &u16| Self {
            is_guess: true,
            is_internal: true,
            ..Self::front(*port, localhost(*port))
        };
        ports.iter().filter(is_open).take(FRONT_PAGES_MAX).map(page).collect()
    }

    /// Its key in a [`Report`](super::Report).
    #[must_use]
    pub fn id(&self) -> PageId {
        let hash = Sha256::digest(format!("{} {}{}", self.port, self.origin, self.path));
        PageId(u32::from_le_bytes([hash[0], hash[1], hash[2], hash[3]]))
    }
}

/// The TCP ports of a task that are published, routed or declared as HTTP.
pub(crate) fn served_ports(spec: &ServiceSpec, template: &Template) -> BTreeSet<u16> {
    let mut ports = BTreeSet::new();

    let routed = spec.routes.iter().filter(|route| route.rules.redirect.is_none());
    for published in spec.publish.iter().chain(routed.map(|route| &route.port)) {
        // Most ports of a range are only open during a transfer or a call, so the first stands for
        // all.
        if published.app_in(template).transport() == Protocol::Tcp {
            ports.extend(published.target_in(template));
        }
    }

    for port in template.ports.iter().filter(|port| port.protocol == Protocol::Tcp) {
        if port.host.is_some() || AppProtocol::of(port).has_requests() || port.is_tcp_with_http() {
            ports.insert(port.container);
        }
    }
    ports
}

/// The pages to request from a task that runs `template`.
pub(crate) fn pages(spec: &ServiceSpec, template: &Template) -> Vec<Page> {
    let Smoke::On { paths } = &spec.update.smoke else { return Vec::new() };

    let mut pages = front_pages(spec, template);
    let all_published = spec.publish.iter().chain(spec.routes.iter().map(|route| &route.port));
    for published in all_published.filter(|published| !takes_plain_http(published, template)) {
        pages.retain(|page| Some(page.port) != published.target_in(template));
    }
    pages.truncate(FRONT_PAGES_MAX);

    // Request the listed paths from the first site. Without one, use a published port whatever its
    // number, because listing paths implies that the service speaks HTTP.
    let site = pages.first().cloned().or_else(|| {
        let published = spec.publish.iter().find(|port| takes_plain_http(port, template))?;
        Some(Page::front(published.target_in(template)?, localhost(published.port)))
    });
    if let Some(site) = site {
        for path in paths {
            let page =
                Page { path: path.clone(), is_guess: false, is_required: true, ..site.clone() };
            pages.retain(|other| other.id() != page.id());
            pages.push(page);
        }
    }
    pages
}

/// The undeclared ports on which a task may serve pages, as a backend does for the project's own
/// nginx. Empty if it has [`pages`].
pub(crate) fn ports_to_explore(spec: &ServiceSpec, template: &Template) -> Vec<u16> {
    let is_on = matches!(spec.update.smoke, Smoke::On { .. });
    if !is_on || spec.is_one_off() || !pages(spec, template).is_empty() {
        return Vec::new();
    }

    let served = served_ports(spec, template);
    let web_ports = WEB_PORTS.into_iter().flatten();
    web_ports.filter(|port| !served.contains(port)).collect()
}

/// The [`pages`] of a task or, without any, the internal ones that have responded in its `report`.
pub(crate) fn known_pages(
    spec: &ServiceSpec,
    template: &Template,
    report: Option<&Report>,
) -> Vec<Page> {
    let mut known = pages(spec, template);
    if known.is_empty()
        && let Some(report) = report
    {
        known = Page::explore(&ports_to_explore(spec, template), report.sockets.as_ref());
        known.retain(|page| report.pages.get(&page.id()).is_some_and(Outcome::is_response));
    }
    known
}

/// One page for each route, and one for each other port that seems to speak HTTP.
fn front_pages(spec: &ServiceSpec, template: &Template) -> Vec<Page> {
    let mut of_ports = Vec::new();
    for published in &spec.publish {
        let Some(port) = published.target_in(template) else { continue };
        let is_known_http =
            template.ports.iter().any(|own| own.container == port && own.is_tcp_with_http());
        let mut protocol = published.app_in(template);
        if protocol == AppProtocol::Tcp && is_known_http {
            protocol = AppProtocol::Http;
        }
        of_ports.extend(page_of_port(published.port, port, protocol));
    }
    for port in &template.ports {
        let protocol = AppProtocol::of(port);
        if let Some(host) = port.host {
            of_ports.extend(page_of_port(host, port.container, protocol));
        } else if protocol == AppProtocol::Http || port.is_tcp_with_http() {
            of_ports.push(Page::front(port.container, localhost(port.container)));
        }
    }

    let mut pages: Vec<_> =
        spec.routes.iter().filter_map(|route| page_of_route(route, template)).collect();
    for page in of_ports {
        if pages.iter().all(|other| other.port != page.port) {
            pages.push(page);
        }
    }
    pages
}

fn page_of_route(route: &IngressRoute, template: &Template) -> Option<Page> {
    if route.rules.redirect.is_some() {
        return None;
    }

    let scheme = if route.tls.is_on() { "https" } else { "http" };
    let host = if route.host.is_catch_all() {
        "localhost".to_owned()
    } else {
        route.host.to_string().replace('*', "www")
    };

    let mut page = Page::front(route.port.target_in(template)?, format!("{scheme}://{host}"));
    if !route.rules.strip {
        page.path.clone_from(&route.path);
    }
    Some(page)
}

fn page_of_port(published: u16, target: u16, protocol: AppProtocol) -> Option<Page> {
    let page = Page::front(target, localhost(published));
    let seems_http = (is_web_port(published) || is_web_port(target)) && !is_other_protocol(target);
    match protocol {
        AppProtocol::Http => Some(page),
        AppProtocol::Tcp if seems_http => Some(Page { is_guess: target != 80, ..page }),
        AppProtocol::Tcp | AppProtocol::Udp | AppProtocol::Http2 => None,
    }
}

fn localhost(port: u16) -> String {
    format!("http://localhost:{port}")
}

/// Whether the proxy sends nothing to this port that the smoke test can't: HTTP/2, TLS or a PROXY
/// header.
fn takes_plain_http(published: &PublishedPort, template: &Template) -> bool {
    let sends_header =
        matches!(published.options.proxy_protocol, ProxyProtocol::Send | ProxyProtocol::Both);
    !sends_header
        && !published.options.upstream_tls
        && published.app_in(template) != AppProtocol::Http2
}

/// Whether web servers or frameworks use a port by default.
pub(crate) fn is_web_port(port: u16) -> bool {
    WEB_PORTS.iter().any(|range| range.contains(&port))
}

/// Ports whose servers may log an HTTP request as an attack, or ban its sender.
const fn is_other_protocol(port: u16) -> bool {
    let is_system_service = port < 1024 && !matches!(port, 80 | 81);
    let is_database = matches!(port, 1433 | 3306 | 5432 | 6379 | 11211 | 27017);
    let is_broker = matches!(port, 1883 | 5672 | 9092);
    let is_tls = matches!(port, 8443 | 9443);
    is_system_service || is_database || is_broker || is_tls
}
