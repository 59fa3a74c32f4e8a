//! Per-thread state. Threads share only the routes and certificates, so the request path is
//! lock-free.

use super::access_log::{Entry, Logged, Sampler};
use super::clients::Clients;
use super::endpoints::Endpoints;
use super::http::{Mirrors, Pool};
use super::limits::Limits;
use super::outlier::{self, Health};
use super::port::Port;
use super::reason::Reason;
use super::report::{Refusals, Report, RouteUsage};
use super::task::{Attempt, Task, Wait};
use super::waiting_room::WaitingRoom;
use crate::certificates::{Certificates, Connectors};
use crate::routing::Routing;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Runtime;
use tokio::sync::mpsc;
use tokio::task::LocalSet;
use tokio::time::{Instant, interval, sleep_until, timeout_at};
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use warren_core::analysis::request_counts::{Histogram, RepeatFilter, Request, STALL_FACTOR};
use warren_core::id::{NodeId, TaskId};
use warren_core::spec::{IngressRoute, Protocol};
use warren_core::split_mix::SplitMix;
use warren_core::traffic::route::{Backend, Caller, Draw, Route, Routes, RoutingReason};

/// Work that another thread hands to this one.
pub(super) type Job = Box<dyn FnOnce(&Rc<Worker>) + Send>;

/// Maximum number of tasks tried for one request or connection.
const ATTEMPTS_MAX: usize = 3;

/// What all threads share.
#[derive(Clone)]
pub(super) struct Shared {
    pub(super) routing: Arc<Routing>,
    pub(super) certificates: Arc<Certificates>,
    /// Accepts TLS connections with these certificates.
    pub(super) tls: TlsAcceptor,
    /// Connect to tasks that speak HTTPS, with HTTP/1 and with HTTP/2.
    pub(super) upstream_tls: Connectors,
    pub(super) verifier: Arc<crate::passwords::Verifier>,
    pub(super) repeats: Arc<RepeatFilter>,
    /// From when the filter's times count.
    pub(super) started: Instant,
}

/// The task chosen for a new request or connection, plus anything else that a rollout requires.
pub(super) struct Choice {
    pub(super) attempt: Attempt,
    /// Whether a match rule has chosen the version.
    pub(super) is_by_rule: bool,
    pub(super) cookies: Cookies,
    /// Whether the client's affinity cookie names the task.
    pub(super) is_pinned: bool,
    /// The task to mirror the request to.
    pub(super) mirror: Option<Backend>,
}

/// The cookies that the response should set because of a rollout.
#[derive(Default)]
pub(super) struct Cookies {
    /// The ID of a new sticky user.
    pub(super) user: Option<String>,
    /// What keeps a browser on its version, as `NAME=VALUE`.
    pub(super) version: Option<String>,
}

/// Per-thread state.
pub(super) struct Worker {
    pub(super) shared: Shared,
    pub(super) limits: Limits,
    /// Canceled when this process retires and all client connections should close.
    pub(super) closing: CancellationToken,
    /// Canceled and replaced when idle HTTP clients must make room for others.
    crowded: RefCell<CancellationToken>,
    /// Client connections.
    pub(super) connections: TaskTracker,
    /// Everything else that the thread runs: listeners, upstream connections and HTTP/2 streams.
    pub(super) background: TaskTracker,
    /// The upstream connection pool.
    pub(super) pool: Pool,
    /// Requests mirrored to new revisions.
    pub(super) mirrors: Mirrors,
    /// What each client address holds.
    pub(super) clients: Rc<Clients>,
    /// The requests per endpoint since the last report.
    pub(super) endpoints: RefCell<Endpoints>,
    /// The slow and failed requests since the last report.
    pub(super) logged: RefCell<Logged>,
    waiting_room: WaitingRoom,
    version: Cell<u64>,
    routes: RefCell<LocalRoutes>,
    ports: RefCell<BTreeMap<(SocketAddr, Protocol), Rc<Port>>>,
    /// Keyed by listen address, then by hostname and path.
    pub(super) ports_of_routes: RefCell<BTreeMap<(SocketAddr, String), Rc<Port>>>,
    tasks: RefCell<BTreeMap<TaskId, Rc<Task>>>,
    nodes: RefCell<BTreeMap<NodeId, Rc<Cell<Health>>>>,
    refused: RefCell<Refusals>,
    /// When the last ejection expires. After that, all tasks are usable.
    ejected_until: Cell<Option<Instant>>,
    log: RefCell<Sampler>,
    random: RefCell<SplitMix>,
}

