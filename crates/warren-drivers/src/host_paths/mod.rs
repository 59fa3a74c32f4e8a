//! Users' own directories and files on this machine, which volumes stand for (ADR-058).
//!
//! All of this runs as root, in places that containers and local users can change meanwhile. So a
//! path is resolved once, under the rules of [`Host::resolve`], and never through a symlink after
//! that. All calls block.

mod disks;
mod exchange;
mod former_mounts;
mod mount_table;
mod processes;
mod resolve;
mod staging;

pub(crate) use disks::{has_lost_disk, remember_disk};
pub(crate) use former_mounts::remember_mounts;
pub(crate) use resolve::{Host, Intent, nearest_existing};
pub(crate) use staging::Staging;

use crate::disk_usage::{Limits, disk_usage};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use warren_core::objects::directory::PathFacts;
use warren_core::objects::volume::VolumeSize;
use warren_core::units::Bytes;

/// The `f_type`s of NFS, SMB, CIFS, SMB2, Ceph, 9P and FUSE, from statfs(2). FUSE is mostly sshfs
/// or rclone.
const NETWORK_FILESYSTEMS: [u32; 7] =
    [0x6969, 0x517B, 0xFF53_4D42, 0xFE53_4D42, 0x00C3_6400, 0x0102_1997, 0x6573_5546];

impl Host {
    /// What is at `path`.
    pub(crate) fn inspect(&self, path: &str, limits: Limits) -> io::Result<PathFacts> {
        // This only looks. If the path is data, but may not be read, its backups fail and say why.
        let resolved = match std::fs::canonicalize(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                let is_reserved = self.is_reserved(Path::new(path));
                return Ok(if is_reserved { PathFacts::NotData } else { PathFacts::Missing });
            }
            resolved => resolved?,
        };

        let metadata = resolved.metadata()?;
        if self.is_reserved(&resolved) || !(metadata.is_dir() || metadata.is_file()) {
            return Ok(PathFacts::NotData);
        }

        let filesystem = rustix::fs::statfs(&resolved)?.f_type;
        if NETWORK_FILESYSTEMS.iter().any(|magic| u32::try_from(filesystem) == Ok(*magic)) {
            return Ok(PathFacts::Network);
        }

        if metadata.is_file() {
            let size = VolumeSize { bytes: Bytes(metadata.size()), is_partial: false };
            return Ok(PathFacts::Local(Some(size)));
        }
        Ok(PathFacts::Local(disk_usage(&resolved, limits).ok()))
    }

    /// Maps each path to its canonical path. A link that can't be trusted stays, since a container
    /// could otherwise have any data left out of backups, by making it pass for a nested path.
    pub(crate) fn resolve_all(&self, paths: BTreeSet<String>) -> BTreeMap<String, String> {
        let mut resolved = BTreeMap::new();
        for path in paths {
            let target = match self.resolve(&path, Intent::Read) {
                Ok(target) => target.display().to_string(),
                Err(_) => path.clone(),
            };
            resolved.insert(path, target);
        }
        resolved
    }

    /// Fails if another process has `path` mounted, or a file in it open.
    pub(crate) fn check_unused(&self, path: &str) -> io::Result<()> {
        processes::check_unused(&self.resolve(path, Intent::Read)?)
    }
}

#[cfg(test)]
mod tests;
