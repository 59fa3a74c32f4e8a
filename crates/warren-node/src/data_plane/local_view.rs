//! The leader's traffic view, adapted to this node. Where a virtual address wouldn't work, the
//! service's names resolve to its tasks instead. The splits that root has set replace those of the
//! leader.

use super::{OpenSockets, dashboard_routes};
use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use tokio::sync::watch;
use warren_core::id::{NodeId, RevisionNumber};
use warren_core::paths::Paths;
use warren_core::spec::{AddressMode, PublishedPort, ServiceName};
use warren_core::traffic::{Host, ServiceTraffic, TTL_LIVE, TrafficView};
use warren_core::units::Weight;
use warren_proxy::control::SocketName;

/// The traffic splits that root has set on this node.
pub(super) type Splits = BTreeMap<ServiceName, Vec<(RevisionNumber, Weight)>>;

/// What the local view is made from.
pub(super) struct Inputs {
    /// The leader's view.
    pub(super) traffic: watch::Receiver<Arc<TrafficView>>,
    pub(super) splits: watch::Receiver<Arc<Splits>>,
    pub(super) sockets: watch::Receiver<Arc<OpenSockets>>,
    /// Whether the kernel forwards virtual addresses.
    pub(super) forwards: watch::Receiver<bool>,
    pub(super) paths: watch::Receiver<Option<Paths>>,
}

/// Keeps `local` in sync with the leader's view. Never returns.
pub(super) async fn follow(
    own: NodeId,
    inputs: Inputs,
    dashboard: Option<u16>,
    local: watch::Sender<Arc<TrafficView>>,
) {
    let Inputs { mut traffic, mut splits, mut sockets, mut forwards, mut paths } = inputs;
    loop {
        let view = Arc::clone(&traffic.borrow_and_update());
        let open_sockets = Arc::clone(&sockets.borrow_and_update());
        let kernel_forwards = *forwards.borrow_and_update();
        let mut new_view =
            adapt(&view, own, &splits.borrow_and_update(), &open_sockets, kernel_forwards);
        if let Some(paths) = &*paths.borrow_and_update() {
            paths.avoid_broken(&mut new_view);
        }

        let new_view = dashboard_routes::apply(new_view, own, dashboard);
        local.send_if_modified(|old_view| {
            let is_new = *old_view != new_view;
            *old_view = new_view;
            is_new
        });

        tokio::select! {
            Ok(()) = traffic.changed() => {}
            Ok(()) = splits.changed() => {}
            Ok(()) = sockets.changed() => {}
            Ok(()) = forwards.changed() => {}
            Ok(()) = paths.changed() => {}
            // The node is stopping.
            else => std::future::pending().await,
        }
    }
}

/// Adapts `view` to the node `own`.
fn adapt(
    view: &Arc<TrafficView>,
    own: NodeId,
    splits: &Splits,
    open_sockets: &OpenSockets,
    kernel_forwards: bool,
) -> Arc<TrafficView> {
    let me = view.hosts.values().find(|host| host.node == own);

    let mut changed_services = Vec::new();
    for (name, service) in &view.services {
        let split = splits.get(name);
        let needs_fallback = !kernel_forwards && service.virtual_address.is_some();
        if split.is_none() && !needs_fallback {
            continue;
        }

        let mut service = ServiceTraffic::clone(service);
        // Without the kernel's rules, fall back to a loopback address, or else to the tasks' own
        // addresses.
        if needs_fallback {
            if let Some(me) = me
                && let Some(address) = serve_on_loopback(&mut service, me, open_sockets)
                && service.address_mode == AddressMode::Virtual
            {
                service.virtual_address = Some(address);
            } else {
                service.address_mode = AddressMode::Tasks;
            }
        }
        if let Some(weights) = split {
            service.weights.clone_from(weights);
            service.stand_ins.clear();
            service.split = None;
            service.ttl = TTL_LIVE;
            service.is_set_here = true;
        }
        changed_services.push((name.clone(), Arc::new(service)));
    }

    let hides_clients = !kernel_forwards && me.is_some_and(|me| me.subnet.is_some());
    if changed_services.is_empty() && !hides_clients {
        return Arc::clone(view);
    }

    let mut adapted = TrafficView::clone(view);
    adapted.services.extend(changed_services);
    if let Some(me) = adapted.hosts.values_mut().find(|host| host.node == own) {
        me.hides_clients = hides_clients;
    }
    Arc::new(adapted)
}

