//! Stores tasks' secrets and configs as files. Each task has its own directory, which is on a tmpfs
//! if the task has secrets.
//!
//! Secrets are never written to disk. If a tmpfs can't be mounted, Warren refuses them and says
//! why.

use crate::private;
use crate::remove::remove_tree;
use nix::errno::Errno;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sys::stat::stat;
use nix::sys::statfs::{TMPFS_MAGIC, statfs};
use std::collections::BTreeSet;
use std::fs::{OpenOptions, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};
use warren_core::id::TaskId;
use zeroize::Zeroizing;

/// The size of the tmpfs that a node's tasks share.
const MEMORY_BYTES_MAX: u64 = 256 * 1024 * 1024;
/// Every task can count on one of this many shares of it. A node has fewer than 256 addresses, so
/// its tasks' shares fit in one half, which tasks that need more must leave free.
const SHARES: u64 = 512;

/// The subdirectory for tasks with secrets.
const MEMORY: &str = "memory";
/// The subdirectory for tasks that only have configs.
const DISK: &str = "disk";

/// One file of a task.
pub struct TaskFile {
    /// The absolute path of the file in the task.
    pub target: String,
    /// The content.
    pub content: Zeroizing<Vec<u8>>,
    /// The permission bits. Write permissions are removed.
    pub mode: u16,
    /// The owner's user ID. Defaults to the `owner` passed to [`FileStore::write`].
    pub uid: Option<u32>,
    /// The group ID, with the same default.
    pub gid: Option<u32>,
    /// Whether the content is a `.tar.gz` archive, which becomes a directory.
    pub is_archive: bool,
}

impl std::fmt::Debug for TaskFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TaskFile").field("target", &self.target).finish_non_exhaustive()
    }
}

/// Why this node can't provide a task's files.
#[derive(Debug, thiserror::Error)]
pub enum FileError {
    /// A tmpfs can't be mounted for secrets, and Warren never writes them to disk.
    #[error(
        "this node cannot store secrets, because it cannot mount memory at {} ({why}). Run Warren as root, or with \
         CAP_SYS_ADMIN", path.display()
    )]
    NoMemory {
        /// The mount point.
        path: PathBuf,
        /// The OS error.
        why: String,
    },
    /// The files cannot be written.
    #[error("cannot write the files of {task} to {}", path.display())]
    Write {
        /// The task.
        task: TaskId,
        /// The directory for its files.
        path: PathBuf,
        /// The OS error.
        source: io::Error,
    },
}

/// The files of all tasks on a node. Nothing is created or mounted until the first file is written.
#[derive(Debug)]
pub struct FileStore {
    directory: PathBuf,
    mode: u32,
    /// Tasks whose files were written since the last sweep. The next sweep spares them, as its
    /// caller may not know them yet.
    new_tasks: Mutex<BTreeSet<TaskId>>,
}

impl FileStore {
    /// Creates a store in `directory`, reusing any tmpfs and files that an earlier process left
    /// there. `mode` is the directory mode: 0700 if containers get the files as mounts, 0711 if
    /// processes open them directly.
    #[must_use]
    pub fn new(directory: PathBuf, mode: u32) -> Self {
        Self { directory, mode, new_tasks: Mutex::default() }
    }

    /// The directory with a task's files, or `None` until all of them are written. Within it, each
    /// file has the same path as in the task.
    #[must_use]
    pub fn find(&self, task: TaskId) -> Option<PathBuf> {
        let paths = [MEMORY, DISK].map(|subdir| self.directory.join(subdir).join(task.to_string()));
        paths.into_iter().find(|path| path.is_dir())
    }

