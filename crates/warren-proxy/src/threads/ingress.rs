//! Accepts connections on ports 80 and 443, which all routes share. Requests are routed to a
//! service by hostname and path; see `http::route_lookup`.

use super::access_log::Entry;
use super::clients::ConnectionSlot;
use super::http;
use super::reason::Reason;
use super::worker::Worker;
use crate::certificates::HTTP2;
use std::net::SocketAddr;
use std::rc::Rc;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_util::either::Either;
use warren_core::spec::Protocol;
use warren_wire::internal::SocketUse;

/// Serves a connection. `address` is the address that the client connected to.
pub(super) async fn serve(
    worker: Rc<Worker>,
    slot: Rc<ConnectionSlot>,
    stream: std::net::TcpStream,
    mut client: SocketAddr,
    address: SocketAddr,
    socket_use: SocketUse,
) {
    let Ok(mut stream) = TcpStream::from_std(stream) else { return };
    let port = worker.port(address, Protocol::Tcp);

    if worker.routes().expects_proxy_header(client.ip()) {
        match timeout(worker.limits.request_head, super::proxy_protocol::read(&mut stream)).await {
            Ok(Ok(source)) => client = source.unwrap_or(client),
            Ok(Err(_)) | Err(_) => {
                return worker.log(&port, &Entry::closed(client, Reason::BadRequest));
            }
        }
    }

    if socket_use == SocketUse::IngressHttp {
        let is_http2 = false;
        let stream = Either::Left(stream);
        return http::serve(worker, slot, port, client, stream, is_http2, socket_use).await;
    }

    let accepted = timeout(worker.limits.request_head, worker.shared.tls.accept(stream)).await;
    let Ok(Ok(stream)) = accepted else {
        // Usually this means that no certificate matches the client's SNI.
        return worker.log(&port, &Entry::closed(client, Reason::Handshake));
    };
    // HTTP/1 needs no ALPN.
    let is_http2 = stream.get_ref().1.alpn_protocol() == Some(HTTP2);
    http::serve(worker, slot, port, client, Either::Right(Box::new(stream)), is_http2, socket_use)
        .await;
}
