//! The users that tasks run as.
//!
//! Each task has its own user, so that it can neither signal other tasks nor read their files. The
//! UID is the task's loopback address, which is unique on the machine: 127.64.0.5 is
//! user 2134900741. Linux distributions don't use that range.

use nix::unistd::{Group, User};
use rustix::process::{Gid, Uid, geteuid};
use rustix::thread::{set_thread_groups, set_thread_res_gid, set_thread_res_uid};
use serde::{Deserialize, Serialize};
use std::io;
use std::net::Ipv4Addr;
use std::ops::RangeInclusive;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The UID and GID of `nobody` on every Linux distribution.
const NOBODY: u32 = 65534;

/// The user IDs of tasks: 127.64.0.0/10, the loopback addresses that nodes assign to tasks.
const TASK_USERS: RangeInclusive<u32> = 0x7f40_0000..=0x7f7f_ffff;

/// A UID and GID on this machine.
#[derive(Serialize, Deserialize, Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct UserIds {
    pub(super) uid: u32,
    pub(super) gid: u32,
}

impl UserIds {
    /// The task's own user, derived from its address.
    fn own(address: Ipv4Addr) -> Self {
        let id = u32::from(address);
        Self { uid: id, gid: id }
    }

    /// Whether `uid` is in the range of task users.
    pub(super) fn is_of_task(uid: u32) -> bool {
        TASK_USERS.contains(&uid)
    }

    /// Whether this is the dedicated user of the task with this address.
    pub(super) fn is_own(self, address: Ipv4Addr) -> bool {
        self == Self::own(address)
    }
}

/// The user that a task runs as: the one that its service names, otherwise its own. `None` means
/// Warren's user, which is the only one available without root.
///
/// # Errors
/// Why the task cannot run as the named user.
pub(super) fn of_task(named: Option<&str>, address: Ipv4Addr) -> Result<Option<UserIds>, String> {
    match named {
        Some(text) => named_user(text).map(Some),
        None => Ok(geteuid().is_root().then(|| UserIds::own(address))),
    }
}

/// The user and group of a task with this address. `named` is the user that its service names, if
/// any. Returns nothing if the task runs as Warren's own user, or if this machine has no such user.
#[must_use]
pub fn owner(named: Option<&str>, address: Ipv4Addr) -> Option<(u32, u32)> {
    of_task(named, address).ok().flatten().map(|UserIds { uid, gid }| (uid, gid))
}

/// Parses `name`, `uid`, `name:group` or `uid:gid`.
///
/// # Errors
/// Why no task can run as that user.
pub(super) fn named_user(text: &str) -> Result<UserIds, String> {
    let unknown = || format!("this node has no user {text:?}");
    let (user, group) = match text.split_once(':') {
        Some((user, group)) => (user, Some(group)),
        None => (text, None),
    };

    let passwd_entry = match user.parse::<u32>() {
        Ok(uid) => User::from_uid(uid.into()).ok().flatten(),
        Err(_) => Some(User::from_name(user).ok().flatten().ok_or_else(unknown)?),
    };
    let uid = passwd_entry.as_ref().map(|user| user.uid.as_raw()).or_else(|| user.parse().ok());

    let gid = match group {
        // A user without an entry in the user database has no group either. It gets its own ID as
        // the group, as group 0 belongs to root.
        None => passwd_entry.map(|user| user.gid.as_raw()).or(uid),
        Some(group) => group
            .parse()
            .ok()
            .or_else(|| Group::from_name(group).ok().flatten().map(|group| group.gid.as_raw())),
    };
    let (Some(uid), Some(gid)) = (uid, gid) else { return Err(unknown()) };

    if uid != geteuid().as_raw() && !geteuid().is_root() {
        return Err("only root can run a task as another user: start Warren as root".to_owned());
    }
    Ok(UserIds { uid, gid })
}

/// The first ancestor directory of any of `paths` that the user can't traverse.
pub(super) fn first_inaccessible(paths: &[PathBuf], user: UserIds) -> io::Result<Option<PathBuf>> {
    for path in paths {
        for dir in path.ancestors().skip(1).filter(|dir| !dir.as_os_str().is_empty()) {
            match std::fs::metadata(dir) {
                Ok(found) if !can_traverse(&found, user) => return Ok(Some(dir.to_owned())),
                Ok(_) => {}
                // Starting the task will report this error.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
        }
    }
    Ok(None)
}

fn can_traverse(dir: &std::fs::Metadata, user: UserIds) -> bool {
    match user {
        UserIds { uid: 0, .. } => true,
        UserIds { uid, .. } if uid == dir.uid() => dir.mode() & 0o100 != 0,
        UserIds { gid, .. } if gid == dir.gid() => dir.mode() & 0o010 != 0,
        UserIds { .. } => dir.mode() & 0o001 != 0,
    }
}

/// The path that keeps other users from running the binary at `path`: the binary itself or one of
/// its ancestors.
pub(super) fn inaccessible_to_others(path: &Path) -> io::Result<Option<PathBuf>> {
    let path = path.canonicalize()?;
    let is_inaccessible = |ancestor: &&Path| {
        std::fs::metadata(ancestor).is_ok_and(|metadata| metadata.mode() & 0o001 == 0)
    };
    Ok(path.ancestors().find(is_inaccessible).map(Path::to_owned))
}

/// Runs `work` on a separate thread as the user `nobody`. Without root, it runs as Warren's own
/// user, as tasks do.
pub(super) fn as_nobody<T: Send>(work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    if !geteuid().is_root() {
        return work();
    }

    let drop_privileges = || {
        set_thread_groups(&[])?;
        set_thread_res_gid(None, Gid::from_raw(NOBODY), None)?;
        // The real UID stays root, so that `nobody`'s processes can't signal this thread. File
        // access depends on the effective UID, and changing that drops the capabilities too.
        set_thread_res_uid(None, Uid::from_raw(NOBODY), None)
    };
    std::thread::scope(|threads| {
        let done = threads.spawn(|| {
            drop_privileges()?;
            work()
        });
        done.join().unwrap_or_else(|_| Err(io::Error::other("the thread panicked")))
    })
}
