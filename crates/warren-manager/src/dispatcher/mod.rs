//! The dispatcher: the leader's loop that owns the sessions with agents. It lives for one term of
//! leadership.
//!
//! [`Dispatcher::next`] only waits; [`Dispatcher::handle`] and [`Dispatcher::perform`] are
//! synchronous. Proposals run as child tasks and return as events, so a slow disk does not stop the
//! dispatcher from receiving messages.

pub(crate) mod assignments;
mod counts;
pub(crate) mod metric_client;
mod probes;
mod questions;
mod reader;
mod recent_traffic;
mod reports;
mod session;
pub(crate) mod status_batcher;
pub(crate) mod traffic;
pub(crate) mod traffic_delta;
pub(crate) mod traffic_history;
pub(crate) mod watched;

use crate::access::token_bucket::{NodeBuckets, TokenBucket};
use crate::certificates::ServedCertificates;
use crate::dispatcher::status_batcher::{Ack, Flush, StatusBatcher};
use crate::dispatcher::traffic::{Traffic, pause};
use crate::dispatcher::traffic_delta::EncodedView;
use crate::dispatcher::watched::{Services, Watched};
use crate::options::Options;
use crate::{managers, metrics};
use reader::Closed;
use session::Session;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;
use warren_core::State;
use warren_core::analysis::judge::CELL;
use warren_core::command::{Applied, Rejection};
use warren_core::id::{NodeId, ServiceId};
use warren_core::leader::observer::Observer;
use warren_core::observed::Observed;
use warren_core::time::{ClusterTime, millis};
use warren_raft::{ProposeError, Raft};
use warren_wire::convert::agent_report::AgentReport;
use warren_wire::internal;
use warren_wire::internal::ManagerMessage;
use warren_wire::internal::manager_message::Message as ToAgent;
use warren_wire::v1;

pub(crate) use questions::MetricQueries;
pub(crate) use session::{Arrival, RequestSender};

/// The event queue's capacity: a few rounds of heartbeats from a large cluster. A full queue
/// applies backpressure to the readers.
pub(crate) const EVENTS_QUEUED: usize = 4_096;
/// Maximum events handled before the resulting messages are sent, which keeps the latency of
/// readiness changes to milliseconds.
const EVENTS_AT_ONCE: usize = 1_024;
/// Maximum concurrent registration writes. Anything beyond one Raft batch would just queue.
const REGISTRATIONS_MAX: usize = 512;
/// Maximum sessions per manager, more than the largest tested cluster needs.
const SESSIONS_MAX: usize = 10_000;
/// How often heartbeats are published if agents report nothing else: well within a lease. Each time
/// costs a copy of what changed.
const PUBLISH_INTERVAL: Duration = Duration::from_millis(250);
/// How often the dispatcher checks whether the managers have changed. Each check walks over all
/// nodes.
const MANAGERS_CHECK: Duration = Duration::from_millis(250);

/// The rate limit on a worker's new sessions: burst, then per second. An agent starts at most one
/// every few seconds.
const ARRIVALS_AT_ONCE: u32 = 60;
const ARRIVALS_PER_SECOND: u32 = 1;
/// The rate limit on log lines about misbehaving nodes: burst, then per second. It shows the
/// problem without filling the disk.
const LOGS_AT_ONCE: u32 = 100;
const LOGS_PER_SECOND: u32 = 5;

/// An event for the dispatcher.
pub(crate) enum SessionEvent {
    /// An agent wants a session.
    Arrival(Box<Arrival>),
    /// An agent sent a message in its session.
    Message { node: NodeId, session: u64, report: Box<AgentReport> },
    /// A session's stream has ended.
    Gone { node: NodeId, session: u64, closed: Closed, why: String },
    /// A caller has a request for a node. The reply is `None` if the node has no session.
    Request { node: NodeId, reply: oneshot::Sender<Option<RequestSender>> },
}

/// The result of a proposal.
enum Done {
    Registered {
        arrival: Box<Arrival>,
        was_down: bool,
        outcome: Result<Vec<Result<Applied, Rejection>>, ProposeError>,
    },
    Reported {
        edges: usize,
        outcome: Result<Vec<Result<Applied, Rejection>>, ProposeError>,
    },
}

/// The channels on which the dispatcher publishes what it knows.
pub(crate) struct Outputs {
    pub(crate) observed: watch::Sender<Observed>,
    /// The request counts for watched services.
    pub(crate) watched: Watched,
    /// Updated in each round, for the watchdog.
    pub(crate) alive: watch::Sender<Instant>,
}

