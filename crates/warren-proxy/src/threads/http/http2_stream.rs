//! One request to an HTTP/2 upstream. This uses h2 directly, because hyper's client doesn't hand
//! back a request that the server refused, and it spawns a tokio task per request.

use super::failure::Failure;
use super::upload::Upload;
use crate::threads::reason::Reason;
use h2::client::SendRequest;
use h2::{Reason as Code, RecvStream, SendStream};
use hyper::body::{Body, Bytes, Frame};
use hyper::{Request, Response};
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio_util::task::TaskTracker;

/// How much of a request body is buffered until the task responds, so it can be replayed if the
/// task refuses the stream. This is the default flow-control window, which a server accepts before
/// it has looked at the request (RFC 9113, section 6.9.2).
const REPLAY_BYTES_MAX: usize = 64 * 1024;
/// Per-frame memory overhead, counted so that many tiny frames hit the limit too.
const FRAME_BYTES: usize = size_of::<Frame<Bytes>>();
/// How long the rest of an upload may stall once the response is complete.
const REST_STALLED_MAX: Duration = Duration::from_secs(60);

/// Sends a request and returns as soon as the response head arrives. The rest of the request body
/// is then sent in the `background`.
///
/// # Errors
/// The task didn't respond.
pub(super) async fn send(
    sender: &mut SendRequest<Bytes>,
    request: Box<Request<Upload>>,
    background: &TaskTracker,
) -> Result<Response<Http2Body>, Failure> {
    let has_body = !request.body().is_end_stream();
    let mut head = Request::new(());
    *head.method_mut() = request.method().clone();
    *head.uri_mut() = request.uri().clone();
    *head.headers_mut() = request.headers().clone();
    let Ok((mut response, stream)) = sender.send_request(head, !has_body) else {
        return Err(Failure::unsent(request));
    };

    // The task may respond at any point of the upload, so both are driven together.
    let sent = Some(ReplayBuffer::default());
    let mut uploader = Uploader { request, stream, sent, is_done: !has_body };
    let response = poll_fn(|context| {
        let _ = uploader.poll(context);
        Pin::new(&mut response).poll(context)
    });

    match response.await {
        Ok(response) => {
            let responded = uploader.continue_in(background);
            Ok(response.map(|stream| Http2Body { stream, responded }))
        }
        Err(error) => {
            if is_refusal(&error)
                && let Some(request) = uploader.rewind()
            {
                return Err(Failure::unsent(request));
            }
            let is_rejected = is_rejection(sender, &error);
            Err(Failure { is_rejected, ..Failure::new(Reason::Reset) })
        }
    }
}

/// Whether the task itself reset the stream or closed the connection. In the latter case, the
/// stream's error only says that the connection is gone.
fn is_rejection(sender: &mut SendRequest<Bytes>, error: &h2::Error) -> bool {
    let connection = sender.poll_ready(&mut Context::from_waker(Waker::noop()));
    error.is_remote() || matches!(connection, Poll::Ready(Err(error)) if error.is_remote())
}

/// Whether the server guarantees that it hasn't processed the request (RFC 9113, section 8.7). For
/// example, nginx closes each connection after 1,000 requests and refuses any that are already on
/// their way.
fn is_refusal(error: &h2::Error) -> bool {
    let refusal = if error.is_go_away() { Code::NO_ERROR } else { Code::REFUSED_STREAM };
    error.is_remote() && error.reason() == Some(refusal)
}

/// Streams a request body to the task, with backpressure.
struct Uploader {
    request: Box<Request<Upload>>,
    stream: SendStream<Bytes>,
    /// The replay buffer of frames sent so far. `None` once it overflows or the task responds.
    sent: Option<ReplayBuffer>,
    is_done: bool,
}

/// Copies of the frames of a body.
#[derive(Default)]
struct ReplayBuffer {
    frames: Vec<Frame<Bytes>>,
    bytes: usize,
}

impl Uploader {
    /// Ready once the whole body has been sent or either side has aborted. The response shows
    /// which.
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<()> {
        while !self.is_done && self.stream.poll_reset(context).is_pending() {
            self.is_done = match ready!(Pin::new(self.request.body_mut()).poll_frame(context)) {
                // The first frames don't wait for flow-control capacity, so a small request goes
                // out in one piece.
                Some(Ok(frame)) if self.sent.is_some() || self.has_room_for(&frame) => {
                    self.send(frame)
                }
                Some(Ok(frame)) => {
                    self.request.body_mut().put_back(frame);
                    !matches!(ready!(self.stream.poll_capacity(context)), Some(Ok(_)))
                }
                Some(Err(_)) => {
                    self.sent = None;
                    self.stream.send_reset(Code::CANCEL);
                    true
                }
                None => {
                    let _ = self.stream.send_data(Bytes::new(), true);
                    true
                }
            };
        }
        Poll::Ready(())
    }

