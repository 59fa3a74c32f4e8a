//! The body of an answer on its way to the client.

use super::exchange::Exchange;
use super::headers::clean_answer_trailers;
use super::outcome;
use super::pool::Connection;
use super::upstream::TaskBody;
use crate::threads::idle_timer::IdleTimer;
use crate::threads::reason::Reason;
use hyper::HeaderMap;
use hyper::body::{Body, Bytes, Frame, SizeHint};
use hyper::header::HeaderValue;
use std::error::Error;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll};

/// The body of an answer on its way to the client. It is passed on without buffering.
pub(super) struct Download {
    body: TaskBody,
    is_complete: bool,
    /// Whether the end of the answer tells how a gRPC call ended.
    awaits_status: bool,
    exchange: Box<Exchange>,
    /// The connection that the body comes from. Another request may use it afterwards.
    connection: Option<Connection>,
    /// Ends a stream that is idle, or whose task is about to stop. Most answers are complete before they need it.
    end: Option<(Rc<IdleTimer>, End)>,
}

type End = Pin<Box<dyn Future<Output = ()>>>;
type Next = Option<Result<Frame<Bytes>, Box<dyn Error + Send + Sync>>>;

impl Download {
    pub(super) fn new(
        body: TaskBody,
        awaits_status: bool,
        exchange: Box<Exchange>,
        connection: Connection,
    ) -> Self {
        let (is_complete, connection) = (body.is_end_stream(), Some(connection));
        Self { body, is_complete, awaits_status, exchange, connection, end: None }
    }

    /// Waits for the next part of the body, or for the time at which the stream must end.
    fn poll_end(&mut self, context: &mut Context<'_>) -> Poll<Next> {
        let Some(attempt) = &self.exchange.attempt else { return Poll::Pending };
        let idle = self.exchange.client.worker.limits.idle;
        let (_, end) = self.end.get_or_insert_with(|| {
            let timer = Rc::new(IdleTimer::new());
            let end: End = Box::pin(attempt.end_of_stream(Rc::clone(&timer), idle));
            (timer, end)
        });
        end.as_mut().poll(context).map(|()| self.cut())
    }

    /// Ends the stream too early. gRPC clients get a status that makes them try again.
    fn cut(&mut self) -> Next {
        if !std::mem::take(&mut self.awaits_status) {
            return Some(Err(Reason::Drain.text().into()));
        }
        self.is_complete = true;
        let mut trailers = HeaderMap::new();
        trailers.insert("grpc-status", HeaderValue::from_static("14"));
        Some(Ok(Frame::trailers(trailers)))
    }

    /// Updates the outcome of the attempt from the next part of the body.
    fn note(&mut self, next: &Next) {
        match next {
            Some(Ok(frame)) => {
                let sent = frame.data_ref().map_or(0, Bytes::len) as u64;
                self.exchange.moved(sent);
                let trailers = frame.trailers_ref().filter(|_| self.awaits_status);
                let status = trailers.and_then(outcome::of_grpc);
                if let (Some(status), Some(attempt)) = (status, &mut self.exchange.attempt) {
                    attempt.ends_as(status);
                    self.awaits_status = false;
                }
                self.is_complete = frame.is_trailers() || self.body.is_end_stream();
            }
            None => self.is_complete = true,
            Some(Err(_)) => self.exchange.broke_off(Reason::Reset),
        }
        if self.is_complete && self.awaits_status {
            self.exchange.broke_off(Reason::Reset);
        }
    }
}

impl Body for Download {
    type Data = Bytes;
    type Error = Box<dyn Error + Send + Sync>;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Next> {
        let this = self.get_mut();
        if this.is_complete {
            return Poll::Ready(None);
        }
        let Poll::Ready(mut next) = Pin::new(&mut this.body).poll_frame(context) else {
            return this.poll_end(context);
        };
        if let Some((timer, _)) = &this.end {
            timer.reset();
        }
        if let Some(Ok(frame)) = &mut next
            && let Some(trailers) = frame.trailers_mut()
        {
            clean_answer_trailers(trailers);
        }
        this.note(&next);
        Poll::Ready(match next {
            Some(Err(_)) if this.awaits_status => this.cut(),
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
        let Exchange { attempt, client, progress, .. } = &*self.exchange;
        if let (true, Some(connection), Some(attempt)) =
            (self.is_complete, self.connection.take(), attempt)
        {
            match progress.is_taken() {
                true => client.worker.pool.put(attempt.backend.address, connection),
                false => connection.give_up(),
            }
        }
    }
}
