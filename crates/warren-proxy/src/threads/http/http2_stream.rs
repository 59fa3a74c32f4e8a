//! One request to a task that speaks HTTP/2. This uses h2 directly, because hyper's client does not return a request
//! that the task has refused. It also starts an asynchronous task for each request.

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

/// How much of a body is kept until the task answers, in case it refuses the request. By default, a server accepts this
/// much before it has looked at the request (RFC 9113, section 6.9.2).
const KEPT_MAX: usize = 64 * 1024;
/// The memory that a kept frame takes besides its data. So many tiny frames reach the limit too.
const FRAME_BYTES: usize = size_of::<Frame<Bytes>>();
/// How long the rest of a request may stand still after its answer is complete.
const REST_STALLED_MAX: Duration = Duration::from_secs(60);

/// Sends a request. Returns the answer as soon as its head has arrived. The rest of the request is then sent in the
/// `background`.
///
/// # Errors
/// The task did not answer.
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
    let Ok((mut answer, stream)) = sender.send_request(head, !has_body) else {
        return Err(Failure::unsent(request));
    };
    let (sent, is_done) = (Some(Kept::default()), !has_body);
    let mut uploader = Uploader { request, stream, sent, is_done };
    let answer = poll_fn(|context| {
        let _ = uploader.poll(context);
        Pin::new(&mut answer).poll(context)
    });
    match answer.await {
        Ok(answer) => {
            let answered = uploader.continue_in(background);
            Ok(answer.map(|stream| Http2Body { stream, answered }))
        }
        Err(error) => Err(match is_refusal(&error).then(|| uploader.rewind()).flatten() {
            Some(request) => Failure::unsent(request),
            None => {
                Failure { is_rejected: is_rejection(sender, &error), ..Failure::new(Reason::Reset) }
            }
        }),
    }
}

/// Whether the task itself has ended a request or its connection. If it ends the connection, the request only sees that
/// the connection is gone.
fn is_rejection(sender: &mut SendRequest<Bytes>, error: &h2::Error) -> bool {
    let connection = sender.poll_ready(&mut Context::from_waker(Waker::noop()));
    error.is_remote() || matches!(connection, Poll::Ready(Err(error)) if error.is_remote())
}

/// Whether a server says that it has not processed a request (RFC 9113, section 8.7). For example, nginx ends each
/// connection after 1,000 requests, and refuses those that are on their way.
fn is_refusal(error: &h2::Error) -> bool {
    let refusal = if error.is_go_away() { Code::NO_ERROR } else { Code::REFUSED_STREAM };
    error.is_remote() && error.reason() == Some(refusal)
}

/// Passes the body of a request to its task, as fast as the task reads it.
struct Uploader {
    request: Box<Request<Upload>>,
    stream: SendStream<Bytes>,
    /// What the task has got so far. Absent if that is too much, or if the task has answered.
    sent: Option<Kept>,
    is_done: bool,
}

/// Copies of the frames of a body.
#[derive(Default)]
struct Kept {
    frames: Vec<Frame<Bytes>>,
    bytes: usize,
}

impl Uploader {
    /// Ready when the task has the whole body, or one side has given up. The answer shows which it was.
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<()> {
        while !self.is_done && self.stream.poll_reset(context).is_pending() {
            self.is_done = match ready!(Pin::new(self.request.body_mut()).poll_frame(context)) {
                // The beginning does not wait for room, so a small request goes out in one piece.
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

    /// Whether the task is ready for a frame. Room is only reserved for data that is there already. Otherwise, idle
    /// streams could hold all the room of their connection.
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
            // Servers take many empty frames for an attack.
            Ok(data) if data.is_empty() && !is_last => Ok(()),
            Ok(data) => self.stream.send_data(data, is_last),
            Err(Ok(trailers)) => self.stream.send_trailers(trailers),
            Err(Err(_unknown)) => Ok(()),
        };
        is_last || sent.is_err()
    }

    /// Sends the rest of the body in the background, because the client may not read the answer before that. If the
    /// result is dropped without a message, this stops at once.
    fn continue_in(mut self, background: &TaskTracker) -> Option<oneshot::Sender<()>> {
        if self.is_done {
            return None;
        }
        self.sent = None;
        let (progress, (answered, is_answered)) =
            (self.request.body().progress(), oneshot::channel());
        let given_up = async move {
            if is_answered.await.is_ok() {
                progress.stalled(REST_STALLED_MAX).await;
            }
        };
        background.spawn_local(async move {
            tokio::select! {
                () = poll_fn(|context| self.poll(context)) => {}
                () = given_up => {}
            }
        });
        Some(answered)
    }

    /// The request as it was before it was sent. `None` if its body was too large to keep.
    fn rewind(mut self) -> Option<Box<Request<Upload>>> {
        for frame in self.sent?.frames.into_iter().rev() {
            self.request.body_mut().put_back(frame);
        }
        Some(self.request)
    }
}

impl Kept {
    /// Adds a copy of a frame. A reference would keep the whole buffer that it is in. `None` if there is no room.
    fn with(mut self, frame: &Frame<Bytes>) -> Option<Self> {
        self.bytes += FRAME_BYTES + frame.data_ref().map_or(0, Bytes::len);
        if self.bytes > KEPT_MAX {
            return None;
        }
        self.frames.push(match frame.data_ref() {
            Some(data) => Frame::data(Bytes::copy_from_slice(data)),
            None => Frame::trailers(frame.trailers_ref()?.clone()),
        });
        Some(self)
    }
}

/// The body of an answer. Dropping it before its end cancels the request.
pub(super) struct Http2Body {
    stream: RecvStream,
    /// Tells an upload in progress that the answer is complete. The task may still read the rest.
    answered: Option<oneshot::Sender<()>>,
}

impl Drop for Http2Body {
    fn drop(&mut self) {
        if let Some(answered) = self.answered.take().filter(|_| self.stream.is_end_stream()) {
            let _ = answered.send(());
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
        // This only fails for more than the stream has received.
        let _ = stream.flow_control().release_capacity(data.len());
        Poll::Ready(Some(Ok(Frame::data(data))))
    }

    fn is_end_stream(&self) -> bool {
        self.stream.is_end_stream()
    }
}
