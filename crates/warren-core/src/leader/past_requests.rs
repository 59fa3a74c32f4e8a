//! Adds up what the proxies remember about a service, for its
//! [`Baseline`](crate::objects::baseline::Baseline).

use crate::analysis::judge::History;
use crate::id::{NodeId, ServiceId};
use crate::objects::baseline::ErrorCount;
use crate::objects::service::Service;
use crate::state::State;
use crate::time::ClusterTime;
use imbl::OrdMap;
use std::collections::{BTreeMap, BTreeSet};

/// The number of cells in a minute.
const RECENT_CELLS: usize = 30;
/// With this many errors in the last minute, an incident is in progress. A release isn't to blame
/// if that continues.
const INCIDENT_ERRORS_MIN: u64 = 5;

/// The sums so far, by service and the time at which its baseline began.
#[derive(Clone, Debug, Default)]
pub(super) struct PastRequests(BTreeMap<(ServiceId, ClusterTime), Sum>);

#[derive(Clone, Debug, Default)]
struct Sum {
    nodes: BTreeSet<NodeId>,
    all: ErrorCount,
    recent: ErrorCount,
}

impl PastRequests {
    /// Adds a node's requests to the tasks of the stable revision.
    pub(super) fn add(
        &mut self,
        state: &State,
        service: &Service,
        node: NodeId,
        history: &History,
    ) {
        let Some(baseline) = &service.baseline else { return };
        let sum = self.0.entry((service.id, baseline.since)).or_default();
        if !sum.nodes.insert(node) {
            return;
        }

        for (age, cell) in history.cells().rev().enumerate() {
            for &(task, [requests, errors, ..]) in &cell.tasks {
                if state.task(task).map(|task| task.revision) != service.stable {
                    continue;
                }
                let count = ErrorCount { requests: requests.into(), errors: errors.into() };
                sum.all += count;
                if age < RECENT_CELLS {
                    sum.recent += count;
                }
            }
        }
    }

    /// Returns the sums that include every node, and forgets those that are stored or obsolete.
    pub(super) fn complete(
        &mut self,
        state: &State,
    ) -> OrdMap<(ServiceId, ClusterTime), ErrorCount> {
        self.0.retain(|(id, since), _| {
            let baseline = state.service(*id).and_then(|service| service.baseline.as_ref());
            baseline.is_some_and(|baseline| baseline.since == *since && baseline.requests.is_none())
        });

        let mut complete = OrdMap::new();
        for (key, sum) in &self.0 {
            if state.nodes().all(|node| !node.up || sum.nodes.contains(&node.id)) {
                let has_incident =
                    sum.recent.errors >= INCIDENT_ERRORS_MIN && sum.recent.rate() > sum.all.rate();
                complete.insert(*key, if has_incident { sum.recent } else { sum.all });
            }
        }
        complete
    }
}
