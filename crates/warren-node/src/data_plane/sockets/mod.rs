//! The listening sockets of this node's data plane: DNS, and the ports that route to services. The
//! node process binds them because the data plane is unprivileged, and keeps a copy of each for the
//! next data plane.

use super::wanted::{Wanted, wanted};
use super::{OpenSockets, addresses};
use crate::error::{Error, Kind, Result};
use crate::listen;
use crate::status::conditions::{self, Problems};
use ipnet::Ipv4Net;
use rustix::io::Errno;
use socket2::{Domain, Socket, Type};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::num::NonZeroUsize;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use warren_agent::Published;
use warren_core::id::NodeId;
use warren_core::node_problem::{NodePort, NodeProblem, NodeProblemKind, PortUse, Subject};
use warren_core::objects::node::{VIRTUAL_LOOPBACK_POOL, VIRTUAL_POOL};
use warren_core::spec::Protocol;
use warren_core::traffic::TrafficView;
use warren_dns::BindError;
use warren_drivers::runtime::process::listener_at;
use warren_proxy::control::SocketName;
use warren_wire::internal::SocketUse;

/// How often the node reads the machine's addresses, and tries again to open ports.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// How long a port stays open after its last task is gone. A failed task is often replaced within
/// this time.
const CLOSE_DELAY: Duration = Duration::from_secs(10);

/// The TCP listen backlog, which holds connections while the data plane restarts, for example. It
/// matches the kernel's default limit.
const BACKLOG: i32 = 4096;

/// The DNS port for containers.
pub(crate) const CONTAINER_PORT: u16 = 53;

/// Groups ports that failed to bind for the same reason.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct BindFailure {
    port_use: PortUse,
    protocol: Protocol,
    port: u16,
    errno: i32,
}

/// The settings that decide which sockets are opened.
pub(super) struct SocketSettings {
    /// This node.
    pub(super) node: NodeId,
    /// The addresses for published ports and routes. Empty means all of the machine's addresses.
    pub(super) publish_addresses: BTreeSet<IpAddr>,
    /// Whether the node is an entry point. Otherwise, it opens neither published ports nor those of
    /// routes.
    pub(super) ingress: bool,
    /// The address pool of containers.
    pub(super) pool: Ipv4Net,
    /// The number of UDP sockets for each DNS address.
    pub(super) workers: NonZeroUsize,
    /// Maximum sockets. Without it, users who may publish ports could exhaust this process's file
    /// descriptors.
    pub(super) sockets_max: usize,
}

/// The open sockets.
pub(super) struct Sockets {
    settings: SocketSettings,
    open: OpenSockets,
    /// When to close the ports that the node does not need any more.
    closing: BTreeMap<SocketName, Instant>,
    /// The cached explanation for each port that failed to bind, since finding out who holds one is
    /// slow.
    reasons: BTreeMap<BindFailure, String>,
    /// The DNS addresses from the settings.
    dns: Vec<SocketAddr>,
    /// The copy of `open` for subscribers.
    current: watch::Sender<Arc<OpenSockets>>,
    /// The addresses for published ports and routes, whether or not a socket is open there.
    entry_addresses: watch::Sender<BTreeSet<IpAddr>>,
}

impl Sockets {
    /// Starts with the sockets that running data planes have, and opens the missing ones for `dns`.
    ///
    /// # Errors
    /// The node cannot listen on one of these addresses.
    pub(super) fn new(
        settings: SocketSettings,
        open: OpenSockets,
        dns: &[SocketAddr],
    ) -> Result<Self> {
        let mut sockets = Self {
            settings,
            open,
            closing: BTreeMap::new(),
            reasons: BTreeMap::new(),
            dns: Vec::new(),
            current: watch::channel(Arc::default()).0,
            entry_addresses: watch::Sender::default(),
        };

        for address in dns {
            let address = match sockets.dns_at(*address) {
                Some(open) => open,
                None => sockets.add_dns(bind_dns(*address, sockets.settings.workers)?),
            };
            sockets.dns.push(address);
        }
        sockets.notify();
        Ok(sockets)
    }

    /// The address at which DNS is already open, if it is the `wanted` one. Port 0 means any.
    fn dns_at(&self, wanted: SocketAddr) -> Option<SocketAddr> {
        let mut all = self.open.keys().filter(|name| name.is_dns()).map(|name| name.address);
        all.find(|open| match wanted.port() {
            0 => open.ip() == wanted.ip(),
            _ => *open == wanted,
        })
    }

