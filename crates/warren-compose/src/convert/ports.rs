//! Converts `ports` and `expose`.

use super::Member;
use super::reader::{ServiceReader, push_unique};
use crate::node::Node;
use std::collections::BTreeSet;
use std::net::IpAddr;
use warren_core::objects::app;
use warren_core::spec::{
    AppProtocol, HTTP_PORT, Port, PortName, Protocol, PublishedPort, ServiceSpec, TargetPort,
    Template,
};

const RANDOM_PORT: &str =
    "opens no port, because a random one is useless in a cluster: write PUBLISHED:TARGET";
const ROUTED_PORT: &str = "leaves port 80 to the routes, so this port only gets the requests of a route that points to it";

/// The prefix of the names of ports that are proxied as HTTP/1.
const HTTP: &str = "http";
/// The prefix of the names of ports whose bytes pass unchanged, but whose pages and requests are
/// checked.
const TCP_WITH_HTTP: &str = "tcp-http";

/// One port in the long form. The loader splits a range into single ports, which have the same
/// position.
struct Mapping {
    /// Absent for all addresses.
    address: Option<IpAddr>,
    /// Absent if Docker would choose one.
    published: Option<u16>,
    target: u16,
    protocol: Protocol,
}

impl ServiceReader<'_, '_> {
    pub(super) fn set_ports(&mut self, spec: &mut ServiceSpec) {
        if let Some(mode) = &spec.template.container.network_mode {
            let Some(ports) = self.node.get("ports") else { return };
            if let Some(owner) = self.network_owner() {
                self.refuse(
                    ports,
                    "ports",
                    format!("move them to {owner}, whose network this service uses"),
                );
            } else {
                self.note(
                    ports,
                    "ports",
                    format!("has no effect with `network_mode: {mode}`, as under Compose"),
                );
            }
            return;
        }

        let exposed_ports = self.node.items("expose").iter().filter_map(Node::as_str);
        let mut http_candidates: BTreeSet<u16> =
            exposed_ports.filter_map(|port| port.trim_end_matches("/tcp").parse().ok()).collect();
        let http_ports = self.http_ports();
        let checked_ports = self.ports_in_health_check();

        // Loading expanded each range into single ports. Group them by their position in the file
        // to rebuild it.
        for entry in self.node.items("ports").chunk_by(|one, next| one.at == next.at) {
            let mut ranges = Vec::new();
            for node in entry {
                let Some(Mapping { address, published, target, protocol }) = self.mapping(node)
                else {
                    continue;
                };
                let Some(published) = published else {
                    if protocol == Protocol::Tcp {
                        http_candidates.insert(target);
                    }
                    self.note(node, "ports", RANDOM_PORT);
                    continue;
                };

                if self.yields_to_route(node) {
                    http_candidates.insert(target);
                    self.note(node, "ports", ROUTED_PORT);
                    continue;
                }

                // A host port is open on all addresses, so one that names an address is published
                // instead.
                if node.str_at("mode") == Some("host") && address.is_none() {
                    let port =
                        Port { name: None, container: target, protocol, host: Some(published) };
                    push_unique(&mut spec.template.ports, port);
                    continue;
                }

                let app = match protocol {
                    Protocol::Udp => AppProtocol::Udp,
                    Protocol::Tcp if http_ports.contains(&target) => AppProtocol::Http,
                    Protocol::Tcp => AppProtocol::Tcp,
                };
                if app == AppProtocol::Http
                    || (app == AppProtocol::Tcp && checked_ports.contains(&target))
                {
                    http_candidates.insert(target);
                }
                let port = PublishedPort::new(published, TargetPort::Number(target));
                extend_ranges(&mut ranges, PublishedPort { address, app: Some(app), ..port });
            }

            for range in ranges {
                push_unique(&mut spec.publish, range);
            }
        }

        self.name_http_ports(&mut spec.template, http_candidates, &http_ports, &checked_ports);
    }

    /// Whether an entry of `ports` asks for port 80, which all routes share. It's usually the web
    /// port that the route is meant for.
    fn yields_to_route(&self, port: &Node) -> bool {
        let published = port.str_at("published").and_then(|number| number.parse().ok());
        let is_tcp = port.str_at("protocol").is_none_or(|name| name.eq_ignore_ascii_case("tcp"));

        // A route would make a private port public.
        let own_address = port.str_at("host_ip").filter(|address| !address.is_empty());
        let address = own_address.or_else(|| self.default_host_address());
        let is_public = matches!(address, None | Some("" | "0.0.0.0" | "::"));

        let is_plain = is_tcp && is_public && port.str_at("mode") != Some("host");
        published == Some(HTTP_PORT) && is_plain && self.has_routes()
    }

    /// The ports that carry HTTP according to `app_protocol` or a route. Other ports stay TCP,
    /// because guessing wrong would break them.
    fn http_ports(&self) -> BTreeSet<u16> {
        let is_http = |port: &&Node| {
            port.str_at("app_protocol") == Some("http") || self.yields_to_route(port)
        };
        self.node.items("ports").iter().filter(is_http).filter_map(target_of).collect()
    }

