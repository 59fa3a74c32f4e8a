//! Removes directories that tasks have written to.

use rustix::fs::{AtFlags, CWD, Dir, Mode, OFlags, openat, renameat, unlinkat};
use rustix::io::Errno;
use std::ffi::CStr;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;

/// Deletes a directory tree. Does nothing if the directory doesn't exist.
///
/// A task can nest directories deeply enough to overflow the stack of a recursive removal, so this
/// instead hoists second-level directories to the top until none are left. Symlinks aren't
/// followed.
///
/// # Errors
/// Something cannot be read, moved or removed.
pub fn remove_tree(path: &Path) -> io::Result<()> {
    let top = match open(CWD, path) {
        Err(Errno::NOENT) => return Ok(()),
        opened => opened?,
    };

    let mut move_count = 0_u64;
    loop {
        let mut is_empty = true;
        for entry in Dir::read_from(&top)? {
            let entry = entry?;
            let name = entry.file_name();
            if is_dot_entry(name) || remove_if_file(&top, name)? {
                continue;
            }
            is_empty = false;
            flatten(&top, name, &mut move_count)?;
        }

        if is_empty {
            return Ok(rustix::fs::rmdir(path)?);
        }
    }
}

/// Removes the directory `name` in `top`, moving its subdirectories up into `top`.
fn flatten(top: &OwnedFd, name: &CStr, move_count: &mut u64) -> io::Result<()> {
    let dir = open(top, name)?;
    for entry in Dir::read_from(&dir)? {
        let entry = entry?;
        let child = entry.file_name();
        if is_dot_entry(child) || remove_if_file(&dir, child)? {
            continue;
        }

        loop {
            *move_count += 1;
            match renameat(&dir, child, top, format!("moved-{move_count}")) {
                Ok(()) => break,
                // The task has already used this name.
                Err(Errno::EXIST | Errno::NOTEMPTY | Errno::NOTDIR) => {}
                Err(error) => return Err(error.into()),
            }
        }
    }

    match unlinkat(top, name, AtFlags::REMOVEDIR) {
        // Reading a directory while it changes may skip an entry. The next pass finds it.
        Ok(()) | Err(Errno::EXIST | Errno::NOTEMPTY) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Removes a file. Returns `false` if it's a directory.
fn remove_if_file(dir: &OwnedFd, name: &CStr) -> io::Result<bool> {
    match unlinkat(dir, name, AtFlags::empty()) {
        Ok(()) | Err(Errno::NOENT) => Ok(true),
        // Linux returns the first, POSIX specifies the second.
        Err(Errno::ISDIR | Errno::PERM) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

/// Opens a directory, without following a symlink in the last path component.
pub(crate) fn open(at: impl AsFd, path: impl rustix::path::Arg) -> Result<OwnedFd, Errno> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    openat(at, path, flags, Mode::empty())
}

fn is_dot_entry(name: &CStr) -> bool {
    matches!(name.to_bytes(), b"." | b"..")
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::fs::mkdirat;

    #[test]
    fn deep_trees_are_removed_without_following_symlinks() {
        let base = tempfile::tempdir().unwrap();
        let (gone, kept) = (base.path().join("gone"), base.path().join("kept"));
        std::fs::create_dir(&kept).unwrap();
        std::fs::write(kept.join("file"), "").unwrap();
        std::fs::create_dir_all(gone.join("moved-1/a")).unwrap();
        std::fs::write(gone.join("moved-2"), "").unwrap();
        std::os::unix::fs::symlink(&kept, gone.join("moved-1/link")).unwrap();
        let mut dir = open(CWD, &gone).unwrap();
        for _ in 0..20_000 {
            mkdirat(&dir, "d", Mode::RWXU).unwrap();
            dir = open(&dir, "d").unwrap();
        }
        remove_tree(&gone).unwrap();
        assert!(!gone.exists() && kept.join("file").exists());
        remove_tree(&gone).expect("it is gone already");
    }
}
