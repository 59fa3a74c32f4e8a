//! Stores Raft's log and vote in a [`LogDb`]. It encodes and checks records, updates the watermark,
//! and acknowledges nothing before it is durable.
//!
//! An append returns as soon as its entries are in memory, so the leader replicates them during its
//! own fsync. They are flushed in the background, together with all others that arrive before the
//! disk is free (group commit). Every other use of the engine flushes first, so writes reach the
//! disk in order.

mod recent;

use crate::db::{Key, LogDb, Op};
use crate::dir::{StoreDir, io_fault};
use crate::error::{FaultCell, StorageFault};
use crate::metrics;
use crate::record;
use crate::types::{LogId, RawEntry, TypeConfig, Vote};
use crate::watermark::{Durability, Watermark, WatermarkFile};
use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::{OptionalSend, RaftLogReader};
use recent::Recent;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, Range, RangeBounds};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;
use tokio::sync::watch;
use warren_core::cluster::data_loss::{self, Found, Known, Loss};

/// The place of a named value, which is part of its checksum. The place of a log record is its
/// index.
pub(crate) const VALUE_PLACE: u64 = u64::MAX;

/// The maximum size of a message to a follower, unless a single entry is larger. It is below the 4
/// MiB that gRPC accepts.
const READ_BYTES_MAX: usize = 2 << 20;

/// The read batch size, in bytes, for the check of the whole log at startup.
const CHECK_BYTES: usize = 4 << 20;

/// The maximum number of unflushed bytes before an append blocks. Followers can commit without the
/// leader's disk, so nothing else limits how far it falls behind.
const UNFLUSHED_BYTES_MAX: usize = 16 << 20;

/// The log of one node. Clones share it.
#[derive(Clone)]
pub(crate) struct LogStore {
    shared: Arc<Shared>,
}

struct Shared {
    path: PathBuf,
    faults: FaultCell,
    watermark: Mutex<WatermarkState>,
    /// Bytes of entries since the snapshot from which this node started, including those of earlier
    /// runs.
    written_bytes: AtomicU64,
    recent: Mutex<Recent>,
    unflushed: Mutex<Unflushed>,
    /// Held during a flush.
    flushing: Mutex<()>,
    db: Arc<dyn LogDb>,
    /// Keeps the directory locked while the engine is open. Fields are dropped in order, so this
    /// one comes after the engine.
    _dir: Option<StoreDir>,
    /// Dropped after the engine, so that the receiver knows when the files are closed.
    _open: watch::Sender<()>,
}

struct WatermarkState {
    current: Watermark,
    /// Absent if the log is in memory, or only opened for reading.
    file: Option<WatermarkFile>,
}

/// The entries that were appended, and that no flush has taken yet.
#[derive(Default)]
struct Unflushed {
    records: Vec<(u64, Vec<u8>)>,
    bytes: usize,
    callbacks: Vec<IOFlushed<TypeConfig>>,
}

impl LogStore {
    /// Opens a log. It checks everything that is stored, and fails if the parts are inconsistent.
    /// This function blocks.
    ///
    /// `applied` is the last entry of the newest snapshot, and `path` is the file to name in
    /// errors. When the engine is closed, `dir` is released, and then `open` is dropped.
    ///
    /// # Errors
    /// The engine fails, a record is damaged or missing, or something that was acknowledged is
    /// gone.
    pub(crate) fn open(
        db: Arc<dyn LogDb>,
        path: PathBuf,
        watermark: Option<(WatermarkFile, Watermark)>,
        applied: Option<LogId>,
        faults: FaultCell,
        dir: Option<StoreDir>,
        open: watch::Sender<()>,
    ) -> Result<Self, StorageFault> {
        let (expected, file) = match watermark {
            Some((file, watermark)) => (watermark, Some(file)),
            None => (Watermark::default(), None),
        };
        let shared = Shared {
            path,
            faults,
            watermark: Mutex::new(WatermarkState { current: expected, file }),
            written_bytes: AtomicU64::new(0),
            recent: Mutex::default(),
            unflushed: Mutex::default(),
            flushing: Mutex::default(),
            db,
            _dir: dir,
            _open: open,
        };

        let found = shared.check(&expected, applied)?;
        shared.db.verify().map_err(|error| shared.unreadable(error))?;
        shared.set_watermark(Durability::Buffered, |watermark| *watermark = found)?;
        Ok(Self { shared: Arc::new(shared) })
    }

