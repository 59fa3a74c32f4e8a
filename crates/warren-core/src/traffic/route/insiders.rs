//! Tells the cluster's own containers from other clients in a list of networks.

use crate::id::NodeId;
use crate::traffic::TrafficView;
use ipnet::IpNet;
use std::collections::BTreeSet;
use std::net::IpAddr;

/// The addresses from which the cluster's containers connect to this node.
#[derive(Debug, Default)]
pub(super) struct Insiders {
    pool: Option<IpNet>,
    /// Other nodes, which masquerade their containers.
    nodes: BTreeSet<IpAddr>,
}

impl Insiders {
    pub(super) fn new(view: &TrafficView, own: NodeId) -> Self {
        let others = view.hosts.values().filter(|host| host.node != own && host.subnet.is_some());
        Self { pool: view.pool.map(IpNet::from), nodes: others.map(|host| host.address).collect() }
    }

    /// Whether `address` is in one of these `networks`. Whoever writes `10.0.0.0/8` means their
    /// office or VPN and not every app in the cluster, so an insider only counts if a network
    /// singles it out, or is the whole internet.
    pub(super) fn is_listed(&self, networks: &[IpNet], address: IpAddr) -> bool {
        let address = address.to_canonical();
        let is_meant = |network: &IpNet| match self.pool {
            _ if network.prefix_len() == 0 => true,
            Some(pool) if pool.contains(&address) => pool.contains(network),
            Some(_) | None => !self.nodes.contains(&address) || *network == address.into(),
        };
        networks.iter().any(|network| network.contains(&address) && is_meant(network))
    }
}
