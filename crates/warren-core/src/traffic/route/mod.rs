//! Chooses the task that gets a request or a connection on a published port, a route or a virtual
//! address. This is the counterpart of [`answer`](crate::traffic::dns) for traffic that goes
//! through the proxy of a node.
//!
//! The revision is chosen first, and then the less busy of two random tasks of that revision (power
//! of two choices). So load never skews the split. During a rollout, the first of these that
//! applies picks the revision:
//!
//! 1. The request satisfies a match rule. It gets the new revision.
//! 2. Users are sticky. A user whose hash is below the new revision's weight gets the new revision.
//! 3. The client is a browser, and its cookie says which revision has served its page.
//! 4. The traffic split, by shuffled turns: of 100 requests at 10 %, exactly 10 reach the canary.

mod affinity;
mod asset;
mod browser;
mod guard;
mod insiders;
mod rules;
mod turns;

pub use asset::is_fingerprinted;
use insiders::Insiders;
use ipnet::Ipv4Net;
use rules::Rules;
pub use rules::{Caller, cookie_values};
pub use turns::Turns;

use crate::id::{NodeId, RevisionNumber, TaskId};
use crate::spec::{
    AppName, AppProtocol, ClusterProxies, IngressRoute, Protocol, PublishedPort, RouteTls,
    ServiceName, url_path,
};
use crate::traffic::{Endpoint, Host, PublishedTraffic, RouteTraffic, ServiceTraffic, TrafficView};
use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV4};
use std::sync::Arc;
use std::time::Duration;

/// The routing table for one node's published ports, routes and virtual addresses.
#[derive(Clone, Debug, Default)]
pub struct Routes {
    epoch: u64,
    /// By transport protocol and port, then for each address.
    ports: BTreeMap<(Protocol, u16), Vec<Arc<Route>>>,
    /// By hostname, longest path first. A wildcard's key lacks the `*`: `.shop.example`, or empty.
    hosts: BTreeMap<String, Vec<Arc<Route>>>,
    /// All tasks in the view, with or without traffic.
    tasks: Arc<BTreeSet<TaskId>>,
    /// The services whose clients should wait for a task.
    held: Arc<BTreeSet<ServiceName>>,
    /// The subnet of this node's containers, if they can see their clients' addresses.
    transparent: Option<Ipv4Net>,
    /// The proxies in front of the cluster. Each route's options include their networks.
    proxies: Arc<ClusterProxies>,
    insiders: Arc<Insiders>,
}

/// The backends and settings of one published port or route.
#[derive(Clone, Debug)]
pub struct Route {
    /// The service that publishes the port.
    pub service: ServiceName,
    /// That service's app.
    owner: Option<AppName>,
    /// The published port, with its settings. For a route, only the settings count.
    pub port: Arc<PublishedPort>,
    /// The route. Absent for a published port.
    pub ingress: Option<Arc<IngressRoute>>,
    /// The application protocol.
    pub app: AppProtocol,
    /// The epoch of the service's traffic split.
    pub split_epoch: u64,
    /// The last accepted revision of the service.
    pub stable: Option<RevisionNumber>,
    /// The revision that a rollout is replacing it with.
    pub incoming: Option<RevisionNumber>,
    /// How long a task that has lost its traffic may keep its open connections.
    pub drain: Duration,
    /// The groups with at least one ready task. All have a nonzero weight, except the new revision
    /// if there are rules.
    groups: Vec<WeightedGroup>,
    /// The sum of the weights of `groups`.
    total: u64,
    /// Who gets the new revision regardless of its weight.
    rules: Option<Arc<Rules>>,
    /// The ready tasks of revisions that have or recently had public traffic, while there's more
    /// than one revision.
    public: Vec<Backend>,
    insiders: Arc<Insiders>,
}

/// The tasks that share one weight: those of a revision, or all of them while there is neither a
/// traffic split nor a rule.
#[derive(Clone, Debug)]
struct WeightedGroup {
    weight: u64,
    /// Whether it is the new revision, for which there are rules.
    is_new: bool,
    backends: Vec<Backend>,
}