    fn add_dns(&mut self, sockets: warren_dns::Sockets) -> SocketAddr {
        let address = sockets.address();
        // The first one is for TCP, and the others are for UDP.
        for (at, socket) in (0..).zip(sockets.into_fds()) {
            let (protocol, index) = match at {
                0 => (Protocol::Tcp, 0),
                _ => (Protocol::Udp, at - 1),
            };
            let name = SocketName { purpose: SocketUse::Dns, address, protocol, index };
            self.open.insert(name, Arc::new(socket));
        }
        address
    }

    /// The DNS addresses from the settings, with the ports that were chosen.
    pub(super) fn dns(&self) -> &[SocketAddr] {
        &self.dns
    }

    /// The open sockets, also after each change.
    pub(super) fn subscribe(&self) -> watch::Receiver<Arc<OpenSockets>> {
        self.current.subscribe()
    }

    /// The addresses for published ports and routes, also after each change. Empty if this is no
    /// entry point.
    pub(super) fn subscribe_to_addresses(&self) -> watch::Receiver<BTreeSet<IpAddr>> {
        self.entry_addresses.subscribe()
    }

    fn notify(&self) {
        self.current.send_if_modified(|current| {
            let is_new = !current.keys().eq(self.open.keys());
            if is_new {
                *current = Arc::new(self.open.clone());
            }
            is_new
        });
    }

    /// Opens and closes sockets as the cluster and the machine change. With containers, DNS also
    /// listens on the task network's gateway. Never returns.
    pub(super) async fn follow(
        mut self,
        agent: Published,
        has_containers: bool,
        problems: watch::Sender<Problems>,
    ) {
        let mut traffic = agent.traffic;
        let mut network = agent.network;
        let mut reported = Problems::new();
        loop {
            let gateway = network.borrow_and_update().as_ref().map(|network| network.gateway);
            let mut current_problems = Problems::new();
            // Until the gateway is known, keep the DNS sockets that an earlier run opened there.
            if !has_containers {
                current_problems.extend(self.serve_dns(None));
            } else if let Some(gateway) = gateway {
                current_problems.extend(self.serve_dns(Some((gateway, CONTAINER_PORT).into())));
            }

            let addresses = self.addresses().await;
            if *self.entry_addresses.borrow() != addresses {
                self.entry_addresses.send_replace(addresses.clone());
            }

            let view = Arc::clone(&traffic.borrow_and_update());
            let wanted = wanted(&view, self.settings.node, &addresses);
            // Before the node knows any traffic, it leaves the ports of an earlier run open.
            if view.epoch > 0 {
                current_problems.extend(self.publish(&wanted, Instant::now()));
            }

            self.notify();
            for problem in conditions::report(&problems, &mut reported, current_problems) {
                tracing::warn!(problem, "a port of the data plane is not open");
            }

            let own = self.settings.node;
            tokio::select! {
                () = sleep(CHECK_INTERVAL) => {}
                Ok(()) = network.changed() => {}
                () = wanted_ports_changed(&mut traffic, own, &addresses, &wanted) => {}
            }
        }
    }

    /// Opens DNS for containers at `gateway`, and closes what an earlier run left at other
    /// addresses. Returns the problem, if there is one.
    fn serve_dns(&mut self, gateway: Option<SocketAddr>) -> Option<NodeProblem> {
        let is_wanted = |address| self.dns.contains(&address) || gateway == Some(address);
        self.open.retain(|name, _| !name.is_dns() || is_wanted(name.address));

        let missing = gateway.filter(|gateway| self.dns_at(*gateway).is_none())?;
        match warren_dns::Sockets::bind(missing, self.settings.workers) {
            Ok(sockets) => {
                self.add_dns(sockets);
                None
            }
            Err(error) => Some(NodeProblem::new(NodeProblemKind::DnsDown, error.to_string())),
        }
    }

