//! Finds, starts and stops data plane processes. Each listens on a socket in the data directory's
//! `proxy` subdirectory, which only the node's user can open.

use super::OpenSockets;
use crate::DATA_PLANE;
use crate::error::{Error, Kind, Result};
use nix::unistd::{User, geteuid};
use rustix::fs::{Mode, OFlags};
use rustix::process::{Pid, Signal};
use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;
use tokio::process::{Child, Command};
use tokio::time::{sleep, timeout};
use warren_drivers::private;
use warren_drivers::runtime::process::kill_orphaned_listeners;
use warren_proxy::control::{self, Channel, SocketName};
use warren_wire::internal;
use warren_wire::internal::from_data_plane::Message;
use warren_wire::internal::to_data_plane;

/// The subdirectory of the data directory that holds the data planes' sockets.
const SOCKET_DIR: &str = "proxy";

/// The user of the data plane, if the machine has one with this name.
const USER: &str = "warren-proxy";

/// The user and group of the data plane on machines without [`USER`]. No task has this ID: theirs
/// begin right after it.
const USER_ID: u32 = 0x7f3f_ffff;

/// Timeout for a data plane's hello. A new process needs a few milliseconds, or longer on a busy
/// machine.
const HELLO_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a data plane may take to exit immediately, and how often the node polls for that.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);
const EXIT_CHECK_INTERVAL: Duration = Duration::from_millis(5);

/// Maximum hello messages in which a data plane lists its sockets, enough for more than a process
/// can open by default.
const HELLOS_MAX: usize = 1_000;

/// A running data plane, connected to this process.
pub(super) struct Running {
    pub(super) path: PathBuf,
    pub(super) channel: Channel,
    /// Identifies the binary and settings that it runs with. Empty if it's new.
    pub(super) program: String,
    /// Whether it has the version of this process.
    pub(super) is_same_version: bool,
    /// The traffic epoch that it uses, or 0 before the first one.
    pub(super) epoch: u64,
    /// Whether another data plane has replaced it.
    pub(super) is_retiring: bool,
    /// The names of the sockets that it has.
    pub(super) sockets: BTreeSet<SocketName>,
}

/// What data planes hand over to the next node process. A port stays open as long as anyone holds
/// its socket, so only [`Sockets`](super::sockets::Sockets) may keep these.
#[derive(Default)]
pub(super) struct Handover {
    pub(super) sockets: OpenSockets,
    /// The certificates for routes. Absent before the first ones.
    pub(super) certificates: Option<internal::Certificates>,
}

/// The sockets of all data planes that may run.
fn paths(data_dir: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(data_dir.join(SOCKET_DIR)).into_iter().flatten();
    entries.flatten().map(|entry| entry.path()).collect()
}

/// Opens the socket directory with `O_PATH`. A data plane uses the handle to check that the data
/// directory still exists, and can do nothing else with it.
///
/// # Errors
/// The directory doesn't exist.
pub(super) fn directory(data_dir: &Path) -> io::Result<OwnedFd> {
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    Ok(rustix::fs::open(data_dir.join(SOCKET_DIR), flags, Mode::empty())?)
}

/// Connects to the data plane at `path`.
async fn connect(path: &Path) -> io::Result<(Running, Handover)> {
    let connected = async {
        let channel = Channel::connect(path).await?;
        let (hello, handover) = receive_hello(&channel).await?;
        let running = Running {
            path: path.to_owned(),
            channel,
            program: hello.program,
            is_same_version: hello.version == env!("CARGO_PKG_VERSION"),
            epoch: hello.epoch,
            is_retiring: hello.retiring,
            sockets: handover.sockets.keys().copied().collect(),
        };
        Ok::<_, io::Error>((running, handover))
    };
    let connected = timeout(HELLO_TIMEOUT, connected).await;
    connected.unwrap_or_else(|_| Err(ErrorKind::TimedOut.into()))
}

/// Receives the data plane's hello, along with its sockets and certificates.
async fn receive_hello(channel: &Channel) -> io::Result<(internal::DataPlaneHello, Handover)> {
    let mut handover = Handover::default();
    for _ in 0..HELLOS_MAX {
        let received = channel.receive::<internal::FromDataPlane>().await?;
        let (message, sockets) = received.ok_or(ErrorKind::UnexpectedEof)?;
        let Some(Message::Hello(mut hello)) = message.message else {
            return Err(io::Error::other("the data plane does not begin with its hello"));
        };

        for (name, socket) in hello.sockets.iter().zip(sockets) {
            match SocketName::of(name, &socket) {
                Some(name) => {
                    handover.sockets.insert(name, Arc::new(socket));
                }
                None => tracing::warn!("the data plane returned another socket"),
            }
        }
        if handover.certificates.is_none() {
            handover.certificates = hello.certificates.take();
        }

        if !hello.more {
            return Ok((hello, handover));
        }
    }
    Err(io::Error::other("the hello of the data plane does not end"))
}

