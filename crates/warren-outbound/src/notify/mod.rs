//! Delivers notifications to chat webhooks, ntfy and mail servers, and sends heartbeats.

mod email;
mod render;

use crate::hook::{self, HookError, HttpClient, RESPONSE_BYTES_MAX, Targets};
use crate::https::system_connector;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hyper::Method;
use percent_encoding::percent_decode_str;
use serde::{Deserialize, Serialize};
use std::time::Duration;
use url::Url;
use warren_core::objects::notification::{ChannelKind, Message};

/// The timeout of one attempt, from the DNS lookup to the server's last word.
const TIMEOUT: Duration = Duration::from_secs(20);
/// The maximum size of a destination's texts together. Signed webhook URLs have a few hundred
/// bytes.
const DESTINATION_BYTES_MAX: usize = 8 * 1024;

/// Where a channel's messages go. All of it is secret, so it has no `Debug`.
#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Destination {
    /// The protocol.
    pub kind: ChannelKind,
    /// The server's URL, which may have a user and a password.
    pub url: String,
    /// Takes the place of the URL's password, unless it's empty.
    pub password: String,
    /// The recipients of email.
    pub to: Vec<String>,
    /// The sender of email. Empty for the default.
    pub from: String,
}

/// What's wrong with a destination. It never quotes the URL.
#[derive(Debug, thiserror::Error)]
#[error("{problem}")]
pub struct InvalidDestination {
    /// The field of [`Destination`].
    pub field: &'static str,
    problem: String,
}

fn invalid(field: &'static str, problem: impl ToString) -> InvalidDestination {
    InvalidDestination { field, problem: problem.to_string() }
}

/// Why a message wasn't delivered.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{why}")]
pub struct DeliveryError {
    /// The reason, which anyone may read. Of the URL, it only names the host.
    pub why: String,
    /// The start of the server's response, which may quote the URL or an address.
    pub response: Option<String>,
    /// Whether the server objects to this very message, so that sending it again is pointless.
    pub rejects_message: bool,
}

impl From<InvalidDestination> for DeliveryError {
    fn from(error: InvalidDestination) -> Self {
        Self { why: error.to_string(), response: None, rejects_message: false }
    }
}

impl From<HookError> for DeliveryError {
    fn from(error: HookError) -> Self {
        // Bad Request, Content Too Large and Unprocessable Content. Other statuses are about the
        // channel.
        let rejects_message = matches!(error, HookError::Refused { code: 400 | 413 | 422, .. });
        Self { why: error.to_string(), response: error.response(), rejects_message }
    }
}

/// A user and a password.
struct Login {
    user: String,
    password: String,
}

impl Destination {
    /// Checks the destination, and returns its hostname.
    ///
    /// # Errors
    /// The URL or an address is invalid, or doesn't suit the protocol.
    pub fn validate(&self) -> Result<String, InvalidDestination> {
        let texts = [&self.url, &self.password, &self.from].into_iter().chain(&self.to);
        if texts.map(String::len).sum::<usize>() > DESTINATION_BYTES_MAX {
            return Err(invalid(
                "url",
                "is too long: with its password and addresses, it may have 8 KiB",
            ));
        }

        let url = self.parse_url()?;
        if self.kind == ChannelKind::Email {
            email::Mailer::new(self, &url)?;
        } else if !matches!(url.scheme(), "https" | "http") {
            return Err(invalid("url", "must begin with https:// or http://"));
        } else if !self.to.is_empty() || !self.from.is_empty() {
            return Err(invalid("to", "only email has a sender and recipients"));
        } else if self.kind == ChannelKind::Ntfy && url.path() == "/" {
            return Err(invalid(
                "url",
                "names no topic: write it as in https://ntfy.example/TOPIC",
            ));
        }
        Ok(url.host_str().unwrap_or_default().to_owned())
    }

