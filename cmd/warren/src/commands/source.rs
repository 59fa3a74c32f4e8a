//! `warren source`

use crate::client::{Client, ClientArgs, change, request};
use crate::commands::{Run, deploy};
use crate::error::{Error, Exit, Result};
use crate::flags::parse;
use crate::output::{self, OutputArgs};
use crate::progress::WaitArgs;
use crate::release;
use clap::{Args, Subcommand};
use std::io::Read as _;
use std::path::PathBuf;
use std::time::Duration;
use warren_core::time::millis;
use warren_wire::v1;

/// How long a poll may take, with the pulls of its images.
const POLL_TIMEOUT: Duration = Duration::from_secs(16 * 60);

/// Deploy apps from Git branches
#[derive(Subcommand, Debug)]
pub enum Source {
    Add(Add),
    #[command(visible_alias = "list")]
    Ls(Ls),
    Plan(Plan),
    Sync(SyncNow),
    /// Apply a commit again although it was rolled back
    #[command(after_help = examples!("warren source retry shop"))]
    Retry(Named),
    /// Stop applying commits; the app still can't be changed by hand
    #[command(after_help = examples!("warren source pause shop"))]
    Pause(Named),
    /// Apply commits again
    #[command(after_help = examples!("warren source resume shop"))]
    Resume(Named),
    Override(Override),
    /// Delete a source; its app keeps running
    #[command(after_help = examples!("warren source rm shop"))]
    Rm(Named),
}

impl Run for Source {
    async fn run(self, client: &ClientArgs) -> Result {
        let (name, action, span, reason) = match self {
            Self::Add(command) => return Box::pin(command.run(client)).await,
            Self::Ls(command) => return Box::pin(command.run(client)).await,
            Self::Plan(command) => return Box::pin(command.run(client)).await,
            Self::Sync(command) => return Box::pin(command.run(client)).await,
            Self::Rm(Named { name }) => {
                client
                    .connect()
                    .await?
                    .sources()
                    .delete_source(change(v1::SourceRequest { name: name.clone() })?)
                    .await?;
                output::say(format_args!("deleted the source {name}; its app keeps running"));
                return Ok(());
            }
            Self::Retry(it) => (it.name, "retry", None, None),
            Self::Pause(it) => (it.name, "pause", None, None),
            Self::Resume(it) => (it.name, "resume", None, None),
            Self::Override(it) => (it.name, "override", Some(it.span), Some(it.reason)),
        };
        let (for_ms, reason) = (span.map_or(0, millis), reason.unwrap_or_default());
        let asked = v1::SteerSourceRequest {
            name: name.clone(),
            action: action.to_owned(),
            for_ms,
            reason,
        };
        let source =
            client.connect().await?.sources().steer_source(change(asked)?).await?.into_inner();
        output::say(match action {
            "retry" | "resume" => {
                format!("{name} polls now; `warren source sync {name}` waits for the outcome")
            }
            _ => format!("{name}: {}", state(&source)),
        });
        Ok(())
    }
}

/// The name of a source.
#[derive(Args, Debug)]
pub struct Named {
    /// Name of the source
    name: String,
}

/// Allow changes by hand for a while; afterwards, the source restores what Git declares
#[derive(Args, Debug)]
#[command(after_help = examples!("warren source override shop --for 2h --reason 'incident 512'"))]
pub struct Override {
    /// Name of the source
    name: String,
    /// How long the source waits; `warren source sync` ends that early
    #[arg(long = "for", value_name = "TIME", value_parser = parse::duration)]
    span: Duration,
    /// Reason to record in the audit log
    #[arg(long, value_name = "TEXT")]
    reason: String,
}

