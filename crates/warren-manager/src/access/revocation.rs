//! Terminates in-flight calls when the caller's access token is revoked or expires.

use http_body::Frame;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::time::{Instant, Sleep, sleep};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::Bytes;
use tonic::codegen::http::HeaderMap;
use warren_wire::status::{Code, api_status};

/// How often an open call checks its token.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Says whether a call's token is still valid.
#[derive(Clone)]
pub(super) struct Token(pub(super) Arc<dyn Fn() -> bool + Send + Sync>);

/// The error that terminates such a call.
pub(super) fn revoked() -> Status {
    api_status(
        Code::Unauthenticated,
        "the access token has expired or was revoked during this call",
    )
}

impl Token {
    /// Completes when the token is no longer valid.
    pub(super) async fn ended(&self) {
        loop {
            sleep(CHECK_INTERVAL).await;
            if !self.0() {
                return;
            }
        }
    }

    /// Makes a request body fail once the token is invalid. Guarding the response isn't enough: a
    /// client that never reads it could keep typing commands.
    pub(super) fn guard_request(&self, body: Body) -> Body {
        self.guard(body, false)
    }

    /// Makes a response body end with `UNAUTHENTICATED` once the token is invalid.
    pub(super) fn guard_response(&self, body: Body) -> Body {
        self.guard(body, true)
    }

    fn guard(&self, body: Body, is_response: bool) -> Body {
        let check = Box::pin(sleep(CHECK_INTERVAL));
        Body::new(Guarded { body: Some(body), token: self.clone(), check, is_response })
    }
}

struct Guarded {
    /// `None` once the token is invalid.
    body: Option<Body>,
    token: Token,
    check: Pin<Box<Sleep>>,
    is_response: bool,
}

impl http_body::Body for Guarded {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        while self.body.is_some() && self.check.as_mut().poll(context).is_ready() {
            if !self.token.0() {
                self.body = None;
                let mut trailers = HeaderMap::new();
                if self.is_response && revoked().add_header(&mut trailers).is_ok() {
                    return Poll::Ready(Some(Ok(Frame::trailers(trailers))));
                }
                return Poll::Ready(Some(Err(revoked())));
            }
            self.check.as_mut().reset(Instant::now() + CHECK_INTERVAL);
        }
        self.body.as_mut().map_or(Poll::Ready(None), |body| Pin::new(body).poll_frame(context))
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(http_body::Body::is_end_stream)
    }
}
