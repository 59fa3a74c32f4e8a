//! What the leader and a node say to each other about bind-mounted paths (ADR-058).

use crate::id::CopyId;
use crate::objects::volume::VolumeSize;
use crate::spec::VolumeName;
use crate::units::Bytes;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The only entry of a copy whose source is a single file.
pub const FILE_ENTRY: &str = ".warren-file";

/// The name of the directory on each filesystem that has its
/// [staged](super::volume_copy::Storage::Staged) copies.
pub const STAGING_ENTRY: &str = ".warren-copies";

/// A request about paths.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum PathRequest {
    /// The reply is the path's [`PathFacts`].
    Inspect(String),
    /// The reply maps each path to its canonical path.
    Resolve(BTreeSet<String>),
    /// The reply is the [`Room`] at a path, or else for the container engine's volumes.
    FindRoom(Option<String>),
    /// Fails if it's clear already that this exchange would be refused.
    Check(Exchange),
    /// The reply is an [`Exchanged`]. After a failure, the exchange may be half done.
    Exchange(ExchangeOrder),
}

/// What a node has found at a path.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum PathFacts {
    /// Nothing.
    Missing,
    /// A directory or a file on one of its own disks, of this size if that could be measured.
    Local(Option<VolumeSize>),
    /// One on a network filesystem.
    Network,
    /// A socket, a device, or a directory of the system, Docker or Warren.
    NotData,
}

/// The space for new data on one filesystem.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Room {
    /// Identifies the filesystem on its node.
    pub device: u64,
    /// How much a copy may take.
    pub bytes: Bytes,
}

/// Tells a node to put the new copies of a transfer at their paths: all of them, or none. It may be
/// repeated.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ExchangeOrder {
    /// The transfer.
    pub id: CopyId,
    /// The paths. [`Exchanged::Done`] has the same order.
    pub items: Vec<Exchange>,
}

/// One path of an [`ExchangeOrder`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Exchange {
    /// The volume that stands for it.
    pub volume: VolumeName,
    /// The normalized path.
    pub path: String,
    /// The relative paths below it that are volumes of their own, and stay as they are.
    pub nested: Vec<String>,
    /// The same for volumes that nothing mounts any longer. They stay if the new data lacks them.
    pub formerly_nested: Vec<String>,
    /// The node's other paths that services mount. A symlink may have made one of them nested since
    /// the last release.
    pub neighbors: Vec<String>,
    /// Whether it must be missing or empty, because Warren doesn't know whose data it would be.
    pub must_be_vacant: bool,
}

/// How an [`ExchangeOrder`] has ended. Repeating the order gives the same result.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum Exchanged {
    /// Every path has its new data. For each item, this says where the old data is, if there was
    /// any.
    Done(Vec<Option<String>>),
    /// Every path is as it was, for this reason.
    Refused(String),
}
