//! Queries external sources of service metrics: Prometheus servers and webhooks. Each query is one
//! request.
//!
//! Users choose the URLs, so the same SSRF rules apply as for hooks. Only the Prometheus server in
//! the managers' configuration is exempt.

#[cfg(any(test, feature = "testing"))]
pub mod fake;
mod http;
mod prometheus;
mod webhook;

pub use http::HttpMetricServers;

use crate::hook::{HookError, Message, Reply, body_excerpt};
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
    /// Queries a server once, waiting at most [`TIMEOUT`]. `secret` is sent in the `Authorization`
    /// header.
    ///
    /// The sample is [`Sample::NoData`] if the server has no value, and [`Sample::Error`] if the
    /// server doesn't exist, fails, or returns anything but a single number.
    async fn query(&self, query: &MetricQuery, secret: Option<&str>) -> MetricResponse;
}

/// The result of a query.
#[derive(Clone, PartialEq, Debug)]
pub struct MetricResponse {
    /// The value, or why there is none. Everyone can read this in the rollout, so it contains no
    /// text from the server.
    pub sample: Sample,
    /// The server's explanation for rejecting the query, with the secret redacted, or empty if it
    /// didn't reject it. Only for users who may deploy.
    pub server_message: String,
}

impl MetricResponse {
    /// The sample as shown to users who may deploy, with the server's explanation appended to an
    /// error.
    #[must_use]
    pub fn into_detailed_sample(self) -> Sample {
        match self.sample {
            Sample::Error(why) if !self.server_message.is_empty() => {
                Sample::Error(format!("{why}: {}", self.server_message))
            }
            sample => sample,
        }
    }

    fn from_sample(sample: Sample) -> Self {
        let sample = match sample {
            // This ends up in the rollout's timeline.
            Sample::Error(why) => Sample::Error(body_excerpt(why.as_bytes())),
            sample => sample,
        };
        Self { sample, server_message: String::new() }
    }

    fn from_error(error: HookError) -> Self {
        let mut response = Self::from_sample(Sample::Error(error.to_string()));
        if let HookError::Refused { excerpt, .. } = error {
            response.server_message = excerpt;
        }
        response
    }
}

/// Parses a host's response to a query.
type Reader = fn(&MetricQuery, &str, &[u8]) -> Sample;

/// Runs a query. `post` sends the request, and `default_server` is the managers' Prometheus server.
async fn run_query<F: Future<Output = Result<Reply, HookError>>>(
    query: &MetricQuery,
    default_server: Option<&HookUrl>,
    secret: Option<&str>,
    post: impl FnOnce(HookUrl, Message) -> F,
) -> MetricResponse {
    let (url, message, parse_body) = match build_request(query, default_server, secret) {
        Ok(request) => request,
        Err(why) => return MetricResponse::from_sample(Sample::Error(why)),
    };
    let reply = match post(url, message).await {
        Ok(reply) => reply,
        Err(error) => return MetricResponse::from_error(error),
    };

    let host = reply.host.clone();
    if reply.body.len() > RESPONSE_BYTES_MAX {
        let limit_mib = RESPONSE_BYTES_MAX >> 20;
        let why = format!("{host} responded with more than {limit_mib} MiB");
        return MetricResponse::from_sample(Sample::Error(why));
    }

    match unwrap_error_body(reply).into_success_body(secret) {
        Ok(body) => MetricResponse::from_sample(parse_body(query, &host, &body)),
        Err(error) => MetricResponse::from_error(error),
    }
}

/// Reduces the body of an error response to its explanation, which Prometheus wraps in JSON.
fn unwrap_error_body(reply: Reply) -> Reply {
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
    query: &MetricQuery,
    default_server: Option<&HookUrl>,
    secret: Option<&str>,
) -> Result<(HookUrl, Message, Reader), String> {
    let (url, content_type, body, parse_body): (_, _, _, Reader) = match &query.source {
        MetricSource::Prometheus(server) => {
            let server = server.as_ref().or(default_server).ok_or(
                "there is no Prometheus server: set `prometheus` in the configuration of the managers, or write \
                 prometheus=URL",
            )?;
            let url = prometheus::api(server)?;
            let body = prometheus::form(query);
            (url, "application/x-www-form-urlencoded", body, prometheus::read)
        }
        MetricSource::Webhook(url) => {
            (url.clone(), "application/json", webhook::document(query), webhook::read)
        }
        MetricSource::Proxy
        | MetricSource::Container
        | MetricSource::Gpu
        | MetricSource::Scrape(_) => return Err("no server knows this metric".to_owned()),
    };

    let mut headers = vec![
        ("content-type", content_type.to_owned()),
        ("user-agent", concat!("warren/", env!("CARGO_PKG_VERSION")).to_owned()),
    ];
    if let Some(secret) = secret {
        headers.push(("authorization", secret.to_owned()));
    }
    Ok((url, Message { headers, body: body.into_bytes() }, parse_body))
}

#[cfg(test)]
mod tests;
