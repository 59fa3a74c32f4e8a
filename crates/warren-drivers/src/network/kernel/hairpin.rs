//! Lets a container reach itself through a virtual address.

use super::super::error::NetworkError;
use super::netlink::{collect, device_with, ignore_missing, with_kernel};
use rtnetlink::LinkBridgePort;
use rtnetlink::packet_route::link::{
    InfoBridgePort, InfoPortData, LinkAttribute, LinkInfo, LinkMessage,
};
use std::net::Ipv4Addr;

/// Turns on hairpin mode for the ports of the bridge that has the address `gateway`. With
/// `br_netfilter`, a packet that is DNATed back to its sender is bridged rather than routed, and a
/// bridge normally won't send a frame back out of the port it came in on.
pub(super) async fn enable(gateway: Ipv4Addr) -> Result<(), NetworkError> {
    let missing = || NetworkError::Unsupported {
        what: "bridges".into(),
        remedy: "load the kernel module bridge".into(),
    };

    with_kernel("enabling hairpin mode", missing, async |kernel| {
        let Some(bridge) = device_with(&kernel, gateway).await? else { return Ok(()) };

        let on_bridge = LinkAttribute::Controller(bridge);
        for port in collect(|| kernel.link().dump().execute()).await? {
            if port.attributes.contains(&on_bridge) && !has_hairpin(&port) {
                let change = LinkBridgePort::new(port.header.index).hairpin(true).build();
                ignore_missing(kernel.link().set_port(change).execute().await)?;
            }
        }
        Ok(())
    })
    .await
}

fn has_hairpin(port: &LinkMessage) -> bool {
    let is_on = |info: &LinkInfo| {
        matches!(info, LinkInfo::PortData(InfoPortData::BridgePort(settings))
            if settings.contains(&InfoBridgePort::HairpinMode(true)))
    };
    let mut attributes = port.attributes.iter();
    attributes.any(
        |attribute| matches!(attribute, LinkAttribute::LinkInfo(infos) if infos.iter().any(is_on)),
    )
}
