//! Stores log records in redb, the default engine: one file, copy-on-write B-trees, and one
//! fdatasync per commit.

use super::preallocation::Preallocation;
use super::{Key, LogDb, Op, catch_panic, damaged};
use redb::{
    Database, Durability, ReadableDatabase, ReadableTable, StorageError, Table, TableDefinition,
};
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::{PoisonError, RwLock, RwLockReadGuard};

const LOG: TableDefinition<'static, u64, &[u8]> = TableDefinition::new("log");
const VALUES: TableDefinition<'static, &str, &[u8]> = TableDefinition::new("values");

/// The size of the page cache. The live log is a few MiB, so a larger cache would only waste
/// memory.
const CACHE_BYTES: usize = 8 << 20;

/// A redb file.
pub(crate) struct RedbLog {
    /// Write-locked only for the integrity check, for which redb needs exclusive access.
    db: RwLock<Database>,
    preallocation: Preallocation,
}

impl RedbLog {
    /// Opens or creates the file.
    ///
    /// If a crash interrupted a commit, redb rolls back to the previous one. The interrupted commit
    /// was never acknowledged.
    ///
    /// # Errors
    /// See [`LogDb`].
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        catch_panic(|| {
            let db = Database::builder().set_cache_size(CACHE_BYTES).create(path).map_err(error)?;
            let tx = db.begin_write().map_err(error)?;
            tx.open_table(LOG).map_err(error)?;
            tx.open_table(VALUES).map_err(error)?;
            tx.commit().map_err(error)?;

            let preallocation = Preallocation::new(path)?;
            Ok(Self { db: RwLock::new(db), preallocation })
        })
    }

    fn db(&self) -> RwLockReadGuard<'_, Database> {
        // Lock poisoning is harmless: redb stays consistent even if a caller panics.
        self.db.read().unwrap_or_else(PoisonError::into_inner)
    }
}

impl LogDb for RedbLog {
    fn commit(&self, ops: Vec<Op>) -> io::Result<()> {
        catch_panic(|| {
            let mut tx = self.db().begin_write().map_err(error)?;
            tx.set_durability(Durability::Immediate).map_err(error)?;
            {
                let mut log = tx.open_table(LOG).map_err(error)?;
                let mut values = tx.open_table(VALUES).map_err(error)?;
                for op in ops {
                    apply(op, &mut log, &mut values).map_err(error)?;
                }
            }
            tx.commit().map_err(error)?;

            self.preallocation.renew();
            Ok(())
        })
    }

    /// Verifies every page's checksum, and compares the free pages with the used ones.
    fn verify(&self) -> io::Result<()> {
        catch_panic(|| {
            let mut db = self.db.write().unwrap_or_else(PoisonError::into_inner);
            // False means that redb found inconsistent bookkeeping and rebuilt it. No record is
            // affected.
            db.check_integrity().map_err(error)?;

            self.preallocation.renew();
            Ok(())
        })
    }

    fn read(&self, range: Range<u64>, bytes_max: usize) -> io::Result<Vec<(u64, Vec<u8>)>> {
        catch_panic(|| {
            let tx = self.db().begin_read().map_err(error)?;
            let log = tx.open_table(LOG).map_err(error)?;

            let mut records = Vec::new();
            let mut bytes = 0;
            for item in log.range(range).map_err(error)? {
                let (index, record) = item.map_err(error)?;
                bytes += record.value().len();
                if bytes > bytes_max && !records.is_empty() {
                    break;
                }
                records.push((index.value(), record.value().to_vec()));
            }
            Ok(records)
        })
    }

    fn last(&self) -> io::Result<Option<(u64, Vec<u8>)>> {
        catch_panic(|| {
            let tx = self.db().begin_read().map_err(error)?;
            let log = tx.open_table(LOG).map_err(error)?;
            let last = log.last().map_err(error)?;
            Ok(last.map(|(index, record)| (index.value(), record.value().to_vec())))
        })
    }

    fn value(&self, key: Key) -> io::Result<Option<Vec<u8>>> {
        catch_panic(|| {
            let tx = self.db().begin_read().map_err(error)?;
            let values = tx.open_table(VALUES).map_err(error)?;
            let value = values.get(key.name()).map_err(error)?;
            Ok(value.map(|value| value.value().to_vec()))
        })
    }
}

fn apply(
    op: Op,
    log: &mut Table<'_, u64, &'static [u8]>,
    values: &mut Table<'_, &'static str, &'static [u8]>,
) -> Result<(), StorageError> {
    match op {
        Op::Put(index, record) => log.insert(index, record.as_slice()).map(drop),
        Op::TruncateFrom(index) => log.retain_in(index.., |_, _| false),
        Op::PurgeTo(index) => log.retain_in(..=index, |_, _| false),
        Op::Set(key, value) => values.insert(key.name(), value.as_slice()).map(drop),
    }
}

fn error(error: impl Into<redb::Error>) -> io::Error {
    let error = error.into();
    match error {
        redb::Error::Io(error) => error,
        redb::Error::Corrupted(what) => damaged(what),
        error => io::Error::other(error),
    }
}
