//! The mounts that a process sees, from `mountinfo` in proc(5).

use std::ffi::OsString;
use std::io;
use std::os::unix::ffi::OsStringExt as _;
use std::path::{Path, PathBuf};

/// A place in a filesystem, which is the same wherever that's mounted.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Position {
    /// `MAJOR:MINOR`.
    device: Vec<u8>,
    /// The path from the filesystem's own root.
    path: PathBuf,
}

pub(super) struct Mount {
    /// Where the process sees it.
    pub(super) point: PathBuf,
    /// What is mounted there.
    pub(super) source: Position,
}

/// The mounts of one namespace. One that covers another comes later.
pub(super) struct MountTable(pub(super) Vec<Mount>);

impl Position {
    pub(super) fn is_within(&self, outer: &Self) -> bool {
        self.device == outer.device && self.path.starts_with(&outer.path)
    }
}

impl MountTable {
    /// `process` is its directory in `/proc`.
    pub(super) fn of(process: &Path) -> io::Result<Self> {
        let mut mounts = Vec::new();
        for line in std::fs::read(process.join("mountinfo"))?.split(|byte| *byte == b'\n') {
            let fields: Vec<_> = line.split(|byte| *byte == b' ').collect();
            if let [_id, _parent, device, root, point, ..] = fields[..] {
                let source = Position { device: device.to_vec(), path: unescape(root) };
                mounts.push(Mount { point: unescape(point), source });
            }
        }
        Ok(Self(mounts))
    }

    pub(super) fn own() -> io::Result<Self> {
        Self::of(Path::new("/proc/self"))
    }

    /// The innermost mount that contains a resolved path.
    pub(super) fn mount_of(&self, path: &Path) -> Option<&Mount> {
        let above = self.0.iter().filter(|mount| path.starts_with(&mount.point));
        above.max_by_key(|mount| mount.point.components().count())
    }

    /// What the process finds at a resolved path.
    pub(super) fn position(&self, path: &Path) -> Option<Position> {
        let mount = self.mount_of(path)?;
        let way = path.strip_prefix(&mount.point).ok()?;
        Some(Position { device: mount.source.device.clone(), path: mount.source.path.join(way) })
    }
}

/// The kernel writes whitespace and backslashes as three octal digits, as in `\040`.
fn unescape(field: &[u8]) -> PathBuf {
    let mut parts = field.split(|byte| *byte == b'\\');
    let mut path = parts.next().unwrap_or_default().to_vec();
    for part in parts {
        let (digits, rest) = part.split_at(part.len().min(3));
        path.extend(u8::from_str_radix(&String::from_utf8_lossy(digits), 8));
        path.extend(rest);
    }
    OsString::from_vec(path).into()
}
