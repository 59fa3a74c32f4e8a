//! Configures kernel WireGuard devices through generic netlink.
//!
//! The messages contain keys, so they go through a plain socket. The library's own connections
//! would log them.

use super::super::super::error::NetworkError;
use super::super::request::request;
use super::{Setting, Settings};
use ipnet::{IpNet, Ipv4Net};
use netlink_packet_core::{Emitable, NLM_F_ACK, NLM_F_DUMP, ParseableParametrized};
use netlink_packet_generic::ctrl::nlas::GenlCtrlAttrs;
use netlink_packet_generic::ctrl::{GenlCtrl, GenlCtrlCmd};
use netlink_packet_generic::{GenlFamily, GenlHeader, GenlMessage};
use netlink_packet_wireguard::{
    WireguardAddressFamily, WireguardAllowedIp, WireguardAllowedIpAttr, WireguardAttribute,
    WireguardCmd, WireguardDeviceFlags, WireguardMessage, WireguardPeer, WireguardPeerAttribute,
    WireguardPeerFlags,
};
use nix::errno::Errno;
use nix::libc::NETLINK_GENERIC;
use std::fmt::Debug;
use std::io;
use std::net::IpAddr;
use warren_core::objects::node::WireGuardKey;
use zeroize::Zeroize as _;

/// The all-zero key, which means that none is set.
const NO_KEY: [u8; 32] = [0; 32];

/// Whether the kernel supports WireGuard. This request makes the kernel load the module, if it
/// exists.
pub(super) async fn is_supported() -> Result<bool, NetworkError> {
    Ok(family().await?.is_some())
}

async fn family() -> Result<Option<u16>, NetworkError> {
    let name = WireguardMessage::family_name().to_owned();
    let nlas = vec![GenlCtrlAttrs::FamilyName(name)];
    let message = GenlMessage::from_payload(GenlCtrl { cmd: GenlCtrlCmd::GetFamily, nlas });
    let replies = match send_request(message, NLM_F_ACK).await {
        Err(error) if is_errno(&error, Errno::ENOENT) => return Ok(None),
        replies => replies.map_err(|error| refused("looking for WireGuard", &error))?,
    };
    let all = replies.into_iter().flat_map(|reply| reply.nlas);
    Ok(all.into_iter().find_map(|attribute| match attribute {
        GenlCtrlAttrs::FamilyId(id) => Some(id),
        _ => None,
    }))
}

/// Reads a device's settings, or `None` if there's no such device.
pub(super) async fn read(name: &str) -> Result<Option<Settings>, NetworkError> {
    let Some(family) = family().await? else { return Ok(None) };
    let attributes = vec![WireguardAttribute::IfName(name.to_owned())];
    let message = WireguardMessage { cmd: WireguardCmd::GetDevice, attributes };
    match send_request(of_family(message, family), NLM_F_DUMP).await {
        Err(error) if is_errno(&error, Errno::ENODEV) => Ok(None),
        replies => {
            let replies =
                replies.map_err(|error| refused("reading the WireGuard device", &error))?;
            Ok(Some(settings(replies)))
        }
    }
}

/// Changes one setting of a device.
pub(super) async fn set(name: &str, setting: &Setting<'_>) -> Result<(), NetworkError> {
    let family = family().await?.ok_or_else(NetworkError::no_wireguard)?;
    let attributes = attributes(name, setting);
    let message = WireguardMessage { cmd: WireguardCmd::SetDevice, attributes };
    let result = send_request(of_family(message, family), NLM_F_ACK).await;
    result.map(drop).map_err(|error| refused("setting the WireGuard device up", &error))
}

fn of_family(message: WireguardMessage, family: u16) -> GenlMessage<WireguardMessage> {
    let mut message = GenlMessage::from_payload(message);
    message.set_resolved_family_id(family);
    message
}

