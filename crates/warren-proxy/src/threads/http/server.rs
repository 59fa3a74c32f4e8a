//! Serves HTTP to one client.

use super::client_stream::{ClientStream, Transport};
use super::exchange::{Client, Exchange};
use super::forward;
use super::upload::Upload;
use super::upstream::HEAD_MAX;
use crate::threads::access_log::Entry;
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
use warren_wire::v1::SocketUse;

/// The most requests in progress on one HTTP/2 connection.
const STREAMS_MAX: u32 = 200;
/// How much of an upload may wait until its task reads it. 256 KiB are enough for 5 MB/s from a client 50 ms away.
const UPLOAD_WINDOW: u32 = 256 * 1024;
/// The same for all uploads of a connection. Otherwise, a few hundred clients could fill the memory. Go's HTTP server
/// has this limit too, and so have Caddy and Traefik.
const UPLOADS_WINDOW: u32 = 1024 * 1024;
/// How much of an answer may wait until the client reads it.
const ANSWER_BUFFER: usize = 64 * 1024;
/// How many requests a client may reset before Warren has looked at them. Then the connection ends, as with HTTP/2
/// rapid reset (CVE-2023-44487).
const RESETS_MAX: usize = 20;

/// Serves one connection of a client until it ends. `entrance` is the kind of port at which it has arrived.
pub(in crate::threads) async fn serve(
    worker: Rc<Worker>,
    port: Rc<Port>,
    address: SocketAddr,
    stream: Transport,
    is_http2: bool,
    entrance: SocketUse,
) {
    let client = Rc::new(Client::new(worker, port, address, entrance));
    let limits = &client.worker.limits;
    let stream = ClientStream::new(stream, Arc::clone(&client.signals), is_http2, limits);
    let stream = TokioIo::new(stream);
    let service = service_fn(|request| {
        // Not in `answer`, which begins later: the stream must know about the request at once.
        let exchange = Exchange::new(Rc::clone(&client), &request);
        let request = request.map(|body| Upload::new(body, Rc::clone(&exchange.progress)));
        // All three are in boxes, because they are large and are moved many times.
        Box::pin(forward::answer(Box::new(exchange), Box::new(request)))
    });
    let result = if is_http2 {
        let executor = LocalExecutor(client.worker.background.clone());
        let connection = http2::Builder::new(executor)
            .max_concurrent_streams(STREAMS_MAX)
            .max_pending_accept_reset_streams(RESETS_MAX)
            .max_header_list_size(HEAD_MAX.into())
            .initial_stream_window_size(UPLOAD_WINDOW)
            .initial_connection_window_size(UPLOADS_WINDOW)
            .max_send_buf_size(ANSWER_BUFFER)
            .serve_connection(stream, service);
        drive(&client, connection, |connection| connection.graceful_shutdown()).await
    } else {
        // Not `pipeline_flush`: with it, hyper would keep all that a slow client has not read yet in memory. Without
        // `writev`, head and body also go out together. The buffer may become larger than its limit, so heads have one
        // of their own.
        let connection = http1::Builder::new()
            .header_read_timeout(None::<Duration>)
            .max_buf_size(HEAD_MAX.into())
            .max_header_size(HEAD_MAX.into())
            .writev(false)
            .serve_connection(stream, service)
            .with_upgrades();
        // hyper would close an idle connection at once, even if a request is on its way. The stream and `answer` are
        // more careful.
        drive(&client, connection, |_| {}).await
    };
    if result.is_err_and(|error| error.is_parse()) {
        // hyper has refused the request.
        let entry = Entry::closed(client.address, Reason::BadRequest);
        client.worker.log(&client.port, &entry);
    }
}

/// Runs a connection. When it leads nowhere any longer, or when this process retires, `close` asks the client to open a
/// new one. When there are too many clients, the connection ends only if it is idle.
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
