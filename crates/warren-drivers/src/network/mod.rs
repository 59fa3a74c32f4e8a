//! Connects containers across nodes.
//!
//! Each node has a subnet of the cluster's pool. [`reconcile`] configures this machine's kernel to
//! send packets for another node's subnet to that node, directly or through a tunnel, preserving
//! their source address. It reads the current state ([`NodeNetwork::read`]), has [`plan`] compute
//! the changes, and applies them. So it does nothing if nothing has changed, and repairs the
//! network if another process has modified it. Without a [`DesiredNetwork`], it deletes everything
//! that belongs to Warren.
//!
//! Warren recognizes its own devices, rules and routes by their names and by the protocol number of
//! the routes. It keeps no record of them.

mod change;
#[cfg(any(test, feature = "testing"))]
pub mod contract;
mod desired;
mod error;
#[cfg(any(test, feature = "testing"))]
pub mod fake;
pub mod kernel;
mod key;
mod plan;
mod pool;
mod state;

pub use change::{Change, MissingFeature, Problem};
pub use desired::{
    Backend, DesiredNetwork, Owner, Peer, TUNNEL_OVERHEAD, TUNNEL_PORT, WIREGUARD_OVERHEAD,
};
pub use error::NetworkError;
pub use key::WireGuardSecret;
pub use plan::{Plan, plan};
pub use pool::{Overlap, check_pool};
pub use state::{Actual, Hop, Mac, Route, Rules, Tunnel, Uplink, WireGuardDevice, WireGuardPeer};

use async_trait::async_trait;

/// The part of the kernel's networking that Warren needs. Each call is a single attempt with a
/// timeout, and is safe to retry.
#[async_trait]
pub trait NodeNetwork: Send + Sync {
    /// Reads the current state: the machine's addresses and routes, and what belongs to this owner.
    ///
    /// # Errors
    /// [`NetworkError::Refused`] if this process may not read the state, [`NetworkError::Timeout`].
    async fn read(&self) -> Result<Actual, NetworkError>;

    /// Applies one change. It isn't an error if it was already applied.
    ///
    /// # Errors
    /// [`NetworkError::Unsupported`] if the kernel lacks a feature or a binary is missing,
    /// [`NetworkError::Refused`] if this process has no permission, [`NetworkError::Timeout`].
    async fn change(&self, change: &Change) -> Result<(), NetworkError>;
}

/// The result of [`reconcile`]: the changes and the remaining problems.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Reconciled {
    /// The applied changes, in order. Empty if everything was already right.
    pub changes: Vec<Change>,
    /// The remaining problems. Operators see them, and the next call checks for them again.
    pub problems: Vec<Problem>,
}

/// Brings the machine's network to the `desired` state, or deletes everything that belongs to
/// Warren if there is none. The caller repeats this when nodes join or leave, after the container
/// runtime has been down, and periodically, because other processes change firewall rules.
///
/// If a change fails, the rest are still applied, so one unreachable peer doesn't affect the
/// others.
///
/// # Errors
/// The current state cannot be read. Changes that fail are in [`problems`](Reconciled::problems).
pub async fn reconcile(
    network: &dyn NodeNetwork,
    desired: Option<&DesiredNetwork>,
) -> Result<Reconciled, NetworkError> {
    let actual = network.read().await?;
    let Plan { changes, mut problems } = plan(desired, &actual);

    let mut applied = Vec::with_capacity(changes.len());
    for change in changes {
        let is_blocked = problems.iter().any(|problem| {
            matches!(problem, Problem::Failed { change: failed, .. } if change.depends_on(failed))
        });
        if is_blocked {
            // The failure to create the device has already been recorded.
            continue;
        }

        match network.change(&change).await {
            Ok(()) => applied.push(change),
            Err(error) => problems.push(Problem::Failed { change, error }),
        }
    }
    Ok(Reconciled { changes: applied, problems })
}

/// The MTU for containers, if it differs from the link's. A tunnel adds headers to each packet, and
/// the result must still fit the link. With [`Backend::Auto`], a peer that needs the largest
/// overhead may join at any time, so there's always room for it.
#[must_use]
pub fn container_mtu(backend: Backend, link_mtu: u32) -> Option<u16> {
    let overhead = match backend {
        Backend::HostGw | Backend::None => return None,
        Backend::Vxlan => TUNNEL_OVERHEAD,
        Backend::Auto | Backend::WireGuard => WIREGUARD_OVERHEAD,
    };
    Some(u16::try_from(link_mtu.saturating_sub(overhead)).unwrap_or(u16::MAX))
}

#[cfg(test)]
mod tests;
