//! The template of tasks: the part of a specification that defines a revision.

use super::file::Files;
use super::form::{As, is_unset, keyed};
use crate::id::Slot;
use crate::spec::{
    COMMAND_BYTES_MAX, ContainerOptions, ENV_BYTES_MAX, FieldError, FileRef, HealthCheck, Image,
    LabelKey, MOUNTS_MAX, Mount, MountKind, PORTS_MAX, PinnedImage, Port, Resources, RunSpec,
    VolumeName,
};
use crate::units::Span;
use crate::variants::unknown_variant;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;
use strum::{Display, EnumString, VariantNames};

/// How long a node waits for an image: 10 GB at 10 MB/s, and a little more.
pub const PULL_TIMEOUT: Duration = Duration::from_secs(20 * 60);

/// When a node pulls an image from its registry.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[derive(Display, EnumString, VariantNames)]
#[strum(serialize_all = "kebab-case", parse_err_ty = String, parse_err_fn = unknown_variant::<Self>)]
pub enum PullPolicy {
    /// If the image is missing on the node.
    #[default]
    Missing,
    /// Each time a revision is created, or its app is deployed.
    Always,
    /// Never. The image must already be on the node.
    Never,
}

/// A POSIX signal by its number, 1 to 64.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Signal(u8);

/// The signals that can be given by name, with their numbers on Linux.
const SIGNALS: [(&str, u8); 9] = [
    ("HUP", 1),
    ("INT", 2),
    ("QUIT", 3),
    ("KILL", 9),
    ("USR1", 10),
    ("USR2", 12),
    ("TERM", 15),
    ("WINCH", 28),
    ("RTMIN+3", 37),
];

impl Signal {
    /// SIGTERM.
    pub const TERM: Self = Self(15);

    /// The number of the signal.
    #[must_use]
    pub const fn number(self) -> u8 {
        self.0
    }
}

impl std::str::FromStr for Signal {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let bare = text.strip_prefix("SIG").unwrap_or(text);
        let named = SIGNALS.iter().find(|(name, _)| *name == bare).map(|(_, number)| *number);
        let number = named.or_else(|| bare.parse().ok().filter(|n| (1..=64).contains(n)));
        number.map(Self).ok_or_else(|| {
            format!(
                "{text:?} is not a signal: write a name as in SIGTERM, or a number from 1 to 64"
            )
        })
    }
}

impl fmt::Display for Signal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match SIGNALS.iter().find(|(_, number)| *number == self.0) {
            Some((name, _)) => write!(f, "SIG{name}"),
            None => write!(f, "{}", self.0),
        }
    }
}

/// How a task is stopped.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Stop {
    /// The signal that asks a task to stop. By default, the image's `STOPSIGNAL`, or else
    /// `SIGTERM`.
    #[serde(skip_serializing_if = "is_unset")]
    pub signal: Option<Signal>,
    /// How long a task may take to stop before it's killed.
    #[serde(with = "As::<Span>")]
    pub timeout: Duration,
}

impl Default for Stop {
    fn default() -> Self {
        Self { signal: None, timeout: Duration::from_secs(10) }
    }
}

