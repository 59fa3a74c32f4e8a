//! The session with one agent: who gets one, how it starts, and what is sent in it.

use super::reader::{Closed, read};
use super::{Dispatcher, Done, REGISTRATIONS_MAX, SESSIONS_MAX};
use crate::access::token_bucket::TokenBucket;
use crate::certificates::ServedCertificates;
use crate::dispatcher::assignments::{self, Position, Stops};
use crate::dispatcher::traffic_delta::{EncodedView, Parts};
use crate::metrics;
use futures::Stream;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::AbortHandle;
use tokio::time::Instant;
use tokio_stream::wrappers::WatchStream;
use tonic::{Code, Status, Streaming};
use warren_core::command::{Applied, Command, Rejection};
use warren_core::feature_level::{self, FeatureLevel};
use warren_core::id::NodeId;
use warren_core::objects::node::{Node, Role};
use warren_core::traffic::TrafficView;
use warren_core::{Changes, State};
use warren_raft::ProposeError;
use warren_wire::convert;
use warren_wire::internal;
use warren_wire::internal::manager_message::Message as ToAgent;
use warren_wire::internal::{AgentMessage, ManagerMessage};
use warren_wire::status::ApiError;

/// The version of the session protocol that this manager speaks.
const PROTOCOL: u32 = 1;
/// The capacity of an agent's control queue. An agent that falls further behind should reconnect
/// and resync.
const CONTROL_QUEUED: usize = 256;
/// The capacity of an agent's request queue, at up to 128 KiB per request. Callers block when it's
/// full.
const REQUESTS_QUEUED: usize = 16;

/// The rate limit cost of a new session that needs a Raft write. One that changes nothing costs 1.
const WRITE_COST: u32 = 10;
/// Maximum bytes of a hostname or version shown when an agent is rejected.
const NAME_BYTES_SHOWN: usize = 64;

/// A message in a session's queue. It's boxed because even an empty channel has room for 32 or 64
/// of them.
type Queued = Box<ManagerMessage>;

/// An agent that has sent its `Hello` and waits for its session.
pub(crate) struct Arrival {
    pub(crate) hello: internal::Hello,
    /// The address from which the agent calls. Absent for the agent of this process.
    pub(crate) from: Option<IpAddr>,
    pub(crate) inbound: Streaming<AgentMessage>,
    pub(crate) reply: oneshot::Sender<Result<Outbound, Status>>,
}

/// An open session.
pub(super) struct Session {
    pub(super) id: u64,
    pub(super) boot: u64,
    pub(super) control: mpsc::Sender<Queued>,
    pub(super) requests: mpsc::Sender<Queued>,
    /// Dropped with the session, which ends the requests to the node.
    pub(super) ends: watch::Sender<()>,
    pub(super) reader: AbortHandle,
    /// The assignments that the node has once it has accepted what was sent.
    pub(super) position: Position,
    /// When assignments were last sent.
    pub(super) sent_at: Instant,
    /// Whether the node has rejected assignments since its last resync.
    pub(super) has_rejected: bool,
    /// Whether the node holds back its assignments.
    pub(super) is_holding_back: bool,
    /// When the agent last sent a message.
    pub(super) last_message_at: Instant,
    /// When the agent was last sent the full assignments because it had the wrong ones.
    pub(super) resynced_at: Option<Instant>,
    /// The metrics that the node must read from its tasks for rollouts.
    pub(super) queries: Vec<Arc<internal::TaskQuery>>,
}

/// Sends requests to a node in its session.
pub(crate) struct RequestSender {
    pub(crate) requests: mpsc::Sender<Queued>,
    /// Its sender is dropped with the session.
    pub(crate) session: watch::Receiver<()>,
}

impl Session {
    pub(super) fn request_sender(&self) -> RequestSender {
        RequestSender { requests: self.requests.clone(), session: self.ends.subscribe() }
    }
}

