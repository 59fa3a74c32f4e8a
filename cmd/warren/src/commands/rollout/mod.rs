//! `warren rollout`. Each large command has a file of its own.

pub mod ls;
pub mod profile;
pub mod simulate;
pub mod timeline;
pub mod watch;

use crate::client::{ClientArgs, StaleArgs, change, service_error};
use crate::commands::accept::AcceptArgs;
use crate::commands::{Run, confirm};
use crate::error::Result;
use crate::output::{self, OutputArgs};
use crate::rollout::{self, RolloutArgs};
use clap::{Args, Subcommand};
use std::io::IsTerminal as _;
use warren_core::spec::Percent;
use warren_wire::v1;

/// Follow, control and simulate rollouts
#[derive(Subcommand, Debug)]
pub enum Rollout {
    #[command(visible_alias = "list")]
    Ls(ls::Ls),
    Status(Status),
    Watch(watch::Watch),
    Simulate(Box<simulate::Simulate>),
    Pause(Pause),
    Resume(Resume),
    Promote(Promote),
    Retry(Retry),
    Approve(Approve),
    Timeline(timeline::Timeline),
    /// Show rollout profiles (named sets of rollout settings)
    #[command(subcommand)]
    Profile(profile::Profile),
}

run_subcommand!(
    Rollout: Ls, Status, Watch, Simulate, Pause, Resume, Promote, Retry, Approve,
    Timeline, Profile
);

/// Show the details of a rollout: the current one, or the last one
#[derive(Args, Debug)]
#[command(after_help = examples!("warren rollout status web"))]
pub struct Status {
    #[command(flatten)]
    target: RolloutArgs,
    #[command(flatten)]
    stale: StaleArgs,
    #[command(flatten)]
    output: OutputArgs,
}

impl Run for Status {
    async fn run(self, client: &ClientArgs) -> Result {
        let client = self.stale.connect(client).await?;
        let rollout = self.target.get(&client).await?;
        output::print(self.output.output, &rollout, rollout::page)
    }
}

/// Pause a rollout
///
/// Tasks and traffic stay as they are. Health checks continue, and a failure still causes a
/// rollback.
#[derive(Args, Debug)]
#[command(after_help = examples!("warren rollout pause web --reason 'latency looks odd'"))]
pub struct Pause {
    #[command(flatten)]
    target: RolloutArgs,
    /// Reason to record in the history
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
}

impl Run for Pause {
    async fn run(self, client: &ClientArgs) -> Result {
        let client = client.connect().await?;
        let reason = self.reason.unwrap_or_default();
        let message = v1::PauseRolloutRequest {
            rollout_id: self.target.id(),
            service_id: self.target.name,
            reason,
        };
        let response =
            client.rollouts().pause_rollout(change(message)?).await.map_err(service_error)?;
        print_state("paused", response.into_inner().rollout);
        Ok(())
    }
}

/// Resume a paused rollout
///
/// If a metric or the requests have paused it, Warren asks whether to waive that finding. All other
/// checks still apply. In a script, add --accept skips-check. A hook that has refused is called
/// again.
#[derive(Args, Debug)]
#[command(after_help = examples!("warren rollout resume web"))]
pub struct Resume {
    #[command(flatten)]
    target: RolloutArgs,
    /// Reason to record in the history
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
    #[command(flatten)]
    accept: AcceptArgs,
}

impl Run for Resume {
    async fn run(self, client: &ClientArgs) -> Result {
        let client = client.connect().await?;
        let reason = self.reason.unwrap_or_default();
        let mut message = v1::ResumeRolloutRequest {
            rollout_id: self.target.id(),
            service_id: self.target.name,
            reason,
            accept: self.accept.names(),
        };
        let call = async |message| {
            client.rollouts().resume_rollout(change(message)?).await.map_err(service_error)
        };
        let response = self.accept.send(&mut message, call).await?;
        print_state("resumed", response.into_inner().rollout);
        Ok(())
    }
}

/// Advance a rollout to the next step, to a traffic weight, or to the end
///
/// This skips holds and the wait for the analysis. The rollout still stops for approvals and hooks,
/// and a failure still rolls it back. The new version never gets more traffic than its ready tasks
/// can handle.
#[derive(Args, Debug)]
#[command(after_help = examples!(
    "warren rollout promote web",
    "warren rollout promote web --to 25",
    "warren rollout promote web --full --reason 'a fix that cannot wait'"
))]
pub struct Promote {
    #[command(flatten)]
    target: RolloutArgs,
    /// Percentage of traffic to give to the new version
    #[arg(long, visible_alias = "weight", value_name = "PERCENT")]
    to: Option<Percent>,
    /// Skip all remaining steps and finish the rollout
    #[arg(long, conflicts_with = "to")]
    full: bool,
    /// Reason to record in the history
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
    #[command(flatten)]
    accept: AcceptArgs,
}

