//! The addresses of this machine on which published ports are opened.

use ipnet::Ipv4Net;
use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use warren_drivers::network::kernel::locally_routed_addresses;
use warren_outbound::own_addresses;

/// Lists this machine's addresses, excluding container addresses in `pool`.
///
/// # Errors
/// The interface addresses can't be read.
pub(super) async fn of_machine(pool: Ipv4Net) -> io::Result<BTreeSet<IpAddr>> {
    // Few machines have any, so a failure mustn't close the ports on all other addresses.
    let routed = locally_routed_addresses().await.unwrap_or_else(|error| {
        tracing::warn!(%error, "cannot read the local routes of this machine");
        Vec::new()
    });
    let all = own_addresses::of_interfaces()?.chain(routed.into_iter().map(IpAddr::V4));
    Ok(all.filter(|ip| serves(*ip, pool)).collect())
}

/// Whether published ports are bound on `ip`. Link-local IPv6 addresses need a scope ID, which
/// clients of a published port don't supply.
fn serves(ip: IpAddr, pool: Ipv4Net) -> bool {
    match ip {
        IpAddr::V4(ip) => !pool.contains(&ip),
        IpAddr::V6(ip) => !ip.is_unicast_link_local(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn container_and_link_local_addresses_get_no_published_ports() {
        let pool = "10.210.0.0/16".parse().unwrap();
        let serves = |ip: &str| serves(ip.parse().unwrap(), pool);
        assert!(serves("127.0.0.1") && serves("192.0.2.1") && serves("2001:db8::1"));
        assert!(!serves("10.210.3.1") && !serves("fe80::1"));
        let own = of_machine(pool).await.unwrap();
        assert!(own.contains(&IpAddr::from([127, 0, 0, 1])), "{own:?}");
    }
}
