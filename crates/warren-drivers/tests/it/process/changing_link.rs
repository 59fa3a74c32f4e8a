//! A symlink that changes as soon as it has been followed. It reproduces a TOCTOU attack
//! deterministically, as if a task replaced the link at the worst moment. The link is the only file
//! in a FUSE file system that the test itself serves.

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use std::fs::File;
use std::io::{Read, Write};
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// The FUSE opcodes that the file system handles. `linux/fuse.h` describes them and their replies.
const LOOKUP: u32 = 1;
const READLINK: u32 = 5;
const INIT: u32 = 26;

/// The reply to all other requests: `ENOSYS`.
const UNKNOWN: i32 = -38;

/// The request buffer size. The kernel requires at least 8 KiB.
const REQUEST_BYTES_MAX: usize = 1 << 16;

/// The mounted file system. Dropping the value unmounts it.
pub(super) struct ChangingLink(PathBuf);

impl ChangingLink {
    /// Creates the directory `at` with a link that points to `first` once, and to `later` from then
    /// on. Returns `None` if this machine has no FUSE, or if this user may not mount.
    pub(super) fn mount(at: &Path, first: &Path, later: &Path) -> Option<Self> {
        let device = File::options().read(true).write(true).open("/dev/fuse").ok()?;
        std::fs::create_dir(at).unwrap();
        let fd = device.as_raw_fd();
        // Without `allow_other`, only root could follow the link.
        let options = format!("fd={fd},rootmode=40755,user_id=0,group_id=0,allow_other");
        let (source, kind) = (Some("warren-test"), Some("fuse"));
        mount(source, at, kind, MsFlags::empty(), Some(options.as_str())).ok()?;
        let [first, later] = [first, later].map(|target| target.as_os_str().as_bytes().to_vec());
        std::thread::spawn(move || serve(device, first, later));
        Some(Self(at.to_owned()))
    }

    pub(super) fn path(&self) -> PathBuf {
        self.0.join("link")
    }
}

impl Drop for ChangingLink {
    fn drop(&mut self) {
        let _ = umount2(&self.0, MntFlags::MNT_DETACH);
    }
}

/// Serves FUSE requests until the file system is unmounted.
fn serve(mut device: File, first: Vec<u8>, later: Vec<u8>) {
    let mut target = first;
    let mut request = vec![0; REQUEST_BYTES_MAX];
    while let Ok(1..) = device.read(&mut request) {
        let (error, payload) = match u32::from_ne_bytes(request[4..8].try_into().unwrap()) {
            INIT => (0, version()),
            LOOKUP => (0, entry()),
            READLINK => (0, std::mem::replace(&mut target, later.clone())),
            _ => (UNKNOWN, Vec::new()),
        };
        let length = u32::try_from(16 + payload.len()).unwrap();
        let head = [length.to_ne_bytes(), error.to_ne_bytes()].concat();
        let reply = [&head[..], &request[8..16], &payload].concat();
        // The kernel rejects replies to requests that need none, such as FORGET.
        let _ = device.write_all(&reply);
    }
}

/// `fuse_init_out`: version 7.31 of the protocol, without options.
fn version() -> Vec<u8> {
    let mut payload = [7_u32, 31].map(u32::to_ne_bytes).concat();
    payload.resize(64, 0);
    payload
}

/// `fuse_entry_out`: inode 2 is a symlink. The kernel caches nothing about it, so it asks every
/// time.
fn entry() -> Vec<u8> {
    let mut payload = vec![0; 128];
    payload[..8].copy_from_slice(&2_u64.to_ne_bytes());
    let mode_and_links = [0o120_777_u32, 1].map(u32::to_ne_bytes).concat();
    payload[100..108].copy_from_slice(&mode_and_links);
    payload
}
