//! Why a copy has failed.

use std::io;
use std::path::PathBuf;

/// Why a copy has failed. What was received so far is worthless.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A system call has failed.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// A file of the source can't be read.
    #[error("can't read {path:?}: {cause}")]
    Unreadable {
        /// Its path within the tree.
        path: PathBuf,
        /// The OS error.
        cause: io::Error,
    },
    /// The copy can't be written.
    #[error("can't write the copy: {0}")]
    Unwritable(io::Error),
    /// The copy would leave too little space for everything else on its disk.
    #[error(
        "the disk is too full: a copy needs the volume's size, and leaves {reserve_mib} MiB free"
    )]
    DiskFull {
        /// The space that must stay free.
        reserve_mib: u64,
    },
    /// The tree exceeds a limit.
    #[error("the data has {0}")]
    TooLarge(&'static str),
    /// The sender has broken the protocol.
    #[error("the sending node sent {0}")]
    Protocol(&'static str),
    /// The [`Sink`](crate::Sink) wants no more batches.
    #[error("the copy was interrupted")]
    Interrupted,
}

impl From<rustix::io::Errno> for Error {
    fn from(errno: rustix::io::Errno) -> Self {
        Self::Io(errno.into())
    }
}
