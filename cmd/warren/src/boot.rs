//! Whether a node starts when its machine boots. One that `warren up` has started doesn't.

use crate::client::{DATA_DIR, data_dir_flag};
use crate::config_file::{CONFIG_FILE, data_dir_in};
use crate::systemd;
use std::path::{Path, PathBuf};

/// What happens to a node at the next boot.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Boot {
    /// systemd starts it.
    Starts,
    /// Nothing starts it, because there is no unit or that's disabled.
    NotEnabled,
    /// systemd starts the node in this other data directory instead.
    OtherNode(PathBuf),
    /// The machine has another init system, which Warren knows nothing about.
    NoSystemd,
}

impl Boot {
    /// Finds out for the node in `data_dir`.
    pub fn of(data_dir: &Path) -> Self {
        if !systemd::is_running() {
            return Self::NoSystemd;
        }
        if !systemd::is_enabled() {
            return Self::NotEnabled;
        }

        let installed_dir = installed_data_dir();
        if installed_dir.canonicalize().ok() == data_dir.canonicalize().ok() {
            Self::Starts
        } else {
            Self::OtherNode(installed_dir)
        }
    }
}

/// The data directory that the unit uses, or would use.
pub fn installed_data_dir() -> PathBuf {
    data_dir_in(Path::new(CONFIG_FILE)).unwrap_or_else(|| DATA_DIR.into())
}

/// The command that starts the node in `data_dir`: for good, if this machine allows that.
pub fn start_command(data_dir: &Path) -> String {
    let flag = data_dir_flag(data_dir);
    match Boot::of(data_dir) {
        Boot::Starts | Boot::NotEnabled => format!("warren install{flag}"),
        // `install` would take the unit away from the other node, perhaps for a mere drill.
        Boot::OtherNode(_) | Boot::NoSystemd => format!("warren up --detach{flag}"),
    }
}