/// The template of a service's tasks. Two equal templates are the same revision.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Template {
    /// The image reference, such as `nginx:1.27`. With the process runtime, the path of an
    /// executable.
    pub image: Image,
    /// The digest that the image resolved to when the version was created. Warren sets it, and
    /// ignores it in a manifest.
    #[serde(default, skip_serializing_if = "is_unset")]
    pub pinned: Option<PinnedImage>,
    /// When to pull the image: if it's `missing` on the node, `always` for a new version or a
    /// deploy, or `never`.
    #[serde(default)]
    pub pull: PullPolicy,
    /// Replaces the image's entrypoint; `[""]` clears it. At most 128 KiB, together with `args`.
    #[serde(default, skip_serializing_if = "is_unset")]
    pub command: Vec<String>,
    /// Replaces the image's arguments. If you set `command`, there are none by default.
    #[serde(default, skip_serializing_if = "is_unset")]
    pub args: Vec<String>,
    /// Environment variables, at most 128 KiB in total.
    #[serde(default, skip_serializing_if = "is_unset")]
    pub env: BTreeMap<String, String>,
    /// The user to run as: `name`, `uid` or `uid:gid`. By default, the image's. With the process
    /// runtime, it needs the role `host`.
    #[serde(default, skip_serializing_if = "is_unset")]
    pub user: Option<String>,
    /// The working directory. By default, the image's.
    #[serde(default, skip_serializing_if = "is_unset")]
    pub working_dir: Option<String>,
    /// Ports that the tasks listen on. At most 64.
    #[serde(default, skip_serializing_if = "is_unset")]
    pub ports: Vec<Port>,
    /// Volumes, bind mounts and in-memory file systems. At most 64.
    #[serde(default, skip_serializing_if = "is_unset")]
    pub mounts: Vec<Mount>,
    /// The secrets, followed by the configs.
    #[serde(flatten, with = "As::<Files>")]
    pub files: Vec<FileRef>,
    /// Resource limits and reservations.
    #[serde(default)]
    pub resources: Resources,
    /// The health check. An unhealthy task gets no traffic, and is restarted. By default, the
    /// image's `HEALTHCHECK`, or else a connection to each named TCP port.
    #[serde(default, skip_serializing_if = "is_unset")]
    pub health: Option<HealthCheck>,
    /// The readiness check. A task that fails it gets no traffic. Without one, a healthy task is
    /// ready.
    #[serde(default, skip_serializing_if = "is_unset")]
    pub readiness: Option<HealthCheck>,
    /// Commands such as migrations that run once, in order, before a new version gets its first
    /// task. If one fails, the rollout doesn't start. At most 8.
    #[serde(default, skip_serializing_if = "is_unset")]
    pub pre_start: Vec<RunSpec>,
    /// Whether Docker's init process runs as PID 1, to reap orphans and forward signals.
    #[serde(default, skip_serializing_if = "is_unset")]
    pub init: bool,
    /// How to stop a task.
    #[serde(default)]
    pub stop: Stop,
    /// Labels of the containers.
    #[serde(rename = "container_labels", default, skip_serializing_if = "is_unset")]
    #[schemars(schema_with = "keyed::<LabelKey, String>")]
    pub labels: BTreeMap<LabelKey, String>,
    /// Further options of the container.
    #[serde(flatten)]
    pub container: ContainerOptions,
}

impl Template {
    /// A template with `image` and default settings.
    #[must_use]
    pub fn new(image: Image) -> Self {
        Self {
            image,
            pinned: None,
            pull: PullPolicy::Missing,
            command: Vec::new(),
            args: Vec::new(),
            env: BTreeMap::new(),
            user: None,
            working_dir: None,
            ports: Vec::new(),
            mounts: Vec::new(),
            files: Vec::new(),
            resources: Resources::default(),
            health: None,
            readiness: None,
            pre_start: Vec::new(),
            init: false,
            stop: Stop::default(),
            labels: BTreeMap::new(),
            container: ContainerOptions::default(),
        }
    }

    /// The volumes that the task in `slot` mounts, including those that stand for paths.
    pub fn volumes(&self, slot: Slot) -> impl Iterator<Item = VolumeName> {
        self.mounts.iter().filter_map(move |mount| mount.volume(slot))
    }

    /// The volumes that the task in `slot` can write to, without those that stand for paths.
    pub fn writable_volumes(&self, slot: Slot) -> impl Iterator<Item = VolumeName> {
        let writable = self.mounts.iter().filter(|mount| !mount.read_only);
        writable.filter_map(move |mount| mount.kind.volume(slot))
    }

    /// Whether a task in any slot would mount this volume.
    #[must_use]
    pub fn may_mount(&self, volume: &VolumeName) -> bool {
        self.mounts.iter().any(|mount| mount.may_be(volume))
    }

    /// A volume that has a single writer in a service of `replicas` tasks, so a task must exit
    /// before its replacement starts. `None` if there is no such volume. Tasks that share a volume
    /// are assumed to support concurrent writers.
    #[must_use]
    pub fn exclusive_volume(&self, replicas: u32) -> Option<&VolumeName> {
        let mut writable = self.mounts.iter().filter(|mount| !mount.read_only);
        writable.find_map(|mount| match &mount.kind {
            MountKind::VolumePerTask(name) => Some(name),
            MountKind::Volume(name) => (replicas <= 1).then_some(name),
            MountKind::Bind(_) | MountKind::Tmpfs { .. } => None,
        })
    }