/// Why a request reaches a certain revision.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RoutingReason {
    /// A match rule applies to it.
    Rule,
    /// Its user is pinned to one revision by a sticky session.
    Sticky,
}

/// A ready task that this node can reach.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Backend {
    /// The task.
    pub task: TaskId,
    /// Its revision.
    pub revision: RevisionNumber,
    /// Where it listens.
    pub address: SocketAddrV4,
    /// Its node.
    pub node: NodeId,
    /// Whether it runs on this node.
    pub is_local: bool,
}

/// The inputs for choosing a task. The same inputs always give the same task.
#[derive(Clone, Copy, Debug)]
pub struct Draw {
    /// The position in the traffic split, from [`Turns`].
    pub turn: u64,
    /// A random number.
    pub random: u64,
}

impl Routes {
    /// Builds the routing table from a traffic view for the node `own`. Tasks in `unready` get
    /// nothing, whatever the view says: this node's own agent knows better.
    #[must_use]
    pub fn new(view: &TrafficView, own: NodeId, unready: &BTreeSet<TaskId>) -> Self {
        let own_host = view.hosts.values().find(|host| host.node == own);
        let reachable_nodes: BTreeSet<NodeId> = view
            .hosts
            .values()
            .filter(|host| own_host.is_some_and(|own_host| reaches(own_host, host)))
            .map(|host| host.node)
            .collect();
        let is_usable = |endpoint: &Endpoint| {
            endpoint.ready
                && reachable_nodes.contains(&endpoint.node)
                && !unready.contains(&endpoint.task)
        };

        let mut routes =
            Self { epoch: view.epoch, proxies: Arc::clone(&view.proxies), ..Self::default() };
        routes.insiders = Arc::new(Insiders::new(view, own));
        routes.transparent =
            own_host.filter(|host| !host.hides_clients).and_then(|host| host.subnet);

        for (name, service) in &view.services {
            if service.published.is_empty() && service.routes.is_empty() {
                continue;
            }
            let usable = service.endpoints.iter().filter(|endpoint| is_usable(endpoint)).collect();
            let rules = Rules::new(name, service).map(Arc::new);
            let insiders = Arc::clone(&routes.insiders);
            routes.add(&Origin { name, service, usable, own, rules, insiders });
        }

        // A port bound to a specific address takes precedence over one bound to all addresses, and
        // a longer path over a shorter one.
        for ports in routes.ports.values_mut() {
            ports.sort_by_key(|route| route.port.address.is_none());
        }
        for paths in routes.hosts.values_mut() {
            paths.sort_by_key(|route| Reverse(route.path().len()));
        }

        let endpoints = view.services.values().flat_map(|service| &service.endpoints);
        routes.tasks = Arc::new(endpoints.map(|endpoint| endpoint.task).collect());
        let held = view.services.iter().filter(|(_, service)| service.is_held);
        routes.held = Arc::new(held.map(|(name, _)| name.clone()).collect());
        routes
    }

    /// Adds the published ports and the routes of a service.
    fn add(&mut self, origin: &Origin<'_>) {
        for PublishedTraffic { port, app, targets } in &origin.service.published {
            let port = &self.behind_proxies(port);
            for offset in 0..port.count {
                let key = (app.transport(), port.port.saturating_add(offset));
                let route = Route::new(origin, Arc::clone(port), *app, targets, offset);
                self.ports.entry(key).or_default().push(Arc::new(route));
            }
        }

        for RouteTraffic { route: ingress, app, targets } in &origin.service.routes {
            let port = self.behind_proxies(&ingress.port);
            let route = Route::new(origin, port, *app, targets, 0);
            let route = Route { ingress: Some(Arc::clone(ingress)), ..route };
            let host = ingress.host.as_str();
            let host = host.strip_prefix('*').unwrap_or(host).to_owned();
            self.hosts.entry(host).or_default().push(Arc::new(route));
        }
    }

    fn behind_proxies(&self, port: &PublishedPort) -> Arc<PublishedPort> {
        let mut port = port.clone();
        port.options.trusted_proxies.extend(&self.proxies.trusted);
        Arc::new(port)
    }

