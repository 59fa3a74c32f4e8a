//! The agent's messages to the leader.

use super::LeaderSession;
use crate::Shutdown;
use crate::worker::{NOT_ASKED, Worker};
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio::sync::mpsc;
use warren_core::id::TaskId;
use warren_core::node_problem::{NodeProblem, NodeProblemKind};
use warren_core::time::Tick;
use warren_wire::convert::agent_report::{DRAINED_MAX, render_problems};
use warren_wire::convert::{request_counts, traffic};
use warren_wire::internal;
use warren_wire::internal::AgentMessage;
use warren_wire::internal::agent_message::Message as ToManager;

impl LeaderSession {
    /// Sends everything that's due, while there's room in the queue.
    pub(super) fn send_due(&mut self, now: Tick) {
        let Some(link) = &self.link else { return };
        self.reporter.flush(now, |status| link.try_send(ToManager::Status(status)));
        self.send_due_acks();
        self.send_due_heartbeat(now);
    }

    /// Tells the leader which assignments, traffic view and certificates are in use. What doesn't
    /// fit in the queue stays due.
    fn send_due_acks(&mut self) {
        let Some(link) = &mut self.link else { return };

        if link.assignments_due {
            let hold_reason = if self.snapshot_hold_reason.is_empty() {
                &self.orphan_hold_reason
            } else {
                &self.snapshot_hold_reason
            };
            let applied = internal::Assigned {
                revision: self.assigned.revision(),
                digest: self.assigned.digest().to_vec(),
                held: hold_reason.clone(),
                rejected: self.has_diverged,
            };
            if link.try_send(ToManager::Applied(applied)) {
                link.assignments_due = false;
            }
        }

        if link.traffic_due {
            let drained: BTreeSet<TaskId> =
                self.acked.drained.iter().copied().take(DRAINED_MAX).collect();
            let drained_steps = traffic::steps(drained.difference(&link.drained).copied());
            let applied = internal::TrafficApplied { epoch: self.acked.epoch, drained_steps };
            if link.try_send(ToManager::TrafficApplied(applied)) {
                link.traffic_due = false;
                link.drained = drained;
            }
        }

        if link.certificates_due && !self.acked.certificates.is_empty() {
            let applied = internal::CertificatesApplied { digest: self.acked.certificates.clone() };
            if link.try_send(ToManager::CertificatesApplied(applied)) {
                link.certificates_due = false;
            }
        }
    }

    fn send_due_heartbeat(&mut self, now: Tick) {
        let Some(link) = &mut self.link else { return };
        if link.next_beat > now {
            return;
        }

        let samples = Arc::clone(&self.publish.usage.borrow());
        let runtime_problem = self.publish.runtime_problem.borrow().clone();
        let runtime_down = !runtime_problem.is_empty() && runtime_problem != NOT_ASKED;
        let runtime_problem =
            runtime_down.then(|| NodeProblem::new(NodeProblemKind::RuntimeDown, runtime_problem));
        // Cap the list: there could be a problem for each of thousands of ports, which wouldn't fit
        // in a message.
        let problems =
            render_problems(runtime_problem.iter().chain(&*self.options.problems.borrow()));

        let heartbeat = internal::Heartbeat {
            digest: self.assigned.digest().to_vec(),
            revision: self.assigned.revision(),
            traffic_epoch: self.acked.epoch,
            usage: Some(self.load.read().into()),
            task_usage: samples
                .iter()
                .map(|(task, sample)| (task.0, sample.usage.into()))
                .collect(),
            problems,
            runtime_down,
            is_shutting_down: *self.options.shutdown.borrow() != Shutdown::None,
            paths: self.options.paths.borrow().as_ref().map(internal::Paths::from),
            signer: self.options.dialer.signer().unwrap_or_default(),
        };

        // It's safe to drop a heartbeat when the queue is full: the queued messages prove that the
        // node is alive.
        if link.try_send(ToManager::Heartbeat(heartbeat)) {
            link.beats.push_back(now);
        }
        link.next_beat = now.after(link.beat_every);
    }

    /// The queue to the leader. Absent without a session.
    pub(crate) fn outbound(&self) -> Option<mpsc::Sender<AgentMessage>> {
        self.link.as_ref().map(|link| link.outbound.clone())
    }

    /// Reads the metrics that the leader needs from the running tasks.
    pub(crate) fn measure_tasks(&mut self, worker: &Worker) {
        if let (Some(link), Some(runtime)) = (&self.link, worker.runtime()) {
            let assignments = self.assigned.assignments();
            let facts = &self.options.facts;
            self.task_meter.set_tasks(assignments, worker, facts, runtime, &link.outbound);
        }
    }

    /// Sends the proxy's request counts. They're dropped if there's no session or no room in the
    /// queue, since they only matter while fresh. They're never resent, because the leader sums
    /// them.
    pub(crate) fn send_counts(&self, counts: internal::RequestCounts) {
        let Some(link) = &self.link else { return };
        for part in request_counts::split(counts) {
            if !link.try_send(ToManager::RequestCounts(part)) {
                tracing::debug!("dropped request counts");
                return;
            }
        }
    }
}
