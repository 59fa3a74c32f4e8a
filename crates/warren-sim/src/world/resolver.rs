//! The DNS servers of simulated nodes, and the caches of their clients.

use super::{NodeEvent, World};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use warren_core::id::{NodeId, RevisionNumber, TaskId};
use warren_core::time::millis;
use warren_core::traffic::{ServiceTraffic, TRAFFIC_LEASE, TrafficView};
use warren_core::units::Weight;

/// A traffic view, and what DNS servers answer from it.
#[derive(Debug, Default)]
pub(crate) struct Answers {
    pub(crate) view: TrafficView,
    /// The tasks that answers may contain, each with its revision.
    pub(crate) tasks: BTreeMap<TaskId, RevisionNumber>,
}

/// The DNS server of a simulated node.
#[derive(Clone, Debug, Default)]
pub(crate) struct Resolver {
    /// The last received answers.
    pub(crate) received: Arc<Answers>,
    pub(crate) answers: Arc<Answers>,
    /// When the agent sent the last heartbeat that a leader acknowledged. The traffic lease starts at this time.
    pub(crate) confirmed: u64,
    /// Whether an event is scheduled for the end of the traffic lease.
    watched: bool,
    /// The tasks that answers no longer contain, each with the time when the last cached answer expires.
    pub(crate) expires: BTreeMap<TaskId, u64>,
}

impl Answers {
    pub(crate) fn new(view: TrafficView) -> Self {
        let mut tasks = BTreeMap::new();
        for service in view.services.values() {
            for endpoint in service.endpoints.iter().filter(|endpoint| endpoint.ready) {
                let is_unsplit = service.weights.is_empty();
                let share =
                    service.weights.iter().find(|(revision, _)| *revision == endpoint.revision);
                if is_unsplit || share.is_some_and(|(_, weight)| *weight > Weight::ZERO) {
                    tasks.insert(endpoint.task, endpoint.revision);
                }
            }
        }
        Self { view, tasks }
    }

    /// What a DNS server answers without contact to a leader.
    fn cut_off(&self) -> Arc<Self> {
        Arc::new(Self::new(self.view.cut_off()))
    }

    /// How long clients may use an answer that contains `task`.
    fn ttl(&self, task: TaskId) -> Duration {
        let has_task = |service: &&Arc<ServiceTraffic>| {
            service.endpoints.iter().any(|endpoint| endpoint.task == task)
        };
        self.view.services.values().find(has_task).map_or(Duration::ZERO, |service| service.ttl)
    }
}

impl Resolver {
    /// Whether no leader has acknowledged a heartbeat for `span`.
    pub(crate) fn is_cut_off(&self, span: Duration, now: u64) -> bool {
        now >= self.confirmed + millis(span)
    }

    /// Switches to new answers.
    fn switch_to(&mut self, answers: Arc<Answers>, now: u64) {
        let gone = self.answers.tasks.keys().filter(|task| !answers.tasks.contains_key(task));
        let gone = gone.map(|task| (*task, now + millis(self.answers.ttl(*task))));
        self.expires.extend(gone);
        self.expires.retain(|task, at| *at > now && !answers.tasks.contains_key(task));
        self.answers = answers;
    }

    /// After a restart, the DNS server answers from the last view as if it was cut off.
    pub(super) fn restart(&mut self, now: u64) {
        self.confirmed = 0;
        self.switch_to(self.received.cut_off(), now);
    }
}

impl World {
    /// A DNS server receives a traffic view, and uses it as long as the traffic lease is valid.
    pub(crate) fn receive(&mut self, id: NodeId, answers: Arc<Answers>) {
        let Some(resolver) = self.nodes.get_mut(&id).map(|node| &mut node.resolver) else { return };
        resolver.received = Arc::clone(&answers);
        let cut_off = resolver.is_cut_off(TRAFFIC_LEASE, self.now);
        resolver.switch_to(if cut_off { answers.cut_off() } else { answers }, self.now);
        self.changes += 1;
    }

    /// Renews the traffic lease after a leader acknowledged a heartbeat that was sent at `sent`. `epoch` was the
    /// committed traffic epoch at that time.
    pub(crate) fn renew_lease(&mut self, id: NodeId, sent: u64, epoch: u64) {
        let end = sent + millis(TRAFFIC_LEASE);
        let Some(resolver) = self.nodes.get_mut(&id).map(|node| &mut node.resolver) else { return };
        if resolver.received.view.epoch < epoch || end <= self.now {
            return;
        }

        let was_cut_off = resolver.is_cut_off(TRAFFIC_LEASE, self.now);
        resolver.confirmed = resolver.confirmed.max(sent);
        if was_cut_off {
            // The leader has stopped waiting for this DNS server, so its cached answers do not count.
            resolver.expires.clear();
            resolver.switch_to(Arc::clone(&resolver.received), self.now);
            self.changes += 1;
        }

        if !resolver.watched {
            resolver.watched = true;
            self.queue.add(end, NodeEvent::Lease(id));
        }
    }

    /// Switches a DNS server to its cut-off answers if its traffic lease has expired.
    pub(super) fn check_lease(&mut self, id: NodeId) {
        let Some(resolver) = self.nodes.get_mut(&id).map(|node| &mut node.resolver) else { return };
        resolver.watched = !resolver.is_cut_off(TRAFFIC_LEASE, self.now);
        if resolver.watched {
            self.queue.add(resolver.confirmed + millis(TRAFFIC_LEASE), NodeEvent::Lease(id));
        } else {
            resolver.switch_to(resolver.received.cut_off(), self.now);
            self.changes += 1;
        }
    }
}
