//! The reasons for which Warren responds to a request itself instead of a task.

use hyper::StatusCode;
use warren_core::analysis::request_counts::RequestOutcome;

/// What a browser shows while no task is ready. Visitors don't know what a task is, or that Warren
/// exists.
pub(super) const UNAVAILABLE_PAGE: &str = "<!doctype html>\n<html lang=\"en\">\n<meta charset=\"utf-8\">\n\
    <meta name=\"viewport\" content=\"width=device-width\">\n<meta name=\"color-scheme\" content=\"light dark\">\n\
    <meta http-equiv=\"refresh\" content=\"5\">\n<title>Temporarily unavailable</title>\n\
    <body style=\"font-family: system-ui; text-align: center; margin-top: 20vh\">\n\
    <h1>Temporarily unavailable</h1>\n<p>This page will reload by itself.</p>\n";

/// Whether a request with this `Accept` header comes from a browser that's loading a page.
pub(super) fn accepts_page(accept: &[u8]) -> bool {
    accept.starts_with(b"text/html")
}

/// Why Warren responds to a request itself, or closes a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Reason {
    /// No task was ready in time.
    NoReadyTask,
    /// No service publishes the port any longer.
    NotPublished,
    /// No task accepted a connection.
    Connect,
    /// The task didn't respond in time.
    Timeout,
    /// The task closed the connection before responding.
    Reset,
    /// Like `Reset`, but the task was about to stop.
    Drain,
    /// The task's response isn't valid HTTP, or its head is too large.
    BadResponse,
    /// This thread has too many requests or connections.
    Overload,
    /// The request body is too large.
    TooLarge,
    /// The client did not send its request in time.
    SlowRequest,
    /// The request is malformed or ambiguous.
    BadRequest,
    /// The URL is too long, or has characters that must be percent-encoded.
    BadUrl,
    /// The path belongs to another route once it is normalised.
    AmbiguousPath,
    /// No route matches the request's hostname.
    UnknownHost,
    /// The hostname has routes, but none matches the request's path.
    NoRoute,
    /// The route needs HTTPS, and this node has no certificate for it.
    NoCertificate,
    /// The TLS handshake failed, for example because no certificate matches the hostname.
    Handshake,
    /// The client's address isn't in `allow`.
    Forbidden,
    /// The route has basic authentication, and the request has no valid password.
    Unauthorized,
    /// Too many passwords are waiting to be verified.
    TooManyLogins,
    /// The route has basic authentication, and this node doesn't have its users.
    NoUsers,
    /// The route redirects to the hostname that the request already has.
    RedirectLoop,
}