/// Finds and connects to the running data planes of the node in `data_dir`. One that doesn't
/// respond, or that belongs to an earlier data directory at this path, is killed, because it holds
/// ports that this node needs.
pub(super) async fn find(data_dir: &Path) -> (Vec<Running>, Handover) {
    match kill_orphaned_listeners(&data_dir.join(SOCKET_DIR)) {
        Ok(false) => {}
        Ok(true) => tracing::info!("stopped the data plane of an earlier data directory"),
        Err(error) => tracing::warn!(%error, "cannot stop an earlier data plane"),
    }

    let mut instances = Vec::new();
    let mut merged_handover = Handover::default();
    for path in paths(data_dir) {
        match connect(&path).await {
            Ok((running, handover)) => {
                instances.push(running);
                merged_handover.sockets.extend(handover.sockets);
                merged_handover.certificates =
                    merged_handover.certificates.or(handover.certificates);
            }
            Err(error) => {
                if !is_gone(&error) {
                    tracing::warn!(path = %path.display(), %error, "a data plane does not respond, killing it");
                }
                kill_now(&path, &mut None).await;
            }
        }
    }
    (instances, merged_handover)
}

/// Whether the error means a stale socket file, left by a data plane that's no longer running.
fn is_gone(error: &io::Error) -> bool {
    error.kind() == ErrorKind::ConnectionRefused
}

/// Starts a data plane, and connects to it. `child` becomes its process.
///
/// # Errors
/// It failed to start. The error is a human-readable reason.
pub(super) async fn start(data_dir: &Path, child: &mut Option<Child>) -> Result<Running, String> {
    let (path, process) =
        spawn(data_dir).map_err(|error| format!("its process does not start: {error}"))?;
    let pid = process.id().and_then(|id| Pid::from_raw(id.cast_signed()));
    *child = Some(process);
    let running = connect_or_kill(&path, child).await?;

    // It has started a session of its own by now, and lacks the privilege to raise that one's
    // priority.
    if let Some(pid) = pid {
        warren_drivers::priority::extend_to_session(pid);
    }
    Ok(running)
}

/// Connects to the data plane at `path`, killing it if it doesn't respond. `child` is its process,
/// unless an earlier node process started it.
///
/// # Errors
/// It didn't respond. The error is a human-readable reason.
pub(super) async fn connect_or_kill(
    path: &Path,
    child: &mut Option<Child>,
) -> Result<Running, String> {
    match connect(path).await {
        // This process already has all sockets of its data planes.
        Ok((running, _)) => Ok(running),
        Err(error) => Err(format!("{error}{}", kill_now(path, child).await)),
    }
}

/// Kills the data plane at `path` if it's still running, and deletes its socket file. `child` is as
/// in [`connect_or_kill`]. Returns the exit status, formatted as a suffix for an error message.
pub(super) async fn kill_now(path: &Path, child: &mut Option<Child>) -> String {
    let mut suffix = String::new();
    if let Some(mut child) = child.take() {
        // This is a no-op if the process has already exited.
        let _ = child.start_kill();
        if let Ok(Ok(status)) = timeout(EXIT_TIMEOUT, child.wait()).await {
            suffix = format!(" ({status})");
        }
    } else if let Err(error) = kill_listener(path).await {
        tracing::warn!(path = %path.display(), %error, "a data plane does not end");
    }
    let _ = std::fs::remove_file(path);
    suffix
}

/// Kills the data plane listening at `path`, and waits for it to exit. This works even if it hangs,
/// because the kernel still accepts connections and reports the peer's PID.
async fn kill_listener(path: &Path) -> io::Result<()> {
    let killed = async {
        while let Ok(channel) = Channel::connect(path).await {
            kill(channel.peer());
            sleep(EXIT_CHECK_INTERVAL).await;
        }
    };
    timeout(EXIT_TIMEOUT, killed).await.map_err(|_| ErrorKind::TimedOut.into())
}

/// Kills `process` if it's a data plane.
pub(super) fn kill(process: Option<Pid>) {
    if let Some(process) = process.filter(|process| is_data_plane(*process)) {
        let _ = rustix::process::kill_process(process, Signal::KILL);
    }
}

