//! `warren node add`. Every step first checks whether it's still needed, so the command can be
//! repeated.

mod firewall;
mod packages;
mod restore;

use crate::client::contexts::{Context, Contexts, DEFAULT_NAME, SshHost};
use crate::client::{Client, ClientArgs, change, failover_request};
use crate::commands::cluster::token::JoinAs;
use crate::commands::{Run, confirm, login};
use crate::error::{Error, Exit, Result};
use crate::output;
use crate::ssh::{self, Member, Report, Server, binary};
use clap::Args;
use serde::Deserialize;
use std::path::PathBuf;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use warren_core::time::millis;
use warren_wire::v1::{self, NodeRole, NodeStatus};

/// Servers join as managers until there are this many, the fewest that survive the loss of one.
const MANAGERS_WANTED: usize = 3;
/// How long the join token is valid. It stays in the server's settings, so it should expire soon.
const TOKEN_LIFETIME: Duration = Duration::from_secs(600);
/// How long a node that has started may take to be up in its cluster.
const UP_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Set up a server over SSH, and add it to the cluster
///
/// The first server creates a cluster, and you're logged in to it. Your commands then tunnel
/// through SSH, so Warren's port needn't be public. Further servers join the current context's
/// cluster; to create another cluster, name a new context with --context.
///
/// The server needs Linux with systemd, and you need root or sudo there. Warren asks before it
/// installs Docker or changes a firewall. If the command is interrupted, run it again.
///
/// If all servers are lost, --restore brings the cluster back from its bucket, with every app and
/// its data.
#[derive(Args, Debug)]
#[command(after_help = examples!(
    "warren node add root@one.example",
    "warren node add ops@two.example -- --advertise 10.0.0.2",
    "warren node add root@new.example --restore s3:https://s3.example.com/acme --env-file s3.env --key-file backup.key"
))]
pub struct Add {
    /// Server, as you'd give it to ssh
    #[arg(value_name = "USER@HOST", value_parser = ssh::destination)]
    destination: String,
    /// Role of a server that joins [default: manager until there are three, then worker]
    #[arg(long)]
    role: Option<JoinAs>,
    /// Linux binary to install [default: this one on the same platform, or else that of the same
    /// release]
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
    /// Install packages, open ports and restore without asking
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    restore: restore::RestoreArgs,
    /// Settings of the node, as for `warren install`
    #[arg(last = true, value_name = "SETTINGS")]
    settings: Vec<String>,
}

/// The cluster that the server is for.
enum Goal {
    /// A new one, which gets a context of this name.
    Create(String),
    Join(Box<Cluster>),
    Restore(restore::Backup),
}

/// An existing cluster.
struct Cluster {
    client: Client,
    info: v1::GetClusterResponse,
    nodes: Vec<v1::Node>,
    /// Absent if the command runs on one of its managers.
    context: Option<Context>,
}

impl Run for Add {
    async fn run(self, client: &ClientArgs) -> Result {
        let goal = Box::pin(self.goal(client)).await?;
        let server = Server::connect(&self.destination).await?;
        let system = packages::System::examine(&server).await?;

        let binary = binary::provide(&server, self.binary.as_deref(), &self.settings()).await?;
        let result = match goal {
            Goal::Create(name) => {
                Box::pin(self.create(client, &server, &system, &binary, &name)).await
            }
            Goal::Join(cluster) => Box::pin(self.join(&cluster, &server, &system, &binary)).await,
            Goal::Restore(backup) => {
                Box::pin(self.restore(client, &server, &system, &binary, &backup)).await
            }
        };
        binary::remove_upload(&server).await;
        result
    }
}

impl Add {
    fn settings(&self) -> Vec<&str> {
        self.settings.iter().map(String::as_str).collect()
    }

    async fn goal(&self, args: &ClientArgs) -> Result<Goal> {
        if let Some(backup) = self.restore.backup(args).await? {
            return Ok(Goal::Restore(backup));
        }

        let contexts = Contexts::load()?;
        if let Some(name) =
            args.context.as_ref().filter(|name| !contexts.contexts.contains_key(*name))
        {
            // It may be a typo.
            if !contexts.contexts.is_empty() {
                confirm(
                    self.yes,
                    &format!("There is no context {name}. Create a new cluster for it?"),
                )?;
            }
            return Ok(Goal::Create(name.clone()));
        }

        let context = args.selected_context()?;
        let names_node = args.socket.is_some() || args.data_dir.is_some();
        if context.is_none() && !names_node && !args.data_dir().exists() {
            if !contexts.contexts.is_empty() {
                return Err(Error::usage("no cluster is selected").hint(
                    "name one with --context: see `warren context ls`; a new name creates a new cluster",
                ));
            }
            return Ok(Goal::Create(DEFAULT_NAME.to_owned()));
        }

        let client = args.connect().await?;
        let info =
            client.clusters().get_cluster(failover_request(v1::GetClusterRequest {})).await?;
        let nodes = list_nodes(&client).await?;
        Ok(Goal::Join(Box::new(Cluster { client, info: info.into_inner(), nodes, context })))
    }

