//! What a rollout knows about the data that a new image may convert when it first starts (ADR-042).

use super::ReplacementLimits;
use crate::spec::{OnChangedData, Order, ServiceSpec, Strategy};
use serde::{Deserialize, Serialize};

/// The data at stake in a rollout. By default, none.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DataRisk {
    /// The state of the service's own mounts.
    pub mounts: Mounts,
    /// Whether the new image may convert data that Warren doesn't watch, such as a database's.
    pub is_elsewhere: bool,
}

/// Whether the old image may get a service's mounts back.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum Mounts {
    /// It may: the image is the same, both images are meant to share them, or a user has said so.
    #[default]
    Unguarded,
    /// It may, as long as the nodes see no change.
    Watched,
    /// It may not: the new image has changed them, or nobody can tell.
    Changed,
}

/// A new task that runs but has never been ready, and may be converting data.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Migration {
    /// Why it isn't ready.
    pub detail: String,
    /// Whether it has exceeded the healthy deadline.
    pub is_overdue: bool,
}

impl DataRisk {
    /// Whether the new image has any data to convert.
    pub(crate) fn exists(self) -> bool {
        self != Self::default()
    }

    /// Whether stopping a task that hasn't finished starting could leave data half converted.
    pub(crate) fn forbids_interruption(self) -> bool {
        self.is_elsewhere || self.mounts == Mounts::Changed
    }
}

impl ServiceSpec {
    /// Whether an older image only gets this service's mounts back if they're unchanged, or on a user's request.
    #[must_use]
    pub fn guards_mounts(&self) -> bool {
        let replicas = self.mode.replicas().unwrap_or(1);
        let order = ReplacementLimits::new(&self.update, &self.template, replicas).order;
        let stops_first = match self.update.strategy {
            Strategy::Recreate => true,
            Strategy::Rolling => order == Order::StopFirst,
            Strategy::Canary | Strategy::BlueGreen => false,
        };
        stops_first
            && self.template.writes_data()
            && self.update.on_changed_data == OnChangedData::Pause
    }
}
