//! Upstream request failures.

use super::upload::Upload;
use crate::threads::reason::Reason;
use hyper::Request;

/// A request to which the task didn't respond.
pub(super) struct Failure {
    pub(super) reason: Reason,
    /// The request, if the task hasn't processed any of it. It can then be retried on another task
    /// even if it isn't idempotent.
    pub(super) unsent: Option<Box<Request<Upload>>>,
    /// Whether a reused connection closed without a response. Most likely the task closed it while
    /// it was idle.
    pub(super) is_stale: bool,
    /// Whether the task rejected the request with an HTTP/2 error. That shows it's alive, so it
    /// isn't ejected.
    pub(super) is_rejected: bool,
}

impl Failure {
    /// A request that the task may have processed.
    pub(super) const fn new(reason: Reason) -> Self {
        Self { reason, unsent: None, is_stale: false, is_rejected: false }
    }

    /// A request that the task has not processed.
    pub(super) fn unsent(request: Box<Request<Upload>>) -> Self {
        Self { unsent: Some(request), ..Self::new(Reason::Connect) }
    }
}
