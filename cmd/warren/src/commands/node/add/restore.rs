//! `warren node add --restore`: brings a cluster back on one new server, after all of its servers
//! were lost.

use super::{Add, firewall, install, list_nodes, packages};
use crate::client::contexts::{Context, Contexts, DEFAULT_NAME};
use crate::client::{Client, ClientArgs, change, failover_request};
use crate::commands::accept::AcceptArgs;
use crate::commands::backup::BucketArgs;
use crate::commands::node::replace::remove_unless_needed;
use crate::commands::recovery::{Checked, Recovery, Silence, give_up};
use crate::commands::{confirm, login};
use crate::error::{Error, Exit, Result};
use crate::output;
use crate::ssh::{self, Report, Server};
use clap::Args;
use serde::Deserialize;
use std::time::Duration;
use warren_core::objects::backup::Bucket;
use warren_wire::v1;
use zeroize::Zeroizing;

/// The context of a drill, which must not replace that of the real cluster.
const DRILL_CONTEXT: &str = "drill";
/// How long a cluster that's supposed to be lost gets to respond.
const ASK_TIMEOUT: Duration = Duration::from_secs(15);

/// The flags for restoring a cluster.
#[derive(Args, Debug)]
#[command(next_help_heading = "Restoring a lost cluster")]
pub(super) struct RestoreArgs {
    /// Restore the cluster from this bucket, with all of its data
    #[arg(long = "restore", value_name = "BUCKET", conflicts_with = "role")]
    bucket: Option<Bucket>,
    #[command(flatten)]
    access: BucketArgs,
    /// Only practice, in the context `drill`: the cluster never writes to the bucket, and sends no
    /// notifications
    #[arg(long, requires = "bucket")]
    drill: bool,
    #[command(flatten)]
    accept: AcceptArgs,
}

/// What to restore.
pub(super) struct Backup {
    bucket: Bucket,
    /// The key on the first line, followed by the file with the bucket's credentials.
    secrets: Zeroizing<String>,
    /// The name of the context for the restored cluster.
    context: String,
}

/// The part of `warren backup ls` that says where a cluster has come from.
#[derive(Deserialize)]
struct Origin {
    /// Whether it comes from a restore that hasn't finished. A drill never does.
    restored: bool,
    drill: bool,
}

impl RestoreArgs {
    /// `None` without `--restore`.
    pub(super) async fn backup(&self, args: &ClientArgs) -> Result<Option<Backup>> {
        let Some(bucket) = self.bucket.clone() else {
            if self.access.is_set() {
                return Err(Error::usage(
                    "the bucket's key and credentials are only for --restore",
                ));
            }
            return Ok(None);
        };
        let secrets =
            Zeroizing::new(format!("{}\n{}", self.access.required_key()?, self.access.env_text()?));

        let contexts = Contexts::load()?;
        let usual = if self.drill { Some(DRILL_CONTEXT.to_owned()) } else { contexts.current };
        let context = args.context.clone().or(usual).unwrap_or_else(|| DEFAULT_NAME.to_owned());

        for (name, known) in &contexts.contexts {
            // Another context may have the same cluster, but a drill is meant to run beside that.
            if *name != context && self.drill {
                continue;
            }
            let Some(running) = Box::pin(ask(args, known)).await else { continue };
            let is_in_the_way = *name == context || running.bucket == bucket.to_string();
            if is_in_the_way && !running.restored {
                return Err(still_running(name));
            }
        }
        Ok(Some(Backup { bucket, secrets, context }))
    }
}

impl Add {
    pub(super) async fn restore(
        &self,
        args: &ClientArgs,
        server: &Server,
        system: &packages::System,
        binary: &str,
        backup: &Backup,
    ) -> Result {
        let report = server.report(binary, &self.settings()).await?;
        if report.member.is_none() {
            packages::install_missing(server, system, self.yes).await?;
            self.restore_state(server, binary, &report, backup).await?;
        }
        if !report.is_running {
            firewall::open_to_visitors(server, &report, self.yes).await?;
            install(server, binary, &self.settings(), "").await?;
        }
        self.check_origin(server, binary, &report).await?;

        // The context would otherwise keep trying the lost servers.
        let mut contexts = Contexts::load()?;
        if let Some(old) = contexts.contexts.get_mut(&backup.context) {
            old.ssh.clear();
            contexts.save()?;
        }
        login::over_ssh(args, server, &backup.context).await?;

        let client = args.connect_to(Contexts::load()?.named(&backup.context)?).await?;
        Box::pin(self.restore_data(&client)).await
    }

