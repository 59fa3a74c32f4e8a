//! Reads and deletes the kernel's conntrack entries for virtual addresses, and notices those of a
//! task.
//!
//! NAT rules only see the first packet of a flow. Its conntrack entry then pins it to that task,
//! whatever the rules say later.

use super::super::error::NetworkError;
use super::request::{parse_packet, request};
use super::with_timeout;
use crate::probe_socket;
use netlink_packet_core::{NLM_F_ACK, NLM_F_DUMP};
use netlink_packet_netfilter::conntrack::{
    ConntrackAttribute, ConntrackMessage, IPTuple, ProtoInfo, ProtoInfoTCP, ProtoTuple, Protocol,
    Status, Tuple,
};
use netlink_packet_netfilter::{
    NetfilterHeader, NetfilterMessage, NetfilterMessageInner, NetfilterProtoFamily,
};
use nix::libc::NETLINK_NETFILTER;
use nix::sys::socket::{setsockopt, sockopt::RcvBufForce};
use rtnetlink::sys::Socket;
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::ops::RangeInclusive;
use warren_core::objects::node::VIRTUAL_POOL;

/// `TCP_CONNTRACK_SYN_SENT` to `TCP_CONNTRACK_CLOSE_WAIT`: the states in which data may still flow.
const TCP_OPEN: RangeInclusive<u8> = 1..=5;

/// The multicast group of new entries, from `linux/netfilter/nfnetlink.h`.
const NFNLGRP_CONNTRACK_NEW: u32 = 1;
/// Without the first, the kernel sends no events. Without the second, conntrack doesn't see
/// connections between the containers of one node.
const REQUIRED_SETTINGS: [&str; 2] =
    ["net/netfilter/nf_conntrack_events", "net/bridge/bridge-nf-call-iptables"];
/// The room for events between two checks, which is enough for about ten thousand connections.
const EVENT_QUEUE_BYTES: usize = 8 << 20;
/// The maximum size of one event.
const EVENT_BYTES: usize = 8 << 10;
/// How many events one check reads, in case they arrive as fast as it can read them.
const EVENTS_MAX: usize = 100_000;

/// A UDP flow or an open TCP connection to a virtual address.
#[derive(Clone, Debug)]
pub struct Flow {
    /// The virtual address.
    pub service: Ipv4Addr,
    /// The address that the kernel DNATed it to.
    pub target: Ipv4Addr,
    /// Whether it's UDP.
    pub is_udp: bool,
    /// The tuple that identifies the entry.
    original: Vec<Tuple>,
}

/// Lists the flows to virtual addresses. `dnat_only` leaves out those that began before there was a
/// rule for them. It lets the kernel (5.15 or later) skip the machine's other connections, of which
/// there may be tens of thousands.
///
/// # Errors
/// The kernel lacks `nf_conntrack_netlink`, or this process lacks `CAP_NET_ADMIN`.
pub async fn flows(dnat_only: bool) -> Result<Vec<Flow>, NetworkError> {
    let filter = dnat_only.then_some(ConntrackAttribute::CtaStatus(Status::DstNat));
    let dump = message(ConntrackMessage::Get(filter.into_iter().collect()));
    let entries = request(NETLINK_NETFILTER, dump, NLM_F_DUMP, |entry| Flow::of(entry).is_some());
    let entries =
        with_timeout("listing connections", async { entries.await.map_err(refused) }).await?;
    Ok(entries.iter().filter_map(Flow::of).collect())
}

/// Notices the connections between one task and anyone but its node. The node's probes and the
/// task's DNS queries don't count.
///
/// It subscribes to conntrack's events, because polling the table would miss some: Docker deletes a
/// container's entries as it exits. The kernel queues the events until the next check.
#[derive(Debug)]
pub struct ConnectionWatch {
    /// Absent once the task is known not to be isolated.
    events: Option<Socket>,
    task: Ipv4Addr,
    gateway: Ipv4Addr,
    probe_ports: RangeInclusive<u16>,
}

impl ConnectionWatch {
    /// Starts to watch the address of a `task` that has yet to start. `gateway` is the node's
    /// address in its subnet.
    ///
    /// # Errors
    /// This machine's settings would hide some connections, or the kernel refuses as for [`flows`].
    pub async fn open(task: Ipv4Addr, gateway: Ipv4Addr) -> Result<Self, NetworkError> {
        let blind = |why: String| refused(io::Error::other(why));
        let probe_ports = probe_socket::reserved_ports()
            .ok_or_else(|| blind("ip_local_port_range includes the ports of probes".to_owned()))?;
        for setting in REQUIRED_SETTINGS {
            let value = tokio::fs::read(format!("/proc/sys/{setting}")).await.unwrap_or_default();
            if value.is_empty() || value.starts_with(b"0") {
                return Err(blind(format!("{setting} is off")));
            }
        }

        let events = subscribe().map_err(refused)?;
        let mut watch = Self { events: Some(events), task, gateway, probe_ports };

        // An entry from an earlier owner of the address would let packets pass without an event.
        let dump = message(ConntrackMessage::Get(Vec::new()));
        let known = request(NETLINK_NETFILTER, dump, NLM_F_DUMP, |entry| watch.is_exposure(entry));
        let known =
            with_timeout("listing connections", async { known.await.map_err(refused) }).await?;
        if !known.is_empty() {
            watch.events = None;
        }
        Ok(watch)
    }

