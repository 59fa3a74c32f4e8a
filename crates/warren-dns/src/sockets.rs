//! The sockets for one address. A privileged process binds them and passes them to the process that
//! serves them.

use crate::error::BindError;
use socket2::{Domain, Protocol, Socket, Type};
use std::io;
use std::net::SocketAddr;
use std::num::NonZeroUsize;
use std::os::fd::OwnedFd;

/// The TCP listen backlog.
const BACKLOG: i32 = 128;
/// Maximum attempts to find an ephemeral port that's free for both UDP and TCP.
const FREE_PORT_TRIES: usize = 16;
/// The requested receive buffer size, enough for a burst of a few thousand queries while both cores
/// are busy. The kernel grants less if `net.core.rmem_max` is lower.
const RECEIVE_BYTES: usize = 1 << 20;

/// The bound sockets for one address: one for TCP, and one or more for UDP, across which
/// `SO_REUSEPORT` spreads clients. Other processes may hold copies.
#[derive(Debug)]
pub struct Sockets {
    address: SocketAddr,
    pub(crate) tcp: Socket,
    pub(crate) udp: Vec<Socket>,
}

impl Sockets {
    /// Binds an address for UDP and TCP, with one UDP socket per worker. The address doesn't have
    /// to exist yet, like that of a bridge before its first container. Port 0 selects a free port.
    /// Answers are sent from the bound address, so if a machine has several addresses in one
    /// network, bind each of them instead of `0.0.0.0`.
    ///
    /// # Errors
    /// The address cannot be bound.
    pub fn bind(address: SocketAddr, workers: NonZeroUsize) -> Result<Self, BindError> {
        let mut tries = if address.port() == 0 { FREE_PORT_TRIES } else { 1 };
        loop {
            tries -= 1;
            match Self::bind_once(address, workers) {
                Err(error) if tries > 0 && error.source.kind() == io::ErrorKind::AddrInUse => {}
                bound => return bound,
            }
        }
    }

    /// Binds TCP first. Its port is not shared, so a second server on this address fails to start.
    fn bind_once(address: SocketAddr, workers: NonZeroUsize) -> Result<Self, BindError> {
        let refuse = |transport| move |source| BindError { address, transport, source };
        let tcp = tcp_socket(address).map_err(refuse("tcp"))?;
        let address = address_of(&tcp).map_err(refuse("tcp"))?;
        let udp: io::Result<Vec<_>> = (0..workers.get()).map(|_| udp_socket(address)).collect();
        Ok(Self { address, tcp, udp: udp.map_err(refuse("udp"))? })
    }

    /// The address, with its port.
    #[must_use]
    pub const fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the file descriptors: TCP first, then UDP.
    #[must_use]
    pub fn into_fds(self) -> Vec<OwnedFd> {
        [self.tcp].into_iter().chain(self.udp).map(OwnedFd::from).collect()
    }

    /// Reassembles the sockets from their file descriptors, in any order.
    ///
    /// # Errors
    /// A descriptor isn't a bound socket, the sockets have different addresses, or there is not
    /// exactly one listening TCP socket and at least one UDP socket.
    pub fn from_fds(fds: impl IntoIterator<Item = OwnedFd>) -> io::Result<Self> {
        let refuse = |problem: &str| io::Error::new(io::ErrorKind::InvalidInput, problem);

        let mut tcp = Vec::new();
        let mut udp = Vec::new();
        for fd in fds {
            let socket = Socket::from(fd);
            match socket.r#type()? {
                Type::DGRAM => udp.push(socket),
                Type::STREAM if socket.is_listener()? => tcp.push(socket),
                _ => return Err(refuse("a socket neither listens for TCP nor receives UDP")),
            }
        }
        if tcp.len() != 1 || udp.is_empty() {
            return Err(refuse("not one TCP socket and at least one for UDP"));
        }

        let tcp = tcp.remove(0);
        let address = address_of(&tcp)?;
        for socket in &udp {
            if address_of(socket)? != address {
                return Err(refuse("the sockets have different addresses"));
            }
        }
        Ok(Self { address, tcp, udp })
    }
}

fn address_of(socket: &Socket) -> io::Result<SocketAddr> {
    let address = socket.local_addr()?.as_socket();
    address.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidInput, "not an internet socket"))
}

fn tcp_socket(address: SocketAddr) -> io::Result<Socket> {
    let socket = socket(address, Type::STREAM, Protocol::TCP)?;
    // After a restart, don't wait for the previous process's connections to leave `TIME_WAIT`.
    socket.set_reuse_address(true)?;
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    Ok(socket)
}

fn udp_socket(address: SocketAddr) -> io::Result<Socket> {
    let socket = socket(address, Type::DGRAM, Protocol::UDP)?;
    socket.set_reuse_port(true)?;
    socket.set_recv_buffer_size(RECEIVE_BYTES)?;
    socket.bind(&address.into())?;
    Ok(socket)
}

/// Creates a socket with `IP_FREEBIND`, so that it can bind an address that the machine doesn't
/// have yet.
fn socket(address: SocketAddr, kind: Type, protocol: Protocol) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(address), kind, Some(protocol))?;
    if address.is_ipv4() {
        socket.set_freebind_v4(true)?;
    } else {
        socket.set_only_v6(true)?;
        socket.set_freebind_v6(true)?;
    }
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bound(workers: usize) -> Sockets {
        let any = SocketAddr::from(([127, 0, 0, 1], 0));
        Sockets::bind(any, NonZeroUsize::new(workers).unwrap()).unwrap()
    }

    #[test]
    fn sockets_round_trip_through_fds_in_any_order() {
        let sockets = bound(3);
        let address = sockets.address();
        let mut fds = sockets.into_fds();
        assert_eq!(fds.len(), 4);
        fds.reverse();
        let back = Sockets::from_fds(fds).unwrap();
        assert_eq!((back.address(), back.udp.len()), (address, 3));
    }

    #[test]
    fn only_the_sockets_of_one_address_are_accepted() {
        let refused = |fds: Vec<OwnedFd>| Sockets::from_fds(fds).unwrap_err().kind();
        assert_eq!(refused(Vec::new()), io::ErrorKind::InvalidInput);
        let only_tcp = bound(1).into_fds().into_iter().take(1).collect();
        assert_eq!(refused(only_tcp), io::ErrorKind::InvalidInput);
        let only_udp = bound(1).into_fds().into_iter().skip(1).collect();
        assert_eq!(refused(only_udp), io::ErrorKind::InvalidInput);
        let mut mixed = bound(1).into_fds();
        mixed.extend(bound(1).into_fds().into_iter().skip(1));
        assert_eq!(refused(mixed), io::ErrorKind::InvalidInput);
        let (client, _server) = std::os::unix::net::UnixStream::pair().unwrap();
        assert_eq!(refused(vec![client.into()]), io::ErrorKind::InvalidInput);
    }
}
