//! Hashes the metadata of directory trees, to tell later whether anything in them has changed.
//!
//! Two things that entrypoints do at every start don't count: setting owners and modes to what they already are, and
//! creating a lock file that they delete again. So neither `ctime` nor the `mtime` of directories is included.

use crate::disk_usage::Limits;
use crate::remove::open;
use rustix::fs::{AtFlags, CWD, Dir, FileType, StatxFlags, statx};
use std::ffi::OsStr;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::io;
use std::os::fd::{AsFd as _, BorrowedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::path::PathBuf;
use std::time::Instant;
use warren_core::converge::Fingerprint;

/// Maximum directory depth. Each level holds two open files.
const DEPTH_MAX: usize = 64;

/// Fingerprints files and directories. Symlinks within them are never followed, since tasks control those.
///
/// # Errors
/// A limit was reached, or something can't be read or has just disappeared.
pub(crate) fn fingerprint(paths: &[PathBuf], limits: Limits) -> io::Result<Fingerprint> {
    let mut scan = Scan { deadline: Instant::now() + limits.time, entries_left: limits.entries };
    let mut sum = 0_u64;
    for path in paths {
        sum = sum.wrapping_add(scan.hash_entry(CWD, path.canonicalize()?.as_os_str(), 0)?);
    }
    Ok(Fingerprint(sum))
}

struct Scan {
    deadline: Instant,
    entries_left: u64,
}

impl Scan {
    fn hash_entry(
        &mut self,
        parent: BorrowedFd<'_>,
        name: &OsStr,
        depth: usize,
    ) -> io::Result<u64> {
        if self.entries_left == 0 || depth > DEPTH_MAX || Instant::now() > self.deadline {
            return Err(io::Error::other("its mounts have too many files to scan"));
        }
        self.entries_left -= 1;

        let flags = AtFlags::SYMLINK_NOFOLLOW | AtFlags::NO_AUTOMOUNT;
        let stat = statx(parent, name, flags, StatxFlags::BASIC_STATS)?;
        let mut hasher = DefaultHasher::new();
        (name, stat.stx_mode, stat.stx_uid, stat.stx_gid).hash(&mut hasher);

        match FileType::from_raw_mode(stat.stx_mode.into()) {
            FileType::Directory => {
                self.hash_directory(open(parent, name)?.as_fd(), depth)?.hash(&mut hasher)
            }
            FileType::RegularFile | FileType::Symlink => {
                let modified = stat.stx_mtime;
                (stat.stx_ino, stat.stx_size, modified.tv_sec, modified.tv_nsec).hash(&mut hasher);
            }
            FileType::BlockDevice => {
                return Err(io::Error::other("its mounts contain a block device"));
            }
            // Sockets, pipes and terminals hold no data.
            _ => return Ok(0),
        }
        Ok(hasher.finish())
    }

    /// Adds up the hashes of the entries, so that their order doesn't matter.
    fn hash_directory(&mut self, directory: BorrowedFd<'_>, depth: usize) -> io::Result<u64> {
        let mut sum = 0_u64;
        for entry in Dir::read_from(directory)? {
            let entry = entry?;
            let name = OsStr::from_bytes(entry.file_name().to_bytes());
            if name != "." && name != ".." {
                sum = sum.wrapping_add(self.hash_entry(directory, name, depth + 1)?);
            }
        }
        Ok(sum)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Command;
    use std::time::Duration;

    const LIMITS: Limits = Limits { time: Duration::from_secs(3600), entries: 10 };

    /// Whether a shell script changes the fingerprint of a small tree.
    fn changes(script: &str) -> io::Result<bool> {
        let root = tempfile::tempdir()?;
        let run = |script: &str| {
            let status = Command::new("sh").args(["-ec", script]).current_dir(&root).status();
            assert!(status.unwrap().success(), "{script}");
            fingerprint(&[root.path().join("data")], LIMITS)
        };

        let before = run(
            "mkdir -p data/a outside; ln -s ../outside data/link; echo 1 >data/a/db; touch -d @0 data/a/db",
        )?;
        Ok(run(script)? != before)
    }

    #[test]
    fn only_changes_to_the_data_count() {
        for script in [
            "echo 2 >data/a/db",
            "mv data/a/db data",
            "rm data/a/db",
            "mkdir data/b",
            "chmod +x data/a/db",
        ] {
            assert!(changes(script).unwrap(), "{script}");
        }
        for script in [
            "cat data/a/db",
            "touch data/lock; rm data/lock",
            "chown -R $(id -u) data",
            "touch outside/new",
        ] {
            assert!(!changes(script).unwrap(), "{script}");
        }
    }

    #[test]
    fn partial_scan_is_an_error() {
        assert!(changes("cd data; touch $(seq 10)").is_err());
    }
}
