//! The nodes in a traffic view.

use crate::id::NodeId;
use crate::objects::node::{
    Encryption, LOOPBACK_POOL, Node, NodeFacts, VIRTUAL_LOOPBACK_POOL, VIRTUAL_POOL,
};
use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};
use std::net::{IpAddr, Ipv4Addr};

/// How to reach a node and its tasks.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Host {
    /// The node.
    pub node: NodeId,
    /// The node's own address.
    pub address: IpAddr,
    /// The addresses of its containers. Absent if its tasks are processes, which listen on loopback
    /// addresses.
    pub subnet: Option<Ipv4Net>,
    /// Whether and how traffic between its containers and those of other nodes is encrypted.
    pub encryption: Encryption,
    /// The loopback addresses that stand in for virtual addresses on this node. Absent if its tasks
    /// are containers, which reach the virtual addresses themselves.
    pub virtual_share: Option<Ipv4Net>,
    /// Whether the node lacks the kernel rules with which its containers see their clients'
    /// addresses. Only the node itself sets this, in the view for its own data plane.
    pub hides_clients: bool,
}

impl Host {
    /// A node whose tasks are processes.
    #[must_use]
    pub fn plain(node: NodeId, address: IpAddr) -> Self {
        let encryption = Encryption::default();
        Self { node, address, subnet: None, encryption, virtual_share: None, hides_clients: false }
    }

    /// What other nodes need to know about `node`.
    #[must_use]
    pub fn of(node: &Node) -> Self {
        let containers = node.facts.has_containers();
        let NodeFacts { address, encryption, .. } = node.facts;
        Self {
            node: node.id,
            address,
            subnet: containers.then_some(node.subnet),
            encryption,
            virtual_share: if containers { None } else { virtual_share(node.subnet) },
            hides_clients: false,
        }
    }

    /// The address at which this node serves the virtual address `shared` of a service. `None` if
    /// its tasks are processes and its loopback addresses don't go that far.
    #[must_use]
    pub fn virtual_address(&self, shared: Ipv4Addr) -> Option<Ipv4Addr> {
        let Some(share) = self.virtual_share else { return Some(shared) };
        let own = share.network() | (shared & VIRTUAL_POOL.hostmask());
        (shared & VIRTUAL_POOL.hostmask() < share.hostmask()).then_some(own)
    }
}

/// The slice of [`VIRTUAL_LOOPBACK_POOL`] that has the same offset in it as `subnet` has in
/// [`LOOPBACK_POOL`].
fn virtual_share(subnet: Ipv4Net) -> Option<Ipv4Net> {
    let place = subnet.network() & LOOPBACK_POOL.hostmask();
    Ipv4Net::new(VIRTUAL_LOOPBACK_POOL.network() | place, subnet.prefix_len()).ok()
}
