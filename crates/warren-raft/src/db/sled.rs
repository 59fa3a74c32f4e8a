//! Stores log records in sled. Its `flush` waits only for `sync_file_range`, which writes neither
//! the file's metadata nor the drive's cache. So every commit here is a batch, a flush, and an
//! additional fdatasync of sled's file.

use super::{Key, LogDb, Op, catch_panic, damaged};
use sled::{Batch, Db, Tree};
use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::path::Path;

/// sled moves pages that are larger than a quarter of a segment to separate files, which it writes
/// without any sync. These sizes avoid that. A leaf has up to 16 values before it splits, and some
/// more that are not merged yet. There is room for 32 parts of 16 KiB.
const SEGMENT_BYTES: usize = 2 << 20;
const PART_BYTES: usize = 16 << 10;

/// The size of the page cache. The live log is a few MiB, so a larger cache would only waste
/// memory.
const CACHE_BYTES: u64 = 8 << 20;

/// The first byte of a key. One tree has both kinds, so that one batch is one atomic change.
const LOG: u8 = b'l';
const VALUE: u8 = b'v';

/// A sled directory.
pub(crate) struct SledLog {
    db: Db,
    tree: Tree,
    file: File,
}

impl SledLog {
    /// Opens or creates the directory.
    ///
    /// If a crash interrupted a batch, sled drops the whole batch. It was never acknowledged.
    ///
    /// # Errors
    /// See [`LogDb`].
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        catch_panic(|| {
            wait_for_lock(&path.join("db"))?;
            remove_partial_snapshot(path)?;

            let config = sled::Config::new()
                .path(path)
                .segment_size(SEGMENT_BYTES)
                .cache_capacity(CACHE_BYTES)
                .flush_every_ms(None);
            let db = config.open().map_err(error)?;
            let tree = db.open_tree("log").map_err(error)?;

            db.flush().map_err(error)?;
            let file = File::open(path.join("db"))?;
            file.sync_all()?;
            File::open(path)?.sync_all()?;
            Ok(Self { db, tree, file })
        })
    }

    fn remove_range(&self, batch: &mut Batch, indexes: Range<u64>) -> io::Result<()> {
        for key in self.tree.range(log_key(indexes.start)..log_key(indexes.end)).keys() {
            batch.remove(key.map_err(error)?);
        }
        Ok(())
    }

    fn batch(&self, ops: Vec<Op>) -> io::Result<Batch> {
        let mut batch = Batch::default();
        for op in ops {
            match op {
                Op::Put(index, record) => {
                    // The record that this one replaces may have more parts.
                    self.remove_range(&mut batch, index..index.saturating_add(1))?;

                    // Even an empty record has a first part.
                    for part in 0..record.len().div_ceil(PART_BYTES).max(1) {
                        let end = record.len().min((part + 1) * PART_BYTES);
                        let bytes = &record[part * PART_BYTES..end];
                        batch.insert(part_key(index, part)?.as_slice(), bytes);
                    }
                }
                Op::TruncateFrom(index) => self.remove_range(&mut batch, index..u64::MAX)?,
                Op::PurgeTo(index) => self.remove_range(&mut batch, 0..index.saturating_add(1))?,
                Op::Set(key, value) => batch.insert(value_key(key), value),
            }
        }
        Ok(batch)
    }
}

impl LogDb for SledLog {
    fn commit(&self, ops: Vec<Op>) -> io::Result<()> {
        catch_panic(|| {
            self.tree.apply_batch(self.batch(ops)?).map_err(error)?;
            self.db.flush().map_err(error)?;
            self.file.sync_data()
        })
    }

    fn read(&self, range: Range<u64>, bytes_max: usize) -> io::Result<Vec<(u64, Vec<u8>)>> {
        catch_panic(|| {
            let mut records: Vec<(u64, Vec<u8>)> = Vec::new();
            let mut bytes = 0;
            for item in self.tree.range(log_key(range.start)..log_key(range.end)) {
                let (key, value) = item.map_err(error)?;
                let index = index_of(&key)?;
                bytes += value.len();
                match records.last_mut() {
                    Some((last, record)) if *last == index => record.extend_from_slice(&value),
                    Some(_) if bytes > bytes_max => break,
                    Some(_) | None => records.push((index, value.to_vec())),
                }
            }
            Ok(records)
        })
    }

    fn last(&self) -> io::Result<Option<(u64, Vec<u8>)>> {
        catch_panic(|| {
            let Some(last) = self.tree.range(log_key(0)..log_key(u64::MAX)).next_back() else {
                return Ok(None);
            };
            let index = index_of(&last.map_err(error)?.0)?;
            Ok(self.read(index..index + 1, usize::MAX)?.pop())
        })
    }

    fn value(&self, key: Key) -> io::Result<Option<Vec<u8>>> {
        catch_panic(|| {
            Ok(self.tree.get(value_key(key)).map_err(error)?.map(|value| value.to_vec()))
        })
    }
}

/// Waits until sled has released its file. sled does this on a separate thread, some time after the
/// database was closed. Warren locks the directory around the file, so only an earlier sled
/// instance of this process can be holding it.
fn wait_for_lock(path: &Path) -> io::Result<()> {
    match File::open(path) {
        Ok(file) => file.lock(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

/// Removes the snapshot that sled was writing when it was killed, which 0.34 would report as
/// corruption (<https://github.com/spacejam/sled/issues/1527>). sled keeps the previous one until
/// it has renamed the new one.
fn remove_partial_snapshot(dir: &Path) -> io::Result<()> {
    fs::create_dir_all(dir)?;
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == "generating") {
            fs::remove_file(path)?;
        }
    }
    Ok(())
}

/// The key prefix for the parts of the record at `index`.
fn log_key(index: u64) -> [u8; 9] {
    let mut key = [LOG; 9];
    key[1..].copy_from_slice(&index.to_be_bytes());
    key
}

fn part_key(index: u64, part: usize) -> io::Result<[u8; 11]> {
    let part = u16::try_from(part).map_err(|_| io::Error::other("a log record over 1 GiB"))?;
    let mut key = [LOG; 11];
    key[1..9].copy_from_slice(&index.to_be_bytes());
    key[9..].copy_from_slice(&part.to_be_bytes());
    Ok(key)
}

fn value_key(key: Key) -> Vec<u8> {
    [&[VALUE], key.name().as_bytes()].concat()
}

fn index_of(key: &[u8]) -> io::Result<u64> {
    key.get(1..9)
        .and_then(|bytes| bytes.try_into().ok())
        .map(u64::from_be_bytes)
        .ok_or_else(|| damaged(format!("a key of {} bytes where an index should be", key.len())))
}

fn error(error: sled::Error) -> io::Error {
    match error {
        sled::Error::Io(error) => error,
        sled::Error::Corruption { at, .. } => damaged(format!("sled found damage at {at:?}")),
        sled::Error::CollectionNotFound(_)
        | sled::Error::Unsupported(_)
        | sled::Error::ReportableBug(_) => damaged(error.to_string()),
    }
}