impl Run for Promote {
    async fn run(self, client: &ClientArgs) -> Result {
        let client = client.connect().await?;
        rollout::until_begun(&client, &self.target.name).await;
        let message = v1::PromoteRolloutRequest {
            rollout_id: self.target.id(),
            service_id: self.target.name,
            to_percent: self.to.map(|percent| percent.0.into()),
            full: self.full,
            reason: self.reason.unwrap_or_default(),
            step: None,
            accept: self.accept.names(),
        };
        let response =
            client.rollouts().promote_rollout(change(message)?).await.map_err(service_error)?;
        print_state("promoted", response.into_inner().rollout);
        Ok(())
    }
}

/// Retry a rollout
///
/// This rolls out the same version again, resetting the deadlines and the failure count. Tasks that
/// are already running are reused. The rollout gets the hooks and metrics that the service has now,
/// and any stricter approval.
#[derive(Args, Debug)]
#[command(after_help = examples!("warren rollout retry web"))]
pub struct Retry {
    #[command(flatten)]
    target: RolloutArgs,
    /// Reason to record in the history
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
}

impl Run for Retry {
    async fn run(self, client: &ClientArgs) -> Result {
        let client = client.connect().await?;
        let reason = self.reason.unwrap_or_default();
        let message = v1::RetryRolloutRequest {
            rollout_id: self.target.id(),
            service_id: self.target.name,
            reason,
        };
        let response =
            client.rollouts().retry_rollout(change(message)?).await.map_err(service_error)?;
        print_state("retried", response.into_inner().rollout);
        Ok(())
    }
}

/// Approve a rollout that is waiting for approval
///
/// Name the rollout that you have reviewed with --rollout, so that the approval can't land on a
/// later one. Without it, Warren shows the current rollout, and asks if there's a terminal.
#[derive(Args, Debug)]
#[command(after_help = examples!("warren rollout approve web --rollout r7 --comment 'dashboards are green'"))]
pub struct Approve {
    #[command(flatten)]
    target: RolloutArgs,
    /// Comment to record in the history
    #[arg(long, value_name = "TEXT")]
    comment: Option<String>,
    /// Step to approve, 0 for the start; the command fails if the rollout is waiting at a different
    /// step
    #[arg(long, value_name = "NUMBER")]
    step: Option<u32>,
}

impl Run for Approve {
    async fn run(self, client: &ClientArgs) -> Result {
        let client = client.connect().await?;
        let comment = self.comment.unwrap_or_default();
        let shown = self.target.get(&client).await?;
        if self.target.rollout.is_none() && !shown.approval_wanted.is_empty() {
            // It may no longer be the rollout that the user has looked at.
            let what = format!(
                "{}, which {} has started for {}",
                shown.id, shown.started_by, shown.to_image
            );
            if std::io::stdin().is_terminal() {
                confirm(false, &format!("Approve {what}?"))?;
            } else {
                output::say(format_args!("{}: approving {what}", shown.service));
            }
        }

        let message = v1::ApproveRolloutRequest {
            service_id: self.target.name,
            rollout_id: shown.id,
            comment,
            step: self.step,
        };
        let response =
            client.rollouts().approve_rollout(change(message)?).await.map_err(service_error)?;
        print_state("approved", response.into_inner().rollout);
        Ok(())
    }
}

/// Prints the state of a rollout after a command has changed it.
pub fn print_state(action: &str, rollout: Option<v1::Rollout>) {
    let rollout = rollout.unwrap_or_default();
    output::say(state_message(action, &rollout));
}

fn state_message(action: &str, rollout: &v1::Rollout) -> String {
    let name = &rollout.service;
    let brief = rollout::brief(rollout);

    let mut hint = String::new();
    if !rollout.waivers.is_empty() {
        hint += &format!("; waived: {}", rollout.waivers.join(", "));
    }
    if action.starts_with("promoted") {
        if let Some(gate) = rollout.gates.first() {
            hint += &format!("; it won't skip {gate}");
        }
        // A rollout that is promoted while it is paused may not move yet.
        if !rollout.pauses.is_empty() {
            hint += &format!("; if it stays paused, resume it: `warren rollout resume {name}`");
        }
    }
    format!("{name}: {action}; {brief}{hint}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn promoting_a_paused_rollout_says_how_to_resume() {
        let rollout =
            v1::Rollout { pauses: vec!["by ann: lunch".into()], ..rollout::tests::canary() };
        let text = state_message("promoted", &rollout);
        assert!(text.contains("paused by ann: lunch"), "{text}");
        assert!(text.ends_with("resume it: `warren rollout resume web`"), "{text}");
        assert!(!state_message("promoted", &rollout::tests::canary()).contains("resume"));
    }
}
