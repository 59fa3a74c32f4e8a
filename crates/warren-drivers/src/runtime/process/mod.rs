//! Runs services as supervised processes, for machines without a container engine.
//!
//! # What a task gets
//! An image is the path of an executable. [`resolve`](ContainerRuntime::resolve) copies it into a
//! store in the data directory under its SHA-256, and tasks run that copy, so a rollback runs
//! exactly the earlier binary. The image is always what runs: the first word of a template's
//! `command` only sets `argv[0]`, and the other words and `args` are the arguments. Each task has
//! its own process group, and its own empty working directory unless `working_dir` names another.
//! Its environment is exactly [`ContainerSpec::environment`] and `TMPDIR`. It listens on
//! `WARREN_ADDRESS`, its own loopback address.
//!
//! # Task privileges
//! If Warren runs as root, each task gets its own user, with no supplementary groups, and can't
//! gain privileges. It can read whatever is world-readable. A template can name another user, but
//! only API callers with the `host` permission may set one. If Warren doesn't run as root, tasks
//! run as Warren's own user.
//!
//! # What a task does not get
//! There's no container-style isolation. A task sees the machine's world-readable files, its
//! process names and its network, and uses its DNS settings. CPU and PID limits aren't enforced.
//! Memory limits are, but by the supervisor polling four times a second, so a task can briefly
//! exceed its limit before it's killed. Mounts, host ports and real-time stop signals are refused.
//! This runtime is for development, tests and single-tenant machines.
//!
//! # How tasks outlive Warren
//! Each task has a supervisor: a process running the same binary in its own session
//! ([`supervise_main`]). It starts the task, writes its output to the log files and records how it
//! exited. All state lives in files in the task's directory, which are written atomically so that a
//! restarted Warren can rely on them. Processes are identified by PID, start time and boot ID,
//! since PIDs get reused.

mod attach;
mod command;
mod exec;
mod files;
mod lifecycle;
mod listeners;
mod logs;
mod observe;
mod proc;
mod store;
mod supervise;
mod tty;
mod user;

pub use listeners::{kill_listeners, kill_orphaned_listeners, listener_at};
pub use supervise::supervise_main;
pub use user::owner;

use self::files::Root;
use crate::runtime::{
    BoxStream, Container, ContainerKey, ContainerRuntime, ContainerSpec, ExecSession, ExecSpec,
    LogLine, LogOptions, NetworkSpec, PullProgress, RuntimeError, RuntimeInfo, Scope, Stats,
};
use async_trait::async_trait;
use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;
use tokio::sync::watch;
use warren_core::smoke::Sockets;
use warren_core::spec::{Image, PinnedImage, PullPolicy, Signal};
use warren_core::units::Bytes;

/// Options for the process runtime.
#[derive(Clone, Debug)]
pub struct ProcessOptions {
    /// The cluster and node whose tasks this runtime manages.
    pub scope: Scope,
    /// The runtime's directory, which is created if it's missing.
    pub dir: PathBuf,
    /// The command that calls [`supervise_main`], to which Warren appends the supervisor's
    /// arguments. Using `/proc/self/exe` runs the current binary even after its file has been
    /// replaced.
    pub supervisor: Vec<OsString>,
    /// Maximum log size per task. The log is rotated across two files, older deleted first.
    pub log_bytes_max: Bytes,
}

/// Supervised processes on this machine.
#[derive(Debug)]
pub struct Process {
    root: Root,
    options: ProcessOptions,
}

impl Process {
    /// Opens the runtime, and creates its directories if they're missing. Existing tasks stay.
    ///
    /// # Errors
    /// [`RuntimeError::Unavailable`] if the directory can't be written.
    pub async fn open(options: ProcessOptions) -> Result<Self, RuntimeError> {
        let root = Root::new(options.dir.clone());
        let made = root.clone();
        files::blocking(&root, move || made.make()).await?;
        Ok(Self { root, options })
    }
}

#[async_trait]
impl ContainerRuntime for Process {
    async fn info(&self) -> Result<RuntimeInfo, RuntimeError> {
        files::blocking(&self.root, observe::info).await
    }

    async fn prepare_network(&self, spec: &NetworkSpec) -> Result<(), RuntimeError> {
        lifecycle::check_network(spec)
    }

    async fn resolve(&self, image: &Image, _pull: PullPolicy) -> Result<PinnedImage, RuntimeError> {
        store::resolve(&self.root, image).await
    }

    async fn pull(
        &self,
        image: &PinnedImage,
        name: &Image,
        _progress: &watch::Sender<PullProgress>,
    ) -> Result<(), RuntimeError> {
        store::pull(&self.root, image, name).await
    }

    async fn create(&self, spec: &ContainerSpec) -> Result<ContainerKey, RuntimeError> {
        lifecycle::create(&self.root, &self.options, spec).await
    }

    async fn start_attached(
        &self,
        container: &ContainerKey,
        _tty: Option<crate::runtime::TtySize>,
        _stdin: bool,
    ) -> Result<ExecSession, RuntimeError> {
        attach::start(self, container).await
    }

    async fn start(&self, container: &ContainerKey) -> Result<(), RuntimeError> {
        lifecycle::start(&self.root, &self.options, container).await
    }

    async fn stop(
        &self,
        container: &ContainerKey,
        signal: Option<Signal>,
        timeout: Duration,
    ) -> Result<(), RuntimeError> {
        lifecycle::stop(&self.root, container, signal, timeout).await
    }

    async fn kill(&self, container: &ContainerKey) -> Result<(), RuntimeError> {
        lifecycle::kill(&self.root, container).await
    }

    async fn remove(&self, container: &ContainerKey) -> Result<(), RuntimeError> {
        lifecycle::remove(&self.root, container).await
    }

    async fn list(&self) -> Result<Vec<Container>, RuntimeError> {
        observe::list(&self.root, &self.options.scope).await
    }

    async fn inspect(&self, container: &ContainerKey) -> Result<Container, RuntimeError> {
        observe::inspect(&self.root, container).await
    }

    async fn logs(
        &self,
        container: &ContainerKey,
        options: LogOptions,
    ) -> Result<BoxStream<LogLine>, RuntimeError> {
        logs::read(&self.root, container, options).await
    }

    async fn exec(
        &self,
        container: &ContainerKey,
        spec: ExecSpec,
    ) -> Result<ExecSession, RuntimeError> {
        exec::exec(&self.root, &self.options, container, spec).await
    }

    async fn stats(&self, container: &ContainerKey) -> Result<Stats, RuntimeError> {
        observe::stats(&self.root, container).await
    }

    async fn processes(&self, container: &ContainerKey) -> Result<Vec<u32>, RuntimeError> {
        observe::processes(&self.root, container).await
    }

    async fn sockets(&self, container: &ContainerKey) -> Result<Option<Sockets>, RuntimeError> {
        observe::sockets(&self.root, container).await
    }

    async fn events(&self) -> Result<BoxStream<()>, RuntimeError> {
        Ok(observe::events(&self.root, &self.options.scope))
    }

    async fn pin(&self, image: &PinnedImage, _: &Image) -> Result<(), RuntimeError> {
        store::check(&self.root, image).await
    }

    async fn cleanup(&self, keep: &[PinnedImage]) -> Result<Vec<PinnedImage>, RuntimeError> {
        store::cleanup(&self.root, keep).await
    }
}
