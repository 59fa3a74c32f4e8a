//! Trouble that isn't the new revision's fault, such as a restart of Docker (ADR-053).
//!
//! The plan records it in the rollout, and every judge reads it there. While it lasts, and until
//! the app has had time to recover, nothing counts against the new revision, and an update passes
//! no step. Both are bounded, because a release can cause what looks like a disturbance.

use crate::spec::ServiceName;
use crate::time::ClusterTime;
use serde::{Deserialize, Serialize};
use std::fmt;

/// How many disturbances an attempt sits out. With more, the new revision may well be their cause.
const DISTURBANCES_MAX: u32 = 3;

/// The latest disturbance of a rollout's attempt.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Disturbance {
    /// What began it, or a later cause that outranks that.
    pub cause: DisturbanceCause,
    /// When it began.
    pub since: ClusterTime,
    /// When the app will have had time to recover. Absent while a cause remains.
    pub until: Option<ClusterTime>,
    /// How many the attempt has had, apart from those that are a normal part of its release.
    pub count: u32,
    /// How often a dependency has gone down in the attempt while its node worked, even within one
    /// disturbance.
    pub outages: u32,
}

/// What disturbs a rollout. Nodes are given by their hostnames.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum DisturbanceCause {
    /// A node is silent or down.
    NodeLost(String),
    /// A node can't use its container runtime.
    RuntimeDown(String),
    /// A node's runtime or machine has restarted, and with it the tasks.
    Restart(String),
    /// A node's containers can't reach DNS, another node or the internet.
    NetworkFault(String),
    /// A node's disk is full.
    DiskFull(String),
    /// A service that this one needs has no ready task.
    DependencyDown(ServiceName),
    /// A service that this one may need is starting with the same release.
    DependencyStarting(ServiceName),
    /// Another service of the app may be migrating its data.
    Migration(ServiceName),
}

impl DisturbanceCause {
    /// Whether it's a fault of a node, which a release can hardly have caused.
    pub(crate) const fn is_infrastructure(&self) -> bool {
        match self {
            Self::NodeLost(_) | Self::RuntimeDown(_) | Self::Restart(_) | Self::NetworkFault(_) => {
                true
            }
            Self::DiskFull(_)
            | Self::DependencyDown(_)
            | Self::DependencyStarting(_)
            | Self::Migration(_) => false,
        }
    }

    /// Whether it explains a disturbance better than `other`, which is then probably its symptom.
    pub(crate) const fn outranks(&self, other: &Self) -> bool {
        self.is_infrastructure() && !other.is_infrastructure()
    }
}

impl fmt::Display for DisturbanceCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NodeLost(node) => write!(f, "an outage of node {node}"),
            Self::RuntimeDown(node) => write!(f, "an outage of Docker on {node}"),
            Self::Restart(node) => write!(f, "a restart of Docker or the machine on {node}"),
            Self::NetworkFault(node) => write!(f, "a network fault on {node}"),
            Self::DiskFull(node) => write!(f, "a full disk on {node}"),
            Self::DependencyDown(service) => write!(f, "an outage of {service}"),
            Self::DependencyStarting(service) => write!(f, "the start of {service}"),
            Self::Migration(service) => write!(f, "a possible migration in {service}"),
        }
    }
}

impl Disturbance {
    /// Whether it explains what happened at `at`. That includes the time before it began, because a
    /// fault is reported after its symptoms.
    pub(crate) fn excuses(&self, at: ClusterTime) -> bool {
        self.until.is_none_or(|until| at < until)
    }

    /// Why the new revision is to blame for the outages of a dependency, if there have been that
    /// many. Going back is then the likeliest repair, whereas a pause would leave the revision to
    /// cause more.
    pub(crate) fn repeated_outages(&self) -> Option<String> {
        if self.outages <= DISTURBANCES_MAX {
            return None;
        }

        let dependency = if let DisturbanceCause::DependencyDown(name) = &self.cause {
            name.as_str()
        } else {
            "a service that it needs"
        };
        Some(format!("{dependency} has gone down {} times since it started", self.outages))
    }

    /// Why there have been too many disturbances to trust the time between them, if there have.
    pub(crate) fn excess(&self) -> Option<String> {
        let Self { cause, count, .. } = self;
        (*count > DISTURBANCES_MAX).then(|| {
            format!("it was disturbed {count} times, last by {cause}, so the new version may be the cause")
        })
    }
}
