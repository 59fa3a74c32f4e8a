//! Sends requests to tasks.

use super::failure::Failure;
use super::headers::has_connection_login;
use super::http2_stream::{self, Http2Body};
use super::pool::{Connection, Exclusive, Pool, STREAMS_MAX, Stream};
use super::task_stream::{TaskStream, TaskTransport};
use super::upload::{Progress, Upload};
use crate::threads::connect::connect;
use crate::threads::reason::Reason;
use crate::threads::task::Attempt;
use crate::threads::worker::Worker;
use http_body_util::Either;
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper::{Request, Response, Version};
use hyper_util::rt::TokioIo;
use socket2::SockRef;
use std::io;
use std::net::{IpAddr, SocketAddrV4};
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio_util::task::TaskTracker;

/// Maximum size of a request or response head. Other proxies allow from 8 KiB (nginx) to 60 KiB
/// (Envoy).
pub(super) const HEAD_MAX: u16 = u16::MAX;
/// The maximum number of header fields in an HTTP/1 response. hyper's default of 100 is too few for
/// applications that set many cookies or preload links. Requests keep the default: any other limit
/// costs two allocations per message.
const HEADERS_MAX: usize = 1000;

/// The per-stream flow-control window and send buffer for HTTP/2 upstreams. The connection window
/// covers all streams, so that a few clients that don't read can't block the rest. 128 KiB allows 1
/// Gbit/s on a local network.
const STREAM_WINDOW: u32 = 128 * 1024;
/// `TCP_USER_TIMEOUT` for HTTP/2 upstreams. By default the kernel would retransmit for 15 minutes,
/// during which new requests would keep using the connection to a dead machine.
const TCP_USER_TIMEOUT: Duration = Duration::from_secs(30);
/// How many reset streams an HTTP/2 upstream connection remembers. By default h2 remembers only 50,
/// for one second, and after 1,024 late frames for forgotten streams it closes the connection with
/// all its requests.
const CANCELED_REMEMBERED: usize = 1000;
/// How many pooled connections a request tries before opening a new one. A task may close them, or
/// refuse streams on them, at any time.
const REUSED_MAX: usize = 3;

/// An upstream response body, over HTTP/1 or HTTP/2.
pub(super) type TaskBody = Either<Incoming, Http2Body>;

/// Where and how a request is sent.
pub(super) struct Target {
    pub(super) address: SocketAddrV4,
    pub(super) is_http2: bool,
    pub(super) is_tls: bool,
    /// The client that sent the request.
    pub(super) client: IpAddr,
    /// Whether to open a new connection instead of using a pooled one.
    pub(super) is_fresh: bool,
    /// The PROXY protocol header, if the task expects one. It ties the connection to one client.
    pub(super) proxy_header: Option<Vec<u8>>,
    /// The response timeout.
    pub(super) timeout: Duration,
}

/// A task's response head, and the connection that the body will arrive on.
pub(super) struct UpstreamResponse {
    pub(super) response: Response<TaskBody>,
    pub(super) connection: Connection,
}

/// Sends a request to a task. `login` is the connection that the client has logged in on, if any.
pub(super) async fn send(
    worker: &Worker,
    attempt: &Attempt,
    target: &Target,
    mut request: Box<Request<Upload>>,
    progress: &Progress,
    mut login: Option<Exclusive>,
) -> Result<UpstreamResponse, Failure> {
    let connect_timeout = attempt.connect_timeout(&worker.limits);
    let mut reuse_count = 0;
    loop {
        let reused = match login.take() {
            Some(login) => Some(Connection::Http1(login)),
            None if reuse_count < REUSED_MAX => target.take_from(&worker.pool),
            None => None,
        };
        let is_new = reused.is_none();
        let mut connection = match reused {
            Some(reused) => reused,
            // Boxed, because few requests need this large future.
            None => match Box::pin(open(worker, &worker.pool, target, connect_timeout)).await {
                Ok(opened) => opened,
                Err(_) => return Err(Failure::unsent(request)),
            },
        };

        progress.restart();
        let result = tokio::select! {
            biased;
            result = connection.send(request, &worker.background) => result,
            () = timed_out(worker, attempt, progress, target.timeout) => {
                return Err(Failure::new(Reason::Timeout));
            }
        };

        match result {
            Ok(response) => return Ok(UpstreamResponse { response, connection }),
            // The task closed an idle or old connection, which isn't an error.
            Err(Failure { unsent: Some(unsent), .. }) if !is_new => request = unsent,
            Err(failure) => {
                let is_stale = !is_new && failure.reason != Reason::BadResponse;
                return Err(Failure { is_stale, ..failure });
            }
        }
        reuse_count += 1;
    }
}

