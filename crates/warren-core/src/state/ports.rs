//! The ports that services open on the nodes, and their routes. Each address and port belongs to
//! one service, and so does each hostname and path.

use super::State;
use crate::command::{Applied, Rejection};
use crate::objects::service::Service;
use crate::smoke::port_list;
use crate::spec::url_path::is_below;
use crate::spec::{
    Analysis, ClusterName, ClusterProxies, FileKind, IngressRoute, NodePorts, Protocol, RouteHost,
    ServiceSpec, Template,
};
use std::sync::Arc;

impl State {
    /// The proxies in front of the cluster.
    #[must_use]
    pub const fn proxies(&self) -> &Arc<ClusterProxies> {
        &self.stored.proxies
    }

    /// What people call the cluster, if they have named it.
    #[must_use]
    pub const fn name(&self) -> Option<&ClusterName> {
        self.stored.name.as_ref()
    }

    pub(super) fn update_cluster(
        &mut self,
        name: Option<ClusterName>,
        proxies: ClusterProxies,
    ) -> Applied {
        self.stored.name = name;
        self.stored.proxies = Arc::new(proxies);
        self.stored.traffic_epoch += 1;
        Applied::Done
    }

    /// Checks that external clients can reach a service in the ways that `spec` asks for.
    ///
    /// # Errors
    /// Another service has one of the ports or routes, a service would share a hostname with the
    /// dashboard, or the secret of a route does not exist.
    pub fn check_ports(&self, spec: &ServiceSpec) -> Result<(), Rejection> {
        self.check_free(spec, &spec.template)?;
        self.check_routes(spec)
    }

    fn check_routes(&self, spec: &ServiceSpec) -> Result<(), Rejection> {
        for route in &spec.routes {
            if let Some(name) =
                route.secrets().find(|name| self.stored_file(FileKind::Secret, name).is_none())
            {
                return Err(Rejection::NoFile { kind: FileKind::Secret, name: name.clone() });
            }

            let is_same = |other_route: &IngressRoute| other_route.is_at(&route.host, &route.path);
            if let Some(other) =
                self.other_services(spec).find(|other| routes_of(other).any(is_same))
            {
                let service = other.spec.name.clone();
                return Err(Rejection::RouteTaken { route: route.host_and_path(), service });
            }

            for other in self.other_services(spec) {
                if let Some(other_route) =
                    routes_of(other).find(|other_route| other_route.conflicts_with(route))
                {
                    return Err(Rejection::NotNow(format!(
                        "{} has tls={}, but service {} serves {} with tls={}; all routes of a hostname share one \
                         setting, so give one of them tls=inherit",
                        route.host_and_path(),
                        route.tls,
                        other.spec.name,
                        other_route.host_and_path(),
                        other_route.tls
                    )));
                }
            }
        }

        let other_routes = self.other_services(spec).flat_map(|other| &other.spec.routes);
        let all_routes: Vec<_> = other_routes.chain(&spec.routes).collect();
        check_redirects(&spec.routes, &all_routes)?;
        self.check_dashboard_hosts(spec)
    }

    /// Rejects another service's routes on the dashboard's hostnames, whatever their paths. Users
    /// enter their access tokens there, and that service could steal them.
    fn check_dashboard_hosts(&self, spec: &ServiceSpec) -> Result<(), Rejection> {
        let is_dashboard = spec.name.is_dashboard();
        if is_dashboard && spec.routes.iter().any(|route| route.host.is_catch_all()) {
            let why = "the dashboard needs a hostname: with `*`, any service could claim the one that people use";
            return Err(Rejection::NotNow(why.to_owned()));
        }

        for other in self.other_services(spec) {
            if !is_dashboard && !other.spec.name.is_dashboard() {
                continue;
            }

            // Whichever of the two is the dashboard, test whether its host covers the other
            // service's.
            let is_shared = |other_route: &&IngressRoute| {
                spec.routes.iter().any(|route| {
                    if is_dashboard {
                        route.host.covers(&other_route.host)
                    } else {
                        other_route.host.covers(&route.host)
                    }
                })
            };
            if let Some(other_route) = routes_of(other).find(is_shared) {
                return Err(Rejection::NotNow(format!(
                    "service {} has a route at {}, and the dashboard shares its hostnames with \
                     no other service, because people type their access tokens there: use another \
                     hostname for one of the two",
                    other.spec.name,
                    other_route.host_and_path()
                )));
            }
        }
        Ok(())
    }

