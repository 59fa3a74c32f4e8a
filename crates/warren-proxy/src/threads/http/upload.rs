//! A request body being streamed to a task.

use super::headers::clean_request_trailers;
use crate::threads::idle_timer::IdleTimer;
use crate::threads::reason::Reason;
use hyper::body::{Body, Bytes, Frame, Incoming, SizeHint};
use hyper::{Request, StatusCode};
use std::cell::Cell;
use std::error::Error;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

/// A request body being streamed to a task. The upstream connection owns it while sending, so its
/// state is observed through [`Progress`].
pub(super) struct Upload {
    /// `None` once exhausted, and for clones of bodyless requests.
    body: Option<Incoming>,
    /// A stack of frames to replay before the rest of `body`. They've already been counted.
    returned: Vec<Frame<Bytes>>,
    /// How many more bytes are allowed.
    left: u64,
    progress: Rc<Progress>,
    /// Completes when the task wants the body. See [`await_continue`].
    gate: Option<Pin<Box<dyn Future<Output = ()>>>>,
}

/// How long a task may take to answer `Expect: 100-continue`, which some never do. curl and Go wait
/// as long.
const CONTINUE_TIMEOUT: Duration = Duration::from_secs(1);

/// Holds back the body of `request` until the task sends `100 Continue`. hyper passes that on to
/// the client when the body is first read, so a task can refuse an upload before it starts.
pub(super) fn await_continue(request: &mut Request<Upload>) {
    let continues = Arc::new(Notify::new());
    let notify = Arc::clone(&continues);
    hyper::ext::on_informational(request, move |response| {
        if response.status() == StatusCode::CONTINUE {
            notify.notify_one();
        }
    });
    let gate = async move { drop(timeout(CONTINUE_TIMEOUT, continues.notified()).await) };
    request.body_mut().gate = Some(Box::pin(gate));
}

/// The progress of a request body.
pub(super) struct Progress {
    timer: IdleTimer,
    state: Cell<State>,
    /// When the latest frame was passed to the task. `None` without a body.
    uploaded: Cell<Option<Instant>>,
    /// Whether the upstream connection has consumed the whole body.
    is_taken: Cell<bool>,
    /// Bytes received from the client that haven't been counted yet.
    received: Cell<u64>,
}

/// What a request is waiting for, or why its body has failed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    /// Waiting for the task, which has everything the client has sent so far.
    Task,
    /// Waiting for the client to send more.
    Client,
    /// The body was larger than allowed.
    TooLarge,
    /// The client aborted.
    Broken,
}

impl Upload {
    pub(super) fn new(body: Incoming, progress: Rc<Progress>) -> Self {
        Self { body: Some(body), returned: Vec::new(), left: u64::MAX, progress, gate: None }
    }

    /// An empty body, for a retried request.
    pub(super) fn empty(progress: Rc<Progress>) -> Self {
        Self { body: None, returned: Vec::new(), left: 0, progress, gate: None }
    }

    /// A handle to the body's progress.
    pub(super) fn progress(&self) -> Rc<Progress> {
        Rc::clone(&self.progress)
    }

    /// Makes the body fail if it exceeds `bytes_max`.
    pub(super) const fn limit_to(&mut self, bytes_max: u64) {
        self.left = bytes_max;
    }

    /// Pushes back a frame that no task has processed, so that it's read next.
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

    /// Restarts the response timeout.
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

    /// When the latest frame was passed to the task. `None` for a request without a body.
    pub(super) fn uploaded(&self) -> Option<Instant> {
        self.uploaded.get()
    }

    /// Whether the upstream connection has consumed the whole body.
    pub(super) fn is_taken(&self) -> bool {
        self.is_taken.get()
    }

    /// Bytes received from the client since the last call.
    pub(super) fn take_received(&self) -> u64 {
        self.received.take()
    }

    /// The root cause of an upstream failure with `reason`, which may be the client's fault.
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
        if let Some(gate) = &mut this.gate {
            ready!(gate.as_mut().poll(context));
            this.gate = None;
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
        // hyper drops a body as soon as it has consumed all of it.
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
