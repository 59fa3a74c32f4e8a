//! The body of a request on its way to a task.

use super::headers::clean_request_trailers;
use crate::threads::idle_timer::IdleTimer;
use crate::threads::reason::Reason;
use hyper::body::{Body, Bytes, Frame, Incoming, SizeHint};
use std::cell::Cell;
use std::error::Error;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::time::Instant;

/// The body of a request on its way to a task. The connection owns it while it is sent, so [`Progress`] reports how
/// far it is.
pub(super) struct Upload {
    /// Absent after its end, and for a copy of a request without a body.
    body: Option<Incoming>,
    /// The frames that come before the rest of `body`, the first one last. They are counted already.
    returned: Vec<Frame<Bytes>>,
    /// How many more bytes are allowed.
    left: u64,
    progress: Rc<Progress>,
}

/// The progress of a request body.
pub(super) struct Progress {
    timer: IdleTimer,
    state: Cell<State>,
    /// When the last part of the body went to the task. Absent without a body.
    uploaded: Cell<Option<Instant>>,
    /// Whether the connection to the task has taken the whole body.
    is_taken: Cell<bool>,
    /// The bytes from the client that are not counted yet.
    received: Cell<u64>,
}

/// What a request is waiting for, or why its body has failed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    /// The task, which has everything that the client has sent.
    Task,
    /// The client, which has to send more.
    Client,
    /// The body was larger than allowed.
    TooLarge,
    /// The client broke off.
    Broken,
}

impl Upload {
    pub(super) fn new(body: Incoming, progress: Rc<Progress>) -> Self {
        Self { body: Some(body), returned: Vec::new(), left: u64::MAX, progress }
    }

    /// An empty body, for a repeated request.
    pub(super) fn empty(progress: Rc<Progress>) -> Self {
        Self { body: None, returned: Vec::new(), left: 0, progress }
    }

    /// How far the body is.
    pub(super) fn progress(&self) -> Rc<Progress> {
        Rc::clone(&self.progress)
    }

    /// Lets the body fail if it has more than this number of bytes.
    pub(super) const fn limit_to(&mut self, bytes_max: u64) {
        self.left = bytes_max;
    }

    /// Returns a frame that no task has processed. It is the next one to be read.
    pub(super) fn put_back(&mut self, frame: Frame<Bytes>) {
        self.returned.push(frame);
    }
}

impl Progress {
    pub(super) fn new() -> Self {
        Self {
            timer: IdleTimer::new(),
            state: Cell::new(State::Task),
            uploaded: Cell::default(),
            is_taken: Cell::default(),
            received: Cell::default(),
        }
    }

    /// Starts the time that the task has for its answer.
    pub(super) fn restart(&self) {
        self.timer.reset();
    }

    /// Returns after `limit` without progress.
    pub(super) async fn stalled(&self, limit: Duration) {
        self.timer.expired(limit).await;
    }

    /// Whether the task has everything that the client has sent.
    pub(super) fn is_with_task(&self) -> bool {
        self.state.get() == State::Task
    }

    /// When the last part of the body went to the task. `None` for a request without a body.
    pub(super) fn uploaded(&self) -> Option<Instant> {
        self.uploaded.get()
    }

    /// Whether the connection to the task has taken the whole body.
    pub(super) fn is_taken(&self) -> bool {
        self.is_taken.get()
    }

    /// The bytes from the client since the last call.
    pub(super) fn take_received(&self) -> u64 {
        self.received.take()
    }

    /// Why a request has really failed, if the connection to the task failed for `reason`.
    pub(super) fn blame(&self, reason: Reason) -> Reason {
        blame(self.state.get(), reason)
    }
}

fn blame(state: State, reason: Reason) -> Reason {
    match (state, reason) {
        (State::TooLarge, _) => Reason::TooLarge,
        (State::Broken, _) => Reason::BadRequest,
        (State::Client, Reason::Timeout) => Reason::SlowRequest,
        (State::Client | State::Task, reason) => reason,
    }
}

impl Body for Upload {
    type Data = Bytes;
    type Error = Box<dyn Error + Send + Sync>;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        let this = self.get_mut();
        if let Some(frame) = this.returned.pop() {
            return Poll::Ready(Some(Ok(frame)));
        }
        let Some(body) = &mut this.body else { return Poll::Ready(None) };
        let Poll::Ready(frame) = Pin::new(body).poll_frame(context) else {
            this.progress.state.set(State::Client);
            return Poll::Pending;
        };
        this.progress.timer.reset();
        this.progress.uploaded.set(Some(Instant::now()));
        this.progress.state.set(State::Task);
        let mut frame = match frame {
            Some(Ok(frame)) => frame,
            Some(Err(error)) => {
                this.progress.state.set(State::Broken);
                return Poll::Ready(Some(Err(error.into())));
            }
            None => {
                this.body = None;
                return Poll::Ready(None);
            }
        };
        if let Some(trailers) = frame.trailers_mut() {
            clean_request_trailers(trailers);
        }
        let length = frame.data_ref().map_or(0, Bytes::len) as u64;
        let Some(left) = this.left.checked_sub(length) else {
            this.progress.state.set(State::TooLarge);
            return Poll::Ready(Some(Err(Reason::TooLarge.text().into())));
        };
        this.left = left;
        this.progress.received.set(this.progress.received.get() + length);
        Poll::Ready(Some(Ok(frame)))
    }

    fn is_end_stream(&self) -> bool {
        self.returned.is_empty() && self.body.as_ref().is_none_or(Incoming::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        if !self.returned.is_empty() {
            return SizeHint::default();
        }
        self.body.as_ref().map_or_else(|| SizeHint::with_exact(0), Incoming::size_hint)
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        // hyper drops a body as soon as it has taken all of it.
        self.progress.is_taken.set(true);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_task_is_not_blamed_for_its_client() {
        for (state, reason, blamed) in [
            (State::Task, Reason::Timeout, Reason::Timeout),
            (State::Client, Reason::Timeout, Reason::SlowRequest),
            (State::Client, Reason::Reset, Reason::Reset),
            (State::TooLarge, Reason::Reset, Reason::TooLarge),
            (State::Broken, Reason::Reset, Reason::BadRequest),
        ] {
            assert_eq!(blame(state, reason), blamed, "{state:?}");
        }
    }
}
