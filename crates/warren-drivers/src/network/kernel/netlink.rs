//! Reads and changes devices, addresses, routes and neighbours through netlink.

use super::super::change::Change;
use super::super::desired::Owner;
use super::super::error::NetworkError;
use super::super::state::{Actual, Hop, Mac, Route, Tunnel, Uplink};
use futures::{Stream, TryStreamExt};
use ipnet::Ipv4Net;
use rtnetlink::packet_route::AddressFamily;
use rtnetlink::packet_route::address::AddressAttribute;
use rtnetlink::packet_route::link::{
    InfoData, InfoKind, InfoVxlan, LinkAttribute, LinkFlags, LinkInfo, LinkMessage,
};
use rtnetlink::packet_route::neighbour::{
    NeighbourAddress, NeighbourAttribute, NeighbourFlags, NeighbourMessage, NeighbourState,
};
use rtnetlink::packet_route::route::{
    RouteAddress, RouteAttribute, RouteHeader, RouteMessage, RouteProtocol, RouteScope, RouteType,
};
use rtnetlink::{
    Handle, LinkUnspec, LinkVxlan, LinkWireguard, NeighbourMessageBuilder, RouteMessageBuilder,
};
use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr};

/// The routing protocol number that marks Warren's routes. It isn't assigned to anything else.
pub(super) const OUR_ROUTES: RouteProtocol = RouteProtocol::Other(87);

/// The kernel's `local` routing table, which holds the machine's own addresses and is consulted
/// first.
const LOCAL_TABLE: u32 = 255;

/// The index of the loopback device, which is the same on all machines.
pub(super) const LOOPBACK_INDEX: u32 = 1;

/// The errnos that mean an object doesn't exist.
const GONE: [i32; 3] = [
    nix::errno::Errno::ENOENT as i32,
    nix::errno::Errno::ESRCH as i32,
    nix::errno::Errno::ENODEV as i32,
];

type NetlinkResult<T> = Result<T, rtnetlink::Error>;

/// Runs `work` with a new netlink connection, which is simpler than keeping one open and
/// reconnecting.
pub(super) async fn with_kernel<T>(
    what: &str,
    missing: fn() -> NetworkError,
    work: impl AsyncFnOnce(Handle) -> NetlinkResult<T>,
) -> Result<T, NetworkError> {
    let refused = |why: String| NetworkError::Refused { what: what.to_owned(), why };
    let opened = rtnetlink::new_connection().map_err(|error| refused(error.to_string()))?;
    let (connection, handle, _) = opened;

    tokio::select! {
        result = work(handle) => result.map_err(|error| match code(&error) {
            Some(code) if code == nix::errno::Errno::EOPNOTSUPP as i32 => missing(),
            Some(code) if code == nix::errno::Errno::EPERM as i32 => {
                refused("this process may not change the network: run it as root, or with CAP_NET_ADMIN".into())
            }
            Some(code) => refused(io::Error::from_raw_os_error(code).to_string()),
            None => refused(error.to_string()),
        }),
        _ = connection => Err(refused("the kernel closed the connection".into())),
    }
}

pub(super) fn code(error: &rtnetlink::Error) -> Option<i32> {
    match error {
        rtnetlink::Error::NetlinkError(message) => Some(message.code.abs()),
        _ => None,
    }
}

/// Treats the deletion of a missing object as a success.
pub(super) fn ignore_missing(result: NetlinkResult<()>) -> NetlinkResult<()> {
    match result {
        Err(error) if code(&error).is_some_and(|code| GONE.contains(&code)) => Ok(()),
        result => result,
    }
}

/// The relevant properties of a device.
pub(super) struct Device {
    name: String,
    pub(super) mtu: u32,
    pub(super) up: bool,
    mac: Option<Mac>,
    pub(super) kind: DeviceKind,
}

/// The kind of a device.
#[derive(PartialEq, Eq)]
pub(super) enum DeviceKind {
    /// A kernel VXLAN device.
    Vxlan(Vec<InfoVxlan>),
    /// A kernel WireGuard device.
    WireGuard,
    /// A TUN device, run by a userspace process.
    Tun,
    /// Any other device.
    Other,
}

/// The interface indexes of Warren's devices, if they exist.
#[derive(Clone, Copy, Default)]
struct OwnDevices {
    tunnel: Option<u32>,
    wireguard: Option<u32>,
}

