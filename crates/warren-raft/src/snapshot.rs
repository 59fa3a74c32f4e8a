//! Stores snapshots of the state. Each is a file with a checksum, written atomically.

#[cfg(any(test, feature = "testing"))]
use crate::db::memory::MemoryDisk;
use crate::dir::{io_fault, sync_dir, write_durably};
use crate::error::StorageFault;
use crate::record;
use crate::types::SnapshotMeta;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use warren_core::State;

/// The place of a snapshot, which is part of its checksum. A snapshot travels between nodes, so the
/// place cannot be a file name.
const SNAPSHOT_PLACE: u64 = 0;

/// Where snapshots are kept.
#[derive(Clone, Debug)]
pub(crate) enum SnapshotStore {
    /// As files `<index>.snapshot` in a directory.
    Dir(PathBuf),
    /// In memory.
    #[cfg(any(test, feature = "testing"))]
    Memory(MemoryDisk),
}

/// Encodes a snapshot, for the disk and for other nodes.
///
/// # Errors
/// The state cannot be encoded, which is a bug in Warren.
pub(crate) fn encode(meta: &SnapshotMeta, state: &State) -> io::Result<Vec<u8>> {
    record::seal(SNAPSHOT_PLACE, &(meta, state)).map_err(io::Error::other)
}

/// Decodes a snapshot. `path` is the file to name in errors.
///
/// # Errors
/// The bytes are damaged, or were written by a build that is too new or too old.
pub(crate) fn decode(path: &Path, bytes: &[u8]) -> Result<(SnapshotMeta, State), StorageFault> {
    record::open(SNAPSHOT_PLACE, bytes)
        .map_err(|flaw| StorageFault::from_record_error(path, "this snapshot", &flaw))
}

impl SnapshotStore {
    /// Durably saves the snapshot of the log up to `index`, and then deletes older ones.
    ///
    /// # Errors
    /// The snapshot cannot be written. The older one still exists.
    pub(crate) fn save(&self, index: u64, bytes: Vec<u8>) -> Result<(), StorageFault> {
        #[cfg(any(test, feature = "testing"))]
        if let Self::Memory(disk) = self {
            let saved = disk.save_snapshot(bytes);
            return saved.map_err(|error| io_fault("write to", Path::new("memory"), error));
        }

        let dir = self.path();
        let path = dir.join(file_name(index));
        write_durably(&path, &bytes).map_err(|error| io_fault("write", &path, error))?;

        let older = list(dir)?.into_iter().filter(|(other, _)| *other < index);
        for (_, path) in older {
            fs::remove_file(&path).map_err(|error| io_fault("remove", &path, error))?;
        }
        sync_dir(dir).map_err(|error| io_fault("write to", dir, error))
    }

    /// Reads the newest snapshot, and returns it with its path. It never returns an older one,
    /// since the log entries after that one may be deleted.
    ///
    /// # Errors
    /// The snapshot cannot be read.
    pub(crate) fn load(&self) -> Result<Option<(PathBuf, Vec<u8>)>, StorageFault> {
        #[cfg(any(test, feature = "testing"))]
        if let Self::Memory(disk) = self {
            return Ok(disk.snapshot().map(|bytes| (PathBuf::from("memory"), bytes)));
        }

        let dir = self.path();
        let Some((_, path)) = list(dir)?.into_iter().max() else { return Ok(None) };
        let bytes = fs::read(&path).map_err(|error| io_fault("read", &path, error))?;
        Ok(Some((path, bytes)))
    }

    /// Whether calls can block.
    pub(crate) fn blocks(&self) -> bool {
        matches!(self, Self::Dir(_))
    }

    /// The path to name in errors about a snapshot that is not a file yet.
    pub(crate) fn path(&self) -> &Path {
        match self {
            Self::Dir(dir) => dir,
            #[cfg(any(test, feature = "testing"))]
            Self::Memory(_) => Path::new("memory"),
        }
    }
}

fn file_name(index: u64) -> String {
    format!("{index}.snapshot")
}

/// Lists the snapshots. Other files stay as they are: incomplete snapshots will be overwritten, and
/// the rest does not belong to Warren.
fn list(dir: &Path) -> Result<Vec<(u64, PathBuf)>, StorageFault> {
    let unreadable = |error| io_fault("read", dir, error);
    let mut found = Vec::new();
    for item in fs::read_dir(dir).map_err(unreadable)? {
        let item = item.map_err(unreadable)?;
        let name = item.file_name();
        let index = name.to_str().and_then(|name| name.strip_suffix(".snapshot"));
        if let Some(index) = index.and_then(|index| index.parse().ok()) {
            found.push((index, item.path()));
        }
    }
    Ok(found)
}
