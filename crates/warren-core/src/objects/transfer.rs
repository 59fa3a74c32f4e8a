//! Transfers: each fills a new copy of some volumes, and then keeps it or switches to it (ADR-048).
//! Nothing is overwritten, so a transfer that fails changes no data.

use crate::id::{CopyId, NodeId, RolloutId, ServiceId};
use crate::objects::actor::Actor;
use crate::objects::backup::{ResticId, Upload};
use crate::objects::directory::Exchanged;
use crate::objects::volume_copy::{DataOwner, DataRelease, EngineVolume, Storage};
use crate::spec::{AppName, ServiceName, VolumeName};
use crate::time::{ClusterTime, WallTime};
use crate::units::Bytes;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;
use strum::Display;

/// The number of passes while tasks run. The first copies everything, and the second shows how long
/// the last will take.
pub const LIVE_PASSES: u32 = 2;
/// The maximum number of volumes in a transfer, each of which takes file descriptors on its nodes.
pub const ITEMS_MAX: usize = 64;

/// One snapshot, backup, verification, restore, import or move.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Transfer {
    /// Its ID, which the new copies get too.
    pub id: CopyId,
    /// What it's for.
    pub kind: TransferKind,
    /// What it copies. There is at least one item.
    pub items: Vec<TransferItem>,
    /// The node that has the data, or downloads it.
    pub from: NodeId,
    /// The node that gets the new copies.
    pub to: NodeId,
    /// How long tasks may be paused or stopped before it fails.
    pub limit: Duration,
    /// Whether it may replace a volume whose node is down, or separate it from the other volumes of
    /// its tasks.
    pub accepts_loss: bool,
    /// Whether it's an [extra backup](TransferRequest::ExtraBackup).
    pub is_extra: bool,
    /// Who started it.
    pub by: Actor,
    /// What it's a part of, if anything.
    pub parent: Option<Parent>,
    /// How far it is.
    pub phase: TransferPhase,
    /// When it was queued, when it began to stop tasks, or when it ended.
    pub since: ClusterTime,
    /// The services whose tasks it has stopped, or whose volumes it has switched.
    pub services: BTreeSet<ServiceName>,
    /// What the nodes have reported about the complete copy.
    pub report: CopyReport,
    /// When that copy was complete.
    pub copied: Option<WallTime>,
    /// A job that was still writing to a volume then, for each that had one.
    pub unfinished_jobs: BTreeMap<VolumeName, ServiceName>,
    /// How many items a backup has tried to upload.
    pub upload_count: usize,
    /// Why it has failed, or empty. A backup sets this when one upload fails, and continues with
    /// the rest.
    pub failure: String,
    /// The copies with the data that a restore or an import has replaced.
    pub replaced: BTreeMap<VolumeName, CopyId>,
}

/// What a transfer is a part of. It fails if that ends first.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Parent {
    /// The release of an app with this number.
    Release(AppName, u32),
    /// A rollout that can restore its data.
    Rollout(ServiceId, RolloutId),
    /// An update outside a release, which saves the volumes of its app first.
    Update(ServiceId, RolloutId),
}

/// What a transfer is for.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[derive(Display)]
#[strum(serialize_all = "kebab-case")]
pub enum TransferKind {
    /// Keeps a copy of the volumes. Their writers are paused for the last pass.
    Snapshot,
    /// Switches a volume to the content of a kept copy.
    Restore,
    /// Switches a volume to other data of a node.
    Import,
    /// Switches volumes to a copy on another node. Their tasks are stopped for the last pass.
    Move,
    /// Takes a snapshot, uploads it to the bucket, and deletes it.
    Backup,
    /// Downloads a backup, and deletes it again.
    Verification,
}

/// One volume of a transfer.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TransferItem {
    /// What is read.
    pub source: DataSource,
    /// The volume that gets the new copy.
    pub volume: VolumeName,
    /// The path that this volume stands for, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
    /// The relative paths below that one which are volumes of their own. They're neither copied nor
    /// replaced.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub nested: Vec<String>,
    /// Who owns the new copy.
    pub owner: DataOwner,
    /// The release that the source's data is from.
    pub release: Option<DataRelease>,
    /// The last known size of the source.
    pub size: Option<Bytes>,
    /// Whether a backup uploads the source itself, without a copy. Such items come last.
    pub is_live: bool,
}

