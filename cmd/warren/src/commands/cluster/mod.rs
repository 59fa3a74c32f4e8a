//! `warren cluster`

pub mod backup;
#[cfg(node)]
mod download;
pub mod info;
#[cfg(node)]
pub mod leave;
pub mod raise_level;
#[cfg(node)]
pub mod recover;
#[cfg(node)]
pub mod restore;
pub mod rotate_ca;
pub mod token;
pub mod update;
pub mod upgrade;

use crate::client::ClientArgs;
use crate::commands::Run;
use crate::error::Result;
use clap::Subcommand;

/// Add machines, upgrade, back up and restore
#[derive(Subcommand, Debug)]
pub enum Cluster {
    Info(info::Info),
    Update(update::Update),
    Token(token::Token),
    /// Create a cluster with this machine as its first manager
    #[command(after_help = examples!("warren cluster init --detach"))]
    #[cfg(node)]
    Init(Box<super::up::Up>),
    #[cfg(node)]
    Leave(leave::Leave),
    RotateCa(rotate_ca::RotateCa),
    Upgrade(upgrade::Upgrade),
    RaiseLevel(raise_level::RaiseLevel),
    Backup(backup::Backup),
    #[cfg(node)]
    Restore(restore::Restore),
    #[cfg(node)]
    Recover(recover::Recover),
}

impl Run for Cluster {
    async fn run(self, client: &ClientArgs) -> Result {
        match self {
            Self::Info(command) => command.run(client).await,
            Self::Update(command) => command.run(client).await,
            Self::Token(command) => command.run(client).await,
            #[cfg(node)]
            Self::Leave(command) => Box::pin(command.run(client)).await,
            // `init` creates its own threads, so `cli.rs` runs it before this function.
            #[cfg(node)]
            Self::Init(_) => Ok(()),
            Self::RotateCa(command) => Box::pin(command.run(client)).await,
            Self::Upgrade(command) => Box::pin(command.run(client)).await,
            Self::RaiseLevel(command) => Box::pin(command.run(client)).await,
            Self::Backup(command) => Box::pin(command.run(client)).await,
            #[cfg(node)]
            Self::Restore(command) => Box::pin(command.run(client)).await,
            #[cfg(node)]
            Self::Recover(command) => Box::pin(command.run(client)).await,
        }
    }
}
