//! How much the running transfers have copied. It changes too often for the log.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::watch;
use warren_core::id::CopyId;

/// The progress of this leader's transfers. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct Progress(Arc<Mutex<BTreeMap<CopyId, watch::Receiver<u64>>>>);

impl Progress {
    /// `None` unless the transfer is running.
    pub(crate) fn copied_bytes(&self, id: CopyId) -> Option<u64> {
        self.running().get(&id).map(|bytes| *bytes.borrow())
    }

    /// Tracks a transfer until the returned sender is dropped.
    pub(super) fn track(&self, id: CopyId) -> watch::Sender<u64> {
        let (sender, receiver) = watch::channel(0);
        self.running().insert(id, receiver);
        sender
    }

    fn running(&self) -> MutexGuard<'_, BTreeMap<CopyId, watch::Receiver<u64>>> {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|_, bytes| bytes.has_changed().is_ok());
        all
    }
}