    /// Whether there's flow-control capacity for a frame. Capacity is only reserved for data
    /// already in hand; otherwise idle streams could tie up the whole connection window.
    fn has_room_for(&mut self, frame: &Frame<Bytes>) -> bool {
        let has_data = frame.data_ref().is_some_and(|data| !data.is_empty());
        self.stream.reserve_capacity(has_data.into());
        !has_data || self.stream.capacity() > 0
    }

    /// Sends a frame. Returns whether it was the last one.
    fn send(&mut self, frame: Frame<Bytes>) -> bool {
        self.sent = self.sent.take().and_then(|sent| sent.with(&frame));
        let is_last = frame.is_trailers() || self.request.body().is_end_stream();
        let sent = match frame.into_data().map_err(Frame::into_trailers) {
            // Servers treat a flood of empty frames as an attack.
            Ok(data) if data.is_empty() && !is_last => Ok(()),
            Ok(data) => self.stream.send_data(data, is_last),
            Err(Ok(trailers)) => self.stream.send_trailers(trailers),
            Err(Err(_unknown)) => Ok(()),
        };
        is_last || sent.is_err()
    }

    /// Sends the rest of the body in the background, because the client may not read the response
    /// until it has finished uploading. Dropping the returned sender without sending stops the
    /// upload immediately.
    fn continue_in(mut self, background: &TaskTracker) -> Option<oneshot::Sender<()>> {
        if self.is_done {
            return None;
        }
        self.sent = None;

        let progress = self.request.body().progress();
        let (responded, has_responded) = oneshot::channel();
        let given_up = async move {
            if has_responded.await.is_ok() {
                progress.stalled(REST_STALLED_MAX).await;
            }
        };

        background.spawn_local(async move {
            tokio::select! {
                () = poll_fn(|context| self.poll(context)) => {}
                () = given_up => {}
            }
        });
        Some(responded)
    }

    /// Restores the request to its unsent state. Returns `None` if the body was too large to
    /// buffer.
    fn rewind(mut self) -> Option<Box<Request<Upload>>> {
        for frame in self.sent?.frames.into_iter().rev() {
            self.request.body_mut().put_back(frame);
        }
        Some(self.request)
    }
}

impl ReplayBuffer {
    /// Adds a deep copy of a frame, since a reference would pin its whole backing buffer. Returns
    /// `None` if the limit is exceeded.
    fn with(mut self, frame: &Frame<Bytes>) -> Option<Self> {
        self.bytes += FRAME_BYTES + frame.data_ref().map_or(0, Bytes::len);
        if self.bytes > REPLAY_BYTES_MAX {
            return None;
        }
        self.frames.push(match frame.data_ref() {
            Some(data) => Frame::data(Bytes::copy_from_slice(data)),
            None => Frame::trailers(frame.trailers_ref()?.clone()),
        });
        Some(self)
    }
}

/// A response body. Dropping it early cancels the request.
pub(super) struct Http2Body {
    stream: RecvStream,
    /// Tells an ongoing upload that the response is complete. The task may still read the rest.
    responded: Option<oneshot::Sender<()>>,
}

impl Drop for Http2Body {
    fn drop(&mut self) {
        if let Some(responded) = self.responded.take()
            && self.stream.is_end_stream()
        {
            let _ = responded.send(());
        }
    }
}

impl Body for Http2Body {
    type Data = Bytes;
    type Error = h2::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, h2::Error>>> {
        let stream = &mut self.get_mut().stream;
        let Some(data) = ready!(stream.poll_data(context)?) else {
            let trailers = ready!(stream.poll_trailers(context))?;
            return Poll::Ready(trailers.map(Frame::trailers).map(Ok));
        };
        // This only fails when releasing more than the stream has received.
        let _ = stream.flow_control().release_capacity(data.len());
        Poll::Ready(Some(Ok(Frame::data(data))))
    }

    fn is_end_stream(&self) -> bool {
        self.stream.is_end_stream()
    }
}