    /// Writes a task's files, all or nothing, replacing any earlier ones. If `secret` is set, they
    /// all go on the tmpfs. `owner` is their default user and group.
    ///
    /// # Errors
    /// [`FileError::NoMemory`] if `secret` is set and a tmpfs can't be mounted.
    /// [`FileError::Write`] if the disk or tmpfs is full.
    pub fn write(
        &self,
        task: TaskId,
        secret: bool,
        owner: Option<(u32, u32)>,
        files: &[TaskFile],
    ) -> Result<PathBuf, FileError> {
        let subdir = self.directory.join(if secret { MEMORY } else { DISK });
        let path = subdir.join(task.to_string());
        let failed = |source| FileError::Write { task, path: path.clone(), source };

        // Take the lock before mounting. If two tasks that start concurrently both mounted a tmpfs,
        // one mount would shadow the other and outlive the node.
        let mut new_tasks = self.lock_new_tasks();
        self.create_subdir(&subdir).map_err(failed)?;
        if secret {
            ensure_tmpfs(&subdir, self.mode).map_err(|error| FileError::NoMemory {
                path: subdir.clone(),
                why: error.desc().to_owned(),
            })?;
        }

        new_tasks.insert(task);
        let staging = subdir.join(format!(".new-{task}"));
        let written = if secret {
            write_within_share(&subdir, || write_all(&staging, owner, files))
        } else {
            write_all(&staging, owner, files)
        };
        let written = written.and_then(|()| {
            remove_tree(&path)?;
            std::fs::rename(&staging, &path)
        });

        match written {
            Ok(()) => Ok(path),
            Err(source) => {
                // An incomplete set is useless, and the next task needs its space, so delete it
                // while holding the lock. If this fails, a sweep deletes it.
                let _ = remove_tree(&staging);
                Err(FileError::Write { task, path, source })
            }
        }
    }

    fn lock_new_tasks(&self) -> MutexGuard<'_, BTreeSet<TaskId>> {
        self.new_tasks.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn create_subdir(&self, subdir: &Path) -> io::Result<()> {
        private::directory(&self.directory, self.mode)?;
        private::directory(subdir, self.mode)
    }

    /// Deletes the files of all tasks, except those in `keep` and those written since the previous
    /// sweep. Returns `true` if it spared tasks that are not in `keep`: then another sweep is due.
    ///
    /// # Errors
    /// Something cannot be read or removed.
    pub fn sweep(&self, keep: &BTreeSet<TaskId>) -> io::Result<bool> {
        let mut new_tasks = self.lock_new_tasks();
        let spared = std::mem::take(&mut *new_tasks);
        for subdir in [MEMORY, DISK] {
            let entries = match std::fs::read_dir(self.directory.join(subdir)) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                entries => entries?,
            };
            for entry in entries {
                let entry = entry?;
                let name = entry.file_name().to_string_lossy().into_owned();
                let kept = |task: TaskId| keep.contains(&task) || spared.contains(&task);
                if !name.parse().is_ok_and(kept) {
                    remove_tree(&entry.path())?;
                }
            }
        }
        Ok(!spared.is_subset(keep))
    }

    /// Deletes all files and unmounts the tmpfs.
    ///
    /// # Errors
    /// Something cannot be removed.
    pub fn close(&self) -> io::Result<()> {
        self.lock_new_tasks().clear();
        self.sweep(&BTreeSet::new())?;
        let memory = self.directory.join(MEMORY);
        if memory.is_dir() && is_mounted(&memory)? {
            umount2(&memory, MntFlags::MNT_DETACH)?;
        }
        remove_tree(&self.directory)
    }
}

/// Whether `path` itself is a tmpfs mount point. Merely being inside a tmpfs doesn't count.
fn is_mounted(path: &Path) -> Result<bool, Errno> {
    let parent = path.parent().ok_or(Errno::ENOENT)?;
    let is_memory = statfs(path)?.filesystem_type() == TMPFS_MAGIC;
    Ok(is_memory && stat(path)?.st_dev != stat(parent)?.st_dev)
}

/// Mounts a tmpfs at `path` unless there already is one.
fn ensure_tmpfs(path: &Path, mode: u32) -> Result<(), Errno> {
    if is_mounted(path)? {
        return Ok(());
    }
    // Not `noexec`, because bind mounts inherit that, and a task with a secret has its scripts here
    // too.
    let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
    let options = format!("size={MEMORY_BYTES_MAX},mode={mode:o}");
    // Linux 6.4 and later can keep a tmpfs from being swapped out.
    let unswappable = format!("{options},noswap");
    let mount_with =
        |options: &str| mount(Some("warren"), path, Some("tmpfs"), flags, Some(options));
    mount_with(&unswappable).or_else(|_| mount_with(&options))
}

