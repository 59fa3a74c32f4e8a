//! Resolves the paths of mounts, and opens them without following symlinks afterwards.

use rustix::fs::{CWD, Mode, OFlags, ResolveFlags, mkdirat, openat2};
use rustix::io::Errno;
use std::fs::{File, Metadata};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Component, Path, PathBuf};
use warren_core::objects::directory::STAGING_ENTRY;
use warren_core::spec::is_system_path;

/// Linux's limit for the symlinks in one path.
const SYMLINKS_MAX: usize = 40;

/// What has to be known about this machine to trust a path.
#[derive(Clone, Debug, Default)]
pub(crate) struct Host {
    /// The directories of Docker and Warren, resolved.
    pub(crate) reserved: Vec<PathBuf>,
    /// What containers have mounted writable, resolved.
    pub(crate) writable_mounts: Vec<PathBuf>,
    /// The same for containers that may be gone. The links that they have planted are still there.
    pub(crate) former_mounts: Vec<PathBuf>,
    /// The directory above Warren's own, resolved. It has the staged copies of the paths on its
    /// mount.
    pub(crate) home: Option<PathBuf>,
}

/// What a path is resolved for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Intent {
    Read,
    Replace,
}

impl Host {
    /// Resolves the symlinks in an absolute path, whose end may be missing.
    ///
    /// Users link `./data` to another disk, so symlinks are followed, unless a container can have
    /// planted them. Before a path is replaced, a link must also belong to root or to the owner of
    /// its target, as with the kernel's `protected_symlinks`. Its owner could otherwise have their
    /// files restored to `/etc/cron.d`.
    pub(crate) fn resolve(&self, path: &str, intent: Intent) -> io::Result<PathBuf> {
        let mut resolved = PathBuf::from("/");
        let mut rest = PathBuf::from(path);
        let mut links = Vec::new();

        loop {
            let mut components = rest.components();
            let Some(component) = components.next() else { break };
            let remainder = components.as_path().to_owned();
            match component {
                Component::RootDir | Component::Prefix(_) => resolved = "/".into(),
                Component::ParentDir => drop(resolved.pop()),
                Component::CurDir => {}
                Component::Normal(name) => resolved.push(name),
            }
            rest = remainder;

            if let Some(link) = find(&resolved)?.filter(Metadata::is_symlink) {
                self.check_not_planted(&resolved)?;
                if links.len() == SYMLINKS_MAX {
                    return Err(Errno::LOOP.into());
                }
                links.push((resolved.clone(), link.uid()));
                rest = std::fs::read_link(&resolved)?.join(rest);
                resolved.pop();
            }
        }

        if self.is_reserved(&resolved) {
            let why = format!("{} belongs to the system, Docker or Warren", resolved.display());
            return Err(io::Error::other(why));
        }
        if intent == Intent::Replace {
            for (link, owner) in links {
                check_link_owner(&link, owner, &resolved)?;
            }
        }
        Ok(resolved)
    }

    pub(super) fn is_reserved(&self, resolved: &Path) -> bool {
        let overlaps = |own: &PathBuf| own.starts_with(resolved) || resolved.starts_with(own);
        is_system_path(&resolved.to_string_lossy())
            || self.reserved.iter().any(overlaps)
            || resolved.iter().any(|name| name == STAGING_ENTRY)
    }

    /// A writable mount whose container can swap `resolved` for a symlink at any time.
    pub(crate) fn writable_mount_above(&self, resolved: &Path) -> Option<&PathBuf> {
        mount_above(&self.writable_mounts, resolved)
    }

    fn check_not_planted(&self, link: &Path) -> io::Result<()> {
        let current = self.writable_mount_above(link);
        let Some(mount) = current.or_else(|| mount_above(&self.former_mounts, link)) else {
            return Ok(());
        };
        Err(io::Error::other(format!(
            "{} is a symlink, which a container can have created, because it could write to {}. If the link is yours, \
             mount its target instead",
            link.display(),
            mount.display()
        )))
    }
}

fn mount_above<'m>(mounts: &'m [PathBuf], path: &Path) -> Option<&'m PathBuf> {
    // A container that can write to all of the machine has no need for tricks.
    mounts
        .iter()
        .find(|mount| mount.parent().is_some() && path.starts_with(mount) && path != *mount)
}

fn check_link_owner(link: &Path, owner: u32, target: &Path) -> io::Result<()> {
    let is_trusted = owner == 0 || owner == rustix::process::geteuid().as_raw();
    if is_trusted || nearest_existing(target)?.metadata()?.uid() == owner {
        return Ok(());
    }
    Err(io::Error::other(format!(
        "the user {owner} has linked {0} to {1}, which isn't theirs. If that's really where the data belongs, run \
         `sudo chown -h root {0}`",
        link.display(),
        target.display()
    )))
}

/// The metadata of `path` itself, or `None` if it's missing.
pub(super) fn find(path: &Path) -> io::Result<Option<Metadata>> {
    match path.symlink_metadata() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        metadata => metadata.map(Some),
    }
}

/// `path`, or else the closest directory above it that exists.
pub(crate) fn nearest_existing(path: &Path) -> io::Result<&Path> {
    for ancestor in path.ancestors() {
        if find(ancestor)?.is_some() {
            return Ok(ancestor);
        }
    }
    Err(Errno::NOENT.into())
}

/// Opens a directory, and fails if any part of its path is a symlink.
pub(super) fn open_directory(path: &Path) -> io::Result<OwnedFd> {
    let flags = OFlags::DIRECTORY | OFlags::CLOEXEC;
    Ok(openat2(CWD, path, flags, Mode::empty(), ResolveFlags::NO_SYMLINKS)?)
}

/// Creates or truncates a file, and fails if any part of its path is a symlink.
pub(super) fn create_file(path: &Path) -> io::Result<File> {
    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::TRUNC | OFlags::CLOEXEC;
    let mode = Mode::RUSR | Mode::WUSR;
    Ok(openat2(CWD, path, flags, mode, ResolveFlags::NO_SYMLINKS)?.into())
}

/// Like `mkdir -p`, without following symlinks. What it creates is on the disk when it returns.
pub(super) fn create_directories(path: &Path, mode: Mode) -> io::Result<()> {
    let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else { return Ok(()) };
    if find(path)?.is_some() {
        return Ok(());
    }

    create_directories(parent, mode)?;
    let parent = open_directory(parent)?;
    match mkdirat(&parent, name, mode) {
        Err(Errno::EXIST) => Ok(()),
        created => Ok(created.and_then(|()| rustix::fs::fsync(parent))?),
    }
}