/// The state of the dispatcher, for one term of leadership.
pub(crate) struct Dispatcher {
    raft: Raft,
    term: u64,
    /// The state that the sessions were last informed about.
    state: Arc<State>,
    states: watch::Receiver<Arc<State>>,
    events: mpsc::Receiver<SessionEvent>,
    inbox: Vec<SessionEvent>,
    /// For the child tasks that read from the sessions.
    sender: mpsc::Sender<SessionEvent>,
    sessions: BTreeMap<NodeId, Session>,
    last_session: u64,
    observer: Observer,
    /// When the agents' reports were last published.
    published_at: Instant,
    /// When the dispatcher last checked for silent nodes.
    probed_at: Instant,
    /// The managers, as last sent to every session.
    managers: v1::Managers,
    /// When `managers` was last compared with the state.
    managers_checked: Instant,
    batcher: StatusBatcher,
    traffic: Traffic,
    /// When the warm-up ends, even if some nodes have not reported by then.
    warm_at: Instant,
    /// Whether the warm-up is over, so that traffic views may be published.
    warm: bool,
    /// The traffic view for the sessions. `None` until the warm-up is over.
    views: watch::Sender<Option<Arc<EncodedView>>>,
    /// The certificates of routes, for the sessions of entry points.
    certificates: watch::Receiver<ServedCertificates>,
    /// When the next traffic view may be published.
    traffic_due: Instant,
    /// Limits how often workers may start sessions.
    arrivals: NodeBuckets,
    /// Limits the log lines about misbehaving nodes. The rest is only counted.
    logs: TokenBucket,
    readers: JoinSet<()>,
    work: JoinSet<Done>,
    /// Fires when someone starts or stops watching a service.
    watchers: watch::Receiver<Services>,
    /// The services whose requests all nodes count, as in `CountRequests`.
    counted_services: BTreeMap<String, u64>,
    /// The services whose history nodes were asked for, each with the start of the rollout or
    /// baseline that needs it.
    analysed: BTreeSet<(ServiceId, ClusterTime)>,
    /// When these counts were last judged.
    judged: Instant,
    /// In-flight queries to metrics servers.
    metric_queries: MetricQueries,
    outputs: Outputs,
}

enum Wake {
    Stop,
    /// A child task has panicked, so it is unknown whether its work was done.
    Broken,
    State {
        open: bool,
    },
    Events,
    /// The set of watched services changed.
    Watchers,
    Done(Done),
    Timer,
}

impl Dispatcher {
    pub(crate) fn new(
        raft: Raft,
        options: Options,
        term: u64,
        (sender, events): (mpsc::Sender<SessionEvent>, mpsc::Receiver<SessionEvent>),
        certificates: watch::Receiver<ServedCertificates>,
        metric_queries: MetricQueries,
        outputs: Outputs,
    ) -> Self {
        let states = raft.state();
        let state = Arc::clone(&states.borrow());
        let since = raft.now();
        let warm_up = options.warm_up_for(state.leases());
        let observer = Observer::new(since, since.after(warm_up));
        // Publish at once, because the loops that start next need to know when the leader started
        // listening.
        outputs.observed.send_replace(observer.observed().clone());
        let traffic = Traffic::new(&state, observer.observed());

        Self {
            raft,
            term,
            state,
            states,
            events,
            inbox: Vec::with_capacity(EVENTS_AT_ONCE),
            sender,
            sessions: BTreeMap::new(),
            last_session: 0,
            observer,
            published_at: Instant::now(),
            probed_at: Instant::now(),
            managers: v1::Managers::default(),
            managers_checked: Instant::now() - MANAGERS_CHECK,
            batcher: StatusBatcher::default(),
            traffic,
            warm_at: Instant::now() + warm_up,
            warm: false,
            views: watch::Sender::new(None),
            certificates,
            traffic_due: Instant::now(),
            arrivals: NodeBuckets::new(TokenBucket::new(ARRIVALS_PER_SECOND, ARRIVALS_AT_ONCE)),
            logs: TokenBucket::new(LOGS_PER_SECOND, LOGS_AT_ONCE),
            readers: JoinSet::new(),
            work: JoinSet::new(),
            watchers: outputs.watched.subscribe(),
            counted_services: BTreeMap::new(),
            analysed: BTreeSet::new(),
            judged: Instant::now(),
            metric_queries,
            outputs,
        }
    }

