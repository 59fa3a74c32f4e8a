//! The metrics of the API.

use std::time::Duration;
use warren_wire::status::Code;

warren_core::metrics! {
    /// API calls, by method and gRPC code.
    counter warren_api_requests_total(method, code);
    /// Seconds that API calls took, by method. For a stream, the seconds until it started.
    histogram warren_api_seconds(method);
    /// Open streams of the API, by method.
    gauge warren_api_streams(method);
}

pub(super) fn called(method: &'static str, code: Code, took: Duration) {
    warren_api_requests_total(method, code_label(code)).increment(1);
    warren_api_seconds(method).record(took);
}

/// Counts a stream as open until this value is dropped.
pub(super) struct OpenStream(&'static str);

impl OpenStream {
    pub(super) fn new(method: &'static str) -> Self {
        warren_api_streams(method).increment(1.0);
        Self(method)
    }
}

impl Drop for OpenStream {
    fn drop(&mut self) {
        warren_api_streams(self.0).decrement(1.0);
    }
}

const fn code_label(code: Code) -> &'static str {
    match code {
        Code::Ok => "ok",
        Code::Cancelled => "cancelled",
        Code::Unknown => "unknown",
        Code::InvalidArgument => "invalid_argument",
        Code::DeadlineExceeded => "deadline_exceeded",
        Code::NotFound => "not_found",
        Code::AlreadyExists => "already_exists",
        Code::PermissionDenied => "permission_denied",
        Code::ResourceExhausted => "resource_exhausted",
        Code::FailedPrecondition => "failed_precondition",
        Code::Aborted => "aborted",
        Code::OutOfRange => "out_of_range",
        Code::Unimplemented => "unimplemented",
        Code::Internal => "internal",
        Code::Unavailable => "unavailable",
        Code::DataLoss => "data_loss",
        Code::Unauthenticated => "unauthenticated",
    }
}