    /// The addresses for published ports and routes.
    async fn addresses(&self) -> BTreeSet<IpAddr> {
        if !self.settings.ingress {
            return BTreeSet::new();
        }
        if !self.settings.publish_addresses.is_empty() {
            return self.settings.publish_addresses.clone();
        }
        addresses::of_machine(self.settings.pool).await.unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot read the addresses of this machine");
            let open = self.open.keys().filter(|name| !name.is_dns()).map(|name| name.address.ip());
            open.filter(|ip| !is_virtual(*ip)).collect()
        })
    }

    /// Opens the missing sockets of `wanted`, and closes those that have not been wanted for a
    /// while. Returns the problems.
    fn publish(&mut self, wanted: &Wanted, now: Instant) -> Problems {
        self.close_unwanted(wanted, now);
        let failures = self.open_missing(wanted);

        let mut cached = std::mem::take(&mut self.reasons);
        let mut problems = Problems::new();
        for (failure, addresses) in failures {
            let reason =
                cached.remove(&failure).unwrap_or_else(|| explain_failure(&failure, addresses[0]));
            problems.insert(problem(&failure, &addresses, &reason));
            self.reasons.insert(failure, reason);
        }
        problems
    }

    /// Closes the sockets that have been unwanted for [`CLOSE_DELAY`].
    fn close_unwanted(&mut self, wanted: &Wanted, now: Instant) {
        let unwanted = |name: &SocketName| !name.is_dns() && !wanted.contains_key(name);
        self.closing.retain(|name, _| unwanted(name));
        for name in self.open.keys().filter(|name| unwanted(name)) {
            self.closing.entry(*name).or_insert(now + CLOSE_DELAY);
        }

        self.open.retain(|name, _| self.closing.get(name).is_none_or(|at| now < *at));
        self.closing.retain(|name, _| self.open.contains_key(name));
    }

    /// Returns the addresses that couldn't be bound.
    fn open_missing(&mut self, wanted: &Wanted) -> BTreeMap<BindFailure, Vec<SocketAddr>> {
        let mut failures: BTreeMap<BindFailure, Vec<SocketAddr>> = BTreeMap::new();
        for (name, port_use) in wanted {
            if self.open.contains_key(name) || self.reuse(name, wanted) {
                continue;
            }

            let SocketName { address, protocol, .. } = *name;
            let has_room = self.open.len() < self.settings.sockets_max;
            let opened = if has_room { open(name) } else { Err(Errno::MFILE.into()) };
            match opened {
                Ok(socket) => {
                    self.open.insert(*name, Arc::new(socket));
                }
                // Don't report an address that the machine is just gaining or losing, unless it was
                // configured.
                Err(error)
                    if error.kind() == io::ErrorKind::AddrNotAvailable
                        && self.settings.publish_addresses.is_empty() => {}
                Err(error) => {
                    let failure = BindFailure {
                        port_use: port_use.clone(),
                        protocol,
                        port: address.port(),
                        errno: error.raw_os_error().unwrap_or_default(),
                    };
                    failures.entry(failure).or_default().push(address);
                }
            }
        }
        failures
    }

    /// Reuses an open socket that had another purpose for `name`, such as a published port that
    /// routes take over, so that no connection is refused. Returns whether there was one.
    fn reuse(&mut self, name: &SocketName, wanted: &Wanted) -> bool {
        let is_same = |other: &&SocketName| {
            (other.address, other.protocol) == (name.address, name.protocol)
                && !other.is_dns()
                && !wanted.contains_key(*other)
        };
        let Some(other) = self.open.keys().find(is_same).copied() else { return false };
        let Some(socket) = self.open.remove(&other) else { return false };
        self.open.insert(*name, socket).is_none()
    }
}

/// Whether `ip` is local to this machine, in which case it's also the source address for packets
/// sent to it. Trying to bind wouldn't tell: with `ip_nonlocal_bind`, the kernel accepts any
/// address.
pub(super) fn is_local_address(ip: IpAddr) -> bool {
    let Ok(socket) = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)) else { return true };
    // This sends nothing, so the port does not matter.
    let from = socket.connect((ip, 9)).and_then(|()| socket.local_addr());
    from.is_ok_and(|from| from.ip() == ip)
}

/// Whether `ip` is a service's virtual address.
pub(super) fn is_virtual(ip: IpAddr) -> bool {
    let IpAddr::V4(ip) = ip else { return false };
    VIRTUAL_POOL.contains(&ip) || VIRTUAL_LOOPBACK_POOL.contains(&ip)
}