    /// Refuses the node ports that another service holds. The template may be an earlier one than
    /// the spec's.
    pub(super) fn check_free(
        &self,
        spec: &ServiceSpec,
        template: &Template,
    ) -> Result<(), Rejection> {
        let wanted: Vec<_> = NodePorts::of(spec, template).collect();
        if wanted.is_empty() {
            return Ok(());
        }

        for other in self.other_services(spec) {
            let conflict = |held: NodePorts| wanted.iter().find_map(|port| port.conflict(&held));
            if let Some((port, protocol)) = held_by(other).find_map(conflict) {
                let service = other.spec.name.clone();
                return Err(Rejection::PortTaken { port, protocol, service });
            }
        }
        Ok(())
    }

    /// The services that compete with `spec` for ports and routes.
    fn other_services<'s>(
        &'s self,
        spec: &'s ServiceSpec,
    ) -> impl Iterator<Item = &'s Arc<Service>> {
        self.services().filter(move |other| other.spec.name != spec.name && !other.deleting)
    }
}

/// Rejects an update that keeps the tasks, but sends their clients from an open port to a closed
/// one. It would take effect at once, without a rollout that could notice.
pub(super) fn check_new_targets(service: &Service, new: &ServiceSpec) -> Result<(), Rejection> {
    let template = &service.spec.template;
    if new.template != *template || new.update.for_rollout().analysis.mode != Analysis::On {
        return Ok(());
    }
    let report =
        service.revisions.get(&service.current).and_then(|revision| revision.smoke.as_ref());
    let Some(sockets) = report.and_then(|report| report.sockets.as_ref()) else { return Ok(()) };

    let old_ports = tcp_targets(&service.spec);
    let new_ports = tcp_targets(new);
    let is_open = |port: &&u16| sockets.open.contains(port);

    // Files often publish a port that's never opened, so adding one is fine as long as it replaces
    // none that works.
    if new_ports.iter().filter(is_open).count() >= old_ports.iter().filter(is_open).count() {
        return Ok(());
    }
    let Some(closed) = new_ports.iter().find(|port| !is_open(port) && !old_ports.contains(port))
    else {
        return Ok(());
    };

    Err(Rejection::NotNow(format!(
        "{} was last seen listening on port {}, but not on {closed}, so its clients would get no \
         response. Correct the container's port, or change it along with the image or variable \
         that opens it",
        new.name,
        port_list(&sockets.open, "and")
    )))
}

/// The task's port behind each published TCP port and each route.
fn tcp_targets(spec: &ServiceSpec) -> Vec<u16> {
    let routed = spec.routes.iter().filter(|route| route.rules.redirect.is_none());
    let entries = spec.publish.iter().chain(routed.map(|route| &route.port));
    entries
        .filter(|entry| entry.app_in(&spec.template).transport() == Protocol::Tcp)
        .filter_map(|entry| entry.target_in(&spec.template))
        .collect()
}

/// Rejects a chain of redirects that starts at one of `own_routes` and never ends, given
/// `all_routes` of the cluster.
fn check_redirects(
    own_routes: &[IngressRoute],
    all_routes: &[&IngressRoute],
) -> Result<(), Rejection> {
    /// Browsers give up after 20 redirects.
    const HOPS_MAX: usize = 20;

    for first in own_routes {
        let hops = std::iter::successors(Some(first), |route| {
            find_route(all_routes, route.rules.redirect.as_ref()?, &first.path)
        });
        let chain: Vec<_> = hops.take(HOPS_MAX + 1).collect();

        if chain.len() > HOPS_MAX {
            let hosts: Vec<_> = chain
                .iter()
                .take(3)
                .filter_map(|route| route.rules.redirect.as_ref())
                .map(ToString::to_string)
                .collect();
            return Err(Rejection::NotNow(format!(
                "route {} redirects in a loop, to {}, …: give one of these hostnames a route without a redirect",
                first.host_and_path(),
                hosts.join(", ")
            )));
        }
    }
    Ok(())
}

/// The route that serves a request: an exact hostname wins, then the longest path. Catch-all routes
/// only serve hostnames that no route covers.
fn find_route<'a>(
    routes: &[&'a IngressRoute],
    host: &RouteHost,
    path: &str,
) -> Option<&'a IngressRoute> {
    let is_covered = routes.iter().any(|route| route.host.covers(host));
    let candidates = routes.iter().filter(|route| {
        let has_host = route.host.covers(host) || (!is_covered && route.host.is_catch_all());
        has_host && is_below(path, &route.path)
    });
    candidates.max_by_key(|route| (route.host == *host, route.path.len())).copied()
}

