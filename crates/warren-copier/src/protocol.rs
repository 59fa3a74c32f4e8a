//! The operations that a sender sends, in batches of concatenated MessagePack values.

use crate::attributes::Attributes;
use crate::error::Error;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use std::io;

/// The unit in which files are compared: a page of InnoDB, or two of PostgreSQL.
pub(crate) const BLOCK_BYTES: u64 = 16 * 1024;
/// How deeply directories may be nested. Each level takes file descriptors and stack frames.
pub(crate) const DEPTH_MAX: usize = 128;
/// A batch is sent once it has this size.
const BATCH_BYTES: usize = 256 * 1024;

/// One step of a depth-first walk. A `name` is an entry of the current directory.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) enum Op {
    /// Makes the root of a tree the current directory.
    EnterTree {
        index: usize,
    },
    /// Enters a directory, and creates it if it's missing.
    Enter {
        name: ByteBuf,
    },
    /// Returns to the parent. The attributes come last, because changing entries updates a
    /// directory's mtime.
    Leave(Attributes),
    /// Opens or creates a regular file, and sets its size.
    Open {
        name: ByteBuf,
        size: u64,
    },
    Write {
        offset: u64,
        data: ByteBuf,
    },
    /// Turns one block of the open file into a hole.
    PunchHole {
        offset: u64,
    },
    Close(Attributes),
    Symlink {
        name: ByteBuf,
        target: ByteBuf,
        attributes: Attributes,
    },
    Fifo {
        name: ByteBuf,
        attributes: Attributes,
    },
    /// `original` is a path from the root of the tree.
    HardLink {
        name: ByteBuf,
        original: ByteBuf,
    },
    /// Removes an entry, with everything in it.
    Remove {
        name: ByteBuf,
    },
    /// Ends a live pass, and its batch.
    EndPass,
    /// Declares the copy complete and consistent.
    Commit,
}

/// Takes the batches of a [`Sender`](crate::Sender).
pub trait Sink {
    /// Passes on a batch, which is smaller than 768 KiB. This may block.
    ///
    /// # Errors
    /// Any error ends the copy.
    fn send(&mut self, batch: Vec<u8>) -> Result<(), Error>;

    /// Reports that the sender has read `bytes` more. It's called for every file and block, even
    /// unchanged ones.
    ///
    /// # Errors
    /// [`Error::Interrupted`] to cancel the copy.
    fn progress(&mut self, bytes: u64) -> Result<(), Error>;
}

/// Collects operations into batches.
pub(crate) struct Batcher<'s> {
    pub(crate) sink: &'s mut dyn Sink,
    batch: Vec<u8>,
}

impl<'s> Batcher<'s> {
    pub(crate) fn new(sink: &'s mut dyn Sink) -> Self {
        Self { sink, batch: Vec::new() }
    }

    pub(crate) fn push(&mut self, op: &Op) -> Result<(), Error> {
        rmp_serde::encode::write(&mut self.batch, op).map_err(io::Error::other)?;
        if self.batch.len() >= BATCH_BYTES {
            self.flush()?;
        }
        Ok(())
    }

    pub(crate) fn flush(&mut self) -> Result<(), Error> {
        if self.batch.is_empty() {
            return Ok(());
        }
        self.sink.send(std::mem::take(&mut self.batch))
    }
}

/// Takes the first operation off a batch.
pub(crate) fn next_op(batch: &mut &[u8]) -> Result<Op, Error> {
    rmp_serde::from_read(batch).map_err(|_| Error::Protocol("an unknown operation"))
}