    /// Bytes of entries since the snapshot from which this node started, including those of earlier
    /// runs.
    pub(crate) fn written_bytes(&self) -> u64 {
        self.shared.written_bytes.load(Ordering::Relaxed)
    }

    /// Reads entries, from memory if all of them are there.
    async fn read(&self, range: Range<u64>, bytes: usize) -> Result<Vec<RawEntry>, io::Error> {
        let recent = self.shared.lock_recent().read(&range, bytes);
        match recent {
            Some(entries) => Ok(entries),
            None => self.flush_then(move |shared| shared.entries(range, bytes)).await,
        }
    }

    /// Flushes the log, and then runs `work`.
    async fn flush_then<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Shared) -> Result<T, StorageFault> + Send + 'static,
    ) -> Result<T, io::Error> {
        let shared = Arc::clone(&self.shared);
        let work = |shared: &Shared| shared.flush().and_then(|()| work(shared));
        let result = if shared.db.blocks() {
            // The last `Arc` may be dropped on that thread. This is fine, since closing an engine
            // also blocks.
            let result = tokio::task::spawn_blocking(move || work(&shared)).await;
            result.unwrap_or_else(|error| {
                Err(io_fault("use", &self.shared.path, io::Error::other(error)))
            })
        } else {
            work(&shared)
        };
        result.map_err(|fault| self.shared.faults.fatal(fault))
    }
}

impl Shared {
    /// Makes all appended entries durable in one commit, and tells openraft.
    fn flush(&self) -> Result<(), StorageFault> {
        let _flushing = self.flushing.lock().unwrap_or_else(PoisonError::into_inner);
        let Unflushed { records, callbacks, .. } = std::mem::take(&mut *self.lock_unflushed());

        // After a failed commit, the next one would leave a gap in the log.
        let flushed = match self.faults.fault() {
            Some(fault) => Err(fault),
            None => self.write(records),
        };

        for callback in callbacks {
            callback.io_completed(flushed.clone().map_err(|fault| self.faults.fatal(fault)));
        }
        flushed
    }

    fn write(&self, records: Vec<(u64, Vec<u8>)>) -> Result<(), StorageFault> {
        let Some(&(last, _)) = records.last() else { return Ok(()) };
        self.commit(records.into_iter().map(|(index, record)| Op::Put(index, record)).collect())?;
        self.set_watermark(Durability::Buffered, |watermark| watermark.last = Some(last))
    }

    fn commit(&self, ops: Vec<Op>) -> Result<(), StorageFault> {
        let started = Instant::now();
        let result = self.db.commit(ops);
        metrics::commit(started.elapsed(), result.is_ok());
        result.map_err(|error| io_fault("write to", &self.path, error))
    }

    /// Updates the watermark. Only a synced write can fail.
    fn set_watermark(
        &self,
        durability: Durability,
        set: impl FnOnce(&mut Watermark),
    ) -> Result<(), StorageFault> {
        let mut guard = self.lock_watermark();
        set(&mut guard.current);

        let Some(file) = &guard.file else { return Ok(()) };
        match file.write(&guard.current, durability) {
            Ok(()) => Ok(()),
            Err(error) if durability == Durability::Synced => {
                Err(io_fault("write to", &self.path, error))
            }
            // A stale watermark is behind the log. It may miss a loss, but never reports a false
            // one.
            Err(error) => {
                tracing::warn!(error = %error, "watermark not written");
                Ok(())
            }
        }
    }

    fn lock_watermark(&self) -> MutexGuard<'_, WatermarkState> {
        // Lock poisoning is harmless: the watermark is a plain value that is replaced as a whole.
        self.watermark.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn lock_unflushed(&self) -> MutexGuard<'_, Unflushed> {
        // The lock cannot be poisoned: no code that holds it can panic.
        self.unflushed.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn lock_recent(&self) -> MutexGuard<'_, Recent> {
        // The lock cannot be poisoned: no code that holds it can panic.
        self.recent.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn value<T: DeserializeOwned>(&self, key: Key) -> Result<Option<T>, StorageFault> {
        let bytes = self.db.value(key).map_err(|error| self.unreadable(error))?;
        bytes.map(|bytes| self.decode(VALUE_PLACE, key.name(), &bytes)).transpose()
    }

