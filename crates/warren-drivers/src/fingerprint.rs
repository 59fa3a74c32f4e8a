//! Hashes the metadata of directory trees, to tell later whether anything in them has changed.
//!
//! Two things that entrypoints do at every start don't count: setting owners and modes to what they
//! already are, and creating a lock file that they delete again. So neither `ctime` nor the `mtime`
//! of directories is included.

use crate::disk_usage::Limits;
use crate::remove::open;
use rustix::fs::{AtFlags, CWD, Dir, FileType, Mode, OFlags, StatxFlags, openat, statx};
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

/// How the files of well-known databases and journals begin, in lowercase: PostgreSQL, MySQL,
/// MongoDB, LevelDB and RocksDB, and Lucene.
const DATABASE_PREFIXES: [&str; 5] =
    ["pg_version", "ibdata", "wiredtiger", "manifest-0", "segments_"];
/// How they end: SQLite, BoltDB, H2, LMDB, Redis, Badger, DuckDB and others.
const DATABASE_SUFFIXES: [&str; 17] = [
    ".db", ".db3", ".sqlite", ".sqlite3", "-wal", "-shm", "-journal", ".wal", ".journal", ".bolt",
    ".mdb", ".ldb", ".sst", ".rdb", ".aof", ".vlog", ".duckdb",
];

/// Fingerprints files and directories. Symlinks within them are never followed, since tasks control
/// those.
///
/// # Errors
/// A limit was reached, or something can't be read.
pub(crate) fn fingerprint(paths: &[PathBuf], limits: Limits) -> io::Result<Fingerprint> {
    let mut walk = Walk {
        deadline: Instant::now() + limits.time,
        entries_left: limits.entries,
        entries: Vec::new(),
        without_logs: 0,
        has_database: false,
    };
    for path in paths {
        walk.add_entry(
            Parent { fd: CWD, path_hash: 0, depth: 0 },
            path.canonicalize()?.as_os_str(),
        )?;
    }

    let Walk { mut entries, without_logs, has_database, .. } = walk;
    entries.sort_unstable();
    Ok(Fingerprint { entries: entries.into(), without_logs, has_database })
}

struct Walk {
    deadline: Instant,
    entries_left: u64,
    entries: Vec<u64>,
    without_logs: u64,
    has_database: bool,
}

/// The directory of an entry.
#[derive(Clone, Copy)]
struct Parent<'d> {
    fd: BorrowedFd<'d>,
    path_hash: u64,
    depth: usize,
}

impl Walk {
    fn add_entry(&mut self, parent: Parent<'_>, name: &OsStr) -> io::Result<()> {
        if self.entries_left == 0 || parent.depth > DEPTH_MAX || Instant::now() > self.deadline {
            return Err(io::Error::other("its mounts have too many files to scan"));
        }
        self.entries_left -= 1;

        let flags = AtFlags::SYMLINK_NOFOLLOW | AtFlags::NO_AUTOMOUNT;
        let stat = statx(parent.fd, name, flags, StatxFlags::BASIC_STATS)?;
        let mut hasher = DefaultHasher::new();
        (parent.path_hash, name).hash(&mut hasher);
        let path_hash = hasher.finish();
        (stat.stx_mode, stat.stx_uid, stat.stx_gid).hash(&mut hasher);

        let file_type = FileType::from_raw_mode(stat.stx_mode.into());
        match file_type {
            FileType::Directory => {
                let directory = open(parent.fd, name)?;
                let depth = parent.depth + 1;
                self.add_children(Parent { fd: directory.as_fd(), path_hash, depth })?;
            }
            FileType::RegularFile | FileType::Symlink => {
                let modified = stat.stx_mtime;
                (stat.stx_ino, stat.stx_size, modified.tv_sec, modified.tv_nsec).hash(&mut hasher);
            }
            FileType::BlockDevice => {
                return Err(io::Error::other("its mounts contain a block device"));
            }
            // Sockets, pipes and terminals hold no data.
            _ => return Ok(()),
        }

        if file_type == FileType::RegularFile && !self.has_database {
            self.has_database =
                has_database_name(name) || is_sqlite(parent.fd, name, stat.stx_size);
        }
        self.entries.push(hasher.finish());
        // LevelDB and RocksDB number their write-ahead logs, as in `000003.log`.
        let log_name = name.as_bytes().strip_suffix(b".log");
        if log_name.is_none_or(|stem| stem.iter().all(u8::is_ascii_digit)) {
            self.without_logs = self.without_logs.wrapping_add(hasher.finish());
        }
        Ok(())
    }

    fn add_children(&mut self, directory: Parent<'_>) -> io::Result<()> {
        for entry in Dir::read_from(directory.fd)? {
            let entry = entry?;
            let name = OsStr::from_bytes(entry.file_name().to_bytes());
            if name == "." || name == ".." {
                continue;
            }

            // Temporary files come and go. If one from an earlier scan is missing, that shows as a
            // change anyway.
            match self.add_entry(directory, name) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                Ok(()) | Err(_) => {}
            }
        }
        Ok(())
    }
}

fn has_database_name(name: &OsStr) -> bool {
    let name = name.as_bytes().to_ascii_lowercase();
    DATABASE_PREFIXES.iter().any(|prefix| name.starts_with(prefix.as_bytes()))
        || DATABASE_SUFFIXES.iter().any(|suffix| name.ends_with(suffix.as_bytes()))
}

/// SQLite's files may have any name, but they consist of whole pages and begin with a magic string.
fn is_sqlite(parent: BorrowedFd<'_>, name: &OsStr, size: u64) -> bool {
    if size == 0 || !size.is_multiple_of(512) {
        return false;
    }

    // The task may have replaced the file with a symlink or a pipe by now.
    let flags =
        OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
    let Ok(file) = openat(parent, name, flags, Mode::empty()) else { return false };
    let mut header = [0; 16];
    rustix::io::pread(&file, &mut header, 0).is_ok() && header == *b"SQLite format 3\0"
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
    fn databases_are_recognised_by_name_or_content() {
        let mut sqlite = b"SQLite format 3\0".to_vec();
        sqlite.resize(4096, 0);
        for (name, content, is_database) in [
            ("photo.jpg", vec![1; 4096], false),
            ("notes", sqlite, true),
            ("notes-wal", Vec::new(), true),
            ("PG_VERSION", b"17".to_vec(), true),
        ] {
            let root = tempfile::tempdir().unwrap();
            std::fs::write(root.path().join(name), content).unwrap();
            let found = fingerprint(&[root.path().to_owned()], LIMITS).unwrap();
            assert_eq!(found.has_database, is_database, "{name}");
        }
    }

    #[test]
    fn partial_scan_is_an_error() {
        assert!(changes("cd data; touch $(seq 10)").is_err());
    }
}