    /// Runs until `stop`. Then all sessions end.
    pub(crate) async fn run(mut self, stop: CancellationToken) {
        self.choose_reports();
        self.perform();
        loop {
            let wake = self.next(&stop).await;
            self.outputs.alive.send_replace(Instant::now());
            if matches!(wake, Wake::Stop | Wake::Broken | Wake::State { open: false }) {
                break;
            }
            self.handle(wake);
            self.perform();
        }
        metrics::warren_sessions_closed_total("stopped").increment(self.sessions.len() as u64);
        metrics::warren_sessions().set(0.0);
    }

    async fn next(&mut self, stop: &CancellationToken) -> Wake {
        let deadline = self.deadline();
        let has_room = self.batcher.has_room();
        tokio::select! {
            biased;
            () = stop.cancelled() => Wake::Stop,
            changed = self.states.changed() => Wake::State { open: changed.is_ok() },
            Some(done) = self.work.join_next() => done.map_or(Wake::Broken, Wake::Done),
            Some(_) = self.readers.join_next() => Wake::Timer,
            Ok(()) = self.watchers.changed() => Wake::Watchers,
            _ = self.events.recv_many(&mut self.inbox, EVENTS_AT_ONCE), if has_room => Wake::Events,
            () = sleep_until(deadline) => Wake::Timer,
        }
    }

    /// The lease of a node in milliseconds. It depends on the number of nodes.
    fn lease_ms(&self) -> u64 {
        millis(self.state.leases().lease)
    }

    fn deadline(&self) -> Instant {
        let now = Instant::now();
        // The watchdog expects regular rounds, even if there is nothing to wait for.
        let mut deadline = now + Duration::from_secs(1);
        if !self.counted_services.is_empty() {
            deadline = deadline.min(self.judged + CELL);
        }
        if let Some(due) = self.batcher.due() {
            deadline = deadline.min(due);
        }
        if !self.warm {
            deadline = deadline.min(self.warm_at);
        } else if self.traffic.is_behind() {
            deadline = deadline.min(self.traffic_due);
        }
        deadline
    }

    fn handle(&mut self, wake: Wake) {
        match wake {
            Wake::Stop | Wake::Broken | Wake::Timer => {}
            Wake::State { .. } => self.follow_state(),
            Wake::Watchers => self.choose_reports(),
            Wake::Done(done) => self.handle_done(done),
            Wake::Events => {
                let mut inbox = std::mem::take(&mut self.inbox);
                for event in inbox.drain(..) {
                    self.handle_event(event);
                }
                self.inbox = inbox;
            }
        }
    }

    fn handle_event(&mut self, event: SessionEvent) {
        match event {
            SessionEvent::Arrival(arrival) => self.handle_arrival(arrival),
            SessionEvent::Message { node, session, report } => {
                if self.is_current_session(node, session) {
                    self.observer.record_heartbeat(node, self.raft.now());
                    self.handle_report(node, *report);
                }
            }
            SessionEvent::Gone { node, session, closed, why } => {
                if self.is_current_session(node, session) {
                    if matches!(closed, Closed::Protocol) {
                        tracing::warn!(%node, session, why, "session closed: the node violated the protocol");
                    } else {
                        tracing::info!(%node, session, why, "session ended");
                    }
                    self.close(node, closed);
                }
            }
            SessionEvent::Request { node, reply } => {
                if reply.send(self.sessions.get(&node).map(Session::request_sender)).is_err() {
                    tracing::debug!(%node, "the caller of a request did not wait");
                }
            }
        }
    }

    /// Whether `session` is still the node's session. Events of one that has been replaced may
    /// arrive late.
    fn is_current_session(&self, node: NodeId, session: u64) -> bool {
        self.sessions.get(&node).is_some_and(|open| open.id == session)
    }

    /// Reads the newest committed state, and sends the changes to nodes whose assignments differ.
    fn follow_state(&mut self) {
        let started_at = Instant::now();
        let new = Arc::clone(&self.states.borrow_and_update());
        let old = std::mem::replace(&mut self.state, Arc::clone(&new));
        let changes = new.changes_since(&old);

        for (task, _, _) in &changes.tasks {
            if new.task(*task).is_none_or(|task| !task.is_live()) {
                self.observer.forget(*task);
            }
        }
        self.traffic.follow(&old, &new, &changes);
        for (node, why) in session::ended(&old, &new, &changes) {
            self.close(node, why);
        }

        for (node, tasks) in assignments::affected(&old, &new, &changes) {
            let Some(session) = self.sessions.get_mut(&node) else { continue };
            let Some((delta, to)) = assignments::delta(&old, &new, &tasks, session.position) else {
                continue;
            };
            metrics::warren_dispatch_messages_total("delta").increment(1);
            session.position = to;
            session.sent_at = Instant::now();
            self.send(node, ToAgent::AssignmentDelta(delta));
        }

        if !changes.services.is_empty() {
            self.choose_reports();
        }
        metrics::warren_dispatch_seconds().record(started_at.elapsed());
    }

