//! Allocates disk blocks ahead of a file's growth, so that it can still grow after other programs
//! have filled the disk.
//!
//! A follower can't refuse entries, and Raft stops if it can't write one. That would take the whole
//! node down just when it has to report its full disk. Space that's merely free doesn't help,
//! because whatever fills the disk takes it.

use crate::dir::RESERVE_BYTES;
use nix::fcntl::{FallocateFlags, fallocate};
use nix::sys::statvfs::fstatvfs;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// How much is allocated beyond the end of the file. That's room for thousands of typical entries.
const AHEAD_BYTES: u64 = 8 << 20;

/// The unit of `st_blocks` in stat(2), whatever the filesystem's block size.
const STAT_BLOCK_BYTES: u64 = 512;

/// The blocks of a file that somebody else writes and resizes.
pub(super) struct Preallocation {
    file: File,
}

impl Preallocation {
    /// Allocates blocks for an existing file.
    ///
    /// # Errors
    /// The file can't be opened for writing.
    pub(super) fn new(path: &Path) -> io::Result<Self> {
        let preallocation = Self { file: OpenOptions::new().write(true).open(path)? };
        preallocation.renew();
        Ok(preallocation)
    }

    /// Allocates what's missing after the file has grown or shrunk. Its length and content stay as
    /// they are.
    ///
    /// This is only a precaution, so it's no error if the disk is full already, or if the
    /// filesystem can't do it.
    pub(super) fn renew(&self) {
        if let Err(error) = self.allocate() {
            tracing::trace!(%error, "no space allocated ahead of the log");
        }
    }

    fn allocate(&self) -> io::Result<()> {
        let metadata = self.file.metadata()?;
        let wanted_bytes = metadata.len() + AHEAD_BYTES;
        let missing_bytes = wanted_bytes.saturating_sub(metadata.blocks() * STAT_BLOCK_BYTES);
        if missing_bytes == 0 {
            return Ok(());
        }

        // Below the reserve, the leader refuses writes and snapshots. A precaution mustn't be what
        // causes that.
        let disk = fstatvfs(&self.file)?;
        if disk.blocks_available() * disk.fragment_size() < missing_bytes + RESERVE_BYTES {
            return Ok(());
        }

        // Start at 0, because the file may have holes.
        let length = wanted_bytes.try_into().map_err(io::Error::other)?;
        Ok(fallocate(&self.file, FallocateFlags::FALLOC_FL_KEEP_SIZE, 0, length)?)
    }
}
