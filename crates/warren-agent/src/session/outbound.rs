//! The agent's messages to the leader.

use super::LeaderSession;
use crate::worker::{NOT_ASKED, Worker};
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio::sync::mpsc;
use warren_core::id::TaskId;
use warren_core::time::Tick;
use warren_wire::convert::agent_report::{DRAINED_MAX, sentences};
use warren_wire::convert::{request_counts, traffic};
use warren_wire::internal;
use warren_wire::internal::AgentMessage;
use warren_wire::internal::agent_message::Message as ToManager;

impl LeaderSession {
    /// Sends everything that's due, while there's room in the queue.
    pub(super) fn send_due(&mut self, now: Tick) {
        let Some(link) = &mut self.link else { return };
        let outbound = &link.outbound;
        let send = |message| {
            let message = AgentMessage { message: Some(message) };
            outbound.try_send(message).is_ok()
        };
        self.reporter.flush(now, |status| send(ToManager::Status(status)));
        if link.assignments_due {
            let (assignments, containers) = (&self.held_assignments, &self.held_containers);
            let held = if assignments.is_empty() { containers } else { assignments };
            link.assignments_due = !send(ToManager::Applied(internal::Assigned {
                revision: self.assigned.revision(),
                digest: self.assigned.digest().to_vec(),
                held: held.clone(),
            }));
        }
        if link.traffic_due {
            let drained = self.acked.drained.iter().copied().take(DRAINED_MAX);
            let drained: BTreeSet<TaskId> = drained.collect();
            let drained_steps = traffic::steps(drained.difference(&link.drained).copied());
            let applied = internal::TrafficApplied { epoch: self.acked.epoch, drained_steps };
            link.traffic_due = !send(ToManager::TrafficApplied(applied));
            if !link.traffic_due {
                link.drained = drained;
            }
        }
        if link.certificates_due && !self.acked.certificates.is_empty() {
            let applied = internal::CertificatesApplied { digest: self.acked.certificates.clone() };
            link.certificates_due = !send(ToManager::CertificatesApplied(applied));
        }
        if link.next_beat <= now {
            let samples = Arc::clone(&self.publish.usage.borrow());
            let runtime = self.publish.runtime_problem.borrow().clone();
            let runtime = Some(&runtime).filter(|why| !["", NOT_ASKED].contains(&why.as_str()));
            // There could be a problem for each of thousands of ports, which wouldn't fit in a message.
            let problems = sentences(runtime.into_iter().chain(&*self.options.problems.borrow()));
            // It's safe to drop a heartbeat when the queue is full: the queued messages prove that the node is alive.
            let sent = send(ToManager::Heartbeat(internal::Heartbeat {
                digest: self.assigned.digest().to_vec(),
                revision: self.assigned.revision(),
                traffic_epoch: self.acked.epoch,
                usage: Some(self.load.read().into()),
                task_usage: samples.iter().map(|(task, one)| (task.0, one.usage.into())).collect(),
                problems,
                runtime_down: runtime.is_some(),
                paths: self.options.paths.borrow().as_ref().map(internal::Paths::from),
                signer: self.options.dialer.signer().unwrap_or_default(),
            }));
            link.beats.extend(sent.then_some(now));
            link.next_beat = now.after(link.beat_every);
        }
    }

    /// The queue to the leader. Absent without a session.
    pub(crate) fn outbound(&self) -> Option<mpsc::Sender<AgentMessage>> {
        self.link.as_ref().map(|link| link.outbound.clone())
    }

    /// Reads the metrics that the leader needs from the running tasks.
    pub(crate) fn measure_tasks(&mut self, worker: &Worker) {
        if let (Some(link), Some(runtime)) = (&self.link, worker.runtime()) {
            let (assignments, facts) = (self.assigned.assignments(), &self.options.facts);
            let ends = (runtime, &link.outbound);
            self.task_meter.set_tasks(assignments, worker, facts, ends);
        }
    }

    /// Sends the proxy's request counts. They're dropped if there's no session or no room in the queue, since they only
    /// matter while fresh. They're never resent, because the leader sums them.
    pub(crate) fn send_counts(&self, counts: internal::RequestCounts) {
        let Some(link) = &self.link else { return };
        for part in request_counts::split(counts) {
            let message = AgentMessage { message: Some(ToManager::RequestCounts(part)) };
            if link.outbound.try_send(message).is_err() {
                tracing::debug!("dropped request counts");
                return;
            }
        }
    }
}
