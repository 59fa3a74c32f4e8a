//! User-space WireGuard, as a replacement for the kernel's. Each machine can run one such process.

use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, bail};

use super::{Machine, NotHere, tool};
use crate::program::Program;
use crate::wait;

/// The startup timeout. It normally takes milliseconds, but seconds on a busy machine.
const START_TIME_MAX: Duration = Duration::from_secs(60);

/// Whether machines can run WireGuard in user space here.
///
/// # Errors
/// Something is missing. The error names it.
pub fn wireguard_possible() -> Result<(), NotHere> {
    for program in ["wireguard-go", "unshare", "mount"] {
        tool::find(program)?;
    }
    let tun = Path::new("/dev/net/tun").exists();
    tun.then_some(()).ok_or_else(|| NotHere("there is no /dev/net/tun".into()))
}

impl Machine {
    /// The socket directory of this machine's WireGuard process.
    #[must_use]
    pub fn wireguard_sockets(&self) -> PathBuf {
        self.dir.join("run/wireguard")
    }

    /// Starts `wireguard-go`, which creates the network device `device`, and waits until it's
    /// listening. The device disappears when the process exits.
    ///
    /// # Errors
    /// [`NotHere`] if it is not installed, or if this machine does not support such devices.
    pub async fn speak_wireguard(&self, device: &str) -> anyhow::Result<Program> {
        wireguard_possible()?;
        let sockets = self.wireguard_sockets();
        std::fs::create_dir_all(&sockets)?;
        let socket = sockets.join(format!("{device}.sock"));
        // A killed process's socket would be mistaken for the new one.
        let _ = std::fs::remove_file(&socket);
        let run = self.dir.join("run");
        let log = self.dir.join("wireguard.log");
        let mut command = Command::new("unshare");
        // All of these processes put their sockets in the same directory, named after their
        // devices. Machines use the same device names, so each gets a private directory.
        command
            .args(["--mount", "--propagation", "private", "sh", "-c"])
            .arg("mount --bind \"$0\" /var/run && exec wireguard-go --foreground \"$1\"")
            .arg(&run)
            .arg(device)
            .env("LOG_LEVEL", "error");
        let mut program = {
            let _inside = self.namespace.enter()?;
            Program::start(&mut command, &log).context("unshare")?
        };
        let listens = wait::until("the WireGuard program listens", START_TIME_MAX, async || {
            if let Some(status) = program.0.try_wait()? {
                return Ok(Err(status));
            }
            UnixStream::connect(&socket).with_context(|| socket.display().to_string())?;
            Ok(Ok(()))
        });
        if let Err(status) = listens.await? {
            let said = std::fs::read_to_string(log)?;
            bail!("wireguard-go ended with {status}: {said}");
        }
        Ok(program)
    }
}
