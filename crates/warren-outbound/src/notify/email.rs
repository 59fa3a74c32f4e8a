//! Sends notifications over SMTP.

use super::{DeliveryError, Destination, InvalidDestination, Login, TIMEOUT, invalid, render};
use crate::hook::body_excerpt;
use lettre::message::Mailbox;
use lettre::message::header::ContentType;
use lettre::transport::smtp::authentication::Credentials;
use lettre::transport::smtp::{self, SMTP_PORT};
use lettre::{AsyncSmtpTransport, AsyncTransport as _, Tokio1Executor};
use url::Url;
use warren_core::objects::notification::Message;

type Transport = AsyncSmtpTransport<Tokio1Executor>;

/// How the connection to the server is protected.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Security {
    /// Implicit TLS, by default on port 465.
    Tls,
    /// Mandatory STARTTLS, by default on port 587. An optional one could be stripped, and would
    /// give the password away.
    StartTls,
    /// Cleartext, by default on port 25, for a relay nearby.
    Off,
}

/// A mail server, with a sender and recipients.
pub(super) struct Mailer {
    host: String,
    port: Option<u16>,
    security: Security,
    login: Option<Login>,
    from: Mailbox,
    to: Vec<Mailbox>,
}

impl Mailer {
    pub(super) fn new(destination: &Destination, url: &Url) -> Result<Self, InvalidDestination> {
        let security = match (url.scheme(), url.query()) {
            ("smtps", None) => Security::Tls,
            ("smtp", None) if url.port() == Some(smtp::SUBMISSIONS_PORT) => Security::Tls,
            ("smtp", None) => Security::StartTls,
            ("smtp", Some("tls=off")) => Security::Off,
            _ => {
                let forms = "write smtp://USER@HOST for STARTTLS, smtps://USER@HOST for TLS, or \
                             smtp://HOST?tls=off for a relay without a login";
                return Err(invalid("url", forms));
            }
        };

        let login = destination.login(url);
        if let Some(Login { user, password }) = &login {
            if security == Security::Off {
                return Err(invalid("url", "has tls=off, but Warren only logs in over TLS"));
            }
            if user.is_empty() || password.is_empty() {
                return Err(invalid("url", "a login needs both a user and a password"));
            }
        }

        let mut to = Vec::new();
        for address in &destination.to {
            to.push(mailbox("to", address)?);
        }
        let first = to.first().ok_or_else(|| invalid("to", "email needs a recipient"))?;

        // Most providers only let users send as themselves.
        let user = login.as_ref().and_then(|login| login.user.parse().ok());
        let from = match destination.from.as_str() {
            "" => user.unwrap_or_else(|| first.clone()),
            address => mailbox("from", address)?,
        };

        let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']).to_owned();
        Ok(Self { host, port: url.port(), security, login, from, to })
    }

    pub(super) async fn send(&self, message: &Message) -> Result<(), DeliveryError> {
        let host = &self.host;
        let failure = |why| DeliveryError { why, response: None, rejects_message: false };

        let email = self.compose(message);
        let email = email.map_err(|error| failure(format!("cannot write the email: {error}")))?;
        let transport = self.transport().map_err(|error| self.explain(&error))?;

        match tokio::time::timeout(TIMEOUT, transport.send(email)).await {
            Ok(sent) => sent.map(drop).map_err(|error| self.explain(&error)),
            Err(_) => Err(failure(format!(
                "{host} did not respond within {}s; many hosting providers block the ports 25 and 465",
                TIMEOUT.as_secs()
            ))),
        }
    }

    fn compose(&self, message: &Message) -> Result<lettre::Message, lettre::error::Error> {
        // The ID is the same for every attempt, so that mailboxes drop duplicates.
        let id = format!("<warren.{}.{}@{}>", message.id, message.at.0, self.from.email.domain());
        let mut email = lettre::Message::builder()
            .from(self.from.clone())
            .subject(render::title(message))
            .message_id(Some(id))
            .header(ContentType::TEXT_PLAIN);
        for recipient in &self.to {
            email = email.to(recipient.clone());
        }
        email.body(render::body(message))
    }

    fn transport(&self) -> Result<Transport, smtp::Error> {
        let mut builder = match self.security {
            Security::Tls => Transport::relay(&self.host)?,
            Security::StartTls => Transport::starttls_relay(&self.host)?,
            Security::Off => Transport::builder_dangerous(&self.host).port(SMTP_PORT),
        };
        if let Some(port) = self.port {
            builder = builder.port(port);
        }
        if let Some(Login { user, password }) = &self.login {
            builder = builder.credentials(Credentials::new(user.clone(), password.clone()));
        }
        Ok(builder.build())
    }

    fn explain(&self, error: &smtp::Error) -> DeliveryError {
        let host = &self.host;
        let text = body_excerpt(error.to_string().as_bytes());
        let Some(code) = error.status() else {
            let why = format!("cannot send email through {host}: {text}");
            return DeliveryError { why, response: None, rejects_message: false };
        };

        // RFC 4954 and RFC 5321 define the codes. Only 552, for its size, is sure to be about the
        // message.
        let code = u16::from(code);
        let why = match code {
            530 | 534 | 535 => format!("{host} refused the login with {code}"),
            _ => format!("{host} refused the email with {code}"),
        };
        DeliveryError { why, response: Some(text), rejects_message: code == 552 }
    }
}

fn mailbox(field: &'static str, address: &str) -> Result<Mailbox, InvalidDestination> {
    address.parse().map_err(|_| invalid(field, format!("{address:.80?} is not an email address")))
}
