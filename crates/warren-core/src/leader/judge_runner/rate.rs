//! Estimates whether a service has enough traffic to compare two versions while a user waits.

use crate::analysis::judge::{CELL, History};
use crate::id::NodeId;
use crate::state::State;
use std::collections::BTreeSet;

/// Below this many requests per second, a service is *quiet*: a minute's comparison would only find
/// a version that fails nearly everything, which the smoke test does sooner.
const QUIET_BELOW: f64 = 2.0;
/// How many cells of the proxies' history count: a minute.
const HISTORY_CELLS: usize = 30;
/// The minimum number of cells for an estimate: 10s.
const CELLS_MIN: usize = 5;

/// The requests to a service from shortly before its rollout.
#[derive(Clone, Debug, Default)]
pub(super) struct RequestRate {
    requests: u64,
    /// The nodes whose history is included, and the length of the longest one.
    nodes: BTreeSet<NodeId>,
    cells_before: usize,
    /// The cells since then in which every node reported, and some task could get requests.
    cells_since: usize,
}

impl RequestRate {
    /// Adds a node's history, once.
    pub(super) fn add_history(&mut self, node: NodeId, history: &History) {
        if self.nodes.insert(node) {
            let recent = || history.cells().rev().take(HISTORY_CELLS);
            self.requests += recent().map(|cell| u64::from(cell.requests)).sum::<u64>();
            self.cells_before = self.cells_before.max(recent().count());
        }
    }

    /// Adds the requests of a cell. `is_complete` says that there were no others.
    pub(super) fn add(&mut self, requests: u64, is_complete: bool) {
        self.requests = self.requests.saturating_add(requests);
        self.cells_since += usize::from(is_complete);
    }

    /// Whether the service is known to be quiet.
    pub(super) fn is_quiet(&self, state: &State) -> bool {
        let has_history = || state.nodes().all(|node| !node.up || self.nodes.contains(&node.id));
        let cells = (self.cells_before + self.cells_since).max(CELLS_MIN);
        let rate = self.requests as f64 / (cells as f64 * CELL.as_secs_f64());
        rate < QUIET_BELOW && (self.cells_since >= CELLS_MIN || has_history())
    }
}