    /// The address from which to connect to `backend`, so that it sees `client`. `None` if the
    /// replies wouldn't come back to the proxy: from another node, or to a neighbour on the same
    /// bridge.
    #[must_use]
    pub fn transparent_source(&self, client: IpAddr, backend: &Backend) -> Option<Ipv4Addr> {
        let subnet = self.transparent.filter(|subnet| subnet.contains(backend.address.ip()))?;
        let IpAddr::V4(client) = client.to_canonical() else { return None };
        (!client.is_loopback() && !subnet.contains(&client)).then_some(client)
    }

    /// The traffic epoch of the view.
    #[must_use]
    pub const fn epoch(&self) -> u64 {
        self.epoch
    }

    /// Whether the view lists a task, with or without traffic. One that has left the view is about
    /// to stop.
    #[must_use]
    pub fn lists(&self, task: TaskId) -> bool {
        self.tasks.contains(&task)
    }

    /// The services that Warren has stopped in order to start them again.
    #[must_use]
    pub fn held(&self) -> &BTreeSet<ServiceName> {
        &self.held
    }

    /// The route for the local address that a client connected to. `None` if no service publishes
    /// that port.
    #[must_use]
    pub fn find(&self, address: SocketAddr, transport: Protocol) -> Option<&Arc<Route>> {
        let routes = self.ports.get(&(transport, address.port()))?;
        let ip = address.ip().to_canonical();
        routes.iter().find(|route| route.port.address.is_none_or(|own| own == ip))
    }

    /// The route of an HTTP request: the longest matching path prefix for its hostname, or failing
    /// that for a wildcard, or for `*`.
    /// `host` is what the client has sent, with or without a port, and `path` has no query. `None`
    /// if no service has such a route.
    #[must_use]
    pub fn find_host(&self, host: &str, path: &str) -> Option<&Arc<Route>> {
        let found = self.first_match(host, path, Route::has_or_guards_path)?;
        if !found.is_guarded() {
            return Some(found);
        }

        // If neither route can serve this spelling safely, `is_ambiguous` has the proxy refuse it.
        let exact = self.first_match(host, path, Route::has_path)?;
        Some(if found.can_stand_in_for(exact) { found } else { exact })
    }

    /// Whether some server would read `path` as one that belongs to another route. `//admin` and
    /// `/x/../admin` would otherwise bypass the route for `/admin`, to a service that then
    /// normalises them.
    #[must_use]
    pub fn is_ambiguous(&self, host: &str, path: &str) -> bool {
        let chosen = self.find_host(host, path).map(Arc::as_ptr);
        let is_elsewhere = |path: &str| {
            self.first_match(host, path, Route::has_or_guards_path).map(Arc::as_ptr) != chosen
        };
        is_elsewhere(path) || url_path::readings(path).any(|reading| is_elsewhere(&reading))
    }

    fn first_match(
        &self,
        host: &str,
        path: &str,
        matches: fn(&Route, &str) -> bool,
    ) -> Option<&Arc<Route>> {
        let host = normalize_host(host);
        let path = url_path::normalize(path);
        let at = |host: &str| self.hosts.get(host)?.iter().find(|route| matches(route, &path));

        if let Some(route) = at(&host) {
            return Some(route);
        }

        // Neither the catch-all nor a wildcard gets a path of somebody else's hostname, with their
        // cookies.
        if !self.knows_host(&host) {
            return at("");
        }
        let wildcard = at(&host[host.find('.')?..])?;
        let is_own =
            |named: &Vec<Arc<Route>>| named.iter().any(|route| route.owner == wildcard.owner);
        self.hosts.get(&*host).is_none_or(is_own).then_some(wildcard)
    }

    /// The TLS setting for a request to `host` that matched `route`, or `None` for plain HTTP. All
    /// paths of a hostname share it.
    #[must_use]
    pub fn tls(&self, host: &str, route: &IngressRoute) -> Option<&RouteTls> {
        let hosts = [&*normalize_host(host), route.host.as_str().trim_start_matches('*')]
            .map(|key| self.hosts.get(key));
        let routes = hosts.into_iter().flatten().flatten();
        routes.filter_map(|route| Some(&route.ingress.as_ref()?.tls)).find(|tls| tls.is_on())
    }

