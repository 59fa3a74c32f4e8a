//! A real node: a `warren up` process with its own directory, ports and tasks, all removed when the
//! test ends.

mod command;
mod copied;
pub mod dashboard;
mod data_plane;
mod log;
mod metric;
mod runtime;

use std::fs::Permissions;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::{Command, ExitStatus};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;
use tempfile::TempDir;

pub use self::command::Said;
use self::runtime::path_text;
use crate::program::Program;
use crate::testbed::Namespace;
use crate::testbed::clock::Clock;
use crate::{http, pool, sweep, wait};

/// The address pool of a cluster in a testbed. It has a subnet for each of 256 machines.
pub const WIDE_POOL: &str = "10.210.0.0/16";
/// The port of the demo workload.
pub const PORT: u16 = 8080;
/// Benchmarks and the demo have to show the timings that users get.
const TIMINGS: &str = if cfg!(feature = "tools") { "standard" } else { "short-relaxed" };
/// The argument of `warren up` for a test of the judge or of DNS caches. Other clusters cut those
/// waits short.
pub const REAL_WAITS: &str = "--timings=relaxed";
/// The argument for a test of failure detection. Other clusters have relaxed elections and leases.
pub const QUICK_DETECTION: &str = "--timings=short";
/// The argument for a test that needs both, exactly as users get them.
pub const REAL_TIMINGS: &str = "--timings=standard";
/// A node's startup timeout. A single-node cluster needs less than a second, but longer on a busy
/// machine.
const READY_TIME_MAX: Duration = Duration::from_secs(60);
/// A node's shutdown timeout. Warren itself stops within 20s or forces an exit.
const STOP_TIME_MAX: Duration = Duration::from_secs(30);

/// What runs the tasks of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Runtime {
    /// Supervised processes on loopback addresses.
    Process,
    /// Containers of the local Docker engine.
    Docker,
}

/// The testbed machine that a node runs in. Without a seat, the node runs in the test's own
/// network.
#[derive(Clone)]
pub struct Seat {
    /// The machine's network.
    pub namespace: Arc<Namespace>,
    /// The machine's address in that network. The test uses it to reach the node.
    pub address: Ipv4Addr,
    /// The node's wall clock, or `None` for the host's.
    pub clock: Option<Clock>,
}

/// A node, running or not. Dropping it kills the process and removes its tasks, network and
/// directory.
pub struct Node {
    dir: TempDir,
    runtime: Runtime,
    pool: String,
    process_subnet: String,
    arguments: Vec<String>,
    environment: Vec<(String, PathBuf)>,
    seat: Option<Seat>,
    child: Option<Program>,
    cluster: Option<String>,
    /// The address for other nodes. It is chosen at the first start and then stays the same.
    listen: Option<String>,
    /// The address for published ports. In a testbed, the node uses all addresses of its machine.
    publish_address: Ipv4Addr,
    /// The binary to start instead of the one under test.
    program: Option<PathBuf>,
}

impl Node {
    /// Starts a single-node cluster in a new directory, and waits until it's ready.
    ///
    /// # Errors
    /// The node does not become ready in time. The message contains the end of its log.
    pub async fn start(runtime: Runtime) -> anyhow::Result<Self> {
        Self::start_with(runtime, &[]).await
    }

    /// Like [`Self::start`], with additional arguments of `warren up`.
    ///
    /// # Errors
    /// The same as for [`Self::start`].
    pub async fn start_with(runtime: Runtime, arguments: &[&str]) -> anyhow::Result<Self> {
        let mut node = Self::stopped(runtime, arguments)?;
        node.resume().await?;
        Ok(node)
    }

    /// Creates a node's directory without starting the node.
    ///
    /// # Errors
    /// The directory cannot be created.
    pub fn stopped(runtime: Runtime, arguments: &[&str]) -> anyhow::Result<Self> {
        Ok(Self {
            // Tasks run as their own users, who must be able to reach their directories in here.
            dir: tempfile::Builder::new()
                .prefix("warren-test-")
                .permissions(Permissions::from_mode(0o711))
                .tempdir()?,
            runtime,
            pool: pool::own(),
            process_subnet: pool::process_subnet(),
            environment: Vec::new(),
            arguments: arguments.iter().map(|word| (*word).to_owned()).collect(),
            seat: None,
            child: None,
            cluster: None,
            listen: None,
            publish_address: pool::loopback(),
            program: None,
        })
    }

    /// Puts the node into a machine of a testbed.
    #[must_use]
    pub fn seated(mut self, seat: Seat) -> Self {
        // The machines of a testbed have no foreign routes, so the large pool is safe.
        WIDE_POOL.clone_into(&mut self.pool);
        self.seat = Some(seat);
        self
    }

    /// Gives a node in a testbed a wall clock of its own, from its next start on.
    pub fn set_clock(&mut self, clock: Clock) {
        if let Some(seat) = &mut self.seat {
            seat.clock = Some(clock);
        }
    }

