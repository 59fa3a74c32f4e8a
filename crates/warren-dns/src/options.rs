//! DNS server options, which are fixed at startup.

use ipnet::IpNet;
use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroUsize;

/// The largest UDP payload that this server sends and accepts, chosen to avoid IP fragmentation.
pub(crate) const PAYLOAD_BYTES_MAX: u16 = 1232;
/// Maximum number of upstreams, matching what libc takes from `resolv.conf`.
const UPSTREAMS_MAX: usize = 3;
const DNS_PORT: u16 = 53;

/// DNS server options.
#[derive(Clone, Debug)]
pub struct Options {
    /// The DNS servers for names outside the zone. If there are none, such queries are refused.
    /// They're asked in this order. This server's own addresses are ignored.
    pub upstreams: Vec<SocketAddr>,
    /// The number of UDP sockets per address. Use one for each core that may be busy with DNS.
    pub workers: NonZeroUsize,
    /// The networks of the cluster's own containers and machines. Other clients are rate limited,
    /// and their queries for names outside the zone are refused. Loopback always counts as local.
    pub local: Vec<IpNet>,
    /// The rate limit and burst size for each external network (/24, or /56 for IPv6), in answers
    /// per second; 0 means no limit. It keeps attackers from using this server for reflection
    /// attacks.
    pub foreign_answers_per_second: u32,
    /// Whether common queries bypass the resolver. Their answers are the same either way.
    pub fast_path: bool,
}

impl Options {
    pub(crate) fn is_local(&self, client: IpAddr) -> bool {
        let client = client.to_canonical();
        client.is_loopback() || self.local.iter().any(|network| network.contains(&client))
    }
}

/// Returns the first three nameservers in the contents of a `resolv.conf`, as libc does.
#[must_use]
pub fn upstreams_of(resolv_conf: &str) -> Vec<SocketAddr> {
    let server = |line: &str| {
        let mut words = line.split_ascii_whitespace();
        let keyword = words.next()?;
        let address = words.next()?;
        // An `IpAddr` cannot have a zone, as in `fe80::1%eth0`, so such a server is ignored.
        (keyword == "nameserver").then(|| address.parse().ok()).flatten()
    };
    let servers = resolv_conf.lines().filter_map(server).take(UPSTREAMS_MAX);
    servers.map(|address: IpAddr| SocketAddr::new(address, DNS_PORT)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_resolv_conf_is_read_as_the_c_library_does() {
        let text = "# nameserver 192.0.2.9\n; x\nsearch lan\nnameserver 192.0.2.1\n\
                    nameserver\t2001:db8::1 # here\n nameserver 192.0.2.2\nnameserver x\n\
                    nameserver fe80::1%eth0\noptions ndots:1\nnameserver 192.0.2.3";
        let servers: Vec<_> = upstreams_of(text).iter().map(SocketAddr::to_string).collect();
        assert_eq!(servers, ["192.0.2.1:53", "[2001:db8::1]:53", "192.0.2.2:53"]);
        assert_eq!(upstreams_of(""), []);
    }
}
