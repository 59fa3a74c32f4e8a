//! Per-thread state for a task, and for its in-flight requests and connections.

use super::endpoints::Endpoints;
use super::idle_timer::IdleTimer;
use super::limits::Limits;
use super::outlier::Health;
use super::report::{TaskReport, Usage, outcome_index};
use hyper::StatusCode;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};
use warren_core::analysis::request_counts::{
    Counts, Histogram, Relapse, RepeatFilter, Request, RequestOutcome,
};
use warren_core::spec::{AppProtocol, ServiceName};
use warren_core::traffic::route::{Backend, Route, is_fingerprinted};

/// How long a task is remembered beyond its drain time after leaving the traffic view. By then its
/// last requests have finished and been reported.
const RETENTION: Duration = Duration::from_secs(60);

/// Per-thread state for a task.
pub(super) struct Task {
    pub(super) service: ServiceName,
    pub(super) backend: Backend,
    pub(super) health: Cell<Health>,
    /// The health of its node, which all of the node's tasks share.
    pub(super) node_health: Rc<Cell<Health>>,
    /// When it last responded.
    pub(super) responded: Cell<Option<Instant>>,
    /// How long its streams may continue after it has left the traffic view.
    drain: Cell<Duration>,
    departure: watch::Sender<Option<Departure>>,
    /// Whether it runs the stable revision of its service.
    is_stable: Cell<bool>,
    /// Whether its service has a rollout.
    has_rollout: Cell<bool>,
    pub(super) usage: RefCell<Usage>,
}

/// When a task left the traffic view, and how long its streams may continue.
#[derive(Clone, Copy)]
struct Departure {
    at: Instant,
    drain: Duration,
    /// Whether no other task can start before this one has stopped, so that other clients are
    /// waiting for that.
    blocks_others: bool,
}

impl Departure {
    fn now(drain: Duration) -> Self {
        Self { at: Instant::now(), drain, blocks_others: false }
    }

    /// When to close a stream: at a random point in the last third of the drain, to avoid a
    /// thundering herd of reconnects.
    fn end_of_stream(self, random: u64) -> Instant {
        let third = self.drain / 3;
        self.at + third * 2 + third.mul_f64(random as f64 / u64::MAX as f64)
    }
}

impl Task {
    pub(super) fn new(
        service: ServiceName,
        backend: Backend,
        node_health: Rc<Cell<Health>>,
    ) -> Self {
        Self {
            service,
            backend,
            health: Cell::default(),
            node_health,
            responded: Cell::default(),
            drain: Cell::default(),
            departure: watch::Sender::new(None),
            is_stable: Cell::default(),
            has_rollout: Cell::default(),
            usage: RefCell::default(),
        }
    }

    /// How many requests, streams and connections are open.
    pub(super) fn in_flight(&self) -> u32 {
        self.usage.borrow().in_flight
    }

    /// Copies what a route says about the task's service.
    pub(super) fn follow(&self, route: &Route) {
        self.drain.set(route.drain);
        self.is_stable.set(route.stable == Some(self.backend.revision));
        self.has_rollout.set(route.incoming.is_some());
    }

    /// Records whether the traffic view lists the task.
    pub(super) fn set_listed(&self, is_listed: bool) {
        if self.has_left() == is_listed {
            let departure = Departure::now(self.drain.get());
            self.departure.send_replace((!is_listed).then_some(departure));
        }
    }

    /// Records that the task's service is held. If the task has left, clients are waiting for it to
    /// stop.
    pub(super) fn note_hold(&self) {
        self.departure.send_if_modified(|departure| match departure {
            Some(departure) => !std::mem::replace(&mut departure.blocks_others, true),
            None => false,
        });
    }

    /// Closes all streams within `drain`, because the process is about to exit.
    pub(super) fn leave(&self, drain: Duration) {
        self.departure.send_replace(Some(Departure::now(drain)));
    }

    /// Whether the task has left the traffic view, and so is about to stop.
    pub(super) fn has_left(&self) -> bool {
        self.departure.borrow().is_some()
    }

    /// Whether this state can be dropped, because the task's last requests have been reported. All
    /// threads drop it at the same time: if one did so while another still had a stream, the sum of
    /// their counters would go backwards.
    pub(super) fn is_forgotten(&self) -> bool {
        let is_over = |left: Departure| left.at.elapsed() > left.drain + RETENTION;
        self.in_flight() == 0 && self.departure.borrow().is_some_and(is_over)
    }

    /// Adds the task's latencies to `sum` if it runs the stable revision.
    pub(super) fn add_stable_latency(&self, sum: &mut Histogram) {
        if self.is_stable.get() {
            self.usage.borrow().latency.add_to(sum);
        }
    }

    fn note_response(&self) {
        self.health.set(Health::default());
        self.node_health.set(Health::default());
        self.responded.set(Some(Instant::now()));
    }

