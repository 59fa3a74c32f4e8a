//! A client connection, with timeouts that protect against slow clients.

use crate::threads::connect::has_hung_up;
use crate::threads::limits::Limits;
use crate::threads::reason::Reason;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Instant, Sleep, sleep};
use tokio_rustls::server::TlsStream;
use tokio_util::either::Either;

/// How long Warren keeps reading after its last response (lingering close). If it closed
/// immediately, incoming bytes would trigger a TCP reset, and the client could lose the response.
/// nginx uses the same limit.
const LINGER: Duration = Duration::from_secs(30);

/// A plain TCP or TLS connection.
pub(in crate::threads) type Transport = Either<TcpStream, Box<TlsStream<TcpStream>>>;

/// Flags shared between a connection and its in-flight requests, each of which holds a reference.
/// They're atomics because hyper requires connections to be `Send`.
#[derive(Default)]
pub(super) struct Signals {
    is_ending: AtomicBool,
    is_sending: AtomicBool,
    is_banned: AtomicBool,
    /// Whether a request has arrived whose response may not be flushed yet.
    owes_response: AtomicBool,
    /// Whether a request wants to know that its client is still there.
    checks_peer: AtomicBool,
}

impl Signals {
    /// Records that hyper has accepted a request.
    pub(super) fn record_request(&self) {
        self.owes_response.store(true, Ordering::Relaxed);
    }

    /// Never completes if the client has hung up, because the connection then ends and drops its
    /// requests.
    ///
    /// hyper notices that by itself, except while an HTTP/1 request's body is waiting to be read.
    /// It flushes the stream each time it has polled the request, so the check happens there.
    pub(super) async fn ensure_peer(&self) {
        self.checks_peer.store(true, Ordering::Relaxed);
        tokio::task::yield_now().await;
    }

    /// Closes the connection as soon as the client sends more.
    pub(super) fn ban(&self) {
        self.is_banned.store(true, Ordering::Relaxed);
    }

    /// Closes the connection as soon as it's briefly idle.
    pub(super) fn end(&self) {
        self.is_ending.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_ending(&self) -> bool {
        self.is_ending.load(Ordering::Relaxed)
    }

    /// Records whether the client may still be sending a request.
    pub(super) fn set_sending(&self, is_sending: bool) {
        self.is_sending.store(is_sending, Ordering::Relaxed);
    }

    pub(super) fn is_sending(&self) -> bool {
        self.is_sending.load(Ordering::Relaxed)
    }

    /// The number of in-flight requests on the connection.
    pub(super) fn requests(self: &Arc<Self>) -> usize {
        Arc::strong_count(self).saturating_sub(NON_REQUEST_REFS)
    }
}

/// What a client is doing.
#[derive(Clone, Copy)]
enum Phase {
    /// Sending a request head, since this instant.
    Head(Instant),
    /// Waiting for or reading a response.
    Response,
    /// Idle since this instant.
    Idle(Instant),
}

/// A client connection with timeouts. Reads fail if a request head takes too long or no request
/// arrives, and writes fail if the client stops reading. hyper has its own header timeout, but that
/// also runs between requests, so it would close keep-alive connections that a load balancer is
/// about to reuse.
pub(super) struct ClientStream {
    stream: Transport,
    signals: Arc<Signals>,
    phase: Phase,
    /// When the client stopped reading.
    blocked_since: Option<Instant>,
    /// Whether the write side has been shut down.
    is_shut_down: bool,
    timer: Pin<Box<Sleep>>,
    /// The request head timeout. `None` for HTTP/2, where idle clients send frames too.
    head: Option<Duration>,
    idle: Duration,
    last_request: Duration,
}

/// References to `signals` that aren't held by a request: the stream's and the client's.
const NON_REQUEST_REFS: usize = 2;

impl ClientStream {
    /// Wraps a client connection.
    pub(super) fn new(
        stream: Transport,
        signals: Arc<Signals>,
        is_http2: bool,
        limits: &Limits,
    ) -> Self {
        Self {
            stream,
            signals,
            phase: Phase::Head(Instant::now()),
            blocked_since: None,
            is_shut_down: false,
            timer: Box::pin(sleep(limits.idle)),
            head: (!is_http2).then_some(limits.request_head),
            idle: limits.idle,
            last_request: limits.last_request,
        }
    }

    /// The read deadline. While the client is waiting for a response, it's merely the time of the
    /// next check.
    fn deadline(&self, now: Instant) -> Instant {
        let idle = if self.signals.is_ending() { self.last_request } else { self.idle };
        match self.phase {
            Phase::Head(since) => since + self.head.unwrap_or(idle),
            Phase::Response => now + idle,
            Phase::Idle(since) => since + idle,
        }
    }

