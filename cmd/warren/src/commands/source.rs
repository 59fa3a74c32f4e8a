//! `warren source`

use crate::client::{Client, ClientArgs, change, request};
use crate::commands::accept::{self, AcceptArgs};
use crate::commands::{Run, deploy};
use crate::error::{Error, Exit, Result};
use crate::flags::parse;
use crate::output::{self, Format, OutputArgs};
use crate::progress::WaitArgs;
use crate::release;
use clap::{Args, Subcommand};
use std::path::PathBuf;
use std::time::Duration;
use warren_core::time::millis;
use warren_wire::v1::{self, SourceAction, SourceState};

/// How long a poll may take, with the pulls of its images.
const POLL_TIMEOUT: Duration = Duration::from_secs(16 * 60);

/// Deploy apps from Git branches
#[derive(Subcommand, Debug)]
pub enum Source {
    Add(Add),
    #[command(visible_alias = "list")]
    Ls(Ls),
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
        match self {
            Self::Add(command) => Box::pin(command.run(client)).await,
            Self::Ls(command) => Box::pin(command.run(client)).await,
            Self::Sync(command) => Box::pin(command.run(client)).await,
            Self::Retry(Named { name }) => {
                steer(client, steer_request(name, SourceAction::Retry)).await
            }
            Self::Pause(Named { name }) => {
                steer(client, steer_request(name, SourceAction::Pause)).await
            }
            Self::Resume(Named { name }) => {
                steer(client, steer_request(name, SourceAction::Resume)).await
            }
            Self::Override(Override { name, span, reason }) => {
                let message = v1::SteerSourceRequest {
                    for_ms: millis(span),
                    reason,
                    ..steer_request(name, SourceAction::Override)
                };
                steer(client, message).await
            }
            Self::Rm(Named { name }) => delete(client, &name).await,
        }
    }
}

fn steer_request(name: String, action: SourceAction) -> v1::SteerSourceRequest {
    v1::SteerSourceRequest { name, action: action.into(), ..Default::default() }
}

/// Retries, pauses, resumes or overrides a source.
async fn steer(client: &ClientArgs, message: v1::SteerSourceRequest) -> Result {
    let client = client.connect().await?;
    let source = client.sources().steer_source(change(message.clone())?).await?.into_inner();

    let name = &message.name;
    output::say(match message.action() {
        SourceAction::Retry | SourceAction::Resume => {
            format!("{name} polls now; `warren source sync {name}` waits for the outcome")
        }
        _ => format!("{name}: {}", describe_state(&source)),
    });
    Ok(())
}

async fn delete(client: &ClientArgs, name: &str) -> Result {
    let client = client.connect().await?;
    client.sources().delete_source(change(v1::SourceRequest { name: name.to_owned() })?).await?;

    output::say(format_args!("deleted the source {name}; its app keeps running"));
    Ok(())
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
/// Whoever can push to the branch is a deployer, and so can read every secret. For an SSH URL,
/// Warren pins the host's key and prints a deploy key, which needs read access. Every manager needs
/// git, and ssh for such a URL.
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
    /// Set a variable for the compose file (repeatable); it isn't encrypted, so use secrets for
    /// passwords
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
        let login = self.read_login()?;
        let trust = self.read_trust()?;
        let sync_command = format!("`warren source sync {}`", self.name);
        let message = v1::AddSourceRequest {
            name: self.name,
            url: self.git,
            branch: self.branch,
            path: self.path,
            login,
            trust,
            env: self.env.into_iter().collect(),
            every_ms: millis(self.every),
            allow_host: self.allow_host,
            prune: self.prune,
            adopt: self.adopt,
        };

        let client = client.connect().await?;
        let added = client.sources().add_source(change(message)?).await?.into_inner();

        // Only SSH sources have a deploy key.
        if added.deploy_key.is_empty() {
            output::say(format_args!("saved the source; {sync_command} waits for its release"));
            return Ok(());
        }
        output::say(format_args!("pinned the host key {}", added.host_keys));
        output::say(format_args!(
            "add this read-only deploy key to the repository, then run {sync_command}:"
        ));
        output::line(added.deploy_key)
    }
}

impl Add {
    /// `USER:PASSWORD`, or an empty string without a login.
    fn read_login(&self) -> Result<String> {
        let mut login = self.username.as_ref().map(|user| format!("{user}:")).unwrap_or_default();
        if self.password_stdin {
            login += &crate::passphrase::read_stdin()?;
        }
        Ok(login)
    }

    /// The SSH host keys or the CA certificates, or an empty string for the default.
    fn read_trust(&self) -> Result<String> {
        let Some(file) = self.host_keys.as_ref().or(self.ca.as_ref()) else {
            return Ok(String::new());
        };
        std::fs::read_to_string(file)
            .map_err(|error| Error::usage(format!("{}: {error}", file.display())))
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
        let sources = list(&client.connect().await?).await?;
        output::print(self.output.output, &sources, |sources| {
            output::table(&["NAME", "COMMIT", "APPLIED", "STATE"], sources.iter().map(row))
        })
    }
}

async fn list(client: &Client) -> Result<Vec<v1::Source>> {
    let response = client.sources().list_sources(request(v1::ListSourcesRequest {})).await?;
    Ok(response.into_inner().sources)
}

fn row(source: &v1::Source) -> Vec<String> {
    vec![
        source.name.clone(),
        short_id(&source.commit),
        short_id(&source.applied),
        describe_state(source),
    ]
}

/// Abbreviates a commit ID.
fn short_id(commit: &str) -> String {
    format!("{commit:.7}")
}

