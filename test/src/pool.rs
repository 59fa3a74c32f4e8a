//! Hands out addresses and ports that no other running test has.
//!
//! Checking that an address is free isn't enough: its owner may be a node that a test has stopped
//! for a moment. So each is reserved with a lock file, which the kernel releases when the test's
//! process exits.

use std::fs::File;
use std::hash::{BuildHasher as _, RandomState};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::ops::Range;

/// An address pool for a cluster of containers: two /24 subnets in 10.128.0.0/9 that this machine
/// has no route to.
#[must_use]
pub fn own() -> String {
    let routes = std::fs::read_to_string("/proc/net/route").unwrap_or_default();
    let octets = |index: u16| (0x8000 + index * 2).to_be_bytes();
    let index = reserve("pool", 0..1 << 14, |index| {
        let [b, c] = octets(index);
        // The kernel prints the bytes of an address in reverse order: 10.130.4.0 is 0004820A.
        [c, c + 1].iter().all(|c| !routes.contains(&format!("\t00{c:02X}{b:02X}0A\t")))
    });
    let [b, c] = octets(index);
    format!("10.{b}.{c}.0/23")
}

/// A subnet in 127.96.0.0/11 for the tasks of a node with the process runtime.
///
/// It has to be unique even across network namespaces. A task's user ID is derived from its
/// address, and when a task exits, Warren kills every process of that user. The tests of
/// `warren-drivers` use 127.64.0.0/11.
#[must_use]
pub fn process_subnet() -> String {
    let octets = |index: u16| (0x6000 + index * 4).to_be_bytes();
    let [b, c] = octets(reserve("process-subnet", 0..1 << 11, |index| !has_sockets(octets(index))));
    format!("127.{b}.{c}.0/22")
}

/// Whether 127.B.C.0/22 has a TCP socket. Those of a previous owner stay in TIME_WAIT for a minute,
/// and a server without `SO_REUSEADDR` can't bind their port.
fn has_sockets([b, c]: [u8; 2]) -> bool {
    let sockets = std::fs::read_to_string("/proc/thread-self/net/tcp").unwrap_or_default();
    (c..=c + 3).any(|c| sockets.contains(&format!("{c:02X}{b:02X}7F:")))
}

/// An address in 127.1.0.0/16 for the published ports of a node, so that several nodes can publish
/// the same port.
#[must_use]
pub fn loopback() -> Ipv4Addr {
    let [c, d] = reserve("loopback", 1..u16::MAX, |_| true).to_be_bytes();
    Ipv4Addr::new(127, 1, c, d)
}

/// A port on 127.0.0.1 that a server can keep across restarts.
#[must_use]
pub fn lasting() -> SocketAddr {
    lasting_at(Ipv4Addr::LOCALHOST)
}

/// Like [`lasting`], on another address of this machine.
#[must_use]
pub fn lasting_at(ip: Ipv4Addr) -> SocketAddr {
    // Above the ports that tests publish, and below the kernel's ephemeral range.
    (ip, reserve("port", 20_000..32_768, |port| TcpListener::bind((ip, port)).is_ok())).into()
}

/// Reserves a number in `range` until this process exits.
fn reserve(kind: &str, range: Range<u16>, is_usable: impl Fn(u16) -> bool) -> u16 {
    let user = nix::unistd::geteuid();
    let directory = std::env::temp_dir().join(format!("warren-reservations-{user}"));
    std::fs::create_dir_all(&directory).expect("the temporary directory is writable");
    // Starting at random makes it unlikely that the previous owner has only just left.
    let skipped = usize::try_from(RandomState::new().hash_one(kind) % 1024).unwrap_or_default();
    let reserved = range.skip(skipped).find(|number| {
        let file = File::create(directory.join(format!("{kind}-{number}")));
        let file = file.ok().filter(|file| file.try_lock().is_ok() && is_usable(*number));
        file.map(std::mem::forget).is_some()
    });
    reserved.unwrap_or_else(|| panic!("every {kind} is in use"))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::net::{Ipv4Addr, TcpListener, TcpStream};

    // Among 200 random subnets, two would almost certainly be the same.
    #[test]
    fn subnets_are_never_handed_out_twice() {
        let subnets: BTreeSet<_> = (0..200).map(|_| super::process_subnet()).collect();
        assert_eq!(subnets.len(), 200);
    }

    #[test]
    fn closed_connections_of_a_previous_owner_are_noticed() {
        let subnet: Ipv4Addr = super::process_subnet().replace("/22", "").parse().unwrap();
        let [_, b, c, _] = subnet.octets();
        assert!(!super::has_sockets([b, c]));
        let server = TcpListener::bind((Ipv4Addr::new(127, b, c + 3, 2), 0)).unwrap();
        let client = TcpStream::connect(server.local_addr().unwrap()).unwrap();
        drop((server.accept().unwrap(), client, server));
        assert!(super::has_sockets([b, c]));
    }
}