/// Data on a node, or in the bucket.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum DataSource {
    /// A copy of one of the cluster's volumes.
    Volume(EngineVolume),
    /// The same, but no task is known to have used it, so the node creates it if it's missing.
    UnusedVolume(EngineVolume),
    /// Any volume of the container engine, by name.
    ForeignVolume(String),
    /// A directory, by its absolute path.
    Directory(String),
    /// A snapshot in the repository of this volume.
    Backup(VolumeName, ResticId),
}

impl fmt::Display for DataSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Volume(volume) | Self::UnusedVolume(volume)
                if volume.storage.path().is_some() =>
            {
                volume.fmt(f)
            }
            Self::Volume(volume) | Self::UnusedVolume(volume) => {
                write!(f, "Docker volume {volume}")
            }
            Self::ForeignVolume(name) => write!(f, "Docker volume {name}"),
            Self::Directory(path) => write!(f, "directory {path}"),
            Self::Backup(volume, _) => write!(f, "backup of {volume}"),
        }
    }
}

/// The progress of a transfer. It only moves down this list.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum TransferPhase {
    /// It waits until its nodes have fewer transfers.
    Queued,
    /// The nodes are copying, and tasks run as usual.
    Copying,
    /// A backup has its copies, and is uploading them. It only blocks other uses of its
    /// repositories.
    Uploading,
    /// A rollback's restore has its copies, and waits until those on other nodes do too.
    Prepared,
    /// The tasks that mount the volumes are stopping.
    Stopping,
    /// They've exited, and a move makes its last pass.
    Finishing,
    /// Its node is putting the new copies at their paths. It may be halfway, so only its answer
    /// ends this.
    Exchanging,
    /// The new copies are kept or current.
    Succeeded,
    /// No data has changed.
    Failed,
}

/// What the nodes report about a complete copy.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CopyReport {
    /// The size of each item's data.
    pub sizes: Vec<Bytes>,
    /// How long tasks were paused, if any were.
    pub pause: Option<Duration>,
}

/// A node's part in a transfer. With both sources and targets, it copies locally.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CopyOrder {
    /// The kind of the transfer.
    pub kind: TransferKind,
    /// What the node reads. Empty if it only receives.
    pub sources: Vec<CopySource>,
    /// What the node creates and fills. Empty if it only sends.
    pub targets: Vec<EngineVolume>,
    /// How long the last pass may hold up tasks.
    pub limit: Duration,
}

/// One of the trees that a node reads.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CopySource {
    /// The data.
    pub data: DataSource,
    /// The relative paths in it that are left out.
    pub skipped: Vec<String>,
}

/// What a user asks for.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum TransferRequest {
    /// A snapshot of some volumes of one node, which share a pause.
    Snapshot {
        /// The volumes.
        volumes: BTreeSet<VolumeName>,
        /// The node that keeps it. By default, their own.
        to: Option<NodeId>,
        /// How long tasks may be paused.
        max_pause: Duration,
    },
    /// A backup of a volume, with those that should share its pause.
    Backup(VolumeName),
    /// The same between the nightly ones, while the app has visitors. It gives up rather than pause
    /// tasks for long, and yields to releases and to other transfers. It only counts as a failed
    /// backup if the bucket refuses it.
    ExtraBackup(VolumeName),
    /// A verification of a volume's latest backup.
    Verification(VolumeName),
    /// A restore of kept copies or backups. Their volumes switch together.
    Restore {
        /// A copy of each volume.
        copies: BTreeMap<VolumeName, CopyId>,
        /// A new volume to create from the only copy, instead of replacing any data.
        new_name: Option<VolumeName>,
        /// The volume's node afterwards. By default, its current one if that's up, or else that of
        /// the copy.
        to: Option<NodeId>,
        /// See [`Transfer::accepts_loss`].
        accepts_loss: bool,
    },
    /// An import into a new or existing volume.
    Import {
        /// The volume. It stays on its node if it has one that's up, and otherwise belongs to
        /// `from`.
        volume: VolumeName,
        /// The node with the data.
        from: NodeId,
        /// The data.
        source: DataSource,
        /// See [`Transfer::accepts_loss`].
        accepts_loss: bool,
    },
    /// A move of a volume, with all that tasks mount together with it.
    Move {
        /// The volume.
        volume: VolumeName,
        /// Its new node.
        to: NodeId,
        /// How long tasks may be stopped before the move is abandoned.
        max_downtime: Duration,
    },
}

/// A change of the cluster's transfers.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum TransferChange {
    /// A user starts one.
    Start(TransferRequest),
    /// A user abandons the one of this volume.
    Cancel(VolumeName),
    /// The leader moves one on.
    Advance {
        /// The transfer.
        id: CopyId,
        /// The phase that it must still be in.
        from: TransferPhase,
        /// How that phase has ended.
        step: TransferStep,
    },
}

