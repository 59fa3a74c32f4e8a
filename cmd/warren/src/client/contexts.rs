//! The clusters that this user has logged in to. Each has its own name. Only the user can read the file.

use crate::error::{Error, Exit, Result};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use warren_core::cluster::known_managers::KnownManager;

/// The maximum file size, enough for hundreds of clusters with their certificates.
const BYTES_MAX: u64 = 1 << 20;

/// The login to one cluster.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Context {
    /// The secret of the access token.
    pub secret: String,
    /// The certificate of the cluster's CA, PEM.
    pub authority: String,
    /// The addresses of managers at the login. Among themselves, managers may use other addresses.
    pub reached_at: Vec<String>,
    /// The managers, with the keys by which they are recognised.
    pub managers: Vec<KnownManager>,
}

impl std::fmt::Debug for Context {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Context").field("managers", &self.managers).finish_non_exhaustive()
    }
}

/// All logins of the user.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Contexts {
    /// The default login. If it is absent, the default is the node of this machine.
    pub current: Option<String>,
    /// The logins by name.
    #[serde(default)]
    pub contexts: BTreeMap<String, Context>,
}

impl Contexts {
    /// Reads the file. If there is none, there are no logins.
    ///
    /// # Errors
    /// The file exists but cannot be read.
    pub fn load() -> Result<Self> {
        let Some(path) = path() else { return Ok(Self::default()) };
        let refuse = |why: String| {
            Error::new(Exit::Failed, format!("cannot read {}: {why}", path.display()))
                .hint("repair the file, or delete it and log in again")
        };

        match std::fs::metadata(&path) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                return Ok(Self::default());
            }
            Err(error) => return Err(refuse(error.to_string())),
            Ok(meta) if meta.len() > BYTES_MAX => {
                return Err(refuse(format!("it has more than {BYTES_MAX} bytes")));
            }
            Ok(_) => {}
        }

        let text = std::fs::read_to_string(&path).map_err(|error| refuse(error.to_string()))?;
        toml::from_str(&text).map_err(|error: toml::de::Error| refuse(error.to_string()))
    }

    /// Writes the file atomically.
    ///
    /// # Errors
    /// There is no home directory, or it cannot be written.
    pub fn save(&self) -> Result {
        let path = path().ok_or_else(|| {
            Error::new(Exit::Failed, "cannot save the login: there is no home directory")
                .hint("set HOME, or XDG_CONFIG_HOME")
        })?;
        let text = toml::to_string(self).map_err(anyhow::Error::new)?;

        write_private(&path, &text).map_err(|error| {
            Error::new(Exit::Failed, format!("cannot write {}: {error}", path.display()))
        })
    }

    /// Replaces the login `old` with `new`, which has the current managers and CA of the cluster.
    ///
    /// # Errors
    /// As [`Self::load`] and [`Self::save`].
    pub fn update(old: &Context, new: &Context) -> Result {
        let mut all = Self::load()?;
        for context in all.contexts.values_mut().filter(|context| *context == old) {
            context.clone_from(new);
        }
        all.save()
    }

    /// The login with this name.
    ///
    /// # Errors
    /// There is no such login. The error lists the existing ones.
    pub fn named(&self, name: &str) -> Result<&Context> {
        self.contexts.get(name).ok_or_else(|| {
            let known: Vec<&str> = self.contexts.keys().map(String::as_str).collect();
            let failure = Error::new(Exit::NotFound, format!("there is no context {name}"));
            match known.as_slice() {
                [] => failure.hint("create one with `warren login`"),
                known => failure.hint(format!("your contexts are {}", known.join(", "))),
            }
        })
    }
}

fn write_private(path: &Path, text: &str) -> std::io::Result<()> {
    if let Some(directory) = path.parent() {
        std::fs::DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    }
    crate::private_file::replace(path, text.as_bytes())
}

/// The path of the file.
fn path() -> Option<PathBuf> {
    let set = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty());
    let directory = set("XDG_CONFIG_HOME").map(PathBuf::from);
    let directory = directory.or_else(|| Some(PathBuf::from(set("HOME")?).join(".config")))?;
    Some(directory.join("warren/contexts.toml"))
}
