//! The watermark: a small file with the last durable log entry, vote and commit. It shows whether a
//! log has lost data.
//!
//! After damage, a storage engine may silently fall back to an older state of its file. Somebody
//! may also replace the directory with an older copy. That's why the watermark file is outside the
//! directory. It is written after each durable commit, without an fsync of its own, so it is never
//! ahead of the log. A log that ends before its watermark has lost acknowledged entries. The
//! watermark also lets a restarted node show its state before there is a leader.

use crate::record;
use crate::types::{LogId, Vote};
use serde::{Deserialize, Serialize};
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

/// The size of the file. It is fixed, so that the file never grows and fits in one sector.
const FILE_BYTES: usize = 256;

/// The last entry, commit and vote of this node.
#[derive(Clone, Copy, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Watermark {
    /// The last entry that is durable, or was purged.
    pub(crate) last: Option<u64>,
    /// The last entry known to be committed.
    pub(crate) committed: Option<LogId>,
    /// The last vote.
    pub(crate) vote: Option<Vote>,
}

/// Whether a write of the watermark waits for the disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Durability {
    /// The write may stay in the page cache.
    Buffered,
    /// The write is followed by an fdatasync.
    Synced,
}

/// The file of a [`Watermark`].
#[derive(Debug)]
pub(crate) struct WatermarkFile {
    file: File,
}

impl WatermarkFile {
    /// Opens or creates the file. A short or damaged file counts as empty, since it is only a check
    /// and not the state itself.
    ///
    /// # Errors
    /// The file cannot be created or read.
    pub(crate) fn open(path: &Path) -> io::Result<(Self, Watermark)> {
        let file =
            OpenOptions::new().read(true).write(true).create(true).truncate(false).open(path)?;
        let mut bytes = [0; FILE_BYTES];
        let mark = match file.read_exact_at(&mut bytes, 0) {
            Ok(()) => decode(&bytes).unwrap_or_default(),
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Watermark::default(),
            Err(error) => return Err(error),
        };
        Ok((Self { file }, mark))
    }

    /// Replaces the watermark.
    ///
    /// # Errors
    /// The file cannot be written.
    pub(crate) fn write(&self, mark: &Watermark, durability: Durability) -> io::Result<()> {
        let record = record::seal(0, mark).map_err(io::Error::other)?;
        let mut bytes = [0; FILE_BYTES];
        let length = u8::try_from(record.len()).map_err(io::Error::other)?;
        bytes[0] = length;
        bytes[1..=record.len()].copy_from_slice(&record);

        self.file.write_all_at(&bytes, 0)?;
        match durability {
            Durability::Buffered => Ok(()),
            Durability::Synced => self.file.sync_data(),
        }
    }
}

fn decode(bytes: &[u8; FILE_BYTES]) -> Option<Watermark> {
    let length = usize::from(bytes[0]);
    record::open(0, bytes.get(1..=length)?).ok()
}
