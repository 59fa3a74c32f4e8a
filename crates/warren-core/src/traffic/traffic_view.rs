//! The traffic view and its parts, as the leader sends them to nodes.

use super::expiry::TTL_LIVE;
use super::host::Host;
use crate::id::{NodeId, RevisionNumber, TaskId};
use crate::objects::node::VIRTUAL_POOL;
use crate::spec::{
    AddressMode, AppName, AppProtocol, ClusterProxies, HostName, IngressRoute, NetworkSettings,
    Port, PublishedPort, ServiceName, Sticky, TrafficRule,
};
use crate::units::Weight;
use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

/// The traffic view: everything that the names in the cluster's zone resolve to.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TrafficView {
    /// The traffic epoch of this view. A node acknowledges it as soon as its DNS server and its
    /// proxy use the view.
    pub epoch: u64,
    /// The zone, without dots at the ends, as in `warren`.
    pub zone: String,
    /// The addresses of all containers. Absent before there's a cluster.
    pub pool: Option<Ipv4Net>,
    /// The services, by name.
    pub services: BTreeMap<ServiceName, Arc<ServiceTraffic>>,
    /// The nodes, by hostname (`HOST.node`).
    pub hosts: BTreeMap<HostName, Host>,
    /// The proxies in front of the cluster.
    #[serde(default)]
    pub proxies: Arc<ClusterProxies>,
}

impl TrafficView {
    /// A digest of the whole view. If the digests of leader and node differ, the views have
    /// diverged.
    ///
    /// # Panics
    /// Never: the view is plain data.
    #[must_use]
    pub fn digest(&self) -> [u8; 32] {
        let mut hash = Sha256::new();
        let head =
            (self.epoch, &self.zone, self.pool, &self.hosts, &self.proxies, self.services.len());
        hash_json(&mut hash, &head);

        for (name, service) in &self.services {
            // Every field is named, so that a new one can't be forgotten.
            let ServiceTraffic {
                split_epoch,
                weights,
                stand_ins,
                stable,
                incoming,
                outgoing,
                incoming_was_public,
                ttl,
                ports,
                endpoints,
                published,
                drain,
                routes,
                virtual_address,
                address_mode,
                split,
                is_set_here,
                scope,
                app,
                is_held,
                peers,
            } = &**service;
            let of_service = (split_epoch, weights, stable, incoming, outgoing, ttl, ports);
            let of_service = (of_service, published, drain, routes, virtual_address, split);
            let of_service = (of_service, incoming_was_public, address_mode, is_set_here, scope);
            hash_json(
                &mut hash,
                &(name, app, stand_ins, is_held, peers, of_service, endpoints.len()),
            );

            // There are many endpoints, so they're hashed as raw numbers rather than as JSON.
            for Endpoint { task, revision, node, address, ready } in endpoints {
                let mut bytes = [0; 25];
                bytes[..8].copy_from_slice(&task.0.to_le_bytes());
                bytes[8..16].copy_from_slice(&node.0.to_le_bytes());
                bytes[16..20].copy_from_slice(&revision.0.to_le_bytes());
                bytes[20..24].copy_from_slice(&address.octets());
                bytes[24] = u8::from(*ready);
                hash.update(bytes);
            }
        }

        hash.finalize().into()
    }

    /// The view for a DNS server that can no longer check whether its data is current. It has the
    /// same tasks, with the short TTL. If a service has a traffic split, only the stable revision
    /// remains, if it has a ready task. So a revision that is being rolled back gets no traffic
    /// from a disconnected DNS server, and every service still has an answer.
    #[must_use]
    pub fn cut_off(&self) -> Self {
        let services = self.services.iter();
        let services =
            services.map(|(name, traffic)| (name.clone(), Arc::new(traffic.cut_off()))).collect();

        Self {
            epoch: self.epoch,
            zone: self.zone.clone(),
            pool: self.pool,
            services,
            hosts: self.hosts.clone(),
            proxies: Arc::clone(&self.proxies),
        }
    }
}

#[expect(clippy::expect_used, reason = "plain data with text for keys")]
fn hash_json(hash: &mut Sha256, part: &impl Serialize) {
    hash.update(serde_json::to_vec(part).expect("every part of a view has a JSON form"));
}

