//! Errors from loading a page or performing an action.

use axum::http::StatusCode;
use std::error::Error as _;
use tonic::{Code, Status};
use warren_wire::status::ApiError;
use warren_wire::v1;

/// The error shown to a visitor in place of a page.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Failure {
    /// The HTTP status.
    pub(crate) status: StatusCode,
    /// What happened, and why.
    pub(crate) message: String,
    /// What to do next. Empty if the message says it.
    pub(crate) hint: String,
    /// The hazards for which the cluster has refused the action.
    pub(crate) hazards: Box<[v1::Hazard]>,
}

impl Failure {
    /// A failure without a hint.
    pub(crate) fn new(status: StatusCode, message: impl Into<String>) -> Self {
        Self { status, message: message.into(), hint: String::new(), hazards: Box::default() }
    }

    /// Adds a hint about what to do next.
    #[must_use]
    pub(crate) fn hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = hint.into();
        self
    }

    /// Whether the visitor's input caused the error, such as an unknown service name. A page with a
    /// search field can show such an error alongside its other content.
    pub(crate) fn is_about_input(&self) -> bool {
        [StatusCode::NOT_FOUND, StatusCode::BAD_REQUEST].contains(&self.status)
    }

    /// Whether a retry may succeed.
    pub(crate) fn is_transient(&self) -> bool {
        self.status == StatusCode::SERVICE_UNAVAILABLE
    }
}

impl From<Status> for Failure {
    fn from(status: Status) -> Self {
        // Only transport errors have a source; a status sent by the server doesn't.
        if status.source().is_some() {
            let message = format!("the connection to the cluster was lost: {}", status.message());
            return Self::new(StatusCode::SERVICE_UNAVAILABLE, message);
        }

        let error = ApiError::from(status);
        let status = match error.code {
            Code::NotFound => StatusCode::NOT_FOUND,
            Code::PermissionDenied => StatusCode::FORBIDDEN,
            Code::Unauthenticated => StatusCode::UNAUTHORIZED,
            Code::InvalidArgument | Code::OutOfRange | Code::Unimplemented => {
                StatusCode::BAD_REQUEST
            }
            Code::AlreadyExists | Code::FailedPrecondition | Code::Aborted => StatusCode::CONFLICT,
            _ => StatusCode::SERVICE_UNAVAILABLE,
        };

        if !error.hazards.is_empty() {
            let message = "nothing was changed, because this puts data at risk";
            return Self { hazards: error.hazards, ..Self::new(status, message) };
        }

        let message = error.to_string();
        // Drop hints that refer to CLI flags.
        let hint = error.hint.filter(|hint| !hint.starts_with("--")).unwrap_or_default();
        Self::new(status, message).hint(hint)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_retryable_errors_are_temporary() {
        let broken = Status::from_error(Box::new(std::io::Error::other("reset by peer")));
        let no_leader = ApiError::unavailable("there is no leader").hint("--stale shows more");
        for status in [broken, no_leader.into()] {
            let failure = Failure::from(status);
            assert!(failure.is_transient() && failure.hint.is_empty(), "{failure:?}");
        }
        let unknown = Failure::from(Status::not_found("there is no service wbe"));
        assert_eq!((unknown.status, unknown.is_transient()), (StatusCode::NOT_FOUND, false));
        assert!(unknown.is_about_input());
        assert!(!Failure::from(Status::permission_denied("bob may not do this")).is_about_input());
    }
}