/// Converts a changed setting to netlink attributes.
fn attributes(name: &str, setting: &Setting<'_>) -> Vec<WireguardAttribute> {
    let mut attributes = vec![WireguardAttribute::IfName(name.to_owned())];
    match setting {
        Setting::Initialize(secret, port) => attributes.extend([
            WireguardAttribute::Flags(WireguardDeviceFlags::ReplacePeers),
            WireguardAttribute::PrivateKey(*secret.bytes()),
            WireguardAttribute::ListenPort(*port),
        ]),
        Setting::Clear => attributes.extend([
            WireguardAttribute::Flags(WireguardDeviceFlags::ReplacePeers),
            WireguardAttribute::PrivateKey(NO_KEY),
        ]),
        Setting::Peer(key, peer) => {
            let mut peer_attributes = vec![
                WireguardPeerAttribute::PublicKey(key.0),
                WireguardPeerAttribute::Flags(WireguardPeerFlags::ReplaceAllowedIps),
            ];
            if let Some(endpoint) = peer.endpoint {
                peer_attributes.push(WireguardPeerAttribute::Endpoint(endpoint));
            }
            let allowed = peer.subnets.iter().map(allowed).collect();
            peer_attributes.push(WireguardPeerAttribute::AllowedIps(allowed));
            attributes.push(WireguardAttribute::Peers(vec![WireguardPeer(peer_attributes)]));
        }
        Setting::RemovePeer(key) => {
            let peer_attributes = vec![
                WireguardPeerAttribute::PublicKey(key.0),
                WireguardPeerAttribute::Flags(WireguardPeerFlags::RemoveMe),
            ];
            attributes.push(WireguardAttribute::Peers(vec![WireguardPeer(peer_attributes)]));
        }
    }
    attributes
}

fn allowed(subnet: &Ipv4Net) -> WireguardAllowedIp {
    WireguardAllowedIp(vec![
        WireguardAllowedIpAttr::Family(WireguardAddressFamily::Ipv4),
        WireguardAllowedIpAttr::IpAddr(IpAddr::V4(subnet.network())),
        WireguardAllowedIpAttr::Cidr(subnet.prefix_len()),
    ])
}

/// Parses the settings from the kernel's messages. A peer's attributes may continue in the next
/// message.
fn settings(replies: Vec<WireguardMessage>) -> Settings {
    let mut settings = Settings::default();
    for attribute in replies.into_iter().flat_map(|reply| reply.attributes) {
        match attribute {
            WireguardAttribute::PrivateKey(mut secret) => secret.zeroize(),
            WireguardAttribute::PublicKey(key) if key != NO_KEY => {
                settings.key = Some(WireGuardKey(key));
            }
            WireguardAttribute::ListenPort(port) => settings.port = port,
            WireguardAttribute::Peers(peers) => {
                for peer in peers {
                    add_peer(&mut settings, &peer.0);
                }
            }
            _ => {}
        }
    }
    settings
}

fn add_peer(settings: &mut Settings, peer_attributes: &[WireguardPeerAttribute]) {
    let key = peer_attributes.iter().find_map(|attribute| match attribute {
        WireguardPeerAttribute::PublicKey(key) => Some(WireGuardKey(*key)),
        _ => None,
    });
    let Some(key) = key else { return };
    let peer = settings.peers.entry(key).or_default();
    for attribute in peer_attributes {
        match attribute {
            WireguardPeerAttribute::Endpoint(endpoint) => peer.endpoint = Some(*endpoint),
            WireguardPeerAttribute::AllowedIps(allowed) => {
                peer.subnets.extend(allowed.iter().filter_map(subnet));
            }
            _ => {}
        }
    }
}

/// Parses one of a peer's allowed IPs. IPv6 subnets are ignored: they aren't Warren's, and
/// containers don't use such addresses.
fn subnet(allowed: &WireguardAllowedIp) -> Option<Ipv4Net> {
    let mut address = None;
    let mut length = None;
    for attribute in &allowed.0 {
        match attribute {
            WireguardAllowedIpAttr::IpAddr(found) => address = Some(*found),
            WireguardAllowedIpAttr::Cidr(found) => length = Some(*found),
            _ => {}
        }
    }
    match IpNet::new(address?, length?).ok()? {
        IpNet::V4(subnet) => Some(subnet),
        IpNet::V6(_) => None,
    }
}

/// Sends one message and returns the replies.
async fn send_request<T>(message: GenlMessage<T>, flags: u16) -> io::Result<Vec<T>>
where
    T: GenlFamily + Emitable + Debug + ParseableParametrized<[u8], GenlHeader>,
{
    let replies = request(NETLINK_GENERIC, message, flags, |_| true).await?;
    Ok(replies.into_iter().map(|reply| reply.payload).collect())
}

fn is_errno(error: &io::Error, errno: Errno) -> bool {
    error.raw_os_error() == Some(errno as i32)
}

fn refused(what: &str, error: &io::Error) -> NetworkError {
    let why = if is_errno(error, Errno::EPERM) {
        "this process may not: run it as root, or with CAP_NET_ADMIN".to_owned()
    } else {
        error.to_string()
    };
    NetworkError::Refused { what: what.to_owned(), why }
}

#[cfg(test)]
mod tests;
