//! The state machine's type, with its indexes and basic queries. Its sibling modules add one
//! subject each.

use super::cluster::Cluster;
use super::stored::Stored;
use crate::audit::AuditLog;
use crate::id::{LogIndex, NodeId, ServiceId, TaskId};
use crate::objects::event::{EVENTS_KEPT, Event, EventKind};
use crate::objects::node::Node;
use crate::objects::service::Service;
use crate::objects::task::Task;
use crate::spec::ServiceName;
use crate::time::{ClusterTime, WallTime};
use crate::timings::{Leases, Timings};
use imbl::OrdMap;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// Everything that the managers agree on.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(from = "Stored", into = "Stored")]
pub struct State {
    pub(super) stored: Stored,
    pub(super) names: OrdMap<ServiceName, ServiceId>,
    by_service: TaskIndex<ServiceId>,
    pub(super) by_node: TaskIndex<NodeId>,
    /// The nodes by their keys. Every call needs this to identify its caller.
    pub(super) by_key: OrdMap<String, NodeId>,
}

/// The tasks of each service or node. It has their addresses, so that finding a free one needn't
/// look up every task.
type TaskIndex<K> = OrdMap<K, OrdMap<TaskId, std::net::Ipv4Addr>>;

impl From<Stored> for State {
    fn from(stored: Stored) -> Self {
        let names =
            stored.services.iter().map(|(id, service)| (service.spec.name.clone(), *id)).collect();
        let by_key = stored.nodes.iter().map(|(id, node)| (node.key.clone(), *id)).collect();
        let mut state = Self {
            stored,
            names,
            by_service: OrdMap::default(),
            by_node: OrdMap::default(),
            by_key,
        };

        let tasks = state.stored.tasks.clone();
        for task in tasks.values() {
            state.index_task(task);
        }
        state
    }
}

impl From<State> for Stored {
    fn from(state: State) -> Self {
        state.stored
    }
}

impl State {
    /// The last applied entry, which is also the revision of this state.
    #[must_use]
    pub fn applied(&self) -> LogIndex {
        self.stored.applied
    }

    /// Cluster time at the last applied entry.
    #[must_use]
    pub fn time(&self) -> ClusterTime {
        self.stored.time
    }

    /// Increases with every entry that changes where DNS servers and proxies send clients.
    #[must_use]
    pub fn traffic_epoch(&self) -> u64 {
        self.stored.traffic_epoch
    }

    /// The cluster's identity and settings. `None` before the cluster is created.
    #[must_use]
    pub fn cluster(&self) -> Option<&Cluster> {
        self.stored.cluster.as_deref()
    }

    /// The cluster's fixed timeouts and delays, or the standard ones before it's created.
    #[must_use]
    pub fn timings(&self) -> Timings {
        self.cluster().map_or(Timings::STANDARD, |cluster| cluster.timings)
    }

    /// How long nodes may be silent, at the cluster's current size.
    #[must_use]
    pub fn leases(&self) -> Leases {
        self.timings().leases.for_nodes(self.nodes().len())
    }

    /// All services, by ID.
    pub fn services(&self) -> impl ExactSizeIterator<Item = &Arc<Service>> {
        self.stored.services.values()
    }

    /// One service.
    #[must_use]
    pub fn service(&self, id: ServiceId) -> Option<&Arc<Service>> {
        self.stored.services.get(&id)
    }

    /// The service with this name.
    #[must_use]
    pub fn service_named(&self, name: &ServiceName) -> Option<&Arc<Service>> {
        self.names.get(name).and_then(|id| self.service(*id))
    }

    /// All nodes, by ID.
    pub fn nodes(&self) -> impl ExactSizeIterator<Item = &Arc<Node>> {
        self.stored.nodes.values()
    }

    /// Whether any node can keep networks apart, which takes containers.
    #[must_use]
    pub fn has_networks(&self) -> bool {
        self.nodes().any(|node| node.facts.has_containers())
    }

    /// Whether the nodes are the same as in `other`, without comparing each one. It may return a
    /// false negative.
    #[must_use]
    pub fn has_nodes_of(&self, other: &Self) -> bool {
        self.stored.nodes.ptr_eq(&other.stored.nodes)
    }

    /// One node.
    #[must_use]
    pub fn node(&self, id: NodeId) -> Option<&Arc<Node>> {
        self.stored.nodes.get(&id)
    }