    pub(super) fn report(&self) -> TaskReport {
        let is_ejected = self.health.get().is_ejected(Instant::now()) && !self.has_left();
        TaskReport {
            revision: self.backend.revision,
            usage: self.usage.borrow().clone(),
            is_ejected,
        }
    }
}

/// One request or connection to a task. However it ends, it's counted exactly once.
pub(super) struct Attempt {
    pub(super) task: Rc<Task>,
    /// Where the task listens. A task with several published ports has several addresses.
    pub(super) backend: Backend,
    /// The route's counters, or `None` for a published address.
    route_usage: Option<Rc<RefCell<Usage>>>,
    pub(super) started: Instant,
    /// The outcome to record if the attempt ended now.
    outcome: RequestOutcome,
    /// The HTTP response status, once there is one.
    status: Option<StatusCode>,
    /// Whether another task can take over at any time, because the protocol is connectionless.
    can_move: bool,
    /// Whether its route has no other task.
    is_only_task: bool,
    /// Whether the attempt counts as hanging.
    hangs: Cell<bool>,
    /// The latency bucket, once it's known.
    latency: Cell<Option<usize>>,
    /// Whether the client's connection or cookie has chosen the version, rather than the traffic
    /// split.
    pub(super) is_pinned: bool,
    wait: Cell<Wait>,
    role: Cell<Role>,
    random: u64,
}

/// How long a client has waited for a ready task.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Wait {
    #[default]
    None,
    Brief,
    /// It was held. It's part of the burst that a new task gets first, which the judges shouldn't
    /// see.
    Held,
}

/// Whether a stream has announced how long it is.
#[derive(Clone, Copy)]
pub(super) enum Length {
    Known,
    Unknown,
}

/// Which counters an attempt changes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    /// It's in flight, and then has an outcome.
    Whole,
    /// A TCP connection with HTTP in it. It's in flight, and its requests have the outcomes.
    Carrier,
    /// One of those requests.
    Carried,
}

impl Attempt {
    pub(super) fn new(
        task: Rc<Task>,
        backend: Backend,
        route: &Route,
        route_usage: Option<Rc<RefCell<Usage>>>,
        random: u64,
    ) -> Self {
        task.follow(route);
        let attempt = Self {
            task,
            backend,
            route_usage,
            started: Instant::now(),
            outcome: RequestOutcome::Canceled,
            status: None,
            can_move: route.app == AppProtocol::Udp,
            is_only_task: route.backends().nth(1).is_none(),
            hangs: Cell::default(),
            latency: Cell::default(),
            is_pinned: false,
            wait: Cell::default(),
            role: Cell::new(Role::Whole),
            random,
        };
        attempt.update_usage(|usage| usage.in_flight += 1);
        attempt
    }

    /// How long its task may take to accept a connection.
    pub(super) const fn connect_timeout(&self, limits: &Limits) -> Duration {
        if self.is_only_task { limits.connect_only_task } else { limits.connect }
    }

    pub(super) fn set_wait(&self, wait: Wait) {
        self.wait.set(wait);
    }

    /// Whether the client has had to wait for a ready task, and so may be gone.
    pub(super) fn has_waited(&self) -> bool {
        self.wait.get() != Wait::None
    }

    /// Begins a request within this connection, which then isn't counted itself.
    pub(super) fn begin_request(&self) -> Self {
        self.role.set(Role::Carrier);
        Self {
            task: Rc::clone(&self.task),
            route_usage: None,
            started: Instant::now(),
            outcome: RequestOutcome::Canceled,
            hangs: Cell::default(),
            latency: Cell::default(),
            is_pinned: true,
            // Only the first request of a connection has waited.
            wait: Cell::new(self.wait.take()),
            role: Cell::new(Role::Carried),
            ..*self
        }
    }

    /// Updates the task's counters, and the route's if there is one.
    fn update_usage(&self, update: impl Fn(&mut Usage)) {
        update(&mut self.task.usage.borrow_mut());
        if let Some(route_usage) = &self.route_usage {
            update(&mut route_usage.borrow_mut());
        }
    }

    /// Records that the task accepted a connection. The time to connect isn't comparable to that of
    /// a response.
    pub(super) fn record_connection(&mut self) {
        self.task.note_response();
        self.outcome = RequestOutcome::Connected;
    }

    /// Records that the task responded. `status` is the HTTP response status, and `uploaded` is
    /// when the last of the request body, if any, was passed to the task.
    pub(super) fn record_response(
        &mut self,
        outcome: RequestOutcome,
        status: Option<StatusCode>,
        uploaded: Option<Instant>,
    ) {
        self.record_latency(self.waited(uploaded));
        self.task.note_response();
        self.outcome = outcome;
        self.status = status;
    }

