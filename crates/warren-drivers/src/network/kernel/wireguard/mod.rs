//! Reads and changes the WireGuard device. It's either a kernel device, configured through netlink,
//! or belongs to a userspace implementation with a control socket. If one of those is already
//! running under the device's name, Warren uses it.

mod generic;
mod program;

use super::super::change::Change;
use super::super::desired::Owner;
use super::super::error::NetworkError;
use super::super::key::WireGuardSecret;
use super::super::state::{Actual, WireGuardDevice, WireGuardPeer};
use super::netlink::{self, Device, DeviceKind};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use warren_core::objects::node::WireGuardKey;

/// What Warren needs to use WireGuard on this node.
#[derive(Clone, Debug)]
pub struct WireGuardAccess {
    /// This node's key.
    pub secret: Arc<WireGuardSecret>,
    /// The directory with the control sockets of userspace WireGuard implementations.
    pub sockets: PathBuf,
}

/// A device's settings.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
struct Settings {
    /// `None` if the device has no key yet.
    key: Option<WireGuardKey>,
    port: u16,
    peers: BTreeMap<WireGuardKey, WireGuardPeer>,
}

/// One change to a device's settings.
enum Setting<'a> {
    /// Set this key and port, and delete all peers.
    Initialize(&'a WireGuardSecret, u16),
    /// Delete the key and all peers.
    Clear,
    /// Set a peer's endpoint and allowed IPs.
    Peer(&'a WireGuardKey, &'a WireGuardPeer),
    /// Delete a peer.
    RemovePeer(&'a WireGuardKey),
}

impl WireGuardAccess {
    fn socket(&self, owner: &Owner) -> PathBuf {
        self.sockets.join(format!("{}.sock", owner.wireguard()))
    }

    /// Whether WireGuard is available, either from a userspace implementation that has created the
    /// device or in the kernel.
    pub(super) async fn is_possible(&self, owner: &Owner) -> Result<bool, NetworkError> {
        let device = netlink::device_named(&owner.wireguard()).await?;
        let kind = device.map(|(_, device)| device.kind);
        if kind == Some(DeviceKind::Tun) && program::read(&self.socket(owner)).await?.is_some() {
            return Ok(true);
        }
        generic::is_supported().await
    }

    /// Adds the state of WireGuard to `actual`. `device` is the one with the name of Warren's
    /// WireGuard device.
    pub(super) async fn read(
        &self,
        owner: &Owner,
        device: Option<&Device>,
        actual: &mut Actual,
    ) -> Result<(), NetworkError> {
        let settings = match device.map(|device| &device.kind) {
            Some(DeviceKind::Tun) => program::read(&self.socket(owner)).await?,
            Some(DeviceKind::WireGuard) => generic::read(&owner.wireguard()).await?,
            Some(DeviceKind::Vxlan(_) | DeviceKind::Other) | None => None,
        };
        actual.has_wireguard = settings.is_some() || generic::is_supported().await?;

        let (Some(device), Some(settings)) = (device, settings) else { return Ok(()) };
        if let Some(key) = settings.key {
            let mtu = if device.up { device.mtu } else { 0 };
            actual.wireguard = Some(WireGuardDevice { key, port: settings.port, mtu });
            actual.wireguard_peers = settings.peers;
        }
        Ok(())
    }

    /// Applies one change to the device.
    pub(super) async fn change(&self, owner: &Owner, change: &Change) -> Result<(), NetworkError> {
        let name = owner.wireguard();
        let device = netlink::device_named(&name).await?;
        let is_userspace =
            device.as_ref().is_some_and(|(_, device)| device.kind == DeviceKind::Tun);

        match change {
            Change::MakeWireGuard(wireguard) => {
                if wireguard.key != self.secret.public() {
                    let why = "the announced key is not this node's".to_owned();
                    return Err(NetworkError::Refused { what: change.describe(), why });
                }

                if device.is_none() {
                    netlink::add_wireguard(&name).await?;
                }
                self.set(owner, is_userspace, Setting::Initialize(&self.secret, wireguard.port))
                    .await?;
                netlink::bring_up(&name, wireguard.mtu).await
            }
            Change::RemoveWireGuard if is_userspace => {
                // Only clear the device: it belongs to the userspace process, and disappears when
                // that exits.
                self.set(owner, is_userspace, Setting::Clear).await?;
                netlink::bring_down(&name).await
            }
            Change::RemoveWireGuard => netlink::remove(&name).await,
            Change::SetWireGuardPeer(key, peer) => {
                self.set(owner, is_userspace, Setting::Peer(key, peer)).await
            }
            Change::RemoveWireGuardPeer(key) if device.is_some() => {
                self.set(owner, is_userspace, Setting::RemovePeer(key)).await
            }
            _ => Ok(()),
        }
    }

    async fn set(
        &self,
        owner: &Owner,
        is_userspace: bool,
        setting: Setting<'_>,
    ) -> Result<(), NetworkError> {
        if is_userspace {
            return program::set(&self.socket(owner), &setting).await;
        }
        generic::set(&owner.wireguard(), &setting).await
    }
}
