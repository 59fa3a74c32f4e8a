//! The place where the new data for a path waits, and where the old data ends up.
//!
//! A rename can't leave its mount, so it's on the same one. It's beside Warren's data directory if
//! possible, and otherwise at the top of the mount. In the project, `git clean` would delete it,
//! and `docker build` would send it.

use super::resolve::{Host, Intent, create_directories, create_file, find, nearest_existing};
use rustix::fs::{AtFlags, CWD, Mode, StatxFlags, statx};
use std::fs::File;
use std::io::{self, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use warren_core::id::CopyId;
use warren_core::objects::directory::STAGING_ENTRY;
use warren_core::spec::VolumeName;

/// The copy itself.
const DATA: &str = "data";
/// A file with the resolved path that the copy is for.
const DESTINATION: &str = "path";
/// An empty file that exists from just before an exchange on. It means that the data may be a
/// user's only copy.
const KEEP: &str = "keep";

/// The directory of one staged copy.
pub(crate) struct Staging {
    pub(super) directory: PathBuf,
    /// The resolved path that it's for.
    pub(super) destination: PathBuf,
}

impl Staging {
    /// Where the copy `id` of a path is, or would be.
    pub(crate) fn of(
        host: &Host,
        volume: &VolumeName,
        path: &str,
        id: CopyId,
        intent: Intent,
    ) -> io::Result<Self> {
        let destination = host.resolve(path, intent)?;
        let top = top_of_mount(destination.parent().unwrap_or(&destination))?;
        let all = match &host.home {
            Some(home) if top_of_mount(home)? == top => home.join(STAGING_ENTRY),
            Some(_) | None => top.join(STAGING_ENTRY),
        };

        if let Some(mount) = host.writable_mount_above(&all) {
            return Err(io::Error::other(format!(
                "its copies would be in {}, where a container could tamper with them, because it writes to {}. \
                 Remove that container first, or restore with --as NEW",
                all.display(),
                mount.display()
            )));
        }

        // Anybody can create it first in a directory such as /tmp.
        let owner = rustix::process::geteuid().as_raw();
        if find(&all)?.is_some_and(|found| {
            !found.is_dir() || found.uid() != owner || found.mode() & 0o077 != 0
        }) {
            let why = format!("{} must be a directory that only root can enter", all.display());
            return Err(io::Error::other(why));
        }

        let directory = all.join(format!("{volume}{}{id}", VolumeName::COPY_INFIX));
        Ok(Self { directory, destination })
    }

    pub(crate) fn data(&self) -> PathBuf {
        self.directory.join(DATA)
    }

    /// Creates the directory for the copy, unless it exists.
    pub(crate) fn create(&self) -> io::Result<()> {
        if find(&self.data())?.is_none() {
            create_directories(&self.directory, Mode::RWXU)?;
            let mut file = create_file(&self.directory.join(DESTINATION))?;
            file.write_all(self.destination.as_os_str().as_bytes())?;
            create_directories(&self.data(), Mode::RWXU)?;
        }
        Ok(())
    }

    /// Deletes a copy that has never been exchanged. Anything else stays.
    pub(crate) fn discard(&self) -> io::Result<()> {
        if find(&self.directory)?.is_none() || find(&self.directory.join(KEEP))?.is_some() {
            return Ok(());
        }
        crate::remove::remove_tree(&self.directory)
    }

    /// Fails unless the copy exists, and its path still resolves as it did when the copy was begun.
    pub(super) fn check_ready(&self) -> io::Result<()> {
        let recorded = std::fs::read(self.directory.join(DESTINATION)).unwrap_or_default();
        if recorded != self.destination.as_os_str().as_bytes() || find(&self.data())?.is_none() {
            return Err(io::Error::other(
                "its new copy is gone, or a symlink in its path has changed",
            ));
        }
        Ok(())
    }
}

/// Protects the data in a staging `directory` from [`Staging::discard`], or ends that.
pub(super) fn set_kept(directory: &Path, is_kept: bool) -> io::Result<()> {
    let marker = directory.join(KEEP);
    if is_kept {
        create_file(&marker)?.sync_all()?;
        return File::open(directory)?.sync_all();
    }

    match std::fs::remove_file(marker) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

/// The highest directory that a file in `directory` can be renamed to.
fn top_of_mount(directory: &Path) -> io::Result<&Path> {
    // Each subvolume of Btrfs has a device of its own, and each bind mount an ID.
    let mount_of = |path: &Path| {
        let stat = statx(CWD, path, AtFlags::SYMLINK_NOFOLLOW, StatxFlags::MNT_ID)?;
        io::Result::Ok((stat.stx_dev_major, stat.stx_dev_minor, stat.stx_mnt_id))
    };

    let mut top = nearest_existing(directory)?;
    let mount = mount_of(top)?;
    while let Some(parent) = top.parent()
        && mount_of(parent)? == mount
    {
        top = parent;
    }
    Ok(top)
}
