//! Secrets and configs, which tasks get as files.
//!
//! The content of a secret arrives sealed, and core never sees the key that opens it.

use crate::objects::actor::Actor;
use crate::spec::{FileKind, FileName, FileVersion, LabelKey};
use crate::time::WallTime;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

/// The maximum size of a secret: enough for keys, certificate chains and passwords. Anything larger
/// is data, not a secret.
pub const SECRET_BYTES_MAX: usize = 64 * 1024;
/// The maximum size of a config. With everything around it, it fits into one log entry of at most 1
/// MiB.
pub const CONFIG_BYTES_MAX: usize = 500 * 1024;
/// The maximum number of secrets, and of configs, in a cluster: ten for each of a hundred services.
pub const ITEMS_MAX: usize = 1_000;
/// The number of versions kept of each, in addition to those that a kept revision of a service
/// uses.
pub const VERSIONS_KEPT: usize = 10;
/// The maximum size of all contents together. They're held in every manager's memory, and in every
/// snapshot.
pub const CONTENT_BYTES_MAX: usize = 64 * 1024 * 1024;

/// The stored content. Debug output never shows it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredContent(#[serde(with = "serde_bytes")] pub Vec<u8>);

impl fmt::Debug for StoredContent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "StoredContent({} bytes)", self.0.len())
    }
}

/// One version of a secret or a config.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StoredVersion {
    /// The content: sealed for a secret, plain for a config.
    pub body: StoredContent,
    /// The size of the file that tasks see.
    pub bytes: u32,
    /// When it was created, on the leader's wall clock.
    pub created: WallTime,
    /// Who created it.
    pub by: Actor,
}

/// A new version to create.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NewVersion {
    /// Whether it is for a secret or a config.
    pub kind: FileKind,
    /// The name of the secret or config.
    pub name: FileName,
    /// The content: sealed for a secret, plain for a config.
    pub body: StoredContent,
    /// The size of the file that tasks will see.
    pub bytes: u32,
    /// Who creates it.
    pub by: Actor,
}

/// A version of a secret, sealed with another key.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Resealed {
    /// The name of the secret.
    pub name: FileName,
    /// The version.
    pub version: FileVersion,
    /// The sealed content.
    pub body: StoredContent,
}

/// A secret or a config.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StoredFile {
    /// Whether it is a secret or a config.
    pub kind: FileKind,
    /// Its name, which is unique among secrets or configs.
    pub name: FileName,
    /// Labels, for users' own reference.
    pub labels: BTreeMap<LabelKey, String>,
    /// The kept versions. There is at least one.
    pub versions: BTreeMap<FileVersion, Arc<StoredVersion>>,
    /// The newest version.
    pub newest: FileVersion,
}

impl StoredFile {
    /// The purpose for which a version of a secret is sealed. Content that's moved to another
    /// secret or version won't unseal.
    #[must_use]
    pub fn purpose(name: &FileName, version: FileVersion) -> String {
        format!("secret {name} {version}")
    }
}

/// A revision of a service that uses a secret or a config.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct FileUse {
    /// The service.
    pub service: crate::spec::ServiceName,
    /// The revision. Absent for a queued update.
    pub revision: Option<crate::id::RevisionNumber>,
    /// The version that it uses.
    pub version: FileVersion,
    /// Whether this is the revision that tasks should run.
    pub current: bool,
}
