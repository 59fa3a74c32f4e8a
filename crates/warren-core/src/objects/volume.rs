//! Volumes: data that outlives tasks. A volume exists on one node only, so every task that mounts
//! it runs there.

use crate::id::NodeId;
use crate::objects::data_history::DataHistory;
use crate::objects::volume_copy::{DataRelease, EngineVolume, Storage};
use crate::spec::{AppName, ServiceName, VolumeName, path_below};
use crate::time::WallTime;
use crate::units::Bytes;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The maximum number of volumes in a cluster. Their records stay when services are deleted, and
/// take about 200 bytes each.
pub const VOLUMES_MAX: usize = 100_000;

/// The record of a volume. The data itself is on the node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Volume {
    /// Its name.
    pub name: VolumeName,
    /// The copy that tasks mount.
    pub current: Storage,
    /// What the path is to its project, if the volume stands for one and a release has said so.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub place: Option<Place>,
    /// Its canonical path, if that differed when its node was last asked: before a release, and
    /// about once an hour.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub link_target: Option<LinkTarget>,
    /// The node that has the data. Absent if every node can mount it, as with NFS.
    pub node: Option<NodeId>,
    /// The service whose task created it. Absent if a user did.
    pub service: Option<ServiceName>,
    /// The app that owns it, which is the one that created it. Absent if a user created or adopted
    /// it, or if the app has since marked it as external.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub app: Option<AppName>,
    /// Whether it began as a copy of another volume that needed the permission `host`, and so needs
    /// it too.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_protected: bool,
    /// When it was created, by the leader's wall clock.
    pub created: WallTime,
    /// When a task that mounts it last started. Absent if none has. From the first start on, the
    /// volume has data, and its node does not create it again.
    pub used: Option<WallTime>,
    /// How much data it has, as its node last reported. Absent if the node never did.
    pub size: Option<RecordedSize>,
    /// The images that have written to its current copy.
    #[serde(default, skip_serializing_if = "DataHistory::is_empty")]
    pub history: DataHistory,
    /// The release that its current data is from. Absent if it has no app, or after an import.
    pub release: Option<DataRelease>,
    /// The periods whose writes a restore or an import has discarded, oldest first. Copies from
    /// those have diverged from its current data.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub discarded: Vec<Period>,
}

/// A path without its symlinks.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LinkTarget {
    /// The node that has those symlinks. A report that arrives after the volume has left it doesn't
    /// count.
    pub node: NodeId,
    /// The resolved path.
    pub path: String,
}

/// A stretch of the leader's wall clock, without its ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Period {
    /// Its beginning.
    pub after: WallTime,
    /// Its end.
    pub before: WallTime,
}

impl Volume {
    /// Where its current copy is on its node.
    #[must_use]
    pub fn location(&self) -> EngineVolume {
        EngineVolume { volume: self.name.clone(), storage: self.current.clone() }
    }

    /// Records that its data has gone back to how it was at `taken`.
    pub(crate) fn rewind(&mut self, taken: WallTime, now: WallTime) {
        const PERIODS_KEPT: usize = 16;

        // That data doesn't know of later restores, so going back to it undoes them.
        self.discarded.retain(|period| period.before < taken);
        self.discarded.push(Period { after: taken, before: now });
        self.discarded.drain(..self.discarded.len().saturating_sub(PERIODS_KEPT));
    }

    /// Whether its data is on one node, rather than wherever a driver puts it.
    #[must_use]
    pub fn is_plain(&self) -> bool {
        self.node.is_some() && self.current != Storage::AdoptedMount
    }

    /// The path on its node, if it stands for a bind mount.
    #[must_use]
    pub fn path(&self) -> Option<&str> {
        self.current.path()
    }

    /// That path without its symlinks, as far as those are known.
    #[must_use]
    pub fn resolved_path(&self) -> Option<&str> {
        match &self.link_target {
            Some(target) if self.node == Some(target.node) => Some(&target.path),
            Some(_) | None => self.path(),
        }
    }

    /// The paths of `inner` relative to this volume, as written and with symlinks resolved. Empty
    /// if it isn't nested.
    pub(crate) fn relative_paths<'i>(&self, inner: &'i Self) -> BTreeSet<&'i str> {
        let mut found = BTreeSet::new();
        for (outer, inner) in
            [(self.path(), inner.path()), (self.resolved_path(), inner.resolved_path())]
        {
            if let (Some(outer), Some(inner)) = (outer, inner) {
                found.extend(path_below(outer, inner));
            }
        }
        found
    }

    /// Whether both stand for the same directory or file by different paths.
    pub(crate) fn is_alias_of(&self, other: &Self) -> bool {
        self.node == other.node
            && self.path() != other.path()
            && self.resolved_path() == other.resolved_path()
    }
}

