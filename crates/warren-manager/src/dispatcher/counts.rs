//! Request counts and task metrics that nodes collect for the leader, for live traffic and rollout
//! analysis.

use super::Dispatcher;
use crate::dispatcher::watched::WATCHED_MAX;
use crate::leader::rollout_metrics;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::time::Instant;
use warren_core::analysis::judge::CELL;
use warren_core::analysis::request_counts::ServiceCounts;
use warren_core::id::NodeId;
use warren_wire::convert::request_counts::SERVICES_MAX;
use warren_wire::convert::task_metrics::render_query;
use warren_wire::internal;
use warren_wire::internal::manager_message::Message as ToAgent;

/// Maximum rollouts analyzed at once. Nodes count a few more services than this, for live traffic
/// watchers.
const ANALYSED_MAX: usize = SERVICES_MAX - WATCHED_MAX;
/// How many services are counted at all times, for the dashboard, and in clusters of up to how many
/// nodes. Each costs the leader a message per node every two seconds. The others are counted while
/// someone watches them.
const CHARTED_MAX: usize = 50;
const CHARTED_NODES_MAX: usize = 100;
/// The number in `CountRequests` that asks for counts without a history.
const NO_HISTORY: u64 = 0;

impl Dispatcher {
    /// Chooses the services whose requests nodes count, and broadcasts the list if it changed.
    pub(super) fn choose_reports(&mut self) {
        let state = Arc::clone(&self.state);
        let now = self.raft.now();
        let analysed = state.services().filter(|service| service.needs_counts());
        let counted = analysed.take(ANALYSED_MAX).map(|service| service.spec.name.to_string());

        let mut counted_services = BTreeMap::new();
        // Nodes send a service's history whenever its number changes. Start from the time, to get a
        // number that no earlier leader has used.
        let new_number =
            self.counted_services.values().fold(now.as_ms(), |highest, old| highest.max(*old)) + 1;
        for name in self.outputs.watched.names().into_iter().chain(counted) {
            let number =
                self.counted_services.get(&name).copied().filter(|number| *number != NO_HISTORY);
            counted_services.insert(name, number.unwrap_or(new_number));
        }

        // Renumber a service when a rollout or a baseline starts, because each needs the history as
        // of its start.
        let old_analysed = std::mem::take(&mut self.analysed);
        for service in state.services() {
            let rollout_start = service.analysed_rollout().map(|rollout| rollout.started);
            let baseline_start = service.baseline.as_ref().map(|baseline| baseline.since);
            for start in rollout_start.into_iter().chain(baseline_start) {
                self.analysed.insert((service.id, start));
                if !old_analysed.contains(&(service.id, start)) {
                    counted_services
                        .entry(service.spec.name.to_string())
                        .and_modify(|number| *number = new_number);
                }
            }
        }

        // Any room that is left goes to the dashboard's charts.
        if state.nodes().len() <= CHARTED_NODES_MAX {
            let charted = state.services().filter(|service| service.spec.is_proxied());
            for service in charted.take(CHARTED_MAX.min(SERVICES_MAX - counted_services.len())) {
                counted_services.entry(service.spec.name.to_string()).or_insert(NO_HISTORY);
            }
        }

        if counted_services != self.counted_services {
            self.counted_services = counted_services;
            let nodes: Vec<NodeId> = self.sessions.keys().copied().collect();
            for node in nodes {
                self.request_counts_from(node);
            }
        }
    }

    /// Tells a node which services' requests to report.
    pub(super) fn request_counts_from(&mut self, node: NodeId) {
        let services = self.counted_services.clone();
        self.send(node, ToAgent::CountRequests(internal::CountRequests { services }));
    }

    /// Tells each node which metrics to read from its tasks, if that has changed.
    fn choose_queries(&mut self) {
        let mut queries_by_node: BTreeMap<NodeId, Vec<Arc<internal::TaskQuery>>> = BTreeMap::new();
        for service in self.state.services() {
            let Some(query) = service.task_query() else { continue };
            let query = Arc::new(render_query(&query));
            let tasks = self.state.tasks_of(service.id).filter(|task| task.is_live());
            let nodes: BTreeSet<NodeId> = tasks.map(|task| task.node).collect();
            for node in nodes {
                queries_by_node.entry(node).or_default().push(Arc::clone(&query));
            }
        }

        let mut updates = Vec::new();
        for (node, session) in &mut self.sessions {
            let new_queries = queries_by_node.remove(node).unwrap_or_default();
            if session.queries != new_queries {
                let queries =
                    new_queries.iter().map(|query| internal::TaskQuery::clone(query)).collect();
                updates.push((*node, queries));
                session.queries = new_queries;
            }
        }

        for (node, queries) in updates {
            self.send(node, ToAgent::MeasureTasks(internal::MeasureTasks { queries }));
        }
    }

    /// Passes on a node's proxy counts, dropping tasks that don't belong to the service.
    pub(super) fn handle_counts(&mut self, node: NodeId, mut counts: ServiceCounts) {
        let service = self.state.service_named(&counts.service).map(|service| service.id);
        counts.tasks.retain(|counted| {
            let task = self.state.task(counted.task);
            task.is_some_and(|task| {
                Some(task.service) == service && task.revision == counted.revision
            })
        });
        self.outputs.watched.add(node, &counts, self.raft.now());
        self.outputs.watched.recent().add(&self.state, &counts, self.raft.now());
        self.observer.record_requests(&self.state, node, counts, self.raft.now());
    }

    /// Judges new versions by request counts, task metrics and query results, once per cell.
    pub(super) fn judge(&mut self) {
        if self.judged.elapsed() < CELL {
            return;
        }
        self.judged = Instant::now();

        self.choose_queries();
        // A user's watch ends without a log entry.
        if !self.counted_services.is_empty() {
            self.choose_reports();
        }

        let now = self.raft.now();
        while let Some((query, response)) = self.metric_queries.next_response() {
            self.observer.record_response(&self.state, &query, response, now);
        }
        self.observer.judge(&self.state, now);
        self.metric_queries.start(&self.state, self.observer.due_queries(&self.state, now));
        rollout_metrics::analysed(self.observer.observed());
    }
}
