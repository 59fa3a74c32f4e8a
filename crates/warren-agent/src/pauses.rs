//! Tells the rest of the agent when tasks are paused for a snapshot. A node has one pause at a
//! time.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use tokio::time::Instant;
use warren_drivers::runtime::{ContainerKey, ContainerRuntime};

/// The pauses of this node. Clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Pauses {
    /// A pause holds the write lock.
    lock: Arc<RwLock<()>>,
    latest: Arc<Mutex<Latest>>,
}

#[derive(Debug, Default)]
struct Latest {
    containers: Vec<ContainerKey>,
    /// Absent while it lasts.
    ended: Option<Instant>,
    /// Whether it's certain that nothing is left paused. At first it isn't, since the last agent
    /// may have been killed together with its helper process.
    is_resumed: bool,
}

/// The right to pause containers.
pub(crate) struct PauseGuard<'p> {
    pauses: &'p Pauses,
    _lock: RwLockWriteGuard<'p, ()>,
}

impl Pauses {
    /// Waits for any other pause, and for containers and exec probes that are starting.
    pub(crate) async fn begin(&self) -> PauseGuard<'_> {
        PauseGuard { pauses: self, _lock: self.lock.write().await }
    }

    /// Waits for the end of the current pause, and delays the next for as long as the guard lives.
    pub(crate) async fn exclude(&self) -> RwLockReadGuard<'_, ()> {
        self.lock.read().await
    }

    /// Whether `container` has been paused at any time from `since` on.
    pub(crate) fn has_paused(&self, container: &ContainerKey, since: Instant) -> bool {
        let latest = self.latest();
        latest.containers.contains(container) && latest.ended.is_none_or(|ended| ended > since)
    }

    /// Resumes whatever a pause may have left behind. If that fails, the next call tries again.
    pub(crate) async fn resume_leftovers(&self, runtime: &dyn ContainerRuntime) {
        let Ok(_no_pause) = self.lock.try_read() else { return };
        if self.latest().is_resumed {
            return;
        }

        match runtime.resume_all().await {
            Ok(()) => self.latest().is_resumed = true,
            Err(error) => tracing::warn!(%error, "cannot resume paused tasks"),
        }
    }

    fn latest(&self) -> MutexGuard<'_, Latest> {
        self.latest.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl PauseGuard<'_> {
    /// Records the containers that are about to be paused.
    pub(crate) fn record(&self, containers: &[ContainerKey]) {
        *self.pauses.latest() =
            Latest { containers: containers.to_vec(), ended: None, is_resumed: false };
    }
}

impl Drop for PauseGuard<'_> {
    fn drop(&mut self) {
        self.pauses.latest().ended.get_or_insert_with(Instant::now);
    }
}
