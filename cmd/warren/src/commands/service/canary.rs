//! `warren service canary`

use crate::client::{Client, ClientArgs, change, service_error};
use crate::commands::Run;
use crate::commands::accept::AcceptArgs;
use crate::commands::rollout::print_state;
use crate::error::{Error, Exit, Result};
use crate::output::{self, OutputArgs};
use crate::rollout::{self, RolloutArgs};
use clap::{Args, Subcommand};
use warren_wire::v1::{self, DeploymentStrategy};

/// Show and promote the canary of a service
#[derive(Subcommand, Debug)]
pub enum Canary {
    Status(Status),
    Promote(Promote),
}

run_subcommand!(Canary: Status, Promote);

/// Show the progress of a canary: the current one, or the last rollout if that was a canary
#[derive(Args, Debug)]
#[command(after_help = examples!("warren service canary status web"))]
pub struct Status {
    #[command(flatten)]
    target: RolloutArgs,
    #[command(flatten)]
    output: OutputArgs,
}

impl Run for Status {
    async fn run(self, client: &ClientArgs) -> Result {
        let client = client.connect().await?;
        let rollout = canary(&client, &self.target).await?;
        output::print(self.output.output, &rollout, rollout::page)
    }
}

/// The last rollout of a service, which must be a canary.
async fn canary(client: &Client, target: &RolloutArgs) -> Result<v1::Rollout> {
    let rollout = target.get(client).await?;
    if rollout.strategy() == DeploymentStrategy::Canary {
        return Ok(rollout);
    }

    let name = &rollout.service;
    let strategy = rollout.strategy();
    let why = format!("{name} has no canary: its last rollout, {}, is {strategy}", rollout.id);
    Err(Error::new(Exit::Failed, why)
        .hint(format!("`warren rollout status {name}` shows that rollout")))
}

/// Give the canary all traffic, skipping the remaining steps
///
/// Warren first starts all tasks of the new version. To advance by one step or to a specific
/// traffic weight, use `warren rollout promote`.
#[derive(Args, Debug)]
#[command(after_help = examples!("warren service canary promote web"))]
pub struct Promote {
    #[command(flatten)]
    target: RolloutArgs,
    /// Reason to record in the history
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
    #[command(flatten)]
    accept: AcceptArgs,
}

impl Run for Promote {
    async fn run(self, client: &ClientArgs) -> Result {
        let client = client.connect().await?;
        let canary = canary(&client, &self.target).await?;
        rollout::until_begun(&client, &self.target.name).await;
        let message = v1::PromoteRolloutRequest {
            service_id: self.target.name,
            rollout_id: canary.id,
            full: true,
            reason: self.reason.unwrap_or_default(),
            accept: self.accept.names(),
            ..Default::default()
        };
        let response =
            client.rollouts().promote_rollout(change(message)?).await.map_err(service_error)?;
        print_state("promoted to the end", response.into_inner().rollout);
        Ok(())
    }
}