/// Runs `write`, and fails if that has taken more than a task's share of the tmpfs from the
/// reserved half. A small archive can unpack to a lot, so the size is only known afterwards. The
/// caller must keep other writers out.
fn write_within_share(tmpfs: &Path, write: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
    let before = rustix::fs::statvfs(tmpfs)?;
    write()?;
    let after = rustix::fs::statvfs(tmpfs)?;

    // Empty files take no blocks, but they do take inodes.
    if exceeds_share(after.f_blocks, before.f_bavail, after.f_bavail)
        || exceeds_share(after.f_files, before.f_ffree, after.f_ffree)
    {
        let why = format!(
            "a task with a secret keeps all its files in memory, and this node has no room for another with over {} \
             KiB or with that many files: put them in the image",
            (MEMORY_BYTES_MAX / SHARES) >> 10
        );
        return Err(io::Error::new(io::ErrorKind::StorageFull, why));
    }
    Ok(())
}

/// Whether a task has taken more than its share of `total` blocks or inodes, and left less than
/// half of them.
const fn exceeds_share(total: u64, free_before: u64, free_after: u64) -> bool {
    free_before.saturating_sub(free_after) > total / SHARES && free_after < total / 2
}

fn write_all(directory: &Path, owner: Option<(u32, u32)>, files: &[TaskFile]) -> io::Result<()> {
    remove_tree(directory)?;
    private::directory(directory, private::OWN)?;
    let (owner_uid, owner_gid) = owner.unzip();

    // Write shorter paths first, so that a file inside an archive's directory replaces the
    // archive's, as a mount would.
    let mut files: Vec<_> = files.iter().collect();
    files.sort_by_key(|file| file.target.len());

    for file in files {
        let path = directory.join(file.target.trim_start_matches('/'));
        if let Some(parent) = path.parent() {
            create_dirs(directory, parent)?;
        }
        match path.symlink_metadata() {
            Ok(metadata) if metadata.is_dir() => remove_tree(&path)?,
            Ok(_) => std::fs::remove_file(&path)?,
            Err(_) => {}
        }

        if file.is_archive {
            warren_archive::unpack(&file.content, &path)?;
            continue;
        }

        let mut output = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path)?;
        output.write_all(&file.content)?;
        let uid = file.uid.or(owner_uid);
        let gid = file.gid.or(owner_gid);
        if uid.is_some() || gid.is_some() {
            chown(&path, uid, gid)?;
        }

        // Make the file read-only, since its content belongs to the cluster.
        let mode = u32::from(file.mode) & !0o222;
        std::fs::set_permissions(&path, Permissions::from_mode(mode))?;
    }
    chown(directory, owner_uid, owner_gid)
}