    async fn create(
        &self,
        args: &ClientArgs,
        server: &Server,
        system: &packages::System,
        binary: &str,
        context: &str,
    ) -> Result {
        let host = server.destination();
        if self.role == Some(JoinAs::Worker) {
            return Err(Error::usage("--role: the first server of a cluster is its manager"));
        }

        let report = server.report(binary, &self.settings()).await?;
        if let Some(member) = &report.member {
            refuse_known_cluster(host, member)?;
            output::say(format_args!(
                "{host} already has a cluster, so it keeps its binary, and this only logs in"
            ));
            resume(server, &report).await?;
        } else {
            packages::install_missing(server, system, self.yes).await?;
            firewall::open_to_visitors(server, &report, self.yes).await?;
            install(server, binary, &self.settings(), "").await?;
            output::say(format_args!("created a cluster on {host}"));
        }

        login::over_ssh(args, server, context).await?;
        output::say(
            "next: `warren deploy` in a compose project, or `warren node add` for another server",
        );
        Ok(())
    }

    async fn join(
        &self,
        cluster: &Cluster,
        server: &Server,
        system: &packages::System,
        binary: &str,
    ) -> Result {
        let host = server.destination();
        // A node's address may depend on the route to its manager.
        let manager = cluster.manager_address()?;
        let settings = [&["--join", manager], &self.settings()[..]].concat();
        let report = server.report(binary, &settings).await?;

        let member = if let Some(member) = &report.member {
            cluster.check_member(host, member).await?;
            output::say(format_args!(
                "{host} has joined before, so its binary and settings stay as they are"
            ));
            resume(server, &report).await?;
            member.node.clone()
        } else {
            self.check_newcomer(cluster, host, &report)?;
            packages::install_missing(server, system, self.yes).await?;
            firewall::connect_peers(cluster, server, binary, &settings, &report, self.yes).await?;
            firewall::open_to_visitors(server, &report, self.yes).await?;

            let token = cluster.join_token(self.role).await?;
            install(server, binary, &[&settings[..], &["--token", "-"]].concat(), &token).await?;
            let joined = server.report(binary, &self.settings()).await?.member;
            joined.ok_or_else(|| not_up(host))?.node
        };

        cluster.remember(SshHost { destination: host.to_owned(), node: member.clone() })?;
        let node = cluster.wait_until_up(&member).await?.ok_or_else(|| not_up(host))?;
        output::say(format_args!("{} is up, as a {}", node.hostname, node.role()));
        for problem in &node.problems {
            output::say(format_args!("warning: {problem}"));
        }
        cluster.suggest_replacement(&node.hostname);
        if node.role() == NodeRole::Manager && cluster.other_managers(&node.id) == 1 {
            output::say(
                "note: the cluster still stops with its first server; it takes three to survive losing one",
            );
        }
        Ok(())
    }

    fn check_newcomer(&self, cluster: &Cluster, host: &str, report: &Report) -> Result {
        let version = &cluster.info.version;
        if report.version != *version && self.binary.is_none() {
            let why = format!(
                "the cluster runs Warren {version}, but {host} would get {}",
                report.version
            );
            let hint =
                format!("use version {version} here, or name its Linux binary with --binary");
            return Err(Error::new(Exit::Failed, why).hint(hint));
        }
        Ok(())
    }
}

impl Cluster {
    /// The address of the leader, or else of any manager.
    fn manager_address(&self) -> Result<&str> {
        let managers = &self.info.managers;
        let leader = managers.iter().find(|manager| manager.node_id == self.info.leader_id);
        let manager = leader.or_else(|| managers.first());
        let manager =
            manager.ok_or_else(|| Error::new(Exit::Failed, "the cluster names no manager"))?;
        Ok(&manager.address)
    }

    async fn check_member(&self, host: &str, member: &Member) -> Result {
        // List them again, because an interrupted attempt may have finished joining since this
        // command began.
        let nodes = list_nodes(&self.client).await?;

        let why = if member.cluster != self.info.id {
            format!("{host} belongs to another cluster, {}", member.cluster)
        } else if nodes.iter().all(|node| node.id != member.node) {
            format!("{host} was removed from this cluster, but still has its old identity")
        } else {
            return Ok(());
        };
        Err(Error::new(Exit::Failed, format!("{why}; nothing was changed")).hint(
            "if that's the right server, `warren cluster leave --help` there says how to free it",
        ))
    }