/// Reads everything except the firewall, the IP forwarding sysctl and the WireGuard settings. For
/// the latter, it returns the device that has the name of Warren's WireGuard device.
pub(super) async fn read(owner: &Owner) -> Result<(Actual, Option<Device>), NetworkError> {
    with_kernel("reading the network", NetworkError::no_vxlan, async |kernel| {
        let mut actual = Actual::default();
        let mut devices: BTreeMap<u32, Device> =
            collect(|| kernel.link().dump().execute()).await?.iter().map(device).collect();
        read_addresses(&kernel, &devices, &mut actual).await?;

        let mut own_devices = OwnDevices::default();
        if let Some((index, device)) =
            devices.iter().find(|(_, device)| device.name == owner.tunnel())
            && let Some(tunnel) = tunnel(device)
        {
            own_devices.tunnel = Some(*index);
            actual.tunnel = Some(tunnel);
        }
        let wireguard = devices.iter().find(|(_, device)| device.name == owner.wireguard());
        own_devices.wireguard = wireguard.map(|(index, _)| *index);

        for message in routes(&kernel).await? {
            classify_route(&message, owner, own_devices, &mut actual);
        }
        if let Some(index) = own_devices.tunnel {
            read_neighbours(&kernel, index, &mut actual).await?;
        }
        Ok((actual, own_devices.wireguard.and_then(|index| devices.remove(&index))))
    })
    .await
}

/// Reads the single IPv4 addresses that the `local` routing table delivers to this machine.
pub(super) async fn read_local_routes() -> Result<Vec<Ipv4Addr>, NetworkError> {
    with_kernel("reading the local routes", NetworkError::no_vxlan, async |kernel| {
        let mut addresses = Vec::new();
        for message in routes(&kernel).await? {
            let is_single_local = message.header.kind == RouteType::Local
                && u32::from(message.header.table) == LOCAL_TABLE
                && message.header.destination_prefix_length == 32;
            if !is_single_local {
                continue;
            }

            for attribute in &message.attributes {
                if let RouteAttribute::Destination(RouteAddress::Inet(address)) = attribute {
                    addresses.push(*address);
                }
            }
        }
        Ok(addresses)
    })
    .await
}

async fn read_addresses(
    kernel: &Handle,
    devices: &BTreeMap<u32, Device>,
    actual: &mut Actual,
) -> NetlinkResult<()> {
    for message in collect(|| kernel.address().dump().execute()).await? {
        let index = message.header.index;
        let Some(device) = devices.get(&index) else { continue };
        let local = message.attributes.iter().find_map(|attribute| match attribute {
            AddressAttribute::Local(IpAddr::V4(address)) => Some(*address),
            _ => None,
        });
        let Some(address) = local else { continue };
        let Ok(link) = Ipv4Net::new(address, message.header.prefix_len) else { continue };

        let uplink =
            Uplink { index, name: device.name.clone(), link: link.trunc(), mtu: device.mtu };
        actual.addresses.insert(address, uplink);
    }
    Ok(())
}

/// Sends a request, and collects its results. The kernel interrupts a dump whose objects change
/// meanwhile, as when a container starts, so that's repeated.
pub(super) async fn collect<T, S>(request: impl Fn() -> S) -> NetlinkResult<Vec<T>>
where
    S: Stream<Item = NetlinkResult<T>>,
{
    const RETRIES: usize = 10;

    for _ in 0..RETRIES {
        match request().try_collect().await {
            Err(rtnetlink::Error::IncompleteDump) => {}
            result => return result,
        }
    }
    request().try_collect().await
}

/// The IPv4 routes of all tables.
async fn routes(kernel: &Handle) -> NetlinkResult<Vec<RouteMessage>> {
    collect(|| kernel.route().dump().match_family(AddressFamily::Inet).execute()).await
}

/// The index of the device that has `address`, if any.
pub(super) async fn device_with(kernel: &Handle, address: Ipv4Addr) -> NetlinkResult<Option<u32>> {
    let wanted = AddressAttribute::Local(address.into());
    let addresses = collect(|| kernel.address().dump().execute()).await?;
    let found = addresses.iter().rfind(|message| message.attributes.contains(&wanted));
    Ok(found.map(|message| message.header.index))
}

fn device(message: &LinkMessage) -> (u32, Device) {
    let up = message.header.flags.contains(LinkFlags::Up);
    let kind = DeviceKind::Other;
    let mut device = Device { name: String::new(), mtu: 0, up, mac: None, kind };
    for attribute in &message.attributes {
        match attribute {
            LinkAttribute::IfName(name) => device.name.clone_from(name),
            LinkAttribute::Mtu(mtu) => device.mtu = *mtu,
            LinkAttribute::Address(bytes) => device.mac = mac(bytes),
            LinkAttribute::LinkInfo(infos) => device.kind = kind_of(infos),
            _ => {}
        }
    }
    (message.header.index, device)
}

