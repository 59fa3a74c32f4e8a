//! Measures a directory's disk usage.

use crate::remove::open;
use rustix::fs::{AtFlags, CWD, Dir, FileType, Statx, StatxFlags, statx};
use rustix::io::Errno;
use std::collections::BTreeSet;
use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::time::{Duration, Instant};
use warren_core::objects::volume::VolumeSize;
use warren_core::units::Bytes;

/// The unit of `stx_blocks`.
const BLOCK_BYTES: u64 = 512;
/// Maximum directory depth. Each level holds two open files.
const DEPTH_MAX: usize = 64;
/// Maximum number of hard-linked inodes remembered so that each counts once. They take a few
/// megabytes.
const LINKS_MAX: usize = 100_000;

/// When to stop counting.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    /// The time limit, since the scan keeps the disk busy.
    pub(crate) time: Duration,
    /// Maximum number of files and directories.
    pub(crate) entries: u64,
}

/// Measures the directory at `path`, without following symlinks or crossing into other file
/// systems.
///
/// # Errors
/// Something in the directory can't be read.
pub(crate) fn disk_usage(path: &Path, limits: Limits) -> io::Result<VolumeSize> {
    let dir = open(CWD, path)?;
    let stat = statx(&dir, c"", AtFlags::EMPTY_PATH, StatxFlags::BASIC_STATS)?;
    let mut count = Count {
        started_at: Instant::now(),
        limits,
        device: device(&stat),
        entries: 0,
        blocks: stat.stx_blocks,
        links: BTreeSet::new(),
        is_partial: false,
    };
    count.add_dir(&dir, 0)?;
    let bytes = Bytes(count.blocks.saturating_mul(BLOCK_BYTES));
    Ok(VolumeSize { bytes, is_partial: count.is_partial })
}

/// What has been counted so far.
struct Count {
    started_at: Instant,
    limits: Limits,
    device: (u32, u32),
    entries: u64,
    blocks: u64,
    /// The hard-linked inodes that have already been counted.
    links: BTreeSet<u64>,
    /// Whether something was left out because of a limit.
    is_partial: bool,
}

impl Count {
    /// Counts a directory's contents, which tasks may be modifying concurrently.
    fn add_dir(&mut self, dir: &OwnedFd, depth: usize) -> io::Result<()> {
        for entry in Dir::read_from(dir)? {
            if self.entries >= self.limits.entries || self.started_at.elapsed() >= self.limits.time
            {
                self.is_partial = true;
                return Ok(());
            }

            let entry = entry?;
            let name = entry.file_name();
            if matches!(name.to_bytes(), b"." | b"..") {
                continue;
            }

            let flags = AtFlags::SYMLINK_NOFOLLOW | AtFlags::NO_AUTOMOUNT;
            let stat = match statx(dir, name, flags, StatxFlags::BASIC_STATS) {
                Err(Errno::NOENT) => continue,
                stat => stat?,
            };
            self.entries += 1;

            if FileType::from_raw_mode(stat.stx_mode.into()) != FileType::Directory {
                self.add_file(&stat);
                continue;
            }

            // Skip mount points. Only directories are checked, because files on an overlay can
            // report a different device than their directory.
            if device(&stat) != self.device {
                continue;
            }
            self.blocks = self.blocks.saturating_add(stat.stx_blocks);

            if depth == DEPTH_MAX {
                self.is_partial = true;
                continue;
            }
            match open(dir, name) {
                Ok(inner) => self.add_dir(&inner, depth + 1)?,
                // A task has removed or replaced it.
                Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    fn add_file(&mut self, stat: &Statx) {
        if stat.stx_nlink > 1 {
            if self.links.contains(&stat.stx_ino) {
                return;
            }
            if self.links.len() >= LINKS_MAX {
                self.is_partial = true;
                return;
            }
            self.links.insert(stat.stx_ino);
        }
        self.blocks = self.blocks.saturating_add(stat.stx_blocks);
    }
}

fn device(stat: &Statx) -> (u32, u32) {
    (stat.stx_dev_major, stat.stx_dev_minor)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    const LIMITS: Limits = Limits { time: Duration::from_secs(60), entries: 1_000 };

    fn is_partial(path: &Path, limits: Limits) -> bool {
        disk_usage(path, limits).unwrap().is_partial
    }

    #[test]
    fn hard_links_count_once_and_symlinks_are_not_followed() {
        let base = tempfile::tempdir().unwrap();
        let (dir, other) = (base.path().join("volume"), base.path().join("other"));
        fs::create_dir_all(dir.join("a/b")).unwrap();
        let content = vec![7; 3 << 20];
        fs::write(&other, &content).unwrap();
        fs::write(dir.join("a/b/file"), &content).unwrap();
        fs::hard_link(dir.join("a/b/file"), dir.join("again")).unwrap();
        std::os::unix::fs::symlink(&other, dir.join("link")).unwrap();
        std::os::unix::fs::symlink(base.path(), dir.join("a/up")).unwrap();
        let size = disk_usage(&dir, LIMITS).unwrap();
        assert_eq!((size.bytes.whole_mib(), size.is_partial), (Bytes::from_mib(3), false));
        assert!(disk_usage(&base.path().join("missing"), LIMITS).is_err());
    }

    #[test]
    fn hitting_a_limit_gives_a_partial_result() {
        let base = tempfile::tempdir().unwrap();
        for number in 0..20 {
            fs::write(base.path().join(number.to_string()), "x").unwrap();
        }
        assert!(!is_partial(base.path(), LIMITS));
        assert!(is_partial(base.path(), Limits { entries: 10, ..LIMITS }));
        assert!(is_partial(base.path(), Limits { time: Duration::ZERO, ..LIMITS }));
        fs::create_dir_all(base.path().join("d/".repeat(DEPTH_MAX + 2))).unwrap();
        assert!(is_partial(base.path(), LIMITS));
    }
}