/// The thread's own copy of the routes. Sharing one copy would make the threads contend on its
/// reference count.
#[derive(Default)]
struct LocalRoutes {
    normal: Rc<Routes>,
    cut_off: Rc<Routes>,
}

/// Runs a thread until its job channel closes.
pub(super) fn run(runtime: &Runtime, mut jobs: mpsc::Receiver<Job>, worker: Worker) {
    let worker = Rc::new(worker);
    LocalSet::new().block_on(runtime, async {
        let mut seconds = interval(Duration::from_secs(1));
        loop {
            tokio::select! {
                job = jobs.recv() => match job {
                    Some(job) => job(&worker),
                    None => return,
                },
                _ = seconds.tick() => worker.sweep(),
            }
        }
    });
}

impl Worker {
    pub(super) fn new(shared: Shared, limits: Limits, closing: CancellationToken) -> Self {
        Self {
            shared,
            crowded: RefCell::new(closing.child_token()),
            closing,
            connections: TaskTracker::new(),
            background: TaskTracker::new(),
            pool: Pool::new(limits.reuse),
            mirrors: Mirrors::new(limits.reuse),
            limits,
            clients: Rc::default(),
            endpoints: RefCell::default(),
            logged: RefCell::default(),
            waiting_room: WaitingRoom::default(),
            version: Cell::new(0),
            routes: RefCell::default(),
            ports: RefCell::default(),
            ports_of_routes: RefCell::default(),
            tasks: RefCell::default(),
            nodes: RefCell::default(),
            refused: RefCell::default(),
            ejected_until: Cell::default(),
            log: RefCell::new(Sampler::new(Instant::now())),
            // `RandomState` is seeded by the operating system.
            random: RefCell::new(SplitMix::new(RandomState::new().hash_one(0))),
        }
    }

    /// Closes idle and stuck connections, and drops the state of tasks and nodes that are gone.
    fn sweep(&self) {
        self.pool.close_idle();
        self.mirrors.close_idle();
        self.clients.close_unread(self.limits.unread);

        self.tasks.borrow_mut().retain(|_, task| !task.is_forgotten());
        self.nodes.borrow_mut().retain(|_, health| Rc::strong_count(health) > 1);
    }

    /// Canceled when there are too many clients, to tell idle HTTP connections to close.
    pub(super) fn crowded(&self) -> CancellationToken {
        self.crowded.borrow().clone()
    }

    /// Closes idle HTTP connections because there are too many. Otherwise an attacker could lock
    /// everyone else out.
    pub(super) fn close_idle_clients(&self) {
        self.crowded.replace(self.closing.child_token()).cancel();
    }

    /// The routes currently in effect.
    pub(super) fn routes(&self) -> Rc<Routes> {
        self.refresh();
        let is_valid = self.shared.routing.is_valid(Instant::now().into_std());
        let routes = self.routes.borrow();
        Rc::clone(if is_valid { &routes.normal } else { &routes.cut_off })
    }

    /// Reloads the routes if they have changed.
    pub(super) fn refresh(&self) {
        let version = self.shared.routing.version();
        if self.version.replace(version) == version {
            return;
        }

        let tables = self.shared.routing.tables();
        if !self.closing.is_cancelled() {
            let tasks = self.tasks.borrow();
            for task in tasks.values() {
                task.set_listed(tables.normal.lists(task.backend.task));
                if tables.normal.held().contains(&task.service) {
                    task.note_hold();
                }
            }
        }

        // A TCP connection outlives the route that it began with, and its requests are counted by
        // the current one.
        for route in tables.normal.iter().filter(|route| !route.app.has_requests()) {
            for backend in route.backends() {
                if let Some(task) = self.tasks.borrow().get(&backend.task) {
                    task.follow(route);
                }
            }
        }

        let old_routes = Rc::clone(&self.routes.borrow().normal);
        let mut ports = self.ports_of_routes.borrow_mut();
        // Keep a port only if it still finds the same route of the same service. After a deletion,
        // its lookup may match a route with a shorter path.
        ports.retain(|(_, place), port| {
            let old_service = port.route(&old_routes).map(|route| &route.service);
            let new_route =
                port.route(&tables.normal).filter(|route| Some(&route.service) == old_service);
            let ingress = new_route.and_then(|route| route.ingress.as_ref());
            ingress.is_some_and(|ingress| ingress.host_and_path() == *place)
        });

        let local_copy = |routes: &Arc<Routes>| Rc::new(Routes::clone(routes));
        let routes = LocalRoutes {
            normal: local_copy(&tables.normal),
            cut_off: local_copy(&tables.cut_off),
        };
        self.routes.replace(routes);
    }