/// The messages to an agent: control messages first, then certificates, traffic changes and
/// requests. The stream ends with the session.
///
/// Traffic views aren't queued. When the agent is ready for more, it gets a delta from the last
/// view it was sent, so a slow agent skips the views in between.
pub(crate) struct Outbound {
    control: mpsc::Receiver<Queued>,
    /// The certificates of routes. Absent if the node is not an entry point.
    certificates: Option<WatchStream<ServedCertificates>>,
    views: WatchStream<Option<Arc<EncodedView>>>,
    sent: Option<Arc<TrafficView>>,
    /// The digest of the traffic view that the agent had when it connected.
    known_digest: Vec<u8>,
    /// The messages still needed to bring the agent up to `sent`.
    parts: Parts,
    requests: mpsc::Receiver<Queued>,
}

impl Outbound {
    /// The certificates, if they have changed since they were last sent.
    fn next_certificates(&mut self, cx: &mut Context<'_>) -> Option<ManagerMessage> {
        let changes = self.certificates.as_mut()?;
        while let Poll::Ready(Some(newest)) = Pin::new(&mut *changes).poll_next(cx) {
            if let Some(newest) = newest {
                metrics::warren_dispatch_messages_total("certificates").increment(1);
                let message = ToAgent::Certificates(internal::Certificates::clone(&newest));
                return Some(ManagerMessage { message: Some(message) });
            }
        }
        None
    }

    /// The next message of the traffic view that is being sent.
    fn next_part(&mut self) -> Option<ManagerMessage> {
        let part = self.parts.next()?;
        metrics::warren_dispatch_messages_total("traffic").increment(1);
        Some(ManagerMessage { message: Some(ToAgent::Traffic(part)) })
    }

    fn begin(&mut self, encoded: &EncodedView) {
        self.parts = encoded.from(self.sent.as_ref(), &self.known_digest);
        self.sent = Some(Arc::clone(encoded.view()));
    }
}

impl Stream for Outbound {
    type Item = Result<ManagerMessage, Status>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if let Poll::Ready(message) = self.control.poll_recv(cx) {
            return Poll::Ready(message.map(|message| Ok(*message)));
        }
        if let Some(message) = self.next_certificates(cx) {
            return Poll::Ready(Some(Ok(message)));
        }

        loop {
            if let Some(message) = self.next_part() {
                return Poll::Ready(Some(Ok(message)));
            }
            match Pin::new(&mut self.views).poll_next(cx) {
                Poll::Ready(Some(Some(encoded))) => self.begin(&encoded),
                Poll::Ready(Some(None)) => {}
                Poll::Ready(None) | Poll::Pending => break,
            }
        }

        match self.requests.poll_recv(cx) {
            Poll::Ready(Some(message)) => Poll::Ready(Some(Ok(*message))),
            Poll::Ready(None) | Poll::Pending => Poll::Pending,
        }
    }
}

impl Dispatcher {
    pub(super) fn handle_arrival(&mut self, arrival: Box<Arrival>) {
        if let Err(error) = self.check(&arrival.hello) {
            return self.refuse(*arrival, "invalid", error);
        }
        if self.sessions.len() >= SESSIONS_MAX || self.work.len() >= REGISTRATIONS_MAX {
            let error = ApiError::unavailable("too many nodes are registering: try again shortly");
            return self.refuse(*arrival, "busy", error);
        }

        let mut register = match convert::node::registration(arrival.hello.clone()) {
            Ok(register) => register,
            Err(error) => return self.refuse(*arrival, "invalid", error.into()),
        };
        let state = Arc::clone(&self.state);
        let known_node = state.node_with_key(&arrival.hello.key);
        if let Some(node) = known_node {
            keep_name(&state, node, &mut register, &mut self.logs);
        }

        if let Some(why) = known_node.and_then(|node| self.session_conflict(node, &arrival.hello)) {
            let error = ApiError::new(Code::FailedPrecondition, why);
            return self.refuse(*arrival, "copied", error);
        }
        if let Some(why) = foreign_address(&state, &register, arrival.from) {
            let error = ApiError::new(Code::FailedPrecondition, why);
            return self.refuse(*arrival, "address", error);
        }

        let was_down = known_node.is_some_and(|node| !node.up);
        let unchanged_id =
            known_node.filter(|node| is_unchanged(node, &register)).map(|node| node.id);
        if let Some(node) = known_node.filter(|node| node.role == Role::Worker) {
            let cost = if unchanged_id.is_some() { 1 } else { WRITE_COST };
            if let Err(error) = self.arrivals.take(node.id, cost) {
                return self.refuse(*arrival, "rate", error);
            }
        }

        // A node that reconnects unchanged needs no write.
        if let Some(id) = unchanged_id {
            return self.admit(*arrival, id, was_down);
        }
        let raft = self.raft.clone();
        self.work.spawn(async move {
            let outcome = raft.propose(vec![register]).await;
            Done::Registered { arrival, was_down, outcome }
        });
    }

