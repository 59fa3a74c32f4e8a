//! The directory with a node's durable state: its lock, its format, and free-space checks.

use crate::error::{StartError, StorageFault};
use crate::options::StoreKind;
use crate::record;
use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, Read, Seek, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use warren_core::id::NodeId;

/// The free space that new writes require. It leaves room for what Raft itself writes: votes, the
/// entries in flight (at most a few MiB), a snapshot, and one growth step of the engine.
pub(crate) const RESERVE_BYTES: u64 = 32 << 20;

/// The free space that is required to open a log. Engines also write when they open. If the disk
/// fills up during that, sled leaves files behind that it cannot open again.
const OPEN_BYTES: u64 = 8 << 20;

/// A locked directory, which only this process uses.
#[derive(Debug)]
pub(crate) struct StoreDir {
    root: PathBuf,
    _lock: File,
}

impl StoreDir {
    /// Locks the directory `raft` in `data_dir`, and creates it if it does not exist.
    ///
    /// # Errors
    /// The directory is in use or not writable, has a newer format, or was created for another node
    /// or engine.
    pub(crate) fn claim(
        data_dir: &Path,
        node: NodeId,
        kind: &StoreKind,
    ) -> Result<Self, StartError> {
        let root = data_dir.join("raft");
        fs::create_dir_all(root.join("snapshots"))
            .map_err(|source| not_writable(root.clone(), source))?;
        let lock = lock(&root)?;

        let format = root.join("FORMAT");
        match fs::read_to_string(&format) {
            Ok(text) => check_format(&root, &format, &text, node, kind)?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                let text = format_text(node, kind);
                write_durably(&format, text.as_bytes())
                    .map_err(|source| not_writable(format, source))?;
            }
            Err(source) => return Err(not_writable(format, source)),
        }
        Ok(Self { root, _lock: lock })
    }

    /// The path of the log.
    pub(crate) fn log(&self, kind: &StoreKind) -> PathBuf {
        match kind {
            StoreKind::Redb => self.root.join("log.redb"),
            StoreKind::Sled => self.root.join("log.sled"),
            #[cfg(any(test, feature = "testing"))]
            StoreKind::Memory(_) => PathBuf::from("memory"),
        }
    }

    /// Creates an empty log with `make` and then renames it, so that it appears atomically. The
    /// remains of an interrupted first start are deleted: nothing was acknowledged from them.
    ///
    /// # Errors
    /// The OS or engine error.
    pub(crate) fn make_log(
        &self,
        kind: &StoreKind,
        make: impl FnOnce(&Path) -> io::Result<()>,
    ) -> io::Result<()> {
        let new = self.root.join("log.new");
        if new.is_dir() {
            fs::remove_dir_all(&new)?;
        } else if new.exists() {
            fs::remove_file(&new)?;
        }

        make(&new)?;
        fs::rename(&new, self.log(kind))?;
        sync_dir(&self.root)
    }

    /// The path of the watermark file. It's outside the directory, so that restoring an older copy
    /// of the directory doesn't roll it back too.
    pub(crate) fn watermark(&self) -> PathBuf {
        self.root.with_extension("mark")
    }

    /// The directory of the snapshots.
    pub(crate) fn snapshots(&self) -> PathBuf {
        self.root.join("snapshots")
    }
}

/// Replaces a file atomically and durably. After a crash, it has the old or the new content. After
/// this function returns, it always has the new one.
///
/// # Errors
/// The OS error.
pub(crate) fn write_durably(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let temporary = path.with_extension("tmp");
    let mut file = File::create(&temporary)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    fs::rename(&temporary, path)?;
    sync_dir(path.parent().unwrap_or_else(|| Path::new(".")))
}

