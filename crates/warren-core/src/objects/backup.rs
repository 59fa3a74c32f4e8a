//! Off-site backups (ADR-049). The bucket has a restic repository for each volume, and one for the
//! cluster's state.

use crate::id::{CopyId, LogIndex};
use crate::objects::secret::StoredContent;
use crate::objects::volume_copy::{DataOwner, DataRelease};
use crate::spec::{Image, ServiceName, VolumeName};
use crate::time::WallTime;
use crate::units::Bytes;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

/// The default image. Another needs `sh`, and restic 0.18 or later.
pub const RESTIC_IMAGE: &str = "restic/restic:0.18.1";
/// The maximum length of a [`Bucket`], which leaves room for restic's paths in an S3 key.
const BUCKET_BYTES_MAX: usize = 512;

/// Where backups go: `s3:URL`, or a directory that every node has mounted. It has no credentials or
/// trailing slash.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Bucket(String);

/// One of the restic repositories in a bucket. It prints as its path there.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Repository {
    /// The cluster's state, and its pushed images.
    Cluster,
    /// The data of a volume.
    Volume(VolumeName),
}

/// The ID of a restic repository or snapshot: 64 hex digits. Nodes report them, and they become
/// arguments on others.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct ResticId(String);

/// What `warren backup setup` stores.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BackupTarget {
    /// The bucket.
    pub bucket: Bucket,
    /// The ID of its [`Repository::Cluster`], by which it's recognized at another address.
    pub id: ResticId,
    /// The image that runs restic.
    pub image: Image,
    /// The key and the bucket's credentials, sealed.
    pub secrets: StoredContent,
}

/// How a cluster has come to have its bucket.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum Standing {
    /// It has set the bucket up, or has resumed its backups after a restore.
    #[default]
    Owner,
    /// It was restored from the bucket, and hasn't resumed its backups yet.
    Restored,
    /// It was restored for practice.
    Drill,
}

/// What's known about one repository.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Catalog {
    /// The backups that users can restore, oldest first.
    pub backups: Vec<Backup>,
    /// The snapshots that the next successful backup forgets.
    pub expired: Vec<ResticId>,
    /// The last attempt, if it has failed.
    pub failure: Option<BackupFailure>,
    /// When the repository last passed a check that reads data.
    pub checked: Option<WallTime>,
    /// Why it may be damaged. New backups share data with old ones, so only a full check clears
    /// this.
    pub damage: Option<String>,
    /// Why the last backup couldn't delete the expired ones, if it couldn't.
    pub cleanup_failure: Option<String>,
    /// What a user should know about the latest backup.
    pub caveat: Option<Caveat>,
    /// The snapshots that the node of the latest backup hasn't found in the repository, or claims
    /// so.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing: Vec<ResticId>,
    /// A recent sharp drop in size, from which the volume hasn't recovered.
    pub size_drop: Option<SizeDrop>,
    /// Whether the latest backup was small and its pause short, counting all volumes that shared
    /// it.
    pub is_cheap: bool,
    /// When extra backups have given up since the latest backup.
    pub give_ups: Vec<WallTime>,
}

/// Something that's wrong although a backup has succeeded. It's reported until the next one.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Caveat {
    /// Its node has found another repository than the one with the earlier backups, or claims so.
    NewRepository,
    /// The one before it has this time, which is far in the future.
    WrongClock(WallTime),
    /// This job was writing to the volume.
    UnfinishedJob(ServiceName),
}

/// A backup was much smaller than the one before, as it is after the data was wiped.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SizeDrop {
    /// The last backup before the drop. It doesn't expire while this is recorded.
    pub last_full: CopyId,
    /// When the first small one was taken.
    pub since: WallTime,
}

/// One complete backup.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Backup {
    /// Its ID, which the backups from the same pause share.
    pub id: CopyId,
    /// The repository that it was uploaded to.
    pub repository_id: ResticId,
    /// Its ID in restic.
    pub snapshot: ResticId,
    /// When its data was copied, by the leader's wall clock.
    pub taken: WallTime,
    /// The size of its files, before compression and deduplication.
    pub size: Bytes,
    /// How long tasks were paused for it, if any were.
    pub pause: Option<Duration>,
    /// Whose data it is.
    pub owner: DataOwner,
    /// The release that its data is from.
    pub release: Option<DataRelease>,
}

/// A backup that has failed.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BackupFailure {
    /// When.
    pub at: WallTime,
    /// Why.
    pub why: String,
}

