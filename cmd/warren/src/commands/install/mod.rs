//! `warren install` and `warren uninstall`

mod config;
mod files;
mod uninstall;

pub use uninstall::Uninstall;

use crate::block_on::block_on;
use crate::client::ClientArgs;
use crate::commands::down::Down;
use crate::commands::reference::manual;
use crate::commands::{Run as _, doctor};
use crate::config::{NodeFlags, node_config, settings};
use crate::error::{Error, Exit, Result};
use crate::{output, systemd};
use clap::{Args, ValueEnum};
use files::InstallPaths;
use nix::unistd::geteuid;
use std::path::PathBuf;

/// The mode of the configuration file. Only root may read it, while everybody may read the binary
/// and the unit.
const MODE_SECRET: u32 = 0o600;
const MODE_READ: u32 = 0o644;
const MODE_RUN: u32 = 0o755;

/// The origin of a systemd unit.
#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub enum UnitOf {
    /// The unit that `warren install` writes
    Install,
    /// The unit of a package
    Package,
}

/// Install Warren as a systemd service
///
/// This copies the binary to /usr/local/bin, adds the given flags to the settings in
/// /etc/warren/warren.toml, writes the systemd unit and starts it. To upgrade the node, run the
/// same command with a newer binary. Tasks keep running while the node restarts.
///
/// The node then starts at every boot. If `warren up` has already started it, systemd takes it
/// over.
#[derive(Args, Debug)]
#[command(after_help = examples!(
    "warren install",
    "warren install --advertise 10.0.0.1 --hostname m1"
))]
pub struct Install {
    #[command(flatten)]
    node: NodeFlags,
    /// Write the files, but do not start Warren
    #[arg(long)]
    no_start: bool,
    /// Install under this root directory, for example into a system image; does not start Warren
    #[arg(long, value_name = "DIR", default_value = "/", hide_default_value = true)]
    root: PathBuf,
    /// Print the systemd unit without changing anything
    #[arg(long, value_name = "WHOSE", num_args = 0..=1, default_missing_value = "install")]
    print_unit: Option<UnitOf>,
}

impl Install {
    /// Runs the command. `tree` has all commands, for their man pages.
    ///
    /// # Errors
    /// A setting is invalid, a file cannot be written, or the node does not start.
    pub fn run(self, client: &ClientArgs, tree: clap::Command) -> Result {
        match self.print_unit {
            Some(UnitOf::Install) => return output::raw(files::own_unit()),
            Some(UnitOf::Package) => return output::raw(files::packaged_unit()),
            None => {}
        }

        let paths = InstallPaths::below(&self.root);
        let should_start = paths.is_running_system() && !self.no_start;
        check_prerequisites(&paths, should_start)?;
        check_single_installation(&paths)?;

        // Do not install settings that the node would refuse.
        let node_settings = settings(&self.node, client, |name| std::env::var(name).ok())?;
        let node = node_config(&node_settings)?;
        if paths.is_running_system() {
            // The installed binary may be the only one that can read the data directory.
            warren_node::check_format(&node.data_dir)?;
        }
        if should_start {
            block_on(doctor::preflight(&node))?;
        }

        let config_path = paths.config();
        let text = config::with(&config_path, &node_settings)?;
        let mut changed_paths = Vec::new();
        let mut put = |path: PathBuf, content: &[u8], mode| -> Result {
            if files::put(&path, content, mode)? {
                changed_paths.push(path.display().to_string());
            }
            Ok(())
        };

        put(config_path, text.as_bytes(), MODE_SECRET)?;
        if paths.is_packaged() {
            output::say("a package installed the binary and its unit, so they are not changed");
        } else {
            put(paths.binary(), &own_binary()?, MODE_RUN)?;
            put(paths.unit(), files::own_unit().as_bytes(), MODE_READ)?;
            for (name, page) in manual(tree)? {
                files::put(&paths.manual(&name), &page, MODE_READ)?;
            }
        }

        if changed_paths.is_empty() {
            output::say("all files are up to date");
        } else {
            output::say(format_args!("wrote {}", changed_paths.join(", ")));
        }

        if should_start {
            return start_node(client, !changed_paths.is_empty());
        }
        output::say("Warren was not started; to start it: systemctl enable --now warren");
        Ok(())
    }
}

/// Checks whether the command can work, before it changes anything.
fn check_prerequisites(paths: &InstallPaths, should_start: bool) -> Result {
    if paths.is_running_system() && !geteuid().is_root() {
        return Err(Error::new(Exit::Failed, "only root may install or uninstall a node")
            .hint("run the same command with sudo"));
    }
    if should_start && !systemd::is_running() {
        return Err(Error::new(Exit::Failed, "this machine does not run systemd").hint(
            "start the node with `warren up --detach`, or only write the files with --no-start",
        ));
    }
    Ok(())
}

fn check_single_installation(paths: &InstallPaths) -> Result {
    let binary = paths.binary();
    if paths.is_packaged() && binary.exists() {
        let why = format!("Warren is installed twice: by a package, and as {}", binary.display());
        let unit = paths.unit();
        let hint = format!(
            "remove the package, or delete that file and {}; then try again",
            unit.display()
        );
        return Err(Error::new(Exit::Failed, why).hint(hint));
    }
    Ok(())
}

/// The running binary.
fn own_binary() -> Result<Vec<u8>> {
    let path = std::path::Path::new("/proc/self/exe");
    std::fs::read(path).map_err(|error| files::cannot("read", path, &error))
}

fn start_node(client: &ClientArgs, changed: bool) -> Result {
    systemd::systemctl(&["daemon-reload"])?;
    let was_active = systemd::is_active()?;

    // The unit can't start while a node from `warren up` holds the data directory.
    if !was_active && warren_node::running_process(&client.data_dir())?.is_some() {
        output::say("handing the running node over to systemd");
        let keep_tasks = true;
        block_on(Down::quietly(keep_tasks).run(client))?;
    }

    systemd::systemctl(&["enable", "--now", "warren"])?;
    if was_active && (changed || systemd::runs_replaced_binary()?) {
        output::say("restarting the node; its tasks keep running");
        systemd::systemctl(&["restart", "warren"])?;
    }
    output::say("the node is up; see `warren status`, and its log with `journalctl -u warren`");
    Ok(())
}
