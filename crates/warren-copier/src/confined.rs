//! Opens files without leaving their tree.

use rustix::fs::{Mode, OFlags, ResolveFlags, openat2};
use rustix::io::Result;
use std::os::fd::{AsFd, AsRawFd as _, OwnedFd};
use std::path::{Path, PathBuf};

/// Opens the root of a tree, whose own path is trusted.
pub(crate) fn open_root(path: &Path) -> Result<OwnedFd> {
    rustix::fs::open(path, OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())
}

/// Opens a directory whose path has been resolved. A symlink in it has been swapped in since
/// (TOCTOU).
pub(crate) fn open_resolved(path: &Path) -> Result<OwnedFd> {
    let flags = OFlags::DIRECTORY | OFlags::CLOEXEC;
    openat2(rustix::fs::CWD, path, flags, Mode::empty(), ResolveFlags::NO_SYMLINKS)
}

/// Opens `path` below `directory`. The kernel refuses every symlink, mount point and `..` that
/// would leave it, except that `O_PATH` opens a symlink itself.
pub(crate) fn open(directory: impl AsFd, path: &[u8], flags: OFlags) -> Result<OwnedFd> {
    let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS | ResolveFlags::NO_XDEV;
    let mode = if flags.contains(OFlags::CREATE) { Mode::RUSR | Mode::WUSR } else { Mode::empty() };
    openat2(directory, path, flags | OFlags::NOFOLLOW | OFlags::CLOEXEC, mode, resolve)
}

/// Opens an `O_PATH` descriptor for reading, once its type is known. Opening the name again would
/// be a TOCTOU race: a container may create device nodes, and merely opening a watchdog can reboot
/// the machine.
pub(crate) fn reopen(handle: impl AsFd) -> Result<OwnedFd> {
    rustix::fs::open(proc_path(handle), OFlags::NOATIME | OFlags::CLOEXEC, Mode::empty())
}

/// A path for the calls that refuse `O_PATH` descriptors. It resolves to exactly the open inode,
/// even to a symlink.
pub(crate) fn proc_path(handle: impl AsFd) -> PathBuf {
    format!("/proc/self/fd/{}", handle.as_fd().as_raw_fd()).into()
}
