//! `warren backup`

mod bucket_args;
mod overview;
mod run;

pub use bucket_args::BucketArgs;
pub use overview::Overview;

use crate::client::{ClientArgs, change};
use crate::commands::{Run, confirm};
use crate::error::Result;
use crate::output::{self, OutputArgs};
use clap::{Args, Subcommand};
use warren_core::objects::backup::Bucket;
use warren_wire::v1;

/// Manage off-site backups
#[derive(Subcommand, Debug)]
pub enum Backup {
    Setup(Setup),
    Run(run::BackUp),
    #[command(visible_alias = "list")]
    Ls(Ls),
    Verify(run::Verify),
    Pause(Pause),
    Resume(Resume),
}

run_subcommand!(Backup: Setup, Run, Ls, Verify, Pause, Resume);

/// Back up every volume and the cluster's state, now and from now on
///
/// This tests the bucket, prints the key that encrypts the backups, and makes the first ones. Each
/// pauses the tasks that write to a volume, usually for less than a second, and needs the volume's
/// size in free space.
///
/// Run it again, with --env-file for a bucket, to change the credentials or to see the key.
#[derive(Args, Debug)]
#[command(after_help = examples!(
    "warren backup setup s3:https://s3.example.com/acme --env-file s3.env",
    "warren backup setup /mnt/backups"
))]
pub struct Setup {
    /// s3:URL of a bucket, or a directory of a file server that every node has mounted
    bucket: Bucket,
    #[command(flatten)]
    access: BucketArgs,
    /// Don't ask before replacing another bucket
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    output: OutputArgs,
}

impl Run for Setup {
    async fn run(self, client: &ClientArgs) -> Result {
        let bucket = self.bucket.to_string();
        let key = self.access.key()?;
        let message = v1::SetUpBackupsRequest {
            bucket: bucket.clone(),
            env: self.access.env()?,
            key: key.clone().unwrap_or_default(),
            image: self.access.image.map(|image| image.to_string()).unwrap_or_default(),
        };

        let client = client.connect().await?;
        let current = overview::cluster(&client).await?.bucket;
        if !current.is_empty() && current != bucket {
            output::say(format_args!(
                "the backups in {current} stay there, but Warren forgets them unless you copy them to {bucket} first"
            ));
            confirm(self.yes, "Switch buckets?")?;
        }

        output::say(format_args!("testing {bucket}"));
        let response = client.backups().set_up_backups(change(message)?).await?.into_inner();
        if key.is_none() {
            output::say(
                "Store this key in your password manager. If the cluster is lost, you can't restore without it:",
            );
            output::print(self.output.output, &response, |response| format!("{}\n", response.key))?;
        }

        run::back_up(&client, None).await?;
        output::say(
            "backups now run on schedule, by default every night, and every hour for small apps; `warren backup ls` shows them",
        );
        Ok(())
    }
}

/// Show when each volume was last backed up, and what has no backup
///
/// `warren volume history` lists the backups themselves.
#[derive(Args, Debug)]
pub struct Ls {
    #[command(flatten)]
    output: OutputArgs,
}

impl Run for Ls {
    async fn run(self, client: &ClientArgs) -> Result {
        let overview = Overview::read(&client.connect().await?).await?;
        output::print(self.output.output, &overview, Overview::page)
    }
}

/// Stop making backups; the existing ones can still be restored
#[derive(Args, Debug)]
pub struct Pause {}

impl Run for Pause {
    async fn run(self, client: &ClientArgs) -> Result {
        let client = client.connect().await?;
        client.backups().pause_backups(change(v1::PauseBackupsRequest { paused: true })?).await?;
        output::say("no backup starts until you run `warren backup resume`");
        Ok(())
    }
}

/// Make backups again, after a pause or a restore of the cluster
///
/// This also resumes the scheduled jobs and Git sources that `warren cluster restore` has paused.
/// Only one cluster may use a bucket, because two would delete each other's backups.
#[derive(Args, Debug)]
pub struct Resume {
    /// Don't ask for confirmation
    #[arg(long, short)]
    yes: bool,
}

impl Run for Resume {
    async fn run(self, client: &ClientArgs) -> Result {
        let client = client.connect().await?;
        let current = overview::cluster(&client).await?;
        if current.paused && !current.drill {
            confirm(
                self.yes,
                &format!("Is this the only cluster that backs up to {}?", current.bucket),
            )?;
        }

        client.backups().pause_backups(change(v1::PauseBackupsRequest { paused: false })?).await?;
        output::say("backups run on schedule again");
        Ok(())
    }
}
