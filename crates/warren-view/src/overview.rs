//! What the first pages of the dashboard and of `warren top` show.

use crate::format::counted;
use warren_wire::v1;

/// The cluster at a glance.
#[derive(Clone, Debug, Default)]
pub struct Overview {
    /// Everything that needs attention, most urgent first.
    pub problems: Vec<v1::Problem>,
    /// All services, with their rollouts.
    pub services: Vec<v1::Service>,
    /// All nodes that the caller may see.
    pub nodes: Vec<v1::Node>,
}

impl Overview {
    /// The rollouts in progress.
    pub fn live(&self) -> impl Iterator<Item = &v1::Rollout> {
        self.services.iter().filter_map(|service| service.rollout.as_ref())
    }

    /// A sentence about the cluster's size, shown when nothing needs attention.
    #[must_use]
    pub fn size(&self) -> String {
        let services = self.services.len();
        let nodes = self.nodes.len();
        format!("{} on {}. All nodes are up.", counted(services, "service"), counted(nodes, "node"))
    }
}