/// The traffic data of one service.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ServiceTraffic {
    /// The epoch of the traffic split.
    pub split_epoch: u64,
    /// The weight of each revision, adding up to 1000. Empty if every ready endpoint has an equal
    /// share.
    pub weights: Vec<(RevisionNumber, Weight)>,
    /// The revisions that may serve while none with a weight has a ready task, best first.
    pub stand_ins: Vec<RevisionNumber>,
    /// The revision that `stable.NAME` resolves to.
    pub stable: Option<RevisionNumber>,
    /// The new revision during a rollout, for `canary.NAME` and `preview.NAME`. Absent otherwise.
    pub incoming: Option<RevisionNumber>,
    /// The revision from which the current rollout started. Absent if there is none.
    pub outgoing: Option<RevisionNumber>,
    /// Whether the new revision has had a traffic weight at some point in this rollout.
    pub incoming_was_public: bool,
    /// The TTL of its DNS records, which is shorter while tasks or the traffic split are changing.
    pub ttl: Duration,
    /// The named ports, for SRV records. Ports without a name are not listed.
    pub ports: Vec<Port>,
    /// The tasks that can get traffic, by task ID.
    pub endpoints: Vec<Endpoint>,
    /// The backends of the published ports, and of the virtual address's ports, which carry that
    /// address. The latter stay when the name resolves to the tasks again, because clients may
    /// still be connected.
    pub published: Vec<PublishedTraffic>,
    /// How long a task that has lost its traffic may keep its open connections.
    pub drain: Duration,
    /// The routes and their backends.
    pub routes: Vec<RouteTraffic>,
    /// The service's virtual address. Some nodes [have another one instead](Host::virtual_address).
    pub virtual_address: Option<Ipv4Addr>,
    /// Which of the service's names resolve to the virtual address.
    pub address_mode: AddressMode,
    /// Who gets the new revision regardless of its weight. Only during a rollout.
    pub split: Option<Arc<SplitRules>>,
    /// Whether root on this node overrode `weights` because no leader is reachable. They then apply
    /// without a lease.
    pub is_set_here: bool,
    /// Its networks and aliases. Absent if it's simply in the default network.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scope: Option<Arc<Scope>>,
    /// Its app, which owns the hostnames of its routes.
    pub app: Option<AppName>,
    /// Whether Warren has stopped its last task in order to start another, so that clients should
    /// wait for that.
    pub is_held: bool,
    /// Its peers, while it's held. Empty otherwise.
    pub peers: Vec<ServiceName>,
}

/// Who gets the new revision during a rollout, regardless of its traffic weight.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SplitRules {
    /// The requests that always get it.
    pub match_rules: Vec<TrafficRule>,
    /// Whether users are pinned to one revision (sticky sessions).
    pub sticky: Sticky,
    /// The percentage of GET and HEAD requests to the old revision that are mirrored to the new
    /// one.
    pub mirror: u8,
}

/// A route and its target ports.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RouteTraffic {
    /// The route, with its settings.
    pub route: Arc<IngressRoute>,
    /// The tasks' protocol: HTTP/1 or HTTP/2.
    pub app: AppProtocol,
    /// The port of the tasks of each revision. Revisions without the port are not listed.
    pub targets: Vec<(RevisionNumber, u16)>,
}

/// A published port and its target ports.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PublishedTraffic {
    /// The published port, with its settings.
    pub port: Arc<PublishedPort>,
    /// Its application protocol.
    pub app: AppProtocol,
    /// The first port of the tasks of each revision. Revisions without the port are not listed.
    pub targets: Vec<(RevisionNumber, u16)>,
}

impl PublishedTraffic {
    /// The virtual address that has the port. Absent for a published port.
    #[must_use]
    pub fn virtual_address(&self) -> Option<Ipv4Addr> {
        match self.port.address {
            Some(IpAddr::V4(address)) => Some(address).filter(|ip| VIRTUAL_POOL.contains(ip)),
            Some(IpAddr::V6(_)) | None => None,
        }
    }

