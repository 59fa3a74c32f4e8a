//! What a node is asked to do with a restic repository.

use crate::objects::backup::{Bucket, CheckDepth, Repository, ResticId, Upload};
use crate::objects::transfer::DataSource;
use crate::spec::Image;
use crate::units::Bytes;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// One request. It has secrets, and therefore no `Debug`.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ResticOrder {
    /// The image that runs restic.
    pub image: Image,
    /// The bucket.
    pub bucket: Bucket,
    /// The repository in it.
    pub repository: Repository,
    /// The repository's password and the bucket's credentials. No value has a line break.
    pub env: BTreeMap<String, String>,
    /// What to do.
    pub action: ResticAction,
}

/// What to do with a repository.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum ResticAction {
    /// Creates it if necessary, and checks that it can be written and that no other cluster uses
    /// it.
    Claim {
        /// The cluster's ID.
        cluster: String,
    },
    /// Checks that an upload could begin.
    Prepare,
    /// Makes a snapshot. Only if that succeeds, it checks the repository, and only if that does
    /// too, it cleans up.
    Upload {
        /// The cluster's ID, which is the hostname of its snapshots.
        cluster: String,
        /// A tag for the snapshot, which tells restored copies of the cluster apart.
        writer: Option<String>,
        /// The data.
        source: DataSource,
        /// Whether tasks can change it meanwhile.
        is_live: bool,
        /// The relative paths below it that are left out.
        skipped: Vec<String>,
        /// The check. Unused data is pruned after one that reads data.
        check: CheckDepth,
        /// The snapshots to forget.
        expired: Vec<ResticId>,
        /// The snapshots that should be in the repository.
        listed: Vec<ResticId>,
    },
    /// Restores a snapshot, and verifies the result.
    Download {
        /// The snapshot. Absent for the latest.
        snapshot: Option<ResticId>,
        /// An empty volume or directory.
        target: DataSource,
        /// The space that it needs.
        size: Bytes,
    },
}

/// The result of a [`ResticAction`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ResticReport {
    /// That of an upload.
    Uploaded(Upload),
    /// The repository opens, but a download has failed for this reason.
    Damaged(String),
    /// Any other success, with the repository's ID.
    Done(ResticId),
}
