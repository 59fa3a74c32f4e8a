//! A cluster's fixed timeouts and delays, and their presets.

use crate::units::Weight;
use serde::{Deserialize, Serialize};
use std::str::FromStr;
use std::time::Duration;

/// How long a cluster waits for DNS caches, for silent nodes and for evidence about a new revision.
///
/// These are part of the replicated state rather than settings of each manager: a new leader has to
/// wait out the TTLs and leases that its predecessor granted, and every manager must derive the
/// same rollout steps from a log entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Timings {
    /// The TTL of DNS records while a service isn't changing, in whole seconds from 1 to 5.
    pub ttl: Duration,
    /// How long a node of a small cluster may be silent.
    pub leases: Leases,
    /// How long the Raft leader may be silent before the other managers prepare to replace it.
    pub election: Duration,
    /// How long the pages of a new task may fail its smoke test.
    pub smoke: Duration,
    /// How long the first new task of a rolling update gets a small traffic weight. A version that
    /// always fails is caught in about 10s.
    pub trial: Duration,
    /// How long a rolling update waits for enough requests to compare the revisions. Zero skips
    /// that step.
    pub compare: Duration,
    /// How long a new task may be slower than the stable ones, while a JIT compiler or a cache
    /// warms up.
    pub warm_up: Duration,
    /// How long a new revision is monitored by default after the last old task has left traffic.
    /// The longer this is, the likelier an unrelated outage gets blamed on it.
    pub watch: Duration,
    /// How long an accepted revision can still be rolled back, by default.
    pub probation: Duration,
    /// The autoscaler's averaging window. Its other waits are multiples of this.
    pub autoscale: Duration,
}

impl Timings {
    /// The timings that Warren's documented guarantees hold for.
    pub const STANDARD: Self = Self {
        ttl: Duration::from_secs(5),
        leases: LEASES,
        election: Duration::from_millis(600),
        smoke: Duration::from_secs(60),
        trial: Duration::from_secs(20),
        compare: Duration::from_secs(60),
        warm_up: Duration::from_secs(120),
        watch: Duration::from_secs(60),
        probation: Duration::from_secs(300),
        autoscale: Duration::from_secs(60),
    };

    /// For tests. Rollouts finish sooner than the judge can reach a verdict.
    pub const SHORT: Self = Self {
        ttl: Duration::from_secs(1),
        // Any shorter, and nodes on a busy test machine would miss their heartbeats.
        leases: Leases { lease: Duration::from_secs(2), ..LEASES },
        election: Self::STANDARD.election,
        smoke: Duration::from_secs(8),
        trial: Duration::from_secs(3),
        compare: Duration::ZERO,
        warm_up: Duration::ZERO,
        watch: Duration::from_secs(3),
        probation: Duration::ZERO,
        autoscale: Duration::from_secs(12),
    };

    /// These timings with slower failure detection, for machines that stall for seconds at a time.
    /// A lost leader is replaced in about 4s, and a node is down after 30s.
    #[must_use]
    pub const fn relaxed(self) -> Self {
        Self {
            leases: Leases { lease: Duration::from_secs(10), ..LEASES },
            election: Duration::from_secs(2),
            ..self
        }
    }

    /// How long a rolling update compares the revisions at this weight. Under a third of the
    /// traffic, a rare endpoint would often get too few requests in the usual time.
    pub(crate) fn compare_at(&self, weight: Weight) -> Duration {
        let is_small = weight > Weight::ZERO && weight < Weight::carried_by(1, 3);
        if is_small { self.compare * 3 / 2 } else { self.compare }
    }

    /// The longest outage that isn't blamed on a revision which has worked: a database that's down
    /// for a minute, and then has to start.
    pub(crate) fn outage(&self) -> Duration {
        self.smoke + self.recovery()
    }

    /// How long an app takes to work again once its dependencies do.
    pub(crate) fn recovery(&self) -> Duration {
        self.smoke / 4
    }

    /// How long a problem must last for a notification. By then, Warren has replaced a task that
    /// could be replaced.
    #[must_use]
    pub fn notify_after(&self) -> Duration {
        self.smoke / 2
    }

    /// Whether rollouts skip the comparison of revisions, which is only safe in tests.
    #[must_use]
    pub const fn is_short(&self) -> bool {
        self.compare.is_zero()
    }
}

impl FromStr for Timings {
    type Err = String;

    fn from_str(preset: &str) -> Result<Self, String> {
        match preset {
            "standard" => Ok(Self::STANDARD),
            "relaxed" => Ok(Self::STANDARD.relaxed()),
            "short" => Ok(Self::SHORT),
            "short-relaxed" => Ok(Self::SHORT.relaxed()),
            _ => Err(format!(
                "{preset:?} is not valid: write standard or relaxed, or for automated tests short or short-relaxed"
            )),
        }
    }
}

/// How long a node may be silent.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Leases {
    /// How long one heartbeat is valid. An agent sends three in this time.
    pub lease: Duration,
    /// The number of leases after which a silent node is down. At least 1.
    pub grace: u32,
}

/// The leases of a small cluster: three times 3 s. A lost node is replaced within 10 s, and a pause
/// of 8 s (a suspend, a full disk) moves no tasks.
pub const LEASES: Leases = Leases { lease: Duration::from_secs(3), grace: 3 };

/// The number of nodes up to which the lease is the shortest. In larger clusters it grows with the
/// number of nodes, so that the leader gets at most 1,000 heartbeats a second.
pub const NODES_PER_LEASE: usize = 1_000;
/// The longest lease, as a multiple of the shortest: 15 s.
pub const LEASE_FACTOR_MAX: usize = 5;

impl Leases {
    /// The silence after which a node is down.
    #[must_use]
    pub const fn down_after(self) -> Duration {
        self.lease.saturating_mul(self.grace)
    }

    /// The leases of a cluster with this many nodes.
    #[must_use]
    pub fn for_nodes(self, nodes: usize) -> Self {
        // A lease that's relaxed already doesn't grow beyond the standard one of that size.
        let scaled = self.lease.min(LEASES.lease).saturating_mul(factor(nodes));
        Self { lease: self.lease.max(scaled), ..self }
    }
}

/// The factor for all times that depend on the number of nodes: their leases, and how long a new
/// leader listens to them.
#[must_use]
pub fn factor(nodes: usize) -> u32 {
    let factor = nodes.div_ceil(NODES_PER_LEASE).clamp(1, LEASE_FACTOR_MAX);
    u32::try_from(factor).unwrap_or(1)
}
