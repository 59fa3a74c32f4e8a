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
const SYSTEM_PATHS: [&str; 9] = [
    "/dev",
    "/etc/localtime",
    "/etc/ssl/certs",
    "/etc/timezone",
    "/lib/modules",
    "/proc",
    "/run",
    "/sys",
    "/var/run",
];
/// There are only four different ones.
const TMPFS_OPTIONS_MAX: usize = 4;

/// The source of a mount.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum MountKind {
    /// A path on the node. It needs the role `host`, unless it's one of the managers' `open_paths`.
    Bind(String),
    /// A volume that all tasks of the service share. It belongs to one node, where they all run. Warren creates it if
    /// it is missing.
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
    /// A volume for each task, which belongs to that task's node: `data` stands for `data-1`, `data-2` and so on.
    VolumePerTask(VolumeName),
}

impl MountKind {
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
    /// Whether a missing `bind` path is created as a directory, as with `docker run --volume`. Otherwise it must exist.
    #[serde(default, skip_serializing_if = "is_unset")]
    pub create: bool,
    /// Whether mounts below a `bind` path are passed on: `slave` from the node, `shared` in both directions, or
    /// `rslave` and `rshared` to include submounts. Needs the role `host`.
    #[serde(default, skip_serializing_if = "is_unset")]
    pub propagation: Option<Propagation>,
    /// The options with which Docker's `local` driver creates a missing `volume`, such as an NFS export: `type`, `o`,
    /// `device` and `size`. Needs the role `host`.
    #[serde(default, skip_serializing_if = "is_unset")]
    pub driver_opts: BTreeMap<String, String>,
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
        }
    }

    /// Whether an app with this mount must stay on one node, because its tasks would find other files on another.
    #[must_use]
    pub fn ties_to_node(&self) -> bool {
        if let Some(device) = self.driver_opts.get("device") {
            // Two slashes begin a CIFS share.
            return device.starts_with('/') && !device.starts_with("//");
        }

        let MountKind::Bind(path) = &self.kind else { return false };

        // Without `create`, a task fails on a node that lacks the path, rather than reading an empty directory.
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
        require("propagation", is_bind || self.propagation.is_none(), || ONLY_BIND)?;

        for (key, value) in &self.driver_opts {
            let is_volume = matches!(self.kind, MountKind::Volume(_));
            require("driver_opts", is_volume, || "is only for `volume`: leave it out")?;
            let is_known = Self::DRIVER_OPTS.contains(&key.as_str());
            require("driver_opts", is_known, || "write only type, o, device and size")?;
            at_most("driver_opts", value.len(), PATH_BYTES_MAX)?;
        }

        match &self.kind {
            // Docker takes these as `SOURCE:TARGET:OPTIONS`, where a colon could smuggle in other options.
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

    /// Whether a task can store something in it that outlives the task. A socket, such as Docker's, holds no data.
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

/// Whether every node has this path.
fn is_system_path(path: &str) -> bool {
    let is_below = |root: &&str| {
        path.strip_prefix(root).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    };
    path == "/" || path == "/etc" || SYSTEM_PATHS.iter().any(is_below)
}

fn is_tmpfs_option(option: &str) -> bool {
    match option.split_once('=') {
        Some(("mode" | "uid" | "gid", number)) => {
            (1..=10).contains(&number.len()) && number.bytes().all(|byte| byte.is_ascii_digit())
        }
        Some(_) | None => option == "exec",
    }
}
