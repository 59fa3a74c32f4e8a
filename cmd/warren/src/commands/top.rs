//! `warren top`

use crate::client::ClientArgs;
use crate::commands::Run;
use crate::error::{Error, Result};
use crate::{output, top};
use clap::Args;

/// Show problems, resource use and rollouts in this terminal
///
/// This shows the first pages of the dashboard, with the same keys. It also works over SSH. Press ?
/// to see all keys, and q to quit.
#[derive(Args, Debug)]
pub struct Top {}

impl Run for Top {
    async fn run(self, client: &ClientArgs) -> Result {
        if !output::has_screen() {
            return Err(Error::usage("`warren top` needs a terminal")
                .hint("over SSH, use `ssh -t`; `warren status` works without a terminal"));
        }
        top::run(&client.connect().await?).await
    }
}
