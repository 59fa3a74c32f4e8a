//! A Docker engine for one testbed machine. It has its own network, files, socket and cgroup, so a
//! test can stop or kill it without affecting other containers.

use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use bollard::{ClientVersion, Docker};

use super::namespace::Namespace;
use super::{HUB, NotHere, processes, tool};
use crate::program::Program;
use crate::wait;

/// The script that `test/helpers/setup` writes to start a current engine.
const CURRENT: &str = "dockerd-current";
/// An engine's startup timeout. One takes a second, but three at once on a busy machine take
/// longer.
const START_TIME_MAX: Duration = Duration::from_secs(60);
/// An engine's shutdown timeout. The engine gives its containers 15s to stop.
const STOP_TIME_MAX: Duration = Duration::from_secs(60);
/// The timeout for engine requests, in seconds.
const REQUEST_S_MAX: u64 = 60;

/// Which engine a machine runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// The one that's installed on this machine.
    Installed,
    /// A current one, which `test/helpers/setup` unpacks, with the classic image store.
    Classic,
    /// A current one with the containerd image store.
    Containerd,
}

/// A Docker engine, running or not. Its containers outlive this value, and the testbed removes
/// them.
pub struct Engine {
    namespace: Arc<Namespace>,
    dir: PathBuf,
    kind: Kind,
    live_restore: bool,
    child: Option<Program>,
}

impl Engine {
    /// Starts an engine in a namespace and waits until it responds.
    ///
    /// # Errors
    /// [`NotHere`] if no engine is installed or this machine cannot start one.
    pub(super) async fn start(
        namespace: Arc<Namespace>,
        dir: PathBuf,
        kind: Kind,
        live_restore: bool,
    ) -> anyhow::Result<Self> {
        tool::find("dockerd")?;
        if matches!(kind, Kind::Classic | Kind::Containerd) {
            tool::find(CURRENT)?;
        }
        std::fs::create_dir_all(&dir)?;
        // With this machine's configuration, the engine would share its files with the machine's
        // own engine.
        let mut config = serde_json::json!({ "insecure-registries": [format!("{HUB}/32")] });
        if matches!(kind, Kind::Classic | Kind::Containerd) {
            config["features"]["containerd-snapshotter"] = (kind == Kind::Containerd).into();
        }
        std::fs::write(dir.join("daemon.json"), config.to_string())?;
        let mut engine = Self { namespace, dir, kind, live_restore, child: None };
        engine.resume().await.map_err(|error| NotHere(format!("no engine starts: {error:#}")))?;
        Ok(engine)
    }

    /// Restarts the engine after a stop or a kill, and waits until it responds.
    ///
    /// # Errors
    /// The engine is already running, or does not respond in time. The message contains the end of
    /// its log.
    pub async fn resume(&mut self) -> anyhow::Result<()> {
        ensure!(self.child.is_none(), "it runs already");
        let mut dockerd = match self.kind {
            Kind::Installed => Command::new("dockerd"),
            Kind::Classic | Kind::Containerd => Command::new(CURRENT),
        };
        let bus = self.dir.with_file_name("bus");
        dockerd
            // A test can install helpers, such as a GPU hook, beside the socket.
            .env("PATH", format!("{}:{}", std::env::var("PATH")?, self.dir.display()))
            // Docker finds its own machine's firewalld there, and never the real machine's.
            .env("DBUS_SYSTEM_BUS_ADDRESS", format!("unix:path={}", bus.display()))
            .arg("--config-file")
            .arg(self.dir.join("daemon.json"))
            .arg("--data-root")
            .arg(self.dir.join("data"))
            .arg("--exec-root")
            .arg(self.dir.join("exec"))
            .arg("--pidfile")
            .arg(self.dir.join("pid"))
            // Under systemd, the default driver would want a slice.
            .arg("--exec-opt=native.cgroupdriver=cgroupfs")
            .arg("--cgroup-parent")
            .arg(self.group())
            .arg("--host")
            .arg(format!("unix://{}", self.socket().display()));
        if self.live_restore {
            dockerd.arg("--live-restore");
        }
        let child = {
            let _inside = self.namespace.enter()?;
            Program::start(&mut dockerd, &self.log_file()).context("dockerd")?
        };
        self.child = Some(child);
        self.wait_until_ready().await
    }

