//! `warren registry`

use crate::client::{ClientArgs, change, request};
use crate::commands::Run;
use crate::error::{Error, Result};
use crate::output::{self, OutputArgs};
use crate::passphrase;
use clap::{Args, Subcommand};
use std::io::IsTerminal;
use std::time::Duration;
use warren_core::objects::registry::RegistryPrefix;
use warren_wire::v1;

/// Manage the logins with which nodes pull images
#[derive(Subcommand, Debug)]
pub enum Registry {
    Login(Login),
    #[command(visible_alias = "list")]
    Ls(Ls),
    Logout(Logout),
}

run_subcommand!(Registry: Login, Ls, Logout);

/// Store a login for all nodes, or replace its password
///
/// A manager tries the login first. A node only gets it to pull the image of one of its tasks, and
/// a new password starts no rollout.
#[derive(Args, Debug)]
#[command(after_help = examples!(
    "warren registry login registry.example --username ci",
    "warren registry login registry.example/acme --username ci --password-stdin < token.txt"
))]
pub struct Login {
    /// Host of the registry, optionally with a path
    registry: RegistryPrefix,
    /// User at the registry
    #[arg(long, short)]
    username: String,
    /// Read the password or token from standard input instead of asking for it
    #[arg(long)]
    password_stdin: bool,
    /// Store the login without trying it
    #[arg(long)]
    skip_check: bool,
}

impl Run for Login {
    async fn run(self, client: &ClientArgs) -> Result {
        let mut password = String::new();
        if self.password_stdin {
            password = passphrase::read_stdin()?;
        } else if std::io::stdin().is_terminal() {
            password.push_str(&passphrase::prompt_hidden("Password: ")?);
        } else {
            return Err(Error::usage("there is no terminal to ask for the password")
                .hint("pipe it in, and add --password-stdin"));
        }

        let Self { registry, username, skip_check, .. } = self;
        let prefix = registry.to_string();
        let login = v1::SetRegistryLoginRequest { prefix, username, password, skip_check };
        client.connect().await?.registries().set_registry_login(change(login)?).await?;

        let note = if skip_check { ", without trying it" } else { "" };
        output::say(format_args!("stored the login for {registry}{note}"));
        Ok(())
    }
}

/// List registry logins
#[derive(Args, Debug)]
pub struct Ls {
    #[command(flatten)]
    output: OutputArgs,
}

impl Run for Ls {
    async fn run(self, client: &ClientArgs) -> Result {
        let mut registries = client.connect().await?.registries();
        let list =
            registries.list_registry_logins(request(v1::ListRegistryLoginsRequest {})).await?;
        output::print(self.output.output, &list.into_inner().logins, |logins| {
            let ago = |ms| format!("{} ago", output::duration(Duration::from_millis(ms)));
            let rows = logins.iter().cloned().map(|login| {
                let set_at = output::moment(login.set_unix_ms);
                let rejected = login.rejected_ago_ms.map(ago).unwrap_or_default();
                vec![login.prefix, login.username, login.by, set_at, rejected]
            });
            output::table(&["REGISTRY", "USERNAME", "SET BY", "SET AT", "LAST REJECTED"], rows)
        })
    }
}

/// Delete a registry login; running tasks are not affected
#[derive(Args, Debug)]
#[command(after_help = examples!("warren registry logout registry.example"))]
pub struct Logout {
    /// Registry, as `warren registry ls` shows it
    registry: RegistryPrefix,
}

impl Run for Logout {
    async fn run(self, client: &ClientArgs) -> Result {
        let logout = v1::DeleteRegistryLoginRequest { prefix: self.registry.to_string() };
        client.connect().await?.registries().delete_registry_login(change(logout)?).await?;
        output::say(format_args!("deleted the login for {}", self.registry));
        Ok(())
    }
}
