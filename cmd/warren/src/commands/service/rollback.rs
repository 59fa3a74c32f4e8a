//! `warren service rollback`

use super::inspect::version;
use crate::client::{Client, ClientArgs, change, service_error};
use crate::commands::Run;
use crate::commands::accept::AcceptArgs;
use crate::error::Result;
use crate::output;
use crate::progress::WaitArgs;
use crate::rollout::{self, AwaitedRollout, RolloutArgs, Show};
use clap::Args;
use warren_wire::v1;

/// Roll a service back to an earlier version, and wait until the rollback is finished
///
/// During a rollout, this aborts it: traffic returns to the version before it first, then the new
/// tasks stop. Otherwise, the service returns to the accepted version before the current one,
/// without the strategy's steps and gates. A rollback works in every state, even during a freeze.
/// If the earlier version fails before it has taken over, the current one stays; if it fails later,
/// the rollback pauses. To reverse a rollback, name the version with --to. A version that was never
/// accepted is released like any update instead: with its steps and approvals, and only by those
/// who may deploy.
///
/// If the current image may have converted the service's data, Warren asks before it starts the
/// older one on it. In a script, add --accept older-image.
///
/// The exit code is 0 once the earlier version has all traffic. In a script, name the rollout to
/// undo with --rollout: if Warren has just rolled back by itself, the service would otherwise go
/// back one version further.
#[derive(Args, Debug)]
#[command(after_help = examples!(
    "warren service rollback web --reason 'errors at checkout'",
    "warren service rollback web --to v3",
    "warren service rollback web --rollout r7"
))]
pub struct Rollback {
    #[command(flatten)]
    target: RolloutArgs,
    /// Version to return to, as in 3 or v3; see `warren service history`
    #[arg(long, value_name = "VERSION", value_parser = version)]
    to: Option<u32>,
    /// Move all traffic back immediately, even if a gradual rollback is running
    #[arg(long, conflicts_with = "gradual")]
    now: bool,
    /// Move traffic back by 20 percentage points per minute
    #[arg(long)]
    gradual: bool,
    /// Don't ask any questions; a hazard that --accept doesn't name is then an error
    #[arg(long, short)]
    yes: bool,
    /// Reason to record in the history
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
    #[command(flatten)]
    accept: AcceptArgs,
    #[command(flatten)]
    wait: WaitArgs,
}

impl Run for Rollback {
    async fn run(self, client: &ClientArgs) -> Result {
        let client = client.connect().await?;
        let request = v1::RollbackServiceRequest {
            rollout_id: self.target.id(),
            service_id: self.target.name,
            to_version: self.to.unwrap_or_default(),
            now: self.now,
            reason: self.reason.unwrap_or_default(),
            gradual: self.gradual,
            accept: self.accept.names(),
        };
        start_and_follow(&client, request, &self.accept.with_yes(self.yes), &self.wait).await
    }
}

/// Starts a rollback and follows it.
async fn start_and_follow(
    client: &Client,
    mut message: v1::RollbackServiceRequest,
    accept: &AcceptArgs,
    wait: &WaitArgs,
) -> Result {
    let name = message.service_id.clone();
    let to_version = message.to_version;
    let call = async |message| {
        client.rollouts().rollback_service(change(message)?).await.map_err(service_error)
    };
    let response = accept.send(&mut message, call).await?.into_inner();
    let rollout = response.rollout.unwrap_or_default();

    if !response.dropped.is_empty() {
        let service = &rollout.service;
        let author = &response.dropped;
        output::say(format_args!("{service}: the queued update by {author} is dropped"));
    }

    // What has replaced the named rollout may be anybody's, so there's nothing to say about the
    // service's version.
    if !message.rollout_id.is_empty()
        && rollout.has_ended()
        && (!response.changed || rollout.is_unstarted())
    {
        let what = if response.changed { "was withdrawn" } else { "is undone already" };
        output::say(format_args!("{name}: {} {what}", message.rollout_id));
        return Ok(());
    }

    if rollout.is_unstarted() {
        let awaited = AwaitedRollout { id: rollout.id, version: to_version, step: None };
        output::say(format_args!(
            "{name}: v{to_version} was never accepted, so this is an update; it's queued as {} until the current rollout ends",
            awaited.id
        ));
        return rollout::follow(client, &name, &awaited, Show::Stderr, wait).await;
    }

    if wait.detach {
        let brief = rollout::brief(&rollout);
        let is_update =
            rollout.kind() != v1::RolloutKind::Rollback && rollout.to_version == to_version;
        let what = if is_update {
            "updating, because that version was never accepted"
        } else {
            "rolling back"
        };
        output::say(format_args!("{}: {what}; {brief}", rollout.service));
    }
    rollout::follow(client, &name, &AwaitedRollout::of(&rollout), Show::Stderr, wait).await
}
