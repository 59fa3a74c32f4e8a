//! Connects the node's probes from ports of their own, so that conntrack can tell them from a
//! task's real clients.

use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, SocketAddr};
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicU16, Ordering};
use tokio::net::{TcpSocket, TcpStream};

/// The source ports of probes. By default, Linux only chooses ephemeral ports below these.
const PROBE_PORTS: RangeInclusive<u16> = 61_000..=65_095;
/// How many of them a probe tries.
const ATTEMPTS: u32 = 4;

/// Counts the probes, so that each takes the next port.
static NEXT: AtomicU16 = AtomicU16::new(0);

/// Connects to a task. If the ports are taken, it uses any, and the probe then passes for a client.
pub(crate) async fn connect(target: SocketAddr) -> io::Result<TcpStream> {
    if !target.is_ipv4() {
        return TcpStream::connect(target).await;
    }

    let port_count = PROBE_PORTS.end() - PROBE_PORTS.start() + 1;
    for _ in 0..ATTEMPTS {
        let port = PROBE_PORTS.start() + NEXT.fetch_add(1, Ordering::Relaxed) % port_count;
        let socket = TcpSocket::new_v4()?;
        socket.set_reuseaddr(true)?;
        if socket.bind((Ipv4Addr::UNSPECIFIED, port).into()).is_err() {
            continue;
        }

        match socket.connect(target).await {
            // An earlier connection from this port to the same target is still in TIME_WAIT.
            Err(error) if error.kind() == ErrorKind::AddrNotAvailable => {}
            result => return result,
        }
    }
    TcpStream::connect(target).await
}

/// The source ports that only probes use. `None` if this machine gives them to other connections
/// too.
pub(crate) fn reserved_ports() -> Option<RangeInclusive<u16>> {
    let ephemeral = std::fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range").ok()?;
    let last: u16 = ephemeral.split_whitespace().last()?.parse().ok()?;
    (last < *PROBE_PORTS.start()).then_some(PROBE_PORTS)
}
