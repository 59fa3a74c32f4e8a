//! Owners, modes, times and extended attributes, which include ACLs and file capabilities.

use crate::confined::proc_path;
use rustix::buffer::spare_capacity;
use rustix::fs::{self, AtFlags, CWD, FileType, Mode, Stat, Timespec, Timestamps, XattrFlags};
use rustix::io::{Errno, Result};
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use std::collections::BTreeMap;
use std::os::fd::AsFd;
use std::path::Path;

/// The kernel's limit for one extended attribute, and for the list of their names.
const XATTR_BYTES_MAX: usize = 64 * 1024;
/// The limit for all values of one file, so that they fit into a batch. ext4 stores 4 KiB.
const XATTRS_BYTES_MAX: usize = 256 * 1024;
/// The attributes that are copied, by prefix. Others, such as SELinux labels, belong to the
/// machine.
const COPIED_XATTRS: [&str; 4] = ["user.", "trusted.", "system.posix_acl_", "security.capability"];

/// The metadata of a file of any type.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Attributes {
    owner: u32,
    group: u32,
    mode: u32,
    accessed: UnixTime,
    modified: UnixTime,
    xattrs: BTreeMap<ByteBuf, ByteBuf>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct UnixTime {
    seconds: i64,
    nanoseconds: u32,
}

impl UnixTime {
    /// The type of `nanoseconds` in a `Stat` depends on the platform.
    pub(crate) fn new(seconds: i64, nanoseconds: impl TryInto<u32>) -> Self {
        Self { seconds, nanoseconds: nanoseconds.try_into().unwrap_or(0) }
    }
}

impl From<UnixTime> for Timespec {
    fn from(time: UnixTime) -> Self {
        Self { tv_sec: time.seconds, tv_nsec: time.nanoseconds.into() }
    }
}

impl Attributes {
    pub(crate) fn read(handle: impl AsFd, stat: &Stat) -> Result<Self> {
        Ok(Self {
            owner: stat.st_uid,
            group: stat.st_gid,
            mode: stat.st_mode,
            accessed: UnixTime::new(stat.st_atime, stat.st_atime_nsec),
            modified: UnixTime::new(stat.st_mtime, stat.st_mtime_nsec),
            xattrs: read_xattrs(&proc_path(&handle))?,
        })
    }

    pub(crate) fn write(&self, handle: impl AsFd) -> std::io::Result<()> {
        let path = proc_path(&handle);

        // The owner comes first, because changing it clears capabilities and the setuid bit.
        std::os::unix::fs::chown(&path, Some(self.owner), Some(self.group))?;

        // Extra attributes come from an earlier pass, or from the default ACL of the file's
        // directory.
        for name in list_xattrs(&path)? {
            if !self.xattrs.contains_key(&name) {
                fs::removexattr(&path, name.as_slice())?;
            }
        }
        for (name, value) in &self.xattrs {
            if is_copied(name) {
                fs::setxattr(&path, name.as_slice(), value, XattrFlags::empty())?;
            }
        }

        if FileType::from_raw_mode(fs::fstat(&handle)?.st_mode) != FileType::Symlink {
            fs::chmod(&path, Mode::from_raw_mode(self.mode & 0o7777))?;
        }

        let times = Timestamps {
            last_access: self.accessed.into(),
            last_modification: self.modified.into(),
        };
        Ok(fs::utimensat(CWD, &path, &times, AtFlags::empty())?)
    }
}

fn read_xattrs(path: &Path) -> Result<BTreeMap<ByteBuf, ByteBuf>> {
    let mut xattrs = BTreeMap::new();
    let mut total_bytes = 0;

    for name in list_xattrs(path)? {
        let mut buffer = vec![0; XATTR_BYTES_MAX];
        let length = match fs::getxattr(path, name.as_slice(), &mut buffer[..]) {
            // It was removed after the listing.
            Err(Errno::NODATA) => continue,
            length => length?,
        };

        total_bytes += length;
        if total_bytes > XATTRS_BYTES_MAX {
            return Err(Errno::OVERFLOW);
        }
        xattrs.insert(name, ByteBuf::from(&buffer[..length]));
    }
    Ok(xattrs)
}

fn list_xattrs(path: &Path) -> Result<Vec<ByteBuf>> {
    let mut buffer = Vec::with_capacity(XATTR_BYTES_MAX);
    match fs::listxattr(path, spare_capacity(&mut buffer)) {
        Ok(_) | Err(Errno::NOTSUP) => {}
        Err(errno) => return Err(errno),
    }

    let names = buffer.split(|byte| *byte == 0);
    Ok(names.filter(|name| is_copied(name)).map(ByteBuf::from).collect())
}

fn is_copied(name: &[u8]) -> bool {
    COPIED_XATTRS.iter().any(|prefix| name.starts_with(prefix.as_bytes()))
}
