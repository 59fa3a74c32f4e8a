//! The cluster's identity and its settings.

use crate::feature_level::FeatureLevel;
use crate::timings::Timings;
use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};
use std::fmt;

/// A cluster's random ID, printed as 16 hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ClusterId(pub u64);

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl fmt::Debug for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Cluster-wide settings.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Cluster {
    /// Its ID.
    pub id: ClusterId,
    /// Increases when the cluster is restored from a backup. Agents then adopt running tasks before
    /// they stop anything.
    pub epoch: u32,
    /// The DNS zone of its services, without dots at the ends.
    pub zone: String,
    /// The address range from which nodes get their subnets.
    pub pool: Ipv4Net,
    /// Its fixed timeouts and delays.
    pub timings: Timings,
    /// The feature level that nodes must support. It never decreases.
    pub level: FeatureLevel,
}
