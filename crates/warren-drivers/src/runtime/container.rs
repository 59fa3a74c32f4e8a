//! Container specs and state.

use crate::runtime::Labels;
use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use warren_core::converge::{ContainerKey, ContainerState};
use warren_core::id::CopyId;
use warren_core::objects::volume_copy::{EngineVolume, Storage};
use warren_core::spec::{HealthCheck, PinnedImage, Template, VolumeName};
use warren_core::units::Bytes;

/// The DNS settings of a container.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Dns {
    /// The DNS servers, on port 53. If empty, the runtime's default applies.
    pub servers: Vec<Ipv4Addr>,
    /// The search domains for names without dots.
    pub search: Vec<String>,
    /// Names that only `servers` may answer for, even if another container has one as its hostname.
    pub reserved_names: BTreeSet<String>,
}

/// Files on the host that a task may read. Below `dir`, each file has the same path as in the task.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FileSet {
    /// The directory on the host.
    pub dir: PathBuf,
    /// The absolute paths of the files in the task.
    pub targets: Vec<String>,
}

impl FileSet {
    /// The host path of the file that the task sees at `target`.
    #[must_use]
    pub fn source(&self, target: &str) -> PathBuf {
        self.dir.join(target.trim_start_matches('/'))
    }
}

/// The specification of a container.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ContainerSpec {
    /// The container's task and service, from which its name is derived.
    pub labels: Labels,
    /// What the container runs. The runtime uses `image`; `template.image` is only for display.
    pub template: Template,
    /// The image, by its digest.
    pub image: PinnedImage,
    /// The name of the network that it joins. The network must exist.
    pub network: String,
    /// Its address in that network.
    pub address: Ipv4Addr,
    /// Its DNS settings.
    pub dns: Dns,
    /// Its secrets and configs, if it has any.
    pub files: Option<FileSet>,
    /// Volumes that already hold data. The runtime creates other missing volumes, but never these.
    pub existing: Vec<VolumeName>,
    /// The copies to mount. Its other volumes are stored under their own names.
    pub copies: BTreeMap<VolumeName, CopyId>,
}

/// A container as its runtime reports it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Container {
    /// The runtime's ID for the container.
    pub id: ContainerKey,
    /// The task and service of the container.
    pub labels: Labels,
    /// The address it was created with. Absent if the runtime no longer knows it.
    pub address: Option<Ipv4Addr>,
    /// The current state, with wall-clock times in [`unix_nanos`]. Docker misses an OOM kill if it
    /// sees the exit before the OOM event.
    pub state: ContainerState,
    /// The volumes that it can write to, whichever of their copies it mounts.
    pub writable_volumes: Vec<VolumeName>,
    /// The health check that its image defines. The runtime itself does not run it.
    pub health: Option<HealthCheck>,
    /// How many processes were OOM-killed in the current run, if the runtime knows.
    pub oom_kills: Option<u64>,
}

/// Nanoseconds since the Unix epoch; 0 before it.
#[must_use]
pub fn unix_nanos(at: SystemTime) -> u64 {
    let since = at.duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_nanos()).unwrap_or(u64::MAX)
}

/// The resource usage of a running container.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Stats {
    /// Cumulative CPU time. To get the utilization, divide the difference between two readings by
    /// the time between them.
    pub cpu: Duration,
    /// The memory in use. The page cache is excluded if the runtime can separate it.
    pub memory: Bytes,
    /// The memory limit, if there is one.
    pub memory_limit: Option<Bytes>,
    /// How many processes were OOM-killed in this run, if the runtime knows. This doesn't cover the
    /// whole container being killed: see
    /// [`Exit::out_of_memory`](crate::runtime::Exit::out_of_memory).
    pub oom_kills: Option<u64>,
}

impl ContainerSpec {
    /// Where the runtime has the copy of `volume` that the task mounts.
    pub(crate) fn location_of(&self, volume: VolumeName) -> EngineVolume {
        let storage = self.copies.get(&volume).map_or(Storage::Named, |id| Storage::Copy(*id));
        EngineVolume { volume, storage }
    }

    /// The task's environment: the template's variables plus Warren's. If both set the same
    /// variable, Warren's value wins.
    ///
    /// `WARREN_ADDRESS` is the address to listen on. Tasks on the process runtime must use it, as
    /// they share the machine's ports with all other tasks. `WARREN_SERVICE`, `WARREN_SLOT`,
    /// `WARREN_TASK`, `WARREN_VERSION` and `WARREN_NODE` identify the task.
    #[must_use]
    pub fn environment(&self) -> BTreeMap<String, String> {
        let labels = &self.labels;
        let builtin = [
            ("WARREN_ADDRESS", self.address.to_string()),
            ("WARREN_SERVICE", labels.service.to_string()),
            ("WARREN_SLOT", labels.slot.to_string()),
            ("WARREN_TASK", labels.task.to_string()),
            ("WARREN_VERSION", labels.version.to_string()),
            ("WARREN_NODE", labels.node.to_string()),
        ];
        let mut environment = self.template.env.clone();
        environment.extend(builtin.map(|(name, value)| (name.to_owned(), value)));
        environment
    }
}
