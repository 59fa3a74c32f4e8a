//! Sends requests to tasks.

use super::failure::Failure;
use super::http2_stream::{self, Http2Body};
use super::pool::{Connection, Exclusive, Pool, STREAMS_MAX, Stream};
use super::task_stream::TaskStream;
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

/// The largest head of a request or an answer. Others allow 8 KiB (nginx) to 60 KiB (Envoy).
pub(super) const HEAD_MAX: u16 = u16::MAX;
/// How much of each body may wait in an HTTP/2 connection to a task until the other side reads it. The connection has
/// room for all its streams: otherwise, a few clients that do not read would block the others. 128 KiB are enough for a
/// gigabit per second in a local network.
const STREAM_WINDOW: u32 = 128 * 1024;
/// How long a task's machine may take to acknowledge what an HTTP/2 connection sends. The kernel would wait 15 minutes,
/// and all that time further requests would use the connection to a machine that is gone.
const ACKNOWLEDGED_WITHIN: Duration = Duration::from_secs(30);
/// How many canceled requests an HTTP/2 connection to a task remembers. By default, h2 remembers only 50 for a second,
/// and after 1,024 late frames of forgotten ones it ends the connection with all its requests.
const CANCELED_REMEMBERED: usize = 1000;
/// How many open connections a request tries before it gets a new one. A task may close them, or refuse requests on
/// them, at any time.
const REUSED_MAX: usize = 3;

/// The body of an answer, over HTTP/1 or HTTP/2.
pub(super) type TaskBody = Either<Incoming, Http2Body>;

/// Where and how a request is sent.
pub(super) struct Target {
    pub(super) address: SocketAddrV4,
    pub(super) is_http2: bool,
    /// Who has sent the request.
    pub(super) client: IpAddr,
    /// Whether the request needs a connection that no other has used.
    pub(super) is_fresh: bool,
    /// The header of the PROXY protocol, if the task wants one. Then the connection belongs to one client.
    pub(super) proxy_header: Option<Vec<u8>>,
    /// How long the task has for its answer.
    pub(super) limit: Duration,
}

/// Sends a request to a task. Returns the head of the answer, and the connection that the rest of it comes from.
pub(super) async fn send(
    worker: &Worker,
    attempt: &Attempt,
    target: &Target,
    mut request: Box<Request<Upload>>,
    progress: &Progress,
) -> Result<(Response<TaskBody>, Connection), Failure> {
    let mut tried = 0;
    loop {
        let known = if tried < REUSED_MAX { target.take_from(&worker.pool) } else { None };
        let is_new = known.is_none();
        let mut connection = match known {
            Some(known) => known,
            // In a box, because few requests need this large future.
            None => match Box::pin(open(worker, &worker.pool, target)).await {
                Ok(opened) => opened,
                Err(_) => return Err(Failure::unsent(request)),
            },
        };
        progress.restart();
        let answer = tokio::select! {
            biased;
            answer = connection.send(request, &worker.background) => answer,
            () = timed_out(worker, attempt, progress, target.limit) => {
                return Err(Failure::new(Reason::Timeout));
            }
        };
        match answer {
            Ok(response) => return Ok((response, connection)),
            // The task has ended the connection because it was idle or old. That is no error.
            Err(Failure { unsent: Some(unsent), .. }) if !is_new => request = unsent,
            Err(failure) => return Err(Failure { is_stale: !is_new, ..failure }),
        }
        tried += 1;
    }
}

/// Returns when the task has not answered within `limit`. Long before that, the attempt counts as slow. Otherwise, a
/// version that never answers would look healthy for a minute.
async fn timed_out(worker: &Worker, attempt: &Attempt, progress: &Progress, limit: Duration) {
    progress.stalled(limit.min(worker.limits.long_wait)).await;
    if let Some(patience) = worker.patience(attempt).filter(|patience| *patience < limit) {
        progress.stalled(patience).await;
        if progress.is_with_task() {
            attempt.note_hanging();
        }
    }
    progress.stalled(limit).await;
}

impl Target {
    /// Takes an open connection to the task, if the request may use one.
    pub(super) fn take_from(&self, pool: &Pool) -> Option<Connection> {
        if self.proxy_header.is_some() || self.is_fresh {
            return None;
        }
        match self.is_http2 {
            true => pool.take_http2(self.address, self.client),
            false => pool.take_http1(self.address),
        }
    }
}

/// Opens a connection to a task. Other requests can use it, if they get it from `pool`.
pub(super) async fn open(worker: &Worker, pool: &Pool, target: &Target) -> io::Result<Connection> {
    let mut stream = connect(target.address, worker.limits.connect).await?;
    if let Some(header) = &target.proxy_header {
        stream.write_all(header).await?;
    }
    if target.is_http2 {
        SockRef::from(&stream).set_tcp_user_timeout(Some(ACKNOWLEDGED_WITHIN))?;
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
        return Ok(Connection::Http2(stream));
    }
    let (sender, connection) = http1::Builder::new()
        .max_buf_size(HEAD_MAX.into())
        .handshake::<_, Upload>(TokioIo::new(TaskStream::new(stream)))
        .await
        .map_err(io::Error::other)?;
    let end = worker.background.spawn_local(connection.with_upgrades()).abort_handle();
    let is_shared = target.proxy_header.is_none();
    Ok(Connection::Http1(Exclusive { sender, end, is_shared }))
}

impl Connection {
    /// Sends a request. Returns the head of the answer. The rest of the request may be sent in the `background`.
    pub(super) async fn send(
        &mut self,
        request: Box<Request<Upload>>,
        background: &TaskTracker,
    ) -> Result<Response<TaskBody>, Failure> {
        match self {
            Self::Http1(open) => {
                let answer = open.sender.try_send_request(*request).await;
                // After an answer in HTTP/1.0, hyper also sends in HTTP/1.0, and drops a body without a length.
                let is_modern = |head: &Response<_>| head.version() == Version::HTTP_11;
                open.is_shared &= answer.as_ref().is_ok_and(is_modern);
                let answer = answer.map_err(|mut error| match error.take_message() {
                    Some(request) => Failure::unsent(Box::new(request)),
                    None => Failure::new(Reason::Reset),
                })?;
                Ok(answer.map(Either::Left))
            }
            Self::Http2(stream) => {
                let answer = http2_stream::send(&mut stream.sender, request, background).await?;
                Ok(answer.map(Either::Right))
            }
        }
    }
}
