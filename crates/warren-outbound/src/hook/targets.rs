//! SSRF protection for hooks. Anyone who can deploy chooses hook URLs and the manager calls them,
//! so hooks must not reach anything that only the manager's machine can reach.

use ipnet::IpNet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::str::FromStr;

/// Cloud metadata endpoints that aren't link-local. They hand out the machine's credentials.
const METADATA: [IpAddr; 3] = [
    IpAddr::V4(Ipv4Addr::new(100, 100, 100, 200)),
    IpAddr::V4(Ipv4Addr::new(168, 63, 129, 16)),
    IpAddr::V6(Ipv6Addr::new(0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x254)),
];

/// The networks that hooks may be sent to.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Targets {
    /// The allowlist. Without one, everything is allowed except this machine, link-local addresses
    /// and cloud metadata endpoints.
    allowlist: Option<Vec<IpNet>>,
}

/// A string that isn't a list of networks.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0:?} is not a network: write it as in 10.0.0.0/8 or 192.0.2.7, separated by commas")]
pub struct InvalidTargets(String);

impl Targets {
    /// Allows all addresses, including this machine's. Only for URLs that an operator has
    /// configured.
    pub(crate) fn everything() -> Self {
        let all: [IpAddr; 2] = [Ipv4Addr::UNSPECIFIED.into(), Ipv6Addr::UNSPECIFIED.into()];
        Self { allowlist: Some(all.map(|ip| IpNet::new_assert(ip, 0)).into()) }
    }

    /// Whether a hook may be sent to `ip`. `is_own` says whether an address currently belongs to
    /// this machine.
    pub(crate) fn allow(&self, ip: IpAddr, is_own: impl Fn(IpAddr) -> bool) -> bool {
        let ip = unwrap_ipv4(ip);
        match &self.allowlist {
            Some(allowlist) => allowlist.iter().any(|net| net.contains(&ip)),
            None => !is_private_to_a_machine(ip) && !METADATA.contains(&ip) && !is_own(ip),
        }
    }
}

impl FromStr for Targets {
    type Err = InvalidTargets;

    fn from_str(text: &str) -> Result<Self, InvalidTargets> {
        if text.is_empty() {
            return Ok(Self::default());
        }
        let network = |text: &str| {
            let text = text.trim();
            let single_address = || text.parse::<IpAddr>().map(IpNet::from);
            text.parse().or_else(|_| single_address()).map_err(|_| InvalidTargets(text.to_owned()))
        };
        Ok(Self { allowlist: Some(text.split(',').map(network).collect::<Result<_, _>>()?) })
    }
}

/// Unwraps an IPv4 address embedded in an IPv6 one, either IPv4-mapped or NAT64 (64:ff9b::/96).
fn unwrap_ipv4(ip: IpAddr) -> IpAddr {
    match ip.to_canonical() {
        IpAddr::V6(v6) if v6.segments()[..6] == [0x64, 0xff9b, 0, 0, 0, 0] => {
            let [.., a, b, c, d] = v6.octets();
            IpAddr::V4(Ipv4Addr::new(a, b, c, d))
        }
        ip => ip,
    }
}

fn is_private_to_a_machine(ip: IpAddr) -> bool {
    match ip {
        // Linux treats all of 0.0.0.0/8 as this machine.
        IpAddr::V4(v4) => {
            v4.is_loopback() || v4.is_link_local() || v4.octets()[0] == 0 || v4.octets()[0] >= 224
        }
        IpAddr::V6(v6) => {
            v6.is_loopback()
                || v6.is_unspecified()
                || v6.is_multicast()
                || v6.is_unicast_link_local()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn local_and_metadata_addresses_are_blocked_by_default() {
        let targets = Targets::default();
        let own = ["192.0.2.2", "2001:db8::2"].map(|ip| ip.parse::<IpAddr>().unwrap());
        let allows = |ip: &str| targets.allow(ip.parse().unwrap(), |ip| own.contains(&ip));
        for ip in [
            "127.0.0.1",
            "127.8.8.8",
            "0.0.0.0",
            "169.254.169.254",
            "100.100.100.200",
            "168.63.129.16",
            "224.0.0.1",
            "255.255.255.255",
            "::1",
            "::",
            "fe80::1",
            "ff02::1",
            "fd00:ec2::254",
            "::ffff:127.0.0.1",
            "::ffff:169.254.169.254",
            "64:ff9b::a9fe:a9fe",
            "192.0.2.2",
            "2001:db8::2",
            "::ffff:192.0.2.2",
            "64:ff9b::c000:202",
        ] {
            assert!(!allows(ip), "{ip}");
        }
        for ip in ["10.0.0.7", "192.168.1.1", "203.0.113.9", "2001:db8::1", "fd12::7"] {
            assert!(allows(ip), "{ip}");
        }
    }

    #[test]
    fn allowlist_replaces_the_default() {
        let targets: Targets = "10.1.0.0/16, 127.0.0.1,fd12::/16".parse().unwrap();
        // Explicitly listing one of the machine's own addresses allows it.
        let allows = |ip: &str| targets.allow(ip.parse().unwrap(), |_| true);
        assert!(allows("10.1.2.3") && allows("127.0.0.1") && allows("fd12::1"));
        assert!(allows("::ffff:10.1.2.3"));
        assert!(!allows("10.2.0.1") && !allows("127.0.0.2") && !allows("203.0.113.9"));
        assert_eq!("".parse(), Ok(Targets::default()));
        for wrong in ["a", "10.0.0.0/33", "10.0.0.1,", "hooks.example"] {
            assert!(wrong.parse::<Targets>().is_err(), "{wrong}");
        }
    }
}
