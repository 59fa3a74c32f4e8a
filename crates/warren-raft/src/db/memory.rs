//! Stores log records in memory, for the simulator and for tests. The records outlive the node that
//! wrote them, so they survive a simulated crash and restart.

use super::{Key, LogDb, Op};
use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// A simulated disk in memory. Clones share it.
#[derive(Clone, Default, Debug)]
pub struct MemoryDisk {
    inner: Arc<Mutex<Inner>>,
}

#[derive(Default, Debug)]
struct Inner {
    log: BTreeMap<u64, Vec<u8>>,
    values: BTreeMap<Key, Vec<u8>>,
    snapshot: Option<Vec<u8>>,
    nearly_full: bool,
    full: bool,
    broken: bool,
    latency: Duration,
}

impl MemoryDisk {
    /// An empty disk.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Fills the disk so that every write fails, or frees it again.
    pub fn set_full(&self, full: bool) {
        self.lock().full = full;
    }

    /// Makes the disk nearly full, or frees it again. The manager then accepts no new writes, but
    /// what Raft itself writes still fits.
    pub fn set_nearly_full(&self, nearly_full: bool) {
        self.lock().nearly_full = nearly_full;
    }

    /// Makes every write fail, as on a dying disk, or lets the disk work again.
    pub fn set_broken(&self, broken: bool) {
        self.lock().broken = broken;
    }

    /// Makes each commit to the log take this long.
    pub fn set_latency(&self, latency: Duration) {
        self.lock().latency = latency;
    }

    /// Whether the disk is too full for new writes.
    pub(crate) fn is_full(&self) -> bool {
        let inner = self.lock();
        inner.full || inner.nearly_full
    }

    pub(crate) fn save_snapshot(&self, bytes: Vec<u8>) -> io::Result<()> {
        let mut inner = self.lock();
        inner.check_writable()?;
        inner.snapshot = Some(bytes);
        Ok(())
    }

    pub(crate) fn snapshot(&self) -> Option<Vec<u8>> {
        self.lock().snapshot.clone()
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        // Lock poisoning is harmless: every change below is complete before anything can panic.
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Inner {
    fn check_writable(&self) -> io::Result<()> {
        if self.broken {
            return Err(io::Error::other("the simulated disk is broken"));
        }
        if self.full { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
    }
}

impl LogDb for MemoryDisk {
    fn commit(&self, ops: Vec<Op>) -> io::Result<()> {
        let latency = self.lock().latency;
        #[expect(clippy::disallowed_methods, reason = "it simulates a blocking disk")]
        std::thread::sleep(latency);

        let mut inner = self.lock();
        inner.check_writable()?;
        for op in ops {
            match op {
                Op::Put(index, record) => drop(inner.log.insert(index, record)),
                Op::TruncateFrom(index) => drop(inner.log.split_off(&index)),
                Op::PurgeTo(index) => inner.log.retain(|at, _| *at > index),
                Op::Set(key, value) => drop(inner.values.insert(key, value)),
            }
        }
        Ok(())
    }

    fn read(&self, range: Range<u64>, bytes_max: usize) -> io::Result<Vec<(u64, Vec<u8>)>> {
        let inner = self.lock();
        let mut records = Vec::new();
        let mut bytes = 0;
        for (index, record) in inner.log.range(range) {
            bytes += record.len();
            if bytes > bytes_max && !records.is_empty() {
                break;
            }
            records.push((*index, record.clone()));
        }
        Ok(records)
    }

    fn last(&self) -> io::Result<Option<(u64, Vec<u8>)>> {
        Ok(self.lock().log.last_key_value().map(|(index, record)| (*index, record.clone())))
    }

    fn value(&self, key: Key) -> io::Result<Option<Vec<u8>>> {
        Ok(self.lock().values.get(&key).cloned())
    }

    fn blocks(&self) -> bool {
        !self.lock().latency.is_zero()
    }
}
