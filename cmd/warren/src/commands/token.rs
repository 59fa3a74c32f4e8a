//! `warren token`

use crate::client::{ClientArgs, change, request};
use crate::commands::Run;
use crate::error::Result;
use crate::output::{self, Format, OutputArgs};
use clap::{Args, Subcommand};
use std::time::Duration;
use warren_core::time::millis;
use warren_wire::v1;

/// Manage access tokens
#[derive(Subcommand, Debug)]
pub enum Token {
    Create(Create),
    #[command(visible_alias = "list")]
    Ls(Ls),
    Rm(Rm),
}

run_subcommand!(Token: Create, Ls, Rm);

/// Create an access token and print it; it is shown only once
///
/// The roles are: `viewer` can read; `operator` can also roll back; `deployer` can also change services and start
/// rollouts; `approver` can read and approve steps; `admin` can do everything. With `host`, a deployer can also give
/// services access to the nodes, which means root on every node. Any other name is a role that an approval can ask for.
/// Combine it with one of these, as in `--role approver --role release-captain`.
#[derive(Args, Debug)]
#[command(after_help = examples!(
    "warren token create ann --role deployer",
    "warren token create ci --role deployer --lifetime 30d --quiet > access-token",
    "warren token create ci --role deployer --app shop --app 'shop-pr-*' --routes '*.shop.example'"
))]
pub struct Create {
    /// Name of the person or program, as shown in events and the history
    name: String,
    /// Role of the token (repeatable)
    #[arg(long = "role", required = true, value_name = "ROLE")]
    roles: Vec<String>,
    /// Limit the token to this app; a name that ends in `*` is a prefix (repeatable)
    #[arg(long = "app", value_name = "APP")]
    apps: Vec<String>,
    /// Hostname that those apps may route, as in `*.shop.example` (repeatable)
    #[arg(long, value_name = "HOST", requires = "apps", value_delimiter = ',')]
    routes: Vec<String>,
    /// How long the token is valid, from 1m to 732d
    #[arg(long, value_name = "TIME", default_value = "90d", value_parser = crate::flags::parse::duration)]
    lifetime: Duration,
    /// Print only the token
    #[arg(long, short)]
    quiet: bool,
    #[command(flatten)]
    output: OutputArgs,
}

impl Run for Create {
    async fn run(self, client: &ClientArgs) -> Result {
        let client = client.connect().await?;
        let message = v1::CreateAccessTokenRequest {
            name: self.name.clone(),
            roles: self.roles,
            apps: self.apps,
            routes: self.routes,
            lifetime_ms: millis(self.lifetime),
        };
        let response = client.clusters().create_access_token(change(message)?).await?.into_inner();

        if self.quiet && self.output.output == Format::Table {
            return output::line(&response.token);
        }
        output::print(self.output.output, &response, |response| {
            let managers = response.managers.join(" ");
            let until = output::moment(response.expires_unix_ms);
            format!(
                "For {}, until {until}. It is not shown again:\n\n    {}\n\nTo use it elsewhere:\n\n    warren login {managers}\n",
                self.name, response.token
            )
        })
    }
}

/// List access tokens
#[derive(Args, Debug)]
pub struct Ls {
    #[command(flatten)]
    output: OutputArgs,
}

impl Run for Ls {
    async fn run(self, client: &ClientArgs) -> Result {
        let client = client.connect().await?;
        let request = request(v1::ListAccessTokensRequest {});
        let tokens = client.clusters().list_access_tokens(request).await?.into_inner().tokens;
        output::print(self.output.output, &tokens, |tokens| {
            let rows = tokens.iter().map(|token| {
                let expires = output::moment(token.expires_unix_ms);
                vec![
                    token.name.clone(),
                    token.roles.join(", "),
                    token.apps.join(", "),
                    expires,
                    token.by.clone(),
                ]
            });
            output::table(&["NAME", "ROLES", "APPS", "EXPIRES", "CREATED BY"], rows)
        })
    }
}

/// Revoke an access token
#[derive(Args, Debug)]
#[command(after_help = examples!("warren token rm ann"))]
pub struct Rm {
    /// Name of the token, as in `warren token ls`
    name: String,
}

impl Run for Rm {
    async fn run(self, client: &ClientArgs) -> Result {
        let client = client.connect().await?;
        let message = v1::RevokeAccessTokenRequest { name: self.name.clone() };
        client.clusters().revoke_access_token(change(message)?).await?;
        output::say(format_args!("revoked the access token of {}", self.name));
        Ok(())
    }
}
