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
    pub(crate) at: Option<Instant>,
    /// When the last one without an error ended.
    pub(crate) good_at: Option<Instant>,
    /// The `seq` of the source when it began.
    pub(crate) seq: u64,
    /// The head of the branch.
    pub(crate) head: String,
    pub(crate) error: Option<String>,
    /// A commit that isn't worth another fetch, with the mistake in its files unless it's only held.
    pub(crate) refused: Option<(String, Option<String>)>,
}

/// A source's last poll, the lock that keeps a second one from starting, and when this leader first saw it.
type Entry = (Poll, Arc<tokio::sync::Mutex<()>>, Instant);

/// The polls of all sources. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct Polls(Arc<Mutex<BTreeMap<AppName, Entry>>>);

impl Polls {
    pub(crate) fn get(&self, name: &AppName) -> Poll {
        self.all().get(name).map(|entry| entry.0.clone()).unwrap_or_default()
    }

    pub(crate) fn lock(&self, name: &AppName) -> Arc<tokio::sync::Mutex<()>> {
        let new = || (Poll::default(), Arc::default(), Instant::now());
        Arc::clone(&self.all().entry(name.clone()).or_insert_with(new).1)
    }

    pub(crate) fn set(&self, name: &AppName, poll: Poll) {
        self.all().entry(name.clone()).and_modify(|entry| entry.0 = poll);
    }

    pub(crate) fn retain(&self, keeps: impl Fn(&AppName) -> bool) {
        self.all().retain(|name, _| keeps(name));
    }

    pub(crate) fn set_gauges(&self) {
        for (name, (poll, _, seen)) in &*self.all() {
            let age = poll.good_at.unwrap_or(*seen).elapsed();
            metrics::warren_source_poll_age_seconds(name.to_string()).set(age);
        }
    }

    fn all(&self) -> MutexGuard<'_, BTreeMap<AppName, Entry>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