    fn refuse(&mut self, arrival: Arrival, reason: &'static str, error: ApiError) {
        metrics::warren_sessions_refused_total(reason).increment(1);
        if self.logs.take(1, Instant::now()).is_ok() {
            let hostname = convert::sanitize(&arrival.hello.hostname, NAME_BYTES_SHOWN);
            tracing::info!(hostname, %error, "session refused");
        }
        if arrival.reply.send(Err(error.into())).is_err() {
            tracing::debug!("a refused agent did not wait");
        }
    }

    /// Why a node is rejected because another process holds its session, or `None` if there is no
    /// such process. Two machines with one identity would steal each other's tasks. A session
    /// closes as soon as its process exits; if the whole machine fails, it counts until the lease
    /// expires.
    fn session_conflict(&self, node: &Node, hello: &internal::Hello) -> Option<String> {
        let session = self.sessions.get(&node.id)?;
        let lease = Duration::from_millis(self.lease_ms());
        (session.boot != hello.boot && session.last_message_at.elapsed() < lease).then(|| {
            format!(
                "{} ({}) already has a session from {}, and this is another process at {}: was its data directory \
                 copied? Stop one of the two and join it again with an empty data directory. If the other has just \
                 ended, this one is accepted within {}s",
                node.id,
                node.facts.hostname,
                node.facts.address,
                hello.address,
                lease.as_secs().max(1)
            )
        })
    }

    fn check(&self, hello: &internal::Hello) -> Result<(), ApiError> {
        let refuse = |problem: String| Err(ApiError::new(Code::FailedPrecondition, problem));
        let Some(cluster) = self.state.cluster() else {
            return refuse("there is no cluster yet: run `warren up`".to_owned());
        };

        let has_joined = hello.cluster_id != 0;
        if has_joined && hello.cluster_id != cluster.id.0 {
            let id = warren_core::ClusterId(hello.cluster_id);
            return refuse(format!(
                "this node belongs to cluster {id} and this is {}: join it again, with an empty \
                 data directory",
                cluster.id
            ));
        }
        if has_joined && hello.epoch > cluster.epoch {
            return refuse(format!(
                "this node is in epoch {} of its cluster, and this manager in epoch {}: the cluster was restored without \
                 this manager; stop it, rename its data directory and join it again",
                hello.epoch, cluster.epoch
            ));
        }

        let level = FeatureLevel(hello.feature_level);
        let version = convert::sanitize(&hello.version, NAME_BYTES_SHOWN);
        if let Some(why) = feature_level::too_old(level, cluster.level, &version) {
            return refuse(why);
        }
        if !(hello.protocol_min..=hello.protocol_max).contains(&PROTOCOL) {
            return refuse(format!(
                "this manager speaks session protocol {PROTOCOL} and the agent {} to {}: upgrade \
                 the older of the two",
                hello.protocol_min, hello.protocol_max
            ));
        }
        Ok(())
    }