/// How many missing snapshots one upload reports. That's enough to show that something is deleting
/// them.
pub const MISSING_MAX: usize = 8;

/// What a node reports about a successful upload.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Upload {
    /// The repository.
    pub repository_id: ResticId,
    /// The new snapshot.
    pub snapshot: ResticId,
    /// The size of its files.
    pub size: Bytes,
    /// The check that the repository has passed since, or why it has failed. Absent if the
    /// repository was locked.
    pub check: Option<Result<CheckDepth, String>>,
    /// How many of [`Catalog::expired`] it has forgotten, from the first on.
    pub cleanup: Result<usize, String>,
    /// The writer of the snapshot before it, if that was asked for and has one.
    pub previous_writer: Option<String>,
    /// Some of the catalog's snapshots that the repository doesn't have, at most [`MISSING_MAX`].
    /// Absent if the repository couldn't be listed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub missing: Option<Vec<ResticId>>,
}

/// How much of a repository's data a check reads.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum CheckDepth {
    /// None: it only finds out whether every file that a snapshot needs is there.
    Structure,
    /// A random part.
    Sample,
    /// All of it.
    Full,
}

/// A change of the cluster's backups. Those of volumes are made by transfers.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum BackupChange {
    /// Sets the bucket. If it's another one, the backups in the old one are no longer listed.
    SetUp(BackupTarget),
    /// The cluster was restored from this bucket. Backups, scheduled jobs and sources pause until
    /// its data is back.
    Restored(BackupTarget),
    /// The cluster was restored for practice. It never writes to the bucket, and forgets its
    /// notification channels.
    BeginDrill,
    /// Stops starting backups.
    Pause,
    /// Resumes backups, and whatever [`Self::Restored`] has paused.
    Resume,
    /// The target's secrets, sealed with the current key.
    Resealed(StoredContent),
    /// A user asks for a backup of the cluster's state.
    RequestState {
        /// Whether all data of its repository is checked afterwards.
        verifies: bool,
    },
    /// The leader has tried to upload the cluster's state.
    StateUploaded {
        /// The last entry in that state.
        index: LogIndex,
        /// How that went.
        result: Result<Upload, String>,
    },
    /// A user gives up a backup.
    Remove {
        /// Its volume.
        volume: VolumeName,
        /// Its ID.
        id: CopyId,
    },
}

impl BackupTarget {
    /// What [`Self::secrets`] is bound to.
    pub const PURPOSE: &str = "backup target";
}

impl Bucket {
    /// Its absolute path, if it's a directory.
    #[must_use]
    pub fn directory(&self) -> Option<&str> {
        self.0.starts_with('/').then_some(self.0.as_str())
    }
}

impl FromStr for Bucket {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const FORMS: &str =
            "write s3:https://HOST/BUCKET, or the absolute path of a mounted directory";

        let text = text.trim_end_matches('/');
        if text.len() > BUCKET_BYTES_MAX || text.contains(char::is_control) {
            return Err(FORMS);
        }
        if text.starts_with('/') {
            return Ok(Self(text.to_owned()));
        }

        let url = text.strip_prefix("s3:").ok_or(FORMS)?;
        if url.contains(['@', '?', '#']) {
            return Err("viewers can read this address, so put credentials into --env-file");
        }
        let address =
            url.strip_prefix("https://").or_else(|| url.strip_prefix("http://")).unwrap_or(url);
        match address.split_once('/') {
            Some((host, _)) if !host.is_empty() => Ok(Self(text.to_owned())),
            Some(_) | None => Err(FORMS),
        }
    }
}

impl fmt::Display for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// A sentence about a volume, without its subject.
impl fmt::Display for Caveat {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NewRepository => f.write_str(
                "its node says that its earlier backups are no longer in the bucket. They stay listed until they expire",
            ),
            Self::WrongClock(taken) => write!(
                f,
                "the leader's clock is wrong, or has been: the backup before its last one is dated {taken}"
            ),
            Self::UnfinishedJob(job) => write!(
                f,
                "the job {job} was writing to it during its last backup, which may have half-written files"
            ),
        }
    }
}

impl fmt::Display for Repository {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Cluster => f.write_str("cluster"),
            Self::Volume(name) => write!(f, "volumes/{name}"),
        }
    }
}

impl ResticId {
    /// Its digits.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl TryFrom<String> for ResticId {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let is_valid = text.len() == 64 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        if is_valid { Ok(Self(text)) } else { Err("an ID of restic has 64 hex digits") }
    }
}