    /// Records that the task has taken far too long to respond. From now on, the attempt counts as
    /// slow.
    pub(super) fn note_hanging(&self) {
        if self.wait.get() != Wait::Held && !self.hangs.replace(true) {
            self.update_usage(|usage| usage.hanging += 1);
        }
    }

    /// Whether [`Self::note_hanging`] was called.
    pub(super) fn is_hanging(&self) -> bool {
        self.hangs.get()
    }

    /// How long the client has waited for the task. Upload time depends on the client, so it's
    /// excluded.
    fn waited(&self, uploaded: Option<Instant>) -> Duration {
        uploaded.unwrap_or(self.started).elapsed()
    }

    fn record_latency(&self, latency: Duration) {
        let bucket = Histogram::bucket(latency);
        let hanging = i64::from(self.hangs.take());
        self.latency.set(Some(bucket));
        self.update_usage(|usage| {
            usage.latency.add(bucket, 1);
            usage.hanging -= hanging;
        });
    }

    /// Sets the attempt's outcome. The default is canceled by the client.
    pub(super) fn set_outcome(&mut self, outcome: RequestOutcome) {
        self.outcome = outcome;
    }

    /// Records that the client hung up while it waited for the task. A wait of at least
    /// `limits.give_up` counts as latency, and as a timeout if it reaches the `slow_threshold`.
    /// `uploaded` is the same as for [`Self::record_response`].
    pub(super) fn record_client_hangup(
        &mut self,
        limits: &Limits,
        slow_threshold: impl FnOnce(&Self) -> Option<Duration>,
        uploaded: Option<Instant>,
    ) {
        let waited = self.waited(uploaded);
        if waited >= limits.give_up.min(limits.long_wait) {
            self.record_latency(waited);
            if slow_threshold(self).is_some_and(|threshold| waited >= threshold) {
                self.outcome = RequestOutcome::Timeout;
            }
        }
    }

    /// Records that a response body which was hanging has resumed after `waited`.
    pub(super) fn record_resumption(&self, waited: Duration) {
        if self.is_hanging() {
            self.record_latency(waited);
        }
    }

    /// Counts the attempt as reset and starts another on the same task.
    pub(super) fn begin_again(&mut self) {
        self.count(RequestOutcome::Reset);
        self.started = Instant::now();
    }

    /// Counts bytes received from the client and sent to it.
    pub(super) fn record_bytes(&self, received: u64, sent: u64) {
        self.update_usage(|usage| {
            usage.received += received;
            usage.sent += sent;
        });
    }

    /// Also counts the finished attempt for its endpoint, or else among those that the judges
    /// ignore. The filter's times count from `started`.
    pub(super) fn count_endpoint(
        &self,
        endpoints: &mut Endpoints,
        filter: &RepeatFilter,
        request: &Request<'_>,
        started: Instant,
    ) {
        let now = u32::try_from(self.started.duration_since(started).as_secs()).unwrap_or(u32::MAX);
        if self.is_repeat(filter, request, now) || self.wait.get() == Wait::Held {
            return self.add_to(endpoints.repeats.entry(self.backend.task).or_default());
        }
        let is_relevant = self.task.has_rollout.get()
            || self.outcome.is_error()
            || self.is_lost_page(filter, request);
        if !is_relevant {
            return;
        }

        let service = &self.task.service;
        let slot = endpoints.slot(service, self.backend.task, request.method, request.path());
        let Some(slot) = slot else { return };

        self.add_to(&mut slot.counts);
        if let Some(status) = self.status
            && status.as_u16() >= 300
            && status != StatusCode::NOT_MODIFIED
        {
            slot.status = status.as_u16();
        }
        if self.status == Some(StatusCode::INTERNAL_SERVER_ERROR) {
            slot.relapse =
                Relapse::merge(slot.relapse, filter.record_relapse(service, request, now));
        }
    }

    /// Passes the outcome to the filter, and returns its verdict.
    fn is_repeat(&self, filter: &RepeatFilter, request: &Request<'_>, now: u32) -> bool {
        let service = &self.task.service;
        let may_be_provoked = match self.outcome {
            RequestOutcome::Ok | RequestOutcome::Redirect => {
                filter.record_success(service, request, now);
                false
            }
            RequestOutcome::ServerError | RequestOutcome::Reset | RequestOutcome::Timeout => true,
            // A scanner's 404s cancel out, unless all of them reach the new version.
            RequestOutcome::ClientError => self.is_pinned && !self.task.is_stable.get(),
            RequestOutcome::Connect | RequestOutcome::Connected | RequestOutcome::Canceled => false,
        };
        may_be_provoked && filter.record_failure(service, self.backend.revision, request)
    }

