//! An in-memory network, for testing code that calls [`super::reconcile`].

use super::NodeNetwork;
use super::change::Change;
use super::error::NetworkError;
use super::state::{Actual, Hop, Rules, WireGuardPeer};
use async_trait::async_trait;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// An in-memory network. It applies changes as the kernel does, including their side effects.
#[derive(Debug)]
pub struct Fake {
    state: Mutex<Actual>,
    has_vxlan: bool,
}

impl Fake {
    /// Creates a machine with this state.
    #[must_use]
    pub const fn new(actual: Actual) -> Self {
        Self { state: Mutex::new(actual), has_vxlan: true }
    }

    /// Creates a machine whose kernel does not support VXLAN.
    #[must_use]
    pub const fn without_vxlan(actual: Actual) -> Self {
        Self { state: Mutex::new(actual), has_vxlan: false }
    }

    /// The current state. Tests can modify it, as another process would.
    pub fn state(&self) -> MutexGuard<'_, Actual> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[async_trait]
impl NodeNetwork for Fake {
    async fn read(&self) -> Result<Actual, NetworkError> {
        Ok(self.state().clone())
    }

    async fn change(&self, change: &Change) -> Result<(), NetworkError> {
        match change {
            Change::MakeTunnel(_) if !self.has_vxlan => Err(NetworkError::no_vxlan()),
            Change::MakeWireGuard(_) if !self.state().has_wireguard => {
                Err(NetworkError::no_wireguard())
            }
            change => make(&mut self.state(), change),
        }
    }
}

/// Applies a change as the kernel would.
pub(super) fn make(state: &mut Actual, change: &Change) -> Result<(), NetworkError> {
    match change {
        Change::AllowForwarding => state.forwarding = true,
        Change::WriteRules(blocked) => {
            state.rules = Rules::Right;
            state.blocked.clone_from(blocked);
        }
        Change::RemoveRules => {
            state.rules = Rules::Absent;
            state.blocked = None;
        }
        Change::MakeTunnel(tunnel) => state.tunnel = Some(tunnel.clone()),
        Change::RemoveTunnel => {
            state.tunnel = None;
            state.neighbours.clear();
            state.forwards.clear();
            // The kernel deletes a device's routes with it.
            state.routes.retain(|_, route| !matches!(route.hop, Hop::Tunnel(_)));
        }
        Change::MakeWireGuard(wireguard) => state.wireguard = Some(*wireguard),
        Change::RemoveWireGuard => {
            state.wireguard = None;
            state.wireguard_peers.clear();
            state.routes.retain(|_, route| route.hop != Hop::WireGuard);
        }
        Change::SetNeighbour(..) | Change::SetForward(..) if state.tunnel.is_none() => {
            return Err(refused(change));
        }
        Change::SetWireGuardPeer(..) if state.wireguard.is_none() => return Err(refused(change)),
        Change::SetWireGuardPeer(key, peer) => {
            // A subnet belongs to only one peer.
            for other in state.wireguard_peers.values_mut() {
                other.subnets.retain(|subnet| !peer.subnets.contains(subnet));
            }
            state.wireguard_peers.insert(*key, WireGuardPeer::clone(peer));
        }
        Change::RemoveWireGuardPeer(key) => drop(state.wireguard_peers.remove(key)),
        Change::SetRoute(_, route)
            if matches!(route.hop, Hop::Tunnel(_)) && state.tunnel.is_none()
                || route.hop == Hop::WireGuard && state.wireguard.is_none()
                || route.source.is_some_and(|source| !state.addresses.contains_key(&source)) =>
        {
            return Err(refused(change));
        }
        Change::SetNeighbour(end, mac) => drop(state.neighbours.insert(*end, *mac)),
        Change::RemoveNeighbour(end) => drop(state.neighbours.remove(end)),
        Change::SetForward(mac, address) => drop(state.forwards.insert(*mac, *address)),
        Change::RemoveForward(mac) => drop(state.forwards.remove(mac)),
        Change::SetRoute(subnet, route) => drop(state.routes.insert(*subnet, *route)),
        Change::RemoveRoute(subnet) => drop(state.routes.remove(subnet)),
    }
    Ok(())
}

fn refused(change: &Change) -> NetworkError {
    NetworkError::Refused {
        what: change.describe(),
        why: "there is no such device or address".into(),
    }
}
