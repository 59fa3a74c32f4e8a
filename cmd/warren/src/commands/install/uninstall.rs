//! `warren uninstall`

use super::check_prerequisites;
use super::files::{self, InstallPaths};
use crate::client::ClientArgs;
use crate::commands::down::Down;
use crate::commands::reference::manual;
use crate::commands::{Run, confirm};
use crate::error::Result;
use crate::{output, systemd};
use clap::Args;
use std::path::PathBuf;

/// Remove the systemd service
///
/// This stops the node and its tasks first. It keeps the configuration and the data directory,
/// unless you pass `--purge`. Run `warren node rm` on a manager as well: otherwise the cluster
/// waits for this node to return.
#[derive(Args, Debug)]
pub struct Uninstall {
    /// Stop only the node; its tasks keep running, but nothing supervises them
    #[arg(long, conflicts_with = "purge")]
    keep_tasks: bool,
    /// Also delete the configuration and the data directory, with this node's copy of the cluster
    /// state
    #[arg(long)]
    purge: bool,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
    /// Uninstall under this root directory, for example from a system image
    #[arg(long, value_name = "DIR", default_value = "/", hide_default_value = true)]
    root: PathBuf,
}

impl Uninstall {
    /// Runs the command. `tree` has all commands, for their man pages.
    ///
    /// # Errors
    /// The user declined, the node does not stop, or a file cannot be deleted.
    pub async fn run(self, client: &ClientArgs, tree: clap::Command) -> Result {
        let paths = InstallPaths::below(&self.root);
        let should_start = false;
        check_prerequisites(&paths, should_start)?;
        let dir = if paths.is_running_system() {
            client.data_dir()
        } else {
            paths.at(&client.data_dir().to_string_lossy())
        };

        confirm(self.yes, &question(&dir, self.purge))?;
        if paths.is_running_system() {
            self.stop(client).await?;
        }

        let mut removed_paths = Vec::new();
        let mut remove = |path: PathBuf| -> Result {
            if files::remove(&path)? {
                removed_paths.push(path.display().to_string());
            }
            Ok(())
        };

        if paths.is_packaged() {
            output::say("a package installed the binary and its unit: remove the package as well");
        }
        remove(paths.unit())?;
        remove(paths.binary())?;
        for (name, _) in manual(tree)? {
            files::remove(&paths.manual(&name))?;
        }
        if self.purge {
            remove(paths.config())?;
            remove(dir.clone())?;
            remove(warren_node::tasks_dir(&dir))?;
        }
        if paths.is_running_system() && systemd::is_running() {
            systemd::systemctl(&["daemon-reload"])?;
        }

        if !removed_paths.is_empty() {
            output::say(format_args!("removed {}", removed_paths.join(", ")));
        } else if !paths.is_packaged() {
            output::say("nothing was installed here");
            return Ok(());
        }
        if !self.purge {
            output::say(format_args!("kept {} and {}", paths.config().display(), dir.display()));
        }
        output::say(
            "if the cluster continues without this node, run `warren node rm` on a manager",
        );
        Ok(())
    }

    /// Stops the node and its tasks, then tells systemd not to start it again.
    async fn stop(&self, client: &ClientArgs) -> Result {
        if warren_node::running_process(&client.data_dir())?.is_some() {
            Down::quietly(self.keep_tasks).run(client).await?;
        }
        if systemd::is_running() && InstallPaths::below(std::path::Path::new("/")).unit().exists() {
            systemd::systemctl(&["disable", "--now", "warren"])?;
        }
        warren_node::stop_data_plane(&client.data_dir()).await?;
        Ok(())
    }
}

fn question(dir: &std::path::Path, purge: bool) -> String {
    if purge {
        format!("Remove Warren and everything in {}?", dir.display())
    } else {
        "Remove Warren from this machine?".to_owned()
    }
}
