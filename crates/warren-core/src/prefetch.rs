//! Has nodes fetch the image of a stop-first update while the old tasks still serve.

use crate::spec::{Image, PinnedImage, PullPolicy};
use crate::time::ClusterTime;
use serde::{Deserialize, Serialize};

/// The image of the task that will replace a running one.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NextImage {
    /// When the rollout's attempt began, or the release. Each one fetches the image again.
    pub asked_at: ClusterTime,
    /// Its name.
    pub image: Image,
    /// Its digest, if the leader has resolved it.
    pub pinned: Option<PinnedImage>,
    /// When to pull it.
    pub pull: PullPolicy,
}

/// The image that a node asks for on behalf of a task.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WhichImage {
    /// The one that the task runs.
    Own,
    /// Its [`NextImage`].
    Next,
}

impl WhichImage {
    /// Decodes the flag of a node's request.
    #[must_use]
    pub const fn from_is_next(is_next: bool) -> Self {
        if is_next { Self::Next } else { Self::Own }
    }
}

/// How far a node is with a [`NextImage`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Prefetch {
    /// That of the request.
    pub asked_at: ClusterTime,
    /// The result so far.
    pub outcome: PrefetchOutcome,
    /// The progress or the error, as readable text.
    pub detail: String,
}

/// The result of a [`Prefetch`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum PrefetchOutcome {
    /// The node is still pulling, or will try again.
    Pending,
    /// It has the image.
    Fetched,
    /// It can't get the image.
    Failed,
}
