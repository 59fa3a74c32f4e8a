//! `warren cluster recover`

use crate::boot::start_command;
use crate::client::ClientArgs;
use crate::commands::{Run, confirm};
use crate::error::{Error, Result};
use crate::output;
use clap::Args;

/// Recover the cluster from a single manager after quorum is permanently lost
///
/// Run this on a surviving manager, after stopping Warren there (`warren down --keep-tasks`). The
/// cluster continues in a new epoch with this machine as its only manager. The other managers are
/// removed. Never start them again with their old data directories. Changes that had not reached
/// this manager are lost. Workers keep their tasks running.
#[derive(Args, Debug)]
#[command(after_help = examples!("warren cluster recover --force-new-cluster"))]
pub struct Recover {
    /// Confirm that the other managers are permanently lost
    #[arg(long)]
    force_new_cluster: bool,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
}

impl Run for Recover {
    async fn run(self, client: &ClientArgs) -> Result {
        if !self.force_new_cluster {
            return Err(Error::usage("nothing was done: --force-new-cluster is missing").hint(
                "if you can start a majority of the managers again, do that instead: then nothing is lost",
            ));
        }

        let dir = client.data_dir();
        let survivor = warren_node::inspect_manager(&dir).await?;
        output::say(survivor.describe());
        confirm(self.yes, "Continue with this manager alone?")?;

        let old_log = survivor.continue_alone()?;
        output::say(format_args!(
            "this is now the only manager of the cluster; its old log is in {}\n\
             next: `{}`; then delete the data directories of the other managers, and join them again with `warren \
             cluster token manager`",
            old_log.display(),
            start_command(&dir)
        ));
        Ok(())
    }
}
