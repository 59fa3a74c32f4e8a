//! Calls of `systemctl`.

use crate::error::{Error, Exit, Result};
use std::path::Path;
use std::process::{Command, Output};

/// Whether systemd runs this machine (sd_booted(3) looks for the same directory).
pub fn is_running() -> bool {
    Path::new("/run/systemd/system").is_dir()
}

/// Runs `systemctl`. It waits no longer than the unit allows for a start and a stop.
///
/// # Errors
/// systemd returns an error. The message has its text, and says where to find more.
pub fn systemctl(args: &[&str]) -> Result {
    let output = run(args)?;
    if output.status.success() {
        return Ok(());
    }
    let why = String::from_utf8_lossy(&output.stderr).trim().to_owned();
    Err(Error::new(Exit::Failed, format!("systemctl {}: {why}", args.join(" ")))
        .hint("`journalctl -u warren` shows what the node said"))
}

/// Whether the unit is active.
///
/// # Errors
/// `systemctl` is not installed.
pub fn is_active() -> Result<bool> {
    Ok(run(&["is-active", "--quiet", "warren"])?.status.success())
}

/// Whether the unit exists, and starts at boot.
pub fn is_enabled() -> bool {
    // The exit code is also 0 for a unit that's only enabled until the next boot.
    run(&["is-enabled", "warren"]).is_ok_and(|output| output.stdout.trim_ascii() == b"enabled")
}

/// Whether the node's binary has been replaced since it started, as the install script does. If
/// that can't be checked, it may have been.
///
/// # Errors
/// `systemctl` is not installed.
pub fn runs_replaced_binary() -> Result<bool> {
    let pid = run(&["show", "--property=MainPID", "--value", "warren"])?.stdout;
    let binary = std::fs::read_link(format!("/proc/{}/exe", String::from_utf8_lossy(&pid).trim()));
    Ok(binary.ok().is_none_or(|binary| binary.to_string_lossy().ends_with(" (deleted)")))
}

fn run(args: &[&str]) -> Result<Output> {
    Command::new("systemctl").args(args).output().map_err(|error| {
        Error::new(Exit::Failed, format!("cannot run systemctl: {error}"))
            .hint("`warren up --detach` runs a node without systemd")
    })
}
