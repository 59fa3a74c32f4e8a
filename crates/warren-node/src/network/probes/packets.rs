//! The probes themselves: a DNS query, and datagrams that another probe namespace echoes.

use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;
use tokio::net::UdpSocket;
use tokio::time::timeout;
use warren_drivers::network::kernel::probe_namespace::{ECHO_PORT, ProbeNamespace};

/// How often a probe is sent, and how long each attempt waits for the reply.
const ATTEMPTS: usize = 3;
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(600);

/// The size of the IPv4 and UDP headers.
const HEADER_BYTES: usize = 28;

/// Which packets get to a peer and back.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Delivery {
    All,
    OnlySmall,
    /// They reach the peer's DNS server, so the tunnel works, but not its containers.
    OnlyToNode,
    Nothing,
}

/// Whether a DNS server responds at all to a query for the SOA record of `zone`.
pub(super) async fn dns(
    namespace: &ProbeNamespace,
    server: Ipv4Addr,
    zone: &str,
) -> io::Result<bool> {
    // A header with one question (RFC 1035, section 4.1), its name, and then type 6 in class 1.
    let mut query = vec![0, 1, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0];
    for label in zone.split('.') {
        query.push(u8::try_from(label.len()).map_err(io::Error::other)?);
        query.extend(label.bytes());
    }
    query.extend([0, 0, 6, 0, 1]);
    exchange(namespace, server, 53, &query).await
}

/// Whether a small packet comes back.
pub(super) async fn echo(namespace: &ProbeNamespace, address: Ipv4Addr) -> io::Result<bool> {
    exchange(namespace, address, ECHO_PORT, &[0]).await
}

/// Whether a packet as large as the MTU comes back.
pub(super) async fn full_size_echo(
    namespace: &ProbeNamespace,
    address: Ipv4Addr,
) -> io::Result<bool> {
    let payload = vec![0; (namespace.mtu as usize).saturating_sub(HEADER_BYTES)];
    exchange(namespace, address, ECHO_PORT, &payload).await
}

/// Echoes the datagrams of the senders that `is_prober` accepts. Never returns.
pub(super) async fn serve_echo(socket: &UdpSocket, is_prober: impl Fn(Ipv4Addr) -> bool) {
    let mut buffer = vec![0; usize::from(u16::MAX)];
    loop {
        let Ok((length, sender)) = socket.recv_from(&mut buffer).await else { continue };

        // Two echo servers would pass one forged packet back and forth forever.
        if let IpAddr::V4(address) = sender.ip()
            && sender.port() != ECHO_PORT
            && is_prober(address)
        {
            let _ = socket.try_send_to(&buffer[..length], sender);
        }
    }
}

/// Whether `payload` gets a reply. An error means that it couldn't be tried.
async fn exchange(
    namespace: &ProbeNamespace,
    address: Ipv4Addr,
    port: u16,
    payload: &[u8],
) -> io::Result<bool> {
    // Firewalls let established flows pass, so each probe needs a new source port.
    let socket = namespace.bind(0).await?;
    socket.connect((address, port)).await?;

    for _ in 0..ATTEMPTS {
        let reply = async {
            // After an ICMP error, the attempt takes its full time too, or a short outage would use
            // up all of them.
            if socket.send(payload).await.is_err() || socket.recv(&mut [0]).await.is_err() {
                std::future::pending::<()>().await;
            }
        };
        if timeout(ATTEMPT_TIMEOUT, reply).await.is_ok() {
            return Ok(true);
        }
    }
    Ok(false)
}
