//! The interface that all metric sources share.

use super::sample::{Sample, Track};
use crate::time::ClusterTime;
use std::time::Duration;

/// The time that a measurement covers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Window {
    /// Its end.
    pub until: ClusterTime,
    /// Its length.
    pub length: Duration,
}

impl Window {
    /// Whether something that happened at this time counts.
    #[must_use]
    pub fn contains(&self, at: ClusterTime) -> bool {
        at <= self.until && self.until.since(at) <= self.length
    }
}

/// What a source has reported to the leader about one rollout. Each kind of source passes the tests
/// in `contract.rs`.
pub trait Source {
    /// Measures `query` for one revision.
    ///
    /// A source that works but has no value returns [`Sample::NoData`], and one that fails returns
    /// [`Sample::Error`]. It never returns a value from the other revision, or from outside the
    /// window.
    fn measure(&self, query: &str, track: Track, window: Window) -> Sample;
}
