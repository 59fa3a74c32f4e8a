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

/// What applies to the cluster as a whole.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Cluster {
    /// Its ID.
    pub id: ClusterId,
    /// Grows when the cluster is restored from a backup. Agents then adopt running tasks before they stop anything.
    pub epoch: u32,
    /// The DNS zone of its services, without dots at the ends.
    pub zone: String,
    /// The address range from which nodes get their subnets.
    pub pool: Ipv4Net,
    /// Its fixed waits.
    pub timings: Timings,
    /// The feature level that every manager supports. It never falls.
    pub level: FeatureLevel,
}
