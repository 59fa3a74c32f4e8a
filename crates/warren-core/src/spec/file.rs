//! A template's references to secrets and configs.

use super::FieldError;
use super::form::{As, FileMode, Form, is_unset};
use crate::spec::FileName;
use crate::variants::unknown_variant;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt;
use strum::{Display, EnumIter, EnumString, VariantNames};

/// The maximum number of secrets and configs per service. Each is a separate mount in every
/// container.
pub const FILES_MAX: usize = 32;

/// The [`FileRef::env`] of a file that has several variables.
pub const ALL_VARIABLES: &str = "*";

/// The kind of a file that the cluster stores.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
#[derive(Display, EnumIter, EnumString, VariantNames)]
#[strum(serialize_all = "kebab-case", parse_err_ty = String, parse_err_fn = unknown_variant::<Self>)]
pub enum FileKind {
    /// Encrypted at rest. Only the tasks that use it can read it.
    #[default]
    Secret,
    /// Stored as plain text. Every user with read access can see it.
    Config,
}

/// A version of a secret or a config, from 1. Its content never changes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize, JsonSchema)]
pub struct FileVersion(pub u32);

impl fmt::Display for FileVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

/// A secret or a config, and its path in the task.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct FileRef {
    /// Whether it is a secret or a config.
    #[serde(skip)]
    pub kind: FileKind,
    /// The name of the secret or config.
    pub name: FileName,
    /// The version. By default, the newest one at the time of the change.
    #[serde(default, skip_serializing_if = "is_unset")]
    #[schemars(range(min = 1))]
    pub version: Option<FileVersion>,
    /// The absolute path in the task. For a secret, the default is `/run/secrets/NAME`.
    #[serde(default)]
    pub target: String,
    /// The permissions in octal. The file is always read-only, even if they allow writing.
    #[serde(with = "As::<FileMode>", default = "default_mode")]
    pub mode: u16,
    /// The owner's user ID. By default root, or the task's user with the process runtime.
    #[serde(default, skip_serializing_if = "is_unset")]
    pub uid: Option<u32>,
    /// The owner's group ID, with the same default.
    #[serde(default, skip_serializing_if = "is_unset")]
    pub gid: Option<u32>,
    /// An environment variable that also gets the content, without a trailing newline. Unlike the
    /// file, it ends up on the node's disk, in the container's configuration. With `*`, the content
    /// is a JSON object of variables, and isn't mounted.
    #[serde(default, skip_serializing_if = "is_unset")]
    pub env: Option<String>,
    /// Whether the content is a `.tar.gz` archive, which becomes a directory. It may unpack to 32
    /// MiB.
    #[serde(default, skip_serializing_if = "is_unset")]
    pub archive: bool,
}

impl FileRef {
    /// The default file mode. Every process of the task may read the file.
    pub const MODE: u16 = 0o444;

    /// The default path of a secret.
    #[must_use]
    pub fn secret_target(name: &FileName) -> String {
        format!("/run/secrets/{name}")
    }
}

const fn default_mode() -> u16 {
    FileRef::MODE
}

// The files of a template in a manifest, where the list that a file is in gives its kind.
#[derive(Serialize, Deserialize, JsonSchema)]
pub(super) struct Files {
    /// Secrets that tasks get as files. At most 32, together with `configs`.
    #[serde(default, skip_serializing_if = "is_unset")]
    secrets: Vec<FileRef>,
    /// Configs that tasks get as files.
    #[serde(default, skip_serializing_if = "is_unset")]
    configs: Vec<FileRef>,
}

impl Form for Files {
    type Value = Vec<FileRef>;

    fn of(files: &Vec<FileRef>) -> Self {
        let (secrets, configs) =
            files.iter().cloned().partition(|file| file.kind == FileKind::Secret);
        Self { secrets, configs }
    }

    fn value(self) -> Vec<FileRef> {
        let configs =
            self.configs.into_iter().map(|file| FileRef { kind: FileKind::Config, ..file });
        self.secrets.into_iter().chain(configs).collect()
    }
}

/// Checks that the files of a template fit together. `mounts` contains the paths of its mounts.
pub(super) fn check(files: &[FileRef], mounts: &[&String]) -> Result<(), FieldError> {
    let mut targets: BTreeSet<&String> = mounts.iter().copied().collect();
    for (i, file) in files.iter().enumerate() {
        if !targets.insert(&file.target) {
            // Count only files of the same kind, because a manifest lists secrets and configs
            // separately.
            let index = files[..i].iter().filter(|other| other.kind == file.kind).count();
            let problem = format!("{} is already used by another file or mount", file.target);
            return Err(FieldError::new(format!("{}s[{index}].target", file.kind), problem));
        }
    }

    for file in files {
        let is_parent = |other: &&FileRef| {
            let rest = file.target.strip_prefix(other.target.as_str());
            !other.archive && rest.is_some_and(|rest| rest.starts_with('/'))
        };
        if let Some(other) = files.iter().find(is_parent) {
            let problem = format!("{} lies in {}, which is a file", file.target, other.target);
            return Err(FieldError::new(format!("{}s", file.kind), problem));
        }
    }

    if files.len() > FILES_MAX {
        let problem = format!("{} with the configs are more than {FILES_MAX}", files.len());
        return Err(FieldError::new("secrets", problem));
    }
    Ok(())
}