/// Follow a Git branch and release each new commit, or change the settings of a source
///
/// Whoever can push to the branch is a deployer, and so can read every secret. For an SSH URL, Warren pins the host's
/// key and prints a deploy key, which needs read access. Every manager needs git, and ssh for such a URL.
#[derive(Args, Debug)]
#[command(after_help = examples!(
    "warren source add shop --git git@github.com:acme/shop.git --path deploy/",
    "warren source add shop --git https://git.example/shop.git --username ci --password-stdin < token.txt"
))]
pub struct Add {
    /// Name of the source and of its app
    name: String,
    /// Repository, over HTTPS or SSH
    #[arg(long, value_name = "URL")]
    git: String,
    /// Branch to follow
    #[arg(long, default_value = "main")]
    branch: String,
    /// Compose file, or a directory with a compose.yaml or with manifests
    #[arg(long, default_value = ".")]
    path: String,
    /// User for HTTPS
    #[arg(long, short, requires = "password_stdin")]
    username: Option<String>,
    /// Read the password or token from standard input
    #[arg(long, requires = "username")]
    password_stdin: bool,
    /// SSH keys of the host, in the format of known_hosts [default: the key that it shows now]
    #[arg(long, value_name = "FILE")]
    host_keys: Option<PathBuf>,
    /// CA certificates of an HTTPS host [default: those of the managers]
    #[arg(long, value_name = "FILE", conflicts_with = "host_keys")]
    ca: Option<PathBuf>,
    /// Set a variable for the compose file (repeatable); it isn't encrypted, so use secrets for passwords
    #[arg(long, short, value_name = "KEY=VALUE", value_parser = parse::pair)]
    env: Vec<(String, String)>,
    /// Time between two polls
    #[arg(long, value_name = "TIME", default_value = "1m", value_parser = parse::duration)]
    every: Duration,
    /// Allow other apps' secrets and volumes, bind mounts, and whatever else needs the role host
    #[arg(long)]
    allow_host: bool,
    /// Delete services that leave the files, unless they have volumes or are most of the app
    #[arg(long)]
    prune: bool,
    /// Take over an app that exists already
    #[arg(long)]
    adopt: bool,
}

impl Run for Add {
    async fn run(self, client: &ClientArgs) -> Result {
        let Self { name, git: url, branch, path, allow_host, prune, adopt, .. } = self;
        let mut login = self.username.map(|user| user + ":").unwrap_or_default();
        if self.password_stdin {
            std::io::stdin().take(1 << 20).read_to_string(&mut login)?;
            login.truncate(login.trim_end_matches(['\r', '\n']).len());
        }
        let read = |file: PathBuf| {
            std::fs::read_to_string(&file)
                .map_err(|error| Error::usage(format!("{}: {error}", file.display())))
        };
        let trust = self.host_keys.or(self.ca).map(read).transpose()?.unwrap_or_default();
        let (env, every_ms, hint) = (
            self.env.into_iter().collect(),
            millis(self.every),
            format!("`warren source sync {name}`"),
        );
        let asked = v1::AddSourceRequest {
            name,
            url,
            branch,
            path,
            login,
            trust,
            env,
            every_ms,
            allow_host,
            prune,
            adopt,
        };
        let added =
            client.connect().await?.sources().add_source(change(asked)?).await?.into_inner();
        if added.deploy_key.is_empty() {
            output::say(format_args!("saved the source; {hint} waits for its release"));
            return Ok(());
        }
        output::say(format_args!("pinned the host key {}", added.host_keys));
        output::say(format_args!(
            "add this read-only deploy key to the repository, then run {hint}:"
        ));
        output::line(added.deploy_key)
    }
}

/// List sources with their commits
#[derive(Args, Debug)]
pub struct Ls {
    #[command(flatten)]
    output: OutputArgs,
}

impl Run for Ls {
    async fn run(self, client: &ClientArgs) -> Result {
        let list = client
            .connect()
            .await?
            .sources()
            .list_sources(request(v1::ListSourcesRequest {}))
            .await?;
        output::print(self.output.output, &list.into_inner().sources, |sources| {
            let row = |it: &v1::Source| {
                vec![
                    it.name.clone(),
                    format!("{:.7}", it.commit),
                    format!("{:.7}", it.applied),
                    state(it),
                ]
            };
            output::table(&["NAME", "COMMIT", "APPLIED", "STATE"], sources.iter().map(row))
        })
    }
}