/// Where a bind-mounted path is.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Place {
    /// It's the directory of its compose project, or contains that.
    Project,
    /// Below that directory.
    InProject,
    /// Elsewhere on the node's own disks.
    Outside,
    /// On a network filesystem.
    Network,
}

/// How much data a volume has, as its node has measured it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct VolumeSize {
    /// The space that its files take on the disk.
    pub bytes: Bytes,
    /// Whether the node stopped at a limit, so that the volume has more than this.
    pub is_partial: bool,
}

/// The last size of a volume that the cluster has recorded.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RecordedSize {
    /// The size.
    pub size: VolumeSize,
    /// When the node reported it, by the leader's wall clock.
    pub at: WallTime,
}

impl VolumeSize {
    /// Whether the volume has changed by more than a tenth since `known`. Smaller changes are not
    /// worth a log entry.
    #[must_use]
    pub fn has_changed(self, known: Option<&RecordedSize>) -> bool {
        known.is_none_or(|known| {
            let before = known.size.bytes.0;
            self.is_partial != known.size.is_partial || self.bytes.0.abs_diff(before) > before / 10
        })
    }
}

/// The failure message for a task whose node no longer has a volume that had data.
#[must_use]
pub fn missing_message(name: &VolumeName) -> String {
    format!("volume {name} is missing on this node, and it had data: see `warren volume ls`")
}

/// Says that `node` no longer has a volume with data, and what to do.
#[must_use]
pub fn restore_advice(location: &EngineVolume, node: &str) -> String {
    let name = &location.volume;
    if let Some(path) = location.storage.path() {
        return format!(
            "{path} is missing on {node}. If you've put it back or mounted its disk, run `warren volume create {name} \
             --node {node}`. Otherwise run `warren volume restore {name}` if it has a backup. To start without its \
             data, run `warren volume forget {name}`"
        );
    }

    format!(
        "volume {name} is missing on {node}. Run `warren volume restore {name}` if it has a backup, or `warren \
         volume import {name} --node {node} --from DIRECTORY` with your own backup. If Docker has {location} again, \
         run `warren volume create {name} --node {node}`. To start with an empty volume, run `warren volume forget \
         {name}`. After `warren cluster restore`, it also counts as missing if it was moved or restored since that \
         backup: import the newer Docker volume, {name}.copy_ID"
    )
}

/// A change of a volume.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum VolumeChange {
    /// It exists from now on: on this node, or on every node if absent. If it was missing, its data
    /// is back.
    Created(Option<NodeId>),
    /// It exists on this node with data, although Warren didn't create it.
    Adopted(NodeId),
    /// The same for one that isn't a plain volume: see [`Storage::AdoptedMount`].
    AdoptedMount(NodeId),
    /// It stands for a path that a release is about to mount.
    Tracked(Box<TrackedPath>),
    /// Its node has resolved its path. This leaves no event.
    Resolved(LinkTarget),
    /// Its data is only kept as a copy. The next task that mounts it creates a new one.
    Forgotten,
    /// It was deleted from its node.
    Deleted,
    /// Its node has measured it. This leaves no event.
    Measured {
        /// The node. If the volume belongs to another one by now, nothing changes.
        node: NodeId,
        /// The size.
        size: VolumeSize,
    },
}

/// A path of a node, as a release has found it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TrackedPath {
    /// The node.
    pub node: NodeId,
    /// The normalized path.
    pub path: String,
    /// The app of the release.
    pub app: AppName,
    /// Where it is.
    pub place: Place,
    /// How much data it has, if that's known.
    pub size: Option<VolumeSize>,
}

impl VolumeChange {
    /// The verb of the command that makes the change, as in `warren volume rm`.
    #[must_use]
    pub const fn verb(&self) -> &'static str {
        match self {
            Self::Created(_) | Self::Tracked(_) => "create",
            Self::Adopted(_) | Self::AdoptedMount(_) => "adopt",
            Self::Forgotten => "forget",
            Self::Deleted => "rm",
            Self::Resolved(_) | Self::Measured { .. } => "measure",
        }
    }
}
