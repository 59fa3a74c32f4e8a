//! `warren service versions`

use crate::client::{Client, ClientArgs, StaleArgs, of_service, request};
use crate::commands::Run;
use crate::error::Result;
use crate::output::{self, OutputArgs};
use crate::rollout;
use clap::Args;
use warren_wire::v1;

/// List the versions of a service, and what each runs
#[derive(Args, Debug)]
#[command(after_help = examples!("warren service versions web"))]
pub struct Versions {
    /// Name or ID of the service
    name: String,
    #[command(flatten)]
    stale: StaleArgs,
    #[command(flatten)]
    output: OutputArgs,
}

impl Run for Versions {
    async fn run(self, client: &ClientArgs) -> Result {
        let client = self.stale.connect(client).await?;
        let revisions = revisions(&client, &self.name).await?;
        output::print(self.output.output, &revisions, |revisions| {
            let rows = revisions.iter().map(|revision| {
                let template = revision.template.clone().unwrap_or_default();
                vec![
                    format!("v{}", revision.number),
                    template.image,
                    template.pinned,
                    output::moment(revision.created_unix_ms),
                    revision.by.clone(),
                    revision.running.to_string(),
                    last_good(revision),
                    revision.outcome.clone(),
                    revision
                        .deployment_labels
                        .get("warren.deployment.state")
                        .cloned()
                        .unwrap_or_default(),
                    role(revision),
                ]
            });
            let header = [
                "VERSION", "IMAGE", "PINNED", "CREATED", "BY", "RUNNING", "ACCEPTED", "OUTCOME",
                "STATE", "ROLE",
            ];
            output::table(&header, rows)
        })
    }
}

/// The kept versions of a service, newest first.
async fn revisions(client: &Client, name: &str) -> Result<Vec<v1::Revision>> {
    let asked = v1::ListVersionsRequest { service_id: name.to_owned() };
    let response = client.services().list_versions(request(asked)).await.map_err(of_service)?;
    Ok(response.into_inner().revisions)
}

/// The last time when all tasks of this version were healthy.
fn last_good(revision: &v1::Revision) -> String {
    match revision.last_good_ago_ms {
        Some(ms) => format!("{} ago", rollout::span(ms)),
        None => "never".into(),
    }
}

/// The role of a version in its service.
fn role(revision: &v1::Revision) -> String {
    match (revision.current, revision.stable) {
        (true, true) => "current, stable".into(),
        (true, false) => "current".into(),
        (false, true) => "stable".into(),
        (false, false) => String::new(),
    }
}
