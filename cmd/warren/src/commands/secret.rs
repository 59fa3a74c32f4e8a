//! `warren secret`

use super::files::{self, Create, Ls, Rm, Update};
use crate::client::ClientArgs;
use crate::commands::Run;
use crate::error::Result;
use crate::output::{self, OutputArgs};
use clap::{Args, Subcommand};
use warren_core::spec::FileKind;

/// Manage secrets for services
#[derive(Subcommand, Debug)]
pub enum Secret {
    /// Create a secret
    ///
    /// The content comes from a file or from standard input and is stored unchanged, up to 64 KiB.
    /// It can't be passed as an argument, where other users of the machine could see it. No command
    /// shows it again.
    #[command(after_help = examples!(
        "openssl rand -hex 32 | warren secret create session-key",
        "warren secret create tls-key ./tls.key"
    ))]
    Create(Create),
    /// Add a new version to a secret
    ///
    /// Services stay on their current version. `warren service update NAME --secret-rotate`
    /// switches a service to the latest one, and a rollback restores the old one.
    #[command(after_help = examples!("openssl rand -hex 32 | warren secret update session-key"))]
    Update(Update),
    /// List secrets
    #[command(visible_alias = "list")]
    Ls(Ls),
    Inspect(Inspect),
    /// Delete a secret and all its versions
    ///
    /// Warren refuses this while a version of a service uses it. That includes old versions that
    /// are kept for a rollback.
    #[command(after_help = examples!("warren secret rm session-key"))]
    Rm(Rm),
}

impl Run for Secret {
    async fn run(self, client: &ClientArgs) -> Result {
        match self {
            Self::Create(command) => command.run(FileKind::Secret, client).await,
            Self::Update(command) => command.run(FileKind::Secret, client).await,
            Self::Ls(command) => command.run(FileKind::Secret, client).await,
            Self::Inspect(command) => command.run(client).await,
            Self::Rm(command) => command.run(FileKind::Secret, client).await,
        }
    }
}

/// Show the versions of a secret, and the services that use it; never its content
#[derive(Args, Debug)]
#[command(after_help = examples!("warren secret inspect session-key"))]
pub struct Inspect {
    /// Name of the secret
    name: String,
    #[command(flatten)]
    output: OutputArgs,
}

impl Run for Inspect {
    async fn run(self, client: &ClientArgs) -> Result {
        let kind = FileKind::Secret;
        let (file, _) = files::get(kind, self.name, 0, client).await?;
        output::print(self.output.output, &file, |file| files::page(kind, file))
    }
}