fn kind_of(infos: &[LinkInfo]) -> DeviceKind {
    let kind = infos.iter().find_map(|info| match info {
        LinkInfo::Kind(kind) => Some(kind),
        _ => None,
    });
    match kind {
        Some(InfoKind::Vxlan) => {
            let data = infos.iter().find_map(|info| match info {
                LinkInfo::Data(InfoData::Vxlan(data)) => Some(data.clone()),
                _ => None,
            });
            data.map_or(DeviceKind::Other, DeviceKind::Vxlan)
        }
        Some(InfoKind::Wireguard) => DeviceKind::WireGuard,
        Some(InfoKind::Tun) => DeviceKind::Tun,
        _ => DeviceKind::Other,
    }
}

fn mac(bytes: &[u8]) -> Option<Mac> {
    bytes.try_into().ok().map(Mac)
}

/// Reads the VXLAN device's settings. If it's down or configured differently from Warren's, the
/// result matches no desired state, so the device is recreated.
fn tunnel(device: &Device) -> Option<Tunnel> {
    let unspecified = Ipv4Addr::UNSPECIFIED;
    let mut tunnel = Tunnel {
        number: 0,
        port: 0,
        local: unspecified,
        mac: device.mac.unwrap_or(Mac([0; 6])),
        mtu: if device.up { device.mtu } else { 0 },
        uplink: 0,
    };

    let DeviceKind::Vxlan(infos) = &device.kind else { return None };
    for info in infos {
        match info {
            InfoVxlan::Id(number) => tunnel.number = *number,
            InfoVxlan::Port(port) => tunnel.port = *port,
            InfoVxlan::Local(address) => tunnel.local = *address,
            InfoVxlan::Link(index) => tunnel.uplink = *index,
            InfoVxlan::Learning(true) => tunnel.mtu = 0,
            _ => {}
        }
    }
    Some(tunnel)
}

/// Classifies a route as Warren's or foreign, and adds it to `actual`.
fn classify_route(
    message: &RouteMessage,
    owner: &Owner,
    own_devices: OwnDevices,
    actual: &mut Actual,
) {
    let mut destination = None;
    let mut gateway = None;
    let mut device = None;
    let mut source = None;
    let mut table = u32::from(message.header.table);
    let mut priority = 0;
    for attribute in &message.attributes {
        match attribute {
            RouteAttribute::Destination(RouteAddress::Inet(address)) => {
                destination = Some(*address)
            }
            RouteAttribute::Gateway(RouteAddress::Inet(address)) => gateway = Some(*address),
            RouteAttribute::PrefSource(RouteAddress::Inet(address)) => source = Some(*address),
            RouteAttribute::Oif(index) => device = Some(*index),
            RouteAttribute::Table(number) => table = *number,
            RouteAttribute::Priority(number) => priority = *number,
            _ => {}
        }
    }

    // Ignore default routes, which have no destination.
    let Some(destination) = destination else { return };
    let Ok(subnet) = Ipv4Net::new(destination, message.header.destination_prefix_length) else {
        return;
    };

    // Each cluster on this machine has a local route to the same virtual addresses, so recognize
    // ours by its priority.
    let is_own = message.header.protocol == OUR_ROUTES && priority == owner.network_number();
    if table == LOCAL_TABLE && is_own {
        actual.routes.insert(subnet, Route { hop: Hop::Here, source });
    }
    if table != u32::from(RouteHeader::RT_TABLE_MAIN) {
        return;
    }

    let via_tunnel = own_devices.tunnel.is_some() && device == own_devices.tunnel;
    let hop = match gateway {
        Some(gateway) if via_tunnel => Some(Hop::Tunnel(gateway)),
        Some(gateway) => Some(Hop::Direct(gateway)),
        None if message.header.kind == RouteType::Unreachable => Some(Hop::Nowhere),
        None if own_devices.wireguard.is_some() && device == own_devices.wireguard => {
            Some(Hop::WireGuard)
        }
        None => None,
    };

    if let Some(hop) = hop
        && message.header.protocol == OUR_ROUTES
        && owner.pool.contains(&subnet)
    {
        actual.routes.insert(subnet, Route { hop, source });
    } else {
        actual.foreign.insert(subnet);
    }
}

