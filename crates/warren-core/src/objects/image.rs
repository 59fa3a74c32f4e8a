//! What the cluster knows of images. Managers keep the layers of pushed ones in files, outside of
//! the log (ADR-035).

use crate::id::NodeId;
use crate::objects::actor::Actor;
use crate::objects::registry::full_name;
use crate::spec::{Image, PinnedImage};
use crate::time::WallTime;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

/// The prefix of the names of pushed images. Without it, a deployer could replace `postgres:17` for
/// everybody.
pub const PUSHED: &str = "warren.internal/";
/// The maximum number of layers, as in Docker.
pub const LAYERS_MAX: usize = 127;
/// The maximum number of pushed images.
pub const IMAGES_MAX: usize = 2_000;

/// The SHA-256 of a blob's uncompressed content: for a layer, its diff ID. It's written as
/// `sha256:HEX`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Digest(String);

/// A layer or the config of an image.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Blob {
    /// Its digest.
    pub digest: Digest,
    /// Its uncompressed size.
    pub bytes: u64,
}

/// One version of a pushed image.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PushedImage {
    /// Its name, which starts with [`PUSHED`] and has a tag.
    pub name: Image,
    /// Its config, whose digest identifies the image.
    pub config: Blob,
    /// Its layers, lowest first.
    pub layers: Vec<Blob>,
    /// Its platform, such as `linux/amd64`.
    pub platform: String,
    /// Who pushed it.
    pub by: Actor,
    /// When it was last pushed.
    pub at: WallTime,
}

/// What the scheduler knows about an image, wherever that comes from.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ImageFacts {
    /// The platforms that it's built for, such as `linux/amd64`. Empty if nobody has looked them
    /// up.
    pub platforms: BTreeSet<String>,
    /// The nodes that have started it, and so probably still have it.
    pub nodes: BTreeSet<NodeId>,
    /// When the record last changed.
    pub changed: WallTime,
}

impl PushedImage {
    /// What revisions pin.
    #[must_use]
    pub fn pinned(&self) -> PinnedImage {
        PinnedImage(self.config.digest.to_string())
    }

    /// Its config and its layers.
    pub fn blobs(&self) -> impl Iterator<Item = &Blob> {
        std::iter::once(&self.config).chain(&self.layers)
    }
}

impl Image {
    /// Whether it names an image that was pushed to the cluster.
    #[must_use]
    pub fn is_pushed(&self) -> bool {
        self.as_str().starts_with(PUSHED)
    }

    /// Whether two pushed images have the same first path component: their app, or without one
    /// their repository.
    pub(crate) fn has_owner_of(&self, other: &Self) -> bool {
        self.repository_and_tag().0.split('/').nth(1)
            == other.repository_and_tag().0.split('/').nth(1)
    }

    /// Whether both are the same reference, however they're spelled: `redis` is
    /// `library/redis:latest`.
    #[must_use]
    pub fn is_same_reference(&self, other: &Self) -> bool {
        if self.is_exact() || other.is_exact() {
            return self == other;
        }
        full_name(self) == full_name(other)
            && self.repository_and_tag().1 == other.repository_and_tag().1
    }

    /// Whether it names a digest, and so can't move.
    #[must_use]
    pub fn is_exact(&self) -> bool {
        PinnedImage::parse(self.as_str()).is_some()
    }

    /// Its repository and its tag, which is `latest` by default.
    #[must_use]
    pub fn repository_and_tag(&self) -> (&str, &str) {
        let parts = self.as_str().rsplit_once(':').filter(|(_, tag)| !tag.contains('/'));
        parts.unwrap_or((self.as_str(), "latest"))
    }
}

impl Digest {
    /// The digest that a hash function has computed.
    #[must_use]
    pub fn of(hash: [u8; 32]) -> Self {
        Self(hash.iter().map(|byte| format!("{byte:02x}")).collect())
    }

    /// Its 64 hexadecimal digits, which are safe to use as a file name.
    #[must_use]
    pub fn hex(&self) -> &str {
        &self.0
    }
}

impl FromStr for Digest {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let is_hex = |hex: &&str| {
            hex.len() == 64 && hex.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
        };
        let hex = text.strip_prefix("sha256:").filter(is_hex);
        hex.map(|hex| Self(hex.to_owned())).ok_or("write `sha256:` and 64 hexadecimal digits")
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "sha256:{}", self.0)
    }
}