    /// This thread's state for a published address.
    pub(super) fn port(&self, address: SocketAddr, transport: Protocol) -> Rc<Port> {
        let mut ports = self.ports.borrow_mut();
        let new = || Rc::new(Port::new(address, transport, self.random()));
        Rc::clone(ports.entry((address, transport)).or_insert_with(new))
    }

    /// This thread's state for a route, for clients that connect to `address`.
    pub(super) fn port_of_route(
        &self,
        address: SocketAddr,
        ingress: &Arc<IngressRoute>,
    ) -> Rc<Port> {
        let mut ports = self.ports_of_routes.borrow_mut();
        let port = ports.entry((address, ingress.host_and_path())).or_insert_with(|| {
            Rc::new(Port::of_route(address, Arc::clone(ingress), self.random()))
        });
        Rc::clone(port)
    }

    /// Chooses the task for a new request or connection, and waits for one if none is ready.
    pub(super) async fn choose(&self, port: &Port, caller: &Caller<'_>) -> Option<Choice> {
        match self.choose_now(port, caller) {
            Some(choice) => Some(choice),
            // Boxed, because few requests need this large future.
            None => Box::pin(self.wait_for_task(port, caller)).await,
        }
    }

    /// Waits briefly, or for longer while the service is held. `None` at the deadline, or if too
    /// many are waiting.
    async fn wait_for_task(&self, port: &Port, caller: &Caller<'_>) -> Option<Choice> {
        let limits = &self.limits;
        let service = port.route(&self.routes())?.service.clone();
        let ticket = self.waiting_room.enter(&service, caller.address, limits.waiters)?;

        let began = Instant::now();
        let mut deadline = began + limits.ready_task;
        let mut was_held = false;
        let mut changes = self.shared.routing.changes();
        loop {
            if port.route(&self.routes())?.backends().next().is_some() {
                sleep_until(ticket.release_at()).await;
                if let Some(choice) = self.choose_now(port, caller) {
                    choice.attempt.set_wait(if was_held { Wait::Held } else { Wait::Brief });
                    return Some(choice);
                }
            }

            if let Some(since) = self.shared.routing.held_since(&service) {
                let hold_end = Instant::from_std(since) + limits.hold;
                deadline = deadline.max(hold_end.min(began + limits.held_wait));
                was_held |= hold_end > began;
            } else {
                deadline = deadline.min(Instant::now() + limits.ready_task);
            }
            timeout_at(deadline, changes.changed()).await.ok()?.ok()?;
        }
    }

    /// Chooses the task for a new request or connection, if one is ready.
    pub(super) fn choose_now(&self, port: &Port, caller: &Caller<'_>) -> Option<Choice> {
        let routes = self.routes();
        let route = port.route(&routes)?;
        let draw = Draw { turn: port.turn(route), random: self.random() };

        // Fast path: usually no task is ejected, so there's no need to check each one.
        let ejecting_at = self.ejected_until.get().and_then(|until| {
            let now = Instant::now();
            (now < until).then_some(now)
        });
        let is_usable =
            |backend: &Backend| ejecting_at.is_none_or(|now| !self.is_ejected(backend, now));
        let load = |backend: &Backend| self.in_flight(backend);

        // Cookies take precedence over the traffic split.
        let pinned = route.pinned(caller).filter(|backend| is_usable(backend));
        let by_cookie =
            pinned.or_else(|| route.choose_for_browser(caller, draw.random, is_usable, load));
        let backend = by_cookie.or_else(|| route.choose(draw, caller, is_usable, load))?;
        let routing_reason = route.bound(caller).map(|(_, reason)| reason);
        let is_by_turn = routing_reason.is_none() && by_cookie.is_none();
        port.take_turn(is_by_turn);

        let mut attempt = self.attempt(port, route, *backend);
        attempt.is_pinned = by_cookie.is_some();
        Some(Choice {
            attempt,
            cookies: Cookies {
                user: route.new_cookie(caller),
                version: route.browser_cookie(caller, backend),
            },
            is_by_rule: routing_reason == Some(RoutingReason::Rule),
            is_pinned: pinned.is_some(),
            mirror: route.mirror(backend, self.random(), load).copied(),
        })
    }

