//! The process runtime's on-disk layout.
//!
//! ```text
//! store/<sha256>              the binaries
//! tasks/<container name>/     one directory per task:
//!   task.json                 its specification, written once
//!   run.json  exit.json       the latest run, and how a run exited, each with the number of the run
//!   log  log.1                its output; the newest lines are in log
//!   lock                      locked by its supervisor
//!   supervisor.log            the errors of its supervisor
//!   work/                     its working directory, which only its user can read
//! changed                     written whenever a task starts or exits
//! ```
//!
//! Tasks run as their own users, who may traverse these directories and run the binaries, but can't
//! read anything else.

use crate::runtime::process::proc::{self, Process};
use crate::runtime::process::user::UserIds;
use crate::runtime::{
    Container, ContainerKey, ContainerState, Exit, Interruption, Labels, RuntimeError, unix_nanos,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io::{self, Write};
use std::net::Ipv4Addr;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

/// The runtime's root directory.
#[derive(Clone, Debug)]
pub(super) struct Root(PathBuf);

/// The specification of a task.
#[derive(Serialize, Deserialize, Debug, Clone)]
pub(super) struct TaskRecord {
    pub(super) labels: BTreeMap<String, String>,
    pub(super) address: Ipv4Addr,
    /// The stored copy of the binary.
    pub(super) program: PathBuf,
    /// The path that the copy was made from.
    pub(super) original: PathBuf,
    /// The value of `argv[0]`.
    pub(super) name: String,
    pub(super) args: Vec<String>,
    pub(super) env: BTreeMap<String, String>,
    pub(super) user: Option<UserIds>,
    pub(super) working_dir: PathBuf,
    pub(super) memory_limit: Option<u64>,
    pub(super) log_bytes_max: u64,
}

/// One run of a task.
#[derive(Serialize, Deserialize, Debug, Clone)]
pub(super) struct RunRecord {
    /// The number of the run, from 1.
    pub(super) number: u32,
    /// The boot ID when the run started. After a reboot, none of its processes exist.
    pub(super) boot: String,
    pub(super) supervisor: Process,
    pub(super) task: Process,
    pub(super) since_ms: u64,
}

/// How a run exited.
#[derive(Serialize, Deserialize, Debug, Clone)]
pub(super) struct ExitRecord {
    /// The number of the run.
    pub(super) number: u32,
    /// The exit code, or 128 plus the signal number if a signal killed the task.
    pub(super) code: i32,
    pub(super) oom: bool,
    pub(super) at_ms: u64,
}

/// One task's directory.
#[derive(Clone, Debug)]
pub(super) struct TaskDir {
    pub(super) path: PathBuf,
}

impl Root {
    pub(super) const fn new(dir: PathBuf) -> Self {
        Self(dir)
    }

    pub(super) fn make(&self) -> io::Result<()> {
        std::fs::create_dir_all(&self.0)?;

        // Whoever owns this directory controls what runs here, and its parent may be
        // world-writable.
        let found = std::fs::symlink_metadata(&self.0)?;
        if !found.is_dir() || found.uid() != rustix::process::geteuid().as_raw() {
            let owner = found.uid();
            let why = format!(
                "it is a link or belongs to user {owner}: remove it, or use another data directory"
            );
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, why));
        }

        for dir in [&self.0, &self.store(), &self.tasks()] {
            make_traversable(dir)?;
        }
        private().append(true).open(self.changed()).map(drop)
    }

    pub(super) fn store(&self) -> PathBuf {
        self.0.join("store")
    }

    pub(super) fn tasks(&self) -> PathBuf {
        self.0.join("tasks")
    }

    /// The file whose mtime says when a task last started or exited.
    pub(super) fn changed(&self) -> PathBuf {
        self.0.join("changed")
    }

    /// A container's directory, whether or not it exists.
    pub(super) fn task(&self, id: &ContainerKey) -> Result<TaskDir, RuntimeError> {
        let plain = !id.0.is_empty() && !id.0.starts_with('.') && !id.0.contains(['/', '\0']);
        if plain { Ok(TaskDir { path: self.tasks().join(&id.0) }) } else { Err(not_found(id)) }
    }

    /// All tasks whose directory is complete.
    pub(super) fn all(&self) -> io::Result<Vec<(ContainerKey, TaskDir)>> {
        let mut dirs = Vec::new();
        for entry in std::fs::read_dir(self.tasks())? {
            let name = entry?.file_name().to_string_lossy().into_owned();
            if !name.starts_with('.') {
                let path = self.tasks().join(&name);
                dirs.push((ContainerKey(name), TaskDir { path }));
            }
        }
        Ok(dirs)
    }
}

impl TaskDir {
    pub(super) fn file(&self, name: &str) -> PathBuf {
        self.path.join(name)
    }

    pub(super) fn record(&self) -> io::Result<Option<TaskRecord>> {
        read_json(&self.file("task.json"))
    }

    pub(super) fn run(&self) -> io::Result<Option<RunRecord>> {
        read_json(&self.file("run.json"))
    }

    fn exit_of(&self, run: &RunRecord) -> io::Result<Option<ExitRecord>> {
        let exit: Option<ExitRecord> = read_json(&self.file("exit.json"))?;
        Ok(exit.filter(|exit| exit.number == run.number))
    }

