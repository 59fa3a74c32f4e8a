//! Connects this node's containers to those on other nodes, and to services' virtual addresses. It
//! updates the kernel's routes and rules whenever the leader sends changes, and also reconciles
//! them periodically, since other software changes rules too.

pub(crate) mod encryption;
pub(crate) mod probes;
pub(crate) mod subnet;

use crate::error::{Error, Kind, Result};
use crate::identity::Member;
use crate::network::encryption::NodeWireGuard;
use crate::status::conditions::{self, Problems};
use crate::storage::data_dir::has_containers;
use ipnet::Ipv4Net;
use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use warren_agent::{Membership, Published};
use warren_core::node_problem::{NodeProblem, NodeProblemKind, Subject};
use warren_core::objects::node::VIRTUAL_POOL;
use warren_core::traffic::{Host, TrafficView};
use warren_drivers::network::kernel::nat::Nat;
use warren_drivers::network::kernel::{Kernel, SourceFilter, features};
use warren_drivers::network::{
    Backend, DesiredNetwork, NodeNetwork as _, Owner, Peer, Problem, check_pool, container_mtu,
    reconcile,
};

/// How often the node checks the kernel's routes and rules if nothing has changed. An engine that
/// restarts rewrites its rules, and then containers are cut off until the next check.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// The network between the containers of this node and those of other nodes.
#[derive(Debug)]
pub(crate) struct ContainerNetwork {
    /// The owner of the routes and rules.
    pub(crate) owner: Owner,
    /// How this machine reaches other nodes.
    pub(crate) backend: Backend,
    /// The address at which other nodes reach this machine.
    pub(crate) address: IpAddr,
    /// The node's WireGuard key. Absent if it never encrypts.
    pub(crate) wireguard: Option<NodeWireGuard>,
}

impl ContainerNetwork {
    /// Keeps the kernel's routes and rules up to date until `shutdown`, and reports on `problems`.
    /// Afterwards the routes and rules stay, since containers continue to run without Warren.
    pub(crate) async fn run(
        self,
        agent: Published,
        problems: watch::Sender<Problems>,
        shutdown: CancellationToken,
    ) {
        let mut reported = Problems::new();
        let IpAddr::V4(address) = self.address else {
            let address = self.address;
            tracing::warn!(%address, "no network between nodes, because it needs an IPv4 address");
            conditions::report(&problems, &mut reported, [not_ipv4(address)].into());
            return;
        };

        let mut traffic = agent.traffic;
        let mut membership = agent.membership;
        let mut bridge = agent.network;
        loop {
            if let Some(wireguard) = &self.wireguard {
                wireguard.announce(&self.owner).await;
            }

            let me = membership.borrow_and_update().clone();
            let view = Arc::clone(&traffic.borrow_and_update());
            bridge.mark_unchanged();
            if let Some(me) = me {
                let mut current_problems = self.apply(self.desired(&me, address, &view)).await;

                // Without a backend, the operator may route the containers' own addresses.
                let needs_nat = self.backend != Backend::None && bridge.borrow().is_some();
                if needs_nat && features::lacks_masquerading().await {
                    current_problems.insert(no_masquerading());
                }

                for problem in conditions::report(&problems, &mut reported, current_problems) {
                    tracing::warn!(problem, "the network between nodes has a problem");
                }
            }

            tokio::select! {
                () = shutdown.cancelled() => return,
                () = sleep(CHECK_INTERVAL) => {}
                Ok(()) = membership.changed() => {}
                // With the bridge, this machine itself gets an address in the pool, by which other
                // nodes know it.
                Ok(()) = bridge.changed() => {}
                () = hosts_changed(&mut traffic, &view) => {}
            }
        }
    }

    fn desired(&self, me: &Membership, address: Ipv4Addr, view: &TrafficView) -> DesiredNetwork {
        let (own_hosts, peers): (Vec<&Host>, Vec<&Host>) =
            view.hosts.values().partition(|host| host.node == me.node);

        // Use WireGuard only once the view has this node's current key. Until then, the other nodes
        // lack it too.
        let published = own_hosts.first().and_then(|host| host.encryption.wireguard);
        let wireguard = published.filter(|published| {
            self.wireguard.as_ref().is_some_and(|local| local.public_identity() == *published)
        });

        let to_peer = |host: &Host| match host.address {
            IpAddr::V4(address) => Some(Peer {
                node: host.node,
                address,
                subnet: host.subnet?,
                encryption: host.encryption,
            }),
            IpAddr::V6(_) => None,
        };
        DesiredNetwork {
            owner: self.owner.clone(),
            backend: self.backend,
            address,
            subnet: me.subnet,
            wireguard,
            peers: peers.into_iter().filter_map(to_peer).collect(),
            virtual_pool: Some(VIRTUAL_POOL),
        }
    }