    /// Overrides the small address pool that each test gets by default.
    #[must_use]
    pub fn with_pool(mut self, pool: &str) -> Self {
        pool.clone_into(&mut self.pool);
        self
    }

    /// Makes the node trust only the certificates in this file for calls to the outside, from its
    /// next start.
    pub fn trust(&mut self, certificates: PathBuf) {
        self.environment.push(("SSL_CERT_FILE".to_owned(), certificates));
    }

    /// Sets the arguments of `warren up` for the next start.
    pub fn set_arguments(&mut self, arguments: &[&str]) {
        self.arguments = arguments.iter().map(|word| (*word).to_owned()).collect();
    }

    /// Creates the data directory before the first start, so that a test can mount something there.
    ///
    /// # Errors
    /// The directory cannot be created.
    pub fn make_data_dir(&self) -> anyhow::Result<PathBuf> {
        let path = self.data_dir();
        std::fs::create_dir_all(&path)?;
        Ok(path)
    }

    /// Starts a node that must refuse to start, and returns its output. The arguments must contain
    /// its HTTP address.
    ///
    /// # Errors
    /// The node starts anyway.
    pub async fn refused(&self, arguments: &[&str]) -> anyhow::Result<Said> {
        let dir = self.data_dir();
        let any_port = self.any_port();
        let up = ["up", "--data-dir", &path_text(&dir)?, "--runtime", self.runtime.name()];
        let ports = ["--dns", &any_port, "--listen", &any_port, "--pool", &self.pool];
        let _inside = self.seat.as_ref().map(|seat| seat.namespace.enter()).transpose()?;
        let subnet = ["--process-subnet", &self.process_subnet];
        let words = [&up[..], &ports[..], &subnet, arguments].concat();
        let ended = tokio::time::timeout(READY_TIME_MAX, self.command(&words)).await;
        let said = ended.context("it runs, and should have refused to start")??;
        ensure!(said.code != Some(0), "it ran and ended well: {said:?}");
        Ok(said)
    }

    /// Starts the node, for the first time or again, and waits until it is ready.
    ///
    /// # Errors
    /// The same as for [`Self::start`].
    pub async fn resume(&mut self) -> anyhow::Result<()> {
        ensure!(self.child.is_none(), "it runs already");
        // Remove the previous run's file, because its ports are no longer open.
        let _ = std::fs::remove_file(self.run_file());
        let seat = self.seat.as_ref();
        let any_port = self.any_port();
        let listen = match (&self.listen, seat) {
            (Some(listen), _) => listen.clone(),
            (None, Some(_)) => any_port.clone(),
            (None, None) => pool::lasting().to_string(),
        };
        let clock = seat.and_then(|seat| seat.clock.as_ref());
        let mut warren = Command::new(self.program()?);
        warren
            .arg("up")
            .arg("--data-dir")
            .arg(self.data_dir())
            .args(["--http", &any_port, "--dns", &any_port, "--listen", &listen])
            .args(["--pool", &self.pool])
            .args(["--runtime", self.runtime.name()])
            .args(self.publish_flag())
            .args(&self.arguments)
            // As a variable, so that a test's arguments and `make nightly` can override it.
            .env("WARREN_TIMINGS", std::env::var("WARREN_TIMINGS").as_deref().unwrap_or(TIMINGS))
            .env("WARREN_PROCESS_SUBNET", &self.process_subnet)
            .env("DOCKER_CONFIG", self.docker_config())
            .envs(self.environment.iter().cloned())
            .envs(clock.map(Clock::environment).unwrap_or_default());
        let child = {
            let _inside = seat.map(|seat| seat.namespace.enter()).transpose()?;
            Program::start(&mut warren, &self.log_file()).context("warren starts")?
        };
        self.child = Some(child);
        self.wait_until_ready().await.with_context(|| self.log_end())?;
        let run = self.run()?;
        let id = run.get("cluster_id").and_then(Value::as_str);
        self.cluster = Some(id.context("run.json names the cluster")?.to_owned());
        if let Some(address) = run.get("address").and_then(Value::as_str)
            && !address.is_empty()
        {
            self.listen = Some(address.to_owned());
        }
        Ok(())
    }

    /// Port 0 on the machine of the node: the kernel chooses a free port.
    fn any_port(&self) -> String {
        let address = self.seat.as_ref().map_or(Ipv4Addr::LOCALHOST, |seat| seat.address);
        SocketAddr::new(IpAddr::V4(address), 0).to_string()
    }

    async fn wait_until_ready(&mut self) -> anyhow::Result<()> {
        wait::until("the node is ready", READY_TIME_MAX, async || {
            if let Some(child) = &mut self.child
                && let Some(status) = child.0.try_wait()?
            {
                return Ok(Err(anyhow::anyhow!("warren up ended: {status}")));
            }
            let (status, text) = http::get(self.http_address()?, "/readyz").await?;
            ensure!(status == 200, "/readyz says {status}: {text}");
            Ok(Ok(()))
        })
        .await?
    }

