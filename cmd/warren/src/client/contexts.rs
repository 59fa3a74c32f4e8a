//! The clusters that this user has logged in to. Each has its own name. Only the user can read the
//! file.

use crate::error::{Error, Exit, Result};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use warren_core::cluster::known_managers::KnownManager;

/// The name of a context unless the user chooses one.
pub const DEFAULT_NAME: &str = "default";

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
    /// The servers through which the managers are reached. If there are none, they're dialed
    /// directly.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ssh: Vec<SshHost>,
}

/// A node that this user reaches over SSH.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SshHost {
    /// What to pass to `ssh`.
    pub destination: String,
    /// The node's ID.
    pub node: String,
}

impl Context {
    /// Whether this is a login to the cluster that has these managers.
    pub fn is_of(&self, managers: &[KnownManager]) -> bool {
        self.managers.iter().any(|known| managers.iter().any(|manager| manager.key == known.key))
    }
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

    /// Changes the saved form of `context`. It's read again first, because another command may have
    /// changed it since.
    ///
    /// # Errors
    /// As [`Self::load`] and [`Self::save`].
    pub fn update(context: &Context, change: impl Fn(&mut Context)) -> Result {
        let mut all = Self::load()?;
        for saved in all.contexts.values_mut().filter(|saved| saved.secret == context.secret) {
            change(saved);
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
    Some(directory()?.join("contexts.toml"))
}

/// The directory for this user's files. `None` without a home directory.
pub fn directory() -> Option<PathBuf> {
    let set = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty());
    let directory = set("XDG_CONFIG_HOME").map(PathBuf::from);
    let directory = directory.or_else(|| Some(PathBuf::from(set("HOME")?).join(".config")))?;
    Some(directory.join("warren"))
}
