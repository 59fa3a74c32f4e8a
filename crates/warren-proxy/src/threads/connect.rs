//! TCP connection setup and state.

use futures::FutureExt as _;
use nix::sys::socket::{setsockopt, sockopt};
use socket2::{SockRef, TcpKeepalive};
use std::io;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::os::fd::AsFd;
use std::time::Duration;
use tokio::io::Interest;
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::timeout;

/// TCP keepalive idle time and probe interval. The kernel drops the connection after three
/// unanswered probes, so a stream detects a dead peer within two minutes.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(30);
/// TCP keepalive probe count.
const KEEPALIVE_PROBES: u32 = 3;

/// Connects to a task.
///
/// # Errors
/// The task refuses the connection, or does not accept it within `limit`.
pub(super) async fn connect(address: SocketAddrV4, limit: Duration) -> io::Result<TcpStream> {
    let stream = timeout(limit, TcpStream::connect(address)).await??;
    tune(SockRef::from(&stream))?;
    Ok(stream)
}

/// Like [`connect`], but the task sees `source` as its peer, if this process has `CAP_NET_RAW`.
///
/// # Errors
/// The same. A failed connection isn't retried from the node's own address, which many servers
/// trust.
pub(super) async fn connect_from(
    source: Ipv4Addr,
    address: SocketAddrV4,
    limit: Duration,
) -> io::Result<TcpStream> {
    let socket = TcpSocket::new_v4()?;
    // Leave the port to `connect`, which can reuse one that another destination has.
    setsockopt(&socket, sockopt::IpBindAddressNoPort, &true)?;
    bind_transparent(&socket, source)?;

    let stream = timeout(limit, socket.connect(address.into())).await??;
    tune(SockRef::from(&stream))?;
    Ok(stream)
}

/// Binds a socket to a client's address. That takes `CAP_NET_RAW`, without which the socket stays
/// unbound.
pub(super) fn bind_transparent(socket: &impl AsFd, source: Ipv4Addr) -> io::Result<()> {
    let socket = SockRef::from(socket);
    match socket.set_ip_transparent_v4(true) {
        Ok(()) => socket.bind(&SocketAddrV4::new(source, 0).into()),
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(()),
        Err(error) => Err(error),
    }
}

/// Enables `TCP_NODELAY` and TCP keepalive. Accepted connections inherit both from their listener.
pub(super) fn tune(socket: SockRef<'_>) -> io::Result<()> {
    let alive = TcpKeepalive::new().with_time(KEEPALIVE_INTERVAL).with_interval(KEEPALIVE_INTERVAL);
    socket.set_tcp_keepalive(&alive.with_retries(KEEPALIVE_PROBES))?;
    socket.set_tcp_nodelay(true)
}

/// Whether the peer has closed or reset the connection, even if some of what it sent is still
/// unread.
pub(super) fn has_hung_up(stream: &TcpStream) -> bool {
    let readiness = tokio::task::unconstrained(stream.ready(Interest::READABLE)).now_or_never();
    readiness.is_some_and(|ready| ready.map_or(true, |ready| ready.is_read_closed()))
}
