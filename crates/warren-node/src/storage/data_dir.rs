//! The data directory. A file lock keeps it exclusive to one process, and the kernel releases the
//! lock however that process exits.

use crate::error::{Error, Kind, Result};
use crate::storage::format::{FORMAT_FILE, check_format, has_cluster};
use nix::sys::stat::{Mode, umask};
use nix::unistd::{AccessFlags, access};
use serde::{Deserialize, Serialize};
use std::fs::{File, OpenOptions, TryLockError};
use std::io::{ErrorKind, Read, Seek, Write};
use std::net::SocketAddr;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;
use warren_core::codec::FORMAT;
use warren_drivers::private;
use warren_drivers::runtime::RuntimeKind;

const LOCK: &str = "lock";
const RUN: &str = "run.json";
const NODE: &str = "node.json";
const AGENT: &str = "agent";
const DOWN_PROBLEM: &str = "down-problem";

/// A process id has at most 7 digits on Linux.
const PID_BYTES_MAX: u64 = 16;

/// Maximum attempts to take the lock, and the delay between them. A process that's only probing the
/// lock holds it for microseconds.
const LOCK_TRIES: u32 = 5;
const LOCK_PAUSE: Duration = Duration::from_millis(20);

/// The description of a running node, in `run.json`. The command line reads it to find the node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RunInfo {
    /// The process ID.
    pub pid: u32,
    /// The ID of this node.
    pub node_id: String,
    /// `manager` or `worker`.
    pub role: String,
    /// The cluster ID.
    pub cluster_id: String,
    /// The runtime of the tasks.
    pub runtime: String,
    /// The socket of the API.
    pub socket: PathBuf,
    /// The address for other machines. Empty for a worker.
    pub address: String,
    /// The address for metrics and health. Absent if they are off.
    pub http: Option<SocketAddr>,
    /// The DNS address for this machine.
    pub dns: SocketAddr,
    /// All addresses of the DNS server.
    pub dns_all: Vec<SocketAddr>,
    /// The version of Warren.
    pub version: String,
}

/// The runtime of a node, which never changes. The node stores it in `node.json`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct StoredRuntime {
    /// The runtime of the tasks.
    pub(crate) runtime: String,
    /// The loopback addresses of its tasks, if they are processes.
    pub(crate) subnet: Option<ipnet::Ipv4Net>,
}

/// A data directory that this process has locked. Dropping it releases the lock.
#[derive(Debug)]
pub(crate) struct DataDir {
    path: PathBuf,
    /// The lock lasts as long as this file is open.
    _lock: File,
}

impl DataDir {
    /// Locks the directory, and creates it if it is missing.
    ///
    /// # Errors
    /// The directory cannot be created or written, it has another format, or another process has
    /// locked it. The error names that process.
    pub(crate) async fn claim(path: &Path) -> Result<Self> {
        // This comes first, because even taking the lock writes to the directory.
        check_format(path)?;

        ensure_writable(path)?;
        let lock = acquire_lock(path).await?;
        let claimed = Self { path: path.to_owned(), _lock: lock };
        if !has_cluster(path) {
            claimed.write_bytes(FORMAT_FILE, format!("{FORMAT}\n").as_bytes())?;
        }

        // These files may be left from an earlier run.
        claimed.delete_run_info();
        let _ = std::fs::remove_file(path.join(DOWN_PROBLEM));
        Ok(claimed)
    }

    /// The path of the directory.
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// The agent's directory.
    pub(crate) fn agent(&self) -> PathBuf {
        self.path.join(AGENT)
    }

    /// Records why taking the node down left something behind, for [`down_problem`].
    pub(crate) fn write_down_problem(&self, why: &str) {
        if let Err(failure) = self.write_bytes(DOWN_PROBLEM, why.as_bytes()) {
            tracing::warn!(why = %failure, "cannot store what is left of this node");
        }
    }

    /// Writes `run.json`, which marks the node as up.
    ///
    /// # Errors
    /// The file cannot be written.
    pub(crate) fn write_run_info(&self, run: &RunInfo) -> Result {
        self.write_json(RUN, run)
    }

    /// Deletes `run.json`.
    pub(crate) fn delete_run_info(&self) {
        let _ = std::fs::remove_file(self.path.join(RUN));
    }

    /// The runtime that the node has used before. `None` before its first run.
    ///
    /// # Errors
    /// The file exists but cannot be read.
    pub(crate) fn stored_runtime(&self) -> Result<Option<StoredRuntime>> {
        read(&self.path.join(NODE))
    }

    /// Stores the runtime for the next run.
    ///
    /// # Errors
    /// The file cannot be written.
    pub(crate) fn store_runtime(&self, runtime: &StoredRuntime) -> Result {
        self.write_json(NODE, runtime)
    }

