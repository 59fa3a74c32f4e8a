//! The problems that nodes report. Programs read a problem's kind and subject; its text is only for
//! people.

use crate::id::NodeId;
use crate::spec::{Protocol, ServiceName};
use std::fmt;

/// Something that's wrong with a node, or that its proxy has noticed about a service.
///
/// Problems sort by kind first, and a node that has too many only reports the first ones.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct NodeProblem {
    /// What is wrong.
    pub kind: NodeProblemKind,
    /// What it's wrong with.
    pub subject: Subject,
    /// What is wrong and what to do. It names a peer or a port, but not a [`Subject::Service`],
    /// which `Display` adds.
    pub text: String,
}

/// What is wrong with a node.
///
/// The kinds that can occur once per port or per peer come late, so that thousands of them can't
/// hide a full disk.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum NodeProblemKind {
    /// It can't use its container runtime.
    RuntimeDown,
    /// Its disk has no space left, so tasks can't write or start.
    DiskFull,
    /// Its disk is nearly full.
    DiskLow,
    /// Docker's firewall rules are gone, so containers can't reach the internet.
    NoMasquerading,
    /// It can't set up its container network at all.
    NetworkSetup,
    /// Its data plane keeps failing, so DNS and published ports don't respond.
    DataPlaneDown,
    /// It can't open the DNS port for its containers.
    DnsDown,
    /// The virtual addresses of services don't work properly.
    VirtualAddresses,
    /// It can't isolate networks, so the tasks of apps can't start.
    NoIsolation,
    /// It can't probe the network of its containers.
    NoProbes,
    /// It can't open the port that it needs as a manager.
    RoleChangeBlocked,
    /// It serves the dashboard, but no route with HTTPS points to that.
    DashboardUnreachable,
    /// Its proxy sheds connections.
    ProxyOverloaded,
    /// Many requests to a service fail in its proxy.
    FailingRequests,
    /// Many requests to a service fail in its proxy, mostly because no task is ready.
    NoReadyTask,
    /// Requests fail for more services than it has room to describe.
    MoreFailingServices,
    /// Its proxy has ejected a task of a service.
    TaskEjected,
    /// It can't open a port, usually because another program has it.
    PortUnavailable,
    /// Its firewall keeps clients from a port.
    PortFirewalled,
    /// It can't change a route, a rule or a device of its container network.
    NetworkChangeFailed,
    /// It can't set up a route or a tunnel to a peer's containers.
    PeerSetup,
    /// Its containers can't reach those of a peer.
    BrokenPath,
    /// Its containers can't use DNS or virtual addresses.
    BrokenLocalPath,
    /// It has stopped responding, but isn't down yet.
    Silent,
    /// A kind that only a newer version of Warren knows.
    Other,
}

/// What a problem is about.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Subject {
    /// The node itself.
    Node,
    /// The requests to a service, or one of its tasks.
    Service(ServiceName),
    /// The way to another node.
    Peer(NodeId),
    /// A port of the node.
    Port(NodePort),
}

/// A port that a node opens for services.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct NodePort {
    /// Its number, or the first one of a range. Never 0.
    pub number: u16,
    /// Its protocol.
    pub protocol: Protocol,
    /// What it's for.
    pub port_use: PortUse,
}

/// What a port of a node is used for.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum PortUse {
    /// The routes of all services.
    Routes,
    /// A published port of this service.
    Published(ServiceName),
    /// A port of this service at its virtual address.
    Virtual(ServiceName),
}

impl NodeProblem {
    /// A problem of the node itself.
    #[must_use]
    pub fn new(kind: NodeProblemKind, text: impl Into<String>) -> Self {
        Self { kind, subject: Subject::Node, text: text.into() }
    }

    /// The service that it's about, or whose port it's about.
    #[must_use]
    pub fn service(&self) -> Option<&ServiceName> {
        match &self.subject {
            Subject::Node | Subject::Peer(_) => None,
            Subject::Service(service) => Some(service),
            Subject::Port(port) => match &port.port_use {
                PortUse::Routes => None,
                PortUse::Published(service) | PortUse::Virtual(service) => Some(service),
            },
        }
    }

    /// Whether it's about a port that all routes share.
    #[must_use]
    pub fn is_of_routes(&self) -> bool {
        matches!(&self.subject, Subject::Port(port) if port.port_use == PortUse::Routes)
    }
}

impl fmt::Display for NodeProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Subject::Service(service) = &self.subject {
            write!(f, "service {service}: ")?;
        }
        f.write_str(&self.text)
    }
}

impl fmt::Display for NodePort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "port {}/{} {}", self.number, self.protocol, self.port_use)
    }
}

impl fmt::Display for PortUse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Routes => f.write_str("for the routes of services"),
            Self::Published(service) => write!(f, "of service {service}"),
            Self::Virtual(service) => write!(f, "of the virtual address of service {service}"),
        }
    }
}