/// On a node whose tasks are processes, moves the virtual address's ports to its loopback
/// equivalent. Returns that address if all its ports are open.
fn serve_on_loopback(
    service: &mut ServiceTraffic,
    me: &Host,
    open: &OpenSockets,
) -> Option<Ipv4Addr> {
    me.virtual_share?;

    let mut address = None;
    let mut are_open = true;
    for published in &mut service.published {
        let Some(shared) = published.virtual_address() else { continue };
        let own = me.virtual_address(shared)?;
        let at = SocketAddr::from((own, published.port.port));
        are_open &= open.contains_key(&SocketName::published(at, published.app.transport()));

        let port = PublishedPort { address: Some(own.into()), ..(*published.port).clone() };
        published.port = Arc::new(port);
        address = Some(own);
    }
    if are_open { address } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::{IpAddr, TcpListener};
    use warren_core::id::TaskId;
    use warren_core::spec::{AppProtocol, HostName, Protocol, TargetPort};
    use warren_core::traffic::{Endpoint, PublishedTraffic, SplitRules};

    const OWN: NodeId = NodeId(1);
    const SHARED: Ipv4Addr = Ipv4Addr::new(10, 211, 0, 5);

    fn name(text: &str) -> ServiceName {
        ServiceName::parse(text).unwrap()
    }

    /// A view with a node that has this virtual loopback subnet, and `web` with port 80 on its
    /// virtual address. One task of its stable revision is ready.
    fn view(virtual_share: Option<&str>) -> Arc<TrafficView> {
        let port = PublishedPort {
            address: Some(SHARED.into()),
            ..PublishedPort::new(80, TargetPort::Number(80))
        };
        let published = PublishedTraffic {
            port: Arc::new(port),
            app: AppProtocol::Tcp,
            targets: vec![(RevisionNumber(1), 80)],
        };
        let endpoint = Endpoint {
            task: TaskId(1),
            revision: RevisionNumber(1),
            node: OWN,
            address: [10, 210, 0, 2].into(),
            ready: true,
        };
        let web = ServiceTraffic {
            endpoints: vec![endpoint],
            virtual_address: Some(SHARED),
            address_mode: AddressMode::Virtual,
            published: vec![published],
            stable: Some(RevisionNumber(1)),
            split: Some(Arc::new(SplitRules::default())),
            ..ServiceTraffic::default()
        };
        let virtual_share = virtual_share.map(|share| share.parse().unwrap());
        let me = Host { virtual_share, ..Host::plain(OWN, IpAddr::from([192, 0, 2, 1])) };
        let services = [("web", web), ("db", ServiceTraffic::default())];
        let services = services.map(|(text, traffic)| (name(text), Arc::new(traffic))).into();
        let hosts = [(HostName::parse("m1").unwrap(), me)].into();
        Arc::new(TrafficView { epoch: 7, services, hosts, ..TrafficView::default() })
    }

    fn opened(address: &str) -> OpenSockets {
        let any = TcpListener::bind("127.0.0.1:0").unwrap();
        let name = SocketName::published(address.parse().unwrap(), Protocol::Tcp);
        [(name, Arc::new(any.into()))].into()
    }

    /// The address of `web` on this node, unless its names resolve to tasks.
    fn resolved(
        view: &Arc<TrafficView>,
        open: &OpenSockets,
        kernel_forwards: bool,
    ) -> Option<String> {
        let adapted = adapt(view, OWN, &Splits::new(), open, kernel_forwards);
        let web = &adapted.services[&name("web")];
        let address = web.virtual_address.filter(|_| web.address_mode != AddressMode::Tasks);
        address.map(|address| address.to_string())
    }

    #[test]
    fn containers_get_the_virtual_address_only_if_the_kernel_forwards_it() {
        assert_eq!(resolved(&view(None), &OpenSockets::new(), true).as_deref(), Some("10.211.0.5"));
        assert_eq!(resolved(&view(None), &opened("10.211.0.5:80"), false), None);
    }

    #[test]
    fn processes_get_a_loopback_address_only_while_its_ports_are_open() {
        let view = view(Some("127.128.4.0/22"));
        assert_eq!(resolved(&view, &opened("127.128.4.5:81"), false), None);
        let found = resolved(&view, &opened("127.128.4.5:80"), false);
        assert_eq!(found.as_deref(), Some("127.128.4.5"));
    }

    #[test]
    fn connections_continue_after_the_name_resolves_to_tasks_again() {
        let mut former = TrafficView::clone(&view(Some("127.128.4.0/22")));
        let web = former.services.get_mut(&name("web")).unwrap();
        Arc::make_mut(web).address_mode = AddressMode::Tasks;
        let open = opened("127.128.4.5:80");
        let adapted = adapt(&Arc::new(former), OWN, &Splits::new(), &open, false);
        let web = &adapted.services[&name("web")];
        assert_eq!(web.address_mode, AddressMode::Tasks);
        assert_eq!(web.published[0].port.address, Some(IpAddr::from([127, 128, 4, 5])));
    }

    #[test]
    fn a_split_that_root_has_set_also_applies_without_a_leader() {
        let (view, new) = (view(None), RevisionNumber(2));
        let splits = Splits::from([(name("web"), vec![(new, Weight::FULL)])]);
        let adapted = adapt(&view, OWN, &splits, &OpenSockets::new(), true).cut_off();
        let web = &adapted.services[&name("web")];
        assert_eq!((&web.weights[..], &web.split), (&[(new, Weight::FULL)][..], &None));
        assert_eq!(adapted.epoch, view.epoch);
    }

    #[test]
    fn a_view_that_needs_no_changes_is_not_copied() {
        let mut plain = TrafficView::clone(&view(None));
        plain.services.remove(&name("web"));
        let plain = Arc::new(plain);
        assert!(Arc::ptr_eq(
            &adapt(&plain, OWN, &Splits::new(), &OpenSockets::new(), false),
            &plain
        ));
    }
}
