//! Reads a node's configuration file.

use crate::error::{Error, Result};
use std::path::{Path, PathBuf};

/// The default configuration file. It is read if it exists and no other file is given.
pub const CONFIG_FILE: &str = "/etc/warren/warren.toml";

/// The maximum size of the configuration file. It has room for every key a thousand times.
const CONFIG_BYTES_MAX: u64 = 256 * 1024;

/// The data directory that a configuration file sets. `None` also if the file is unreadable or
/// invalid.
pub fn data_dir_in(file: &Path) -> Option<PathBuf> {
    Some(read_table(file).ok()?.get("data_dir")?.as_str()?.into())
}

pub fn refused(path: &Path, why: impl std::fmt::Display) -> Error {
    Error::usage(format!("{}: {why}", path.display()))
}

pub fn read_table(path: &Path) -> Result<toml::Table> {
    let refuse = |why: String| refused(path, why);
    let size = std::fs::metadata(path).map_err(|e| refuse(e.to_string()))?.len();
    if size > CONFIG_BYTES_MAX {
        return Err(refuse(format!("it has {size} bytes, and the limit is {CONFIG_BYTES_MAX}")));
    }
    let text = std::fs::read_to_string(path).map_err(|e| refuse(e.to_string()))?;
    text.parse().map_err(|e: toml::de::Error| refuse(e.to_string()))
}