/// Completes if the task hasn't responded within `limit`. The attempt is counted as slow long
/// before that; otherwise a version that never responds would look healthy for a minute.
async fn timed_out(worker: &Worker, attempt: &Attempt, progress: &Progress, limit: Duration) {
    progress.stalled(limit.min(worker.limits.long_wait)).await;
    if let Some(silence) = worker.silence_threshold(attempt)
        && silence < limit
    {
        progress.stalled(silence).await;
        if progress.is_with_task() {
            worker.record_silence(attempt);
        }

        progress.stalled(worker.limits.stall.clamp(silence, limit)).await;
        if progress.is_with_task() {
            attempt.note_hanging();
        }
    }
    progress.stalled(limit).await;
}

impl Target {
    /// Checks out a pooled connection to the task, if the request may use one.
    pub(super) fn take_from(&self, pool: &Pool) -> Option<Connection> {
        if self.proxy_header.is_some() || self.is_fresh {
            return None;
        }
        if self.is_http2 {
            pool.take_http2(self.address, self.client)
        } else {
            pool.take_http1(self.address)
        }
    }
}

/// Opens a connection to a task. Other requests can reuse it through `pool`.
pub(super) async fn open(
    worker: &Worker,
    pool: &Pool,
    target: &Target,
    connect_timeout: Duration,
) -> io::Result<Connection> {
    let mut stream = connect(target.address, connect_timeout).await?;
    if let Some(header) = &target.proxy_header {
        stream.write_all(header).await?;
    }
    if target.is_http2 {
        SockRef::from(&stream).set_tcp_user_timeout(Some(TCP_USER_TIMEOUT))?;
    }

    let stream = if target.is_tls {
        let connectors = &worker.shared.upstream_tls;
        let connector = if target.is_http2 { &connectors.http2 } else { &connectors.http1 };
        let handshake = connector.connect(IpAddr::from(*target.address.ip()).into(), stream);
        let stream = tokio::time::timeout(worker.limits.request_head, handshake).await??;
        TaskTransport::Right(Box::new(stream))
    } else {
        TaskTransport::Left(stream)
    };

    if target.is_http2 {
        handshake_http2(worker, pool, target, stream).await
    } else {
        handshake_http1(worker, target, stream).await
    }
}

async fn handshake_http2(
    worker: &Worker,
    pool: &Pool,
    target: &Target,
    stream: TaskTransport,
) -> io::Result<Connection> {
    let (sender, connection) = h2::client::Builder::new()
        .enable_push(false)
        .max_header_list_size(HEAD_MAX.into())
        .initial_max_send_streams(STREAMS_MAX as usize)
        .initial_window_size(STREAM_WINDOW)
        .initial_connection_window_size(STREAM_WINDOW * STREAMS_MAX)
        .max_send_buffer_size(STREAM_WINDOW as usize)
        .max_concurrent_reset_streams(CANCELED_REMEMBERED)
        .handshake(stream)
        .await
        .map_err(io::Error::other)?;
    worker.background.spawn_local(connection);

    let stream = Stream::new(sender, target.client);
    if target.proxy_header.is_none() {
        pool.share(target.address, &stream);
    }
    Ok(Connection::Http2(stream))
}

async fn handshake_http1(
    worker: &Worker,
    target: &Target,
    stream: TaskTransport,
) -> io::Result<Connection> {
    let (sender, connection) = http1::Builder::new()
        .max_buf_size(HEAD_MAX.into())
        .max_headers(HEADERS_MAX)
        // RFC 9112 (section 5.2) lets a proxy unfold these, and section 5.1 tells it to remove such
        // spaces.
        .allow_obsolete_multiline_headers_in_responses(true)
        .allow_spaces_after_header_name_in_responses(true)
        .handshake::<_, Upload>(TokioIo::new(TaskStream::new(stream)))
        .await
        .map_err(io::Error::other)?;

    let driver = worker.background.spawn_local(connection.with_upgrades()).abort_handle();
    let is_shared = target.proxy_header.is_none();
    Ok(Connection::Http1(Exclusive { sender, driver, is_shared, is_logged_in: false }))
}

impl Connection {
    /// Sends a request and returns the response head. The rest of the request body may be sent in
    /// the `background`.
    pub(super) async fn send(
        &mut self,
        request: Box<Request<Upload>>,
        background: &TaskTracker,
    ) -> Result<Response<TaskBody>, Failure> {
        match self {
            Self::Http1(open) => {
                open.is_logged_in |= has_connection_login(request.headers());
                let result = open.sender.try_send_request(*request).await;

                // Don't reuse a connection after an HTTP/1.0 response: hyper then downgrades to
                // HTTP/1.0, and drops request bodies of unknown length.
                let is_modern = |head: &Response<_>| head.version() == Version::HTTP_11;
                open.is_shared &= result.as_ref().is_ok_and(is_modern);

                let result = result.map_err(|mut error| match error.take_message() {
                    Some(request) => Failure::unsent(Box::new(request)),
                    None if error.error().is_parse() => Failure::new(Reason::BadResponse),
                    None => Failure::new(Reason::Reset),
                })?;
                Ok(result.map(Either::Left))
            }
            Self::Http2(stream) => {
                let result = http2_stream::send(&mut stream.sender, request, background).await?;
                Ok(result.map(Either::Right))
            }
        }
    }
}