    /// The data directory.
    pub fn data_dir(&self) -> PathBuf {
        self.dir.path().join("data")
    }

    /// The directory for its tasks' binaries, directories and files, if they're processes.
    pub fn tasks_dir(&self) -> PathBuf {
        self.dir.path().join("data-tasks")
    }

    /// A path for the test's own files, which is removed with the node.
    pub fn scratch(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// The address of `/metrics` and `/readyz`.
    ///
    /// # Errors
    /// The node has not written its addresses yet.
    pub fn http_address(&self) -> anyhow::Result<SocketAddr> {
        self.address("http")
    }

    /// The address of its DNS server.
    ///
    /// # Errors
    /// The same as for [`Self::http_address`].
    pub fn dns_address(&self) -> anyhow::Result<SocketAddr> {
        self.address("dns")
    }

    /// The content of `run.json`, which the node writes when its ports are open.
    ///
    /// # Errors
    /// The node has not written the file yet.
    pub fn run(&self) -> anyhow::Result<Value> {
        let text = std::fs::read(self.run_file()).context("no run.json")?;
        Ok(serde_json::from_slice(&text)?)
    }

    fn address(&self, key: &str) -> anyhow::Result<SocketAddr> {
        let run = self.run()?;
        let text = run.get(key).and_then(Value::as_str);
        Ok(text.with_context(|| format!("run.json has no {key}: {run}"))?.parse()?)
    }

    /// Kills the node to simulate a crash. Its tasks keep running.
    ///
    /// # Errors
    /// The node is not running.
    pub fn crash(&mut self) -> anyhow::Result<()> {
        drop(self.child.take().context("it does not run")?);
        Ok(())
    }

    /// Makes the process abort, as after an internal error. Returns its exit status.
    ///
    /// # Errors
    /// The node is not running.
    pub fn abort(&mut self) -> anyhow::Result<ExitStatus> {
        let mut child = self.child.take().context("it does not run")?;
        kill(Pid::from_raw(child.0.id().try_into()?), Signal::SIGABRT)?;
        Ok(child.0.wait()?)
    }

    /// Suspends the process to simulate a hung machine, or resumes it.
    ///
    /// # Errors
    /// The node is not running.
    pub fn hang(&self, hangs: bool) -> anyhow::Result<()> {
        let child = self.child.as_ref().context("it does not run")?;
        crate::testbed::processes::hang(child.0.id(), hangs)
    }

    /// The ID of the node's process.
    ///
    /// # Errors
    /// The node is not running.
    pub fn pid(&self) -> anyhow::Result<u32> {
        Ok(self.child.as_ref().context("it does not run")?.0.id())
    }

    /// Whether the node was started and has exited by itself. It can then be resumed.
    ///
    /// # Errors
    /// The state of the process cannot be read.
    pub fn has_ended(&mut self) -> anyhow::Result<bool> {
        let ended = match &mut self.child {
            Some(child) => child.0.try_wait()?.is_some(),
            None => false,
        };
        if ended {
            self.child = None;
        }
        Ok(ended)
    }

    /// Waits until the process has exited. `warren down` returns a moment earlier, when the data
    /// directory is free.
    ///
    /// # Errors
    /// It keeps running.
    pub async fn exited(&mut self) -> anyhow::Result<()> {
        let exited = async || self.has_ended()?.then_some(()).context("it's still running");
        wait::until("the node exits", STOP_TIME_MAX, exited).await
    }

    /// Tells the node to stop, and waits for it to exit.
    ///
    /// # Errors
    /// The node is not running, or does not end in time.
    pub async fn stop(&mut self) -> anyhow::Result<ExitStatus> {
        let child = self.child.as_mut().context("it does not run")?;
        let status = child.stop("warren stops", STOP_TIME_MAX).await?;
        self.child = None;
        Ok(status)
    }

    /// Sets the address for other nodes, from the next start on.
    pub fn listen_at(&mut self, address: &str) {
        self.listen = Some(address.to_owned());
    }

    /// The address for other nodes. Known after the node has run as a manager.
    #[must_use]
    pub fn listen(&self) -> &str {
        self.listen.as_deref().unwrap_or_default()
    }

    /// The cluster's id, as in the labels of its containers.
    pub fn cluster(&self) -> Option<&str> {
        self.cluster.as_deref()
    }

    /// The path of the file that [`Self::run`] reads.
    #[must_use]
    pub fn run_file(&self) -> PathBuf {
        self.data_dir().join("run.json")
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if std::thread::panicking() {
            crate::say(&self.log_end());
        } else {
            self.print_notable_lines();
        }
        self.child = None;
        sweep::processes_below(self.dir.path());
        // A testbed removes the containers of its engines itself.
        if let (Runtime::Docker, Some(cluster), None) = (self.runtime, &self.cluster, &self.seat) {
            sweep::containers_of(cluster);
        }
        sweep::memory_of(&self.data_dir().join("agent/files"));
        sweep::memory_of(&self.tasks_dir().join("files"));
    }
}