fn describe_state(source: &v1::Source) -> String {
    let mut text = source.state().to_string();
    if !source.detail.is_empty() {
        text += &format!(": {}", source.detail);
    }
    if !source.orphaned.is_empty() {
        text += &format!("; orphaned: {}", source.orphaned.join(", "));
    }
    text
}

/// Poll now, and wait for the release
///
/// As the last step of a CI job, this replaces both a webhook and a commit status. The exit code is
/// 6 if the commit was rolled back, and 7 if a newer one has replaced it. It also ends an override.
#[derive(Args, Debug)]
#[command(after_help = examples!(
    "warren source sync shop --commit 4f2a91c",
    "warren source sync shop --dry-run"
))]
pub struct SyncNow {
    /// Name of the source
    name: String,
    /// Commit that must be the head of the branch
    #[arg(long, value_name = "SHA")]
    commit: Option<String>,
    /// Let this commit delete the services that it no longer declares; volumes stay
    #[arg(long, value_name = "SHA", conflicts_with = "commit")]
    confirm: Option<String>,
    /// Print what would change, and change nothing. The exit code is 8 if there are changes
    #[arg(long, conflicts_with_all = ["commit", "confirm"])]
    dry_run: bool,
    /// Output format of the dry run
    #[arg(long, short, value_enum, default_value_t, value_name = "FORMAT", requires = "dry_run")]
    output: Format,
    #[command(flatten)]
    accept: AcceptArgs,
    #[command(flatten)]
    wait: WaitArgs,
}

impl Run for SyncNow {
    async fn run(self, client: &ClientArgs) -> Result {
        let client = client.connect().await?;
        let name = &self.name;
        if self.dry_run {
            return preview(&client, name, self.output).await;
        }

        let old_source = list(&client).await?.into_iter().find(|source| source.name == *name);

        let source = self.sync(&client).await?;
        if self.confirm.is_none() && !source.orphaned.is_empty() {
            print_orphans(&source);
        }

        let number = source.release;
        let commit = short_id(&source.applied);
        let is_new_release = old_source.is_none_or(|old_source| old_source.release != number);
        if source.state() == SourceState::Synced && !is_new_release {
            output::say(format_args!("{name} runs {commit} (release {number})"));
            return Ok(());
        }

        let suffix =
            if is_new_release { "" } else { ", which has already started; its steps so far:" };
        output::say(format_args!("Deploying {name} at {commit}, release {number}{suffix}"));
        release::follow(&client, name, number, &self.wait.awaiting_certificates()).await
    }
}

impl SyncNow {
    /// Has the cluster poll the source. The user's consent only holds for the commit that it was
    /// given for.
    async fn sync(&self, client: &Client) -> Result<v1::Source> {
        let accept = self.accept.names();
        let commit = if accept.is_empty() { None } else { self.commit.clone() };
        let mut message = v1::SyncSourceRequest {
            name: self.name.clone(),
            confirm: self.confirm.clone().unwrap_or_default(),
            commit: commit.unwrap_or_default(),
            accept,
        };

        loop {
            let response = client.sources().sync_source(poll_request(message.clone())?).await;
            let error = match response.map_err(Error::from) {
                Err(error) if !error.hazards.is_empty() => error,
                result => {
                    let source = result?.into_inner();
                    check_poll(&source, self.commit.as_deref().unwrap_or(&message.commit))?;
                    return Ok(source);
                }
            };

            let source = list(client).await?.into_iter().find(|source| source.name == self.name);
            let head = source.map(|source| source.commit).unwrap_or_default();
            message.commit = self.commit.clone().unwrap_or(head);
            self.accept.ask(&mut message, &error.hazards)?;
        }
    }
}

/// Prints what the head of the branch would change.
async fn preview(client: &Client, name: &str, format: Format) -> Result {
    let request = poll_request(v1::SourceRequest { name: name.to_owned() })?;
    let plan = client.sources().plan_source(request).await?.into_inner();

    let page = deploy::page(name, &plan)? + &accept::describe(&plan.hazards);
    output::ignore_broken_pipe(output::print(format, &plan, |_| page))?;
    if plan.changed { Err(Error::code(Exit::Pending as u8)) } else { Ok(()) }
}

/// Fails if the poll did, if the head of the branch doesn't start with `expected`, or if it has
/// been rolled back.
fn check_poll(source: &v1::Source, expected: &str) -> Result {
    let name = &source.name;
    if source.state() == SourceState::Error {
        return Err(Error::new(Exit::Failed, format!("{name}: {}", source.detail)));
    }

    let head = short_id(&source.commit);
    if !source.commit.starts_with(expected) {
        let why = format!("the head of {} is {head}, not {expected}", source.branch);
        return Err(Error::new(Exit::Superseded, why));
    }

    if source.state() == SourceState::Held {
        let why = format!("{name} doesn't run {head}: {}", source.detail);
        return Err(Error::new(Exit::RolledBack, why));
    }
    Ok(())
}

fn print_orphans(source: &v1::Source) {
    let name = &source.name;
    let services = source.orphaned.join(", ");
    let commit = short_id(&source.commit);
    output::say(format_args!(
        "note: no longer in the files: {services}; if that stays so, `warren source sync {name} --confirm {commit}` deletes them"
    ));
}

/// Creates a request that waits for a poll of the repository.
fn poll_request<T>(message: T) -> Result<tonic::Request<T>> {
    let mut request = change(message)?;
    request.set_timeout(POLL_TIMEOUT);
    Ok(request)
}
