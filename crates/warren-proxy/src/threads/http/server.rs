//! Serves HTTP to one client.

use super::client_stream::{ClientStream, Transport};
use super::exchange::{Client, Exchange};
use super::forward;
use super::upload::Upload;
use super::upstream::HEAD_MAX;
use crate::threads::access_log::Entry;
use crate::threads::clients::ConnectionSlot;
use crate::threads::port::Port;
use crate::threads::reason::Reason;
use crate::threads::worker::Worker;
use hyper::rt::Executor;
use hyper::server::conn::{http1, http2};
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use std::future::poll_fn;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::task::TaskTracker;
use warren_wire::internal::SocketUse;

/// Maximum concurrent streams per HTTP/2 connection.
const STREAMS_MAX: u32 = 200;
/// The per-stream flow-control window, which limits how much of an upload is buffered until the
/// task reads it. 256 KiB allows 5 MB/s from a client 50ms away.
const UPLOAD_WINDOW: u32 = 256 * 1024;
/// The connection-level window. Without it, a few hundred clients could exhaust memory. Go's HTTP
/// server uses the same limit, and so do Caddy and Traefik.
const UPLOADS_WINDOW: u32 = 1024 * 1024;
/// How much of a response is buffered until the client reads it.
const RESPONSE_BUFFER: usize = 64 * 1024;
/// How many streams a client may reset before Warren has accepted them. Beyond that the connection
/// is closed, to mitigate HTTP/2 rapid reset (CVE-2023-44487).
const RESETS_MAX: usize = 20;

/// Serves a client connection until it closes. `socket_use` is the kind of port that it arrived on.
pub(in crate::threads) async fn serve(
    worker: Rc<Worker>,
    slot: Rc<ConnectionSlot>,
    port: Rc<Port>,
    address: SocketAddr,
    stream: Transport,
    is_http2: bool,
    socket_use: SocketUse,
) {
    let client = Rc::new(Client::new(worker, slot, port, address, socket_use));
    let limits = &client.worker.limits;
    let stream = ClientStream::new(stream, Arc::clone(&client.signals), is_http2, limits);
    let stream = TokioIo::new(stream);
    let service = service_fn(|request| {
        // This can't wait until `handle` is polled: the stream must learn about the request
        // immediately.
        let exchange = Exchange::new(Rc::clone(&client), &request);
        let request = request.map(|body| Upload::new(body, Rc::clone(&exchange.progress)));
        // All three are boxed, because they're large and moved many times.
        Box::pin(forward::handle(Box::new(exchange), Box::new(request)))
    });

    let result = if is_http2 {
        let executor = LocalExecutor(client.worker.background.clone());
        let connection = http2::Builder::new(executor)
            .max_concurrent_streams(STREAMS_MAX)
            .max_pending_accept_reset_streams(RESETS_MAX)
            .max_header_list_size(HEAD_MAX.into())
            .initial_stream_window_size(UPLOAD_WINDOW)
            .initial_connection_window_size(UPLOADS_WINDOW)
            .max_send_buf_size(RESPONSE_BUFFER)
            .serve_connection(stream, service);
        drive(&client, connection, |connection| connection.graceful_shutdown()).await
    } else {
        // Don't enable `pipeline_flush`: hyper would buffer everything that a slow client hasn't
        // read yet. With `writev` off, head and body still go out in one write. The buffer can grow
        // beyond its limit, so heads have their own.
        let connection = http1::Builder::new()
            .header_read_timeout(None::<Duration>)
            .max_buf_size(HEAD_MAX.into())
            .max_header_size(HEAD_MAX.into())
            .writev(false)
            .serve_connection(stream, service)
            .with_upgrades();
        // hyper's graceful shutdown would close an idle connection immediately, even with a request
        // on its way. `ClientStream` and `handle` are more careful.
        drive(&client, connection, |_| {}).await
    };

    if let Err(error) = result
        && error.is_parse()
    {
        // hyper rejected the request. Only its error message distinguishes a bad URL from other
        // parse errors.
        let is_url = error.to_string().contains("URI");
        let reason = if is_url { Reason::BadUrl } else { Reason::BadRequest };
        client.worker.log(&client.port, &Entry::closed(client.address, reason));
    }
}

/// Drives a connection. If its port no longer routes anywhere or this process is retiring, `close`
/// asks the client to reconnect. If there are too many clients, the connection is only closed while
/// idle.
async fn drive<C: Future<Output = hyper::Result<()>>>(
    client: &Client,
    connection: C,
    close: impl FnOnce(Pin<&mut C>),
) -> hyper::Result<()> {
    let mut connection = pin!(connection);
    for end in [&client.worker.crowded(), &client.worker.closing] {
        tokio::select! {
            biased;
            result = connection.as_mut() => return result,
            () = poll_fn(|_| client.poll_dismissed()) => break,
            () = end.cancelled() => client.signals.end(),
        }
    }
    close(connection.as_mut());
    connection.await
}

/// Runs the streams of an HTTP/2 connection on the same thread.
#[derive(Clone)]
struct LocalExecutor(TaskTracker);

impl<F> Executor<F> for LocalExecutor
where
    F: Future + 'static,
    F::Output: 'static,
{
    fn execute(&self, future: F) {
        self.0.spawn_local(future);
    }
}