    fn entries(&self, range: Range<u64>, bytes: usize) -> Result<Vec<RawEntry>, StorageFault> {
        let records = self.db.read(range, bytes).map_err(|error| self.unreadable(error))?;
        records.iter().map(|(index, record)| self.entry(*index, record)).collect()
    }

    fn last(&self) -> Result<Option<RawEntry>, StorageFault> {
        let record = self.db.last().map_err(|error| self.unreadable(error))?;
        record.map(|(index, record)| self.entry(index, &record)).transpose()
    }

    fn entry(&self, index: u64, record: &[u8]) -> Result<RawEntry, StorageFault> {
        let entry: RawEntry = self.decode(index, &format!("log entry {index}"), record)?;
        if entry.log_id.index != index {
            let what = format!("log entry {index} says that it is {}", entry.log_id.index);
            return Err(StorageFault::damaged(&self.path, what));
        }
        Ok(entry)
    }

    fn encode<T: Serialize>(&self, place: u64, value: &T) -> Result<Vec<u8>, StorageFault> {
        record::seal(place, value)
            .map_err(|error| io_fault("encode for", &self.path, io::Error::other(error)))
    }

    fn decode<T: DeserializeOwned>(
        &self,
        place: u64,
        what: &str,
        bytes: &[u8],
    ) -> Result<T, StorageFault> {
        record::open(place, bytes)
            .map_err(|error| StorageFault::from_record_error(&self.path, what, &error))
    }

    fn unreadable(&self, error: io::Error) -> StorageFault {
        io_fault("read", &self.path, error)
    }

    /// Reads everything once. It checks that each record is intact, that none is missing, and that
    /// nothing acknowledged is gone.
    fn check(
        &self,
        expected: &Watermark,
        applied: Option<LogId>,
    ) -> Result<Watermark, StorageFault> {
        let purged: Option<LogId> = self.value(Key::Purged)?;
        let vote: Option<Vote> = self.value(Key::Vote)?;
        let last = self.check_entries(purged, applied)?;

        let index = |id: Option<LogId>| id.map(|id| id.index);
        let known = Known { had_log: true, last: expected.last, vote: expected.vote };
        let found =
            Found { purged: index(purged), snapshot: index(applied), last: index(last), vote };
        data_loss::check(&known, Some(&found)).map_err(|loss| match loss {
            Loss::Snapshot { .. } => {
                let snapshots = self.path.with_file_name("snapshots");
                StorageFault::damaged(&snapshots, loss.to_string())
            }
            Loss::Log | Loss::Entries { .. } | Loss::Vote => {
                StorageFault::damaged(&self.path, loss.to_string())
            }
        })?;

        // An entry can be committed before it's durable here, so the commit point may be past the
        // end of the log. Clamp it if both are from the same leader, whose earlier entries are
        // committed too. Otherwise, forget it.
        let committed = match (expected.committed, last) {
            (Some(committed), Some(last)) if committed <= last => Some(committed),
            (Some(committed), Some(last)) if committed.leader_id == last.leader_id => Some(last),
            _ => None,
        };
        Ok(Watermark { last: last.map(|id| id.index), committed, vote })
    }

