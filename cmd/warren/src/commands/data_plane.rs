//! The hidden command that `warren up` starts for DNS and the published ports.

use crate::error::{Error, Result};
use clap::Args;

/// Serve the DNS and the published ports of a node, without privileges; started by `warren up`
#[derive(Args, Debug)]
#[command(disable_help_flag = true)]
pub struct DataPlane {
    /// User ID to switch to
    #[arg(requires = "group")]
    user: Option<u32>,
    /// Group ID to switch to
    group: Option<u32>,
}

impl DataPlane {
    /// Runs the command.
    ///
    /// # Errors
    /// The data plane cannot start, or a part of it has failed.
    pub fn run(self) -> Result {
        let account =
            self.user.zip(self.group).map(|(user, group)| warren_proxy::Account { user, group });
        warren_proxy::run(account).map_err(|error| Error::from(anyhow::Error::from(error)))
    }
}
