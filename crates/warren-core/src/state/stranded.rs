//! Nodes that miss a change of managers while they're down, and may not recognize their cluster
//! afterwards.

use super::State;
use crate::cluster::known_managers::RECONNECT_ADVICE;
use crate::id::NodeId;
use crate::objects::node::Role;
use std::collections::BTreeSet;

impl State {
    /// Warns of the nodes that are down, and still trust `former` as a manager. This is an
    /// estimate: the state doesn't say which managers voted, nor exactly when a node last heard of
    /// them.
    #[must_use]
    pub fn stranding_warnings(&self, former: NodeId) -> Vec<String> {
        let managers = self.manager_ids();
        if managers.contains(&former) {
            return Vec::new();
        }

        let mut stranded = Vec::new();
        let mut at_risk = Vec::new();
        for node in self.nodes().filter(|node| !node.up && node.id != former) {
            let known_managers = &node.known_managers;
            if !known_managers.contains(&former) {
                continue;
            }

            // A manager that's down can't vouch for anybody, and that includes the node itself.
            let remaining = known_managers.intersection(&managers).filter_map(|id| self.node(*id));
            let can_vouch =
                remaining.filter(|manager| manager.up).count() > known_managers.len() / 2;
            let trusts_any_leader = managers.is_subset(known_managers);
            if can_vouch || trusts_any_leader {
                at_risk.push(node.facts.hostname.as_str());
            } else {
                stranded.push(node.facts.hostname.as_str());
            }
        }

        let mut warnings = Vec::new();
        if !stranded.is_empty() {
            warnings.push(format!(
                "this strands {}: a node that's down may not recognize the cluster once most of its managers \
                 have changed. When it's back, {RECONNECT_ADVICE}",
                stranded.join(", ")
            ));
        }
        if !at_risk.is_empty() {
            warnings.push(format!(
                "replacing more managers would strand {}: a node that's down only trusts the managers that it \
                 knew, so start it first",
                at_risk.join(", ")
            ));
        }
        warnings
    }

    pub(super) fn manager_ids(&self) -> BTreeSet<NodeId> {
        self.nodes().filter(|node| node.role == Role::Manager).map(|node| node.id).collect()
    }
}
