//! Mounts: files from outside the image.

use super::form::is_unset;
use super::limits::PATH_BYTES_MAX;
use super::require::{Checked, at_most, require};
use crate::id::Slot;
use crate::spec::VolumeName;
use crate::units::Bytes;
use crate::variants::unknown_variant;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use strum::{Display, EnumString, VariantNames};

/// Paths that belong to the operating system, as opposed to an app.
const SYSTEM_PATHS: [&str; 24] = [
    "/bin",
    "/boot",
    "/dev",
    "/etc/group",
    "/etc/hostname",
    "/etc/hosts",
    "/etc/localtime",
    "/etc/machine-id",
    "/etc/os-release",
    "/etc/passwd",
    "/etc/resolv.conf",
    "/etc/ssl/certs",
    "/etc/timezone",
    "/lib",
    "/proc",
    "/run",
    "/sbin",
    "/sys",
    "/tmp/.X11-unix",
    "/usr/bin",
    "/usr/lib",
    "/usr/sbin",
    "/usr/share/zoneinfo",
    "/var/run",
];
/// Directories of the operating system in which an app may have a subdirectory of its own.
const SYSTEM_PARENTS: [&str; 7] = ["/", "/etc", "/tmp", "/usr", "/var", "/var/lib", "/var/log"];
/// There are only four different ones.
const TMPFS_OPTIONS_MAX: usize = 4;

/// The source of a mount.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum MountKind {
    /// A path on the node. It needs the role `host`, unless it's one of the managers' `open_paths`.
    Bind(String),
    /// A volume that all tasks of the service share. It belongs to one node, where they all run.
    /// Warren creates it if it is missing.
    Volume(VolumeName),
    /// A file system in memory, which is deleted with the task.
    Tmpfs {
        /// The maximum size, such as `16Mi`. By default, the runtime's.
        #[serde(default, skip_serializing_if = "is_unset")]
        size: Option<Bytes>,
        /// Mount options: `exec`, or the `mode=`, `uid=` and `gid=` of its root.
        #[serde(default, skip_serializing_if = "is_unset")]
        options: Vec<String>,
    },
    /// A volume for each task, which belongs to that task's node: `data` stands for `data-1`,
    /// `data-2` and so on.
    VolumePerTask(VolumeName),
}

impl MountKind {
    /// Whether both are the same volume or path, with or without a trailing slash.
    #[must_use]
    pub fn is_same(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Bind(one), Self::Bind(other)) => normalize_path(one) == normalize_path(other),
            _ => self == other,
        }
    }

    /// Whether a task in any slot would mount this volume.
    #[must_use]
    pub fn may_be(&self, volume: &VolumeName) -> bool {
        let slot = volume.as_str().rsplit('-').next().and_then(|last| last.parse().ok());
        self.volume(Slot(slot.unwrap_or(1))).as_ref() == Some(volume)
    }

    /// The volume that the task in `slot` mounts. `None` if the source isn't a volume.
    #[must_use]
    pub fn volume(&self, slot: Slot) -> Option<VolumeName> {
        match self {
            Self::Volume(name) => Some(name.clone()),
            Self::VolumePerTask(name) => Some(name.of_slot(slot)),
            Self::Bind(_) | Self::Tmpfs { .. } => None,
        }
    }
}

impl fmt::Display for MountKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Volume(name) => write!(f, "the volume {name}"),
            Self::VolumePerTask(name) => write!(f, "the per-task volume {name}"),
            Self::Bind(path) => write!(f, "the host's {path}"),
            Self::Tmpfs { .. } => f.write_str("a tmpfs"),
        }
    }
}

/// A mount of external files in a container.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Mount {
    /// The source of the files.
    #[serde(flatten)]
    pub kind: MountKind,
    /// The absolute path in the container.
    pub target: String,
    /// Whether the mount is read-only.
    #[serde(default, skip_serializing_if = "is_unset")]
    pub read_only: bool,
    /// Whether a missing `bind` path is created as a directory, as with `docker run --volume`.
    /// Otherwise it must exist.
    #[serde(default, skip_serializing_if = "is_unset")]
    pub create: bool,
    /// Whether mounts below a `bind` path are passed on: `slave` from the node, `shared` in both
    /// directions, or `rslave` and `rshared` to include submounts. Needs the role `host`.
    #[serde(default, skip_serializing_if = "is_unset")]
    pub propagation: Option<Propagation>,
    /// The options with which Docker's `local` driver creates a missing `volume`, such as an NFS
    /// export: `type`, `o`, `device` and `size`. Needs the role `host`.
    #[serde(default, skip_serializing_if = "is_unset")]
    pub driver_opts: BTreeMap<String, String>,
    /// The name of the volume that stands for a `bind` path, so that it gets snapshots and backups.
    /// All tasks then run on one node. `warren deploy` sets it. Needs the role `host`.
    #[serde(default, skip_serializing_if = "is_unset")]
    pub as_volume: Option<VolumeName>,
}

/// A propagation type of mount_namespaces(7), other than Docker's default, `rprivate`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[derive(Display, EnumString, VariantNames)]
#[strum(serialize_all = "kebab-case", parse_err_ty = String, parse_err_fn = unknown_variant::<Self>)]
pub enum Propagation {
    /// The task sees the node's new mounts.
    Slave,
    /// The same, recursively.
    Rslave,
    /// The node also sees the task's.
    Shared,
    /// The same, recursively.
    Rshared,
}

impl Mount {
    /// The options of Docker's `local` volume driver.
    pub const DRIVER_OPTS: [&str; 4] = ["type", "o", "device", "size"];