    async fn wait_until_ready(&mut self) -> anyhow::Result<()> {
        let answered = wait::until("the engine is up", START_TIME_MAX, async || {
            if let Some(status) = self.child.as_mut().context("a child")?.0.try_wait()? {
                // The engine has exited. Waiting longer would only hide the reason.
                return Ok(Err(status));
            }
            self.client()?.ping().await?;
            Ok(Ok(()))
        })
        .await;
        let log = || std::fs::read_to_string(self.log_file()).unwrap_or_default();
        let end = |log: String| log.lines().last().unwrap_or_default().to_owned();
        match answered {
            Ok(Ok(())) => Ok(()),
            Ok(Err(status)) => bail!("dockerd ended with {status}: {}", end(log())),
            Err(error) => Err(error.context(end(log()))),
        }
    }

    /// Tells the engine to stop, and waits for it to exit.
    ///
    /// # Errors
    /// The engine is not running, or does not end in time.
    pub async fn stop(&mut self) -> anyhow::Result<ExitStatus> {
        let child = self.child.as_mut().context("it does not run")?;
        let status = child.stop("the engine stops", STOP_TIME_MAX).await?;
        self.child = None;
        Ok(status)
    }

    /// Kills the engine to simulate a crash. Its containers and their shims keep running.
    ///
    /// # Errors
    /// The engine is not running, or its containerd does not end.
    pub async fn crash(&mut self) -> anyhow::Result<()> {
        drop(self.child.take().context("it does not run")?);
        // The kernel kills containerd along with the engine. If the host's init is slow to reap the
        // zombie, its PID stays in use, and the next engine would assume that containerd is running
        // and wait for it.
        let note = self.dir.join("exec/containerd/containerd.pid");
        let containerd: u32 = std::fs::read_to_string(&note)?.trim().parse()?;
        wait::until("containerd ends with its engine", STOP_TIME_MAX, async || {
            ensure!(processes::has_ended(containerd), "process {containerd} runs");
            Ok(())
        })
        .await?;
        Ok(std::fs::remove_file(note)?)
    }

    /// Suspends all of the engine's threads so that it hangs, or resumes them.
    ///
    /// # Errors
    /// The engine is not running.
    pub fn hang(&self, hangs: bool) -> anyhow::Result<()> {
        let child = self.child.as_ref().context("it does not run")?;
        processes::hang(child.0.id(), hangs)
    }

    /// The path of the engine's socket.
    #[must_use]
    pub fn socket(&self) -> PathBuf {
        self.dir.join("docker.sock")
    }

    /// A client of the engine.
    ///
    /// # Errors
    /// The path of the socket is invalid.
    pub fn client(&self) -> anyhow::Result<Docker> {
        let socket = self.socket();
        let socket = socket.to_str().context("a path of plain letters")?;

        // The engine may not be up yet, so there's no negotiating. Every engine of the tests has
        // Docker 20.10's API.
        let version = ClientVersion { major_version: 1, minor_version: 41 };
        Ok(Docker::connect_with_unix(socket, REQUEST_S_MAX, &version)?)
    }

    pub(super) fn leave_standing(&mut self) {
        // Dropping the program would kill it.
        std::mem::forget(self.child.take());
    }

    fn group(&self) -> String {
        // .../warren-bed-ID/MACHINE/docker
        let bed = self.dir.ancestors().nth(2).unwrap_or_else(|| Path::new("/"));
        processes::group(bed)
    }

    fn log_file(&self) -> PathBuf {
        self.dir.join("log")
    }
}
