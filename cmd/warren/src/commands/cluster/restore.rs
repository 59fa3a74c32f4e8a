//! `warren cluster restore`

use super::backup;
use super::download::Download;
use crate::boot::start_command;
use crate::client::{ClientArgs, data_dir_flag};
use crate::commands::Run;
use crate::commands::backup::BucketArgs;
use crate::config::save_restored;
use crate::error::{Error, Result};
use crate::output;
use crate::passphrase::{PassphraseArgs, Purpose};
use clap::Args;
use std::path::PathBuf;
use warren_core::id::NodeId;
use warren_core::objects::backup::Bucket;
use warren_node::Restore as RestoreOptions;

/// Restore the cluster from a backup, on a machine without a data directory
///
/// The cluster continues from the backup in a new epoch, with this machine as its only manager.
/// Start it with `warren install`. All other managers of the old cluster must stay off, because
/// they no longer belong to it. Workers keep their tasks running once they find the new manager;
/// see docs/guides/disaster-recovery.md.
#[derive(Args, Debug)]
#[command(after_help = examples!(
    "warren cluster restore s3:https://s3.example.com/acme --env-file s3.env --key-file backup.key",
    "warren cluster restore /backups/monday"
))]
pub struct Restore {
    /// The bucket or directory of `warren backup setup`, or a file of `warren cluster backup`
    #[arg(value_name = "BACKUP")]
    file: PathBuf,
    #[command(flatten)]
    access: BucketArgs,
    #[command(flatten)]
    passphrase: PassphraseArgs,
    /// Only practice: the restored cluster never writes to the bucket, and sends no notifications
    #[arg(long)]
    drill: bool,
    /// Refuse files at the paths of bind mounts, instead of taking them for data that has survived,
    /// and a disk that's too small
    #[arg(long, hide = true)]
    new_server: bool,
    /// Manager of the old cluster that this machine becomes [default: the one that wrote the
    /// backup]
    #[arg(long = "as", value_name = "NODE")]
    node: Option<NodeId>,
    /// Lowest epoch to start. If you have restored this cluster before, pass a number one higher
    /// than that restore printed, so that workers can tell the two clusters apart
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

        let download = match self.bucket()? {
            Some(bucket) => Some(Box::pin(Download::fetch(client, bucket, &self.access)).await?),
            None => None,
        };
        let backup = match &download {
            Some(download) => download.open()?,
            None => backup::open(&self.file, || self.passphrase.read(Purpose::Decrypt))?,
        };
        let has_bucket = backup.state.backup_target().is_some();
        if self.new_server
            && let Some(download) = &download
        {
            warren_node::check_space(&backup.state, &*download.docker).await?;
        }

        let options = RestoreOptions {
            bucket: download.as_ref().map(|download| download.target(&backup)).transpose()?,
            seal_key: backup.seal_key,
            node_key: backup.node_key,
            term: backup.header.term,
            node: self.node,
            from: backup.header.node,
            epoch: self.epoch,
            is_drill: self.drill,
            is_new_server: self.new_server,
            store: self.store.clone(),
        };
        let restored = warren_node::restore(&dir, backup.state, options).await?;
        save_restored(&dir, &self.store, restored.needed_hostname.as_deref())?;
        if let Some(download) = download {
            download.install_images(&dir)?;
        }

        let flag = data_dir_flag(&dir);
        let start = start_command(&dir);
        output::say(format_args!(
            "restored cluster {} as epoch {} with {} as its only manager, up to entry {}\n\
             next: `{start}`; if the manager has a new address, run `warren install --join HOST:7400` on each \
             worker, or restart it with that flag\n\
             check `warren node ls` and `warren token ls`: nodes and tokens that were removed after the backup are \
             back; join tokens are invalid, so create new ones",
            restored.cluster, restored.epoch, restored.node, backup.header.index
        ));
        if has_bucket {
            output::say(format_args!(
                "the state is from {} ago, and has no volumes in it: once the node is up, run `warren volume restore \
                 --all --accept-loss{flag}`",
                warren_view::backups::age(backup.header.made_unix_ms)
            ));
        }
        if has_bucket && !self.drill {
            output::say(format_args!(
                "then run `warren backup resume{flag}`, which also resumes any paused jobs and Git sources"
            ));
        }
        Ok(())
    }
}

impl Restore {
    /// `None` if the backup is a file.
    fn bucket(&self) -> Result<Option<Bucket>> {
        let location = if self.file.is_dir() {
            std::path::absolute(&self.file).map_err(Error::usage)?
        } else if self.file.to_string_lossy().starts_with("s3:") {
            self.file.clone()
        } else {
            return Ok(None);
        };
        location.to_string_lossy().parse().map(Some).map_err(Error::usage)
    }
}
