//! Keeps the traffic view up to date, and only recomputes what changed.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use warren_core::id::ServiceId;
use warren_core::observed::Observed;
use warren_core::traffic::{self, Endpoint, Host, TrafficView};
use warren_core::{Changes, State, timings};

/// The leader's time budget for sending any view to one node, and for its acknowledgment.
const MESSAGE: Duration = Duration::from_micros(400);
/// The leader's time budget for sending one endpoint to one node: 64 bytes at 64 MB/s.
const ENDPOINT: Duration = Duration::from_micros(1);
/// Maximum delay of a traffic change that follows a large one. It keeps readiness changes under a
/// second, and grows with the leases in a large cluster.
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// The traffic view as last computed, and what has changed since.
pub(crate) struct Traffic {
    view: Arc<TrafficView>,
    /// The view after the last refresh, which is what the nodes were sent.
    sent: Arc<TrafficView>,
    dirty: BTreeSet<ServiceId>,
    /// Whether names or addresses of nodes have changed.
    hosts_changed: bool,
}

impl Traffic {
    /// The traffic view of a new leader, before agents have reported anything.
    pub(crate) fn new(state: &State, observed: &Observed) -> Self {
        let view = Arc::new(traffic::view(state, observed));
        Self { sent: Arc::clone(&view), view, dirty: BTreeSet::new(), hosts_changed: false }
    }

    /// The view after the last refresh.
    pub(crate) fn sent(&self) -> &Arc<TrafficView> {
        &self.sent
    }

    /// Marks services for the next refresh, because the readiness of their endpoints changed.
    pub(crate) fn touch(&mut self, services: BTreeSet<ServiceId>) {
        self.dirty.extend(services);
    }

    /// Marks the services and nodes that changed between the states `old` and `new`.
    pub(crate) fn follow(&mut self, old: &State, new: &State, changes: &Changes) {
        self.dirty.extend(&changes.services);
        self.dirty.extend(changes.tasks.iter().map(|(_, service, _)| service));
        for id in &changes.nodes {
            let old_node = old.node(*id);
            let new_node = new.node(*id);
            if old_node.map(|node| node.up) != new_node.map(|node| node.up) {
                self.dirty.extend(new.tasks_on(*id).map(|task| task.service));
            }
            self.hosts_changed |= old_node.map(|node| (&node.facts.hostname, Host::of(node)))
                != new_node.map(|node| (&node.facts.hostname, Host::of(node)));
        }
        self.remove_gone(old, new);
    }

    /// Deletes services at once when they are gone, before the next refresh. Otherwise a new
    /// service of the same name could be mistaken for the old one.
    fn remove_gone(&mut self, old: &State, new: &State) {
        let is_gone = |id: &ServiceId| new.service(*id).is_none_or(|service| service.deleting);
        let gone: Vec<_> = self.dirty.iter().copied().filter(is_gone).collect();
        for id in gone {
            self.dirty.remove(&id);
            if let Some(service) = old.service(id).or_else(|| new.service(id))
                && new.service_named(&service.spec.name).is_none_or(|named| named.id == id)
                && self.view.services.contains_key(&service.spec.name)
            {
                Arc::make_mut(&mut self.view).services.remove(&service.spec.name);
            }
        }
    }

    /// Whether [`Self::refresh`] may find something new.
    pub(crate) fn is_behind(&self) -> bool {
        self.hosts_changed || !self.dirty.is_empty() || !Arc::ptr_eq(&self.view, &self.sent)
    }

    /// Updates the view. If anything changed, returns how many endpoints did.
    pub(crate) fn refresh(&mut self, state: &State, observed: &Observed) -> Option<usize> {
        let mut changed_count = 0;
        for id in std::mem::take(&mut self.dirty) {
            let Some(service) = state.service(id) else { continue };
            let name = &service.spec.name;
            let new_traffic = traffic::service_traffic(state, observed, service);
            let old_traffic = self.view.services.get(name);
            if old_traffic.is_none_or(|old| **old != new_traffic) {
                let old_endpoints = old_traffic.map_or(&[][..], |old| &old.endpoints);
                changed_count += count_changed(old_endpoints, &new_traffic.endpoints);
                let view = Arc::make_mut(&mut self.view);
                view.services.insert(name.clone(), Arc::new(new_traffic));
            }
        }

        // The proxies needn't be compared, because changing them bumps the epoch.
        let zone = state.cluster().map_or("", |cluster| &cluster.zone);
        if self.view.epoch != state.traffic_epoch() || self.view.zone != zone {
            let view = Arc::make_mut(&mut self.view);
            view.epoch = state.traffic_epoch();
            zone.clone_into(&mut view.zone);
            view.pool = state.cluster().map(|cluster| cluster.pool);
            view.proxies = Arc::clone(state.proxies());
        }

        if std::mem::take(&mut self.hosts_changed) {
            let hosts = state.nodes().map(|node| (node.facts.hostname.clone(), Host::of(node)));
            Arc::make_mut(&mut self.view).hosts = hosts.collect();
        }

        // Comparing pointers is enough: `sent` shares the view, so the first `make_mut` after a
        // refresh clones it.
        let has_changed = !Arc::ptr_eq(&self.view, &self.sent);
        self.sent = Arc::clone(&self.view);
        has_changed.then_some(changed_count)
    }
}

/// How many endpoints of `fresh` are new or different from those in `previous`. Both are sorted by
/// task ID.
fn count_changed(previous: &[Endpoint], fresh: &[Endpoint]) -> usize {
    let is_known = |one: &&Endpoint| {
        let at = previous.binary_search_by_key(&one.task, |known| known.task);
        at.is_ok_and(|at| previous[at] == **one)
    };
    fresh.len() - fresh.iter().filter(is_known).count()
}

/// How long to wait before the next traffic view, after one that changed `endpoints` was sent to
/// `nodes`.
///
/// A view without such a change, as after a join, still costs a message to every node.
pub(super) fn pause(endpoints: usize, nodes: usize) -> Duration {
    let count = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
    let per_node = MESSAGE + ENDPOINT * count(endpoints);
    per_node.saturating_mul(count(nodes)).min(PAUSE_MAX * timings::factor(nodes))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use warren_core::traffic::TRAFFIC_LEASE;

    #[test]
    fn pause_scales_with_nodes_and_endpoints_up_to_a_cap() {
        assert!(pause(10, 3) < Duration::from_millis(2));
        assert_eq!(pause(0, 1_000), Duration::from_millis(400));
        assert_eq!(pause(5_000, 100), Duration::from_millis(500));
    }

    proptest! {
        /// A node renews its lease only once it has the current view.
        #[test]
        fn pause_is_well_within_the_traffic_lease(endpoints: usize, nodes in 0_usize..20_000) {
            prop_assert!(pause(endpoints, nodes) * 6 <= TRAFFIC_LEASE * timings::factor(nodes));
        }
    }
}