/// The ports that a service has now, and those that it gets without another command: when its
/// rollout rolls back, or when a queued update starts.
fn held_by(service: &Service) -> impl Iterator<Item = NodePorts> {
    let spec = &service.spec;
    let stable = service.stable.filter(|stable| *stable != service.current);
    let stable = stable.and_then(|stable| service.revisions.get(&stable));
    let after_rollback = stable.map(|stable| NodePorts::of(spec, &stable.template));

    let queued = service.queued.as_ref().map(|queued| &queued.spec);
    let queued = queued.map(|queued| NodePorts::of(queued, &queued.template));

    let current = NodePorts::of(spec, &spec.template);
    current.chain(after_rollback.into_iter().flatten()).chain(queued.into_iter().flatten())
}

/// The routes that a service has now, and those that it gets when a queued update starts.
fn routes_of(service: &Service) -> impl Iterator<Item = &IngressRoute> {
    let queued = service.queued.iter().flat_map(|queued| &queued.spec.routes);
    service.spec.routes.iter().chain(queued)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{Applied, Command, Guard};
    use crate::id::{RevisionNumber, ServiceId};
    use crate::objects::service::Actor;
    use crate::observed::Observed;
    use crate::rollout::{Back, Transition};
    use crate::spec::tests::service;
    use crate::spec::{AddressMode, Image, OnUpdate, Port, Protocol, Quantity, ServiceName};
    use crate::state::tests::Feed;
    use crate::time::ClusterTime;
    use crate::traffic::{SplitRules, service_traffic};
    use std::sync::Arc;

    fn by() -> Actor {
        Actor::named("test")
    }

    /// A service that publishes `ports`, each in the flag's syntax.
    fn publishing(name: &str, ports: &[&str]) -> ServiceSpec {
        let publish = ports.iter().map(|port| port.parse().unwrap()).collect();
        ServiceSpec { publish, ..service(name, 1) }.checked().unwrap()
    }

    /// A service with `routes`, each in the flag's syntax.
    fn with_routes(name: &str, routes: &[&str]) -> ServiceSpec {
        let routes = routes.iter().map(|route| format!("{route},to=80").parse().unwrap());
        ServiceSpec { routes: routes.collect(), ..service(name, 1) }.checked().unwrap()
    }

    /// A service whose tasks have a host port.
    fn with_host(name: &str, host: u16) -> ServiceSpec {
        let port = Port { name: None, container: 80, protocol: Protocol::Tcp, host: Some(host) };
        let mut spec = service(name, 1);
        spec.template.ports = vec![port];
        // Only one task per node can hold the port at a time.
        spec.update.max_unavailable = Quantity::Count(1);
        spec
    }

    fn create(feed: &mut Feed, spec: ServiceSpec) -> Result<ServiceId, Rejection> {
        match feed.apply(Command::CreateService { spec: Box::new(spec), by: by() })? {
            Applied::Service { id, .. } => Ok(id),
            other => panic!("{other:?}"),
        }
    }

    fn update(feed: &mut Feed, id: ServiceId, spec: ServiceSpec) -> Result<Applied, Rejection> {
        let expect = feed.state.service(id).unwrap().generation;
        let (spec, cause) = (Box::new(spec), String::new());
        let service = id;
        feed.apply(Command::UpdateService { service, expect, spec, by: by(), cause })
    }

    fn accept(feed: &mut Feed, service: ServiceId) {
        for to in [Transition::Accept, Transition::Finish] {
            let live = feed.state.service(service).unwrap().rollout.clone().unwrap();
            let rollout = live.id;
            let guard = Guard::new(live.seq, ClusterTime::START);
            feed.apply(Command::MoveRollout { service, rollout, guard, to }).unwrap();
        }
    }

    fn taken(result: Result<impl std::fmt::Debug, Rejection>, port: u16, by: &str) {
        let refused = result.unwrap_err();
        let by = ServiceName::parse(by).unwrap();
        let protocol = Protocol::Tcp;
        assert_eq!(refused, Rejection::PortTaken { port, protocol, service: by });
    }

    #[test]
    fn a_port_of_the_nodes_belongs_to_one_service() {
        let mut feed = Feed::cluster();
        let web = create(&mut feed, publishing("web", &["8080-8089:8080-8089"])).unwrap();
        taken(create(&mut feed, publishing("api", &["80:80", "8089-8090:1-2"])), 8089, "web");
        taken(create(&mut feed, with_host("api", 8081)), 8081, "web");
        let dns = create(&mut feed, publishing("dns", &["8080:53/udp"])).unwrap();
        taken(update(&mut feed, dns, publishing("dns", &["8080:53/tcp"])), 8080, "web");

        // Each address has ports of its own.
        create(&mut feed, publishing("one", &["192.0.2.1:443:443"])).unwrap();
        create(&mut feed, publishing("two", &["192.0.2.2:443:443"])).unwrap();
        taken(create(&mut feed, publishing("all", &["443:443"])), 443, "one");

        // Tasks with the same host port run on different nodes.
        create(&mut feed, with_host("a", 9000)).unwrap();
        create(&mut feed, with_host("b", 9000)).unwrap();
        taken(create(&mut feed, publishing("c", &["9000:80"])), 9000, "a");

        feed.apply(Command::DeleteService { service: web, by: by() }).unwrap();
        create(&mut feed, publishing("api", &["8089:80"])).unwrap();
    }

    #[test]
    fn virtual_addresses_reserve_no_ports() {
        let at_address = |name: &str| {
            let mut spec = ServiceSpec { address: AddressMode::Virtual, ..with_host(name, 80) };
            spec.template.ports[0].host = None;
            spec
        };
        let mut feed = Feed::cluster();
        create(&mut feed, at_address("web")).unwrap();
        create(&mut feed, at_address("api")).unwrap();
        create(&mut feed, with_host("proxy", 80)).unwrap();
    }

    #[test]
    fn the_routes_of_a_hostname_agree_on_tls() {
        let mut feed = Feed::cluster();
        create(&mut feed, with_routes("web", &["shop.example,tls=auto"])).unwrap();
        create(&mut feed, with_routes("api", &["shop.example/api", "a.example,tls=off"])).unwrap();
        let refused = create(&mut feed, with_routes("old", &["shop.example/old,tls=off"]));
        assert!(refused.unwrap_err().to_string().contains("service web serves shop.example"));
    }

    #[test]
    fn hostname_and_path_belong_to_one_service() {
        let mut feed = Feed::cluster();
        create(&mut feed, with_routes("web", &["shop.example", "shop.example/api"])).unwrap();
        create(&mut feed, with_routes("api", &["shop.example/api/v1", "api.example"])).unwrap();
        let refused = create(&mut feed, with_routes("cart", &["shop.example/api"])).unwrap_err();
        let expected = "shop.example/api already routes to service web: use another hostname or path, or remove it \
                        from web first";
        assert_eq!(refused.to_string(), expected);
        let refused = create(&mut feed, with_routes("cart", &["cart.example,tls=pem"]));
        assert!(matches!(refused, Err(Rejection::NoFile { .. })), "{refused:?}");

        // All routes share ports 80 and 443. Only those over HTTPS need the latter.
        taken(create(&mut feed, publishing("old", &["80:80"])), 80, "web");
        create(&mut feed, publishing("old", &["443:443"])).unwrap();
        taken(create(&mut feed, with_routes("cart", &["cart.example,tls=auto"])), 443, "old");
        create(&mut feed, with_routes("cart", &["cart.example"])).unwrap();
    }

    #[test]
    fn dashboard_shares_its_hostnames_with_no_other_service() {
        let mut feed = Feed::cluster();
        let refused = |feed: &mut Feed, name: &str, route: &str, by: &str| {
            let why = create(feed, with_routes(name, &[route])).unwrap_err().to_string();
            assert!(why.starts_with(&format!("service {by}, and the dashboard shares")), "{why}");
        };
        create(&mut feed, with_routes("web", &["warren.example/login", "*.example"])).unwrap();
        let held = "web has a route at warren.example/login";
        refused(&mut feed, "warren-dashboard", "warren.example", held);
        refused(&mut feed, "warren-dashboard", "*.example/x", held);

        // A wildcard of another service does no harm, because requests prefer the exact name.
        let own = ["ops.example", "*.ops.example"];
        let dashboard = create(&mut feed, with_routes("warren-dashboard", &own)).unwrap();
        let held = "warren-dashboard has a route at";
        refused(&mut feed, "evil", "ops.example/login", &format!("{held} ops.example"));
        refused(&mut feed, "evil", "a.ops.example", &format!("{held} *.ops.example"));
        let evil = create(&mut feed, with_routes("evil", &["a.b.ops.example"])).unwrap();
        let moved = update(&mut feed, evil, with_routes("evil", &["ops.example/login"]));
        assert!(matches!(moved, Err(Rejection::NotNow(_))), "{moved:?}");

        feed.apply(Command::DeleteService { service: dashboard, by: by() }).unwrap();
        update(&mut feed, evil, with_routes("evil", &["ops.example/login"])).unwrap();
    }

    #[test]
    fn new_published_ports_and_routes_change_the_traffic_and_start_no_rollout() {
        let mut feed = Feed::cluster();
        let web = create(&mut feed, service("web", 1)).unwrap();
        accept(&mut feed, web);
        for spec in [publishing("web", &["8080:80"]), with_routes("web", &["shop.example"])] {
            let epoch = feed.state.traffic_epoch();
            update(&mut feed, web, spec).unwrap();
            assert!(feed.state.traffic_epoch() > epoch);
            assert!(feed.state.service(web).unwrap().rollout.is_none());
        }
    }

    #[test]
    fn the_rules_of_a_rollout_apply_until_it_rolls_back() {
        let mut feed = Feed::cluster();
        let web = create(&mut feed, service("web", 1)).unwrap();
        accept(&mut feed, web);
        let mut next = service("web", 1);
        let mut copied = |feed: &mut Feed, image: &str, percent| {
            next.template.image = Image::parse(image).unwrap();
            next.update.mirror = percent;
            update(feed, web, next.clone()).unwrap();
            rules(feed, web).map(|rules| rules.mirror)
        };
        assert_eq!(copied(&mut feed, "web:v1", 10), None, "there is no rollout");
        assert_eq!(copied(&mut feed, "web:v2", 10), Some(10));
        assert_eq!(copied(&mut feed, "web:v2", 20), Some(20), "they can change meanwhile");
        feed.apply(rollback(web)).unwrap();
        assert_eq!(rules(&feed, web), None);
    }

    fn rules(feed: &Feed, service: ServiceId) -> Option<Arc<SplitRules>> {
        let service = feed.state.service(service).unwrap();
        service_traffic(&feed.state, &Observed::default(), service).split
    }

    #[test]
    fn the_ports_of_a_queued_update_and_of_the_stable_version_are_taken() {
        let mut feed = Feed::cluster();
        let web = create(&mut feed, with_host("web", 8080)).unwrap();
        accept(&mut feed, web);
        let next = |image: &str, ports: &[&str]| {
            let mut spec = publishing("web", ports);
            spec.template.image = Image::parse(image).unwrap();
            spec.update.on_update = OnUpdate::Queue;
            spec
        };
        update(&mut feed, web, next("web:v2", &[])).unwrap();
        taken(create(&mut feed, publishing("api", &["8080:80"])), 8080, "web");
        let queued = update(&mut feed, web, next("web:v3", &["9090:80"])).unwrap();
        assert!(matches!(queued, Applied::Queued { .. }), "{queued:?}");
        taken(create(&mut feed, publishing("api", &["9090:80"])), 9090, "web");
    }

    #[test]
    fn after_a_rollback_the_host_port_of_the_tasks_is_not_published() {
        let mut feed = Feed::cluster();
        let web = create(&mut feed, with_host("web", 8080)).unwrap();
        accept(&mut feed, web);
        let published = |feed: &Feed| {
            let service = feed.state.service(web).unwrap();
            let traffic = service_traffic(&feed.state, &Observed::default(), service);
            traffic.published.iter().map(|one| one.port.port).collect::<Vec<_>>()
        };
        update(&mut feed, web, publishing("web", &["8080:80", "9090:80"])).unwrap();
        assert_eq!(published(&feed), [8080, 9090]);
        feed.apply(rollback(web)).unwrap();
        assert_eq!(published(&feed), [9090]);
    }

    fn rollback(service: ServiceId) -> Command {
        let back = Back::Immediate;
        let reason = String::new();
        Command::RollbackService { service, rollout: None, to: None, back, by: by(), reason }
    }

    #[test]
    fn rollback_to_a_port_taken_by_another_service_is_rejected() {
        let mut feed = Feed::cluster();
        let web = create(&mut feed, with_host("web", 8080)).unwrap();
        accept(&mut feed, web);
        update(&mut feed, web, service("web", 1)).unwrap();
        accept(&mut feed, web);
        let api = create(&mut feed, publishing("api", &["8080:80"])).unwrap();
        taken(feed.apply(rollback(web)), 8080, "api");
        assert_eq!(feed.state.service(web).unwrap().current, RevisionNumber(2));
        feed.apply(Command::DeleteService { service: api, by: by() }).unwrap();
        feed.apply(rollback(web)).unwrap();
    }
}
