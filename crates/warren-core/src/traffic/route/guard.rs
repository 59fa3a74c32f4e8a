//! Which requests a route's `allow` and `basic-auth` apply to, and which clients its lists of networks include.

use super::{Route, Routes};
use crate::id::NodeId;
use crate::spec::url_path::{is_below, may_be_below};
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

    /// Whether `address` is in one of these `networks`. Whoever writes `10.0.0.0/8` means their office or VPN and not
    /// every app in the cluster, so an insider only counts if a network singles it out, or is the whole internet.
    fn is_listed(&self, networks: &[IpNet], address: IpAddr) -> bool {
        let address = address.to_canonical();
        let is_meant = |network: &IpNet| match self.pool {
            _ if network.prefix_len() == 0 => true,
            Some(pool) if pool.contains(&address) => pool.contains(network),
            Some(_) | None => !self.nodes.contains(&address) || *network == address.into(),
        };
        networks.iter().any(|network| network.contains(&address) && is_meant(network))
    }
}

impl Routes {
    /// Whether a connection from `peer` to the ports of routes must start with a PROXY protocol header.
    #[must_use]
    pub fn expects_proxy_header(&self, peer: IpAddr) -> bool {
        self.proxies.proxy_protocol && self.insiders.is_listed(&self.proxies.trusted, peer)
    }
}

impl Route {
    /// Whether a client at `address` may connect.
    #[must_use]
    pub fn allows(&self, address: IpAddr) -> bool {
        let allowed = &self.port.options.allow;
        allowed.is_empty() || self.insiders.is_listed(allowed, address)
    }

    /// Whether `address` is a trusted proxy, which may supply the client's address.
    #[must_use]
    pub fn trusts(&self, address: IpAddr) -> bool {
        self.insiders.is_listed(&self.port.options.trusted_proxies, address)
    }

    pub(super) fn is_guarded(&self) -> bool {
        let has_password =
            self.ingress.as_ref().is_some_and(|route| route.rules.basic_auth.is_some());
        has_password || !self.port.options.allow.is_empty()
    }

    pub(super) fn has_path(&self, path: &str) -> bool {
        is_below(path, self.path())
    }

    /// A guard also covers other spellings of its path, such as `/Admin` and `/admin.json`.
    pub(super) fn has_or_guards_path(&self, path: &str) -> bool {
        self.has_path(path) || (self.is_guarded() && may_be_below(path, self.path()))
    }

    /// Whether this route would pass a request on just as `other` does, and skip no guard of that one.
    pub(super) fn can_stand_in_for(&self, other: &Self) -> bool {
        let strips = |route: &Self| route.ingress.as_ref().is_some_and(|route| route.rules.strip);
        self.service == other.service
            && self.port.to == other.port.to
            && !other.is_guarded()
            && !strips(self)
            && !strips(other)
    }
}
