//! The published ports of a node, and the separate process that serves them.

use std::fs::{File, Permissions};
use std::io::Write as _;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use anyhow::{Context as _, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, geteuid};

use super::Node;
use crate::testbed::processes;
use crate::{binary, sweep};

impl Node {
    /// The address at which the node serves published ports and routes.
    #[must_use]
    pub fn entry(&self) -> Ipv4Addr {
        self.seat.as_ref().map_or(self.publish_address, |seat| seat.address)
    }

    /// The address of a port that a service publishes.
    #[must_use]
    pub fn published(&self, port: u16) -> SocketAddr {
        (self.entry(), port).into()
    }

    /// Nodes that share the test's network need separate addresses to publish the same port.
    pub(super) fn publish_flag(&self) -> Option<String> {
        self.seat.is_none().then(|| format!("--publish-address={}", self.publish_address))
    }

    /// Kills the data plane to simulate a crash. The node starts another one if it's running.
    ///
    /// # Errors
    /// There is none, or this test does not run as root and cannot see it.
    pub fn crash_data_plane(&self) -> anyhow::Result<()> {
        let found = self.seen_data_planes()?;
        let found: Vec<u32> = found.iter().map(|pid| pid.as_raw().cast_unsigned()).collect();
        processes::kill_these(&found);
        Ok(())
    }

    /// Kills the node and its data plane, as if its machine was lost. Its tasks keep running, so
    /// that others can see them.
    ///
    /// # Errors
    /// The node is not running.
    pub fn lose(&mut self) -> anyhow::Result<()> {
        self.crash()?;
        // Only root can tell which data plane belongs to the node. Otherwise, it exits when the
        // data directory is removed.
        let _ = self.crash_data_plane();
        Ok(())
    }

    /// Suspends the data plane, as a debugger would. It keeps its ports but stops serving.
    ///
    /// # Errors
    /// The same as for [`Self::crash_data_plane`].
    pub fn freeze_data_plane(&self) -> anyhow::Result<()> {
        for process in self.seen_data_planes()? {
            kill(process, Signal::SIGSTOP)?;
        }
        Ok(())
    }

    /// The resident memory of the node's data planes.
    ///
    /// # Errors
    /// The same as for [`Self::crash_data_plane`].
    pub fn data_plane_memory_mib(&self) -> anyhow::Result<u64> {
        let mut kib = 0;
        for process in self.seen_data_planes()? {
            let status = std::fs::read_to_string(format!("/proc/{process}/status"))?;
            let line = status.lines().find(|line| line.starts_with("VmRSS")).context("VmRSS")?;
            kib += line.split_whitespace().nth(1).context("a size")?.parse::<u64>()?;
        }
        Ok(kib / 1024)
    }

    fn seen_data_planes(&self) -> anyhow::Result<Vec<Pid>> {
        let found = sweep::data_planes_below(&self.data_dir());
        ensure!(!found.is_empty(), "no data plane runs, or only root sees it");
        Ok(found)
    }

    /// The number of data planes: the current one, plus replaced ones that are still draining
    /// connections.
    #[must_use]
    pub fn data_planes(&self) -> usize {
        // Each has its own socket there.
        std::fs::read_dir(self.data_dir().join("proxy")).into_iter().flatten().count()
    }

    /// Replaces the binary for the next start, as an upgrade does. The new one is a copy, but
    /// Warren compares files.
    ///
    /// # Errors
    /// The program cannot be copied.
    pub fn upgrade(&mut self) -> anyhow::Result<()> {
        let copy = self.scratch("warren");
        std::fs::copy(binary::warren()?, &copy)?;
        // The kernel ignores trailing bytes in an executable.
        File::options().append(true).open(&copy)?.write_all(b"v2")?;
        self.program = Some(copy);
        Ok(())
    }

    /// Uses another build of Warren from the next start on.
    pub fn install(&mut self, binary: &Path) {
        self.program = Some(binary.to_owned());
    }

    /// Drops the node's capability to bind ports below 1024, from the next start on.
    ///
    /// # Errors
    /// The script that starts it so cannot be written.
    pub fn forbid_low_ports(&mut self) -> anyhow::Result<()> {
        // Only root has this capability.
        if geteuid().is_root() {
            self.start_through("setpriv --bounding-set=-net_bind_service")?;
        }
        Ok(())
    }

    /// Runs the node in a PID namespace of its own, from the next start on. This needs root.
    ///
    /// # Errors
    /// The wrapper script cannot be written.
    pub fn use_pid_namespace(&mut self) -> anyhow::Result<()> {
        self.start_through("unshare --pid --kill-child --mount-proc")
    }

    /// Replaces a tool that the node runs with a script, from the next start on.
    ///
    /// # Errors
    /// The script cannot be written.
    pub fn replace_tool(&mut self, name: &str, text: &str) -> anyhow::Result<()> {
        let tools = self.scratch("tools");
        std::fs::create_dir_all(&tools)?;
        write_script(&tools.join(name), text)?;
        self.start_through(&format!("env 'PATH={}':\"$PATH\"", tools.display()))
    }

    /// Starts the binary through a wrapper command.
    fn start_through(&mut self, command: &str) -> anyhow::Result<()> {
        let script = self.scratch("warren");
        let program = binary::warren()?.display();
        write_script(&script, &format!("#!/bin/sh\nexec {command} '{program}' \"$@\"\n"))?;
        self.program = Some(script);
        Ok(())
    }

    /// The node's binary.
    pub(super) fn program(&self) -> anyhow::Result<&Path> {
        match &self.program {
            Some(program) => Ok(program.as_path()),
            None => binary::warren(),
        }
    }
}

fn write_script(path: &Path, text: &str) -> anyhow::Result<()> {
    std::fs::write(path, text)?;
    std::fs::set_permissions(path, Permissions::from_mode(0o755))?;
    Ok(())
}