    /// Applies the desired network, and returns the problems.
    async fn apply(&self, desired: DesiredNetwork) -> Problems {
        let access = self.wireguard.as_ref().map(NodeWireGuard::access);
        let kernel = Kernel::new(self.owner.clone()).with_wireguard(access);
        match reconcile(&kernel, Some(&desired)).await {
            Ok(reconciled) => {
                for change in &reconciled.changes {
                    tracing::info!(change = change.describe(), "network between nodes changed");
                }
                reconciled.problems.iter().map(setup_problem).collect()
            }
            Err(error) => {
                [NodeProblem::new(NodeProblemKind::NetworkSetup, error.to_string())].into()
            }
        }
    }
}

/// Like [`clear`], for a node that was not taken down, and whose settings are unknown.
///
/// # Errors
/// As [`clear`].
pub async fn clear_network(data_dir: &Path, member: &Member) -> Result {
    clear(data_dir, member, Path::new(encryption::SOCKETS)).await
}

/// Deletes what a stopped node has changed in the network of this machine. It does nothing if the
/// tasks of the node are processes, which have no network of their own.
///
/// # Errors
/// Something could not be deleted. The rest may be gone.
pub(crate) async fn clear(data_dir: &Path, member: &Member, wireguard_sockets: &Path) -> Result {
    if !has_containers(data_dir) {
        return Ok(());
    }

    // Attempt every step before reporting the first failure.
    let access = encryption::stored_access(data_dir, wireguard_sockets);
    let kernel = Kernel::new(member.owner()).with_wireguard(access);
    let removed = Nat::new(&member.owner(), member.node).remove().await;
    let removed = removed.and(SourceFilter::new(&member.owner(), member.node).remove().await);
    let cleared = reconcile(&kernel, None).await;

    removed.map_err(|error| Error::new(Kind::Failed, error))?;
    let problems = cleared.map_err(|error| Error::new(Kind::Failed, error))?.problems;
    match problems.first() {
        Some(problem) => Err(Error::new(Kind::Failed, problem)),
        None => Ok(()),
    }
}

fn setup_problem(problem: &Problem) -> NodeProblem {
    let (kind, subject) = match problem {
        Problem::AddressNotHere(_) | Problem::NoWireGuard { .. } | Problem::KeyNotAnnounced => {
            (NodeProblemKind::NetworkSetup, Subject::Node)
        }
        Problem::VirtualTaken { .. } => (NodeProblemKind::VirtualAddresses, Subject::Node),
        Problem::Failed { .. } => (NodeProblemKind::NetworkChangeFailed, Subject::Node),
        Problem::NotOnLink { node, .. }
        | Problem::Taken { node, .. }
        | Problem::BadSubnet { node, .. }
        | Problem::NotEncrypted { node, .. }
        | Problem::SameKey { node } => (NodeProblemKind::PeerSetup, Subject::Peer(*node)),
    };
    NodeProblem { kind, subject, text: problem.to_string() }
}

fn no_masquerading() -> NodeProblem {
    let text = "containers can't reach the internet, because Docker's firewall rules are gone, as after `nft flush \
        ruleset`. Run `sudo systemctl restart docker` on that node, which restarts its containers";
    NodeProblem::new(NodeProblemKind::NoMasquerading, text)
}

fn not_ipv4(address: IpAddr) -> NodeProblem {
    let text = format!(
        "containers cannot reach those of other nodes, because the address of this node, {address}, is not an IPv4 \
         address: set one with --advertise"
    );
    NodeProblem::new(NodeProblemKind::NetworkSetup, text)
}

/// Refuses a pool that overlaps a network which this machine can already reach. If the machine's
/// networks cannot be read, the pool is accepted.
///
/// # Errors
/// The pool overlaps a network. The error names it.
pub(crate) async fn check_free(pool: Ipv4Net) -> Result {
    match Kernel::new(nobody(pool)).read().await {
        Ok(actual) => {
            check_pool(pool, &actual).map_err(|overlap| Error::new(Kind::Failed, overlap))
        }
        Err(error) => {
            tracing::warn!(%error, %pool, "cannot check whether the pool overlaps with other networks");
            Ok(())
        }
    }
}

/// The MTU for containers on a machine with this address. `None` if it matches the runtime's own
/// networks, or if nothing is known about the link.
pub(crate) async fn mtu(backend: Backend, address: IpAddr) -> Option<u16> {
    let IpAddr::V4(address) = address else { return None };
    let actual = Kernel::new(nobody(Ipv4Net::default())).read().await.ok()?;
    let (_, uplink) = actual.uplink(address)?;
    container_mtu(backend, uplink.mtu)
}

/// An owner that has nothing on this machine.
pub(crate) fn nobody(pool: Ipv4Net) -> Owner {
    Owner { tag: "none".into(), pool }
}

/// Waits until the nodes differ from those in `view`.
async fn hosts_changed(traffic: &mut watch::Receiver<Arc<TrafficView>>, view: &TrafficView) {
    let differs = |now: &Arc<TrafficView>| now.hosts != view.hosts;
    if traffic.wait_for(differs).await.is_err() {
        std::future::pending::<()>().await;
    }
}
