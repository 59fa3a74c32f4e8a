//! `warren notify`

use crate::client::{Client, ClientArgs, change, request};
use crate::commands::Run;
use crate::error::{Error, Exit, Result};
use crate::output::{self, OutputArgs};
use crate::passphrase::{prompt_hidden, read_stdin};
use clap::{Args, Subcommand, ValueEnum};
use std::io::IsTerminal;
use warren_core::spec::ChannelName;
use warren_view::backups::age;
use warren_wire::v1::{self, ChannelKind};

/// Get a message when there is a problem
#[derive(Subcommand, Debug)]
pub enum Notify {
    Add(Add),
    #[command(visible_alias = "list")]
    Ls(Ls),
    Test(Test),
    #[command(visible_alias = "remove")]
    Rm(Rm),
}

run_subcommand!(Notify: Add, Ls, Test, Rm);

/// The protocol of a channel.
#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
enum Kind {
    /// An incoming webhook of Slack, Mattermost or Rocket.Chat, or of Discord with /slack at its
    /// end
    Slack,
    /// An ntfy topic, as in https://ntfy.example/TOPIC
    Ntfy,
    /// Your own webhook
    Json,
    /// A mail server, as in smtp://USER@HOST, smtps://USER@HOST or smtp://HOST?tls=off
    Email,
    /// A monitor that raises the alarm when it's no longer requested every minute
    Heartbeat,
}

impl From<Kind> for ChannelKind {
    fn from(kind: Kind) -> Self {
        match kind {
            Kind::Slack => Self::Slack,
            Kind::Ntfy => Self::Ntfy,
            Kind::Json => Self::Json,
            Kind::Email => Self::Email,
            Kind::Heartbeat => Self::Heartbeat,
        }
    }
}

/// Add a channel for notifications, after sending it a test message
///
/// Each channel gets one message when a problem begins, and one when it clears. The URL and the
/// password are stored encrypted, and are never shown again.
///
/// A cluster that's down can't tell you so. For that, add a heartbeat with the URL of an outside
/// monitor.
#[derive(Args, Debug)]
#[command(after_help = examples!(
    "warren notify add ntfy https://ntfy.example/shop-alerts",
    "warren notify add email smtp://ann@shop.example@mail.example --to ann@shop.example",
    "warren notify add heartbeat < ping-url"
))]
pub struct Add {
    /// Kind of channel
    kind: Kind,
    /// URL to send to; leave it out to keep it out of your shell's history
    url: Option<String>,
    /// Name of the channel [default: its kind]
    #[arg(long)]
    name: Option<ChannelName>,
    /// Recipient of email (repeatable)
    #[arg(long, value_name = "ADDRESS", required_if_eq("kind", "email"))]
    to: Vec<String>,
    /// Sender of email [default: the user in the URL if that's an address, or else the first
    /// recipient]
    #[arg(long, value_name = "ADDRESS")]
    from: Option<String>,
    /// Read the password for the URL's user from standard input instead of asking for it
    #[arg(long, requires = "url")]
    password_stdin: bool,
    /// Add the channel without trying it
    #[arg(long)]
    skip_check: bool,
}

impl Run for Add {
    async fn run(self, client: &ClientArgs) -> Result {
        let client = client.connect().await?;
        let url = match self.url {
            Some(url) => url,
            None if std::io::stdin().is_terminal() => prompt_hidden("URL: ")?.to_string(),
            None => read_stdin()?,
        };
        let password = if self.password_stdin { read_stdin()? } else { ask_for_password(&url)? };

        let kind = ChannelKind::from(self.kind);
        let name = self.name.map_or_else(|| kind.to_string(), |name| name.to_string());
        let channel = v1::AddChannelRequest {
            name: name.clone(),
            kind: kind.into(),
            url,
            password,
            to: self.to,
            from: self.from.unwrap_or_default(),
            skip_check: self.skip_check,
        };
        client.notifications().add_channel(change(channel)?).await?;

        if self.skip_check {
            output::say(format_args!("added {name}, without trying it"));
        } else {
            output::say(format_args!("added {name}, which accepted {}", test_of(kind)));
        }
        if let Some(gap) = missing_kind(&channels(&client).await?) {
            output::say(gap);
        }
        Ok(())
    }
}

