//! The settings of a manager.

use std::time::Duration;
use warren_core::timings::{LEASES, Leases};

/// The settings of a manager.
#[derive(Clone, Debug)]
pub struct Options {
    /// Maximum interval between planning rounds, even when nothing happens. Must be nonzero.
    pub slow: Duration,
    /// How long a new leader waits before publishing a traffic view, unless every live node reports
    /// its tasks sooner. Until then, DNS servers keep using the last view they got. It grows with
    /// the cluster's leases.
    pub warm_up: Duration,
    /// The backoff between attempts to call a hook. There's one more attempt than there are
    /// entries.
    pub hook_back_off: &'static [Duration],
}

impl Options {
    /// The warm-up of a new leader in a cluster with these leases.
    pub(crate) fn warm_up_for(&self, leases: Leases) -> Duration {
        let factor = leases.lease.div_duration_f64(LEASES.lease);
        self.warm_up.mul_f64(factor.max(1.0))
    }

    /// The default settings.
    pub const DEFAULT: Self = Self {
        // This only guards against a lost wake-up. Planning an idle cluster takes a few
        // milliseconds.
        slow: Duration::from_secs(10),
        // A node that is silent for longer is down, so its tasks get no traffic anyway.
        warm_up: Duration::from_secs(10),
        // 7s in total. A restarting receiver is back by then, and a gate that's down for longer
        // should fail quickly.
        hook_back_off: &[Duration::from_secs(1), Duration::from_secs(2), Duration::from_secs(4)],
    };
}

#[cfg(test)]
mod tests {
    use super::*;
    use warren_core::timings::Timings;

    #[test]
    fn warm_up_outlasts_the_lease_grace_period_at_any_cluster_size() {
        let options = Options::DEFAULT;
        for nodes in [0, 1, 3, 1_000, 1_001, 5_000, 100_000] {
            for timings in [Timings::STANDARD, Timings::STANDARD.relaxed()] {
                let leases = timings.leases.for_nodes(nodes);
                let listens = options.warm_up_for(leases);
                assert!(listens > leases.lease * leases.grace, "{nodes} nodes: {listens:?}");
            }
        }
        assert_eq!(options.warm_up_for(LEASES), Duration::from_secs(10));
    }
}