    async fn join_token(&self, role: Option<JoinAs>) -> Result<String> {
        let managers = self.nodes.iter().filter(|node| node.role() == NodeRole::Manager).count();
        let default = if managers < MANAGERS_WANTED { JoinAs::Manager } else { JoinAs::Worker };
        let request = v1::CreateJoinTokenRequest {
            role: role.unwrap_or(default).node_role().into(),
            lifetime_ms: millis(TOKEN_LIFETIME),
            ..Default::default()
        };
        Ok(self.client.clusters().create_join_token(change(request)?).await?.into_inner().token)
    }

    fn other_managers(&self, id: &str) -> usize {
        self.nodes.iter().filter(|node| node.role() == NodeRole::Manager && node.id != id).count()
    }

    /// A node that's down still counts, since it may return. But the new server may well be its
    /// replacement.
    fn suggest_replacement(&self, new: &str) {
        let lost = self.nodes.iter().find(|node| node.status() == NodeStatus::Down);
        if let Some(v1::Node { hostname, .. }) = lost {
            output::say(format_args!(
                "{hostname} is down. If it's gone for good, run `warren node replace {hostname} --with {new}`"
            ));
        }
    }

    /// The servers of the context that are still nodes.
    fn ssh_hosts(&self) -> impl Iterator<Item = &SshHost> {
        let hosts = self.context.iter().flat_map(|context| &context.ssh);
        hosts.filter(|host| self.nodes.iter().any(|node| node.id == host.node))
    }

    /// Adds a server to those that the context tunnels through, unless it connects directly.
    fn remember(&self, host: SshHost) -> Result {
        let Some(context) = self.context.as_ref().filter(|context| !context.ssh.is_empty()) else {
            return Ok(());
        };
        let mut hosts: Vec<_> =
            self.ssh_hosts().filter(|known| known.node != host.node).cloned().collect();
        hosts.push(host);
        Contexts::update(context, |saved| saved.ssh.clone_from(&hosts))
    }

    /// `None` if the node isn't up in time.
    async fn wait_until_up(&self, id: &str) -> Result<Option<v1::Node>> {
        let deadline = Instant::now() + UP_TIMEOUT;
        while Instant::now() < deadline {
            let mut nodes = list_nodes(&self.client).await?.into_iter();
            if let Some(node) = nodes.find(|node| node.id == id && node.status() == NodeStatus::Up)
            {
                return Ok(Some(node));
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(None)
    }
}

async fn list_nodes(client: &Client) -> Result<Vec<v1::Node>> {
    let list =
        client.nodes().list_all_nodes(failover_request(v1::ListNodesRequest::default())).await?;
    Ok(list.into_inner().nodes)
}

/// Refuses to pass a cluster that the user already has off as a new one: they'd deploy their
/// staging app to production.
fn refuse_known_cluster(host: &str, member: &Member) -> Result {
    for (name, context) in Contexts::load()?.contexts {
        if context.is_of(&member.managers) {
            let why =
                format!("{host} belongs to the cluster of the context {name}; nothing was changed");
            return Err(
                Error::new(Exit::Failed, why).hint("a new cluster needs a server of its own")
            );
        }
    }
    Ok(())
}

/// A result of `warren doctor`.
#[derive(Deserialize)]
struct Check {
    name: String,
    status: String,
    message: String,
}

/// Runs `warren doctor`, and then `warren install`. Both read the join token, if there is one, from
/// standard input.
async fn install(server: &Server, binary: &str, settings: &[&str], token: &str) -> Result {
    let host = server.destination();
    let doctor = ssh::quote(&[&[binary, "doctor", "--output=json"], settings].concat())?;
    let checks = server.try_run(&doctor, token.as_bytes()).await?;

    // If it didn't get as far as its checks, its error says why.
    let found: Vec<Check> = serde_json::from_str(&checks.stdout).unwrap_or_default();
    for Check { name, status, message } in found {
        // Its advice about these is what this command does.
        let is_handled = matches!(name.as_str(), "firewall" | "boot");
        if matches!(status.as_str(), "warning" | "failed") && !is_handled {
            output::say(format_args!("{status}: {message}"));
        }
    }
    if !checks.is_success {
        let why =
            format!("{host} can't be a node yet: {}", checks.stderr.trim_start_matches("error: "));
        return Err(Error::new(Exit::Failed, why).hint("fix that, and run this command again"));
    }

    output::say(format_args!("{host} has passed `warren doctor`; starting Warren"));
    let installed = server.warren(binary, &[&["install"], settings].concat(), token).await;
    installed.map(drop).map_err(|error| error.hint("once that's fixed, run this command again"))
}

/// Starts a node that has a cluster, in case an earlier attempt was interrupted before it did.
async fn resume(server: &Server, report: &Report) -> Result {
    if !report.is_running {
        server.run("systemctl enable --now warren", &[]).await?;
    }
    Ok(())
}

fn not_up(host: &str) -> Error {
    Error::new(Exit::Failed, format!("Warren has started on {host}, but isn't up in the cluster"))
        .hint("run `sudo warren doctor` there, and then this command again")
}