/// Reads the tunnel's permanent ARP and FDB entries. Netlink calls both neighbours.
async fn read_neighbours(kernel: &Handle, tunnel: u32, actual: &mut Actual) -> NetlinkResult<()> {
    for family in [AddressFamily::Inet, AddressFamily::Bridge] {
        let dump = || kernel.neighbour().dump().match_family(family).execute();
        for message in collect(dump).await? {
            if message.header.ifindex != tunnel
                || !matches!(message.header.state, NeighbourState::Permanent)
            {
                continue;
            }
            let Some((address, mac)) = parse_neighbour(&message) else { continue };
            if family == AddressFamily::Inet {
                actual.neighbours.insert(address, mac);
            } else {
                actual.forwards.insert(mac, address);
            }
        }
    }
    Ok(())
}

fn parse_neighbour(message: &NeighbourMessage) -> Option<(Ipv4Addr, Mac)> {
    let address = message.attributes.iter().find_map(|attribute| match attribute {
        NeighbourAttribute::Destination(NeighbourAddress::Inet(address)) => Some(*address),
        // The library doesn't decode the addresses in bridge FDB entries.
        NeighbourAttribute::Destination(NeighbourAddress::Other(bytes)) => {
            <[u8; 4]>::try_from(bytes.as_slice()).ok().map(Ipv4Addr::from)
        }
        _ => None,
    })?;
    let mac = message.attributes.iter().find_map(|attribute| match attribute {
        NeighbourAttribute::LinkLayerAddress(bytes) => mac(bytes),
        _ => None,
    })?;
    Some((address, mac))
}

/// Applies a change, unless it's a firewall change.
pub(super) async fn change(owner: &Owner, change: &Change) -> Result<(), NetworkError> {
    with_kernel(&change.describe(), NetworkError::no_vxlan, async |kernel| match change {
        Change::MakeTunnel(tunnel) => make_tunnel(&kernel, owner, tunnel).await,
        Change::RemoveTunnel => remove_link(&kernel, &owner.tunnel()).await,
        Change::SetRoute(subnet, route) => set_route(&kernel, owner, *subnet, *route).await,
        Change::RemoveRoute(subnet) => {
            let route = RouteMessageBuilder::<Ipv4Addr>::new_static()
                .destination_prefix(subnet.network(), subnet.prefix_len())
                .protocol(OUR_ROUTES)
                .kind(RouteType::Unspec)
                .scope(RouteScope::Nowhere);
            // The change doesn't say which table has the route, so delete it from both the local
            // and the main one.
            let local = route.clone().table_id(LOCAL_TABLE).priority(owner.network_number());
            ignore_missing(kernel.route().del(local.build()).execute().await)?;
            ignore_missing(kernel.route().del(route.build()).execute().await)
        }
        Change::SetNeighbour(..)
        | Change::RemoveNeighbour(_)
        | Change::SetForward(..)
        | Change::RemoveForward(_) => change_neighbour(&kernel, owner, change).await,
        Change::AllowForwarding
        | Change::WriteRules(_)
        | Change::RemoveRules
        | Change::MakeWireGuard(_)
        | Change::RemoveWireGuard
        | Change::SetWireGuardPeer(..)
        | Change::RemoveWireGuardPeer(_) => Ok(()),
    })
    .await
}

async fn make_tunnel(kernel: &Handle, owner: &Owner, tunnel: &Tunnel) -> NetlinkResult<()> {
    let device = LinkVxlan::new(owner.tunnel(), tunnel.number)
        .dev(tunnel.uplink)
        .local(tunnel.local)
        .port(tunnel.port)
        .learning(false)
        .address(tunnel.mac.0.to_vec())
        .mtu(tunnel.mtu)
        .up()
        .build();
    kernel.link().add(device).execute().await
}

async fn link(kernel: &Handle, name: &str) -> NetlinkResult<Option<(u32, Device)>> {
    let named = || kernel.link().dump().match_name(name).execute();
    match collect(named).await {
        Ok(found) => Ok(found.first().map(device)),
        Err(error) => ignore_missing(Err(error)).map(|()| None),
    }
}

async fn index(kernel: &Handle, name: &str) -> NetlinkResult<Option<u32>> {
    Ok(link(kernel, name).await?.map(|(index, _)| index))
}

async fn remove_link(kernel: &Handle, name: &str) -> NetlinkResult<()> {
    match index(kernel, name).await? {
        Some(index) => ignore_missing(kernel.link().del_ifindex(index).execute().await),
        None => Ok(()),
    }
}

/// The error for a missing device.
fn no_device() -> rtnetlink::Error {
    rtnetlink::Error::RequestFailed
}

