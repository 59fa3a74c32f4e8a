//! `warren token`

use crate::client::contexts::SshHost;
use crate::client::{Client, ClientArgs, change, request};
use crate::commands::Run;
use crate::error::Result;
use crate::output::{self, Format, OutputArgs};
use crate::ssh;
use clap::{Args, Subcommand};
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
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
/// The roles are: `viewer` can read; `operator` can also roll back; `deployer` can also change
/// services and start rollouts; `approver` can read and approve steps; `admin` can do everything.
/// With `host`, a deployer can also give services access to the nodes, which means root on every
/// node. Any other name is a role that an approval can ask for. Combine it with one of these, as in
/// `--role approver --role release-captain`.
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
    async fn run(self, args: &ClientArgs) -> Result {
        let client = args.connect().await?;
        // Find these first: the token is only shown once, so nothing may fail after it's created.
        let logins = args.selected_context()?.map(|context| context.ssh).unwrap_or_default();
        let managers = outside_addresses(&client, &logins).await?;

        let is_app_deployer =
            !self.apps.is_empty() && self.roles.iter().any(|role| role == "deployer");
        let message = v1::CreateAccessTokenRequest {
            name: self.name.clone(),
            roles: self.roles,
            apps: self.apps,
            routes: self.routes,
            lifetime_ms: millis(self.lifetime),
        };
        let response = client.clusters().create_access_token(change(message)?).await?.into_inner();
        let response = v1::CreateAccessTokenResponse { managers, ..response };

        if self.quiet && self.output.output == Format::Table {
            return output::line(&response.token);
        }
        output::print(self.output.output, &response, |response| {
            instructions(&self.name, response)
        })?;
        if is_app_deployer {
            output::say(
                "note: this token can keep an app's published ports but not add any, so deploy those yourself first",
            );
        }
        Ok(())
    }
}

/// The managers' addresses for a machine outside the cluster. Among themselves they may use a
/// private network, and then the host of an SSH login is the better guess.
async fn outside_addresses(client: &Client, logins: &[SshHost]) -> Result<Vec<String>> {
    let cluster =
        client.clusters().get_cluster(request(v1::GetClusterRequest {})).await?.into_inner();

    let mut addresses = Vec::new();
    for manager in cluster.managers {
        let mut address = manager.address;
        if let Ok(own) = address.parse::<SocketAddr>()
            && is_private(own.ip())
            && let Some(login) = logins.iter().find(|login| login.node == manager.node_id)
            && let Some(host) = ssh::hostname(&login.destination).await
        {
            let port = own.port();
            address = if host.contains(':') {
                format!("[{host}]:{port}")
            } else {
                format!("{host}:{port}")
            };
        }
        addresses.push(address);
    }
    Ok(addresses)
}

const fn is_private(address: IpAddr) -> bool {
    match address {
        // The second range is RFC 6598's 100.64.0.0/10, which Tailscale uses.
        IpAddr::V4(address) => {
            address.is_private() || matches!(address.octets(), [100, 64..128, _, _])
        }
        IpAddr::V6(address) => address.is_unique_local(),
    }
}

/// All that a colleague or a CI runner needs to use a new token.
fn instructions(name: &str, response: &v1::CreateAccessTokenResponse) -> String {
    let token = &response.token;
    let until = output::moment(response.expires_unix_ms);
    let managers = response.managers.join(" ");
    let mut text = format!(
        "For {name}, until {until}. It is not shown again:\n\n    {token}\n\n\
         To use it elsewhere, run this and paste the token:\n\n    warren login {managers}\n\n\
         In CI, that command reads it from the secret WARREN_ACCESS_TOKEN. The workflow for GitHub \
         Actions\nin the compose guide also needs this variable:\n\n    WARREN_MANAGERS={managers}\n"
    );

    let ports: BTreeSet<_> =
        response.managers.iter().filter_map(|address| Some(address.rsplit_once(':')?.1)).collect();
    for port in ports {
        text += &format!(
            "\nThat machine must reach port {port}, which has TLS and needs a token.\nIf a firewall \
             blocks it, run one of these on each manager, and check your provider's too:\n\n    \
             sudo ufw allow {port}/tcp\n    \
             sudo firewall-cmd --permanent --add-port={port}/tcp && sudo firewall-cmd --add-port={port}/tcp\n"
        );
    }
    text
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
