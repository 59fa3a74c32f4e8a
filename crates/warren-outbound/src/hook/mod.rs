//! Calls hooks: external services that are notified of a rollout or asked to approve it. Each call
//! is a single attempt.

#[cfg(any(test, feature = "testing"))]
pub mod fake;
mod http;
mod mask;
mod message;
mod post;
mod targets;

pub use http::HttpHooks;
pub use message::Message;
pub(crate) use post::{HttpClient, Reply};
pub use targets::{InvalidTargets, Targets};

use async_trait::async_trait;
use std::time::Duration;
use warren_core::objects::hook_call::HookCall;
use warren_core::safe_text::is_hidden;

/// How much of a response is read, which is enough for the reason for a rejection. Warren doesn't
/// wait for the rest.
pub const RESPONSE_BYTES_MAX: usize = 4 * 1024;
/// Maximum length of a failure reason. It's shown on one line and stored in the rollout's timeline.
pub const REASON_BYTES_MAX: usize = 256;

/// Calls hooks.
#[async_trait]
pub trait Hooks: Send + Sync + 'static {
    /// Makes one attempt to deliver `call`. The hook's timeout covers everything from the DNS
    /// lookup to the end of the response. A 2xx status means approval.
    ///
    /// # Errors
    /// Any other result. [`HookError::may_pass`] says whether a retry may help.
    async fn call(&self, call: &HookCall) -> Result<(), HookError>;
}

/// Why a call to a hook or metric server failed. Messages only name the host, since a URL's path
/// may be a secret.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum HookError {
    /// The hook responded with a non-2xx status.
    #[error("{host} returned {status}{note}")]
    Refused {
        /// The host of the hook.
        host: String,
        /// The status code.
        code: u16,
        /// The status as text, as in `503 Service Unavailable`.
        status: String,
        /// Warren's explanation of the status: either empty, or starting with a colon.
        note: &'static str,
        /// The start of the response body. It's left out of the error message, which everyone can
        /// read.
        excerpt: String,
    },
    /// The hook didn't respond in time.
    #[error("{host} did not respond within {}", humantime::format_duration(*.timeout))]
    Timeout {
        /// The host of the hook.
        host: String,
        /// The hook's timeout.
        timeout: Duration,
    },
    /// The hook was unreachable, or the connection closed before the response was complete.
    #[error("cannot reach {host}: {why}")]
    Unreachable {
        /// The host of the hook.
        host: String,
        /// A human-readable reason.
        why: String,
    },
    /// The hook cannot be called, for example because its URL is invalid.
    #[error("cannot call {host}: {why}")]
    Unusable {
        /// The host of the hook.
        host: String,
        /// A human-readable reason.
        why: String,
    },
}

impl HookError {
    /// Whether the error is retryable: a timeout, a lost connection, or a 5xx or 429 status.
    #[must_use]
    pub const fn is_transient(&self) -> bool {
        match self {
            Self::Refused { code, .. } => *code >= 500 || *code == 429,
            Self::Timeout { .. } | Self::Unreachable { .. } => true,
            Self::Unusable { .. } => false,
        }
    }

    /// The start of the hook's response body, prefixed with its host. `None` if there's no body.
    #[must_use]
    pub fn response(&self) -> Option<String> {
        match self {
            Self::Refused { host, excerpt, .. } if !excerpt.is_empty() => {
                Some(format!("{host}: {excerpt}"))
            }
            Self::Refused { .. }
            | Self::Timeout { .. }
            | Self::Unreachable { .. }
            | Self::Unusable { .. } => None,
        }
    }

    /// The result as a metric label.
    const fn metric_label(&self) -> &'static str {
        match self {
            Self::Refused { .. } => "refused",
            Self::Timeout { .. } => "timeout",
            Self::Unreachable { .. } => "unreachable",
            Self::Unusable { .. } => "unusable",
        }
    }

    /// Creates the error for a response with this status and body.
    fn refused(host: &str, status: hyper::StatusCode, body: &[u8]) -> Self {
        let note = if status.is_redirection() {
            ": Warren does not follow redirects, so write the final address"
        } else {
            ""
        };
        let status_text = status.canonical_reason().map_or_else(
            || status.as_u16().to_string(),
            |reason| format!("{} {reason}", status.as_u16()),
        );
        Self::Refused {
            host: host.to_owned(),
            code: status.as_u16(),
            status: status_text,
            note,
            excerpt: body_excerpt(body),
        }
    }
}

/// The start of a response body as a single line, at most [`REASON_BYTES_MAX`] long.
pub(crate) fn body_excerpt(body: &[u8]) -> String {
    let text = String::from_utf8_lossy(body);
    let printable: String = text.chars().map(|c| if is_hidden(c) { ' ' } else { c }).collect();
    let mut excerpt = printable.split_whitespace().collect::<Vec<_>>().join(" ");
    excerpt.truncate(excerpt.floor_char_boundary(REASON_BYTES_MAX));
    excerpt
}

#[cfg(test)]
mod tests;
