//! Tracks when DNS answers last included each service's tasks. A task that no answer has included
//! can't be in any client's DNS cache, so it can be stopped early.

use std::hash::{DefaultHasher, Hasher};
use std::sync::atomic::{AtomicU64, Ordering};

/// The number of hash slots. Services that collide count as one, which delays stopping their tasks,
/// so there are far more slots than a cluster has services. They take 128 KiB.
const SLOTS: usize = 1 << 14;

/// For each slot, the latest traffic epoch in which an answer included a task, or 0 if none has.
pub(crate) struct LastAnswers(Vec<AtomicU64>);

impl Default for LastAnswers {
    fn default() -> Self {
        Self((0..SLOTS).map(|_| AtomicU64::new(0)).collect())
    }
}

impl LastAnswers {
    /// Records an answer. Only the first answer in each epoch writes.
    pub(crate) fn note(&self, slot: usize, epoch: u64) {
        let last = &self.0[slot];
        if last.load(Ordering::Relaxed) < epoch {
            last.fetch_max(epoch, Ordering::Relaxed);
        }
    }

    pub(crate) fn last(&self, slot: usize) -> u64 {
        self.0[slot].load(Ordering::Relaxed)
    }
}

/// A service's slot, from its lowercase name.
pub(crate) fn slot(service: &[u8]) -> usize {
    let mut hasher = DefaultHasher::new();
    hasher.write(service);
    usize::try_from(hasher.finish() % SLOTS as u64).unwrap_or_default()
}
