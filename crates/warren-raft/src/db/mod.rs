//! The storage engine interface: log records by index, plus a few named values. The trait is small
//! so that each engine fits in one file.

#[cfg(any(test, feature = "testing"))]
pub(crate) mod memory;
mod preallocation;
pub(crate) mod redb;
pub(crate) mod sled;

#[cfg(test)]
mod tests;

use std::io;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};

/// A single change. The changes in a commit become visible and durable atomically.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Op {
    /// Stores a record at an index. It replaces an existing one.
    Put(u64, Vec<u8>),
    /// Deletes every record from this index on.
    TruncateFrom(u64),
    /// Deletes every record up to and including this index.
    PurgeTo(u64),
    /// Sets a named value.
    Set(Key, Vec<u8>),
}

/// The named values stored alongside the log.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Key {
    /// The candidate that this node last voted for, and the term.
    Vote,
    /// The last log id that was purged.
    Purged,
}

impl Key {
    /// The name that the value is stored under. It is part of the disk format.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Vote => "vote",
            Self::Purged => "purged",
        }
    }
}

/// A durable, ordered store of log records. It sees only bytes and knows nothing about Raft.
///
/// All calls block. There is one commit at a time, and several threads may read during it.
///
/// # Errors
/// [`io::ErrorKind::StorageFull`] for a full disk, [`io::ErrorKind::InvalidData`] for a damaged
/// file, and otherwise the OS error. After a failed commit, the store must be reopened before it is
/// used.
pub trait LogDb: Send + Sync + 'static {
    /// Applies the changes in order. They are atomic, and durable when this function returns.
    ///
    /// # Errors
    /// See the trait. After an error, none of the changes takes effect.
    fn commit(&self, ops: Vec<Op>) -> io::Result<()>;

    /// The records in `range`, in order. It returns as many as fit in `bytes_max`, but at least one
    /// if there is one.
    ///
    /// # Errors
    /// See the trait.
    fn read(&self, range: Range<u64>, bytes_max: usize) -> io::Result<Vec<(u64, Vec<u8>)>>;

    /// The record with the highest index.
    ///
    /// # Errors
    /// See the trait.
    fn last(&self) -> io::Result<Option<(u64, Vec<u8>)>>;

    /// A named value.
    ///
    /// # Errors
    /// See the trait.
    fn value(&self, key: Key) -> io::Result<Option<Vec<u8>>>;

    /// Checks for corruption in the parts that reading all records and values doesn't touch. Called
    /// once at startup, after everything has been read.
    ///
    /// # Errors
    /// See the trait.
    fn verify(&self) -> io::Result<()> {
        Ok(())
    }

    /// Whether calls can block, so that they must not run on an async worker thread.
    fn blocks(&self) -> bool {
        true
    }
}

/// Runs engine code that may panic on an unexpected file. It converts a panic to the error for a
/// damaged file.
pub(crate) fn catch_panic<T>(work: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|panic| {
        let message = panic
            .downcast_ref::<String>()
            .map(String::as_str)
            .or_else(|| panic.downcast_ref::<&str>().copied())
            .unwrap_or("no message");
        Err(damaged(format!("the storage engine crashed on it: {message}")))
    })
}

pub(crate) fn damaged(what: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what.into())
}