    /// A writable mount with default settings.
    pub fn new(kind: MountKind, target: impl Into<String>) -> Self {
        Self {
            kind,
            target: target.into(),
            read_only: false,
            create: false,
            propagation: None,
            driver_opts: BTreeMap::new(),
            as_volume: None,
        }
    }

    /// The volume that the task in `slot` mounts, which may stand for a path.
    #[must_use]
    pub fn volume(&self, slot: Slot) -> Option<VolumeName> {
        self.as_volume.clone().or_else(|| self.kind.volume(slot))
    }

    /// The volume that all tasks share, which may stand for a path.
    #[must_use]
    pub const fn shared_volume(&self) -> Option<&VolumeName> {
        if let MountKind::Volume(name) = &self.kind { Some(name) } else { self.as_volume.as_ref() }
    }

    /// Whether a task in any slot would mount this volume, which may stand for a path.
    #[must_use]
    pub fn may_be(&self, volume: &VolumeName) -> bool {
        self.as_volume.as_ref() == Some(volume) || self.kind.may_be(volume)
    }

    /// The path on the node, if it's a bind mount with an app's own files, even read-only ones.
    /// It's normalized.
    #[must_use]
    pub fn app_path(&self) -> Option<String> {
        let MountKind::Bind(path) = &self.kind else { return None };
        let path = normalize_path(path);
        (!is_system_path(&path) && !path.ends_with(".sock")).then_some(path)
    }

    /// Whether an app with this mount must stay on one node, because its tasks would find other
    /// files on another.
    #[must_use]
    pub fn ties_to_node(&self) -> bool {
        if let Some(device) = self.driver_opts.get("device") {
            // Two slashes begin a CIFS share.
            return device.starts_with('/') && !device.starts_with("//");
        }

        let MountKind::Bind(path) = &self.kind else { return false };

        // Without `create`, a task fails on a node that lacks the path, rather than reading an
        // empty directory.
        !self.read_only || (self.create && !is_system_path(path))
    }

    /// The path on the node, if it's a bind mount in which an app may keep its data.
    #[must_use]
    pub fn data_path(&self) -> Option<&str> {
        let MountKind::Bind(path) = &self.kind else { return None };
        (self.holds_data() && !is_system_path(path)).then_some(path)
    }

    /// Checks that the settings suit the kind of mount.
    pub(super) fn check_settings(&self) -> Checked {
        const ONLY_BIND: &str = "is only for `bind`: leave it out";
        let is_bind = matches!(self.kind, MountKind::Bind(_));
        require("create", is_bind || !self.create, || ONLY_BIND)?;
        if self.as_volume.is_some() {
            require("as_volume", is_bind, || ONLY_BIND)?;
            require("as_volume", self.app_path().is_some(), || "isn't for the system's own paths")?;
        }
        require("propagation", is_bind || self.propagation.is_none(), || ONLY_BIND)?;

        for (key, value) in &self.driver_opts {
            let is_volume = matches!(self.kind, MountKind::Volume(_));
            require("driver_opts", is_volume, || "is only for `volume`: leave it out")?;
            let is_known = Self::DRIVER_OPTS.contains(&key.as_str());
            require("driver_opts", is_known, || "write only type, o, device and size")?;
            at_most("driver_opts", value.len(), PATH_BYTES_MAX)?;
        }

        match &self.kind {
            // Docker takes these as `SOURCE:TARGET:OPTIONS`, where a colon could smuggle in other
            // options.
            MountKind::Bind(path) if self.create => {
                let has_colon = path.contains(':') || self.target.contains(':');
                require("create", !has_colon, || "Docker can't create a mount with ':' in a path")
            }
            MountKind::Tmpfs { options, .. } => {
                let is_valid = options.len() <= TMPFS_OPTIONS_MAX
                    && options.iter().all(|option| is_tmpfs_option(option));
                require(
                    "tmpfs.options",
                    is_valid,
                    || "write only exec, mode=OCTAL, uid=NUMBER and gid=NUMBER",
                )
            }
            MountKind::Bind(_) | MountKind::Volume(_) | MountKind::VolumePerTask(_) => Ok(()),
        }
    }

    /// Whether a task can store something in it that outlives the task. A socket, such as Docker's,
    /// holds no data.
    #[must_use]
    pub fn holds_data(&self) -> bool {
        let is_lasting = match &self.kind {
            MountKind::Volume(_) | MountKind::VolumePerTask(_) => true,
            MountKind::Bind(path) => !path.ends_with(".sock"),
            MountKind::Tmpfs { .. } => false,
        };
        is_lasting && !self.read_only
    }
}

/// Spells an absolute path without `.`, `..`, and repeated or trailing slashes, as Docker does
/// before it mounts one.
#[must_use]
pub fn normalize_path(path: &str) -> String {
    let mut names = Vec::new();
    for name in path.split('/') {
        match name {
            "" | "." => {}
            ".." => drop(names.pop()),
            name => names.push(name),
        }
    }
    format!("/{}", names.join("/"))
}

/// The way from `outer` to `inner`, if that's strictly below it. Both must be normalized.
#[must_use]
pub fn path_below<'p>(outer: &str, inner: &'p str) -> Option<&'p str> {
    inner.strip_prefix(outer)?.strip_prefix('/')
}

/// Whether every node has this path.
#[must_use]
pub fn is_system_path(path: &str) -> bool {
    let is_in = |root: &&str| path == *root || path_below(root, path).is_some();
    SYSTEM_PARENTS.contains(&path) || SYSTEM_PATHS.iter().any(is_in)
}

fn is_tmpfs_option(option: &str) -> bool {
    match option.split_once('=') {
        Some(("mode" | "uid" | "gid", number)) => {
            (1..=10).contains(&number.len()) && number.bytes().all(|byte| byte.is_ascii_digit())
        }
        Some(_) | None => option == "exec",
    }
}