/// Asks for a password if `url` has a user without one. Otherwise it's empty.
fn ask_for_password(url: &str) -> Result<String> {
    let authority = url.split('/').nth(2).unwrap_or_default();
    let Some((user, _)) = authority.rsplit_once('@').filter(|(user, _)| !user.contains(':')) else {
        return Ok(String::new());
    };

    if !std::io::stdin().is_terminal() {
        return Err(Error::usage(
            "the URL has a user, and there is no terminal to ask for the password",
        )
        .hint("write USER:PASSWORD@ in the URL, or give the URL as an argument and add --password-stdin"));
    }
    Ok(prompt_hidden(&format!("Password for {user}: "))?.to_string())
}

const fn test_of(kind: ChannelKind) -> &'static str {
    if matches!(kind, ChannelKind::Heartbeat) { "a heartbeat" } else { "a test message" }
}

/// What the user would still not hear about.
fn missing_kind(channels: &[v1::Channel]) -> Option<&'static str> {
    let heartbeats = channels.iter().filter(|channel| channel.kind() == ChannelKind::Heartbeat);
    match heartbeats.count() {
        0 => Some(
            "a cluster that's down can't send anything: to hear of that, run `warren notify add heartbeat`",
        ),
        all if all == channels.len() => Some(
            "a heartbeat only shows that the cluster is up: to hear about your apps, add another kind of channel",
        ),
        _ => None,
    }
}

/// All channels.
///
/// # Errors
/// The cluster is unreachable.
pub async fn channels(client: &Client) -> Result<Vec<v1::Channel>> {
    let list = client.notifications().list_channels(request(v1::ListChannelsRequest {})).await?;
    Ok(list.into_inner().channels)
}

/// The line of `warren status`.
pub fn headline(channels: &[v1::Channel]) -> String {
    if channels.is_empty() {
        return "nobody; see `warren notify add --help`".to_owned();
    }
    let describe = |channel: &v1::Channel| match channel.failure.as_str() {
        "" => channel.name.clone(),
        _ => format!("{} (failing)", channel.name),
    };
    channels.iter().map(describe).collect::<Vec<_>>().join(", ")
}

/// List notification channels
#[derive(Args, Debug)]
pub struct Ls {
    #[command(flatten)]
    output: OutputArgs,
}

impl Run for Ls {
    async fn run(self, client: &ClientArgs) -> Result {
        let channels = channels(&client.connect().await?).await?;
        output::print(self.output.output, &channels, |channels| {
            let rows = channels.iter().cloned().map(|channel| {
                let kind = channel.kind().to_string();
                let delivered = match channel.delivered_unix_ms {
                    Some(at) => format!("{} ago", age(at)),
                    None => "never".to_owned(),
                };
                let queued = channel.queued.to_string();
                vec![channel.name, kind, channel.host, delivered, queued, channel.failure]
            });
            output::table(&["NAME", "KIND", "HOST", "LAST DELIVERY", "QUEUED", "PROBLEM"], rows)
        })
    }
}

/// Send a test message from the cluster
#[derive(Args, Debug)]
#[command(after_help = examples!("warren notify test", "warren notify test email"))]
pub struct Test {
    /// Name of the channel [default: all]
    name: Option<ChannelName>,
}

impl Run for Test {
    async fn run(self, client: &ClientArgs) -> Result {
        let client = client.connect().await?;
        if let Some(name) = self.name {
            return test(&client, name.to_string()).await;
        }

        let channels = channels(&client).await?;
        if channels.is_empty() {
            return Err(Error::new(Exit::NotFound, "there are no notification channels")
                .hint("add one with `warren notify add`"));
        }

        let mut result = Ok(());
        for channel in channels {
            if let Err(error) = test(&client, channel.name.clone()).await {
                output::say(format_args!("{}: {error}", channel.name));
                result = Err(Error::code(Exit::Failed as u8));
            }
        }
        result
    }
}

async fn test(client: &Client, name: String) -> Result {
    let test = v1::TestChannelRequest { name: name.clone() };
    client.notifications().test_channel(request(test)).await?;
    output::say(format_args!("{name}: accepted"));
    Ok(())
}

/// Delete a notification channel
#[derive(Args, Debug)]
#[command(after_help = examples!("warren notify rm slack"))]
pub struct Rm {
    /// Name of the channel, as in `warren notify ls`
    name: ChannelName,
}

impl Run for Rm {
    async fn run(self, client: &ClientArgs) -> Result {
        let channel = v1::DeleteChannelRequest { name: self.name.to_string() };
        client.connect().await?.notifications().delete_channel(change(channel)?).await?;
        output::say(format_args!("deleted {}", self.name));
        Ok(())
    }
}
