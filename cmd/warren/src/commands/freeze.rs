//! `warren freeze`

use crate::client::{Client, ClientArgs, StaleArgs, change, request, service_error};
use crate::commands::Run;
use crate::error::Result;
use crate::output::{self, OutputArgs};
use clap::{Args, Subcommand};
use warren_wire::v1;

/// Temporarily block rollouts
///
/// A freeze stops rollouts from starting and from advancing to their next step, for one service or
/// for all. Rollbacks always work.
#[derive(Subcommand, Debug)]
pub enum Freeze {
    On(On),
    Off(Off),
    Status(Status),
}

run_subcommand!(Freeze: On, Off, Status);

/// Freeze the rollouts of one service or of all
///
/// Running rollouts stop at their current step, and new ones wait. Rollbacks always work, and an
/// admin can let one update, deploy or promotion through with `--accept ignores-freeze`. Warren
/// refuses a second freeze of the same services.
#[derive(Args, Debug)]
#[command(after_help = examples!(
    "warren freeze on --reason 'end of the year'",
    "warren freeze on web --reason 'sale until Monday'"
))]
pub struct On {
    /// Service to freeze [default: all services]
    name: Option<String>,
    /// Reason to show to anyone whose rollout is blocked
    #[arg(long, value_name = "TEXT")]
    reason: String,
}

impl Run for On {
    async fn run(self, client: &ClientArgs) -> Result {
        let client = client.connect().await?;
        let name = self.name.unwrap_or_default();
        let what = if name.is_empty() { "all services".into() } else { name.clone() };
        let off = off(&name);

        let request = v1::SetFreezeRequest { service_id: name, frozen: true, reason: self.reason };
        if let Some(replaced) = set(&client, request).await?.replaced {
            output::say(format_args!("this replaces the freeze {}", describe(&replaced)));
        }
        output::say(format_args!("rollouts of {what} are frozen; `{off}` ends the freeze"));
        Ok(())
    }
}

/// The command that ends the freeze of a service, or of all if `name` is empty.
fn off(name: &str) -> String {
    if name.is_empty() { "warren freeze off".into() } else { format!("warren freeze off {name}") }
}

/// End a freeze
///
/// Without a service, this ends the freeze of all services. A freeze of a single service ends only
/// if you name the service.
#[derive(Args, Debug)]
#[command(after_help = examples!("warren freeze off", "warren freeze off web"))]
pub struct Off {
    /// Service to unfreeze [default: the freeze of all services]
    name: Option<String>,
}

impl Run for Off {
    async fn run(self, client: &ClientArgs) -> Result {
        let client = client.connect().await?;
        let service_id = self.name.unwrap_or_default();
        set(&client, v1::SetFreezeRequest { service_id, frozen: false, reason: String::new() })
            .await?;

        let remaining = freezes(&client).await?;
        if remaining.is_empty() {
            output::say("nothing is frozen");
        }
        for freeze in &remaining {
            let what = if freeze.service.is_empty() { "all services" } else { &freeze.service };
            output::say(format_args!("still frozen: {what}, {}", describe(freeze)));
        }
        Ok(())
    }
}

/// Show what is frozen
#[derive(Args, Debug)]
pub struct Status {
    #[command(flatten)]
    stale: StaleArgs,
    #[command(flatten)]
    output: OutputArgs,
}

impl Run for Status {
    async fn run(self, client: &ClientArgs) -> Result {
        let client = self.stale.connect(client).await?;
        let freezes = freezes(&client).await?;
        output::print(self.output.output, &freezes, |freezes| {
            if freezes.is_empty() {
                return "nothing is frozen\n".into();
            }
            let rows = freezes.iter().map(|freeze| {
                let all = freeze.service.is_empty();
                vec![
                    if all { "all services".into() } else { freeze.service.clone() },
                    freeze.by.clone(),
                    output::moment(freeze.since_unix_ms),
                    freeze.reason.clone(),
                ]
            });
            output::table(&["FROZEN", "BY", "SINCE", "WHY"], rows)
        })
    }
}

/// Starts or ends a freeze of one service, or of all if none is named.
async fn set(client: &Client, message: v1::SetFreezeRequest) -> Result<v1::SetFreezeResponse> {
    let response = client.rollouts().set_freeze(change(message)?).await.map_err(service_error)?;
    Ok(response.into_inner())
}

/// The current freezes.
async fn freezes(client: &Client) -> Result<Vec<v1::Freeze>> {
    let response = client.rollouts().list_freezes(request(v1::ListFreezesRequest {})).await?;
    Ok(response.into_inner().freezes)
}

/// A freeze as a short text: `by ann since 2026-…: end of the year`.
pub fn describe(freeze: &v1::Freeze) -> String {
    let at = output::moment(freeze.since_unix_ms);
    format!("by {} since {at}: {}", freeze.by, freeze.reason)
}

#[cfg(test)]
mod tests {
    #[test]
    fn unfreeze_hint_names_the_frozen_service() {
        assert_eq!(super::off("web"), "warren freeze off web");
        assert_eq!(super::off(""), "warren freeze off");
    }
}
