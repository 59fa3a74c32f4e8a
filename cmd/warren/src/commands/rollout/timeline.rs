//! `warren rollout timeline`

use crate::client::{ClientArgs, request, service_error};
use crate::commands::Run;
use crate::error::{Error, Exit, Result};
use crate::output::{self, OutputArgs};
use crate::rollout;
use clap::Args;
use warren_wire::v1;

/// Show the history of a rollout: when, who and what
///
/// `--output json` prints everything that is recorded about the rollout, for example for a
/// post-mortem.
#[derive(Args, Debug)]
#[command(after_help = examples!(
    "warren rollout timeline web",
    "warren rollout timeline web --output json > post-mortem.json"
))]
pub struct Timeline {
    /// Name or ID of the service
    name: String,
    /// Rollout to show, as listed by `warren rollout ls` [default: the last one]
    #[arg(long, value_name = "ID")]
    id: Option<String>,
    #[command(flatten)]
    output: OutputArgs,
}

impl Run for Timeline {
    async fn run(self, client: &ClientArgs) -> Result {
        let client = client.connect().await?;
        let rollout = match &self.id {
            None => rollout::latest(&client, &self.name).await?,
            Some(id) => {
                let message = v1::ListRolloutsRequest { service_id: self.name.clone() };
                let list = client.rollouts().list_rollouts(request(message)).await;
                let list = list.map_err(service_error)?.into_inner().rollouts;
                let found = list.into_iter().find(|rollout| rollout.id == *id);
                found.ok_or_else(|| {
                    Error::new(Exit::NotFound, format!("{} has no rollout {id}", self.name))
                        .hint(format!("`warren rollout ls {}` shows those it has", self.name))
                })?
            }
        };
        output::print(self.output.output, &rollout, table)
    }
}

fn table(rollout: &v1::Rollout) -> String {
    let rows = rollout.timeline.iter().map(|moment| {
        vec![
            output::moment(moment.at_unix_ms),
            format!("+{}", rollout::span(moment.after_ms)),
            moment.by.clone(),
            moment.action.clone(),
            moment.text.clone(),
        ]
    });
    output::table(&["AT", "AFTER", "BY", "ACTION", "WHAT"], rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    // req: E33
    #[test]
    fn timeline_shows_time_actor_and_event_in_text_and_json() {
        let rollout = rollout::tests::canary();
        let text = table(&rollout);
        let shifted = text.lines().find(|line| line.contains("shifted")).unwrap();
        for part in ["1970-01-01T00:21:49Z", "+5m9s", "warren", "25% of the traffic"] {
            assert!(shifted.contains(part), "{text}");
        }
        let seen: serde_json::Value =
            serde_json::from_str(&output::json(&rollout).unwrap()).unwrap();
        assert_eq!(seen["timeline"][0]["by"], "ann");
        assert_eq!(seen["timeline"][2]["after_ms"], 309_000);
        assert_eq!(seen["cause"], "a faster response");
    }
}