    /// Broadcasts the managers and the CA whenever they change. Nodes trust no one else.
    fn send_managers(&mut self) {
        if self.managers_checked.elapsed() < MANAGERS_CHECK {
            return;
        }
        self.managers_checked = Instant::now();

        let managers = managers::message(&self.state, &self.raft.status());
        if managers == self.managers {
            return;
        }
        self.managers = managers;
        let nodes: Vec<NodeId> = self.sessions.keys().copied().collect();
        for node in nodes {
            self.send(node, ToAgent::Managers(self.managers.clone()));
        }
    }

    /// Sends this round's output: traffic changes first, then everything else.
    fn perform(&mut self) {
        self.judge();
        let touched = self.observer.take_touched();
        self.traffic.touch(touched);
        self.publish_traffic();
        self.send_managers();
        self.probe();
        self.publish_observed();
        self.flush();
    }

    /// Publishes what agents reported. Heartbeats alone do not wake the receivers, and are only
    /// published from time to time.
    fn publish_observed(&mut self) {
        let news = self.observer.take_changed();
        if !news && self.published_at.elapsed() < PUBLISH_INTERVAL {
            return;
        }
        self.published_at = Instant::now();
        self.outputs.observed.send_if_modified(|observed| {
            observed.clone_from(self.observer.observed());
            news
        });
    }

    /// Publishes the traffic view. Each session sends a delta from its previous view, at its own
    /// pace.
    fn publish_traffic(&mut self) {
        let now = Instant::now();
        let first = !self.warm;
        self.warm = self.warm || now >= self.warm_at || self.observer.is_complete(&self.state);
        if !self.warm || now < self.traffic_due {
            return;
        }

        let changed = self.traffic.refresh(&self.state, self.observer.observed());
        if first {
            self.observer.published_traffic(self.raft.now());
        } else if changed.is_none() {
            return;
        }

        let view = Arc::clone(self.traffic.sent());
        self.views.send_replace(Some(Arc::new(EncodedView::new(view))));
        self.traffic_due = now + pause(changed.unwrap_or(0), self.sessions.len());
    }

    fn flush(&mut self) {
        match self.batcher.flush(Instant::now()) {
            Flush::Nothing => {}
            Flush::Acknowledge(acks) => self.acknowledge(acks),
            Flush::Propose { edges, commands } => {
                let raft = self.raft.clone();
                self.work.spawn(async move {
                    Done::Reported { edges, outcome: raft.propose(commands).await }
                });
            }
        }
    }

    fn acknowledge(&mut self, acks: Vec<Ack>) {
        for Ack { node, session, seq } in acks {
            if self.is_current_session(node, session) {
                self.send(node, ToAgent::StatusAck(internal::StatusAck { seq }));
            }
        }
    }

    fn handle_done(&mut self, done: Done) {
        match done {
            Done::Registered { arrival, was_down, outcome } => {
                self.registered(arrival, was_down, outcome);
            }
            Done::Reported { edges, outcome } => {
                if let Err(error) = &outcome {
                    tracing::warn!(%error, "task phases could not be written, trying again");
                }
                let written = outcome.is_ok();
                if written {
                    metrics::warren_status_edges_total().increment(edges as u64);
                }
                let acks = self.batcher.settled(written, Instant::now());
                self.acknowledge(acks);
            }
        }
    }

    /// Sends a message to a node, closing the session if its queue is full. The node resyncs when
    /// it reconnects.
    fn send(&mut self, node: NodeId, message: ToAgent) {
        let Some(session) = self.sessions.get(&node) else { return };
        match session.control.try_send(Box::new(ManagerMessage { message: Some(message) })) {
            Ok(()) => {}
            Err(mpsc::error::TrySendError::Full(_)) => {
                tracing::warn!(%node, session = session.id, "session closed: the node does not read its messages");
                self.close(node, Closed::Slow);
            }
            Err(mpsc::error::TrySendError::Closed(_)) => self.close(node, Closed::Gone),
        }
    }

    fn close(&mut self, node: NodeId, why: Closed) {
        let Some(session) = self.sessions.remove(&node) else { return };
        session.reader.abort();
        self.observer.set_connected(node, false);
        metrics::warren_sessions_closed_total(why.label()).increment(1);
        metrics::warren_sessions().set(self.sessions.len() as f64);
    }
}