    /// Fails with a timeout at `end`.
    fn poll_timeout<T>(&mut self, context: &mut Context<'_>, end: Instant) -> Poll<io::Result<T>> {
        self.timer.as_mut().reset(end);
        ready!(self.timer.as_mut().poll(context));
        Poll::Ready(Err(io::ErrorKind::TimedOut.into()))
    }

    fn poll_written(
        &mut self,
        context: &mut Context<'_>,
        written: Poll<io::Result<usize>>,
    ) -> Poll<io::Result<usize>> {
        if written.is_ready() {
            self.phase = Phase::Response;
            self.blocked_since = None;
            return written;
        }
        self.poll_blocked(context, self.idle)
    }

    /// Fails once writes have been blocked for `limit`, which means the client has stopped reading.
    fn poll_blocked<T>(
        &mut self,
        context: &mut Context<'_>,
        limit: Duration,
    ) -> Poll<io::Result<T>> {
        let since = *self.blocked_since.get_or_insert_with(Instant::now);
        self.poll_timeout(context, since + limit)
    }
}

/// Adds an explanation to the empty response with which hyper rejects a request that it can't
/// parse. hyper has no hook for that.
fn explain_rejection(response: &[u8]) -> Option<Vec<u8>> {
    let status = str::from_utf8(response).ok()?.lines().next()?.strip_prefix("HTTP/1.1 ")?;
    let text = match status.get(..3)? {
        "400" => [Reason::BadRequest.text(), Reason::BadUrl.text()].concat(),
        "414" | "431" => "The URL and the headers exceed 64 KiB or 100 fields.\n".to_owned(),
        _ => return None,
    };

    let length = text.len();
    let code = Reason::BadRequest.code();
    let response = format!(
        "HTTP/1.1 {status}\r\ncontent-type: text/plain\r\ncontent-length: {length}\r\n\
         x-warren-reason: {code}\r\nconnection: close\r\n\r\n{text}"
    );
    Some(response.into_bytes())
}

impl AsyncRead for ClientStream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.signals.is_banned.load(Ordering::Relaxed) {
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }

        let read = Pin::new(&mut this.stream).poll_read(context, buffer);
        let now = Instant::now();
        let has_request = this.signals.requests() > 0;
        this.phase = match this.phase {
            _ if has_request || this.blocked_since.is_some() => Phase::Response,
            head @ Phase::Head(_) => head,
            _ if read.is_ready() => Phase::Head(now),
            Phase::Response => Phase::Idle(now),
            idle @ Phase::Idle(_) => idle,
        };

        if read.is_pending() {
            let end = this.deadline(now);
            return this.poll_timeout(context, end);
        }
        if !has_request {
            this.signals.set_sending(true);
        }
        read
    }
}

impl AsyncWrite for ClientStream {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        // An HTTP/1 write without an accepted request is hyper rejecting one.
        let is_unsolicited =
            this.head.is_some() && !this.signals.owes_response.load(Ordering::Relaxed);
        let replacement = if is_unsolicited { explain_rejection(data) } else { None };

        let written = match replacement {
            Some(response) => {
                Pin::new(&mut this.stream).poll_write(context, &response).map_ok(|_| data.len())
            }
            None => Pin::new(&mut this.stream).poll_write(context, data),
        };
        this.poll_written(context, written)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        data: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let written = Pin::new(&mut this.stream).poll_write_vectored(context, data);
        this.poll_written(context, written)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.signals.checks_peer.load(Ordering::Relaxed) {
            this.signals.checks_peer.store(false, Ordering::Relaxed);
            let socket = match &this.stream {
                Either::Left(plain) => plain,
                Either::Right(tls) => tls.get_ref().0,
            };
            if has_hung_up(socket) {
                return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
            }
        }

        let flushed = Pin::new(&mut this.stream).poll_flush(context);
        if flushed.is_pending() {
            // TLS has its own write buffer.
            return this.poll_blocked(context, this.idle);
        }

        this.blocked_since = None;
        if this.signals.requests() == 0 {
            this.signals.owes_response.store(false, Ordering::Relaxed);
        }
        flushed
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if !this.is_shut_down {
            let Poll::Ready(ended) = Pin::new(&mut this.stream).poll_shutdown(context) else {
                // The client isn't reading, so the TLS `close_notify` can't be sent.
                return this.poll_blocked(context, LINGER);
            };
            ended?;
            this.is_shut_down = true;
            this.timer.as_mut().reset(Instant::now() + LINGER);
        }

        // Lingering close: discard what the client is still sending.
        while this.signals.is_sending() && this.timer.as_mut().poll(context).is_pending() {
            let mut discarded = [0; 4096];
            let mut buffer = ReadBuf::new(&mut discarded);
            let read = ready!(Pin::new(&mut this.stream).poll_read(context, &mut buffer));
            if read.is_err() || buffer.filled().is_empty() {
                break;
            }
        }
        Poll::Ready(Ok(()))
    }
}
