//! Queries external sources of service metrics: Prometheus servers and webhooks. Each query is one request.
//!
//! Users choose the URLs, so the same SSRF rules apply as for hooks. Only the Prometheus server in the managers'
//! configuration is exempt.

pub mod fake;
mod http;
mod prometheus;
mod webhook;

pub use http::HttpMetricServers;

use crate::hook::{HookError, Message, Reply, first_words};
use async_trait::async_trait;
use serde_json::Value;
use std::time::Duration;
use warren_core::analysis::checks::{MetricQuery, Sample};
use warren_core::spec::{HookUrl, MetricSource};

/// The query timeout, equal to the shortest interval between two measurements.
pub const TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum response size. It fits a few thousand series, so that Warren can say how many there are.
const RESPONSE_BYTES_MAX: usize = 1 << 20;
/// How much of a response is read: one extra byte, to detect that it's too long.
const READ_BYTES_MAX: usize = RESPONSE_BYTES_MAX + 1;

/// Queries metric servers.
#[async_trait]
pub trait MetricServers: Send + Sync + 'static {
    /// Queries a server once, waiting at most [`TIMEOUT`]. `secret` is sent in the `Authorization` header.
    ///
    /// The sample is [`Sample::NoData`] if the server has no value, and [`Sample::Error`] if the server doesn't exist,
    /// fails, or returns anything but a single number.
    async fn ask(&self, question: &MetricQuery, secret: Option<&str>) -> MetricResponse;
}

/// The result of a query.
#[derive(Clone, PartialEq, Debug)]
pub struct MetricResponse {
    /// The value, or why there is none. Everyone can read this in the rollout, so it contains no text from the server.
    pub sample: Sample,
    /// The server's explanation for rejecting the query, with the secret redacted, or empty if it didn't reject it.
    /// Only for users who may deploy.
    pub said: String,
}

impl MetricResponse {
    /// The sample as shown to users who may deploy, with the server's explanation appended to an error.
    #[must_use]
    pub fn in_full(self) -> Sample {
        match self.sample {
            Sample::Error(why) if !self.said.is_empty() => {
                Sample::Error(format!("{why}: {}", self.said))
            }
            sample => sample,
        }
    }
}

/// Parses a host's response to a query.
type Reader = fn(&MetricQuery, &str, &[u8]) -> Sample;

/// Runs a query. `post` sends the request, and `own` is the managers' Prometheus server.
async fn ask_by<F: Future<Output = Result<Reply, HookError>>>(
    question: &MetricQuery,
    own: Option<&HookUrl>,
    secret: Option<&str>,
    post: impl FnOnce(HookUrl, Message) -> F,
) -> MetricResponse {
    let response = match build_request(question, own, secret) {
        Ok((url, message, read)) => match post(url, message).await {
            Ok(reply) if reply.body.len() > RESPONSE_BYTES_MAX => {
                let limit_mib = RESPONSE_BYTES_MAX >> 20;
                Ok(Sample::Error(format!(
                    "{} responded with more than {limit_mib} MiB",
                    reply.host
                )))
            }
            Ok(reply) => {
                let host = reply.host.clone();
                let accepted = explained(reply).accepted(secret);
                accepted.map(|body| read(question, &host, &body))
            }
            Err(error) => Err(error),
        },
        Err(why) => Ok(Sample::Error(why)),
    };
    let said = match &response {
        Err(HookError::Refused { words, .. }) => words.clone(),
        Ok(_) | Err(_) => String::new(),
    };
    let sample = match response.unwrap_or_else(|error| Sample::Error(error.to_string())) {
        // This ends up in the rollout's timeline.
        Sample::Error(why) => Sample::Error(first_words(why.as_bytes())),
        sample => sample,
    };
    MetricResponse { sample, said }
}

/// Reduces the body of an error response to its explanation, which Prometheus wraps in JSON.
fn explained(reply: Reply) -> Reply {
    if reply.status.is_success() {
        return reply;
    }
    let document: Value = serde_json::from_slice(&reply.body).unwrap_or_default();
    match document["error"].as_str() {
        Some(why) => Reply { body: why.as_bytes().to_vec(), ..reply },
        None => reply,
    }
}

/// Builds the request for a query, and picks the parser for its response.
fn build_request(
    question: &MetricQuery,
    own: Option<&HookUrl>,
    secret: Option<&str>,
) -> Result<(HookUrl, Message, Reader), String> {
    let (url, kind, body, read): (_, _, _, Reader) = match &question.source {
        MetricSource::Prometheus(server) => {
            let server = server.as_ref().or(own).ok_or(
                "there is no Prometheus server: set `prometheus` in the configuration of the managers, or write \
                 prometheus=URL",
            )?;
            let (url, body) = (prometheus::api(server)?, prometheus::form(question));
            (url, "application/x-www-form-urlencoded", body, prometheus::read)
        }
        MetricSource::Webhook(url) => {
            (url.clone(), "application/json", webhook::document(question), webhook::read)
        }
        MetricSource::Proxy
        | MetricSource::Container
        | MetricSource::Gpu
        | MetricSource::Scrape(_) => return Err("no server knows this metric".to_owned()),
    };
    let mut headers = vec![
        ("content-type", kind.to_owned()),
        ("user-agent", concat!("warren/", env!("CARGO_PKG_VERSION")).to_owned()),
    ];
    headers.extend(secret.map(|secret| ("authorization", secret.to_owned())));
    Ok((url, Message { headers, body: body.into_bytes() }, read))
}

#[cfg(test)]
mod tests;