    /// Whether a service has a route for this hostname, whatever its path.
    #[must_use]
    pub fn knows_host(&self, host: &str) -> bool {
        let host = normalize_host(host);
        let is_wild = || host.find('.').is_some_and(|dot| self.hosts.contains_key(&host[dot..]));
        self.hosts.contains_key(&*host) || is_wild()
    }

    /// All routes, including those of published ports.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<Route>> {
        self.ports.values().chain(self.hosts.values()).flatten()
    }
}

/// Normalizes a hostname: lowercase, without the port or trailing dot.
fn normalize_host(host: &str) -> Cow<'_, str> {
    let host = host.split_once(':').map_or(host, |(name, _)| name);
    let host = host.strip_suffix('.').unwrap_or(host);
    if host.bytes().any(|byte| byte.is_ascii_uppercase()) {
        Cow::Owned(host.to_ascii_lowercase())
    } else {
        Cow::Borrowed(host)
    }
}

/// Whether node `me` can reach the tasks of `other`. Processes listen on loopback addresses, so
/// they're only reachable from their own machine. Containers are reachable from nodes that run
/// containers.
#[must_use]
pub fn reaches(me: &Host, other: &Host) -> bool {
    match other.subnet {
        Some(_) => me.subnet.is_some(),
        None => me.address == other.address,
    }
}

/// A service whose ports and routes are being added to the routing table.
struct Origin<'v> {
    name: &'v ServiceName,
    service: &'v ServiceTraffic,
    /// The ready tasks that this node can reach.
    usable: Vec<&'v Endpoint>,
    own: NodeId,
    rules: Option<Arc<Rules>>,
    insiders: Arc<Insiders>,
}

impl Origin<'_> {
    /// The usable tasks of each revision that has a port in `targets`, at that port plus `offset`.
    fn backends(
        &self,
        targets: &[(RevisionNumber, u16)],
        offset: u16,
    ) -> BTreeMap<RevisionNumber, Vec<Backend>> {
        let targets: BTreeMap<_, _> = targets.iter().copied().collect();

        let mut by_revision: BTreeMap<RevisionNumber, Vec<Backend>> = BTreeMap::new();
        for endpoint in &self.usable {
            let Some(port) = targets.get(&endpoint.revision) else { continue };
            by_revision.entry(endpoint.revision).or_default().push(Backend {
                task: endpoint.task,
                revision: endpoint.revision,
                address: SocketAddrV4::new(endpoint.address, port.saturating_add(offset)),
                node: endpoint.node,
                is_local: endpoint.node == self.own,
            });
        }
        by_revision
    }

    /// Groups the backends by weight, and leaves out the groups that can't get traffic.
    fn weighted_groups(
        &self,
        mut by_revision: BTreeMap<RevisionNumber, Vec<Backend>>,
    ) -> Vec<WeightedGroup> {
        let is_new = |revision| self.rules.as_ref().is_some_and(|rules| rules.new == revision);

        let mut groups = Vec::new();
        if !self.service.weights.is_empty() {
            let weights = self
                .service
                .usable_weights(|endpoint| by_revision.contains_key(&endpoint.revision));
            for (revision, weight) in weights.iter() {
                groups.push(WeightedGroup {
                    weight: weight.per_mille().into(),
                    is_new: is_new(*revision),
                    backends: by_revision.remove(revision).unwrap_or_default(),
                });
            }
        } else if self.rules.is_some() {
            // Rules need the revisions apart. Weighting each by its size keeps all tasks equal.
            for (revision, backends) in by_revision {
                let weight = backends.len() as u64;
                groups.push(WeightedGroup { weight, is_new: is_new(revision), backends });
            }
        } else {
            let backends = by_revision.into_values().flatten().collect();
            groups.push(WeightedGroup { weight: 1, is_new: false, backends });
        }

        // Keep the new revision even at a weight of 0, because a rule may still select it.
        groups.retain(|group| (group.weight > 0 || group.is_new) && !group.backends.is_empty());
        groups
    }
}

