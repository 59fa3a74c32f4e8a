//! `warren cluster upgrade`. Progress is read from the servers, so the command can be repeated.

mod cluster;
mod server;
mod step;

use crate::client::contexts::SshHost;
use crate::client::{Client, ClientArgs};
use crate::commands::{Run, confirm};
use crate::error::{Error, Exit, Result};
use crate::output::{self, OutputArgs};
use crate::ssh::binary::Binaries;
use clap::Args;
use cluster::Cluster;
use serde::Serialize;
use server::{Progress, Target};
use std::path::PathBuf;
use warren_core::feature_level::FeatureLevel;

/// Upgrade Warren on all servers, one at a time
///
/// This uses the SSH logins of `warren node add`. It first checks the cluster, tries the binary on
/// every server, and backs up the cluster's state on the leader. Then it upgrades the managers,
/// with the leader last, and the workers. Tasks keep running and serving, unless their server is
/// away for so long that it counts as down, usually 9s. They then move to the others.
///
/// If a server doesn't come back, the command puts its old binary back where that's safe, and
/// stops. If it's interrupted, run it again.
#[derive(Args, Debug)]
#[command(after_help = examples!("warren cluster upgrade", "warren cluster upgrade --binary ./warren-linux --yes"))]
pub struct Upgrade {
    /// Linux binary to install [default: this one on the same platform, or else that of the same
    /// release]
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    output: OutputArgs,
}

/// What the command has done.
#[derive(Serialize, Default)]
struct Summary {
    /// The hostnames of the nodes that got the binary, in order.
    upgraded: Vec<String>,
    /// Those that already ran it.
    unchanged: Vec<String>,
    /// Where the backup is, as `HOSTNAME:PATH`.
    backup: Option<String>,
}

impl Run for Upgrade {
    async fn run(self, args: &ClientArgs) -> Result {
        let logins = args.selected_context()?.map(|context| context.ssh).unwrap_or_default();
        let client = args.connect().await.map_err(with_undo_hint)?;
        let cluster = Cluster::read(&client).await.map_err(with_undo_hint)?;
        cluster.check_ready().map_err(with_undo_hint)?;

        let mut targets = Vec::new();
        let result = match Box::pin(self.prepare(&cluster, &logins, &mut targets)).await {
            Ok(()) => Box::pin(self.upgrade_all(&client, &cluster, &targets)).await,
            Err(error) => {
                Err(Error { message: format!("nothing was changed: {}", error.message), ..error })
            }
        };
        for target in &targets {
            target.remove_upload().await;
        }

        output::print(self.output.output, &result?, |summary| match &summary.upgraded[..] {
            [] => "every server already runs this binary\n".to_owned(),
            nodes => format!("upgraded {}\n", nodes.join(", ")),
        })
    }
}

impl Upgrade {
    /// Logs in to every server and tries the binary there. `targets` gets each one that may have an
    /// upload.
    async fn prepare(
        &self,
        cluster: &Cluster,
        logins: &[SshHost],
        targets: &mut Vec<Target>,
    ) -> Result {
        let mut binaries = Binaries::new(self.binary.clone());
        for (node, login) in cluster.nodes.iter().zip(cluster.logins(logins)?) {
            targets.push(Target::examine(node, &cluster.info.id, login, &mut binaries).await?);
            if let Some(Target { progress: Progress::Pending(upload), .. }) = targets.last() {
                cluster.check_level(FeatureLevel(upload.feature_level))?;
            }
        }
        Ok(())
    }

    async fn upgrade_all(
        &self,
        client: &Client,
        cluster: &Cluster,
        targets: &[Target],
    ) -> Result<Summary> {
        let mut summary = Summary::default();
        let mut pending = Vec::new();
        for target in targets {
            match target.progress {
                Progress::Pending(_) => pending.push(target),
                Progress::Unverified => {
                    Box::pin(step::verify(client, target)).await?;
                    summary.upgraded.push(target.node.hostname.clone());
                }
                Progress::Done => summary.unchanged.push(target.node.hostname.clone()),
            }
        }
        if pending.is_empty() {
            return Ok(summary);
        }

        pending.sort_by_key(|target| cluster.turn_of(&target.node));
        for target in &pending {
            output::say(target.describe_change());
        }
        if cluster.info.managers.len() < 3 {
            output::say("note: your apps keep serving, but commands fail while a manager restarts");
        }
        confirm(self.yes, "Upgrade them?")?;

        let leader = targets.iter().find(|target| target.node.id == cluster.info.leader_id);
        let leader = leader.ok_or_else(|| Error::new(Exit::Failed, "the cluster has no leader"))?;
        let backup = leader.back_up_state().await?;
        output::say(format_args!("backed up the cluster's state to {backup}"));
        summary.backup = Some(backup);

        while !pending.is_empty() {
            // Since the last step, a server may have failed or become the leader, or a release may
            // have begun.
            let cluster = Cluster::wait_until_ready(client)
                .await
                .map_err(|error| with_progress(error, &summary))?;
            pending.sort_by_key(|target| cluster.turn_of(&target.node));

            let target = pending.remove(0);
            Box::pin(step::upgrade(client, target))
                .await
                .map_err(|error| with_progress(error, &summary))?;
            summary.upgraded.push(target.node.hostname.clone());
        }
        Ok(summary)
    }
}

/// An interrupted upgrade may be why a node is unreachable.
fn with_undo_hint(error: Error) -> Error {
    if error.exit != Exit::Unreachable as u8 {
        return error;
    }
    let hint = [error.hint.as_str(), &server::undo_hint()].join("\n  ");
    error.hint(hint.trim())
}

/// Adds how far the upgrade has come.
fn with_progress(error: Error, summary: &Summary) -> Error {
    let progress = match &summary.upgraded[..] {
        [] => "The upgrade has stopped, and changed no other server.".to_owned(),
        nodes => format!(
            "The upgrade has stopped after {}. The two versions work together.",
            nodes.join(", ")
        ),
    };
    Error { message: format!("{}\n{progress}", error.message), ..error }
}
