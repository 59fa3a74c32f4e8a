//! Accepts connections and distributes them to the threads.

use super::access_log::Entry;
use super::clients::ConnectionSlot;
use super::reason::Reason;
use super::worker::{Job, Worker};
use super::{http, ingress, proxy_protocol, tcp};
use std::io::{self, Write};
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use tokio_util::either::Either;
use warren_core::objects::node::VIRTUAL_POOL;
use warren_core::spec::{AppProtocol, Protocol, ProxyProtocol};
use warren_wire::internal::SocketUse;

/// Backoff after a failed accept, which means the process is out of file descriptors.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);
/// How long to wait for HTTP/2's preface, which clients send at once. A client that stays silent is
/// served as HTTP/1, whose idle timeout then applies.
const PREFACE_TIMEOUT: Duration = Duration::from_secs(1);

/// Accepts connections on one socket and distributes them round-robin. If each thread accepted its
/// own, one could end up with most of them.
pub(super) async fn accept(
    listener: std::net::TcpListener,
    address: SocketAddr,
    socket_use: SocketUse,
    threads: Arc<[mpsc::Sender<Job>]>,
) {
    let listener = match TcpListener::from_std(listener) {
        Ok(listener) => listener,
        Err(error) => return tracing::error!(%error, %address, "cannot watch a published port"),
    };

    for thread in threads.iter().cycle() {
        let accepted = listener.accept().await;
        match accepted.and_then(|(stream, client)| Ok((stream.into_std()?, client))) {
            Ok((stream, client)) => {
                let job: Job = Box::new(move |worker| {
                    spawn_connection(worker, stream, client, address, socket_use)
                });
                // While a thread is behind, the next clients wait in the kernel's backlog.
                if thread.send(job).await.is_err() {
                    tracing::debug!(%client, %address, "the thread for a connection has ended");
                }
            }
            Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
            Err(error) => {
                tracing::warn!(%error, %address, "cannot accept a connection");
                sleep(ACCEPT_BACKOFF).await;
            }
        }
    }
}

/// Starts serving a connection on the thread it was assigned to.
fn spawn_connection(
    worker: &Rc<Worker>,
    stream: std::net::TcpStream,
    client: SocketAddr,
    address: SocketAddr,
    socket_use: SocketUse,
) {
    let is_full = worker.clients.connections() >= worker.limits.connections;
    if is_full {
        worker.close_idle_clients();
    }
    let own_requests = 0;
    if is_full && !worker.clients.make_room(client.ip(), own_requests, worker.limits.long_wait) {
        return reject(worker, stream, client, address, socket_use);
    }

    let slot = worker.clients.register(client.ip());
    if matches!(socket_use, SocketUse::IngressHttp | SocketUse::IngressHttps) {
        let serving = ingress::serve(
            Rc::clone(worker),
            Rc::clone(&slot),
            stream,
            client,
            address,
            socket_use,
        );
        worker.connections.spawn_local(slot.occupy(Box::pin(serving)));
    } else {
        let serving = serve(Rc::clone(worker), Rc::clone(&slot), stream, client, address);
        worker.connections.spawn_local(slot.occupy(Box::pin(serving)));
    }
}

/// Closes a connection for which the thread has no room.
fn reject(
    worker: &Worker,
    stream: std::net::TcpStream,
    client: SocketAddr,
    address: SocketAddr,
    socket_use: SocketUse,
) {
    let port = worker.port(address, Protocol::Tcp);
    worker.log(&port, &Entry::closed(client, Reason::Overload));
    worker.count_refusal(&port, Reason::Overload);

    let routes = worker.routes();
    let route = routes.find(address, Protocol::Tcp);
    let is_http = route.is_some_and(|route| route.app == AppProtocol::Http);
    if is_http || socket_use == SocketUse::IngressHttp {
        respond_overloaded(stream);
    }
}

/// Tells an HTTP client that there are too many connections, and closes this one. It doesn't wait
/// for the request, so the client may miss the response.
fn respond_overloaded(mut stream: std::net::TcpStream) {
    let response = Reason::Overload.raw_response("text/plain", Reason::Overload.text());
    // This never blocks, and a new connection's send buffer has room for it.
    let _ = stream.write_all(response.as_bytes());
}

/// Serves a connection using the service's protocol. `address` is the address that the client
/// connected to.
async fn serve(
    worker: Rc<Worker>,
    slot: Rc<ConnectionSlot>,
    stream: std::net::TcpStream,
    peer: SocketAddr,
    address: SocketAddr,
) {
    let Ok(mut stream) = TcpStream::from_std(stream) else { return };
    let port = worker.port(address, Protocol::Tcp);

    let routes = worker.routes();
    let Some(route) = routes.find(address, Protocol::Tcp) else {
        return worker.log(&port, &Entry::closed(peer, Reason::NotPublished));
    };
    let mut app = route.app;
    let proxy_mode = route.port.options.proxy_protocol;
    let is_trusted = route.trusts(peer.ip());
    // Release the routes now, because the connection may long outlive them.
    drop(routes);

    let mut client = peer;
    if matches!(proxy_mode, ProxyProtocol::Accept | ProxyProtocol::Both) {
        let source = proxy_protocol::read(&mut stream);
        match timeout(worker.limits.request_head, source).await {
            Ok(Ok(source)) if is_trusted => client = source.unwrap_or(peer),
            _ => return worker.log(&port, &Entry::closed(peer, Reason::BadRequest)),
        }
    }

    // Routed ports are HTTP/1, but other services may call them with gRPC, so pass HTTP/2 through
    // as TCP. That bypasses no guard, because virtual addresses have none.
    let is_internal = matches!(address.ip(), IpAddr::V4(to) if VIRTUAL_POOL.contains(&to));
    if app == AppProtocol::Http && is_internal && opens_with_http2(&stream).await {
        app = AppProtocol::Tcp;
    }

    match app {
        AppProtocol::Http | AppProtocol::Http2 => {
            let stream = Either::Left(stream);
            let is_http2 = app == AppProtocol::Http2;
            http::serve(worker, slot, port, client, stream, is_http2, SocketUse::Published).await;
        }
        AppProtocol::Tcp | AppProtocol::Udp => {
            if port.route(&worker.routes()).is_some_and(|route| !route.allows(client.ip())) {
                return worker.log(&port, &Entry::closed(client, Reason::Forbidden));
            }
            let sends_header = matches!(proxy_mode, ProxyProtocol::Send | ProxyProtocol::Both);
            tcp::serve(&worker, &port, client, stream, sends_header).await;
        }
    }
}

/// Whether a client starts with the connection preface of HTTP/2 (RFC 9113, section 3.4). Consumes
/// nothing. Clients write the preface in one piece, so the first read is enough.
async fn opens_with_http2(stream: &TcpStream) -> bool {
    let mut method = [0; 4];
    let _ = timeout(PREFACE_TIMEOUT, stream.peek(&mut method)).await;
    method == *b"PRI "
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn burst_of_connections_waits_for_a_busy_thread() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        let address = listener.local_addr().unwrap();
        let clients = [(); 5].map(|()| std::net::TcpStream::connect(address).unwrap());

        let (thread, mut jobs) = mpsc::channel(1);
        tokio::spawn(accept(listener, address, SocketUse::Published, Arc::new([thread])));

        for _ in &clients {
            let job = timeout(Duration::from_mins(1), jobs.recv()).await;
            assert!(matches!(job, Ok(Some(_))), "a connection was dropped");
        }
    }
}
