//! Keeps a copy from filling its disk, whichever program writes it.

use crate::confined;
use crate::error::Error;
use rustix::fs;
use std::os::fd::OwnedFd;
use std::path::Path;

/// The space that a copy leaves for databases and the Raft log, or a tenth of a smaller disk.
const RESERVE_BYTES: u64 = 2 << 30;

/// Checks that a directory's disk can take `bytes` more, and still keep its reserve.
///
/// # Errors
/// It can't, or the directory is missing.
pub fn check_room(directory: &Path, bytes: u64) -> Result<(), Error> {
    check_room_at(&confined::open_root(directory)?, bytes)
}

/// How many more bytes a directory's disk can take, and still keep its reserve.
///
/// # Errors
/// The directory is missing.
pub fn room(directory: &Path) -> Result<u64, Error> {
    let disk = fs::fstatvfs(confined::open_root(directory)?)?;
    Ok(disk.f_bavail.saturating_mul(disk.f_frsize).saturating_sub(reserve(&disk)))
}

/// Flushes the filesystem of a directory to its disk.
///
/// # Errors
/// The disk fails, or the directory is missing.
pub fn sync(directory: &Path) -> Result<(), Error> {
    fs::syncfs(confined::open_root(directory)?).map_err(|errno| Error::Unwritable(errno.into()))
}

pub(crate) fn check_room_at(directory: &OwnedFd, bytes: u64) -> Result<(), Error> {
    let disk = fs::fstatvfs(directory)?;
    let reserve = reserve(&disk);
    if disk.f_bavail.saturating_mul(disk.f_frsize) < reserve.saturating_add(bytes) {
        return Err(Error::DiskFull { reserve_mib: reserve >> 20 });
    }
    if disk.f_favail < disk.f_files / 50 {
        return Err(Error::TooLarge("more files than the disk has inodes for"));
    }
    Ok(())
}

fn reserve(disk: &fs::StatVfs) -> u64 {
    RESERVE_BYTES.min(disk.f_blocks.saturating_mul(disk.f_frsize) / 10)
}
