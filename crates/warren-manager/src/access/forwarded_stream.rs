//! Ends a forwarded stream with `UNAVAILABLE` once its leader is gone, which tells clients to open
//! it again.
//!
//! Otherwise a leader that was killed would show as `INTERNAL`, and one that was cut off as silence
//! until the HTTP/2 keepalive notices.

use http_body::Frame;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::time::{Instant, Sleep, sleep};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::Bytes;
use tonic::codegen::http::HeaderMap;
use warren_core::id::NodeId;
use warren_raft::{Leadership, Raft};
use warren_wire::status::{ApiError, Code};

/// How often an idle stream checks who leads.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Guards the response of `leader` to a call that only reads.
pub(super) fn until_leader_is_lost(body: Body, raft: Raft, leader: NodeId) -> Body {
    let check = Box::pin(sleep(CHECK_INTERVAL));
    Body::new(ForwardedStream { body: Some(body), raft, leader, check })
}

struct ForwardedStream {
    /// `None` once the leader is lost.
    body: Option<Body>,
    raft: Raft,
    leader: NodeId,
    check: Pin<Box<Sleep>>,
}

impl ForwardedStream {
    fn follows_leader(&self) -> bool {
        let leadership = *self.raft.leadership().borrow();
        leadership == Leadership::Follower { leader: self.leader } && !self.raft.is_stale()
    }

    /// Drops the leader's response, and returns the trailers that end it.
    fn end(&mut self) -> Result<Frame<Bytes>, Status> {
        self.body = None;
        let why = "the leader has changed, or can't be reached: try again";
        let mut trailers = HeaderMap::new();
        Status::from(ApiError::new(Code::Unavailable, why)).add_header(&mut trailers)?;
        Ok(Frame::trailers(trailers))
    }
}

impl http_body::Body for ForwardedStream {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let Some(body) = &mut self.body else { return Poll::Ready(None) };
        match Pin::new(body).poll_frame(context) {
            // The leader's own errors come as trailers, so this is a broken connection.
            Poll::Ready(Some(Err(_))) => return Poll::Ready(Some(self.end())),
            Poll::Ready(frame) => return Poll::Ready(frame),
            Poll::Pending => {}
        }

        loop {
            ready!(self.check.as_mut().poll(context));
            if !self.follows_leader() {
                return Poll::Ready(Some(self.end()));
            }
            self.check.as_mut().reset(Instant::now() + CHECK_INTERVAL);
        }
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(http_body::Body::is_end_stream)
    }
}