async fn set_route(
    kernel: &Handle,
    owner: &Owner,
    subnet: Ipv4Net,
    route: Route,
) -> NetlinkResult<()> {
    let mut message = RouteMessageBuilder::<Ipv4Addr>::new_static()
        .destination_prefix(subnet.network(), subnet.prefix_len())
        .protocol(OUR_ROUTES);
    if let Some(source) = route.source {
        message = message.pref_source(source);
    }

    message = match route.hop {
        Hop::Nowhere => message.kind(RouteType::Unreachable),
        Hop::Here => message
            .table_id(LOCAL_TABLE)
            .kind(RouteType::Local)
            .scope(RouteScope::Host)
            .priority(owner.network_number())
            .output_interface(LOOPBACK_INDEX),
        Hop::Direct(gateway) => message.gateway(gateway),
        Hop::Tunnel(endpoint) => {
            let index = index(kernel, &owner.tunnel()).await?.ok_or_else(no_device)?;
            // The remote endpoint's address is inside the peer's subnet, reachable only through
            // this very route, hence `onlink`.
            message.output_interface(index).gateway(endpoint).onlink()
        }
        Hop::WireGuard => {
            let index = index(kernel, &owner.wireguard()).await?.ok_or_else(no_device)?;
            message.output_interface(index).scope(RouteScope::Link)
        }
    };

    kernel.route().replace(message.build()).execute().await
}

async fn change_neighbour(kernel: &Handle, owner: &Owner, change: &Change) -> NetlinkResult<()> {
    let index = index(kernel, &owner.tunnel()).await?;
    let neighbours = kernel.neighbour();
    let arp_entry = |index, endpoint: Ipv4Addr| {
        NeighbourMessageBuilder::new().ifindex(index).destination(endpoint.into())
    };
    let fdb_entry = |index, mac: Mac| {
        let entry = NeighbourMessageBuilder::new().family(AddressFamily::Bridge).ifindex(index);
        entry.link_layer_address(&mac.0).flags(NeighbourFlags::Own)
    };

    match (change, index) {
        (Change::SetNeighbour(endpoint, mac), Some(index)) => {
            let entry = arp_entry(index, *endpoint).link_layer_address(&mac.0);
            neighbours.replace(entry.build()).execute().await
        }
        (Change::SetForward(mac, address), Some(index)) => {
            let entry = fdb_entry(index, *mac).destination(IpAddr::V4(*address));
            neighbours.replace(entry.build()).execute().await
        }
        (Change::RemoveNeighbour(endpoint), Some(index)) => {
            ignore_missing(neighbours.del(arp_entry(index, *endpoint).build()).execute().await)
        }
        (Change::RemoveForward(mac), Some(index)) => {
            ignore_missing(neighbours.del(fdb_entry(index, *mac).build()).execute().await)
        }
        (Change::SetNeighbour(..) | Change::SetForward(..), None) => Err(no_device()),
        _ => Ok(()),
    }
}

/// Finds a device by its name, and returns it with its index.
pub(super) async fn device_named(name: &str) -> Result<Option<(u32, Device)>, NetworkError> {
    let missing = NetworkError::no_vxlan;
    with_kernel("looking for a device", missing, async |kernel| link(&kernel, name).await).await
}

/// Creates a kernel WireGuard device. It starts out down, with no peers.
pub(super) async fn add_wireguard(name: &str) -> Result<(), NetworkError> {
    let what = "creating the WireGuard device";
    let missing = NetworkError::no_wireguard;
    with_kernel(what, missing, async |kernel| {
        kernel.link().add(LinkWireguard::new(name).build()).execute().await
    })
    .await
}

/// Sets the MTU of a device and brings it up.
pub(super) async fn bring_up(name: &str, mtu: u32) -> Result<(), NetworkError> {
    let message = LinkUnspec::new_with_name(name).mtu(mtu).up().build();
    with_kernel("bringing a device up", NetworkError::no_vxlan, async |kernel| {
        kernel.link().set(message).execute().await
    })
    .await
}

/// Brings a device down. This also deletes all its routes.
pub(super) async fn bring_down(name: &str) -> Result<(), NetworkError> {
    let message = LinkUnspec::new_with_name(name).down().build();
    with_kernel("bringing a device down", NetworkError::no_vxlan, async |kernel| {
        ignore_missing(kernel.link().set(message).execute().await)
    })
    .await
}

/// Deletes a device.
pub(super) async fn remove(name: &str) -> Result<(), NetworkError> {
    let missing = NetworkError::no_vxlan;
    with_kernel("removing a device", missing, async |kernel| remove_link(&kernel, name).await).await
}