/// Whether `process` is a data plane and known to have no runnable thread.
pub(super) fn is_idle(process: Option<Pid>) -> bool {
    let Some(process) = process.filter(|process| is_data_plane(*process)) else { return false };
    let threads = std::fs::read_dir(format!("/proc/{}/task", process.as_raw_pid()));
    let Ok(threads) = threads else { return false };

    // In `stat`, the state follows the command name, which is in parentheses.
    let stats = threads.flatten().map(|thread| std::fs::read_to_string(thread.path().join("stat")));
    !stats.flatten().any(|stat| stat.contains(") R "))
}

/// Whether a process is a data plane. Until it listens, the kernel reports the node process that
/// spawned it as the peer.
fn is_data_plane(process: Pid) -> bool {
    let line = std::fs::read(format!("/proc/{}/cmdline", process.as_raw_pid()));
    line.is_ok_and(|line| line.split(|byte| *byte == 0).any(|arg| arg == DATA_PLANE.as_bytes()))
}

fn spawn(data_dir: &Path) -> io::Result<(PathBuf, Child)> {
    let dir = data_dir.join(SOCKET_DIR);
    private::directory(&dir, private::OWN)?;
    // Keep the names short, since a socket path is limited to 107 bytes.
    let mut paths = (1_u32..).map(|number| dir.join(number.to_string()));
    let path = paths.find(|path| !path.exists()).ok_or(ErrorKind::AlreadyExists)?;
    let listener = control::listen(&path)?;

    // This is the running binary, even after an upgrade has replaced the file.
    let mut command = Command::new("/proc/self/exe");
    command.arg0("warren").arg(DATA_PLANE).env_clear().current_dir("/");
    // Inherit the node's stderr: a pipe would break when the node process exits.
    command.stdin(listener).stdout(Stdio::null());
    if let Some((user, group)) = user() {
        command.args([user.to_string(), group.to_string()]);
    }

    match command.spawn() {
        Ok(child) => Ok((path, child)),
        Err(error) => {
            let _ = std::fs::remove_file(&path);
            Err(error)
        }
    }
}

/// The user and the group of the data plane. Without root, they are those of this process.
fn user() -> Option<(u32, u32)> {
    if !geteuid().is_root() {
        return None;
    }
    match User::from_name(USER) {
        Ok(Some(user)) => Some((user.uid.as_raw(), user.gid.as_raw())),
        Ok(None) | Err(_) => Some((USER_ID, USER_ID)),
    }
}

/// Identifies the running binary. An upgrade replaces the file, which changes the result.
///
/// # Errors
/// `/proc/self/exe` can't be read.
pub(super) fn program() -> io::Result<String> {
    let file = std::fs::metadata("/proc/self/exe")?;
    Ok(format!("{}:{}:{}.{}", file.dev(), file.ino(), file.mtime(), file.mtime_nsec()))
}

/// Stops the data planes of the node with this data directory, which must not be running. That
/// takes down this machine's DNS and published ports. Returns whether there were any.
///
/// # Errors
/// A data plane doesn't exit.
pub async fn stop_data_plane(data_dir: &Path) -> Result<bool> {
    let mut was_running = false;
    for path in paths(data_dir) {
        let exited = match connect(&path).await {
            Ok((running, _)) => request_exit(&running).await,
            Err(error) => Err(error),
        };
        was_running |= !exited.as_ref().is_err_and(is_gone);

        // A hung process won't react to the message.
        let exited = if exited.is_err() { kill_listener(&path).await } else { exited };
        exited.map_err(|error| {
            let shown = path.display();
            Error::new(Kind::Unfinished, format!("cannot stop the data plane at {shown}: {error}"))
                .hint("find its process, `warren __data-plane`, with `ps`, and kill it with `kill -9`")
        })?;
        let _ = std::fs::remove_file(&path);
    }
    Ok(was_running)
}

async fn request_exit(Running { path, channel, .. }: &Running) -> io::Result<()> {
    let message = Some(to_data_plane::Message::Exit(internal::Exit {}));
    let exited = async {
        channel.send(&internal::ToDataPlane { message }, &[]).await?;
        while let Ok(Some(_)) = channel.receive::<internal::FromDataPlane>().await {}
        // The process closes its ports on exit, just after it closes its control socket.
        while Channel::connect(path).await.is_ok() {
            sleep(EXIT_CHECK_INTERVAL).await;
        }
        Ok::<_, io::Error>(())
    };
    timeout(EXIT_TIMEOUT, exited).await.unwrap_or_else(|_| Err(ErrorKind::TimedOut.into()))
}
