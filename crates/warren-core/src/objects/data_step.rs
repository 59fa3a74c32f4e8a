//! The snapshots that a change takes first, and that a rollback restores (ADR-050).

use crate::id::CopyId;
use serde::{Deserialize, Serialize};

/// What a release, or an update outside of one, does with one volume.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DataStep {
    /// The snapshot that it has taken, or that it restores.
    pub snapshot: Option<CopyId>,
    /// Whether the release fails if this does.
    pub is_required: bool,
    /// How far it is.
    pub progress: DataProgress,
}

/// The progress of a [`DataStep`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum DataProgress {
    /// It hasn't begun.
    Pending,
    /// This transfer is working on it.
    Copying(CopyId),
    /// It has succeeded.
    Done,
    /// It has failed or was never possible, for this reason.
    Skipped(String),
}

impl DataStep {
    /// Whether its copy has yet to end.
    pub(crate) const fn is_open(&self) -> bool {
        matches!(self.progress, DataProgress::Pending | DataProgress::Copying(_))
    }
}
