//! Mounts: files from outside the image.

use super::form::is_unset;
use crate::id::Slot;
use crate::spec::VolumeName;
use crate::units::Bytes;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The source of a mount.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum MountKind {
    /// A path on the node, which must exist. It needs the role `host`, unless it's one of the managers' `open_paths`.
    Bind(String),
    /// A volume that all tasks of the service share. It belongs to one node, where they all run. Warren creates it if
    /// it is missing.
    Volume(VolumeName),
    /// A file system in memory, which is deleted with the task.
    Tmpfs {
        /// The maximum size, such as `16Mi`. By default, the runtime's.
        #[serde(default, skip_serializing_if = "is_unset")]
        size: Option<Bytes>,
    },
    /// A volume for each task, which belongs to that task's node: `data` stands for `data-1`, `data-2` and so on.
    VolumePerTask(VolumeName),
}

impl MountKind {
    /// Whether a task in any slot would mount this volume.
    #[must_use]
    pub fn may_be(&self, volume: &VolumeName) -> bool {
        let slot = volume.as_str().rsplit('-').next().and_then(|last| last.parse().ok());
        self.volume(Slot(slot.unwrap_or(1))).as_ref() == Some(volume)
    }

    /// The volume that the task in `slot` mounts. `None` if the source isn't a volume.
    #[must_use]
    pub fn volume(&self, slot: Slot) -> Option<VolumeName> {
        match self {
            Self::Volume(name) => Some(name.clone()),
            Self::VolumePerTask(name) => Some(name.of_slot(slot)),
            Self::Bind(_) | Self::Tmpfs { .. } => None,
        }
    }
}

/// A mount of external files in a container.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Mount {
    /// The source of the files.
    #[serde(flatten)]
    pub kind: MountKind,
    /// The absolute path in the container.
    pub target: String,
    /// Whether the mount is read-only.
    #[serde(default, skip_serializing_if = "is_unset")]
    pub read_only: bool,
}

impl Mount {
    /// A writable mount with default settings.
    pub fn new(kind: MountKind, target: impl Into<String>) -> Self {
        Self { kind, target: target.into(), read_only: false }
    }

    /// Whether a task can store something in it that outlives the task. A socket, such as Docker's, holds no data.
    #[must_use]
    pub fn holds_data(&self) -> bool {
        let is_lasting = match &self.kind {
            MountKind::Volume(_) | MountKind::VolumePerTask(_) => true,
            MountKind::Bind(path) => !path.ends_with(".sock"),
            MountKind::Tmpfs { .. } => false,
        };
        is_lasting && !self.read_only
    }
}
