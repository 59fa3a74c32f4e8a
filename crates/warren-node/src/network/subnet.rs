//! The loopback addresses for tasks that run as processes. The cluster cannot choose them.

use crate::error::{Error, Kind, Result, failed};
use crate::storage::data_dir::StoredRuntime;
use ipnet::Ipv4Net;
use std::net::{Ipv4Addr, SocketAddrV4, TcpListener};
use warren_core::objects::node::{LOOPBACK_POOL as LOOPBACK, LOOPBACK_PREFIX_LEN as PREFIX_LEN};
use warren_wire::pki::random;

/// The DNS port within a loopback subnet. Whichever process listens there owns the subnet.
pub(crate) const DNS_PORT: u16 = 7453;

/// Maximum subnets tried. If half of the 4,096 are taken, the probability that every attempt
/// collides is 10⁻¹⁰.
const TRIES: u32 = 32;

/// The loopback subnet for this node's tasks: the previous one, the `configured` one, or a free
/// one.
///
/// # Errors
/// No free subnet was found.
pub(crate) fn loopback(
    stored: Option<&StoredRuntime>,
    configured: Option<Ipv4Net>,
) -> Result<Ipv4Net> {
    if let Some(subnet) = stored.and_then(|stored| stored.subnet).or(configured) {
        if configured.is_some_and(|configured| configured != subnet) {
            tracing::warn!(%subnet, "ignoring the configured process_subnet, because the node has another one");
        }
        return Ok(subnet);
    }

    for _ in 0..TRIES {
        let subnet = nth_subnet(u32::from_le_bytes(random().map_err(failed)?));
        let claim = SocketAddrV4::new(first_host(subnet), DNS_PORT);
        if TcpListener::bind(claim).is_ok() {
            return Ok(subnet);
        }
    }

    let why = format!("no free /{PREFIX_LEN} in {LOOPBACK} for the tasks of this node");
    Err(Error::new(Kind::Failed, why).hint("stop some of the other nodes on this machine"))
}

fn nth_subnet(number: u32) -> Ipv4Net {
    let count = 1_u32 << (PREFIX_LEN - LOOPBACK.prefix_len());
    let size = 1_u32 << (32 - PREFIX_LEN);
    let address = u32::from(LOOPBACK.network()) + number % count * size;
    Ipv4Net::new_assert(Ipv4Addr::from(address), PREFIX_LEN)
}

/// The first address of a subnet, which belongs to the node itself.
pub(crate) fn first_host(subnet: Ipv4Net) -> Ipv4Addr {
    Ipv4Addr::from(u32::from(subnet.network()) + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subnets_are_within_the_loopback_range_and_persist() {
        for number in [0, 1, 4_095, 4_096, u32::MAX] {
            assert!(LOOPBACK.contains(&nth_subnet(number)));
        }
        assert_eq!(first_host(nth_subnet(1)).to_string(), "127.64.4.1");
        let subnet = loopback(None, None).unwrap();
        assert_eq!(loopback(None, Some(nth_subnet(7))).unwrap(), nth_subnet(7));
        let stored = StoredRuntime { runtime: "process".into(), subnet: Some(subnet) };
        assert_eq!(loopback(Some(&stored), Some(nth_subnet(7))).unwrap(), subnet);
    }
}
