//! `warren rollout ls`

use crate::client::{Client, ClientArgs, StaleArgs, request, service_error};
use crate::commands::Run;
use crate::error::Result;
use crate::output::{self, OutputArgs};
use crate::rollout;
use clap::Args;
use warren_wire::v1;

/// List rollouts, newest first
#[derive(Args, Debug)]
#[command(after_help = examples!("warren rollout ls web"))]
pub struct Ls {
    /// Name or ID of the service [default: all services]
    name: Option<String>,
    #[command(flatten)]
    stale: StaleArgs,
    #[command(flatten)]
    output: OutputArgs,
}

impl Run for Ls {
    async fn run(self, client: &ClientArgs) -> Result {
        let client = self.stale.connect(client).await?;
        let rollouts = match self.name {
            Some(name) => of(&client, name).await?,
            None => all(&client).await?,
        };
        output::print(self.output.output, &rollouts, |rollouts| table(rollouts))
    }
}

async fn of(client: &Client, name: String) -> Result<Vec<v1::Rollout>> {
    let message = v1::ListRolloutsRequest { service_id: name };
    let list = client.rollouts().list_rollouts(request(message)).await.map_err(service_error)?;
    Ok(list.into_inner().rollouts)
}

/// The rollouts of every service, newest first.
async fn all(client: &Client) -> Result<Vec<v1::Rollout>> {
    let list =
        client.services().list_all_services(request(v1::ListServicesRequest::default())).await?;
    let mut rollouts = Vec::new();
    for service in list.into_inner().services {
        rollouts.extend(of(client, service.id).await?);
    }
    rollouts.sort_by_key(|rollout| std::cmp::Reverse(rollout::number(rollout)));
    Ok(rollouts)
}

fn table(rollouts: &[v1::Rollout]) -> String {
    let rows = rollouts.iter().map(|rollout| {
        vec![
            rollout.id.clone(),
            rollout.service.clone(),
            rollout.kind().to_string(),
            rollout::version_change(rollout),
            rollout.strategy().to_string(),
            rollout::phase_summary(rollout),
            output::moment(rollout.started_unix_ms),
            rollout::span(rollout.duration_ms),
            rollout.started_by.clone(),
        ]
    });
    let header =
        ["ID", "SERVICE", "KIND", "VERSIONS", "STRATEGY", "STATE", "STARTED", "DURATION", "BY"];
    output::table(&header, rows)
}
