//! The DNS server of a simulated node, and what it answers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use warren_core::id::{NodeId, RevisionNumber, TaskId};
use warren_core::time::millis;
use warren_core::traffic::dns::Index;
use warren_core::traffic::route::Routes;
use warren_core::traffic::{ServiceTraffic, TrafficView, has_weight};

/// A traffic view, and what DNS servers answer from it.
#[derive(Debug, Default)]
pub(crate) struct Answers {
    pub(crate) view: TrafficView,
    /// The tasks that answers may contain, each with its revision.
    pub(crate) tasks: BTreeMap<TaskId, RevisionNumber>,
    index: OnceLock<Index>,
    routes: OnceLock<Routes>,
}

/// The DNS server of a simulated node.
#[derive(Clone, Debug, Default)]
pub(crate) struct Resolver {
    /// The last received answers.
    pub(crate) received: Arc<Answers>,
    pub(crate) answers: Arc<Answers>,
    /// When the agent sent the last heartbeat that a leader acknowledged. The traffic lease starts
    /// at this time.
    pub(crate) confirmed: u64,
    /// Whether an event is scheduled for the end of the traffic lease.
    pub(in crate::world) watched: bool,
    /// The tasks that answers no longer contain, each with the time when the last cached answer
    /// expires.
    pub(crate) expires: BTreeMap<TaskId, u64>,
}

impl Answers {
    pub(crate) fn new(view: TrafficView) -> Self {
        let mut tasks = BTreeMap::new();
        for service in view.services.values() {
            let weights = service.usable_weights(|endpoint| endpoint.ready);
            for endpoint in service.endpoints.iter().filter(|endpoint| endpoint.ready) {
                if has_weight(&weights, endpoint.revision) {
                    tasks.insert(endpoint.task, endpoint.revision);
                }
            }
        }
        Self { view, tasks, ..Self::default() }
    }

    /// The index of a DNS server with this view.
    pub(in crate::world) fn index(&self) -> &Index {
        self.index.get_or_init(|| Index::new(&self.view, &BTreeSet::new(), None))
    }

    /// The routing table of a proxy with this view. Simulated nodes all reach the same tasks.
    pub(in crate::world) fn routes(&self) -> &Routes {
        let node = self.view.hosts.values().next().map_or(NodeId(0), |host| host.node);
        self.routes.get_or_init(|| Routes::new(&self.view, node, &BTreeSet::new()))
    }

    /// What a DNS server answers without contact to a leader.
    pub(in crate::world) fn cut_off(&self) -> Arc<Self> {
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
    pub(in crate::world) fn switch_to(&mut self, answers: Arc<Answers>, now: u64) {
        let gone = self.answers.tasks.keys().filter(|task| !answers.tasks.contains_key(task));
        let gone = gone.map(|task| (*task, now + millis(self.answers.ttl(*task))));
        self.expires.extend(gone);
        self.expires.retain(|task, at| *at > now && !answers.tasks.contains_key(task));
        self.answers = answers;
    }

    /// After a restart, the DNS server answers from the last view as if it was cut off.
    pub(crate) fn restart(&mut self, now: u64) {
        self.confirmed = 0;
        self.switch_to(self.received.cut_off(), now);
    }
}
