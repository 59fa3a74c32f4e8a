//! `warren cluster restore`

use super::backup;
use crate::client::{ClientArgs, data_dir_flag};
use crate::commands::Run;
use crate::config::save_store;
use crate::error::Result;
use crate::output;
use crate::passphrase::PassphraseArgs;
use clap::Args;
use std::path::PathBuf;
use warren_core::id::NodeId;
use warren_node::Restore as RestoreOptions;

/// Restore the cluster from a backup, on a machine without a data directory
///
/// The cluster continues from the backup in a new epoch, with this machine as its only manager. Start it with `warren
/// up`. All other managers of the old cluster must stay off, because they no longer belong to it. Workers keep their
/// tasks running once they find the new manager; see docs/guides/disaster-recovery.md.
#[derive(Args, Debug)]
#[command(after_help = examples!("warren cluster restore /backups/monday"))]
pub struct Restore {
    /// Backup file
    file: PathBuf,
    #[command(flatten)]
    passphrase: PassphraseArgs,
    /// Manager of the old cluster that this machine becomes [default: the one that wrote the backup]
    #[arg(long = "as", value_name = "NODE")]
    node: Option<NodeId>,
    /// Lowest epoch to start. If you have restored this cluster before, pass a number one higher than that restore
    /// printed, so that workers can tell the two clusters apart
    #[arg(long, value_name = "N", default_value_t = 0, hide_default_value = true)]
    epoch: u32,
    /// Storage engine for the cluster's state: redb or sled
    #[arg(long, value_name = "STORE", default_value = "redb")]
    store: String,
}

impl Run for Restore {
    async fn run(self, client: &ClientArgs) -> Result {
        let dir = client.data_dir();
        warren_node::check_empty(&dir)?;
        let backup = backup::open(&self.file, &self.passphrase)?;

        let options = RestoreOptions {
            seal_key: backup.seal_key,
            node_key: backup.node_key,
            term: backup.header.term,
            node: self.node,
            from: backup.header.node,
            epoch: self.epoch,
            store: self.store.clone(),
        };
        let restored = warren_node::restore(&dir, backup.state, options).await?;
        save_store(&dir, &self.store)?;

        let flag = data_dir_flag(&dir);
        output::say(format_args!(
            "restored cluster {} as epoch {} with {} as its only manager, up to entry {}\n\
             next: `warren up --detach{flag}`; if the manager has a new address, restart each worker with `warren up \
             --detach --join HOST:7400`\n\
             check `warren node ls` and `warren token ls`: nodes and tokens that were removed after the backup are \
             back; join tokens are invalid, so create new ones",
            restored.cluster, restored.epoch, restored.node, backup.header.index
        ));
        Ok(())
    }
}