    /// Reads a JSON file. `None` if it does not exist.
    ///
    /// # Errors
    /// The file exists but cannot be read.
    pub(crate) fn read_json<T: serde::de::DeserializeOwned>(
        &self,
        name: &str,
    ) -> Result<Option<T>> {
        read(&self.path.join(name))
    }

    /// Writes a JSON file atomically.
    ///
    /// # Errors
    /// The file cannot be written.
    pub(crate) fn write_json<T: Serialize>(&self, name: &str, value: &T) -> Result {
        let text = serde_json::to_vec_pretty(value);
        let text = text.map_err(|error| Error::new(Kind::Failed, error))?;
        self.write_bytes(name, &text)
    }

    /// Reads a text file. `None` if it does not exist.
    ///
    /// # Errors
    /// The file exists but cannot be read.
    pub(crate) fn read_text(&self, name: &str) -> Result<Option<String>> {
        let path = self.path.join(name);
        match std::fs::read_to_string(&path) {
            Ok(text) => Ok(Some(text)),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => {
                let why = format!("cannot read {}: {error}", path.display());
                Err(Error::new(Kind::Failed, why))
            }
        }
    }

    /// Writes a file that only its owner can read, creating its directory if needed.
    ///
    /// # Errors
    /// The file cannot be written.
    pub(crate) fn write_secret(&self, name: &str, bytes: &[u8]) -> Result {
        if let Some(directory) = Path::new(name).parent() {
            let directory = self.path.join(directory);
            std::fs::DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
        }
        self.write_bytes(name, bytes)
    }

    /// Deletes the log and the seal key of a former manager. The cluster no longer counts it as a
    /// manager, and a worker must not be able to decrypt the cluster's secrets. If it becomes a
    /// manager again, the other managers send it both.
    pub(crate) fn delete_manager_state(&self) {
        let log = self.path.join("raft");
        let mark = self.path.join("raft.mark");
        let seal = self.path.join("pki/seal.key");
        let deleted = [
            (&log, std::fs::remove_dir_all(&log)),
            (&mark, std::fs::remove_file(&mark)),
            (&seal, std::fs::remove_file(&seal)),
        ];

        for (path, deleted) in deleted {
            if let Err(error) = deleted
                && error.kind() != ErrorKind::NotFound
            {
                tracing::warn!(path = %path.display(), %error, "cannot delete a file of the former manager");
            }
        }
    }

    /// Writes a file atomically.
    fn write_bytes(&self, name: &str, text: &[u8]) -> Result {
        let path = self.path.join(name);
        private::replace(&path, text, 0o600).map_err(|error| {
            Error::new(Kind::Failed, format!("cannot write {}: {error}", path.display()))
        })
    }
}

/// Creates the data directory if it's missing, and checks that this process can use it. Also sets
/// the process's umask.
fn ensure_writable(path: &Path) -> Result {
    if path.exists() && !path.is_dir() {
        return Err(unusable(path, "cannot use", ErrorKind::NotADirectory.into()));
    }

    // Libraries write some of the files here, and they don't set a mode.
    umask(Mode::from_bits_truncate(0o077));
    if !path.exists() {
        let created = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(path);
        created.map_err(|error| unusable(path, "cannot create", error))?;
    }

    let needed = AccessFlags::R_OK | AccessFlags::W_OK | AccessFlags::X_OK;
    access(path, needed).map_err(|error| unusable(path, "cannot write to", error.into()))
}

/// Locks the data directory, and records this process's ID in the lock file.
async fn acquire_lock(path: &Path) -> Result<File> {
    let mut lock = OpenOptions::new()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        .open(path.join(LOCK))
        .map_err(|error| unusable(path, "cannot write to", error))?;

    match try_lock(&lock).await {
        Ok(()) => {}
        Err(TryLockError::WouldBlock) => {
            let holder = read_pid(&mut lock).map(|pid| format!(" as process {pid}"));
            let why =
                format!("Warren already runs on {}{}", path.display(), holder.unwrap_or_default());
            return Err(Error::new(Kind::Failed, why)
                .hint("stop it with `warren down`, or choose another directory with --data-dir"));
        }
        Err(TryLockError::Error(error)) => return Err(unusable(path, "cannot lock", error)),
    }

    write_pid(&mut lock).map_err(|error| unusable(path, "cannot write to", error))?;
    Ok(lock)
}

fn unusable(path: &Path, what: &str, error: std::io::Error) -> Error {
    let hint = match error.kind() {
        ErrorKind::StorageFull => "free some space, or choose another directory with --data-dir",
        ErrorKind::ReadOnlyFilesystem => {
            "make the file system writable, or choose another directory with --data-dir"
        }
        ErrorKind::NotADirectory => "choose a directory with --data-dir",
        _ => "run this as root, or choose a writable directory with --data-dir",
    };
    let why = format!("{what} the data directory {}: {error}", path.display());
    Error::new(Kind::Failed, why).hint(hint)
}

