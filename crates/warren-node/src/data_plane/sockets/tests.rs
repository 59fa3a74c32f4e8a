//! When a node opens and closes its ports.

use super::*;
use std::net::TcpListener;
use warren_core::spec::ServiceName;

/// A published port of `web`.
fn published() -> PortUse {
    PortUse::Published(ServiceName::parse("web").unwrap())
}

fn sockets() -> Sockets {
    let settings = SocketSettings {
        node: NodeId(1),
        publish_addresses: BTreeSet::new(),
        ingress: true,
        pool: Ipv4Net::default(),
        workers: NonZeroUsize::MIN,
        sockets_max: 100,
    };
    Sockets::new(settings, OpenSockets::new(), &[]).unwrap()
}

#[tokio::test]
async fn a_published_port_closes_only_after_a_while_without_tasks() {
    let mut sockets = sockets();
    let name = SocketName::published("127.0.0.1:0".parse().unwrap(), Protocol::Tcp);
    let wanted = Wanted::from([(name, published())]);
    let (none, begun) = (Wanted::new(), Instant::now());
    let mut is_open = |wanted: &Wanted, seconds: u64| {
        let problems = sockets.publish(wanted, begun + Duration::from_secs(seconds));
        assert_eq!(problems, Problems::new());
        sockets.open.contains_key(&name)
    };
    assert!(is_open(&wanted, 0) && is_open(&none, 1) && is_open(&none, 10));
    assert!(is_open(&wanted, 10), "a task is back");
    assert!(is_open(&none, 12) && is_open(&none, 21) && !is_open(&none, 22));
}

#[tokio::test]
async fn a_port_that_is_in_use_is_a_problem_until_it_is_free() {
    // On 127.0.0.1, another test could get the port as soon as it's free.
    let taken = TcpListener::bind("127.0.0.77:0").unwrap();
    let address = taken.local_addr().unwrap();
    let name = SocketName::published(address, Protocol::Tcp);
    let wanted = Wanted::from([(name, published())]);
    let mut sockets = sockets();
    let problems = sockets.publish(&wanted, Instant::now());
    let problem = &problems.first().unwrap().text;
    let begins = format!("port {}/tcp of service web is not open on 127.0.0.77: ", address.port());
    assert!(problem.starts_with(&begins), "{problem}");
    assert!(problem.contains(&format!("(process {})", std::process::id())), "{problem}");
    drop(taken);
    assert_eq!(sockets.publish(&wanted, Instant::now()), Problems::new());
    assert!(sockets.open.contains_key(&name));
}

#[tokio::test]
async fn published_ports_cannot_exhaust_file_descriptors() {
    let mut sockets = sockets();
    sockets.settings.sockets_max = 1;
    let names = ["127.0.0.1:0", "127.0.0.2:0"];
    let names = names.map(|ip| SocketName::published(ip.parse().unwrap(), Protocol::Tcp));
    let wanted = Wanted::from(names.map(|name| (name, published())));
    let problems = sockets.publish(&wanted, Instant::now());
    assert!(sockets.open.keys().eq([&names[0]]), "{:?}", sockets.open);
    assert!(problems.first().unwrap().text.contains("LimitNOFILE"), "{problems:?}");
}

#[tokio::test]
async fn a_published_port_that_routes_get_stays_open() {
    let mut sockets = sockets();
    let before = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = before.local_addr().unwrap();
    let name = SocketName::published(address, Protocol::Tcp);
    sockets.open.insert(name, Arc::new(before.into()));
    let name = SocketName { purpose: SocketUse::IngressHttp, ..name };
    let wanted = Wanted::from([(name, PortUse::Routes)]);
    assert_eq!(sockets.publish(&wanted, Instant::now()), Problems::new());
    assert!(sockets.open.keys().eq([&name]), "{:?}", sockets.open);
}

#[tokio::test]
async fn route_port_in_use_has_its_own_hint() {
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap();
    let published = SocketName::published(address, Protocol::Tcp);
    let name = SocketName { purpose: SocketUse::IngressHttps, ..published };
    let mut sockets = sockets();
    let wanted = Wanted::from([(name, PortUse::Routes)]);
    let problems = sockets.publish(&wanted, Instant::now());
    let problem = &problems.first().unwrap().text;
    let begins = format!("port {}/tcp for the routes of services is not open", address.port());
    assert!(problem.starts_with(&begins) && problem.contains("--ingress off"), "{problem}");
}

#[tokio::test]
async fn only_a_configured_address_that_is_missing_is_a_problem() {
    // This range is reserved for documentation, so no machine has it.
    let address: SocketAddr = "192.0.2.1:18080".parse().unwrap();
    let wanted = Wanted::from([(SocketName::published(address, Protocol::Tcp), published())]);
    let mut sockets = sockets();
    assert_eq!(sockets.publish(&wanted, Instant::now()), Problems::new());
    sockets.settings.publish_addresses.insert(address.ip());
    let problems = sockets.publish(&wanted, Instant::now());
    assert!(problems.first().unwrap().text.contains("correct --publish-address"), "{problems:?}");
}

#[tokio::test]
async fn a_virtual_address_leaves_its_port_to_the_host() {
    let taken = TcpListener::bind("0.0.0.0:0").unwrap();
    let address = SocketAddr::from(([10, 211, 0, 5], taken.local_addr().unwrap().port()));
    let name = SocketName::published(address, Protocol::Tcp);
    let wanted = Wanted::from([(name, PortUse::Virtual(ServiceName::parse("web").unwrap()))]);
    let mut sockets = sockets();
    assert_eq!(sockets.publish(&wanted, Instant::now()), Problems::new());
    assert_eq!(SocketName::of(&name.render(), &sockets.open[&name]), Some(name));
}

#[tokio::test]
async fn dns_sockets_of_an_earlier_run_are_used_again() {
    let before = sockets_with_dns(OpenSockets::new(), "127.0.0.1:0");
    let open: OpenSockets = before.open.clone();
    let again = sockets_with_dns(open.clone(), "127.0.0.1:0");
    assert_eq!(again.dns(), before.dns());
    assert_eq!(again.open.len(), 2, "one for TCP and one for UDP");
    let mut other = sockets_with_dns(open, "127.0.0.2:0");
    assert_ne!(other.dns(), before.dns());
    assert_eq!(other.serve_dns(None), None);
    assert!(other.open.keys().all(|name| name.address.ip() == IpAddr::from([127, 0, 0, 2])));
}

fn sockets_with_dns(open: OpenSockets, address: &str) -> Sockets {
    let Sockets { settings, .. } = sockets();
    Sockets::new(settings, open, &[address.parse().unwrap()]).unwrap()
}
