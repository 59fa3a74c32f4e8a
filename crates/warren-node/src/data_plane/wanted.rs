//! The ports that the data plane of this node needs for the current traffic, besides DNS.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use warren_core::id::NodeId;
use warren_core::node_problem::PortUse;
use warren_core::spec::{AddressMode, HTTP_PORT, HTTPS_PORT, Protocol};
use warren_core::traffic::route;
use warren_core::traffic::{Host, PublishedTraffic, ServiceTraffic, TrafficView};
use warren_proxy::control::SocketName;
use warren_wire::internal::SocketUse;

/// The sockets that a node needs.
pub(super) type Wanted = BTreeMap<SocketName, PortUse>;

/// The sockets that the node `own` needs for `view`. `addresses` are those for published ports and
/// routes. There are none if the node is not an entry point.
pub(super) fn wanted(view: &TrafficView, own: NodeId, addresses: &BTreeSet<IpAddr>) -> Wanted {
    sockets(view, own, addresses, IdlePorts::Closed)
}

/// Like [`wanted`], plus the sockets that the node will need as soon as their services have a task.
pub(super) fn expected(view: &TrafficView, own: NodeId, addresses: &BTreeSet<IpAddr>) -> Wanted {
    sockets(view, own, addresses, IdlePorts::Included)
}

/// What to do about a published port that only opens once its service has a task.
#[derive(Clone, Copy, PartialEq, Eq)]
enum IdlePorts {
    Closed,
    Included,
}

fn sockets(
    view: &TrafficView,
    own: NodeId,
    addresses: &BTreeSet<IpAddr>,
    idle: IdlePorts,
) -> Wanted {
    let Some(me) = view.hosts.values().find(|host| host.node == own) else { return Wanted::new() };
    let reachable_nodes: BTreeSet<NodeId> =
        view.hosts.values().filter(|host| route::reaches(me, host)).map(|host| host.node).collect();

    let mut wanted = route_sockets(view, addresses);
    for (name, service) in &view.services {
        for published in &service.published {
            let port = &published.port;
            let mut add_sockets = |ip: IpAddr, port_use: &PortUse| {
                for number in port.port..=port.last() {
                    let address = SocketAddr::new(ip, number);
                    let socket = SocketName::published(address, published.app.transport());
                    wanted.insert(socket, port_use.clone());
                }
            };

            if let Some(shared_address) = published.virtual_address() {
                // Keep it open even without a task, to respond that there is none. Clients cache
                // the address for a long time.
                if let Some(local_address) = me.virtual_address(shared_address)
                    && is_proxied(published, service, me)
                {
                    add_sockets(local_address.into(), &PortUse::Virtual(name.clone()));
                }
            } else if is_served(published, service, &reachable_nodes, idle) {
                let port_use = PortUse::Published(name.clone());
                for &ip in addresses {
                    if port.address.is_none_or(|only| only == ip) {
                        add_sockets(ip, &port_use);
                    }
                }
            }
        }
    }
    wanted
}

/// Whether the proxy on the node `me` serves this port of a virtual address.
fn is_proxied(port: &PublishedTraffic, service: &ServiceTraffic, me: &Host) -> bool {
    match me.virtual_share {
        // Tasks are processes, so there are no kernel rules, and the proxy serves every protocol.
        Some(_) => service.address_mode == AddressMode::Virtual,
        None => {
            service.address_mode != AddressMode::Tasks
                && (port.app.has_requests() || port.is_held_by_proxy())
        }
    }
}

/// Whether a node opens a published port, if it reaches the tasks of the nodes in `reached`. While
/// a service has no task at all, HTTP clients get status 503 with the reason. Other protocols can
/// only refuse connections, unless those are to wait.
fn is_served(
    port: &PublishedTraffic,
    service: &ServiceTraffic,
    reached: &BTreeSet<NodeId>,
    idle: IdlePorts,
) -> bool {
    let mut nodes = port.nodes(service).peekable();
    match nodes.peek() {
        Some(_) => nodes.any(|node| reached.contains(&node)),
        None => port.app.has_requests() || service.is_held || idle == IdlePorts::Included,
    }
}

