//! `warren rollout watch`

use crate::client::ClientArgs;
use crate::commands::Run;
use crate::error::Result;
use crate::progress::WaitArgs;
use crate::rollout::{self, AwaitedRollout, RolloutArgs, Show};
use clap::{Args, ValueEnum};
use std::time::Duration;

/// Follow a rollout until it ends, including its probation
///
/// On a terminal, the display is updated in place. Otherwise, each change is a line on standard
/// output. If no rollout is running, this shows the last one. Ctrl-C stops watching, and the
/// rollout continues.
///
/// The exit code is 0 if the rollout completed, 6 if it was rolled back, 7 if it was superseded or
/// cancelled, 1 if it failed, and 4 after --timeout or Ctrl-C. With --step, it is 0 if the step
/// succeeded. If a manager fails, the command fails over to another one. If none responds for 30
/// seconds, the exit code is 5.
#[derive(Args, Debug)]
#[command(after_help = examples!(
    "warren rollout watch web",
    "warren rollout watch web --timeout 30m"
))]
pub struct Watch {
    #[command(flatten)]
    target: RolloutArgs,
    /// Wait only for the end of the current step, and not for its approval
    #[arg(long)]
    step: bool,
    /// Stop watching after this time; the rollout continues (exit code 4) [default: no limit]
    #[arg(long, value_name = "TIME", value_parser = crate::flags::parse::duration)]
    timeout: Option<Duration>,
    /// Output format: text, or one JSON object per line
    #[arg(long, short, value_enum, default_value_t, value_name = "FORMAT")]
    output: Lines,
}

/// The output format of a stream.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, ValueEnum)]
enum Lines {
    /// Human-readable text.
    #[default]
    Text,
    /// Machine-readable output.
    Json,
}

impl Run for Watch {
    async fn run(self, client: &ClientArgs) -> Result {
        let client = client.connect().await?;
        let show = match self.output {
            Lines::Text => Show::Stdout,
            Lines::Json => Show::Json,
        };
        let wait = WaitArgs { wait_timeout: self.timeout, ..WaitArgs::default() };

        let current = self.target.get(&client).await?;
        // A rollout that prepares its first step is at step 0.
        let step = self.step.then_some(current.step.max(1));
        let awaited = AwaitedRollout { id: current.id, version: 0, step };
        rollout::follow(&client, &self.target.name, &awaited, show, &wait).await
    }
}