/// How a phase of a transfer has ended.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum TransferStep {
    /// The leader is about to instruct the nodes.
    Begin,
    /// A move only lacks its last pass.
    CaughtUp,
    /// All restores of a rollback have their copies.
    AllPrepared,
    /// The new copies are complete and on disk.
    Copied(CopyReport),
    /// The upload of a backup's next item has ended.
    Uploaded(Result<Box<Upload>, String>),
    /// No task mounts the volumes any longer.
    Stopped,
    /// The node has exchanged all paths, or none.
    Exchanged(Exchanged),
    /// It fails, because the backup of this volume can't be read although its repository opens.
    Damaged(VolumeName, String),
    /// A backup fails before its copy, because its repository can't be opened for this reason.
    Unreachable(String),
    /// An extra backup makes way for something else.
    Yield,
    /// It can't go on, for this reason.
    Fail(String),
}

impl Transfer {
    /// Whether it hasn't ended.
    #[must_use]
    pub const fn is_active(&self) -> bool {
        !matches!(self.phase, TransferPhase::Succeeded | TransferPhase::Failed)
    }

    /// Whether the new copies become current.
    #[must_use]
    pub const fn switches(&self) -> bool {
        matches!(self.kind, TransferKind::Restore | TransferKind::Import | TransferKind::Move)
    }

    /// Whether it may yet pause or stop the tasks of its volumes. Only one transfer of a volume
    /// does at a time.
    #[must_use]
    pub fn is_exclusive(&self) -> bool {
        self.is_active()
            && self.kind != TransferKind::Verification
            && self.phase != TransferPhase::Uploading
    }

    /// The volumes whose repositories it reads or writes.
    pub fn repositories(&self) -> impl Iterator<Item = &VolumeName> {
        self.items.iter().filter_map(|item| {
            if let DataSource::Backup(volume, _) = &item.source {
                return Some(volume);
            }
            (self.kind == TransferKind::Backup).then_some(&item.volume)
        })
    }

    /// Whether its data comes from the bucket.
    #[must_use]
    pub fn downloads(&self) -> bool {
        self.items.iter().any(|item| matches!(item.source, DataSource::Backup(..)))
    }

    /// Whether the tasks of its volumes are down because of it.
    #[must_use]
    pub const fn is_in_downtime(&self) -> bool {
        matches!(
            self.phase,
            TransferPhase::Stopping | TransferPhase::Finishing | TransferPhase::Exchanging
        )
    }

    /// Whether it depends on open requests to its nodes, which end with the leader's term.
    #[must_use]
    pub fn is_streaming(&self) -> bool {
        use TransferPhase::{Copying, Finishing, Stopping, Uploading};
        matches!(self.phase, Copying | Uploading)
            || (self.kind == TransferKind::Move && matches!(self.phase, Stopping | Finishing))
    }

    /// The volumes that get a new copy.
    pub fn volumes(&self) -> impl Iterator<Item = &VolumeName> {
        self.items.iter().map(|item| &item.volume)
    }

    /// Where the new copy of `item` is.
    #[must_use]
    pub fn target(&self, item: &TransferItem) -> EngineVolume {
        let storage = match &item.path {
            Some(path) if self.switches() => Storage::Staged(path.clone(), self.id),
            Some(_) | None => Storage::Copy(self.id),
        };
        EngineVolume { volume: item.volume.clone(), storage }
    }

    /// Whether its node has to exchange directories before it can switch.
    #[must_use]
    pub fn exchanges(&self) -> bool {
        self.switches() && self.items.iter().any(|item| item.path.is_some())
    }

    /// What `node` has to do.
    #[must_use]
    pub fn order_for(&self, node: NodeId) -> CopyOrder {
        let mut order = CopyOrder {
            kind: self.kind,
            sources: Vec::new(),
            targets: Vec::new(),
            limit: self.limit,
        };
        for item in self.items.iter().filter(|item| !item.is_live) {
            if node == self.from {
                order
                    .sources
                    .push(CopySource { data: item.source.clone(), skipped: item.nested.clone() });
            }
            if node == self.to {
                order.targets.push(self.target(item));
            }
        }
        order
    }
}

impl TransferKind {
    /// How many passes precede the last. The source of a restore or an import doesn't change, so it
    /// needs none.
    #[must_use]
    pub const fn live_passes(self) -> u32 {
        match self {
            Self::Snapshot | Self::Backup | Self::Move => LIVE_PASSES,
            Self::Restore | Self::Import | Self::Verification => 0,
        }
    }
}
