//! A response body being streamed to the client.

use super::exchange::Exchange;
use super::headers::clean_response_trailers;
use super::outcome;
use super::pool::Connection;
use super::upstream::TaskBody;
use crate::threads::idle_timer::IdleTimer;
use crate::threads::reason::Reason;
use crate::threads::task::Length;
use hyper::HeaderMap;
use hyper::body::{Body, Bytes, Frame, SizeHint};
use hyper::header::HeaderValue;
use std::error::Error;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};
use tokio::time::{Instant, Sleep, sleep};

/// A response body that is streamed to the client without buffering.
pub(super) struct Download {
    body: TaskBody,
    is_complete: bool,
    /// Whether we're waiting on the client: hyper only polls for more once it has sent what it has.
    is_unread: bool,
    /// Whether a gRPC status is still expected in the trailers.
    awaits_status: bool,
    exchange: Box<Exchange>,
    /// The upstream connection, which may be reused afterwards.
    connection: Option<Connection>,
    /// Ends the stream if it's idle or its task is about to stop. Created lazily, since most
    /// responses complete without it.
    cutoff: Option<Cutoff>,
    /// Whether the task owes data now. A stream of unknown length may fall silent once it has sent
    /// something.
    owes_data: bool,
    is_event_stream: bool,
    stall: Option<Stall>,
}

/// Decides when a stream is cut off.
struct Cutoff {
    /// Reset by every frame.
    idle_timer: Rc<IdleTimer>,
    reached: Pin<Box<dyn Future<Output = ()>>>,
}

/// A wait for data that the task owes.
struct Stall {
    since: Instant,
    /// Fires when the response may count as hanging.
    timer: Pin<Box<Sleep>>,
}

type NextFrame = Option<Result<Frame<Bytes>, Box<dyn Error + Send + Sync>>>;

impl Download {
    pub(super) fn new(
        body: TaskBody,
        awaits_status: bool,
        is_event_stream: bool,
        exchange: Box<Exchange>,
        connection: Connection,
    ) -> Self {
        let is_complete = body.is_end_stream();
        let connection = Some(connection);
        exchange.client.slot.set_unread(false, true);
        Self {
            body,
            is_complete,
            is_unread: true,
            awaits_status,
            exchange,
            connection,
            cutoff: None,
            owes_data: !awaits_status && !is_event_stream,
            is_event_stream,
            stall: None,
        }
    }

    fn set_unread(&mut self, is_unread: bool) {
        let was_unread = std::mem::replace(&mut self.is_unread, is_unread);
        self.exchange.client.slot.set_unread(was_unread, is_unread);
    }

    /// Waits for the next frame, or until the stream has to be cut off.
    fn poll_cutoff(&mut self, context: &mut Context<'_>) -> Poll<NextFrame> {
        let Some(attempt) = &self.exchange.attempt else { return Poll::Pending };
        let worker = &self.exchange.client.worker;
        let limits = &worker.limits;

        // Time a stall only once the task has the whole request. Until then, it may be waiting for
        // the client.
        if self.owes_data && self.exchange.progress.is_taken() {
            let Stall { since, timer } = self.stall.get_or_insert_with(|| Stall {
                since: Instant::now(),
                timer: Box::pin(sleep(limits.stall)),
            });
            if timer.as_mut().poll(context).is_ready() {
                match worker.silence_threshold(attempt).map(|threshold| *since + threshold) {
                    Some(at) if at > Instant::now() => {
                        timer.as_mut().reset(at);
                        context.waker().wake_by_ref();
                    }
                    Some(_) => attempt.note_hanging(),
                    None => {}
                }
            }
        }

        let cutoff = self.cutoff.get_or_insert_with(|| {
            let idle_timer = Rc::new(IdleTimer::new());
            let has_length = self.body.size_hint().exact().is_some();
            let length = if has_length { Length::Known } else { Length::Unknown };
            let end = attempt.end_of_stream(Rc::clone(&idle_timer), limits.idle, length);
            let blocks_others = attempt.blocks_others();
            let is_endless = self.is_event_stream;
            let reached = Box::pin(async move {
                tokio::select! {
                    () = end => {}
                    () = blocks_others, if is_endless => {}
                }
            });
            Cutoff { idle_timer, reached }
        });
        ready!(cutoff.reached.as_mut().poll(context));
        Poll::Ready(self.abort())
    }

    /// Aborts the stream. gRPC clients get `UNAVAILABLE`, which makes them retry.
    fn abort(&mut self) -> NextFrame {
        if !std::mem::take(&mut self.awaits_status) {
            return Some(Err(Reason::Drain.text().into()));
        }
        self.is_complete = true;
        let mut trailers = HeaderMap::new();
        trailers.insert("grpc-status", HeaderValue::from_static("14"));
        Some(Ok(Frame::trailers(trailers)))
    }

    /// Updates the attempt's outcome from the next frame.
    fn record_frame(&mut self, next: &NextFrame) {
        if let Some(stall) = self.stall.take()
            && let Some(attempt) = &self.exchange.attempt
        {
            attempt.record_resumption(stall.since.elapsed());
        }
        self.owes_data &= self.body.size_hint().exact().is_some();

        match next {
            Some(Ok(frame)) => {
                let sent = frame.data_ref().map_or(0, Bytes::len) as u64;
                self.exchange.record_bytes(sent);
                if self.awaits_status
                    && let Some(status) = frame.trailers_ref().and_then(outcome::of_grpc)
                    && let Some(attempt) = &mut self.exchange.attempt
                {
                    attempt.set_outcome(status);
                    self.awaits_status = false;
                }
                self.is_complete = frame.is_trailers() || self.body.is_end_stream();
            }
            None => self.is_complete = true,
            Some(Err(_)) => self.exchange.record_abort(Reason::Reset),
        }

        if self.is_complete && self.awaits_status {
            self.exchange.record_abort(Reason::Reset);
        }
    }
}

impl Body for Download {
    type Data = Bytes;
    type Error = Box<dyn Error + Send + Sync>;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<NextFrame> {
        let this = self.get_mut();
        if this.is_complete {
            return Poll::Ready(None);
        }

        let next = Pin::new(&mut this.body).poll_frame(context);
        this.set_unread(next.is_ready());
        let Poll::Ready(mut next) = next else {
            return this.poll_cutoff(context);
        };

        if let Some(cutoff) = &this.cutoff {
            cutoff.idle_timer.reset();
        }
        if let Some(Ok(frame)) = &mut next
            && let Some(trailers) = frame.trailers_mut()
        {
            clean_response_trailers(trailers);
        }

        this.record_frame(&next);
        Poll::Ready(match next {
            Some(Err(_)) if this.awaits_status => this.abort(),
            next => next,
        })
    }

    fn is_end_stream(&self) -> bool {
        self.is_complete
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Drop for Download {
    fn drop(&mut self) {
        self.set_unread(false);
        let Exchange { attempt, client, progress, .. } = &mut *self.exchange;
        if let Some(stall) = self.stall.take()
            && let Some(attempt) = attempt.as_mut()
        {
            let worker = &client.worker;
            attempt.record_client_hangup(
                &worker.limits,
                |attempt| worker.slow_threshold(attempt),
                Some(stall.since),
            );
        }

        if let Some(connection) = self.connection.take()
            && self.is_complete
            && let Some(attempt) = attempt
        {
            match connection {
                _ if !progress.is_taken() => connection.abort(),
                Connection::Http1(exclusive) if exclusive.is_logged_in => {
                    client.logged_in.set(Some((attempt.backend, exclusive)));
                }
                _ => client.worker.pool.put(attempt.backend.address, connection),
            }
        }
    }
}
