//! The settings of a manager.

use std::time::Duration;
use warren_core::timings;

/// The settings of a manager.
#[derive(Clone, Debug)]
pub struct Options {
    /// The longest time between two rounds of planning, even if nothing happens. More than 0.
    pub slow: Duration,
    /// How long a new leader waits before it tells nodes where traffic goes. It waits less if every node that is up has
    /// reported its tasks. Until then, DNS servers answer with the last view that they got. In a large cluster the time
    /// is longer, as leases are.
    pub warm_up: Duration,
    /// The pauses between attempts to call a hook. There is one more attempt than there are pauses.
    pub hook_back_off: &'static [Duration],
}

impl Options {
    /// The warm-up of a new leader in a cluster of this size.
    pub(crate) fn warm_up_for(&self, nodes: usize) -> Duration {
        self.warm_up.saturating_mul(timings::factor(nodes))
    }

    /// The default settings.
    pub const DEFAULT: Self = Self {
        // This only guards against a lost wake-up. Planning an idle cluster costs some milliseconds.
        slow: Duration::from_secs(10),
        // A node that is silent for longer is down, so its tasks get no traffic anyway.
        warm_up: Duration::from_secs(10),
        // 7 s in total. A receiver that restarts is back by then, and a gate that is down for longer should fail soon.
        hook_back_off: &[Duration::from_secs(1), Duration::from_secs(2), Duration::from_secs(4)],
    };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_leader_listens_until_a_silent_node_is_down_also_in_large_clusters() {
        let options = Options::DEFAULT;
        for nodes in [0, 1, 3, 1_000, 1_001, 5_000, 100_000] {
            let leases = timings::LEASES.for_nodes(nodes);
            let listens = options.warm_up_for(nodes);
            assert!(listens > leases.lease * leases.grace, "{nodes} nodes: {listens:?}");
        }
        assert_eq!(options.warm_up_for(3), Duration::from_secs(10));
    }
}
