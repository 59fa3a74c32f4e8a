//! `warren backup run` and `verify`, which go through the volumes one after the other.

use super::overview;
use crate::client::{Client, ClientArgs, change};
use crate::commands::Run;
use crate::commands::volume::{await_success, summary};
use crate::error::{Error, Exit, Result};
use crate::output::{self, OutputArgs};
use clap::Args;
use std::collections::BTreeSet;
use std::time::Duration;
use warren_wire::v1;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Back up now
#[derive(Args, Debug)]
#[command(after_help = examples!("warren backup run", "warren backup run shop"))]
pub struct BackUp {
    /// Name of an app or a volume [default: everything]
    name: Option<String>,
    #[command(flatten)]
    output: OutputArgs,
}

impl Run for BackUp {
    async fn run(self, client: &ClientArgs) -> Result {
        let transfers = back_up(&client.connect().await?, self.name.as_deref()).await?;
        output::print(self.output.output, &transfers, |_| String::new())
    }
}

/// Check that the latest backups can be restored
///
/// Each volume's is downloaded into a temporary copy, checked against its hashes, and deleted
/// again. The cluster's state is uploaded and read back, unless backups are paused. Tasks aren't
/// affected.
#[derive(Args, Debug)]
#[command(after_help = examples!("warren backup verify", "warren backup verify shop"))]
pub struct Verify {
    /// Name of an app or a volume [default: everything]
    name: Option<String>,
    #[command(flatten)]
    output: OutputArgs,
}

impl Run for Verify {
    async fn run(self, client: &ClientArgs) -> Result {
        let client = client.connect().await?;
        let mut round = Round::default();
        for name in included_volumes(&client, self.name.as_deref()).await? {
            let message = change(v1::VerifyBackupRequest { name: name.clone() })?;
            let started = client.backups().verify_backup(message).await;
            round.follow(&client, name, started).await?;
        }

        if self.name.is_none() && !overview::cluster(&client).await?.paused {
            back_up_state(&client, v1::BackUpStateRequest { verify: true }).await?;
            round.covered.insert("the cluster's state".to_owned());
        }

        let transfers = round.finish("verified")?;
        output::print(self.output.output, &transfers, |_| String::new())
    }
}

/// Backs up an app, a volume, or everything including the cluster's state.
pub(super) async fn back_up(client: &Client, selection: Option<&str>) -> Result<Vec<v1::Transfer>> {
    let mut round = Round::default();
    for name in included_volumes(client, selection).await? {
        if !round.covered.contains(&name) {
            let message = change(v1::BackUpVolumeRequest { name: name.clone() })?;
            let started = client.backups().back_up_volume(message).await;
            round.follow(client, name, started).await?;
        }
    }

    // A backup can succeed although the check after it has failed.
    for volume in overview::volumes(client).await? {
        let status = volume.backup.unwrap_or_default();
        if status.problem.is_empty() || !round.covered.contains(&volume.name) {
            continue;
        }

        output::say(format_args!("warning: {}: {}", volume.name, status.problem));
        if status.damaged {
            round.covered.remove(&volume.name);
            round.failed.push(volume.name);
        }
    }

    if selection.is_none() {
        back_up_state(client, v1::BackUpStateRequest { verify: false }).await?;
        round.covered.insert("the cluster's state".to_owned());
    }
    round.finish("backed up")
}

async fn back_up_state(client: &Client, request: v1::BackUpStateRequest) -> Result {
    client.backups().back_up_state(change(request)?).await?;
    output::say("uploading the cluster's state and its pushed images");

    let cluster = tokio::select! {
        cluster = await_state_upload(client) => cluster?,
        _ = tokio::signal::ctrl_c() => {
            let hint = "the upload continues: see `warren backup ls`";
            return Err(Error::new(Exit::Unfinished, "stopped watching").hint(hint));
        }
    };
    if let Some(state) = cluster.state.as_ref().filter(|state| !state.problem.is_empty()) {
        return Err(Error::new(Exit::Failed, format!("the cluster's state: {}", state.problem)));
    }

    let done = if request.verify { "backed up and checked" } else { "backed up" };
    output::say(format_args!("{done} the cluster's state"));
    if let Some(warning) = overview::mount_warning(&cluster) {
        output::say(warning);
    }
    Ok(())
}

async fn await_state_upload(client: &Client) -> Result<v1::GetBackupsResponse> {
    loop {
        let cluster = overview::cluster(client).await?;
        if cluster.paused {
            return Err(Error::new(Exit::Failed, "backups are paused")
                .hint("see `warren backup resume --help`"));
        }
        if !cluster.state_pending {
            return Ok(cluster);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// The selected volumes that get backups. It says which are left out.
async fn included_volumes(client: &Client, selection: Option<&str>) -> Result<Vec<String>> {
    let mut volumes = overview::volumes(client).await?;
    if let Some(name) = selection {
        let is_app = volumes.iter().any(|volume| volume.app == name);
        let single = if is_app {
            name.to_owned()
        } else {
            crate::commands::volume::resolve_name(client, name).await?
        };
        volumes.retain(|volume| volume.name == single || volume.app == name);
        if volumes.is_empty() {
            let message = format!("{name} is neither a volume nor an app with volumes");
            return Err(Error::new(Exit::NotFound, message).hint("see `warren volume ls`"));
        }
    }

    let mut names = Vec::new();
    for volume in volumes {
        match volume.backup.unwrap_or_default().exclusion.as_str() {
            "" => names.push(volume.name),
            why => output::say(format_args!("skipping {}: {why}", volume.name)),
        }
    }
    Ok(names)
}

/// The results so far. One volume's failure doesn't keep the others from their turn.
#[derive(Default)]
struct Round {
    /// What has succeeded. A backup may include more volumes than the one that it was started for.
    covered: BTreeSet<String>,
    succeeded: Vec<v1::Transfer>,
    failed: Vec<String>,
}

impl Round {
    /// This only fails if the user stops watching.
    async fn follow(
        &mut self,
        client: &Client,
        name: String,
        started: tonic::Result<tonic::Response<v1::TransferResponse>>,
    ) -> Result {
        let ended = match started {
            Ok(response) => {
                await_success(client, &response.into_inner().transfer.unwrap_or_default()).await
            }
            Err(status) => Err(status.into()),
        };

        match ended {
            Ok(transfer) => {
                output::say(summary(&transfer));
                self.covered.extend(transfer.volumes.clone());
                self.succeeded.push(transfer);
            }
            Err(error) if error.exit == Exit::Unfinished as u8 => return Err(error),
            Err(error) => {
                output::say(format_args!("error: {}", error.message));
                self.failed.push(name);
            }
        }
        Ok(())
    }

    fn finish(mut self, participle: &str) -> Result<Vec<v1::Transfer>> {
        self.failed.retain(|name| !self.covered.contains(name));
        if !self.failed.is_empty() {
            return Err(Error::new(
                Exit::Failed,
                format!("not {participle}: {}", self.failed.join(", ")),
            ));
        }
        if self.covered.is_empty() {
            return Err(Error::new(Exit::Failed, format!("nothing was {participle}"))
                .hint("see `warren backup ls`"));
        }
        Ok(self.succeeded)
    }
}
