//! Reads the blocks of a sparse file that may be changing.

use crate::protocol::BLOCK_BYTES;
use rustix::fs::{SeekFrom, seek};
use rustix::io::Errno;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;

/// A block with data. Only a file's last one is shorter than [`BLOCK_BYTES`].
pub(crate) struct Block {
    pub(crate) offset: u64,
    pub(crate) data: Vec<u8>,
}

/// What the sender remembers of a block.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct BlockHash {
    pub(crate) offset: u64,
    sha256: [u8; 32],
}

impl Block {
    pub(crate) fn hash(&self) -> BlockHash {
        let mut sha256 = [0; 32];
        sha256.copy_from_slice(ring::digest::digest(&ring::digest::SHA256, &self.data).as_ref());
        BlockHash { offset: self.offset, sha256 }
    }
}

/// Reads a file up to the size that it had at first, so that a growing one can't keep a pass from
/// ending.
pub(crate) struct BlockReader {
    file: File,
    size: u64,
    offset: u64,
    /// Where the next hole begins.
    extent_end: u64,
}

impl BlockReader {
    pub(crate) const fn new(file: File, size: u64) -> Self {
        Self { file, size, offset: 0, extent_end: 0 }
    }

    /// The next block that isn't entirely a hole.
    pub(crate) fn read(&mut self) -> io::Result<Option<Block>> {
        if self.offset >= self.extent_end && self.offset < self.size {
            match self.skip_hole() {
                // There's no more data.
                Err(Errno::NXIO) => return Ok(None),
                skipped => skipped?,
            }
        }
        if self.offset >= self.size {
            return Ok(None);
        }

        // If the file has shrunk, the rest stays zero, and the next pass corrects that.
        let length = BLOCK_BYTES.min(self.size - self.offset);
        let mut data = vec![0; usize::try_from(length).map_err(io::Error::other)?];
        if let Err(error) = self.file.read_exact_at(&mut data, self.offset)
            && error.kind() != io::ErrorKind::UnexpectedEof
        {
            return Err(error);
        }

        let block = Block { offset: self.offset, data };
        self.offset += BLOCK_BYTES;
        Ok(Some(block))
    }

    fn skip_hole(&mut self) -> Result<(), Errno> {
        let start = seek(&self.file, SeekFrom::Data(self.offset))?;
        self.extent_end = seek(&self.file, SeekFrom::Hole(start))?;
        self.offset = start - start % BLOCK_BYTES;
        Ok(())
    }
}