    /// The latest run, if it hasn't exited.
    pub(super) fn live(&self) -> io::Result<Option<RunRecord>> {
        let Some(run) = self.run()? else { return Ok(None) };
        if self.exit_of(&run)?.is_some() || run.boot != proc::boot()? {
            return Ok(None);
        }
        // The run counts as live until its exit is recorded, as long as the supervisor is still
        // running.
        let alive = run.task.is_alive() || run.supervisor.is_alive();
        Ok(alive.then_some(run))
    }

    pub(super) fn state(&self) -> io::Result<ContainerState> {
        let Some(run) = self.run()? else { return Ok(ContainerState::Created) };
        if let Some(run) = self.live()? {
            return Ok(ContainerState::Running(nanos(run.since_ms)));
        }

        let has_rebooted = run.boot != proc::boot()?;
        let interruption = has_rebooted.then_some(Interruption::Restart);

        // Read this after checking the processes, to catch an exit that was recorded in between.
        let exit = match self.exit_of(&run)? {
            Some(exit) => Exit {
                at: nanos(exit.at_ms),
                code: Some(exit.code),
                out_of_memory: exit.oom,
                interruption,
            },
            // The supervisor was killed too. The log's mtime is the best estimate of when the task
            // exited.
            None => {
                let log = std::fs::metadata(self.file("log")).and_then(|log| log.modified());
                let at = log.map_or_else(|_| nanos(run.since_ms), unix_nanos);
                Exit { at, code: None, out_of_memory: false, interruption }
            }
        };
        Ok(ContainerState::Exited(exit))
    }

    /// The task's current state. `None` if the directory is gone or isn't Warren's.
    pub(super) fn container(&self, id: &ContainerKey) -> io::Result<Option<Container>> {
        let Some(record) = self.record()? else { return Ok(None) };
        let labels = record.labels.into_iter().collect();
        let labels = match Labels::from_map(&labels) {
            Ok(labels) => labels,
            Err(error) => {
                tracing::warn!(container = %id, %error, "ignoring an invalid task directory");
                return Ok(None);
            }
        };

        Ok(Some(Container {
            id: id.clone(),
            labels,
            address: Some(record.address),
            state: self.state()?,
            writable_volumes: Vec::new(),
            health: None,
            oom_kills: None,
        }))
    }
}

/// Runs file operations on the blocking thread pool.
pub(super) async fn blocking<T: Send + 'static>(
    root: &Root,
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, RuntimeError> {
    let done = tokio::task::spawn_blocking(work).await.map_err(io::Error::other);
    done.flatten().map_err(|error| unavailable(root, &error))
}

/// Runs `read` on a task's directory and record, on the blocking thread pool. Fails if there's no
/// such task.
pub(super) async fn read_task<T: Send + 'static>(
    root: &Root,
    id: &ContainerKey,
    read: impl FnOnce(TaskDir, TaskRecord) -> io::Result<T> + Send + 'static,
) -> Result<T, RuntimeError> {
    let dir = root.task(id)?;
    let work = move || match dir.record()? {
        Some(record) => read(dir, record).map(Some),
        None => Ok(None),
    };
    blocking(root, work).await?.ok_or_else(|| not_found(id))
}

pub(super) fn unavailable(root: &Root, error: &io::Error) -> RuntimeError {
    RuntimeError::Unavailable {
        runtime: format!("the process runtime in {}", root.0.display()),
        why: error.to_string(),
    }
}

pub(super) fn not_found(id: &ContainerKey) -> RuntimeError {
    RuntimeError::NotFound { what: format!("container {id}") }
}

pub(super) fn read_json<T: DeserializeOwned>(path: &Path) -> io::Result<Option<T>> {
    match std::fs::read(path) {
        Ok(text) => serde_json::from_slice(&text)
            .map(Some)
            .map_err(|error| io::Error::other(format!("{}: {error}", path.display()))),
        // A file in place of the directory also means that the task doesn't exist.
        Err(error)
            if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) =>
        {
            Ok(None)
        }
        Err(error) => Err(io::Error::new(error.kind(), format!("{}: {error}", path.display()))),
    }
}

/// Creates a directory, if it's missing, that everyone can traverse but only Warren can list.
pub(super) fn make_traversable(path: &Path) -> io::Result<()> {
    std::fs::create_dir_all(path)?;
    // This sets the mode regardless of the umask.
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o711))
}

/// Options for files that only Warren can read. A task's environment may contain passwords, and its
/// log anything.
pub(super) fn private() -> std::fs::OpenOptions {
    let mut options = std::fs::OpenOptions::new();
    options.create(true).mode(0o600);
    options
}

/// Writes a file atomically: readers see either the old content or the new one.
pub(super) fn write_json(path: &Path, value: &impl Serialize) -> io::Result<()> {
    let new = path.with_extension("new");
    let mut file = private().write(true).truncate(true).open(&new)?;
    file.write_all(&serde_json::to_vec(value)?)?;
    file.sync_all()?;
    std::fs::rename(&new, path)
}

pub(super) fn now_ms() -> u64 {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

fn nanos(ms: u64) -> u64 {
    ms.saturating_mul(1_000_000)
}
