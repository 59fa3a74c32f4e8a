//! `warren login`

use crate::client::ClientArgs;
use crate::client::contexts::{Context, Contexts, DEFAULT_NAME, SshHost};
use crate::commands::Run;
use crate::error::{Error, Exit, Result};
use crate::output;
use crate::ssh::{self, Server};
use clap::Args;
use std::io::IsTerminal;
use warren_core::cluster::known_managers::KnownManager;
use warren_wire::channel::{Target, connect_by_ca};
use warren_wire::convert::managers::parse;
use warren_wire::internal::GetManagersRequest;
use warren_wire::internal::membership_client::MembershipClient;
use warren_wire::pki::{AccessToken, pin_authority, random};
use warren_wire::v1::GetClusterRequest;

/// Log in to a cluster from another machine
///
/// With USER@HOST, this logs in as an administrator over SSH, and later commands tunnel through SSH
/// too. The user must be root on a manager, or may use sudo.
///
/// Otherwise you need an access token. To get one, run `warren token create` on a manager. If you
/// leave out `--token`, the command reads the token from standard input, so that no other user of
/// this machine can see it.
#[derive(Args, Debug)]
#[command(after_help = examples!(
    "warren login root@one.example",
    "warren login 10.0.0.1:7400 < access-token",
    "warren login 10.0.0.1:7400 10.0.0.2:7400 --name production < access-token"
))]
pub struct Login {
    /// Managers of the cluster, as in 10.0.0.1:7400; only one has to be reachable. Or one as
    /// USER@HOST
    #[arg(required = true, value_name = "HOST:PORT")]
    managers: Vec<String>,
    /// Access token
    #[arg(long, env = "WARREN_ACCESS_TOKEN", value_name = "TOKEN", hide_env_values = true)]
    token: Option<String>,
    /// Name for this cluster, as shown by `warren context ls`
    #[arg(long, value_name = "NAME", default_value = DEFAULT_NAME)]
    name: String,
}

impl Run for Login {
    async fn run(self, client: &ClientArgs) -> Result {
        if let [destination] = &self.managers[..]
            && (destination.contains('@') || destination.starts_with("ssh://"))
        {
            let server =
                Server::connect(&ssh::destination(destination).map_err(Error::usage)?).await?;
            return over_ssh(client, &server, &self.name).await;
        }

        // Check before asking for a token, which somebody with SSH doesn't need.
        for manager in &self.managers {
            check_address(manager).map_err(Error::usage)?;
        }

        let token = match &self.token {
            Some(token) => token.clone(),
            None => read_token()?,
        };
        let token: AccessToken = token.parse().map_err(Error::usage)?;

        let mut last_error = Error::new(Exit::Unreachable, "no manager was named");
        for manager in &self.managers {
            match pin_authority(manager, token.authority).await {
                Ok(authority) => {
                    let secret = token.secret.to_text().to_string();
                    let managers = managers_at(manager, &authority).await?;
                    let reached_at = self.managers.clone();
                    let context =
                        Context { secret, authority, reached_at, managers, ssh: Vec::new() };
                    return verify_and_save(client, &self.name, context).await;
                }
                Err(error) => last_error = Error::new(Exit::Unreachable, error),
            }
        }
        Err(last_error.hint(
            "if there was no response, a firewall may block that port: open it on the managers. With SSH access, \
             `warren login USER@HOST` needs no open port",
        ))
    }
}

fn check_address(manager: &str) -> Result<(), String> {
    if matches!(manager.parse(), Ok(Target::Tcp(_))) {
        return Ok(());
    }
    Err(format!(
        "{manager:?} is not a manager's address. To log in over SSH, write USER@HOST, as in root@one.example. To use \
         an access token, write HOST:PORT, as in 10.0.0.1:7400"
    ))
}

/// Creates an administrator's token on a manager, and saves it as the current context, which
/// tunnels through SSH.
///
/// # Errors
/// The server isn't a running manager.
pub async fn over_ssh(client: &ClientArgs, server: &Server, name: &str) -> Result {
    let host = server.destination();
    let not_a_manager = || {
        Error::new(Exit::Failed, format!("{host} isn't a manager of a cluster"))
            .hint("name a manager, or set up a new server with `warren node add`")
    };
    let binary = server.installed_binary().await?.ok_or_else(not_a_manager)?;
    let report = server.report(&binary, &[]).await?;
    let member = report.member.filter(|member| member.is_manager).ok_or_else(not_a_manager)?;

    // Root may have logins of its own, which the data directory overrules.
    let data_dir = format!("--data-dir={}", report.data_dir);
    let words = [
        "token",
        "create",
        &token_name()?,
        "--role=admin",
        "--lifetime=366d",
        "--quiet",
        &data_dir,
    ];
    let token: AccessToken =
        server.warren(&binary, &words, "").await?.parse().map_err(Error::usage)?;

    // The server's host key vouches for the CA and the managers.
    let mut context = Context {
        secret: token.secret.to_text().to_string(),
        authority: member.authority,
        reached_at: vec![format!("127.0.0.1:{}", report.port)],
        managers: member.managers,
        ssh: vec![SshHost { destination: host.to_owned(), node: member.node }],
    };

    // Logging in again, as after a year, keeps the other servers of the same cluster.
    if let Some(old) = Contexts::load()?.contexts.remove(name)
        && old.is_of(&context.managers)
    {
        context.ssh.extend(old.ssh.into_iter().filter(|old| old.destination != host));
    }
    verify_and_save(client, name, context).await
}

/// This user's name, which the audit log shows, with a suffix that tells their logins apart.
fn token_name() -> Result<String> {
    let user = std::env::var("USER").unwrap_or_default().to_ascii_lowercase();
    let user: String = user.chars().filter(char::is_ascii_lowercase).take(32).collect();
    let suffix = u16::from_le_bytes(random().map_err(anyhow::Error::new)?);
    Ok(format!("{}-{suffix:04x}", if user.is_empty() { "admin" } else { &user }))
}

/// Asks the manager at `address` for all managers of its cluster. The token pins the CA.
async fn managers_at(address: &str, ca: &str) -> Result<Vec<KnownManager>> {
    let failed =
        |why: &dyn std::fmt::Display| Error::new(Exit::Unreachable, format!("{address}: {why}"));
    let channel = connect_by_ca(address, ca).await.map_err(|error| failed(&error))?;
    let request = crate::client::request(GetManagersRequest {});
    let response = MembershipClient::new(channel).get_managers(request).await?.into_inner();
    parse(&response.managers).map_err(|error| failed(&error))
}

/// Tests the context, and saves it if it works.
async fn verify_and_save(client: &ClientArgs, name: &str, context: Context) -> Result {
    let connected = client.connect_to(&context).await?;
    let request = crate::client::request(GetClusterRequest {});
    let cluster = connected.clusters().get_cluster(request).await?.into_inner();

    let mut contexts = Contexts::load()?;
    contexts.contexts.insert(name.to_owned(), context);
    contexts.current = Some(name.to_owned());
    contexts.save()?;
    output::say(format_args!("commands now use cluster {}, as {name}", cluster.display_name));
    Ok(())
}

fn read_token() -> Result<String> {
    if std::io::stdin().is_terminal() {
        output::say("Paste the access token and press Enter:");
    }
    let mut line = String::new();
    std::io::stdin().read_line(&mut line)?;
    Ok(line)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bare_hostname_is_pointed_to_ssh() {
        assert_eq!(check_address("one.example:7400"), Ok(()));
        assert!(check_address("one.example").unwrap_err().contains("USER@HOST"));
    }
}