/// The sockets that all routes share. They're open on every entry point, because each one serves
/// ACME challenges.
fn route_sockets(view: &TrafficView, addresses: &BTreeSet<IpAddr>) -> Wanted {
    let routes = || view.services.values().flat_map(|service| &service.routes);
    let mut ports = Vec::new();
    if routes().next().is_some() {
        ports.push((SocketUse::IngressHttp, HTTP_PORT));
    }
    if routes().any(|traffic| traffic.route.tls.is_on()) {
        ports.push((SocketUse::IngressHttps, HTTPS_PORT));
    }

    let mut wanted = Wanted::new();
    for (purpose, port) in ports {
        for &ip in addresses {
            let address = SocketAddr::new(ip, port);
            let socket = SocketName { purpose, address, protocol: Protocol::Tcp, index: 0 };
            wanted.insert(socket, PortUse::Routes);
        }
    }
    wanted
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::Ipv4Addr;
    use std::sync::Arc;
    use warren_core::id::{RevisionNumber, TaskId};
    use warren_core::spec::ServiceName;
    use warren_core::spec::{AppProtocol, HostName, IngressRoute, PublishedPort};
    use warren_core::traffic::{Endpoint, Host, RouteTraffic};

    const OWN: NodeId = NodeId(1);
    const OTHER: NodeId = NodeId(2);

    fn service(name: &str) -> ServiceName {
        ServiceName::parse(name).unwrap()
    }

    /// A view with two nodes that run containers, and one service with these published ports and a
    /// task on the node `at`.
    fn view(ports: &[&str], at: NodeId) -> TrafficView {
        let published = ports.iter().map(|text| {
            let port: PublishedPort = text.parse().unwrap();
            PublishedTraffic {
                app: port.app.unwrap_or(AppProtocol::Tcp),
                targets: vec![(RevisionNumber(1), 80)],
                port: Arc::new(port),
            }
        });
        let endpoint = Endpoint {
            task: TaskId(1),
            revision: RevisionNumber(1),
            node: at,
            address: [10, 210, 1, 2].into(),
            ready: false,
        };
        let traffic = ServiceTraffic {
            published: published.collect(),
            endpoints: vec![endpoint],
            ..ServiceTraffic::default()
        };
        let host = |node: NodeId| {
            let subnet = Some("10.210.1.0/24".parse().unwrap());
            let address = IpAddr::from([192, 0, 2, u8::try_from(node.0).unwrap()]);
            let name = HostName::parse(&format!("m{}", node.0)).unwrap();
            (name, Host { subnet, ..Host::plain(node, address) })
        };
        TrafficView {
            services: [(service("web"), Arc::new(traffic))].into(),
            hosts: [host(OWN), host(OTHER)].into(),
            ..TrafficView::default()
        }
    }

    fn names(view: &TrafficView, addresses: &[&str]) -> Vec<String> {
        let addresses = addresses.iter().map(|ip| ip.parse().unwrap()).collect();
        let wanted = wanted(view, OWN, &addresses);
        wanted.keys().map(|name| format!("{}/{}", name.address, name.protocol)).collect()
    }

    #[test]
    fn a_port_is_wanted_on_each_address_if_a_task_is_reached() {
        let ports = ["8080:80", "53:53/udp", "127.0.0.1:9000-9001:9000-9001"];
        let all = ["127.0.0.1", "192.0.2.1"];
        let expected = [
            "127.0.0.1:53/udp",
            "127.0.0.1:8080/tcp",
            "127.0.0.1:9000/tcp",
            "127.0.0.1:9001/tcp",
            "192.0.2.1:53/udp",
            "192.0.2.1:8080/tcp",
        ];
        for at in [OWN, OTHER] {
            assert_eq!(names(&view(&ports, at), &all), expected, "a task on {at}");
        }
        assert_eq!(names(&view(&ports, OWN), &["192.0.2.1"]), expected[4..], "one address");

        let mut unreached = view(&ports, OTHER);
        for host in unreached.hosts.values_mut().filter(|host| host.node == OTHER) {
            host.subnet = None;
        }
        assert_eq!(names(&unreached, &all), [""; 0], "processes of another machine");
        let mut unknown = view(&ports, OWN);
        unknown.hosts.clear();
        assert_eq!(names(&unknown, &all), [""; 0], "the node is not part of the view yet");
    }

    /// The view with these changes to its service.
    fn changed(view: &TrafficView, change: impl Fn(&mut ServiceTraffic)) -> TrafficView {
        let mut view = view.clone();
        view.services.values_mut().for_each(|service| change(Arc::make_mut(service)));
        view
    }

    #[test]
    fn without_any_task_only_http_ports_are_open() {
        let ports = ["8080:80/http", "8081:80/http2", "8082:80/tcp", "53:53/udp"];
        let view = changed(&view(&ports, OWN), |service| service.endpoints.clear());
        assert_eq!(names(&view, &["192.0.2.1"]), ["192.0.2.1:8080/tcp", "192.0.2.1:8081/tcp"]);

        let addresses = [IpAddr::from([192, 0, 2, 1])].into();
        assert_eq!(expected(&view, OWN, &addresses).len(), ports.len());
    }

    #[test]
    fn all_routes_share_two_ports_of_each_entry_point() {
        let with = |routes: &[&str]| {
            let routes = routes.iter().map(|text| RouteTraffic {
                route: Arc::new(text.parse::<IngressRoute>().unwrap()),
                app: AppProtocol::Http,
                targets: Vec::new(),
            });
            let routes: Vec<_> = routes.collect();
            changed(&view(&[], OWN), |service| service.routes.clone_from(&routes))
        };
        let plain = with(&["shop.example,to=80", "shop.example/api,to=80"]);
        assert_eq!(names(&plain, &["192.0.2.1"]), ["192.0.2.1:80/tcp"]);
        let secure = with(&["shop.example,to=80", "www.example,to=80,tls=auto"]);
        assert_eq!(names(&secure, &["192.0.2.1"]), ["192.0.2.1:80/tcp", "192.0.2.1:443/tcp"]);
        assert_eq!(names(&secure, &[]), [""; 0], "no entry point");
    }

    #[test]
    fn a_virtual_address_is_open_on_every_node_even_without_tasks() {
        let shared = Ipv4Addr::new(10, 211, 0, 5);
        let view = changed(
            &view(&["10.211.0.5:80:80/http", "10.211.0.5:5432:5432", "8080:80"], OTHER),
            |service| {
                service.virtual_address = Some(shared);
                service.endpoints.clear();
            },
        );
        assert_eq!(names(&view, &["192.0.2.1"]), ["10.211.0.5:80/tcp"]);
        assert_eq!(names(&view, &[]), ["10.211.0.5:80/tcp"], "no entry point");
        let former = changed(&view, |service| service.address_mode = AddressMode::Tasks);
        assert_eq!(names(&former, &["192.0.2.1"]), [""; 0], "the name resolves to the tasks again");
        let mut processes = changed(&view, |service| service.address_mode = AddressMode::Virtual);
        for host in processes.hosts.values_mut() {
            host.virtual_share = Some("127.128.4.0/22".parse().unwrap());
        }
        assert_eq!(names(&processes, &[]), ["127.128.4.5:80/tcp", "127.128.4.5:5432/tcp"]);
    }
}
