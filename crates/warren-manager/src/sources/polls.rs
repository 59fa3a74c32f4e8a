//! What the leader remembers about its polls of sources. None of it is written to the log.

use crate::metrics;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::time::Instant;
use warren_core::spec::AppName;

/// The last poll of one source.
#[derive(Clone, Default)]
pub(crate) struct Poll {
    /// When it ended.
    pub(super) ended_at: Option<Instant>,
    /// When the last one without an error ended.
    pub(super) succeeded_at: Option<Instant>,
    /// The `seq` of the source when it began.
    pub(super) seq: u64,
    /// The head of the branch.
    pub(crate) head: String,
    pub(crate) error: Option<String>,
    pub(super) skipped: Option<SkippedCommit>,
}

/// A commit that isn't worth another fetch.
#[derive(Clone)]
pub(super) struct SkippedCommit {
    pub(super) commit: String,
    pub(super) reason: Skipped,
}

/// Why a commit wasn't released.
#[derive(Clone)]
pub(super) enum Skipped {
    /// It declares a version that was rolled back.
    Held,
    /// Its files have this mistake.
    Invalid(String),
}

impl Poll {
    /// Remembers not to fetch the current head again.
    pub(super) fn skip_head(&mut self, reason: Skipped) {
        self.skipped = Some(SkippedCommit { commit: self.head.clone(), reason });
    }
}

struct Entry {
    last: Poll,
    /// Held during a poll or a preview, so that a source has at most one copy of its repository on
    /// disk.
    lock: Arc<tokio::sync::Mutex<()>>,
    /// When this leader first saw the source.
    first_seen: Instant,
}

/// The polls of all sources. Clones share them.
#[derive(Clone, Default)]
pub(super) struct Polls(Arc<Mutex<BTreeMap<AppName, Entry>>>);

impl Polls {
    pub(super) fn get(&self, name: &AppName) -> Poll {
        self.entries().get(name).map(|entry| entry.last.clone()).unwrap_or_default()
    }

    pub(super) fn lock(&self, name: &AppName) -> Arc<tokio::sync::Mutex<()>> {
        let new =
            || Entry { last: Poll::default(), lock: Arc::default(), first_seen: Instant::now() };
        Arc::clone(&self.entries().entry(name.clone()).or_insert_with(new).lock)
    }

    pub(super) fn set(&self, name: &AppName, poll: Poll) {
        if let Some(entry) = self.entries().get_mut(name) {
            entry.last = poll;
        }
    }

    pub(super) fn retain(&self, keeps: impl Fn(&AppName) -> bool) {
        self.entries().retain(|name, _| keeps(name));
    }

    pub(super) fn set_gauges(&self) {
        for (name, entry) in &*self.entries() {
            let age = entry.last.succeeded_at.unwrap_or(entry.first_seen).elapsed();
            metrics::warren_source_poll_age_seconds(name.to_string()).set(age);
        }
    }

    fn entries(&self) -> MutexGuard<'_, BTreeMap<AppName, Entry>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
