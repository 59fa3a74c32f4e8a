//! `warren service history`

use crate::client::{ClientArgs, StaleArgs, request, service_error};
use crate::commands::Run;
use crate::error::Result;
use crate::output::{self, OutputArgs};
use crate::rollout;
use clap::Args;
use serde::Serialize;
use warren_wire::v1;

/// Show the versions of a service, and the rollouts between them
///
/// The first table has the versions that Warren keeps for a rollback. The second has who rolled out
/// what, why, and how it ended. To compare two versions, use `warren service diff`.
#[derive(Args, Debug)]
#[command(after_help = examples!("warren service history web"))]
pub struct History {
    /// Name or ID of the service
    name: String,
    #[command(flatten)]
    stale: StaleArgs,
    #[command(flatten)]
    output: OutputArgs,
}

impl Run for History {
    async fn run(self, client: &ClientArgs) -> Result {
        let client = self.stale.connect(client).await?;

        let message = v1::ListVersionsRequest { service_id: self.name.clone() };
        let list =
            client.services().list_versions(request(message)).await.map_err(service_error)?;
        let versions = list.into_inner().versions;

        let message = v1::ListRolloutsRequest { service_id: self.name };
        let list =
            client.rollouts().list_rollouts(request(message)).await.map_err(service_error)?;
        let rollouts = list.into_inner().rollouts;

        output::print(self.output.output, &ServiceHistory { versions, rollouts }, |history| {
            format!("{}\n{}", version_table(&history.versions), rollout_table(&history.rollouts))
        })
    }
}

/// Both lists start with the newest.
#[derive(Serialize)]
struct ServiceHistory {
    versions: Vec<v1::Version>,
    rollouts: Vec<v1::Rollout>,
}

fn version_table(versions: &[v1::Version]) -> String {
    let mut rows = Vec::new();
    for version in versions {
        let image = version.template.as_ref().map(|template| template.image.clone());
        let state = version.deployment_labels.get("warren.deployment.state").cloned();
        let accepted = match version.last_good_ago_ms {
            Some(ms) => format!("{} ago", rollout::span(ms)),
            None => "never".to_owned(),
        };
        let role = match (version.current, version.stable) {
            (true, true) => "current, stable",
            (true, false) => "current",
            (false, true) => "stable",
            (false, false) => "",
        };

        rows.push(vec![
            format!("v{}", version.number),
            image.unwrap_or_default(),
            version.running.to_string(),
            accepted,
            state.unwrap_or_default(),
            role.to_owned(),
        ]);
    }
    output::table(&["VERSION", "IMAGE", "RUNNING", "ACCEPTED", "STATE", "ROLE"], rows)
}

/// The number of characters shown of a digest, the same as in `docker images`.
const DIGEST_SHOWN: usize = 12;

fn rollout_table(rollouts: &[v1::Rollout]) -> String {
    let rows = rollouts.iter().map(|rollout| {
        let digest = rollout.to_digest.rsplit_once(':').map_or("", |(_, hex)| hex);
        vec![
            format!("v{}", rollout.to_version),
            rollout.kind().to_string(),
            rollout.to_image.clone(),
            digest.chars().take(DIGEST_SHOWN).collect(),
            output::moment(rollout.started_unix_ms),
            rollout.started_by.clone(),
            rollout.strategy().to_string(),
            rollout::span(rollout.duration_ms),
            rollout::outcome_or_phase(rollout),
            why(rollout),
        ]
    });

    let header = [
        "VERSION", "KIND", "IMAGE", "DIGEST", "STARTED", "BY", "STRATEGY", "DURATION", "OUTCOME",
        "WHY",
    ];
    output::table(&header, rows)
}

/// Why the rollout was started, then why it ended.
fn why(rollout: &v1::Rollout) -> String {
    let waivers = match &rollout.waivers[..] {
        [] => String::new(),
        waivers => format!("waived {}", waivers.join(", ")),
    };
    let parts = [rollout.cause.as_str(), &waivers, &rollout.reason];
    parts.into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join("; ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use warren_wire::v1::RolloutOutcome;

    // req: B24
    #[test]
    fn history_shows_change_author_duration_and_outcome() {
        let cause = "faster".into();
        let canary = v1::Rollout { cause, ..rollout::tests::canary() };
        let back = v1::Rollout {
            outcome: RolloutOutcome::RolledBack.into(),
            reason: "it hung".into(),
            to_digest: "sha256:0123456789abcdef".into(),
            ..canary.clone()
        };
        let urgent = v1::Rollout { waivers: vec!["the freeze".into()], ..back.clone() };
        assert_eq!(why(&urgent), "faster; waived the freeze; it hung");
        assert_eq!(
            rollout_table(&[canary, back]),
            "\
VERSION  KIND    IMAGE   DIGEST        STARTED               BY   STRATEGY  DURATION  OUTCOME      WHY
v2       update  web:v2  5f70          1970-01-01T00:16:40Z  ann  canary    6m22s     holding      faster
v2       update  web:v2  0123456789ab  1970-01-01T00:16:40Z  ann  canary    6m22s     rolled-back  faster; it hung
"
        );
    }
}