/// Takes the lock, with retries because [`running_process`] also holds it briefly.
async fn try_lock(lock: &File) -> Result<(), TryLockError> {
    for _ in 1..LOCK_TRIES {
        if let Ok(()) = lock.try_lock() {
            return Ok(());
        }
        tokio::time::sleep(LOCK_PAUSE).await;
    }
    lock.try_lock()
}

fn read<T: serde::de::DeserializeOwned>(path: &Path) -> Result<Option<T>> {
    let refuse = |why: String| {
        Error::new(Kind::Failed, format!("cannot read {}: {why}", path.display()))
            .hint("restore it from a copy, or start again with another data directory")
    };
    match std::fs::read(path) {
        Ok(text) => serde_json::from_slice(&text).map(Some).map_err(|e| refuse(e.to_string())),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(refuse(error.to_string())),
    }
}

/// Why the last node in the data directory `path` left tasks behind when it was taken down with
/// them.
pub fn down_problem(path: &Path) -> Option<String> {
    std::fs::read_to_string(path.join(DOWN_PROBLEM)).ok()
}

/// The number of tasks that the node with the data directory `path` should run, as far as its files
/// say. It need not be running.
pub async fn assigned_tasks(path: &Path) -> usize {
    warren_agent::assigned_tasks(&path.join(AGENT)).await
}

/// Whether the tasks of the node in `path` are containers. `false` if its files do not say so.
pub(crate) fn has_containers(path: &Path) -> bool {
    runtime_in(path).is_some_and(|stored| stored.runtime == RuntimeKind::Docker.to_string())
}

/// The runtime of the node in `path`, if its files name one.
pub(crate) fn runtime_in(path: &Path) -> Option<StoredRuntime> {
    read(&path.join(NODE)).ok().flatten()
}

fn write_pid(lock: &mut File) -> std::io::Result<()> {
    lock.set_len(0)?;
    lock.rewind()?;
    write!(lock, "{}", std::process::id())
}

fn read_pid(lock: &mut File) -> Option<u32> {
    let mut text = String::new();
    lock.take(PID_BYTES_MAX).read_to_string(&mut text).ok()?;
    text.trim().parse().ok()
}

/// The process that is using the data directory at `path`, and what it wrote about its run.
///
/// # Errors
/// The directory cannot be read.
pub fn running_process(path: &Path) -> Result<Option<(u32, Option<RunInfo>)>> {
    let file = path.join(LOCK);
    let mut lock = match File::open(&file) {
        Ok(lock) => lock,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(error) => {
            return Err(Error::new(
                Kind::Failed,
                format!("cannot read {}: {error}", path.display()),
            )
            .hint("run this as the user that runs Warren, usually root: sudo warren …"));
        }
    };

    match lock.try_lock_shared() {
        Ok(()) => Ok(None),
        Err(TryLockError::WouldBlock) => {
            let run = read::<RunInfo>(&path.join(RUN)).unwrap_or_default();
            Ok(read_pid(&mut lock).map(|pid| (pid, run)))
        }
        Err(TryLockError::Error(error)) => Err(error.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    #[tokio::test]
    async fn second_claim_fails_and_names_the_holder() {
        let base = tempfile::tempdir().unwrap();
        let path = base.path().join("a/data");
        assert_eq!(running_process(&path).unwrap(), None);
        let claimed = DataDir::claim(&path).await.unwrap();
        assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o700);
        let refused = DataDir::claim(&path).await.unwrap_err().to_string();
        assert!(refused.contains(&format!("process {}", std::process::id())), "{refused}");
        assert_eq!(running_process(&path).unwrap(), Some((std::process::id(), None)));
        drop(claimed);
        assert_eq!(running_process(&path).unwrap(), None);
        assert!(DataDir::claim(&path).await.is_ok());
    }

    #[tokio::test]
    async fn stored_runtime_round_trips_and_garbage_is_rejected() {
        let base = tempfile::tempdir().unwrap();
        let dir = DataDir::claim(base.path()).await.unwrap();
        assert_eq!(dir.stored_runtime().unwrap(), None);
        let subnet = "127.64.4.0/22".parse().ok();
        let kept = StoredRuntime { runtime: "process".into(), subnet };
        dir.store_runtime(&kept).unwrap();
        assert_eq!(dir.stored_runtime().unwrap(), Some(kept));
        std::fs::write(base.path().join(NODE), "{").unwrap();
        assert!(dir.stored_runtime().unwrap_err().to_string().contains("node.json"));
    }

    #[tokio::test]
    async fn non_directory_path_is_rejected_with_a_hint() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let refused = DataDir::claim(file.path()).await.unwrap_err().to_string();
        assert!(refused.contains("not a directory") && refused.contains("--data-dir"), "{refused}");
        let refused = DataDir::claim(&file.path().join("data")).await.unwrap_err().to_string();
        assert!(refused.contains("--data-dir"), "{refused}");
    }
}
