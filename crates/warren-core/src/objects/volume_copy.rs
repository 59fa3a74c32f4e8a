//! Copies of volumes (ADR-048). Tasks mount a volume's current copy, and the others never change.

use crate::id::{CopyId, NodeId};
use crate::objects::data_history::DataHistory;
use crate::spec::{AppName, VolumeName};
use crate::time::WallTime;
use crate::units::Bytes;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::time::Duration;

/// How many copies a volume may have before snapshots are refused.
pub const SNAPSHOTS_MAX: usize = 32;
/// The same for everything else, so that too many snapshots don't prevent a restore.
pub const COPIES_MAX: usize = 2 * SNAPSHOTS_MAX;

/// Where a node keeps one copy of a volume.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum Storage {
    /// Under the volume's own name, as Compose would.
    #[default]
    Named,
    /// The same, but something else has created it, so it lacks Warren's label.
    Adopted,
    /// Adopted too, but its driver or options make the node mount something else, such as one of
    /// its own directories. Whoever writes to it has access to the node.
    AdoptedMount,
    /// Under the name `VOLUME.copy_ID`.
    Copy(CopyId),
    /// At this normalized path, which tasks bind-mount (ADR-058). It may be a single file. Warren
    /// never deletes it.
    Directory(String),
    /// On the same filesystem as this path, so that the two can be exchanged. It has the new data
    /// until then, and the displaced data afterwards, which Warren never deletes either.
    Staged(String, CopyId),
}

impl Storage {
    /// Whether something other than Warren has created it.
    #[must_use]
    pub const fn is_adopted(&self) -> bool {
        matches!(self, Self::Adopted | Self::AdoptedMount)
    }

    /// Whether the container engine has it under the volume's own name.
    #[must_use]
    pub const fn is_named(&self) -> bool {
        matches!(self, Self::Named | Self::Adopted | Self::AdoptedMount)
    }

    /// The ID in its name in the container engine, if there is one.
    #[must_use]
    pub const fn id(&self) -> Option<CopyId> {
        if let Self::Copy(id) = self { Some(*id) } else { None }
    }

    /// The user's path that it is.
    #[must_use]
    pub fn path(&self) -> Option<&str> {
        if let Self::Directory(path) = self { Some(path) } else { None }
    }

    /// Whether both are the same data, if they belong to the same volume and node.
    #[must_use]
    pub fn is_same(&self, other: &Self) -> bool {
        self == other || (self.is_named() && other.is_named())
    }
}

/// One copy of a volume on a node. It prints as its name in the container engine, or as its path.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct EngineVolume {
    /// The volume that it's a copy of.
    pub volume: VolumeName,
    /// Which copy.
    pub storage: Storage,
}

impl From<VolumeName> for EngineVolume {
    fn from(volume: VolumeName) -> Self {
        Self { volume, storage: Storage::Named }
    }
}

impl fmt::Display for EngineVolume {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.storage {
            Storage::Named | Storage::Adopted | Storage::AdoptedMount => self.volume.fmt(f),
            Storage::Copy(id) => write!(f, "{}{}{id}", self.volume, VolumeName::COPY_INFIX),
            Storage::Directory(path) => f.write_str(path),
            Storage::Staged(path, id) => write!(f, "copy {id} of {path}"),
        }
    }
}

/// A copy that tasks don't mount. It outlives its volume.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct VolumeCopy {
    /// Its ID, which is unique among the copies of its volume.
    pub id: CopyId,
    /// The node that has it.
    pub node: NodeId,
    /// Where it is on that node.
    pub location: EngineVolume,
    /// Where its node says that it has put the data that an exchange has displaced. This is only
    /// ever shown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub displaced_to: Option<String>,
    /// Why it exists.
    pub cause: CopyCause,
    /// When it was recorded, by the leader's wall clock.
    pub taken: WallTime,
    /// Its size, if that's known.
    pub size: Option<Bytes>,
    /// How long tasks were paused for it, if any were.
    pub pause: Option<Duration>,
    /// Whose data it is.
    pub owner: DataOwner,
    /// The images that had written to it when it was taken.
    #[serde(default, skip_serializing_if = "DataHistory::is_empty")]
    pub history: DataHistory,
    /// The release that its data is from.
    pub release: Option<DataRelease>,
    /// How long it stays.
    pub retention: Retention,
}

impl VolumeCopy {
    /// Whether users can see it.
    #[must_use]
    pub fn is_kept(&self) -> bool {
        self.retention != Retention::Deleting
    }

    /// Whether its node still has it, as far as Warren knows.
    #[must_use]
    pub fn exists(&self) -> bool {
        self.is_kept() && self.retention != Retention::Vanished
    }

    /// Its path, if it's or was a user's own directory. Removing such a copy only forgets it.
    #[must_use]
    pub fn path(&self) -> Option<&str> {
        self.location.storage.path().or(self.displaced_to.as_deref())
    }

    /// Whether it stays until somebody deletes it. What a move leaves behind expires, because its
    /// data lives on.
    pub(crate) fn is_irreplaceable(&self) -> bool {
        self.retention == Retention::Indefinite
    }
}

/// Whose data a copy is. Each copy records it, so that reusing a deleted volume's name grants
/// nothing.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DataOwner {
    /// The app that owned the volume.
    pub app: Option<AppName>,
    /// Whether a service with access to its node mounted it, or it gave such access itself.
    pub has_host_access: bool,
    /// Whether the volume was [protected](super::volume::Volume::is_protected).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_protected: bool,
}

/// The last release that has succeeded on some data, and so has run its migrations there. Rollbacks
/// run none, and don't count.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DataRelease {
    /// Its number.
    pub number: u32,
    /// When it started. An app that's deleted and deployed again counts from 1, so the number isn't
    /// unique.
    pub started: WallTime,
}

/// Why a copy exists.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum CopyCause {
    /// Somebody has asked for it.
    Snapshot,
    /// Warren took it before a release, and deletes it after a few more.
    Release,
    /// It was current until a restore or an import.
    Replaced,
    /// It was current until the volume moved to another node.
    Moved,
    /// It was current until somebody gave it up.
    Forgotten,
    /// A transfer has failed while filling it, or only needed it for a while.
    Incomplete,
}

/// How long a copy stays.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Retention {
    /// Until somebody removes it.
    Indefinite,
    /// At least until this time. Waiting for a cluster time would make an idle leader write
    /// checkpoints all day.
    Until(WallTime),
    /// Something else has deleted it from its node. Its record stays until a user has seen that,
    /// and removes it.
    Vanished,
    /// Until its node has deleted it. This is final.
    Deleting,
}

/// A change of a copy.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum CopyChange {
    /// A user removes it.
    Remove,
    /// Its retention has ended.
    Expire,
    /// Its node no longer has it, although Warren hasn't deleted it.
    Vanish,
    /// Its node has it after all, as when a disk wasn't mounted.
    Reappear,
    /// Its node has deleted it, or has left the cluster.
    Deleted,
}
