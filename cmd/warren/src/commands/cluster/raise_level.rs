//! `warren cluster raise-level`

use super::info::hostnames;
use crate::client::{ClientArgs, change};
use crate::commands::{Run, confirm};
use crate::error::Result;
use crate::output::{self, OutputArgs};
use clap::Args;
use warren_wire::v1;

/// Enable a new release's features without waiting for the remaining workers
///
/// The cluster's feature level rises by itself once every node is upgraded, and
/// `warren cluster info` lists the nodes it's waiting for. Use this command if some workers can't
/// be upgraded yet. All managers must be upgraded first.
///
/// The cluster refuses older workers from then on, so they count as down and their tasks are
/// replaced on other nodes. They can reconnect once you upgrade them. You can't lower the level
/// again.
#[derive(Args, Debug)]
#[command(after_help = examples!("warren cluster raise-level"))]
pub struct RaiseLevel {
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    output: OutputArgs,
}

impl Run for RaiseLevel {
    async fn run(self, client: &ClientArgs) -> Result {
        let client = client.connect().await?;
        confirm(
            self.yes,
            "Raise the feature level, and disconnect all workers that aren't upgraded?",
        )?;
        let request = change(v1::RaiseFeatureLevelRequest {})?;
        let raised = client.clusters().raise_feature_level(request).await?.into_inner();
        output::print(self.output.output, &raised, |raised| {
            let level = raised.feature_level;
            match &raised.refused_nodes[..] {
                [] => format!("the feature level is now {level}\n"),
                nodes => format!(
                    "the feature level is now {level}; upgrade {} to reconnect\n",
                    hostnames(nodes)
                ),
            }
        })
    }
}
