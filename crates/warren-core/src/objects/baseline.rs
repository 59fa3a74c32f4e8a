//! How a service did before its app was changed (ADR-043).
//!
//! A broken backend often only shows in the web server in front of it, which the release hasn't
//! touched. So every service with clients gets a baseline when a release or an update begins, and
//! keeps it until that's decided.

use crate::smoke::Report;
use crate::time::ClusterTime;
use serde::{Deserialize, Serialize};
use std::ops::AddAssign;
use std::sync::Arc;

/// A service's pages and requests before a change.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Baseline {
    /// When the change began.
    pub since: ClusterTime,
    /// The smoke test of one of its tasks. Absent until a node has reported it.
    pub pages: Option<Arc<Report>>,
    /// Its recent requests. Absent until every proxy has reported them.
    pub requests: Option<ErrorCount>,
    /// Since when nodes repeat the smoke test, because the change is complete.
    pub recheck: Option<ClusterTime>,
}

/// A change of a [`Baseline`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum BaselineChange {
    /// Begins a baseline with the last smoke test of the stable revision, unless there is one.
    Recall,
    /// Stores the pages.
    Pages(Arc<Report>),
    /// Stores the requests.
    Requests(ErrorCount),
    /// Has nodes repeat the smoke test. Their earlier reports no longer count.
    Recheck,
    /// Stops the recheck, and keeps the baseline for the next release.
    Suspend,
    /// Ends the check of the app's pages that a restart of the service has begun. It needs no
    /// baseline of its own.
    EndCheck,
    /// Deletes the baseline.
    Remove,
}

/// Some requests, and how many of them failed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ErrorCount {
    /// All requests.
    pub requests: u64,
    /// Those that failed.
    pub errors: u64,
}

impl ErrorCount {
    /// The error rate from 0 to 1. It's 0 without requests.
    pub(crate) fn rate(self) -> f64 {
        self.errors as f64 / self.requests.max(1) as f64
    }
}

impl AddAssign for ErrorCount {
    fn add_assign(&mut self, other: Self) {
        self.requests = self.requests.saturating_add(other.requests);
        self.errors = self.errors.saturating_add(other.errors);
    }
}