impl Reason {
    /// The value used in the `x-warren-reason` header and in the access log.
    pub(super) const fn code(self) -> &'static str {
        match self {
            Self::NoReadyTask => "no-ready-task",
            Self::NotPublished => "not-published",
            Self::Connect => "connect",
            Self::Timeout | Self::SlowRequest => "timeout",
            Self::Reset => "reset",
            Self::Drain => "drain",
            Self::BadResponse => "bad-response",
            Self::Overload => "overload",
            Self::TooLarge => "too-large",
            Self::BadRequest => "bad-request",
            Self::BadUrl | Self::AmbiguousPath => "bad-url",
            Self::UnknownHost => "unknown-host",
            Self::NoRoute => "no-route",
            Self::NoCertificate => "no-certificate",
            Self::Handshake => "tls",
            Self::Forbidden => "forbidden",
            Self::Unauthorized => "unauthorized",
            Self::TooManyLogins => "too-many-logins",
            Self::NoUsers => "no-users",
            Self::RedirectLoop => "redirect-loop",
        }
    }

    /// The response status.
    pub(super) const fn status(self) -> StatusCode {
        match self {
            Self::NoReadyTask
            | Self::NotPublished
            | Self::Drain
            | Self::Overload
            | Self::NoUsers
            | Self::NoCertificate => StatusCode::SERVICE_UNAVAILABLE,
            Self::Forbidden => StatusCode::FORBIDDEN,
            Self::Unauthorized => StatusCode::UNAUTHORIZED,
            Self::TooManyLogins => StatusCode::TOO_MANY_REQUESTS,
            Self::RedirectLoop => StatusCode::LOOP_DETECTED,
            Self::Connect | Self::Reset | Self::BadResponse => StatusCode::BAD_GATEWAY,
            Self::Timeout => StatusCode::GATEWAY_TIMEOUT,
            Self::TooLarge => StatusCode::PAYLOAD_TOO_LARGE,
            Self::SlowRequest => StatusCode::REQUEST_TIMEOUT,
            Self::BadRequest | Self::BadUrl | Self::AmbiguousPath | Self::Handshake => {
                StatusCode::BAD_REQUEST
            }
            Self::UnknownHost => StatusCode::MISDIRECTED_REQUEST,
            Self::NoRoute => StatusCode::NOT_FOUND,
        }
    }

    /// The response body.
    pub(super) const fn text(self) -> &'static str {
        match self {
            Self::NoReadyTask => "No task of this service is ready. Try again in a moment.\n",
            Self::NotPublished => "No service publishes this port any longer.\n",
            Self::Connect => "The tasks of this service do not accept connections.\n",
            Self::Timeout => "The service did not respond in time.\n",
            Self::Reset => "The service closed the connection before it responded.\n",
            Self::Drain => "The task that had this request has stopped. Try again.\n",
            Self::BadResponse => "The service's response is not HTTP, or has too many headers.\n",
            Self::Overload => "This node has too many open requests. Try again in a moment.\n",
            Self::TooLarge => "The body is larger than max_body of this port or route.\n",
            Self::SlowRequest => "The request did not arrive in time.\n",
            Self::BadRequest => "The request is malformed or ambiguous.\n",
            Self::BadUrl => "In the URL, percent-encode spaces and the characters \" < > and `.\n",
            Self::AmbiguousPath => "The path belongs to another route once it is normalised.\n",
            Self::UnknownHost => "No service has a route for this hostname.\n",
            Self::NoRoute => "No service has a route for this path.\n",
            Self::NoCertificate => {
                "This site needs HTTPS, and this node has no certificate for it yet.\n"
            }
            Self::Handshake => "There is no certificate for this hostname.\n",
            Self::Forbidden => "This site isn't open to your address.\n",
            Self::Unauthorized => "This site needs a username and a password.\n",
            Self::TooManyLogins => {
                "Too many passwords are waiting to be checked. Try again in a moment.\n"
            }
            Self::NoUsers => {
                "This site needs a password, and this node has no list of users for it yet.\n"
            }
            Self::RedirectLoop => {
                "This hostname redirects to itself, because it has no route of its own.\n"
            }
        }
    }

    /// A whole HTTP/1 response, for a connection that hyper doesn't serve.
    pub(super) fn raw_response(self, content_type: &str, body: &str) -> String {
        format!(
            "HTTP/1.1 {}\r\ncontent-type: {content_type}\r\ncontent-length: {}\r\n\
             x-warren-reason: {}\r\nretry-after: 1\r\nconnection: close\r\n\r\n{body}",
            self.status(),
            body.len(),
            self.code()
        )
    }

    /// The outcome recorded for the attempt.
    pub(super) const fn outcome(self) -> RequestOutcome {
        match self {
            Self::Connect => RequestOutcome::Connect,
            Self::Timeout => RequestOutcome::Timeout,
            Self::Reset | Self::Drain | Self::BadResponse => RequestOutcome::Reset,
            Self::NoReadyTask
            | Self::NotPublished
            | Self::Overload
            | Self::TooLarge
            | Self::SlowRequest
            | Self::BadRequest
            | Self::BadUrl
            | Self::AmbiguousPath
            | Self::UnknownHost
            | Self::NoRoute
            | Self::NoCertificate
            | Self::Forbidden
            | Self::Unauthorized
            | Self::TooManyLogins
            | Self::NoUsers
            | Self::RedirectLoop
            | Self::Handshake => RequestOutcome::Canceled,
        }
    }
}