    /// Whether a mount, a secret or a config is at exactly this path. A trailing slash doesn't
    /// matter.
    #[must_use]
    pub fn has_mount_at(&self, path: &str) -> bool {
        let mounts = self.mounts.iter().map(|mount| &mount.target);
        let mut targets = mounts.chain(self.files.iter().map(|file| &file.target));
        targets.any(|target| target.trim_end_matches('/') == path.trim_end_matches('/'))
    }

    /// Whether tasks write to something that outlives them.
    #[must_use]
    pub fn writes_data(&self) -> bool {
        self.mounts.iter().any(Mount::holds_data)
    }

    /// The mounts that the tasks of `next` wouldn't find. One that moves to another path only
    /// counts if something else takes its place, or if the image stays: a new one may expect its
    /// data elsewhere.
    pub fn mounts_left_behind(&self, next: &Self) -> impl Iterator<Item = &Mount> {
        self.mounts.iter().filter(|old| {
            let volume = old.kind.volume(Slot(1));
            let is_same = |new: &&Mount| {
                new.kind.is_same(&old.kind)
                    || (volume.is_some() && new.kind.volume(Slot(1)) == volume)
            };
            let has_same_target =
                |new: &Mount| new.target.trim_end_matches('/') == old.target.trim_end_matches('/');

            let stays = next.mounts.iter().filter(is_same).any(has_same_target);
            let follows_image = !self.has_image_of(next)
                && !next.has_mount_at(&old.target)
                && next.mounts.iter().any(|new| is_same(&new));
            !stays && !follows_image
        })
    }

    /// Whether the tasks of both write to the same volume or path.
    pub(crate) fn shares_data_with(&self, other: &Self) -> bool {
        let is_shared = |mount: &Mount| {
            other.mounts.iter().any(|other_mount| {
                other_mount.holds_data() && other_mount.kind.is_same(&mount.kind)
            })
        };
        self.mounts.iter().filter(|mount| mount.holds_data()).any(is_shared)
    }

    /// Replaces all digests with those of `known`. A `pre_start` step gets none if its image is
    /// new.
    pub fn copy_pins(&mut self, known: &Self) {
        self.pinned.clone_from(&known.pinned);
        for step in &mut self.pre_start {
            let same = known.pre_start.iter().find(|old| old.image == step.image);
            step.pinned = same.and_then(|old| old.pinned.clone());
        }
    }

    /// Whether both run the same image, under whatever name.
    #[must_use]
    pub fn has_image_of(&self, other: &Self) -> bool {
        self.pinned == other.pinned && (self.pinned.is_some() || self.image == other.image)
    }

    /// The key of an option that the process runtime can't honor, apart from mounts and host ports.
    #[must_use]
    pub fn container_key(&self) -> Option<String> {
        // The process runtime enforces `memory`, and treats `cpus` as a reservation.
        let Resources {
            pids,
            shm_size,
            swap,
            memory: _,
            cpus: _,
            reserve_memory: _,
            reserve_cpus: _,
        } = self.resources;

        for (key, is_set) in
            [("pids", pids.is_some()), ("shm_size", shm_size.is_some()), ("swap", swap.is_some())]
        {
            if is_set {
                return Some(format!("resources.{key}"));
            }
        }
        self.container.first_key()
    }

    pub(super) fn check_sizes(&self) -> Result<(), FieldError> {
        for (field, count, max) in
            [("ports", self.ports.len(), PORTS_MAX), ("mounts", self.mounts.len(), MOUNTS_MAX)]
        {
            if count > max {
                let problem = format!("{count} is above the limit of {max}");
                return Err(FieldError::new(field, problem));
            }
        }

        let env = self.env.iter().map(|(name, value)| name.len() + value.len() + 2).sum::<usize>();
        let command = self.command.iter().chain(&self.args).map(|arg| arg.len() + 1).sum();
        for (field, size, max) in
            [("env", env, ENV_BYTES_MAX), ("command", command, COMMAND_BYTES_MAX)]
        {
            if size > max {
                let problem = format!("{size} bytes in all, {max} at most");
                return Err(FieldError::new(field, problem));
            }
        }
        Ok(())
    }
}