    pub(super) fn registered(
        &mut self,
        arrival: Box<Arrival>,
        was_down: bool,
        outcome: Result<Vec<Result<Applied, Rejection>>, ProposeError>,
    ) {
        // The newest state has the node, even if the dispatcher was not notified of it yet.
        self.follow_state();
        match outcome.map(|mut applied| applied.pop()) {
            Ok(Some(Ok(Applied::Node { id }))) => self.admit(*arrival, id, was_down),
            Ok(Some(Err(rejection))) => self.refuse(*arrival, "rejected", rejection.into()),
            Ok(Some(Ok(_)) | None) => {
                let error = ApiError::new(Code::Internal, "the registration gave no node");
                self.refuse(*arrival, "rejected", error);
            }
            Err(error) => {
                self.refuse(*arrival, "busy", ApiError::unavailable(error.to_string()));
            }
        }
    }

    /// Opens the session of `node`, and closes an older one of the same node.
    fn admit(&mut self, arrival: Arrival, node: NodeId, was_down: bool) {
        self.close(node, Closed::Replaced);

        let Arrival { hello, inbound, reply, .. } = arrival;
        let (control, control_out) = mpsc::channel(CONTROL_QUEUED);
        let (requests, requests_out) = mpsc::channel(REQUESTS_QUEUED);
        self.last_session += 1;
        let id = self.last_session;
        let reader = self.readers.spawn(read(inbound, node, id, self.sender.clone()));

        let digest = assignments::digest(&self.state, node);
        let position = Position { revision: hello.revision, digest };
        let boot = hello.boot;
        let now = Instant::now();
        let session = Session {
            id,
            boot,
            control,
            requests,
            ends: watch::Sender::new(()),
            reader,
            position,
            sent_at: now,
            has_rejected: false,
            is_holding_back: false,
            last_message_at: now,
            resynced_at: None,
            queries: Vec::new(),
        };
        self.sessions.insert(node, session);
        metrics::warren_sessions().set(self.sessions.len() as f64);

        self.observer.set_connected(node, true);
        let may_be_entry = self.state.node(node).is_some_and(|node| node.may_be_entry_point());
        let is_entry = hello.ingress && may_be_entry;
        self.observer.set_ingress(node, is_entry);
        self.observer.record_heartbeat(node, self.raft.now());
        tracing::info!(%node, session = id, hostname = hello.hostname, "session opened");

        self.welcome(node);
        if hello.digest != digest {
            let epoch = self.state.cluster().map_or(0, |cluster| cluster.epoch);
            let was_restored = hello.cluster_id != 0 && hello.epoch != epoch;
            self.send_snapshot(node, Stops::after(was_down, was_restored));
        }

        // Hand out the stream only now that `Welcome` is queued, so that no traffic view gets ahead
        // of it.
        let views = WatchStream::new(self.views.subscribe());
        let certificates = is_entry.then(|| WatchStream::new(self.certificates.clone()));
        let outbound = Outbound {
            control: control_out,
            certificates,
            views,
            sent: None,
            known_digest: hello.traffic_digest,
            parts: Parts::default(),
            requests: requests_out,
        };
        if reply.send(Ok(outbound)).is_err() {
            self.close(node, Closed::Gone);
        }
    }

    fn welcome(&mut self, node: NodeId) {
        let Some(cluster) = self.state.cluster() else { return };
        let welcome = internal::Welcome {
            node_id: node.to_string(),
            cluster_id: cluster.id.0,
            epoch: cluster.epoch,
            term: self.term,
            lease_ms: self.lease_ms(),
            subnet: self.state.node(node).map(|node| node.subnet.to_string()).unwrap_or_default(),
            zone: cluster.zone.clone(),
            protocol: PROTOCOL,
            role: self.role_of(node),
        };
        self.send(node, ToAgent::Welcome(welcome));
        self.send(node, ToAgent::Managers(self.managers.clone()));
        if !self.counted_services.is_empty() {
            self.request_counts_from(node);
        }
    }

