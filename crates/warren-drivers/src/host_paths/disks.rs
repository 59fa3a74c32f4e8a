//! Notices a path whose disk isn't mounted. Its mount point is still there, and looks like data
//! that's empty.
//!
//! Being empty isn't enough, since spools and caches often are. So the node remembers each path's
//! mount point.

use super::mount_table::MountTable;
use std::ffi::OsString;
use std::io::{self, Write as _};
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::path::{Path, PathBuf};

/// Whether the resolved `path` is an empty directory, and the mount point in the file `record` has
/// gone from above it.
pub(crate) fn has_lost_disk(path: &Path, record: &Path) -> io::Result<bool> {
    let Some(former) = recorded_mount_point(record)? else { return Ok(false) };

    // Listing comes first, because it triggers an automount.
    let is_empty = path.is_dir() && std::fs::read_dir(path)?.next().is_none();
    let current = mount_point(path)?;
    Ok(is_empty && former != current && former.starts_with(&current))
}

/// Stores the mount point of the resolved `path` in the file `record`.
pub(crate) fn remember_disk(path: &Path, record: &Path) -> io::Result<()> {
    let current = mount_point(path)?;
    if recorded_mount_point(record)?.as_ref() == Some(&current) {
        return Ok(());
    }

    // A record that a crash has left empty only counts as none, until the next start.
    std::fs::create_dir_all(record.parent().unwrap_or(record))?;
    let mut file = std::fs::File::create(record)?;
    file.write_all(current.as_os_str().as_bytes())?;
    file.sync_all()
}

fn recorded_mount_point(record: &Path) -> io::Result<Option<PathBuf>> {
    match std::fs::read(record) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        stored => Ok(Some(OsString::from_vec(stored?).into())),
    }
}

fn mount_point(path: &Path) -> io::Result<PathBuf> {
    let table = MountTable::own()?;
    let mount = table.mount_of(path).ok_or_else(|| io::Error::other("no mount contains it"))?;
    Ok(mount.point.clone())
}
