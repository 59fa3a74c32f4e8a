//! `warren cluster token`

use crate::client::{ClientArgs, change};
use crate::commands::Run;
use crate::error::Result;
use crate::output::{self, Format, OutputArgs};
use clap::{Args, ValueEnum};
use std::time::Duration;
use warren_core::time::millis;
use warren_wire::v1::{self, NodeRole};

/// The role of a machine that joins.
#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub enum JoinAs {
    /// Runs tasks
    Worker,
    /// Runs tasks, and helps to manage the cluster
    Manager,
}

impl JoinAs {
    /// The role in the API.
    pub const fn node_role(self) -> NodeRole {
        match self {
            Self::Worker => NodeRole::Worker,
            Self::Manager => NodeRole::Manager,
        }
    }
}

/// Create a join token, and print the command that adds a machine
///
/// The token is shown only once, because the cluster keeps only its hash. You can use it for any
/// number of machines until it expires. Anybody with a manager token can add a manager, so protect
/// it like a private key.
#[derive(Args, Debug)]
#[command(after_help = examples!(
    "warren cluster token",
    "warren cluster token manager --lifetime 1h",
    "warren cluster token --revoke"
))]
pub struct Token {
    /// Role of the machines that join with this token
    #[arg(default_value = "worker")]
    role: JoinAs,
    /// How long the token is valid, from 1m to 366d
    #[arg(long, value_name = "TIME", default_value = "24h", value_parser = crate::flags::parse::duration)]
    lifetime: Duration,
    /// Label the machines that join with this token (repeatable)
    #[arg(long, short, value_name = "KEY=VALUE", value_parser = crate::flags::parse::pair)]
    label: Vec<(String, String)>,
    /// Revoke all earlier tokens of this role
    #[arg(long)]
    rotate: bool,
    /// Revoke all tokens of this role, and create none
    #[arg(long, conflicts_with_all = ["rotate", "lifetime", "label", "quiet"])]
    revoke: bool,
    /// Print only the token
    #[arg(long, short)]
    quiet: bool,
    #[command(flatten)]
    output: OutputArgs,
}

impl Run for Token {
    async fn run(self, client: &ClientArgs) -> Result {
        let client = client.connect().await?;
        let role = self.role.node_role();

        if self.revoke {
            let message = v1::RevokeJoinTokensRequest { role: role.into() };
            let response = client.clusters().revoke_join_tokens(change(message)?).await?;
            let summary = match response.into_inner().revoked {
                0 => format!("there was no join token for {role}s"),
                1 => format!("revoked 1 join token for {role}s"),
                count => format!("revoked {count} join tokens for {role}s"),
            };
            output::say(summary);
            return Ok(());
        }

        let message = v1::CreateJoinTokenRequest {
            role: role.into(),
            lifetime_ms: millis(self.lifetime),
            rotate: self.rotate,
            labels: self.label.into_iter().collect(),
        };
        let response = client.clusters().create_join_token(change(message)?).await?.into_inner();

        if self.quiet && self.output.output == Format::Table {
            return output::line(&response.token);
        }
        output::print(self.output.output, &response, |response| {
            let manager = response.managers.first().map_or("HOST:7400", String::as_str);
            let until = output::moment(response.expires_unix_ms);
            let join = join_command(manager, &response.token);
            format!(
                "To add a {role}, run this on the machine (until {until}):\n\n    {join}\n\n\
                 Without systemd, replace `install` with `up --detach`.\n"
            )
        })
    }
}

/// The command that adds a machine. It's `install` rather than `up`, so that the node survives a
/// reboot.
fn join_command(manager: &str, token: &str) -> String {
    format!("warren install --join {manager} --token {token}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_guide_shows_the_same_command() {
        let guide = include_str!("../../../../../docs/guides/install-cluster.md");
        let command = join_command("10.0.0.1:7400", "WRN-1-…");
        assert!(guide.contains(&format!("\n# {command}\n")), "{command}");
    }
}