    /// Chooses a task to retry on, after those in `failed` were unreachable or didn't respond.
    pub(super) fn choose_again(&self, port: &Port, failed: &[Backend]) -> Option<Attempt> {
        if failed.len() >= ATTEMPTS_MAX {
            return None;
        }
        let routes = self.routes();
        let route = port.route(&routes)?;
        let is_last = failed.len() + 1 == ATTEMPTS_MAX;
        let load = |backend: &Backend| self.in_flight(backend);
        let is_usable = |backend: &Backend| !self.is_ejected(backend, Instant::now());
        let backend = route.choose_again(failed, is_last, self.random(), is_usable, load)?;
        Some(self.attempt(port, route, *backend))
    }

    /// Begins an attempt at the task that `pick` finds in the port's current route.
    pub(super) fn attempt_at(
        &self,
        port: &Port,
        pick: impl FnOnce(&Route) -> Option<Backend>,
    ) -> Option<Attempt> {
        let routes = self.routes();
        let route = port.route(&routes)?;
        Some(self.attempt(port, route, pick(route)?))
    }

    fn attempt(&self, port: &Port, route: &Route, backend: Backend) -> Attempt {
        let mut tasks = self.tasks.borrow_mut();
        let task = tasks.entry(backend.task).or_insert_with(|| {
            let node = Rc::clone(self.nodes.borrow_mut().entry(backend.node).or_default());
            Rc::new(Task::new(route.service.clone(), backend, node))
        });

        let attempt =
            Attempt::new(Rc::clone(task), backend, route, port.usage.clone(), self.random());
        for health in [&task.health, &*task.node_health] {
            self.change_health(health, |health| health.tried(attempt.started));
        }
        attempt
    }

    /// The wait beyond which a response is unusually slow, derived from the stable revision's p99
    /// latency. `None` if that revision hasn't responded yet.
    pub(super) fn slow_threshold(&self, attempt: &Attempt) -> Option<Duration> {
        let mut latency = Histogram::default();
        let tasks = self.tasks.borrow();
        for task in tasks.values().filter(|task| task.service == attempt.task.service) {
            task.add_stable_latency(&mut latency);
        }
        Some(latency.quantile(0.99)? * STALL_FACTOR)
    }

    /// How long a task may go without responding before it counts as silent.
    pub(super) fn silence_threshold(&self, attempt: &Attempt) -> Option<Duration> {
        Some(self.slow_threshold(attempt)?.max(self.limits.long_wait))
    }

    fn in_flight(&self, backend: &Backend) -> u32 {
        self.tasks.borrow().get(&backend.task).map_or(0, |task| task.in_flight())
    }

    fn is_ejected(&self, backend: &Backend, now: Instant) -> bool {
        let tasks = self.tasks.borrow();
        let nodes = self.nodes.borrow();
        tasks.get(&backend.task).is_some_and(|task| task.health.get().is_ejected(now))
            || nodes.get(&backend.node).is_some_and(|health| health.get().is_ejected(now))
    }

    fn change_health(&self, health: &Cell<Health>, change: impl FnOnce(&mut Health)) {
        let mut next = health.get();
        change(&mut next);
        health.set(next);
        self.ejected_until.set(self.ejected_until.get().max(next.ejected_until()));
    }

    /// Records that a request has waited far too long. It counts against the task if that has been
    /// silent all the while, and another task of its revision has responded. If all are slow,
    /// ejecting one wouldn't help.
    pub(super) fn record_silence(&self, attempt: &Attempt) {
        let responds = |task: &Task| task.responded.get().is_some_and(|at| at >= attempt.started);
        let is_sibling = |task: &Task| {
            task.service == attempt.task.service
                && task.backend.revision == attempt.backend.revision
        };

        let tasks = self.tasks.borrow();
        let now = Instant::now();
        let siblings = || tasks.values().filter(|task| is_sibling(task) && !task.has_left());
        if !responds(&attempt.task) && siblings().any(|task| responds(task)) {
            // Anyone can make a task look silent by requesting a slow page, so at least half of
            // them stay.
            let ejected = siblings().filter(|task| task.health.get().is_ejected(now)).count();
            let may_eject = (ejected + 1) * 2 <= siblings().count();
            self.change_health(&attempt.task.health, |health| health.failed(now, may_eject));
        }
    }

