//! Reaches servers with the system's `ssh`, so that the user's keys, jump hosts and host key checks
//! apply (ADR-052).
//!
//! Everything for one server shares a multiplexed connection, which stays open for a minute. So a
//! passphrase or a security key is asked for once, and a series of commands doesn't pay for a
//! handshake each.

pub mod binary;
mod report;
mod server;

pub use report::{Member, Report};
pub use server::{Server, quote};

use crate::client::contexts;
use crate::error::{Error, Exit, Result};
use std::fs::DirBuilder;
use std::io::{self, Read as _, Seek as _};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::os::fd::OwnedFd;
use std::os::unix::fs::DirBuilderExt as _;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncWriteExt as _;
use tokio::process::Command;
use tokio::time::timeout;
use warren_wire::pki::{Via, hex, sha256};

/// These overrule the user's configuration, which may be meant for interactive logins.
const OPTIONS: [&str; 10] = [
    "-oControlMaster=auto",
    "-oControlPersist=60",
    "-oConnectTimeout=15",
    "-oServerAliveInterval=5",
    "-oServerAliveCountMax=3",
    "-oClearAllForwardings=yes",
    "-oForwardAgent=no",
    "-oForwardX11=no",
    "-oRemoteCommand=none",
    "-T",
];
/// The exit code for `ssh`'s own errors.
const SSH_FAILED: i32 = 255;
/// The timeout for logging in, which may include a person's typing.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(300);
/// The timeout for a command. The slowest ones install Docker or upload the binary.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(1_800);
/// The timeout for reading the user's configuration, which may run commands.
const CONFIG_TIMEOUT: Duration = Duration::from_secs(5);
/// How much of a command's output is read.
const OUTPUT_BYTES_MAX: u64 = 1 << 20;
/// The longest path for a control socket: macOS allows 103 bytes, and `ssh` first appends 17.
const CONTROL_PATH_BYTES_MAX: usize = 86;

/// Checks what the user typed, and returns it as `ssh` takes it.
///
/// # Errors
/// It's empty, or could be taken for an option.
pub fn destination(text: &str) -> Result<String, String> {
    if text.is_empty() || text.starts_with('-') || text.contains(char::is_whitespace) {
        return Err(format!(
            "{text:?} is not a server: write it as for ssh, as in root@one.example"
        ));
    }

    // `ssh` itself only takes a port in a URL.
    let has_port = text.split_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
    Ok(if has_port { format!("ssh://{text}") } else { text.to_owned() })
}

/// The hostname or address that `ssh` connects to for `destination`, which may be an alias. `None`
/// if it can't tell.
pub async fn hostname(destination: &str) -> Option<String> {
    let mut command = Command::new("ssh");
    command.args(["-G", "--", destination]).stdin(Stdio::null()).kill_on_drop(true);
    let output = timeout(CONFIG_TIMEOUT, command.output()).await.ok()?.ok()?;

    let config = String::from_utf8_lossy(&output.stdout);
    config.lines().find_map(|line| line.strip_prefix("hostname ")).map(str::to_owned)
}

/// A connection to a server.
#[derive(Clone)]
pub struct Ssh {
    destination: String,
    control_path: String,
    /// Whether `ssh` fails instead of asking at the terminal.
    is_unattended: bool,
}

/// The result of a command on the server.
pub struct Output {
    /// Whether it exited with 0.
    pub is_success: bool,
    /// Its standard output.
    pub stdout: String,
    /// Its standard error.
    pub stderr: String,
}

impl Ssh {
    /// Logs in, unless an earlier command's connection is still open. `ssh` may ask questions at
    /// the terminal.
    ///
    /// # Errors
    /// There is no `ssh`, or it can't log in.
    pub async fn connect(destination: &str) -> Result<Self> {
        Self::new(destination).log_in().await
    }

    /// Like [`Self::connect`], but never asks, so several logins can run at once.
    ///
    /// # Errors
    /// There is no `ssh`, or it can't log in without asking.
    pub async fn connect_unattended(destination: &str) -> Result<Self> {
        Self { is_unattended: true, ..Self::new(destination) }.log_in().await
    }

    fn new(destination: &str) -> Self {
        Self {
            destination: destination.to_owned(),
            control_path: control_path(destination),
            is_unattended: false,
        }
    }

    async fn log_in(self) -> Result<Self> {
        self.run_for(LOGIN_TIMEOUT, "true", &[]).await?;
        Ok(self)
    }