    /// Checks that the entries after `purged` are intact and contiguous, and returns the end of the
    /// log. Those after `applied` are added to `written_bytes`.
    fn check_entries(
        &self,
        purged: Option<LogId>,
        applied: Option<LogId>,
    ) -> Result<Option<LogId>, StorageFault> {
        let mut last = purged;
        let mut next_index = purged.map_or(0, |id| id.index + 1);
        loop {
            let records = self
                .db
                .read(next_index..u64::MAX, CHECK_BYTES)
                .map_err(|error| self.unreadable(error))?;
            if records.is_empty() {
                return Ok(last);
            }

            for (index, record) in records {
                if applied.is_none_or(|snapshot| index > snapshot.index) {
                    self.written_bytes.fetch_add(record.len() as u64, Ordering::Relaxed);
                }

                let entry = self.entry(index, &record)?;
                if entry.log_id.index != next_index {
                    let found = entry.log_id.index;
                    let what = format!("log entry {next_index} is missing (the next is {found})");
                    return Err(StorageFault::damaged(&self.path, what));
                }
                last = Some(entry.log_id);
                next_index += 1;
            }
        }
    }
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: R,
    ) -> Result<Vec<RawEntry>, io::Error> {
        let start = match range.start_bound() {
            Bound::Included(start) => *start,
            Bound::Excluded(before) => before.saturating_add(1),
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(last) => last.saturating_add(1),
            Bound::Excluded(end) => *end,
            Bound::Unbounded => u64::MAX,
        };
        self.read(start..end, usize::MAX).await
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        self.flush_then(|shared| shared.value(Key::Vote)).await
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> Result<Vec<RawEntry>, io::Error> {
        self.read(start..end, READ_BYTES_MAX).await
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        self.flush_then(|shared| {
            let last_purged_log_id: Option<LogId> = shared.value(Key::Purged)?;
            let last_log_id = shared.last()?.map(|entry| entry.log_id).or(last_purged_log_id);
            Ok(LogState { last_purged_log_id, last_log_id })
        })
        .await
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        let vote = *vote;
        self.flush_then(move |shared| {
            shared.commit(vec![Op::Set(Key::Vote, shared.encode(VALUE_PLACE, &vote)?)])?;
            shared.set_watermark(Durability::Buffered, |watermark| watermark.vote = Some(vote))
        })
        .await
    }

    /// Stores the committed index in the watermark only. It need not be durable: it just shortens
    /// the wait after a restart.
    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        let set = self
            .shared
            .set_watermark(Durability::Buffered, |watermark| watermark.committed = committed);
        set.map_err(|fault| self.shared.faults.fatal(fault))
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        Ok(self.shared.lock_watermark().current.committed)
    }

    async fn append<I>(
        &mut self,
        entries: I,
        callback: IOFlushed<TypeConfig>,
    ) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = RawEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let shared = Arc::clone(&self.shared);
        let mut records = Vec::new();
        let mut sized_entries = Vec::new();
        for entry in entries {
            let index = entry.log_id.index;
            let record =
                shared.encode(index, &entry).map_err(|fault| shared.faults.fatal(fault))?;
            sized_entries.push((entry, record.len()));
            records.push((index, record));
        }

        let bytes: usize = sized_entries.iter().map(|(_, bytes)| bytes).sum();
        shared.written_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        shared.lock_recent().push(sized_entries);

        let (is_first, is_full) = {
            let mut unflushed = shared.lock_unflushed();
            unflushed.records.append(&mut records);
            unflushed.bytes += bytes;
            unflushed.callbacks.push(callback);
            (unflushed.callbacks.len() == 1, unflushed.bytes > UNFLUSHED_BYTES_MAX)
        };

        if is_full || !shared.db.blocks() {
            return self.flush_then(|_| Ok(())).await;
        }
        // If other appends are waiting, the flush that the first one started will take these
        // entries too.
        if is_first {
            // Detach the task: the callbacks report its result, and a shutdown waits until it
            // releases the engine.
            drop(tokio::task::spawn_blocking(move || shared.flush()));
        }
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> Result<(), io::Error> {
        let last = last.map(|id| id.index);
        let from = last.map_or(0, |last| last + 1);
        self.flush_then(move |shared| {
            // The watermark is updated first, and durably. A watermark that is ahead of the log
            // would look like lost entries.
            shared.set_watermark(Durability::Synced, |watermark| watermark.last = last)?;
            shared.lock_recent().truncate(from);
            shared.commit(vec![Op::TruncateFrom(from)])
        })
        .await
    }

    async fn purge(&mut self, upto: LogId) -> Result<(), io::Error> {
        self.flush_then(move |shared| {
            shared.lock_recent().purge(upto.index);
            let purged = Op::Set(Key::Purged, shared.encode(VALUE_PLACE, &upto)?);
            shared.commit(vec![Op::PurgeTo(upto.index), purged])
        })
        .await
    }
}

#[cfg(test)]
mod tests;
