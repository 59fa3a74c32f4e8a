//! Reads and changes the running kernel's network configuration.

pub mod conntrack;
pub mod features;
mod firewall;
mod hairpin;
mod host_firewall;
pub mod nat;
mod netlink;
pub mod probe_namespace;
mod request;
mod rules;
mod spoofing;
mod transparent;
mod wireguard;

pub use host_firewall::HostFirewall;
pub use spoofing::SourceFilter;
pub use wireguard::WireGuardAccess;

use super::NodeNetwork;
use super::change::Change;
use super::desired::Owner;
use super::error::NetworkError;
use super::state::Actual;
use async_trait::async_trait;
use std::net::{IpAddr, Ipv4Addr, UdpSocket};
use std::time::Duration;
use tokio::time::timeout;

/// The timeout for netlink requests. The kernel responds in milliseconds, or in seconds if the
/// machine is swapping.
const NETLINK_TIMEOUT: Duration = Duration::from_secs(5);

/// The sysctl for IP forwarding.
const FORWARDING: &str = "/proc/sys/net/ipv4/ip_forward";

/// The part of the kernel's network configuration that belongs to one owner. Needs `CAP_NET_ADMIN`.
#[derive(Clone, Debug)]
pub struct Kernel {
    owner: Owner,
    access: Option<WireGuardAccess>,
}

impl Kernel {
    /// Creates the driver without reading anything.
    #[must_use]
    pub const fn new(owner: Owner) -> Self {
        Self { owner, access: None }
    }

    /// Enables or disables WireGuard support.
    #[must_use]
    pub fn with_wireguard(self, access: Option<WireGuardAccess>) -> Self {
        Self { access, ..self }
    }

    /// Whether this machine supports a WireGuard device for the owner. Always `false` without
    /// [`WireGuardAccess`].
    ///
    /// # Errors
    /// The same as for [`NodeNetwork::read`].
    pub async fn has_wireguard(&self) -> Result<bool, NetworkError> {
        let Some(access) = &self.access else { return Ok(false) };
        with_timeout("looking for WireGuard", access.is_possible(&self.owner)).await
    }
}

#[async_trait]
impl NodeNetwork for Kernel {
    async fn read(&self) -> Result<Actual, NetworkError> {
        let links = with_timeout("reading the network", netlink::read(&self.owner));
        let rules = firewall::read(&self.owner);
        let ((mut actual, wireguard), rules) = tokio::try_join!(links, rules)?;
        if let Some(access) = &self.access {
            let wireguard = access.read(&self.owner, wireguard.as_ref(), &mut actual);
            with_timeout("reading the WireGuard device", wireguard).await?;
        }

        (actual.rules, actual.blocked) = rules;
        actual.outbound = outbound_address();
        actual.forwarding =
            std::fs::read_to_string(FORWARDING).is_ok_and(|text| text.trim() != "0");
        Ok(actual)
    }

    async fn change(&self, change: &Change) -> Result<(), NetworkError> {
        match change {
            Change::AllowForwarding => {
                std::fs::write(FORWARDING, "1").map_err(|error| NetworkError::Refused {
                    what: change.describe(),
                    why: format!("{FORWARDING}: {error}"),
                })
            }
            Change::WriteRules(blocked) => firewall::write(&self.owner, blocked.as_deref()).await,
            Change::RemoveRules => firewall::remove(&self.owner).await,
            Change::MakeWireGuard(_)
            | Change::RemoveWireGuard
            | Change::SetWireGuardPeer(..)
            | Change::RemoveWireGuardPeer(_) => {
                let missing = NetworkError::no_wireguard;
                let access = self.access.as_ref().ok_or_else(missing)?;
                with_timeout(&change.describe(), access.change(&self.owner, change)).await
            }
            Change::MakeTunnel(_)
            | Change::RemoveTunnel
            | Change::SetNeighbour(..)
            | Change::RemoveNeighbour(_)
            | Change::SetForward(..)
            | Change::RemoveForward(_)
            | Change::SetRoute(..)
            | Change::RemoveRoute(_) => {
                with_timeout(&change.describe(), netlink::change(&self.owner, change)).await
            }
        }
    }
}

/// The IPv4 addresses with a local route of their own. That includes those that no interface has,
/// as after `ip route add local ADDRESS dev eth0`, which pass-through load balancers need.
///
/// # Errors
/// The kernel doesn't return its routes.
pub async fn locally_routed_addresses() -> Result<Vec<Ipv4Addr>, NetworkError> {
    with_timeout("reading the local routes", netlink::read_local_routes()).await
}

/// Asks the kernel for the source of packets to an address that no network has (RFC 5737). Nothing
/// is sent.
fn outbound_address() -> Option<Ipv4Addr> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).ok()?;
    socket.connect((Ipv4Addr::new(192, 0, 2, 1), 9)).ok()?;
    match socket.local_addr().ok()?.ip() {
        IpAddr::V4(address) => Some(address),
        IpAddr::V6(_) => None,
    }
}

async fn with_timeout<T>(
    what: &str,
    work: impl Future<Output = Result<T, NetworkError>>,
) -> Result<T, NetworkError> {
    let timed_out = |_| NetworkError::Timeout { what: what.to_owned(), after: NETLINK_TIMEOUT };
    timeout(NETLINK_TIMEOUT, work).await.map_err(timed_out)?
}
