//! This machine's own addresses.

use nix::ifaddrs::getifaddrs;
use nix::sys::socket::SockaddrStorage;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};

/// Reads the addresses of all interfaces, including the loopback addresses.
///
/// # Errors
/// The kernel does not return its addresses.
pub fn of_interfaces() -> io::Result<impl Iterator<Item = IpAddr>> {
    Ok(getifaddrs()?.filter_map(|interface| ip_of(&interface.address?)))
}

/// Whether packets to `ip` stay on this machine. That's true for its interface addresses, and for
/// the virtual addresses of services, which no interface has.
#[must_use]
pub fn is_own(ip: IpAddr) -> bool {
    match of_interfaces() {
        Ok(mut all) => all.any(|own| own == ip) || source_for(ip).is_ok_and(|from| from == ip),
        // Fail closed: it might be one of ours.
        Err(_) => true,
    }
}

/// The source address that this machine would use for `ip`, found without sending anything. For an
/// address that's local without being on an interface, it's `ip` itself.
fn source_for(ip: IpAddr) -> io::Result<IpAddr> {
    let any = match ip {
        IpAddr::V4(_) => IpAddr::V4(Ipv4Addr::UNSPECIFIED),
        IpAddr::V6(_) => IpAddr::V6(Ipv6Addr::UNSPECIFIED),
    };
    let socket = UdpSocket::bind((any, 0))?;
    socket.connect((ip, 9))?;
    Ok(socket.local_addr()?.ip())
}

fn ip_of(address: &SockaddrStorage) -> Option<IpAddr> {
    let v4 = address.as_sockaddr_in().map(|address| IpAddr::V4(address.ip()));
    v4.or_else(|| address.as_sockaddr_in6().map(|address| IpAddr::V6(address.ip())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_addresses_of_interfaces_are_own_and_others_are_not() {
        let all: Vec<IpAddr> = of_interfaces().unwrap().collect();
        assert!(all.contains(&IpAddr::from([127, 0, 0, 1])), "{all:?}");
        assert!(all.iter().all(|ip| is_own(*ip)), "{all:?}");
        // These addresses are reserved for documentation.
        for other in ["203.0.113.77", "2001:db8:77::1"] {
            assert!(!is_own(other.parse().unwrap()), "{other}");
        }
    }
}
