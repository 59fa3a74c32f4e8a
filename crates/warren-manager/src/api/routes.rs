//! Explains how a request would be routed.

use super::Snapshot;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use warren_core::id::{NodeId, RevisionNumber};
use warren_core::spec::{RouteTls, Sticky};
use warren_core::traffic::route::{Caller, Draw, Route, Routes, RoutingReason};
use warren_core::traffic::{Host, ServiceTraffic, TrafficView, service_traffic};
use warren_wire::status::{ApiError, Code};
use warren_wire::v1;

/// How many requests are simulated to find each revision's share, which is reported per mille.
const REQUESTS: u64 = 1_000;

/// Explains which service and revision would handle a request, using the same logic as the nodes.
///
/// # Errors
/// No service has such a route, or the address of the client is invalid.
pub(super) fn explain(
    snapshot: &Snapshot,
    request: v1::ExplainRouteRequest,
) -> Result<v1::ExplainRouteResponse, ApiError> {
    let client = match request.client.as_str() {
        "" => None,
        text => Some(
            text.parse::<IpAddr>()
                .map_err(|_| ApiError::field("client", format!("{text:?} is not an IP address")))?,
        ),
    };

    let view = view(snapshot, client.is_some());
    let route_on = |node| {
        let routes = Routes::new(&view, node, &BTreeSet::new());
        routes.find_host(&request.host, &request.path).cloned()
    };
    // This lookup is for finding the service, so any node ID will do.
    let found =
        route_on(NodeId(0)).and_then(|route| Some((view.services.get(&route.service)?, route)));
    let (service, route) = found.ok_or_else(|| {
        let place = format!("{}{}", request.host, request.path);
        ApiError::new(Code::NotFound, format!("no service has a route for {place}"))
            .hint("`warren route ls` shows all routes")
    })?;

    // Look the route up again as a ready task's node sees it, because other nodes may reach none of
    // the tasks.
    let task_node = service.endpoints.iter().find(|task| task.ready).map(|task| task.node);
    let route = task_node.and_then(route_on).unwrap_or(route);

    let headers = |name: &str| {
        request.headers.get(name).map(|value| vec![value.as_str()]).unwrap_or_default()
    };
    let address = client.unwrap_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED));
    let caller = Caller { address, headers: &headers, new_id: None };
    let shares = shares(&route, &caller);
    let reason = reason(service, &route, route.bound(&caller).map(|(_, why)| why), shares.len());
    let revisions = shares
        .into_iter()
        .map(|(revision, per_mille)| v1::VersionWeight { version: revision.0, per_mille });

    let (place, tls) = match &route.ingress {
        Some(ingress) => {
            let routes = snapshot.state.services().flat_map(|service| &service.spec.routes);
            (ingress.host_and_path(), RouteTls::of_host(&ingress.host, routes).to_string())
        }
        None => (String::new(), String::new()),
    };
    Ok(v1::ExplainRouteResponse {
        service: route.service.to_string(),
        route: place,
        versions: revisions.collect(),
        reason,
        tls,
    })
}

/// The traffic view, restricted to services with routes. Without a client address, address
/// stickiness is turned off.
fn view(snapshot: &Snapshot, knows_client: bool) -> TrafficView {
    let observed = snapshot.sources().observed;
    let services = snapshot.state.services().filter(|service| !service.deleting);
    let services = services.filter(|service| !service.spec.routes.is_empty()).map(|service| {
        let mut traffic = service_traffic(&snapshot.state, observed, service);
        if let Some(split) = &mut traffic.split
            && split.sticky == Sticky::Address
            && !knows_client
        {
            Arc::make_mut(split).sticky = Sticky::Off;
        }
        (service.spec.name.clone(), Arc::new(traffic))
    });
    let hosts = snapshot.state.nodes().map(|node| (node.facts.hostname.clone(), Host::of(node)));
    TrafficView { services: services.collect(), hosts: hosts.collect(), ..TrafficView::default() }
}

/// Each revision's per-mille share of requests like this one.
fn shares(route: &Route, caller: &Caller<'_>) -> BTreeMap<RevisionNumber, u32> {
    let mut shares = BTreeMap::new();
    for turn in 0..REQUESTS {
        // Each turn begins with the next task.
        let draw = Draw { turn, random: turn << 32 };
        if let Some(task) = route.choose(draw, caller, |_| true, |_| 0) {
            *shares.entry(task.revision).or_default() += 1;
        }
    }
    shares
}

fn reason(
    service: &ServiceTraffic,
    route: &Route,
    bound: Option<RoutingReason>,
    revisions: usize,
) -> String {
    let rules = service.split.as_deref().cloned().unwrap_or_default();
    match (bound, revisions) {
        (Some(RoutingReason::Rule), _) => {
            let rules: Vec<_> = rules.match_rules.iter().map(ToString::to_string).collect();
            format!("a match rule applies: {}", rules.join(" or "))
        }
        (Some(RoutingReason::Sticky), _) => {
            format!("its user stays at this version (sticky: {})", rules.sticky)
        }
        (None, 0) => format!("no task is ready: see `warren why {}`", route.service),
        (None, 1) => "this version has all traffic".to_owned(),
        (None, _) => "by traffic weight".to_owned(),
    }
}