impl Route {
    /// The route to the ports in `targets` that are `offset` after the first ones of their range.
    fn new(
        origin: &Origin<'_>,
        port: Arc<PublishedPort>,
        app: AppProtocol,
        targets: &[(RevisionNumber, u16)],
        offset: u16,
    ) -> Self {
        let Origin { name, service, rules, insiders, .. } = origin;
        let by_revision = origin.backends(targets, offset);

        // `asset_fallback` tries another revision, so it has no use for the tasks of a single one.
        let mut public = Vec::new();
        if by_revision.len() > 1 {
            for (revision, backends) in &by_revision {
                if service.is_public(*revision) {
                    public.extend_from_slice(backends);
                }
            }
        }

        let groups = origin.weighted_groups(by_revision);
        Self {
            service: (*name).clone(),
            owner: service.app.clone(),
            port,
            ingress: None,
            insiders: Arc::clone(insiders),
            app,
            split_epoch: service.split_epoch,
            stable: service.stable,
            incoming: service.incoming.filter(|new| Some(*new) != service.stable),
            drain: service.drain,
            total: groups.iter().map(|group| group.weight).sum(),
            groups,
            rules: rules.clone(),
            public,
        }
    }

    /// Its path prefix. `/` for a published port.
    fn path(&self) -> &str {
        self.ingress.as_ref().map_or("/", |ingress| ingress.path.as_str())
    }

    /// The tasks that can get traffic.
    pub fn backends(&self) -> impl Iterator<Item = &Backend> + Clone {
        self.groups.iter().flat_map(|group| &group.backends)
    }

    /// Chooses the task for a new request or connection. `is_usable` is false for tasks that the
    /// caller has ejected, and `load` is the number of requests that it has in flight at a task.
    /// Returns `None` if no task is ready. If no task of the chosen revision is usable, the call
    /// chooses among all of them.
    #[must_use]
    pub fn choose(
        &self,
        draw: Draw,
        caller: &Caller<'_>,
        is_usable: impl Fn(&Backend) -> bool,
        load: impl Fn(&Backend) -> u32,
    ) -> Option<&Backend> {
        let bound = self.bound_group(caller).map(|(group, _)| group);
        let group = bound.or_else(|| self.group(draw.turn))?;
        let usable = || group.backends.iter().filter(|backend| is_usable(backend));
        match usable().count() {
            0 => less_busy(group.backends.iter(), group.backends.len(), draw.random, load),
            count => less_busy(usable(), count, draw.random, load),
        }
    }

    /// The revision that a request always reaches, and why. `None` if the traffic split decides.
    #[must_use]
    pub fn bound(&self, caller: &Caller<'_>) -> Option<(RevisionNumber, RoutingReason)> {
        let (group, reason) = self.bound_group(caller)?;
        Some((group.backends.first()?.revision, reason))
    }

    fn bound_group(&self, caller: &Caller<'_>) -> Option<(&WeightedGroup, RoutingReason)> {
        let rules = self.rules.as_ref()?;
        let new = self.groups.iter().find(|group| group.is_new)?;
        if rules.apply_to(caller) {
            return Some((new, RoutingReason::Rule));
        }

        let gets_new = rules.user_gets_new(caller)?;
        let old = self.groups.iter().filter(|group| !group.is_new);
        let group = if gets_new { Some(new) } else { old.max_by_key(|group| group.weight) };
        Some((group?, RoutingReason::Sticky))
    }

    /// The ID that a client without one should get in the cookie
    /// [`STICKY_COOKIE`](crate::spec::STICKY_COOKIE), so that its next request reaches the same
    /// revision. `None` if it needs none.
    #[must_use]
    pub fn new_cookie(&self, caller: &Caller<'_>) -> Option<String> {
        self.rules.as_ref()?.new_cookie(caller)
    }

