//! How simulated nodes report requests and the metrics of their tasks, and how leaders judge them.
//! This only happens during rollouts that are analysed.

use super::message::ToLeader;
use super::{Cluster, ClusterEvent};
use crate::world::{Page, PersistentClient};
use std::collections::BTreeSet;
use warren_core::analysis::judge::CELL;
use warren_core::id::{NodeId, TaskId};
use warren_core::spec::READ_EVERY;
use warren_core::time::millis;

impl Cluster {
    /// Sets the number of requests per second to each service with published ports. The default
    /// is 100.
    pub fn set_requests(&mut self, per_second: f64) {
        self.world.requests.per_second = per_second;
    }

    /// Sets the requests per second of one more client, which only requests `path`.
    pub fn set_client(&mut self, path: &str, per_second: f64) {
        self.world.requests.client = Some(PersistentClient { page: Page::new(path), per_second });
    }

    /// Sets whether the reports of all proxies are lost.
    pub(crate) const fn lose_counts(&mut self, are_lost: bool) {
        self.world.requests.are_lost = are_lost;
    }

    /// Makes proxies count requests all the time and keep a history, as real ones do.
    pub fn remember_requests(&mut self) {
        self.world.requests.are_remembered = true;
        self.count_soon();
    }

    /// Sets the percentage of its requests that a task fails.
    pub fn fail_requests(&mut self, task: TaskId, percent: u32) {
        self.world.requests.outliers.insert(task, percent);
    }

    /// Starts to count requests, if a rollout needs that.
    pub(super) fn count_soon(&mut self) {
        let is_needed = self.world.requests.are_remembered || self.has_analysis();
        if is_needed && !self.is_counting {
            self.is_counting = true;
            self.schedule(CELL, ClusterEvent::Cell);
        }
    }

    /// Whether a new revision is analysed or measured, or a service scales by its requests.
    fn has_analysis(&self) -> bool {
        self.world.state.services().any(|service| {
            service.needs_counts()
                || service.measured_rollout().is_some()
                || service.rollout.as_ref().is_some_and(|rollout| rollout.phase.is_accepted())
        })
    }

    /// Ends a cell: leaders judge what they have heard, and proxies report what they have counted.
    /// If a rollout has started, they first report their history.
    pub(super) fn end_cell(&mut self) {
        self.is_counting = false;
        for manager in 0..self.managers.len() {
            self.judge(manager);
        }

        let mut analyses = BTreeSet::new();
        for service in self.world.state.services() {
            if let Some(rollout) = service.analysed_rollout() {
                analyses.insert((service.spec.name.clone(), rollout.started));
            }
            if let Some(baseline) = &service.baseline {
                analyses.insert((service.spec.name.clone(), baseline.since));
            }
        }
        let mut services_needing_history = Vec::new();
        if self.world.requests.are_remembered {
            services_needing_history
                .extend(analyses.difference(&self.history_requested).map(|(name, _)| name.clone()));
        }

        if self.world.now % millis(READ_EVERY) < millis(CELL) {
            for (node, metrics) in self.world.read_metrics() {
                self.send_to_leader(node, ToLeader::Metrics(metrics));
            }
        }

        let nodes: Vec<NodeId> = self.world.nodes.keys().copied().collect();
        for node in nodes {
            for service in &services_needing_history {
                let history = self.world.history(node, service).cloned().unwrap_or_default();
                self.send_to_leader(node, ToLeader::History(service.clone(), Box::new(history)));
            }
            for counts in self.world.count_requests(node) {
                if !self.world.requests.are_lost {
                    self.send_to_leader(node, ToLeader::Counts(counts));
                }
            }
        }

        self.history_requested = analyses;
        self.count_soon();
    }
}
