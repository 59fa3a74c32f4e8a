//! Reads listening sockets from `/proc`.

use std::net::{IpAddr, SocketAddr};

/// The `/proc/net` states of a listening TCP socket and of an unconnected UDP socket.
const WAITING: [&str; 2] = ["0A", "07"];

/// A listening socket.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Listener {
    pub(super) address: SocketAddr,
    pub(super) uid: u32,
    pub(super) inode: u64,
}

/// Parses a `/proc/net` socket table.
pub(super) fn parse(table: &str) -> Vec<Listener> {
    let listener = |line: &str| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let [_, local, _, state, _, _, _, uid, _, inode, ..] = fields[..] else { return None };
        if !WAITING.contains(&state) {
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
    for (at, part) in octets.chunks_exact_mut(4).enumerate() {
        part.copy_from_slice(&word(at)?);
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