fn state(source: &v1::Source) -> String {
    let detail =
        if source.detail.is_empty() { String::new() } else { format!(": {}", source.detail) };
    let orphaned = if source.orphaned.is_empty() {
        String::new()
    } else {
        format!("; orphaned: {}", source.orphaned.join(", "))
    };
    format!("{}{detail}{orphaned}", source.state)
}

/// Show what the head of the branch would change; the exit code is 8 if there are changes
#[derive(Args, Debug)]
#[command(after_help = examples!("warren source plan shop"))]
pub struct Plan {
    /// Name of the source
    name: String,
    #[command(flatten)]
    output: OutputArgs,
}

impl Run for Plan {
    async fn run(self, client: &ClientArgs) -> Result {
        let asked = slow(v1::SourceRequest { name: self.name.clone() })?;
        let plan = client.connect().await?.sources().plan_source(asked).await?.into_inner();
        let page = deploy::page(&self.name, &plan)?;
        output::or_unread(output::print(self.output.output, &plan, |_| page))?;
        if plan.changed { Err(Error::code(Exit::Pending as u8)) } else { Ok(()) }
    }
}

/// Poll now, and wait for the release
///
/// As the last step of a CI job, this replaces both a webhook and a commit status. The exit code is 6 if the commit was
/// rolled back, and 7 if a newer one has replaced it. It also ends an override.
#[derive(Args, Debug)]
#[command(after_help = examples!("warren source sync shop --commit 4f2a91c"))]
pub struct SyncNow {
    /// Name of the source
    name: String,
    /// Commit that must be the head of the branch
    #[arg(long, value_name = "SHA")]
    commit: Option<String>,
    /// Let this commit start services without their data, and delete those that it no longer declares; volumes stay
    #[arg(long, value_name = "SHA", conflicts_with = "commit")]
    confirm: Option<String>,
    #[command(flatten)]
    wait: WaitArgs,
}

impl Run for SyncNow {
    async fn run(self, client: &ClientArgs) -> Result {
        let (client, name) = (client.connect().await?, &self.name);
        let known = client.sources().list_sources(request(v1::ListSourcesRequest {})).await?;
        let known = known.into_inner().sources.into_iter().find(|it| it.name == *name);
        let is_confirmed = self.confirm.is_some();
        let asked =
            v1::SyncSourceRequest { name: name.clone(), confirm: self.confirm.unwrap_or_default() };
        let mut source = client.sources().sync_source(slow(asked)?).await?.into_inner();
        source.orphaned.retain(|_| !is_confirmed);
        let is_new = known.is_none_or(|known| known.release != source.release);
        let head = format!("{:.7}", source.commit);
        match (source.state.as_str(), self.commit.filter(|it| !source.commit.starts_with(it))) {
            ("error", _) => Err(Error::new(Exit::Failed, format!("{name}: {}", source.detail))),
            (_, Some(other)) => Err(Error::new(
                Exit::Superseded,
                format!("the head of {} is {head}, not {other}", source.branch),
            )),
            ("held", _) => Err(Error::new(
                Exit::RolledBack,
                format!("{name} doesn't run {head}: {}", source.detail),
            )),
            _ => follow(&client, &source, is_new, &self.wait).await,
        }
    }
}

async fn follow(client: &Client, source: &v1::Source, is_new: bool, wait: &WaitArgs) -> Result {
    let (name, number) = (&source.name, source.release);
    if !source.orphaned.is_empty() {
        let (services, commit) = (source.orphaned.join(", "), &source.commit);
        output::say(format_args!(
            "note: no longer in the files: {services}; if that stays so, `warren source sync {name} --confirm {commit:.7}` deletes them"
        ));
    }
    if source.state == "synced" && !is_new {
        output::say(format_args!("{name} runs {:.7} (release {number})", source.applied));
        return Ok(());
    }
    let since = if is_new { "" } else { ", which has already started; its steps so far:" };
    output::say(format_args!("Deploying {name} at {:.7}, release {number}{since}", source.applied));
    release::follow(client, name, number, wait).await
}

fn slow<T>(message: T) -> Result<tonic::Request<T>> {
    let mut request = change(message)?;
    request.set_timeout(POLL_TIMEOUT);
    Ok(request)
}