/// Fsyncs a directory, which makes its entries durable.
///
/// # Errors
/// The OS error.
pub(crate) fn sync_dir(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

/// The bytes that an unprivileged process can still write on the disk of `path`.
pub(crate) fn free_bytes(path: &Path) -> Option<u64> {
    let existing = path.ancestors().find(|path| path.exists())?;
    let stat = nix::sys::statvfs::statvfs(existing).ok()?;
    Some(stat.blocks_available() * stat.fragment_size())
}

/// Fails if the disk is so full that a new write might not fit.
pub(crate) fn check_space(path: &Path) -> Result<(), StorageFault> {
    check_free(path, RESERVE_BYTES)
}

/// Fails if the disk is so full that opening a log might damage it.
pub(crate) fn check_space_to_open(path: &Path) -> Result<(), StorageFault> {
    check_free(path, OPEN_BYTES)
}

fn check_free(path: &Path, need: u64) -> Result<(), StorageFault> {
    match free_bytes(path) {
        Some(free) if free < need => Err(disk_full(path, free, need)),
        Some(_) | None => Ok(()),
    }
}

/// Converts an error during `doing` to a fault of the store in `path`. If the disk is full, the
/// fault says how much space is free.
pub(crate) fn io_fault(doing: &'static str, path: &Path, error: io::Error) -> StorageFault {
    match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
            disk_full(path, free_bytes(path).unwrap_or(0), RESERVE_BYTES)
        }
        io::ErrorKind::InvalidData => StorageFault::damaged(path, error.to_string()),
        _ => StorageFault::Io { doing, path: path.to_owned(), source: Arc::new(error) },
    }
}

fn disk_full(path: &Path, free: u64, need: u64) -> StorageFault {
    StorageFault::DiskFull { path: path.to_owned(), free_mib: free >> 20, need_mib: need >> 20 }
}

fn lock(root: &Path) -> Result<File, StartError> {
    let path = root.join("LOCK");
    let opened = OpenOptions::new().read(true).write(true).create(true).truncate(false).open(&path);
    let mut file = opened.map_err(|source| not_writable(path.clone(), source))?;

    match file.try_lock() {
        Ok(()) => {}
        Err(TryLockError::WouldBlock) => {
            let mut text = String::new();
            let holder = file.read_to_string(&mut text).ok().and_then(|_| text.trim().parse().ok());
            return Err(StartError::Locked { path: root.to_owned(), holder });
        }
        Err(TryLockError::Error(source)) => return Err(not_writable(path, source)),
    }

    // The process ID is only informational. The lock works without it, so a full disk does not
    // matter here.
    let written = file
        .set_len(0)
        .and_then(|()| file.rewind())
        .and_then(|()| file.write_all(format!("{}\n", std::process::id()).as_bytes()));
    if let Err(error) = written {
        tracing::warn!(error = %error, path = %path.display(), "lock file not written");
    }
    Ok(file)
}

fn not_writable(path: PathBuf, source: io::Error) -> StartError {
    if source.kind() == io::ErrorKind::StorageFull {
        return io_fault("write", &path, source).into();
    }
    StartError::NotWritable { path, source }
}

fn format_text(node: NodeId, kind: &StoreKind) -> String {
    format!("format {}\nstore {}\nnode {}\n", record::VERSION, kind.name(), node)
}

fn check_format(
    root: &Path,
    path: &Path,
    text: &str,
    node: NodeId,
    kind: &StoreKind,
) -> Result<(), StartError> {
    let field = |name: &str| {
        let line = text.lines().find_map(|line| line.strip_prefix(name));
        let missing = || StorageFault::damaged(path, format!("the line {name:?} is missing"));
        line.map(str::trim).ok_or_else(missing)
    };
    let unreadable = |what: &str| StorageFault::damaged(path, format!("{what} is not readable"));

    let found: u8 = field("format ")?.parse().map_err(|_| unreadable("its format number"))?;
    if found > record::VERSION {
        let supported = record::VERSION;
        return Err(StorageFault::TooNew { path: root.to_owned(), found, supported }.into());
    }

    let store = field("store ")?;
    if store != kind.name() {
        let found = store.to_owned();
        return Err(StartError::OtherStore { path: root.to_owned(), found, asked: kind.name() });
    }

    let found: NodeId = field("node ")?.parse().map_err(|_| unreadable("its node id"))?;
    if found != node {
        return Err(StartError::OtherNode { path: root.to_owned(), found, asked: node });
    }
    Ok(())
}
