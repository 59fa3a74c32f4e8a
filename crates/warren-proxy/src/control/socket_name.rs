//! Identifies the listening sockets that the node process and its data plane share.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;
use warren_core::objects::node::VIRTUAL_POOL;
use warren_core::spec::Protocol;
use warren_wire::internal;

/// A socket's purpose and listen address. The sort order keeps the sockets of one DNS address
/// adjacent.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct SocketName {
    /// What the socket is for.
    pub purpose: internal::SocketUse,
    /// The address with its port.
    pub address: SocketAddr,
    /// The transport protocol.
    pub protocol: Protocol,
    /// Distinguishes the UDP sockets of one DNS address; 0 for all other sockets.
    pub index: u32,
}

impl SocketName {
    /// The socket of a published port.
    #[must_use]
    pub const fn published(address: SocketAddr, protocol: Protocol) -> Self {
        Self { purpose: internal::SocketUse::Published, address, protocol, index: 0 }
    }

    /// Whether the socket belongs to the DNS server.
    #[must_use]
    pub fn is_dns(&self) -> bool {
        self.purpose == internal::SocketUse::Dns
    }

    /// Whether the socket listens on an ephemeral port, to which the kernel redirects the port in
    /// its name. Sockets of virtual addresses do, because `10.211.0.1:80` would conflict with any
    /// process of the host on `0.0.0.0:80`.
    #[must_use]
    pub fn is_redirected(&self) -> bool {
        matches!(self.address.ip(), IpAddr::V4(ip) if VIRTUAL_POOL.contains(&ip))
    }

    /// Converts the name to its wire form.
    #[must_use]
    pub fn render(&self) -> internal::DataPlaneSocket {
        internal::DataPlaneSocket {
            address: self.address.to_string(),
            protocol: self.protocol.to_string(),
            r#use: self.purpose.into(),
            index: self.index,
        }
    }

    /// Parses a socket name, returning `None` if it's invalid.
    #[must_use]
    pub fn parse(wire: &internal::DataPlaneSocket) -> Option<Self> {
        Some(Self {
            purpose: internal::SocketUse::try_from(wire.r#use).ok()?,
            address: wire.address.parse().ok()?,
            protocol: wire.protocol.parse().ok()?,
            index: wire.index,
        })
    }

    /// Parses the name that the peer sent with a socket. Returns `None` if the socket doesn't match
    /// it, since neither process trusts the other.
    #[must_use]
    pub fn of(wire: &internal::DataPlaneSocket, socket: &OwnedFd) -> Option<Self> {
        Self::parse(wire).filter(|name| name.fits(socket).is_ok_and(|fits| fits))
    }

    fn fits(&self, socket: &OwnedFd) -> io::Result<bool> {
        let socket = socket2::SockRef::from(socket);
        let is_right_type = match self.protocol {
            Protocol::Tcp => socket.r#type()? == socket2::Type::STREAM && socket.is_listener()?,
            Protocol::Udp => socket.r#type()? == socket2::Type::DGRAM,
        };
        let is_right_address = |bound: SocketAddr| {
            bound == self.address || self.is_redirected() && bound.ip() == self.address.ip()
        };
        Ok(is_right_type && socket.local_addr()?.as_socket().is_some_and(is_right_address))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::{TcpListener, UdpSocket};

    #[test]
    fn a_socket_is_only_accepted_under_its_own_name() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let name = SocketName::published(listener.local_addr().unwrap(), Protocol::Tcp);
        let listener = OwnedFd::from(listener);
        assert_eq!(SocketName::of(&name.render(), &listener), Some(name));
        let elsewhere = SocketName { address: "127.0.0.1:1".parse().unwrap(), ..name };
        let of_udp = SocketName { protocol: Protocol::Udp, ..name };
        for wrong in [elsewhere, of_udp] {
            assert_eq!(SocketName::of(&wrong.render(), &listener), None, "{wrong:?}");
        }
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        let name = SocketName::published(socket.local_addr().unwrap(), Protocol::Udp);
        assert_eq!(SocketName::of(&name.render(), &socket.into()), Some(name));
    }
}
