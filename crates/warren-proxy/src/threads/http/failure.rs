//! A request that got no answer from a task.

use super::upload::Upload;
use crate::threads::reason::Reason;
use hyper::Request;

/// A request that got no answer from a task.
pub(super) struct Failure {
    pub(super) reason: Reason,
    /// The request, if the task has not processed any of it. Then it can go to another task, whatever it asks for.
    pub(super) unsent: Option<Box<Request<Upload>>>,
    /// Whether the connection had served other requests, and then ended without an answer. Most likely, the task closed
    /// it while it was idle.
    pub(super) is_stale: bool,
    /// Whether the task has rejected the request with an HTTP/2 error. Such a task is alive, so it is not ejected.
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