/// Binds a configured DNS address, killing any tasks that have taken its port.
fn bind_dns(address: SocketAddr, workers: NonZeroUsize) -> Result<warren_dns::Sockets> {
    let kind = |error: &BindError| error.source.kind();
    let bound =
        listen::reclaim(address.port(), kind, || warren_dns::Sockets::bind(address, workers));
    bound.map_err(|error| {
        let is_taken = kind(&error) == io::ErrorKind::AddrInUse;
        let holder = if is_taken { listener_at(address, Protocol::Tcp) } else { None };
        let hint = match holder.filter(|who| who.starts_with("warren ")) {
            Some(who) => format!(
                "{who} belongs to a node with another data directory: stop it with `warren down --data-dir DIR`"
            ),
            None => "choose another address with --dns; port 0 takes any free port".to_owned(),
        };
        Error::new(Kind::Failed, error).hint(hint)
    })
}

/// Waits until the node needs other ports than `before`.
async fn wanted_ports_changed(
    traffic: &mut watch::Receiver<Arc<TrafficView>>,
    own: NodeId,
    addresses: &BTreeSet<IpAddr>,
    before: &Wanted,
) {
    if traffic.wait_for(|now| wanted(now, own, addresses) != *before).await.is_err() {
        std::future::pending::<()>().await;
    }
}

/// Opens one socket, without `SO_REUSEPORT`: two processes sharing a port would each get some of
/// the clients.
fn open(name: &SocketName) -> io::Result<OwnedFd> {
    let SocketName { mut address, protocol, .. } = *name;
    let kind = match protocol {
        Protocol::Tcp => Type::STREAM,
        Protocol::Udp => Type::DGRAM,
    };
    let socket = Socket::new(Domain::for_address(address), kind, None)?;

    if address.is_ipv6() {
        socket.set_only_v6(true)?;
    }
    if protocol == Protocol::Tcp {
        // Don't let a previous process's connections in `TIME_WAIT` block the port.
        socket.set_reuse_address(true)?;
    }
    if name.is_redirected() {
        // Bind even without the route to the virtual addresses, which may come a moment later.
        socket.set_freebind_v4(true)?;
        address.set_port(0);
    }

    socket.bind(&address.into())?;
    if protocol == Protocol::Tcp {
        socket.listen(BACKLOG)?;
    }
    Ok(socket.into())
}

/// Why a port cannot be opened, and what to do.
fn explain_failure(failure: &BindFailure, address: SocketAddr) -> String {
    let BindFailure { port_use, protocol, port, errno } = failure;
    let error = io::Error::from_raw_os_error(*errno);
    let alternative = match port_use {
        PortUse::Routes => ", or start this node with --ingress off",
        PortUse::Published(_) => ", or publish another port",
        PortUse::Virtual(_) => "; until then, requests to the service bypass the proxy here",
    };

    match error.kind() {
        io::ErrorKind::AddrInUse => {
            let holder = listener_at(address, *protocol);
            let holder = holder.unwrap_or_else(|| "another process".to_owned());
            format!("{holder} already uses it; stop that{alternative}")
        }
        io::ErrorKind::AddrNotAvailable => {
            "this machine does not have the address; correct --publish-address".to_owned()
        }
        io::ErrorKind::PermissionDenied if *port < 1024 => format!(
            "ports below 1024 need root or CAP_NET_BIND_SERVICE; start Warren as root{alternative}"
        ),
        _ if Errno::from_io_error(&error) == Some(Errno::MFILE) => {
            "services publish more ports than this process can open; raise its limit of open files with LimitNOFILE in \
             systemd, or with `ulimit -n`"
                .to_owned()
        }
        _ => error.to_string(),
    }
}

fn problem(failure: &BindFailure, addresses: &[SocketAddr], reason: &str) -> NodeProblem {
    let BindFailure { port_use, protocol, port, .. } = failure;
    let more = match addresses.len() {
        0 | 1 => String::new(),
        count => format!(" and {} more", count - 1),
    };
    let first = addresses.first().map(|address| address.ip().to_string()).unwrap_or_default();

    let port = NodePort { number: *port, protocol: *protocol, port_use: port_use.clone() };
    let text = format!("{port} is not open on {first}{more}: {reason}");
    NodeProblem { kind: NodeProblemKind::PortUnavailable, subject: Subject::Port(port), text }
}

#[cfg(test)]
mod tests;