    /// Makes one attempt to deliver a message. A heartbeat URL is only requested, and gets nothing
    /// of the message.
    ///
    /// # Errors
    /// The server is unreachable, or doesn't accept the message.
    pub async fn send(&self, message: &Message) -> Result<(), DeliveryError> {
        let url = self.parse_url()?;
        let (method, request) = match self.kind {
            ChannelKind::Email => return email::Mailer::new(self, &url)?.send(message).await,
            ChannelKind::Slack => (Method::POST, render::slack(message)),
            ChannelKind::Ntfy => (Method::POST, render::ntfy(message)),
            ChannelKind::Json => (Method::POST, render::json(message)),
            ChannelKind::Heartbeat => {
                (Method::GET, hook::Message { headers: Vec::new(), body: Vec::new() })
            }
        };
        Ok(self.request(method, url, request).await?)
    }

    async fn request(
        &self,
        method: Method,
        mut url: Url,
        mut request: hook::Message,
    ) -> Result<(), HookError> {
        request.headers.push(("user-agent", format!("warren/{}", env!("CARGO_PKG_VERSION"))));

        let authorization = self.login(&url).map(|Login { user, password }| {
            format!("Basic {}", STANDARD.encode(format!("{user}:{password}")))
        });
        if let Some(value) = &authorization {
            request.headers.push(("authorization", value.clone()));
        }
        // Otherwise they'd end up in the Host header. Both only fail for a URL without a host.
        let _ = url.set_username("");
        let _ = url.set_password(None);

        // Only administrators add channels, and their ntfy may well run on this machine, so no
        // address is off limits.
        let client = HttpClient::new(system_connector(), Targets::everything());
        let reply = client.send(method, url.as_str(), request, TIMEOUT, RESPONSE_BYTES_MAX).await?;
        reply.into_success_body(authorization.as_deref()).map(drop)
    }

    fn parse_url(&self) -> Result<Url, InvalidDestination> {
        let example = match self.kind {
            ChannelKind::Email => "smtp://USER@mail.example",
            _ => "https://hooks.example/PATH",
        };
        let unusable = || invalid("url", format!("is not a URL: write it as in {example}"));

        let url = Url::parse(self.url.trim()).map_err(|_| unusable())?;
        // With a `#` or a `/` in the password, the user would pass for the host, which everyone can
        // see.
        let is_cut_short = url.fragment().is_some()
            || (self.kind == ChannelKind::Email && !matches!(url.path(), "" | "/"));
        if url.host_str().is_none() || is_cut_short {
            return Err(unusable());
        }
        Ok(url)
    }

    fn login(&self, url: &Url) -> Option<Login> {
        let decode = |text| percent_decode_str(text).decode_utf8_lossy().into_owned();
        let user = decode(url.username());
        let password = match self.password.as_str() {
            "" => decode(url.password().unwrap_or_default()),
            password => password.to_owned(),
        };
        if user.is_empty() && password.is_empty() { None } else { Some(Login { user, password }) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn validate(kind: ChannelKind, url: &str, to: &[&str]) -> Result<String, String> {
        let to = to.iter().map(ToString::to_string).collect();
        let destination =
            Destination { kind, url: url.into(), password: String::new(), to, from: String::new() };
        destination.validate().map_err(|error| error.to_string())
    }

    #[test]
    fn only_the_host_of_a_url_is_revealed() {
        use ChannelKind::{Email, Ntfy, Slack};
        let ann = ["ann@shop.example"];
        assert_eq!(validate(Ntfy, "https://:hunter2@n.example/hunter2", &[]).unwrap(), "n.example");
        let login = "smtp://ann@shop.example:hunter2@mail.example";
        assert_eq!(validate(Email, login, &ann).unwrap(), "mail.example");

        for (kind, url, to) in [
            (Slack, "hooks.example/hunter2", &[][..]),
            (Slack, "smtp://ann:hunter2@mail.example", &[]),
            (Slack, "https://hooks.example/hunter2", &ann),
            (Ntfy, "https://:hunter2@n.example", &[]),
            (Email, "smtp://ann:hunter2@mail.example", &[]),
            (Email, "smtp://ann:hunter2@mail.example", &["ann"]),
            (Email, "smtp://ann:hunter2@mail.example?tls=off", &ann),
            (Email, "smtp://ann:1#hunter2@mail.example", &ann),
            (Email, "smtp://ann:1/hunter2@mail.example", &ann),
            (Email, "smtp://ann@mail.example", &ann),
        ] {
            let error = validate(kind, url, to).expect_err(url);
            assert!(!error.contains("hunter2"), "{error}");
        }
    }
}