    /// The task that gets a copy of a GET or HEAD request to `chosen`. `None` for most requests,
    /// and for all to the new revision. `random` is a new random number.
    #[must_use]
    pub fn mirror(
        &self,
        chosen: &Backend,
        random: u64,
        load: impl Fn(&Backend) -> u32,
    ) -> Option<&Backend> {
        let rules = self.rules.as_ref().filter(|rules| random % 100 < rules.mirror)?;
        let new = self.groups.iter().find(|group| group.is_new && chosen.revision != rules.new)?;
        less_busy(new.backends.iter(), new.backends.len(), random, load)
    }

    /// Chooses another task after a connection to one failed. `failed` are the tasks that were
    /// tried, in this order. It prefers tasks that aren't ejected, then those of the same revision,
    /// or on this node for the `last` attempt. A new revision with a weight of 0 never gets retries
    /// from another revision.
    #[must_use]
    pub fn choose_again(
        &self,
        failed: &[Backend],
        last: bool,
        random: u64,
        is_usable: impl Fn(&Backend) -> bool,
        load: impl Fn(&Backend) -> u32,
    ) -> Option<&Backend> {
        let revision = failed.first()?.revision;
        let takes_retries = |group: &&WeightedGroup| {
            group.weight > 0 || group.backends.iter().any(|backend| backend.revision == revision)
        };
        let candidates =
            || self.groups.iter().filter(takes_retries).flat_map(|group| &group.backends);
        let is_untried = |backend: &&Backend| failed.iter().all(|tried| tried.task != backend.task);

        let rank = |backend: &Backend| {
            (is_usable(backend), last && backend.is_local, backend.revision == revision)
        };
        let best = candidates().filter(is_untried).map(rank).max()?;
        let tied = || candidates().filter(is_untried).filter(|backend| rank(backend) == best);
        less_busy(tied(), tied().count(), random, load)
    }

    /// A task that may have an asset which the revisions in `lacking` don't. It's never a preview
    /// that the public hasn't seen yet.
    #[must_use]
    pub fn asset_fallback(&self, lacking: &[RevisionNumber], random: u64) -> Option<&Backend> {
        let others = || self.public.iter().filter(|backend| !lacking.contains(&backend.revision));
        less_busy(others(), others().count(), random, |_| 0)
    }

    /// The number of turns in which the revision with the smallest weight gets one. Shuffling no
    /// more than these keeps the split exact over any number of requests, to within one or two.
    #[must_use]
    pub fn series(&self) -> usize {
        let weights = self.groups.iter().map(|group| group.weight).filter(|weight| *weight > 0);
        let length = weights.min().map_or(1, |least| self.total.div_ceil(least));
        usize::try_from(length).unwrap_or(1)
    }

    /// The group whose turn it is. Each group gets its share of every series of turns, exact to
    /// one.
    fn group(&self, turn: u64) -> Option<&WeightedGroup> {
        let mut turn = turn % self.total.max(1);
        let mut total = self.total;
        for group in self.groups.iter().filter(|group| group.weight > 0) {
            // Of the turns 0..n, this group gets n · weight / total.
            let before = turn * group.weight / total;
            let after = (turn + 1) * group.weight / total;
            if after > before {
                return Some(group);
            }
            // The others share the rest of the turns in the same way.
            turn -= before;
            total -= group.weight;
        }
        None
    }
}

/// Power of two choices: the less busy of two random tasks. That's nearly as good as the least busy
/// of all, and doesn't herd all threads to the same task (Mitzenmacher 2001).
fn less_busy<'b>(
    backends: impl Iterator<Item = &'b Backend> + Clone,
    count: usize,
    random: u64,
    load: impl Fn(&Backend) -> u32,
) -> Option<&'b Backend> {
    let count = u64::try_from(count).ok().filter(|count| *count > 0)?;
    let first = (random >> 32) % count;
    // An offset from 1 to count - 1 always picks a different task.
    let step = if count > 1 { 1 + (random & 0xffff_ffff) % (count - 1) } else { 0 };
    let second = (first + step) % count;

    let at = |index: u64| backends.clone().nth(usize::try_from(index).unwrap_or_default());
    let first = at(first)?;
    let second = at(second)?;
    Some(if load(second) < load(first) { second } else { first })
}

#[cfg(test)]
mod tests;