    /// The nodes of the tasks of `service` that the port routes to. Ready or not, a task will
    /// respond soon. So a node opens the port if it [reaches](crate::traffic::route::reaches) one
    /// of them.
    pub fn nodes(&self, service: &ServiceTraffic) -> impl Iterator<Item = NodeId> {
        let is_target = move |endpoint: &&Endpoint| {
            self.targets.iter().any(|(revision, _)| *revision == endpoint.revision)
        };
        service.endpoints.iter().filter(is_target).map(|endpoint| endpoint.node)
    }
}

impl ServiceTraffic {
    /// Whether the traffic split gives `revision` any traffic.
    #[must_use]
    pub fn has_weight(&self, revision: RevisionNumber) -> bool {
        has_weight(&self.weights, revision)
    }

    /// The weights that apply on a node that can only use the tasks for which `is_usable` is true.
    /// They're those of the split, unless that would leave visitors without a task although a
    /// stand-in has one.
    #[must_use]
    pub fn usable_weights(
        &self,
        is_usable: impl Fn(&Endpoint) -> bool,
    ) -> Cow<'_, [(RevisionNumber, Weight)]> {
        let usable = || self.endpoints.iter().filter(|endpoint| is_usable(endpoint));
        if self.stand_ins.is_empty() || usable().any(|endpoint| self.has_weight(endpoint.revision))
        {
            return Cow::Borrowed(&self.weights);
        }

        let has_task =
            |revision: &&RevisionNumber| usable().any(|endpoint| endpoint.revision == **revision);
        match self.stand_ins.iter().find(has_task) {
            Some(stand_in) => Cow::Owned(vec![(*stand_in, Weight::FULL)]),
            None => Cow::Borrowed(&self.weights),
        }
    }

    /// Whether ready tasks of `revision` should get the traffic of a task that's only suspected. A
    /// stand-in that has never had visitors doesn't, because one slow probe is too little reason to
    /// show it.
    pub(super) fn may_replace_suspect_tasks(&self, revision: RevisionNumber) -> bool {
        self.has_weight(revision)
            || (self.stand_ins.contains(&revision) && self.is_public(revision))
    }

    /// Whether ordinary clients get `revision` now, or may still have pages from it.
    #[must_use]
    pub fn is_public(&self, revision: RevisionNumber) -> bool {
        self.has_weight(revision)
            || [self.stable, self.outgoing].contains(&Some(revision))
            || (self.incoming == Some(revision) && self.incoming_was_public)
    }

    fn cut_off(&self) -> Self {
        let ready = |revision| {
            self.endpoints.iter().any(|endpoint| endpoint.ready && endpoint.revision == revision)
        };
        let mut fallback = Self { ttl: TTL_LIVE, split: None, ..self.clone() };
        if let Some(stable) = self.stable.filter(|stable| ready(*stable))
            && !self.weights.is_empty()
            && !self.is_set_here
        {
            fallback.weights = vec![(stable, Weight::FULL)];
        }
        fallback
    }
}

/// One task that can get traffic.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Endpoint {
    /// The task.
    pub task: TaskId,
    /// The revision that it runs.
    pub revision: RevisionNumber,
    /// The node that runs it.
    pub node: NodeId,
    /// Its address.
    pub address: Ipv4Addr,
    /// Whether it is ready. A DNS server drops an endpoint on its own node as soon as that node's
    /// agent reports a problem.
    pub ready: bool,
}

/// What nodes need to know about a service that isn't simply in the default network.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Scope {
    /// Its app.
    pub app: Option<AppName>,
    /// Its networks and aliases.
    pub network: NetworkSettings,
    /// The addresses of all its tasks that haven't exited, including runs and those that are about
    /// to start.
    pub addresses: Vec<Ipv4Addr>,
}

/// Whether a traffic split with these `weights` gives `revision` any traffic. Without weights, all
/// revisions get some.
#[must_use]
pub fn has_weight(weights: &[(RevisionNumber, Weight)], revision: RevisionNumber) -> bool {
    weights.is_empty()
        || weights.iter().any(|&(number, weight)| number == revision && weight > Weight::ZERO)
}
