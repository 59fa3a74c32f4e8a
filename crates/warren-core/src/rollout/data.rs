//! What a rollout knows about the data that a new image may convert when it first starts (ADR-042).

use super::ReplacementLimits;
use crate::id::CopyId;
use crate::spec::{FailureAction, MountKind, OnChangedData, Order, ServiceSpec, Strategy};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// How long visitors wait for a snapshot between two tasks that nobody has asked for.
pub(crate) const OPTIONAL_UNDO_TIMEOUT: Duration = Duration::from_secs(10);

/// The data at stake in a rollout. By default, none.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DataRisk {
    /// The state of the service's own mounts.
    pub mounts: Mounts,
    /// Whether the new image may convert data that Warren doesn't watch, such as a database's.
    pub is_elsewhere: bool,
    /// Whether changed mounts can be restored.
    pub undo: Undo,
    /// Whether nobody has asked for that, so that it's given up at the first doubt.
    pub is_undo_optional: bool,
    /// How often the snapshot has failed.
    pub snapshot_failures: u32,
    /// How often a restore has failed.
    pub restore_failures: u32,
}

/// The way back for a rollout whose new image changes its mounts, and then fails (ADR-050).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum Undo {
    /// There is none: it wasn't asked for, has failed, or would lose writes.
    #[default]
    Off,
    /// The new image waits until the old task has exited, and for a snapshot.
    Wanted,
    /// That snapshot is being taken.
    Saving,
    /// It has this ID. The new task gets no traffic until it's given up.
    Saved(CopyId),
    /// The rollout has failed, and the snapshot is being restored.
    Restoring(CopyId),
    /// The old image has its data back.
    Restored,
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

/// How the pages of a rollout's older version do beside the newer one, which may have migrated
/// their database.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum OldPages {
    /// They work, as far as Warren knows.
    #[default]
    Working,
    /// They fail, so Warren doesn't return to that version by itself.
    Failing,
    /// A user wants that version back anyway.
    Ignored,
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
    /// Whether only a user can bring back the old image.
    pub(crate) fn forbids_rollback(self) -> bool {
        self.mounts == Mounts::Changed && !self.can_undo()
    }

    pub(crate) const fn can_undo(self) -> bool {
        matches!(self.undo, Undo::Saved(_) | Undo::Restoring(_))
    }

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
    /// Whether tasks that run with this spec are replaced or removed once the service has the `new`
    /// one.
    pub(crate) fn loses_tasks_to(&self, new: &Self) -> bool {
        self.template != new.template || new.mode.replicas() == Some(0)
    }

    /// Whether an old task stops before its replacement starts.
    #[must_use]
    pub fn stops_first(&self) -> bool {
        let replicas = self.mode.replicas().unwrap_or(1);
        let order = ReplacementLimits::new(&self.update, &self.template, replicas).order;
        match self.update.strategy {
            Strategy::Recreate => true,
            Strategy::Rolling => order == Order::StopFirst,
            Strategy::Canary | Strategy::BlueGreen => false,
        }
    }

    /// Whether an older image only gets this service's mounts back if they're unchanged, or on a
    /// user's request.
    #[must_use]
    pub fn guards_mounts(&self) -> bool {
        self.stops_first()
            && self.template.writes_data()
            && self.update.on_changed_data != OnChangedData::Rollback
    }

    /// Whether it may get its data back after a failed update, and one snapshot between two tasks
    /// would have it all.
    pub(crate) fn restores_mounts(&self) -> bool {
        let mut written = self.template.mounts.iter().filter(|mount| mount.holds_data());
        matches!(self.update.on_changed_data, OnChangedData::Auto | OnChangedData::Restore)
            && self.guards_mounts()
            && self.mode.replicas() == Some(1)
            && self.update.failure_action == FailureAction::Rollback
            && self.template.pre_start.is_empty()
            && written.all(|mount| {
                !matches!(mount.kind, MountKind::Bind(_)) && mount.driver_opts.is_empty()
            })
    }
}