    /// Runs a command line in the user's shell on the server, with `input` as its standard input.
    ///
    /// # Errors
    /// The connection fails. A command that fails isn't an error.
    pub async fn run(&self, line: &str, input: &[u8]) -> Result<Output> {
        self.run_for(COMMAND_TIMEOUT, line, input).await
    }

    async fn run_for(&self, limit: Duration, line: &str, input: &[u8]) -> Result<Output> {
        let host = &self.destination;
        // Files, because the connection and its jump hosts outlive the command, and could keep a
        // pipe open.
        let mut stdout = tempfile::tempfile()?;
        let mut stderr = tempfile::tempfile()?;

        let mut command = self.command();
        command.args(["--", host, line]).stdin(Stdio::piped()).kill_on_drop(true);
        command.stdout(stdout.try_clone()?).stderr(stderr.try_clone()?);
        let mut child = command.spawn().map_err(|error| {
            Error::new(Exit::Failed, format!("cannot run ssh: {error}"))
                .hint("install OpenSSH's client")
        })?;

        let finished = timeout(limit, async {
            if let Some(mut stdin) = child.stdin.take() {
                // If the command stops reading, its exit code and its error say why.
                let _ = stdin.write_all(input).await;
            }
            child.wait().await
        });
        let timed_out = |_| Error::new(Exit::Unreachable, format!("{host} did not finish in time"));
        let status = finished.await.map_err(timed_out)??;

        let stderr = read_back(&mut stderr)?;
        if status.code().is_none_or(|code| code == SSH_FAILED) {
            // The error of a shared connection goes to the command that opened it.
            let why = if stderr.is_empty() { "the connection was lost" } else { &stderr };
            return Err(Error::new(Exit::Unreachable, format!("ssh {host} failed: {why}"))
                .hint(format!("check that `ssh {host}` works, and try again")));
        }
        Ok(Output { is_success: status.success(), stdout: read_back(&mut stdout)?, stderr })
    }

    /// Reaches addresses from the server.
    pub fn tunnel(self) -> Via {
        Via::Tunnel(Arc::new(move |address| self.open_stream(address)))
    }

    /// `ssh -W` relays between an address and its standard streams, until either side closes.
    fn open_stream(&self, address: &str) -> io::Result<TcpStream> {
        let (ours, theirs) = socket_pair()?;
        let mut command = self.command();
        command.args(["-W", address, "--", &self.destination]);
        command.stdin(OwnedFd::from(theirs.try_clone()?)).stdout(OwnedFd::from(theirs));
        // A manager that's down is no news, as long as another one responds.
        command.stderr(Stdio::null()).spawn()?;
        Ok(ours)
    }

    fn command(&self) -> Command {
        let mut command = Command::new("ssh");
        command.args(OPTIONS).args(["-S", &self.control_path]);
        if self.is_unattended {
            command.arg("-oBatchMode=yes");
        }
        command
    }
}

/// The socket of the shared connection. Without a suitable place it's `none`, and each command logs
/// in by itself.
fn control_path(destination: &str) -> String {
    let create = || {
        let directory = contexts::directory()?.join("ssh");
        DirBuilder::new().recursive(true).mode(0o700).create(&directory).ok()?;
        let path = directory.join(hex(&sha256(destination.as_bytes())[..8]));
        let path = path.to_str().filter(|path| path.len() <= CONTROL_PATH_BYTES_MAX)?;
        // `ssh` expands tokens such as `%h`.
        Some(path.replace('%', "%%"))
    };
    create().unwrap_or_else(|| "none".to_owned())
}

fn read_back(file: &mut std::fs::File) -> io::Result<String> {
    let mut bytes = Vec::new();
    file.rewind()?;
    file.take(OUTPUT_BYTES_MAX).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).trim().replace("\r\n", "\n"))
}

/// Two connected TCP sockets, since that's what TLS connections to managers are made of. No port
/// stays open.
fn socket_pair() -> io::Result<(TcpStream, TcpStream)> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let ours = TcpStream::connect(listener.local_addr()?)?;
    let (theirs, peer) = listener.accept()?;
    if peer != ours.local_addr()? {
        return Err(io::Error::other("another process connected to the tunnel"));
    }
    theirs.set_nodelay(true)?;
    Ok((ours, theirs))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn destination_may_have_a_port_but_is_never_an_option() {
        for same in ["one", "root@one.example", "ssh://ops@one:2222", "root@2001:db8::1"] {
            assert_eq!(destination(same).unwrap(), same);
        }
        assert_eq!(destination("ops@one:2222").unwrap(), "ssh://ops@one:2222");
        assert!(destination("-oProxyCommand=evil").is_err() && destination("").is_err());
    }
}
