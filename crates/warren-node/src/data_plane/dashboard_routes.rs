//! Points the routes of the dashboard's service at this node's dashboard instead of at its tasks.

use std::net::Ipv4Addr;
use std::sync::Arc;
use warren_core::id::{NodeId, RevisionNumber, TaskId};
use warren_core::spec::{AppProtocol, ServiceName};
use warren_core::traffic::{Endpoint, RouteTraffic, ServiceTraffic, TrafficView};

/// The placeholder task for the dashboard. Real task IDs start higher.
const TASK: TaskId = TaskId(0);
/// The revision of that task.
const REVISION: RevisionNumber = RevisionNumber(1);

/// Returns `view` with the dashboard's routes pointing to this port on the node `own`. Plain HTTP
/// routes get no backend, because visitors would send their access tokens in cleartext.
pub(super) fn apply(
    view: Arc<TrafficView>,
    own: NodeId,
    dashboard_port: Option<u16>,
) -> Arc<TrafficView> {
    let Some(port) = dashboard_port else { return view };
    let name = ServiceName::dashboard();
    let Some(service) = view.services.get(&name) else { return view };

    let routes = service.routes.iter().map(|traffic| {
        let is_secure = traffic.route.tls.is_on();
        let targets = is_secure.then_some((REVISION, port)).into_iter().collect();
        RouteTraffic { route: Arc::clone(&traffic.route), app: AppProtocol::Http, targets }
    });
    let endpoint = Endpoint {
        task: TASK,
        revision: REVISION,
        node: own,
        address: Ipv4Addr::LOCALHOST,
        ready: true,
    };
    let local_service = ServiceTraffic {
        routes: routes.collect(),
        endpoints: vec![endpoint],
        ..ServiceTraffic::default()
    };

    let mut adapted = TrafficView::clone(&view);
    adapted.services.insert(name, Arc::new(local_service));
    Arc::new(adapted)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;
    use std::net::IpAddr;
    use warren_core::spec::HostName;
    use warren_core::traffic::Host;
    use warren_core::traffic::route::Routes;

    #[test]
    fn only_https_routes_reach_the_dashboard() {
        let routes = ["warren.example,to=80,tls=auto", "plain.example,to=80"];
        let routes = routes.map(|route| RouteTraffic {
            route: Arc::new(route.parse().unwrap()),
            app: AppProtocol::Http,
            targets: Vec::new(),
        });
        let service = ServiceTraffic { routes: routes.into(), ..ServiceTraffic::default() };
        let own = NodeId(3);
        let host = Host::plain(own, IpAddr::from([192, 0, 2, 1]));
        let view = Arc::new(TrafficView {
            services: [(ServiceName::dashboard(), Arc::new(service))].into(),
            hosts: [(HostName::parse("c").unwrap(), host)].into(),
            ..TrafficView::default()
        });
        assert_eq!(apply(Arc::clone(&view), own, None), view);
        let led = apply(view, own, Some(4711));
        let routes = Routes::new(&led, own, &BTreeSet::new());
        let backends = |host: &str| -> Vec<String> {
            let route = routes.find_host(host, "/rollouts").unwrap();
            route.backends().map(|backend| backend.address.to_string()).collect()
        };
        assert_eq!(backends("warren.example"), ["127.0.0.1:4711"]);
        assert_eq!(backends("plain.example"), [""; 0]);
    }
}
