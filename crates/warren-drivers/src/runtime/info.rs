//! Facts about a runtime, and the network of its tasks.

use ipnet::Ipv4Net;
use std::fmt;
use std::net::Ipv4Addr;
use warren_core::units::{Bytes, MilliCpu};

/// The runtimes that Warren supports.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RuntimeKind {
    /// Containers of a Docker engine.
    Docker,
    /// Supervised processes on this machine.
    Process,
}

impl fmt::Display for RuntimeKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Docker => "docker",
            Self::Process => "process",
        })
    }
}

/// The runtime's version and the resources of its machine.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RuntimeInfo {
    /// The kind of runtime.
    pub kind: RuntimeKind,
    /// Its version, as in `20.10.24 (API 1.41)`.
    pub version: String,
    /// All CPUs of the machine.
    pub cpus: MilliCpu,
    /// All memory of the machine.
    pub memory: Bytes,
    /// The platform of its images, as in `linux/amd64`.
    pub platform: String,
    /// The machine's hostname.
    pub hostname: String,
    /// Where it keeps images and volumes, unless that's in a directory that Warren has chosen.
    pub data_root: Option<std::path::PathBuf>,
}

/// The node-local network that tasks get their addresses from.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NetworkSpec {
    /// Its name in the runtime, unique on the machine.
    pub name: String,
    /// The addresses of the network.
    pub subnet: Ipv4Net,
    /// The node's own address in it, where containers find the DNS server.
    pub gateway: Ipv4Addr,
    /// The MTU. If absent, the runtime's default applies. Inside a tunnel, it is smaller than the
    /// MTU of the link.
    pub mtu: Option<u16>,
}

impl NetworkSpec {
    /// The addresses that the runtime may assign to containers which a user attaches by hand. This
    /// is the last 32nd of the subnet, but never fewer than 4 addresses. Warren gives none of them
    /// to tasks.
    #[must_use]
    pub fn runtime_range(&self) -> Ipv4Net {
        let prefix = (self.subnet.prefix_len() + 5).min(30).max(self.subnet.prefix_len());
        Ipv4Net::new(self.subnet.broadcast(), prefix).map_or(self.subnet, |net| net.trunc())
    }
}

/// Maps a `uname` architecture to its name in image platforms.
pub(crate) fn platform_arch(machine: &str) -> &str {
    match machine {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        "armv7l" => "arm",
        other => other,
    }
}