    async fn restore_state(
        &self,
        server: &Server,
        binary: &str,
        report: &Report,
        backup: &Backup,
    ) -> Result {
        let bucket = backup.bucket.to_string();
        let mut words = vec![binary, "cluster", "restore", &bucket, "--data-dir", &report.data_dir];
        words.push("--new-server");
        if let Some(image) = &self.restore.access.image {
            words.extend(["--restic-image", image.as_str()]);
        }
        if self.restore.drill {
            words.push("--drill");
        }

        // The secrets only ever are in memory, and never on a command line: printf is built into
        // the shell.
        let script = format!(
            "secrets=$(mktemp -d -p /run) && trap 'rm -rf \"$secrets\"' EXIT && IFS= read -r key && \
             printf %s \"$key\" >$secrets/key && cat >$secrets/env && {} --key-file $secrets/key --env-file $secrets/env",
            ssh::quote(&words)?
        );
        output::say(format_args!("downloading the cluster's state from {bucket}"));
        server.run(&script, backup.secrets.as_bytes()).await.map(drop)
    }

    /// Refuses a server whose cluster isn't the result of an earlier attempt at this command.
    async fn check_origin(&self, server: &Server, binary: &str, report: &Report) -> Result {
        let words = ["backup", "ls", "--output=json", "--data-dir", &report.data_dir];
        let origin: Option<Origin> =
            serde_json::from_str(&server.warren(binary, &words, "").await?).ok();
        if origin.is_some_and(|origin| origin.restored && origin.drill == self.restore.drill) {
            return Ok(());
        }

        let host = server.destination();
        Err(Error::new(
            Exit::Failed,
            format!("{host} already has a cluster, so nothing was restored"),
        )
        .hint(format!("use a new server, or log in to that cluster with `warren login {host}`")))
    }

    async fn restore_data(&self, client: &Client) -> Result {
        let recovery =
            Recovery::plan(client, v1::FindLostVolumesRequest::default(), Silence::GiveUp).await?;
        recovery.present()?;

        if !self.restore.drill {
            output::say(
                "Make sure that the old servers are powered off: one that's only cut off still accepts writes.",
            );
        }
        confirm(self.yes, "Restore this?")?;

        let mut lost_nodes = list_nodes(client).await?;
        lost_nodes.retain(|node| node.status() == v1::NodeStatus::Down);
        for node in &lost_nodes {
            give_up(client, &node.id).await?;
        }

        let mut outcome = recovery.carry_out(&self.restore.accept.with_yes(self.yes)).await?;
        outcome.check_apps(client, Checked::AllStarting).await?;
        for node in &lost_nodes {
            remove_unless_needed(client, node).await?;
        }

        // This comes last, because it marks the restore as finished.
        if self.restore.drill {
            output::say(
                "this is a drill; `warren context use` takes your commands back to the real cluster",
            );
        } else if outcome.is_incomplete {
            output::say(
                "backups, scheduled jobs and Git sources stay paused until the data is back",
            );
        } else {
            client
                .backups()
                .pause_backups(change(v1::PauseBackupsRequest { paused: false })?)
                .await?;
            output::say("backups run on schedule again. Point your DNS records at the new server");
        }
        outcome.verdict()
    }
}

/// The backups of a context's cluster, if that responds.
async fn ask(args: &ClientArgs, context: &Context) -> Option<v1::GetBackupsResponse> {
    let ask = async {
        let client = args.connect_to(context).await.ok()?;
        client.backups().get_backups(failover_request(v1::GetBackupsRequest {})).await.ok()
    };
    let response = tokio::time::timeout(ASK_TIMEOUT, ask).await.ok()??;
    Some(response.into_inner())
}

fn still_running(context: &str) -> Error {
    Error::new(Exit::Failed, format!("the cluster of the context {context} is still running; nothing was changed")).hint(
        "if only some servers are lost, use `warren node replace`. To practice, add --drill. To restore another \
         cluster, name a new context with --context",
    )
}