    /// Whether it's certain that the task has had no connection so far. It isn't if the kernel has
    /// dropped events.
    pub async fn is_isolated(&mut self) -> bool {
        let Some(socket) = self.events.take() else { return false };

        let mut buffer = vec![0; EVENT_BYTES];
        for _ in 0..EVENTS_MAX {
            let length = match socket.recv(&mut buffer, 0) {
                Ok(length) => length,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    self.events = Some(socket);
                    return true;
                }
                Err(_) => return false,
            };

            let mut entries = Vec::new();
            let is_readable = parse_packet(&buffer[..length], &mut entries).is_ok();
            if !is_readable || entries.iter().any(|entry| self.is_exposure(entry)) {
                return false;
            }
            tokio::task::coop::consume_budget().await;
        }
        false
    }

    fn is_exposure(&self, entry: &NetfilterMessage) -> bool {
        exposes(entry, self.task, self.gateway, &self.probe_ports) == Some(true)
    }
}

/// A non-blocking socket that gets an event for each new connection of this machine.
fn subscribe() -> io::Result<Socket> {
    let socket = Socket::new(NETLINK_NETFILTER)?;
    socket.bind_auto()?;
    socket.set_nonblocking(true)?;
    setsockopt(&socket, RcvBufForce, &EVENT_QUEUE_BYTES)?;
    socket.add_membership(NFNLGRP_CONNTRACK_NEW)?;
    Ok(socket)
}

/// Whether an entry is a connection between `task` and anyone but its node. `None` if it isn't an
/// IPv4 connection.
fn exposes(
    entry: &NetfilterMessage,
    task: Ipv4Addr,
    gateway: Ipv4Addr,
    probe_ports: &RangeInclusive<u16>,
) -> Option<bool> {
    let NetfilterMessageInner::Conntrack(ConntrackMessage::New(attributes)) = &entry.inner else {
        return None;
    };

    let mut original = None;
    let mut reply = None;
    for attribute in attributes {
        match attribute {
            ConntrackAttribute::CtaTupleOrig(tuple) => original = Some(tuple),
            ConntrackAttribute::CtaTupleReply(tuple) => reply = Some(tuple),
            _ => {}
        }
    }

    let client = addresses_of(original?)?.source;
    let server = addresses_of(reply?)?.source;
    let mut is_dns = false;
    let mut is_probe = false;
    for part in original? {
        let Tuple::Proto(details) = part else { continue };
        for detail in details {
            match detail {
                ProtoTuple::DestinationPort(port) => is_dns = server == gateway && *port == 53,
                // The proxy, `warren forward` and the machine's own programs connect from the
                // gateway too.
                ProtoTuple::SourcePort(port) => {
                    is_probe = client == gateway && probe_ports.contains(port)
                }
                _ => {}
            }
        }
    }
    Some((client == task && !is_dns) || (server == task && !is_probe))
}

impl Flow {
    /// Deletes the entry, so that the flow's next packet goes through the NAT rules again.
    ///
    /// # Errors
    /// As for [`flows`].
    pub async fn delete(self) -> Result<(), NetworkError> {
        let tuple = vec![ConntrackAttribute::CtaTupleOrig(self.original)];
        let delete = message(ConntrackMessage::Delete(tuple));
        match request(NETLINK_NETFILTER, delete, NLM_F_ACK, |_| false).await {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(refused(error)),
            Ok(_) | Err(_) => Ok(()),
        }
    }

    fn of(entry: &NetfilterMessage) -> Option<Self> {
        let NetfilterMessageInner::Conntrack(ConntrackMessage::New(attributes)) = &entry.inner
        else {
            return None;
        };

        let mut original = None;
        let mut reply = None;
        let mut is_open = false;
        for attribute in attributes {
            match attribute {
                ConntrackAttribute::CtaTupleOrig(tuple) => original = Some(tuple),
                ConntrackAttribute::CtaTupleReply(tuple) => reply = Some(tuple),
                ConntrackAttribute::CtaProtoInfo(infos) => is_open = infos.iter().any(is_open_tcp),
                _ => {}
            }
        }

        let original = original?;
        let service = addresses_of(original)?.destination;
        // DNAT shows in the reply tuple, whose source is the address that the packets really go to.
        let target = addresses_of(reply?)?.source;
        let udp = ProtoTuple::Protocol(Protocol::Udp);
        let is_udp =
            original.iter().any(|part| matches!(part, Tuple::Proto(proto) if proto.contains(&udp)));

        let is_live = is_udp || is_open;
        if !VIRTUAL_POOL.contains(&service) || !is_live {
            return None;
        }
        Some(Self { service, target, is_udp, original: original.clone() })
    }
}

fn is_open_tcp(info: &ProtoInfo) -> bool {
    let ProtoInfo::TCP(fields) = info else { return false };
    fields.iter().any(|field| matches!(field, ProtoInfoTCP::State(n) if TCP_OPEN.contains(n)))
}

/// The addresses in a conntrack tuple.
struct Addresses {
    source: Ipv4Addr,
    destination: Ipv4Addr,
}

fn addresses_of(tuple: &[Tuple]) -> Option<Addresses> {
    let mut source = None;
    let mut destination = None;
    for part in tuple {
        let Tuple::Ip(addresses) = part else { continue };
        for address in addresses {
            match address {
                IPTuple::SourceAddress(IpAddr::V4(address)) => source = Some(*address),
                IPTuple::DestinationAddress(IpAddr::V4(address)) => destination = Some(*address),
                _ => {}
            }
        }
    }
    Some(Addresses { source: source?, destination: destination? })
}

fn message(inner: ConntrackMessage) -> NetfilterMessage {
    NetfilterMessage::new(NetfilterHeader::new(NetfilterProtoFamily::IPv4, 0, 0), inner)
}

fn refused(error: io::Error) -> NetworkError {
    NetworkError::Refused { what: "conntrack".to_owned(), why: error.to_string() }
}