    /// The ports that the health check calls with an `http://` URL. They respond to HTTP, but may
    /// also speak gRPC, as etcd's does, or be a forward proxy.
    fn ports_in_health_check(&self) -> BTreeSet<u16> {
        let words = self.node.items("healthcheck.test").iter().filter_map(Node::as_str);
        let urls = words.flat_map(|word| word.split("http://").skip(1));
        urls.filter_map(local_port).collect()
    }

    fn mapping(&mut self, node: &Node) -> Option<Mapping> {
        let target = node.int_at("target").unwrap_or_default().to_string();
        let protocol = node.str_at("protocol").unwrap_or("tcp").to_ascii_lowercase();

        // Of a range, Docker would choose any free port.
        let published = match node.str_at("published").and_then(|range| range.split('-').next()) {
            None | Some("" | "0") => None,
            Some(first) => Some(self.parse_number(node, "ports", first)?),
        };
        let own_address = node.str_at("host_ip").filter(|address| !address.is_empty());
        let address = match own_address.or_else(|| self.default_host_address()) {
            None | Some("" | "0.0.0.0" | "::") => None,
            Some(address) => Some(self.parse(node, "ports", address)?),
        };

        Some(Mapping {
            address,
            published,
            target: self.parse_number(node, "ports", &target)?,
            protocol: self.parse(node, "ports", &protocol)?,
        })
    }

    /// Names the `candidates` that carry HTTP, so that their requests are judged.
    fn name_http_ports(
        &self,
        template: &mut Template,
        mut candidates: BTreeSet<u16>,
        http_ports: &BTreeSet<u16>,
        checked_ports: &BTreeSet<u16>,
    ) {
        // A route without a port of its own goes to the only one that there is.
        if self.has_routes() && candidates.is_empty() {
            candidates.extend(self.node.items("ports").iter().filter_map(target_of));
        }
        let is_routed = self.has_routes() && candidates.len() == 1;

        for container in candidates {
            if template.ports.iter().any(|port| port.container == container) {
                // It's a host port.
                continue;
            }

            let name = if is_routed || http_ports.contains(&container) {
                port_name(HTTP, container)
            } else if checked_ports.contains(&container) {
                port_name(TCP_WITH_HTTP, container)
            } else {
                continue;
            };
            template.ports.push(Port { name, container, protocol: Protocol::Tcp, host: None });
        }
    }
}

/// Publishes a TCP port as HTTP if the service's final list of ports names it so, whether by
/// `x-warren` or because of a route. As TCP, its requests would bypass the analysis.
pub(super) fn apply_named_protocols(spec: &mut ServiceSpec) {
    for port in &mut spec.publish {
        let named = PublishedPort { app: None, ..port.clone() }.app_in(&spec.template);
        if port.count == 1 && port.app == Some(AppProtocol::Tcp) && named.has_requests() {
            port.app = Some(named);
        }
    }
}

/// Takes the proxy out of the traffic between peers. It only forwards to ready tasks, but MinIO's
/// members, for example, have to reach each other on their HTTP port before any is ready. The
/// kernel forwards unnamed ports regardless.
pub(super) fn bypass_proxy_between_peers(members: &mut [Member]) {
    let in_release: Vec<_> = members.iter().map(as_release_member).collect();

    for (member, own) in members.iter_mut().zip(&in_release) {
        if !in_release.iter().any(|other| other.is_peer_of(own)) {
            continue;
        }

        // This fails if a route or a setting needs the name.
        let mut spec = member.spec.clone();
        spec.template.ports.retain(|port| {
            [HTTP, TCP_WITH_HTTP]
                .iter()
                .all(|prefix| port.name != port_name(prefix, port.container))
        });
        if let Ok(spec) = spec.checked() {
            member.spec = spec;
        }
    }
}

fn as_release_member(member: &Member) -> app::Member {
    let after =
        member.after.iter().filter_map(|(name, condition)| Some((name.parse().ok()?, *condition)));
    app::Member { after: after.collect(), ..app::Member::new(member.spec.clone()) }
}

fn port_name(prefix: &str, port: u16) -> Option<PortName> {
    PortName::parse(&format!("{prefix}-{port}")).ok()
}

/// Adds the next port of an entry. It starts a new range if it speaks another protocol than the one
/// before it.
fn extend_ranges(ranges: &mut Vec<PublishedPort>, port: PublishedPort) {
    match ranges.last_mut() {
        Some(last) if continues(last, &port) => last.count += 1,
        Some(_) | None => ranges.push(port),
    }
}

fn continues(range: &PublishedPort, next: &PublishedPort) -> bool {
    let TargetPort::Number(first_target) = range.to else { return false };
    range.app == next.app
        && range.address == next.address
        && range.port.checked_add(range.count) == Some(next.port)
        && first_target
            .checked_add(range.count)
            .is_some_and(|target| next.to == TargetPort::Number(target))
}

pub(super) fn target_of(port: &Node) -> Option<u16> {
    u16::try_from(port.int_at("target")?).ok()
}

/// The port of a URL without its scheme, if it points to the container itself.
fn local_port(url: &str) -> Option<u16> {
    let authority = url
        .split(|letter: char| !letter.is_ascii_alphanumeric() && !".:-".contains(letter))
        .next()?;
    match authority.split_once(':').unwrap_or((authority, "80")) {
        ("localhost" | "127.0.0.1" | "0.0.0.0", port) => port.parse().ok(),
        _ => None,
    }
}