    /// Records that a task refused or reset a connection; a few of these get it ejected.
    /// `is_connect` means that the connection was never established.
    pub(super) fn record_connection_failure(
        &self,
        port: &Port,
        attempt: &Attempt,
        is_connect: bool,
    ) {
        let routes = self.routes();
        let Some(route) = port.route(&routes) else { return };

        let now = Instant::now();
        let revision = attempt.backend.revision;
        let tasks = route.backends().filter(|backend| backend.revision == revision);
        let ejected = tasks.clone().filter(|backend| self.is_ejected(backend, now)).count();
        let may_eject = outlier::may_eject(ejected, tasks.count());
        self.change_health(&attempt.task.health, |health| health.failed(now, may_eject));

        // A reachable machine would have refused the connection immediately, so blame the node for
        // a timeout.
        if is_connect && !attempt.backend.is_local && now - attempt.started >= self.limits.connect {
            self.change_health(&attempt.task.node_health, |health| health.failed(now, true));
        }
    }

    /// Counts a finished HTTP request for its endpoint.
    pub(super) fn count_endpoint(&self, attempt: &Attempt, request: &Request<'_>) {
        let mut endpoints = self.endpoints.borrow_mut();
        attempt.count_endpoint(&mut endpoints, &self.shared.repeats, request, self.shared.started);
    }

    /// Counts a request or a connection that Warren refuses without trying a task.
    pub(super) fn count_refusal(&self, port: &Port, reason: Reason) {
        let routes = self.routes();
        if let Some(route) = port.route(&routes) {
            let refusal = (route.service.clone(), reason.code());
            *self.refused.borrow_mut().entry(refusal).or_default() += 1;
        }
    }

    /// Writes an access log line if the request is sampled. If it's slow or has failed, the node's
    /// history gets it too.
    pub(super) fn log(&self, port: &Port, entry: &Entry<'_>) {
        let is_sampled = self.log.borrow_mut().admits(entry);
        if !is_sampled && !entry.is_notable() {
            return;
        }

        let routes = self.routes();
        let service = port.route(&routes).map(|route| &route.service);
        if is_sampled {
            entry.write(service);
        }
        if let Some(service) = service
            && entry.is_notable()
        {
            self.logged.borrow_mut().add(service, entry);
        }
    }

    pub(super) fn report(&self) -> Report {
        let mut services: BTreeMap<_, BTreeMap<_, _>> = BTreeMap::new();
        for (id, task) in &*self.tasks.borrow() {
            let tasks = services.entry(task.service.clone()).or_default();
            tasks.insert(*id, task.report());
        }

        let shed = self.clients.shed();
        Report {
            services,
            connections: self.connections.len() as u64,
            mirrored: self.mirrors.counts(),
            routes: self.usage_of_routes(),
            refused: self.refused.borrow().clone(),
            shed: shed.count,
            last_shed: shed.last,
        }
    }

    /// Usage per route, summed over all listen addresses.
    fn usage_of_routes(&self) -> RouteUsage {
        let table = self.routes();
        let mut usage = RouteUsage::new();
        for ((_, place), port) in &*self.ports_of_routes.borrow() {
            if let (Some(route), Some(more)) = (port.route(&table), &port.usage) {
                let key = (route.service.clone(), place.clone());
                usage.entry(key).or_default().add(&more.borrow());
            }
        }
        usage
    }

    /// Closes all streams by the end of `within`. Returns the connection tracker, so that the
    /// caller can wait on it.
    pub(super) fn retire(&self, within: Duration) -> TaskTracker {
        for task in self.tasks.borrow().values() {
            task.leave(within);
        }
        self.connections.close();
        self.connections.clone()
    }

    /// A random number.
    pub(super) fn random(&self) -> u64 {
        self.random.borrow_mut().draw()
    }
}