    /// The role that the node must have. A demoted manager stays a manager until it is no longer a
    /// Raft member. Until then, others may need the data on its disk.
    pub(super) fn role_of(&self, node: NodeId) -> String {
        let status = self.raft.status();
        let counted = status.voters.contains_key(&node) || status.learners.contains_key(&node);
        let role = self.state.node(node).map(|node| node.role);
        match role {
            Some(Role::Worker) if counted => Role::Manager.to_string(),
            Some(role) => role.to_string(),
            None => String::new(),
        }
    }

    pub(super) fn send_snapshot(&mut self, node: NodeId, stops: Stops) {
        let (snapshot, at) = assignments::snapshot(&self.state, node, stops);
        if let Some(session) = self.sessions.get_mut(&node) {
            session.position = at;
            session.sent_at = Instant::now();
        }
        metrics::warren_dispatch_messages_total("snapshot").increment(1);
        self.send(node, ToAgent::AssignmentSnapshot(snapshot));
    }
}

/// Restores the old hostname in a registration if the node may not change it. A worker always keeps
/// the name that it joined with. Constraints use names, so a new name could bring it the tasks of
/// another node. A manager keeps its name if another node already has the new one, because people
/// drain and remove nodes by name.
fn keep_name(state: &State, node: &Node, register: &mut Command, logs: &mut TokenBucket) {
    let Command::RegisterNode { facts, .. } = register else { return };
    let asked = &facts.hostname;
    let keeps = &node.facts.hostname;
    let is_taken =
        || state.nodes().any(|other| other.id != node.id && other.facts.hostname == *asked);
    if asked != keeps && (node.role == Role::Worker || is_taken()) {
        if logs.take(1, Instant::now()).is_ok() {
            tracing::warn!(node = %node.id, %asked, %keeps, "a node keeps its name: remove it and join it again to rename it");
        }
        facts.hostname = keeps.clone();
    }
}

/// Why a node's advertised address is rejected, or `None` if it's accepted.
fn foreign_address(state: &State, register: &Command, from: Option<IpAddr>) -> Option<String> {
    let Command::RegisterNode { key, facts, .. } = register else { return None };
    state.foreign_address(key, facts.address, from?)
}

/// Whether a registration is a no-op, in which case a reconnecting node needs no write.
fn is_unchanged(node: &Node, register: &Command) -> bool {
    let Command::RegisterNode { role, facts, labels, .. } = register else { return false };
    node.up && node.role == *role && node.facts == **facts && node.own_labels == *labels
}

/// The nodes whose sessions a state change ends, and why. That includes a change in whether a node
/// may be an entry point, because certificates are only sent in sessions that started with that
/// permission.
pub(super) fn ended(old: &State, new: &State, changes: &Changes) -> Vec<(NodeId, Closed)> {
    let permission = |state: &State, node| state.node(node).map(|node| node.may_be_entry_point());
    let mut ended = Vec::new();
    for node in &changes.nodes {
        match (permission(old, *node), permission(new, *node)) {
            (_, None) => ended.push((*node, Closed::Removed)),
            (Some(before), Some(now)) if before != now => ended.push((*node, Closed::Replaced)),
            (Some(_) | None, Some(_)) => {}
        }
    }

    // After a forced raise, older workers would ignore the fields they don't know. Reconnecting
    // tells them why.
    let level = |state: &State| state.cluster().map(|cluster| cluster.level);
    if level(new) > level(old) {
        let outdated = new.nodes().filter(|node| Some(node.facts.level) < level(new));
        ended.extend(outdated.map(|node| (node.id, Closed::Replaced)));
    }
    ended
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{cluster_of, hello};

    #[tokio::test(start_paused = true)]
    async fn rename_attempts_cannot_flood_the_log() {
        let state = cluster_of([hello("a", "key".to_owned())]);
        let node = state.nodes().next().unwrap();
        let mut register = convert::node::registration(hello("b", "key".to_owned())).unwrap();
        let mut logs = TokenBucket::new(1, 1);
        keep_name(&state, node, &mut register, &mut logs);
        assert!(is_unchanged(node, &register), "it keeps its name");
        assert!(logs.take(1, Instant::now()).is_err(), "the line has used up the bucket");
    }
}
