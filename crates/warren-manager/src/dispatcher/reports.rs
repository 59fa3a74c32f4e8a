//! Handles the messages of agents, and notices when a node has the wrong assignments.

use super::reader::Closed;
use super::{Dispatcher, RESYNC_AFTER, RESYNC_HELD_AFTER};
use crate::dispatcher::assignments::Stops;
use crate::dispatcher::status_batcher::Ack;
use crate::metrics;
use std::sync::Arc;
use tokio::time::Instant;
use warren_core::converge::TaskStatus;
use warren_core::id::{NodeId, TaskId};
use warren_core::objects::node::Availability;
use warren_wire::convert::agent_report::AgentReport;
use warren_wire::internal;
use warren_wire::internal::manager_message::Message as ToAgent;

impl Dispatcher {
    /// Handles a message that an agent sent in its session.
    pub(super) fn handle_report(&mut self, node: NodeId, report: AgentReport) {
        if let Some(session) = self.sessions.get_mut(&node) {
            session.last_message_at = Instant::now();
        }

        match report {
            AgentReport::Applied { revision, digest, held } => {
                self.note_held(node, &held);
                self.resync_if_diverged(node, revision, &digest);
            }
            AgentReport::Status { seq, tasks } => self.handle_status(node, seq, tasks),
            AgentReport::Heartbeat {
                revision,
                digest,
                traffic_epoch,
                problems,
                runtime_down,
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

                // Resync first: an acknowledgment without an `AssignmentSnapshot` before it tells the node that its
                // assignments are correct.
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
        let draining =
            self.state.node(node).is_some_and(|node| node.availability == Availability::Drain);
        let ack = internal::HeartbeatAck {
            lease_ms: self.lease_ms(),
            role: self.role_of(node),
            traffic_epoch: self.state.traffic_epoch(),
            draining,
        };
        self.send(node, ToAgent::HeartbeatAck(ack));
    }

    /// Records the traffic epoch that a node has applied, and which tasks have drained there. An uncommitted epoch
    /// can't be right, and is ignored.
    fn handle_traffic_applied(&mut self, node: NodeId, epoch: u64, drained: &[TaskId]) {
        if epoch <= self.state.traffic_epoch() {
            self.observer.acked(node, epoch, self.raft.now());
            self.observer.drained(&self.state, node, epoch, drained);
        }
    }

    fn note_held(&mut self, node: NodeId, held: &str) {
        let Some(session) = self.sessions.get_mut(&node) else { return };
        let was_held = std::mem::replace(&mut session.is_holding_back, !held.is_empty());
        if session.is_holding_back && !was_held && self.logs.take(1, Instant::now()).is_ok() {
            tracing::warn!(%node, why = held, "node keeps tasks that are not assigned to it");
        }
    }

    /// Resends a full snapshot to a node whose assignments have diverged, or that hasn't accepted what was sent.
    fn resync_if_diverged(&mut self, node: NodeId, revision: u64, digest: &[u8]) {
        let Some(session) = self.sessions.get_mut(&node) else { return };
        if session.position.digest == digest {
            return;
        }

        let timeout = if session.is_holding_back { RESYNC_HELD_AFTER } else { RESYNC_AFTER };
        let in_flight = revision != session.position.revision || session.is_holding_back;
        // Snapshots are large, and a node could otherwise trigger one with every message.
        let just_sent = session.resynced_at.is_some_and(|at| at.elapsed() < RESYNC_AFTER);
        if just_sent || (in_flight && session.sent_at.elapsed() < timeout) {
            return;
        }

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

        // Tasks never move, so reporting another node's task is a protocol violation, not a late report.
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
