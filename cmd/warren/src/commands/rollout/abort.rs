//! `warren rollout abort`

use crate::client::ClientArgs;
use crate::commands::Run;
use crate::commands::service::rollback;
use crate::error::{Error, Exit, Result};
use crate::progress::WaitArgs;
use crate::rollout;
use clap::Args;
use warren_wire::v1;

/// Abort a rollout and return to the previous version
///
/// During a rollout, this does the same as `warren service rollback`. Without a running rollout, it fails. If the
/// running rollout is itself a rollback, this command reverses it, and the service returns to the version that it was
/// rolling back from.
#[derive(Args, Debug)]
#[command(after_help = examples!("warren rollout abort web", "warren rollout abort web --gradual"))]
pub struct Abort {
    /// Name or ID of the service
    name: String,
    /// Move traffic back by 20 percentage points per minute instead of at once
    #[arg(long)]
    gradual: bool,
    /// Reason to record in the history
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
    #[command(flatten)]
    wait: WaitArgs,
}

impl Run for Abort {
    async fn run(self, client: &ClientArgs) -> Result {
        let client = client.connect().await?;
        let live = rollout::one(&client, &self.name).await?;
        if !live.outcome.is_empty() {
            let why = format!(
                "{}: no rollout is in progress, {} {}",
                live.service, live.id, live.outcome
            );
            return Err(Error::new(Exit::Failed, why)
                .hint("`warren service rollback` returns to an earlier version"));
        }
        // To reverse a rollback, the request must name the version that it leaves.
        let turns = live.kind == "rollback" && live.trigger.is_empty();
        let asked = v1::RollbackServiceRequest {
            service_id: self.name,
            to_revision: if turns && !accepted(&live) { live.from_revision } else { 0 },
            gradual: self.gradual,
            reason: self.reason.unwrap_or_default(),
            ..Default::default()
        };
        rollback::ask(&client, asked, &self.wait).await
    }
}

/// Whether the new version is already the stable one.
fn accepted(live: &v1::Rollout) -> bool {
    matches!(live.phase.as_str(), "standby" | "finalizing" | "probation")
}
