//! Reads listening sockets from `/proc`.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Read as _};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use warren_core::smoke::Sockets;

/// How much of a socket table is read: about 1,500 lines. Listening sockets come first.
const TABLE_BYTES_MAX: u64 = 256 * 1024;
/// The maximum number of a task's file descriptors that are inspected.
const DESCRIPTORS_MAX: usize = 10_000;
/// Docker's embedded DNS server listens here in every container.
const DOCKER_DNS: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 11));

/// The `/proc/net` states of a listening TCP socket and of an unconnected UDP socket.
const LISTENING_STATES: [&str; 2] = ["0A", "07"];

/// A listening socket.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Listener {
    pub(super) address: SocketAddr,
    pub(super) uid: u32,
    pub(super) inode: u64,
}

/// What a container listens on, given one of its processes. It blocks.
pub(super) fn of_container(pid: i64) -> io::Result<Sockets> {
    let mut sockets = Sockets::default();
    for Listener { address, .. } in tcp_listeners(&pid.to_string())? {
        if !address.ip().to_canonical().is_loopback() {
            sockets.open.insert(address.port());
        } else if address.ip() != DOCKER_DNS {
            sockets.loopback.insert(address.port());
        }
    }
    Ok(sockets)
}

/// What a task listens on that shares this machine's network, given its processes and its address.
/// It blocks.
pub(super) fn of_processes(pids: &[u32], own_address: Ipv4Addr) -> io::Result<Sockets> {
    let descriptors =
        pids.iter().flat_map(|pid| std::fs::read_dir(format!("/proc/{pid}/fd"))).flatten();
    let files: BTreeSet<_> = descriptors
        .take(DESCRIPTORS_MAX)
        .filter_map(|entry| std::fs::read_link(entry.ok()?.path()).ok())
        .collect();

    let mut sockets = Sockets::default();
    for Listener { address, inode, .. } in tcp_listeners("self")? {
        let is_own = files.contains(std::path::Path::new(&format!("socket:[{inode}]")));
        let ip = address.ip().to_canonical();
        if ip == own_address || (is_own && ip.is_unspecified()) {
            sockets.open.insert(address.port());
        } else if is_own && ip.is_loopback() {
            sockets.loopback.insert(address.port());
        }
    }
    Ok(sockets)
}

/// The listening TCP sockets in the network namespace of a process.
fn tcp_listeners(process: &str) -> io::Result<Vec<Listener>> {
    let read = |table: &str| -> io::Result<_> {
        let mut text = String::new();
        let file = File::open(format!("/proc/{process}/net/{table}"))?;
        file.take(TABLE_BYTES_MAX).read_to_string(&mut text)?;
        Ok(parse(&text))
    };

    let mut listeners = read("tcp")?;
    // A machine without IPv6 lacks this one.
    listeners.extend(read("tcp6").unwrap_or_default());
    Ok(listeners)
}

/// Parses a `/proc/net` socket table.
pub(super) fn parse(table: &str) -> Vec<Listener> {
    let listener = |line: &str| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let [_, local, _, state, _, _, _, uid, _, inode, ..] = fields[..] else { return None };
        if !LISTENING_STATES.contains(&state) {
            return None;
        }
        let (ip, port) = local.split_once(':')?;
        let address = SocketAddr::new(parse_ip(ip)?, u16::from_str_radix(port, 16).ok()?);
        Some(Listener { address, uid: uid.parse().ok()?, inode: inode.parse().ok()? })
    };
    table.lines().skip(1).filter_map(listener).collect()
}

/// Parses an address of 8 or 32 hex digits, where each group of 8 is a word in native byte order.
fn parse_ip(text: &str) -> Option<IpAddr> {
    let word = |at: usize| {
        let digits = text.get(at * 8..at * 8 + 8)?;
        Some(u32::from_str_radix(digits, 16).ok()?.to_ne_bytes())
    };
    if text.len() == 8 {
        return word(0).map(IpAddr::from);
    }
    let mut octets = [0; 16];
    for (at, part) in octets.as_chunks_mut().0.iter_mut().enumerate() {
        *part = word(at)?;
    }
    Some(octets.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg(target_endian = "little")]
    fn proc_net_tables_are_parsed() {
        let table = "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode
   0: 00000000:1CE8 00000000:0000 0A 00000000:00000000 00:00000000 00000000 2134900741        0 12 1 0
   1: 0100007F:1CE8 0100007F:9C40 01 00000000:00000000 00:00000000 00000000 1000        0 13 1 0
   2: 00000000000000000000000001000000:1CE9 00000000000000000000000000000000:0000 0A 00000000:00000000 00:00000000 00000000 0        0 14 1 0";
        let listener =
            |address: &str, uid, inode| Listener { address: address.parse().unwrap(), uid, inode };
        let expected = [listener("0.0.0.0:7400", 2_134_900_741, 12), listener("[::1]:7401", 0, 14)];
        assert_eq!(parse(table), expected);
    }
}