    /// Whether a node belongs to the cluster, and isn't down.
    #[must_use]
    pub fn is_up(&self, id: NodeId) -> bool {
        self.node(id).is_some_and(|node| node.up)
    }

    /// The hostname of a node, or its ID if the node was removed.
    #[must_use]
    pub fn host(&self, id: NodeId) -> String {
        self.node(id).map_or_else(|| id.to_string(), |node| node.facts.hostname.to_string())
    }

    /// All tasks, by ID.
    pub fn tasks(&self) -> impl ExactSizeIterator<Item = &Arc<Task>> {
        self.stored.tasks.values()
    }

    /// One task.
    #[must_use]
    pub fn task(&self, id: TaskId) -> Option<&Arc<Task>> {
        self.stored.tasks.get(&id)
    }

    /// The tasks in the slots of one service, by ID. Those of runs have no part in traffic or
    /// rollouts.
    pub fn tasks_of(&self, service: ServiceId) -> impl Iterator<Item = &Arc<Task>> {
        self.all_tasks_of(service).filter(|task| !task.slot.is_run())
    }

    /// The tasks of one service, including those of its runs, by ID.
    pub fn all_tasks_of(&self, service: ServiceId) -> impl Iterator<Item = &Arc<Task>> {
        let ids = self.by_service.get(&service);
        ids.into_iter().flatten().filter_map(|(id, _)| self.task(*id))
    }

    /// The tasks of one node, by ID.
    pub fn tasks_on(&self, node: NodeId) -> impl Iterator<Item = &Arc<Task>> {
        let ids = self.by_node.get(&node);
        ids.into_iter().flatten().filter_map(|(id, _)| self.task(*id))
    }

    /// The kept events, oldest first.
    pub fn events(&self) -> impl DoubleEndedIterator<Item = &Arc<Event>> + ExactSizeIterator {
        self.stored.events.iter()
    }

    /// The last entry whose events are no longer kept. A watcher that has seen everything up to it
    /// has missed nothing.
    #[must_use]
    pub fn events_compacted(&self) -> LogIndex {
        self.stored.compacted
    }

    /// The node with this key.
    #[must_use]
    pub fn node_with_key(&self, key: &str) -> Option<&Arc<Node>> {
        self.by_key.get(key).and_then(|id| self.node(*id))
    }

    /// The audit log.
    #[must_use]
    pub fn audit(&self) -> &AuditLog {
        &self.stored.audit
    }

    pub(super) fn next_id(&mut self) -> u64 {
        self.stored.last_id += 1;
        self.stored.last_id
    }

    pub(super) fn index_task(&mut self, task: &Task) {
        self.by_service.entry(task.service).or_default().insert(task.id, task.address);
        self.by_node.entry(task.node).or_default().insert(task.id, task.address);
    }

    pub(super) fn drop_task(&mut self, id: TaskId) {
        let Some(task) = self.stored.tasks.remove(&id) else { return };
        remove_from_index(&mut self.by_service, task.service, id);
        remove_from_index(&mut self.by_node, task.node, id);
    }
}

/// Removes `task` from `index[key]`, and the key with its last task.
fn remove_from_index<K: Ord + Copy>(index: &mut TaskIndex<K>, key: K, task: TaskId) {
    let Some(tasks) = index.get_mut(&key) else { return };
    tasks.remove(&task);
    if tasks.is_empty() {
        index.remove(&key);
    }
}

/// The time and log position of the entry being applied, for the records that it creates.
#[derive(Clone, Copy)]
pub(super) struct Now {
    pub(super) index: LogIndex,
    pub(super) at: ClusterTime,
    pub(super) wall: WallTime,
}

impl State {
    pub(super) fn record(&mut self, now: Now, kind: EventKind) {
        let event = Event { index: now.index, at: now.at, wall: now.wall, kind };
        self.stored.events.push_back(Arc::new(event));
        if self.stored.events.len() > EVENTS_KEPT {
            self.compact_events(now.index);
        }
    }

    /// Drops all events of the oldest entry, unless it is also the newest. The events of an entry
    /// belong to one change, and a watcher must see all of them or none.
    fn compact_events(&mut self, newest: LogIndex) {
        let events = &mut self.stored.events;
        let Some(oldest) = events.front().map(|event| event.index).filter(|index| *index < newest)
        else {
            return;
        };
        while events.front().is_some_and(|event| event.index == oldest) {
            events.pop_front();
        }
        self.stored.compacted = oldest;
    }
}
