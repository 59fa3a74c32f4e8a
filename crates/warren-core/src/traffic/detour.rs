//! Steers a node's traffic around the paths that its probes have found broken.

use super::traffic_view::{Endpoint, TrafficView};
use crate::paths::Paths;
use std::collections::BTreeSet;
use std::sync::Arc;

impl Paths {
    /// Marks the tasks behind broken paths as not ready, for each service that has a ready one
    /// elsewhere.
    pub fn avoid_broken(&self, view: &mut Arc<TrafficView>) {
        if self.broken.is_empty() {
            return;
        }

        let is_reachable = |endpoint: &Endpoint| !self.broken.contains_key(&endpoint.node);
        for service in Arc::make_mut(view).services.values_mut() {
            let mut reachable_revisions = BTreeSet::new();
            for endpoint in &service.endpoints {
                if endpoint.ready && is_reachable(endpoint) && service.has_weight(endpoint.revision)
                {
                    reachable_revisions.insert(endpoint.revision);
                }
            }

            // Only avoid a task if its own revision or the stable one can take over. The probes may
            // be wrong, so they must never hand the stable revision's traffic to a canary.
            let reaches_stable =
                service.stable.is_some_and(|stable| reachable_revisions.contains(&stable));
            let is_avoided = |endpoint: &Endpoint| {
                !is_reachable(endpoint)
                    && (reaches_stable || reachable_revisions.contains(&endpoint.revision))
            };
            if service.endpoints.iter().any(is_avoided) {
                for endpoint in &mut Arc::make_mut(service).endpoints {
                    endpoint.ready &= !is_avoided(endpoint);
                }
            }
        }
    }
}
