//! Handles the messages of agents, and notices when a node has the wrong assignments.

use super::Dispatcher;
use super::reader::Closed;
use super::session::Session;
use crate::dispatcher::assignments::Stops;
use crate::dispatcher::status_batcher::Ack;
use crate::metrics;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use warren_core::converge::TaskStatus;
use warren_core::evacuation;
use warren_core::id::{NodeId, TaskId};
use warren_core::objects::node::Availability;
use warren_core::timings;
use warren_wire::convert::agent_report::AgentReport;
use warren_wire::internal;
use warren_wire::internal::manager_message::Message as ToAgent;

/// The minimum time between a node's resyncs. Snapshots are large, and a node could trigger one
/// with every message.
const RESYNC_INTERVAL: Duration = Duration::from_secs(3);
/// How long a node of a small cluster may stay behind, or hold back its assignments, before it gets
/// them again.
const RESYNC_OVERDUE: Duration = Duration::from_secs(30);

impl Dispatcher {
    /// Handles a message that an agent sent in its session.
    pub(super) fn handle_report(&mut self, node: NodeId, report: AgentReport) {
        if let Some(session) = self.sessions.get_mut(&node) {
            session.last_message_at = Instant::now();
        }

        match report {
            AgentReport::Applied { revision, digest, held, rejected } => {
                self.note_refusal(node, &held, rejected);
                self.resync_if_diverged(node, revision, &digest);
            }
            AgentReport::Status { seq, tasks } => self.handle_status(node, seq, tasks),
            AgentReport::Heartbeat {
                revision,
                digest,
                traffic_epoch,
                problems,
                runtime_down,
                is_shutting_down,
                paths,
                signer,
                usage,
                task_usage,
            } => {
                self.observer.record_usage(node, usage, task_usage);
                self.handle_traffic_applied(node, traffic_epoch, &[]);
                self.observer.record_problems(node, problems, runtime_down);
                self.observer.record_paths(node, paths);
                self.observer.record_signer(node, signer);
                if is_shutting_down {
                    self.observer.record_shutdown(node, self.raft.now());
                }

                // Resync first: an acknowledgment without an `AssignmentSnapshot` before it tells
                // the node that its assignments are correct.
                self.resync_if_diverged(node, revision, &digest);
                self.acknowledge_heartbeat(node);
            }
            AgentReport::Probed { suspect, asked, reached } => {
                self.handle_probe_result(suspect, (node, asked), reached);
            }
            AgentReport::TrafficApplied { epoch, drained } => {
                self.handle_traffic_applied(node, epoch, &drained);
            }
            AgentReport::CertificatesApplied(digest) => {
                self.observer.record_certificates(node, digest)
            }
            AgentReport::Requests(counts) => self.handle_counts(node, counts),
            AgentReport::Metrics(samples) => {
                self.observer.record_task_metrics(&self.state, node, samples, self.raft.now());
            }
            AgentReport::History { service, history } => {
                self.outputs.watched.remember(node, &service, history.per_second());
                let now = self.raft.now();
                self.observer.record_history(&self.state, node, (&service, &history), now);
            }
        }
    }

    fn acknowledge_heartbeat(&mut self, node: NodeId) {
        let observed = self.observer.observed();
        let is_shutting_down = observed.shutdown_of(node).is_some();
        let draining = is_shutting_down
            || self.state.node(node).is_some_and(|node| node.availability == Availability::Drain);
        let ack = internal::HeartbeatAck {
            lease_ms: self.lease_ms(),
            role: self.role_of(node),
            traffic_epoch: self.state.traffic_epoch(),
            draining,
            is_evacuated: evacuation::is_done(&self.state, observed, node, self.raft.now()),
        };
        self.send(node, ToAgent::HeartbeatAck(ack));
    }

    /// Records the traffic epoch that a node has applied, and which tasks have drained there. An
    /// uncommitted epoch can't be right, and is ignored.
    fn handle_traffic_applied(&mut self, node: NodeId, epoch: u64, drained: &[TaskId]) {
        if epoch <= self.state.traffic_epoch() {
            self.observer.acked(node, epoch, self.raft.now());
            self.observer.drained(&self.state, node, epoch, drained);
        }
    }

    fn note_refusal(&mut self, node: NodeId, held: &str, rejected: bool) {
        let Some(session) = self.sessions.get_mut(&node) else { return };
        session.has_rejected = rejected;

        let was_held = std::mem::replace(&mut session.is_holding_back, !held.is_empty());
        if session.is_holding_back && !was_held && self.logs.take(1, Instant::now()).is_ok() {
            tracing::warn!(%node, why = held, "node keeps tasks that are not assigned to it");
        }
    }

    /// Resends a full snapshot to a node whose assignments have diverged, or that hasn't accepted
    /// what was sent.
    fn resync_if_diverged(&mut self, node: NodeId, revision: u64, digest: &[u8]) {
        let node_count = self.sessions.len();
        let Some(session) = self.sessions.get_mut(&node) else { return };
        if session.position.digest == digest || !needs_resync(session, revision, node_count) {
            return;
        }

        session.has_rejected = false;
        session.resynced_at = Some(Instant::now());
        let at = session.position.revision;
        tracing::warn!(%node, revision, at, "node has different assignments, sending all");
        metrics::warren_dispatch_resyncs_total().increment(1);
        self.send_snapshot(node, Stops::Named);
    }

    fn handle_status(&mut self, node: NodeId, seq: u64, tasks: Vec<(TaskId, TaskStatus)>) {
        let Some(session) = self.sessions.get(&node) else { return };
        let ack = Ack { node, session: session.id, seq };
        let boot = session.boot;
        let now = self.raft.now();
        let state = Arc::clone(&self.state);

        // Tasks never move, so reporting another node's task is a protocol violation, not a late
        // report.
        let is_foreign = |id: &TaskId| state.task(*id).is_some_and(|task| task.node != node);
        let foreign_count = tasks.iter().filter(|(id, _)| is_foreign(id)).count();
        if foreign_count > 0 {
            metrics::warren_status_updates_total("foreign").increment(foreign_count as u64);
            tracing::warn!(%node, tasks = foreign_count, "session closed: the node reported tasks of other nodes");
            return self.close(node, Closed::Protocol);
        }

        if self.batcher.is_new(node, boot, seq) {
            let count = tasks.len() as u64;
            let mut taken_count = 0;
            for report in tasks {
                if self.observer.report(&state, node, &report, now) {
                    self.batcher.add(&state, node, report, Instant::now());
                    taken_count += 1;
                }
            }
            self.batcher.note(self.observer.incidents(), Instant::now());
            metrics::warren_status_updates_total("taken").increment(taken_count);
            metrics::warren_status_updates_total("forgotten").increment(count - taken_count);
        } else {
            metrics::warren_status_updates_total("duplicate").increment(tasks.len() as u64);
        }
        self.batcher.acknowledge(ack);
    }
}

/// Whether a node needs a snapshot, given that its assignments at `revision` aren't those that it
/// was last sent.
fn needs_resync(session: &Session, revision: u64, node_count: usize) -> bool {
    if session.resynced_at.is_some_and(|at| at.elapsed() < RESYNC_INTERVAL) {
        return false;
    }

    // A session loses no messages, so a node that's only behind will catch up. The delay may well
    // be in the leader's own queue, and snapshots would add to it.
    let is_catching_up = revision != session.position.revision && !session.has_rejected;
    if is_catching_up || session.is_holding_back {
        return session.sent_at.elapsed() >= RESYNC_OVERDUE * timings::factor(node_count);
    }
    true
}