    /// Whether a page that has worked before is gone. Each build drops the assets of the last one,
    /// and other 4xx statuses depend on who asks.
    fn is_lost_page(&self, filter: &RepeatFilter, request: &Request<'_>) -> bool {
        matches!(self.status, Some(StatusCode::BAD_REQUEST | StatusCode::NOT_FOUND))
            && request.method == "GET"
            && filter.has_worked(&self.task.service, request)
            && !is_fingerprinted(request.path())
    }

    fn add_to(&self, counts: &mut Counts) {
        counts.record(self.outcome);
        if let Some(bucket) = self.latency.get() {
            counts.latency.add(bucket, 1);
        }
    }

    /// Counts a finished attempt.
    fn count(&self, outcome: RequestOutcome) {
        let duration = self.started.elapsed();
        let index = outcome_index(outcome, self.status);
        let bucket = Histogram::bucket(duration);
        self.update_usage(|usage| {
            usage.outcomes[index] += 1;
            usage.durations.add(bucket, 1);
            usage.time += duration;
        });
    }

    /// Completes once other clients are waiting for the task to stop.
    pub(super) fn blocks_others(&self) -> impl Future<Output = ()> + use<> {
        let mut departure = self.task.departure.subscribe();
        async move {
            let blocks = |known: &Option<Departure>| known.is_some_and(|left| left.blocks_others);
            if departure.wait_for(blocks).await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }

    /// Completes when a stream has to be closed: after `idle` without traffic, or because its task
    /// is about to stop.
    pub(super) fn end_of_stream(
        &self,
        timer: Rc<IdleTimer>,
        idle: Duration,
        length: Length,
    ) -> impl Future<Output = ()> + use<> {
        let mut departure = self.task.departure.subscribe();
        let can_move = self.can_move;
        // A response of known length ends by itself, so it gets the whole drain.
        let random = match length {
            Length::Known => u64::MAX,
            Length::Unknown => self.random,
        };
        async move {
            tokio::select! {
                () = timer.expired(idle) => {}
                () = end_of_drain(&mut departure, can_move, random) => {}
            }
        }
    }
}

/// Completes when a stream has to be closed because its task has left the traffic view. The task
/// may come back before then.
async fn end_of_drain(
    departure: &mut watch::Receiver<Option<Departure>>,
    can_move: bool,
    random: u64,
) {
    loop {
        let known = *departure.borrow_and_update();
        // With no drain time, the leader still lets responses finish, and the task then closes its
        // streams itself.
        let known = known.filter(|departure| can_move || !departure.drain.is_zero());
        let end = known.map(|departure| departure.end_of_stream(random));
        tokio::select! {
            () = sleep_until(end.unwrap_or_else(Instant::now)), if end.is_some() => return,
            // The task's state outlives its streams.
            Ok(()) = departure.changed() => {}
            else => std::future::pending().await,
        }
    }
}

impl Drop for Attempt {
    fn drop(&mut self) {
        if self.role.get() != Role::Carried {
            self.update_usage(|usage| usage.in_flight -= 1);
        }
        if self.role.get() != Role::Carrier {
            self.count(self.outcome);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::net::{Ipv4Addr, SocketAddrV4};
    use warren_core::id::{RevisionNumber, TaskId};

    proptest! {
        #[test]
        fn streams_end_in_the_last_third_of_the_drain(seconds in 0_u64..100_000, random: u64) {
            let departure = Departure::now(Duration::from_secs(seconds));
            let after = (departure.end_of_stream(random) - departure.at).as_secs_f64();
            prop_assert!(after >= seconds as f64 / 1.5 - 1e-6 && after <= seconds as f64 + 1e-6);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_task_is_remembered_while_another_thread_can_have_streams() {
        let backend = Backend {
            task: TaskId(1),
            revision: RevisionNumber(1),
            address: SocketAddrV4::new(Ipv4Addr::LOCALHOST, 80),
            node: warren_core::id::NodeId(1),
            is_local: true,
        };
        let task = Task::new(ServiceName::parse("web").unwrap(), backend, Rc::default());
        let drain = Duration::from_secs(600);
        task.drain.set(drain);
        task.set_listed(false);
        tokio::time::advance(drain).await;
        assert!(!task.is_forgotten());
        tokio::time::advance(RETENTION * 2).await;
        assert!(task.is_forgotten());
    }

    #[tokio::test(start_paused = true)]
    async fn a_task_that_returns_keeps_its_streams() {
        let (sender, mut receiver) = watch::channel(None);
        let started = Instant::now();
        let departure = || Some(Departure::now(Duration::from_secs(30)));
        let story = async {
            sender.send_replace(departure());
            tokio::time::sleep(Duration::from_secs(10)).await;
            sender.send_replace(None);
            tokio::time::sleep(Duration::from_secs(90)).await;
            sender.send_replace(departure());
        };
        tokio::join!(story, end_of_drain(&mut receiver, false, 0));
        assert_eq!(started.elapsed().as_secs(), 120);
    }
}