/// Creates the directories from `top` down to `path`, readable by anyone who can enter `top`.
fn create_dirs(top: &Path, path: &Path) -> io::Result<()> {
    if path == top {
        return Ok(());
    }
    if let Some(parent) = path.parent() {
        create_dirs(top, parent)?;
    }

    // Never follow a link from an archive: this runs as root.
    if path.symlink_metadata().is_ok_and(|found| !found.is_dir()) {
        let shown = path.strip_prefix(top).unwrap_or(path).display();
        let why = format!("/{shown} isn't a directory, so nothing can be mounted inside it");
        return Err(io::Error::new(io::ErrorKind::InvalidData, why));
    }
    private::directory(path, 0o755)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(target: &str, content: &[u8], mode: u16) -> TaskFile {
        let (target, content) = (target.to_owned(), Zeroizing::new(content.to_vec()));
        TaskFile { is_archive: false, target, content, mode, uid: None, gid: None }
    }

    #[test]
    fn a_task_has_its_files_under_their_paths_until_it_is_swept() {
        let dir = tempfile::tempdir().unwrap();
        let store = FileStore::new(dir.path().join("files"), 0o711);
        store.sweep(&BTreeSet::new()).expect("nothing is there yet");
        assert!(!dir.path().join("files").exists(), "nothing is made before it is needed");
        let files = [file("/etc/app/a.toml", b"one", 0o640), file("/etc/b", b"two", 0o777)];
        let directory = store.write(TaskId(1), false, None, &files).unwrap();
        store.write(TaskId(2), false, None, &files).unwrap();
        let path = directory.join("etc/app/a.toml");
        assert_eq!(std::fs::read(&path).unwrap(), b"one");
        let mode = |path: &Path| std::fs::metadata(path).unwrap().permissions().mode() & 0o7777;
        assert_eq!((mode(&path), mode(&directory.join("etc/b"))), (0o440, 0o555));
        assert_eq!((mode(&directory), mode(&dir.path().join("files/disk"))), (0o700, 0o711));
        store.write(TaskId(1), false, None, &[file("/etc/b", b"new", 0o444)]).unwrap();
        assert!(!path.exists(), "the old files are replaced");
        let keep = BTreeSet::from([TaskId(1)]);
        assert!(store.sweep(&keep).unwrap(), "another sweep is due");
        assert!(store.find(TaskId(2)).is_some(), "a sweep may be older than the files");
        assert!(!store.sweep(&keep).unwrap());
        assert_eq!(store.find(TaskId(1)), Some(directory));
        assert_eq!(store.find(TaskId(2)), None);
        store.close().unwrap();
        assert!(!dir.path().join("files").exists());
    }

    /// Tests that need root to mount a tmpfs.
    mod needs_host {
        use super::*;

        #[test]
        fn concurrent_tasks_share_one_tmpfs() {
            let dir = tempfile::tempdir().unwrap();
            let store = FileStore::new(dir.path().join("files"), 0o711);
            let start = std::sync::Barrier::new(8);
            let write = |task| {
                start.wait();
                store.write(TaskId(task), true, None, &[file("/run/secrets/db", b"one", 0o400)])
            };
            let written = std::thread::scope(|scope| {
                let tasks = [1, 2, 3, 4, 5, 6, 7, 8].map(|task| scope.spawn(move || write(task)));
                tasks.map(|task| task.join().unwrap())
            });
            if written.iter().all(|one| matches!(one, Err(FileError::NoMemory { .. }))) {
                // This user may not mount anything.
                return;
            }
            for one in written {
                assert!(one.unwrap().join("run/secrets/db").exists(), "another mount hides it");
            }
            store.close().expect("nothing else is mounted there");
            assert!(!dir.path().join("files").exists());
        }

        #[test]
        fn large_tasks_leave_small_ones_their_share() {
            let dir = tempfile::tempdir().unwrap();
            let store = FileStore::new(dir.path().join("files"), 0o711);
            let write = |task, bytes| {
                store.write(TaskId(task), true, None, &[file("/data", &vec![0; bytes], 0o400)])
            };
            if matches!(write(0, 1), Err(FileError::NoMemory { .. })) {
                // This user may not mount anything.
                return;
            }

            // The attacker takes all that it can, in ever smaller pieces.
            for task in 1..=60 {
                let _ = write(task, if task <= 10 { 32 << 20 } else { 1 << 20 });
            }
            let served = (100..300).filter(|task| write(*task, 500 << 10).is_ok()).count();

            store.close().unwrap();
            assert_eq!(served, 200);
        }
    }

    #[test]
    fn file_inside_an_archive_replaces_its_entry_and_follows_no_link() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("kept"), "old").unwrap();
        std::os::unix::fs::symlink("kept", dir.path().join("link")).unwrap();
        std::os::unix::fs::symlink(".", dir.path().join("here")).unwrap();
        let packed =
            warren_archive::pack(dir.path(), &["kept", "link", "here"].map(PathBuf::from), &[])
                .unwrap();

        let store = FileStore::new(dir.path().join("files"), 0o711);
        let write = |target| {
            let outer = TaskFile { is_archive: true, ..file("/app", &packed, 0o555) };
            store.write(TaskId(1), false, None, &[file(target, b"new", 0o444), outer])
        };

        let written = write("/app/link").unwrap();
        assert_eq!(std::fs::read(written.join("app/link")).unwrap(), b"new");
        assert_eq!(std::fs::read(written.join("app/kept")).unwrap(), b"old");
        assert!(write("/app/here/kept").is_err());
    }
}
