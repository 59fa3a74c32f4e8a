//! The traffic view, which says where traffic goes. Every DNS server and proxy serves from it.

mod detour;
pub mod dns;
mod forwarding;
mod host;
mod last_resort;
mod ports;
pub mod route;
mod scope;
pub mod scrape_targets;

pub use forwarding::{Forwarded, forwarded};
pub use host::Host;
use last_resort::keep_last_resort;
pub use last_resort::{has_weight, local_readiness};
use ports::Ports;
pub use scope::{Isolation, Scope};

use crate::id::{NodeId, RevisionNumber, TaskId};
use crate::objects::node::VIRTUAL_POOL;
use crate::objects::service::Service;
use crate::observed::{NodeObserved, Observed};
use crate::rollout::{Kind, Phase, Rollout};
use crate::spec::{
    AddressMode, AppName, AppProtocol, ClusterProxies, HostName, IngressRoute, Port, PublishedPort,
    ServiceName, Sticky, TrafficRule, UpdateSettings,
};
use crate::state::State;
use crate::time::ClusterTime;
use crate::timings::Timings;
use crate::units::Weight;
use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

/// The standard TTL of DNS answers while a service does not change, and the longest that a cluster can have.
pub const TTL: Duration = Timings::STANDARD.ttl;
/// The TTL of DNS answers while a service's tasks or traffic split change.
pub const TTL_LIVE: Duration = Duration::from_secs(1);
/// How much longer than its TTL an answer may be in use. Caches count whole seconds from when they got the answer, and
/// a request from the last moment is still on its way to a task.
pub const TTL_SLACK: Duration = Duration::from_secs(1);

/// How long the leader's confirmation of a traffic view is valid, from when the node asked for it. Each acknowledged
/// heartbeat renews it, if the node's DNS server used everything that was committed when the heartbeat arrived. Without
/// a confirmation, a DNS server uses [`TrafficView::cut_off`]. This is the minimum: see [`traffic_lease`].
pub const TRAFFIC_LEASE: Duration = Duration::from_secs(3);

/// How much longer the leader waits for a DNS server that does not acknowledge. The code that responds to heartbeats
/// learns of a commit a little late: after a disk write, and a delay on a busy machine.
pub const TRAFFIC_LATE: Duration = Duration::from_secs(1);

/// How long the leader's confirmation is valid if nodes have this `lease`, which is longer in large clusters.
#[must_use]
pub fn traffic_lease(lease: Duration) -> Duration {
    lease.max(TRAFFIC_LEASE)
}

/// The deadlines for a DNS server that does not hear from the leader. Both follow from the lease of nodes:
///
/// - Until `cut_off`, it may answer as if nothing had changed. From then on, it answers as [`TrafficView::cut_off`]
///   says: with a short TTL, and without a revision that is being rolled back. It still answers with stable revisions.
/// - Until `given_up`, the leader waits for it before a task stops, even a task of a stable revision. By then, a silent
///   node is down. If a machine was only paused for a while, the tasks that it knows are still there.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SilenceDeadlines {
    /// When its last confirmation has expired, so that it only routes to stable revisions.
    pub cut_off: Duration,
    /// When the leader no longer waits for it.
    pub given_up: Duration,
}

impl SilenceDeadlines {
    /// The deadlines in this cluster.
    #[must_use]
    pub fn of(state: &State) -> Self {
        let leases = state.leases();
        let silence = leases.lease.saturating_mul(leases.grace);
        Self { cut_off: cut_off_within(leases.lease), given_up: silence + TRAFFIC_LATE }
    }
}

fn cut_off_within(lease: Duration) -> Duration {
    traffic_lease(lease) + TRAFFIC_LATE
}

/// How long a connected DNS server may still send clients to a task after the cluster gave up on it, if nodes have this
/// `lease`. First the server's confirmation has to expire, then its earlier answers.
#[must_use]
pub fn forgotten_within(lease: Duration) -> Duration {
    cut_off_within(lease) + TTL + TTL_SLACK
}

/// The traffic view: everything that the names in the cluster's zone resolve to.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TrafficView {
    /// The traffic epoch of this view. A node acknowledges it as soon as its DNS server and its proxy use the view.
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
    /// A digest of the whole view. If the digests of leader and node differ, the views have diverged.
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
            // There are many endpoints, and they consist of numbers. So they are hashed as numbers.
            let ServiceTraffic {
                split_epoch,
                weights,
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
            } = &**service;
            let of_service = (split_epoch, weights, stable, incoming, outgoing, ttl, ports);
            let of_service = (of_service, published, drain, routes, virtual_address, split);
            let of_service = (of_service, incoming_was_public, address_mode, is_set_here, scope);
            hash_json(&mut hash, &(name, app, of_service, endpoints.len()));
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

    /// The view for a DNS server that can no longer check whether its data is current. It has the same tasks, with the
    /// short TTL. If a service has a traffic split, only the stable revision remains, if it has a ready task. So a
    /// revision that is being rolled back gets no traffic from a disconnected DNS server, and every service still has
    /// an answer.
    #[must_use]
    pub fn cut_off(&self) -> Self {
        let services = self.services.iter();
        let services =
            services.map(|(name, traffic)| (name.clone(), Arc::new(traffic.cut_off()))).collect();
        let (hosts, proxies) = (self.hosts.clone(), Arc::clone(&self.proxies));
        Self {
            epoch: self.epoch,
            zone: self.zone.clone(),
            pool: self.pool,
            services,
            hosts,
            proxies,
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
    /// The weight of each revision, adding up to 1000. Empty if every ready endpoint has an equal share.
    pub weights: Vec<(RevisionNumber, Weight)>,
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
    /// The backends of the published ports, and of the virtual address's ports, which carry that address. The latter
    /// stay when the name resolves to the tasks again, because clients may still be connected.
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
    /// Whether root on this node overrode `weights` because no leader is reachable. They then apply without a lease.
    pub is_set_here: bool,
    /// Its networks and aliases. Absent if it's simply in the default network.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scope: Option<Arc<Scope>>,
    /// Its app, which owns the hostnames of its routes.
    pub app: Option<AppName>,
}

/// Who gets the new revision during a rollout, regardless of its traffic weight.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SplitRules {
    /// The requests that always get it.
    pub match_rules: Vec<TrafficRule>,
    /// Whether users are pinned to one revision (sticky sessions).
    pub sticky: Sticky,
    /// The percentage of GET and HEAD requests to the old revision that are mirrored to the new one.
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

    /// The nodes of the tasks of `service` that the port routes to. Ready or not, a task will respond soon. So a node
    /// opens the port if it [reaches](crate::traffic::route::reaches) one of them.
    pub fn nodes(&self, service: &ServiceTraffic) -> impl Iterator<Item = NodeId> {
        let leads_to = move |endpoint: &&Endpoint| {
            self.targets.iter().any(|(revision, _)| *revision == endpoint.revision)
        };
        service.endpoints.iter().filter(leads_to).map(|endpoint| endpoint.node)
    }
}

impl ServiceTraffic {
    /// Whether the traffic split gives `revision` any traffic.
    #[must_use]
    pub fn has_weight(&self, revision: RevisionNumber) -> bool {
        has_weight(&self.weights, revision)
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
        let mut alone = Self { ttl: TTL_LIVE, split: None, ..self.clone() };
        if let Some(stable) = self.stable.filter(|stable| ready(*stable))
            && !self.weights.is_empty()
            && !self.is_set_here
        {
            alone.weights = vec![(stable, Weight::FULL)];
        }
        alone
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
    /// Whether it is ready. A DNS server drops an endpoint on its own node as soon as that node's agent reports a
    /// problem.
    pub ready: bool,
}

/// When every DNS server is serving `epoch`, which was created at `since`: each has either acknowledged it, or been
/// waited for until it was [given up](SilenceDeadlines::given_up). A server without a session uses its old view for
/// just as long. A new leader doesn't know about servers that it hasn't heard from yet, and it publishes no changes
/// until it has listened to all nodes.
#[must_use]
pub fn settled_at(
    state: &State,
    observed: &Observed,
    epoch: u64,
    since: ClusterTime,
) -> ClusterTime {
    let patience = SilenceDeadlines::of(state).given_up;
    let cut_off = since.max(observed.told_from).after(patience);
    let settled = state.nodes().filter_map(|node| match observed.nodes.get(&node.id) {
        Some(known) => {
            let waited = known.connected && node.up;
            let until = if waited { cut_off } else { known.heard.after(patience) };
            Some(known.acks.since(epoch).unwrap_or(until))
        }
        None => node.up.then(|| observed.since.after(patience)),
    });
    settled.max().unwrap_or(since).min(cut_off).max(since)
}

/// The draining tasks that no client uses any longer, as confirmed by every node that's up. Empty if any of them hasn't
/// reported.
#[must_use]
pub fn drained(state: &State, observed: &Observed) -> BTreeSet<TaskId> {
    let up = state.nodes().filter(|node| node.up);
    let heard = up.map(|node| observed.nodes.get(&node.id).filter(|known| known.connected));
    let nodes: Vec<&NodeObserved> = heard.collect::<Option<_>>().unwrap_or_default();
    let fewest = nodes.iter().map(|node| &node.drained).min_by_key(|drained| drained.len());
    let by_all = |task: &&TaskId| nodes.iter().all(|node| node.drained.contains(*task));
    fewest.into_iter().flatten().filter(by_all).copied().collect()
}

/// The connected nodes that aren't serving `epoch` yet.
pub fn unacked(observed: &Observed, epoch: u64) -> impl Iterator<Item = NodeId> {
    let live = observed.nodes.iter().filter(|(_, node)| node.connected);
    live.filter(move |(_, node)| node.acks.since(epoch).is_none()).map(|(id, _)| *id)
}

/// Builds the traffic view from the state and from what the leader has heard.
#[must_use]
pub fn view(state: &State, observed: &Observed) -> TrafficView {
    let services = state.services().filter(|service| !service.deleting);
    TrafficView {
        epoch: state.traffic_epoch(),
        proxies: Arc::clone(state.proxies()),
        pool: state.cluster().map(|cluster| cluster.pool),
        zone: state.cluster().map(|cluster| cluster.zone.clone()).unwrap_or_default(),
        services: services
            .map(|service| {
                (service.spec.name.clone(), Arc::new(service_traffic(state, observed, service)))
            })
            .collect(),
        hosts: state.nodes().map(|node| (node.facts.hostname.clone(), Host::of(node))).collect(),
    }
}

/// The revision from which a rollout started. `None` after its tasks have stopped permanently.
fn outgoing(live: &Rollout, endpoints: &[Endpoint]) -> Option<RevisionNumber> {
    let serves = |from: &RevisionNumber| endpoints.iter().any(|one| one.revision == *from);
    live.from.filter(|from| live.phase != Phase::Finalizing || serves(from))
}

/// Builds the traffic data of one service.
#[must_use]
pub fn service_traffic(state: &State, observed: &Observed, service: &Service) -> ServiceTraffic {
    let up = |node| state.node(node).is_some_and(|node| node.up);
    let mut leaving = false;
    let mut endpoints = Vec::new();
    for task in state.tasks_of(service.id) {
        if task.serves() && up(task.node) {
            endpoints.push(Endpoint {
                task: task.id,
                revision: task.revision,
                node: task.node,
                address: task.address,
                ready: observed.is_ready(task.id),
            });
        } else {
            leaving |= task.is_live() && !task.is_wanted();
        }
    }
    keep_last_resort(&service.split.weights, observed, &mut endpoints);
    let live_rollout = service.active_rollout();
    let incoming = live_rollout.filter(|live| live.from.is_some()).map(|live| live.to);
    let changing = service.stable.is_some() && live_rollout.is_some();
    let virtual_address = service.virtual_address;
    let ports = Ports::new(service, &endpoints);
    let pool = state.cluster().map(|cluster| cluster.pool);
    ServiceTraffic {
        split_epoch: service.split.epoch,
        weights: service.split.weights.clone(),
        stable: service.stable,
        incoming,
        outgoing: live_rollout.and_then(|live| outgoing(live, &endpoints)),
        incoming_was_public: live_rollout.is_some_and(|live| live.has_shifted()),
        ttl: if changing || leaving { TTL_LIVE } else { state.timings().ttl },
        ports: service
            .spec
            .template
            .ports
            .iter()
            .filter(|port| port.name.is_some())
            .cloned()
            .collect(),
        published: ports.published(virtual_address.zip(pool)),
        drain: service.spec.update.drain,
        routes: ports.routes(),
        virtual_address,
        address_mode: service.spec.address,
        split: split_rules(service).map(Arc::new),
        is_set_here: false,
        app: service.app.clone(),
        scope: Scope::of(state, service),
        endpoints,
    }
}

/// The rules of the current rollout. They apply as long as it moves towards the new revision, so a rollback moves
/// everyone back.
fn split_rules(service: &Service) -> Option<SplitRules> {
    let live = service.active_rollout().filter(|live| live.kind == Kind::Update)?;
    let UpdateSettings { match_rules, sticky, mirror, .. } = &service.spec.update;
    let of_step = live.current_step().map(|step| &step.match_rules[..]).unwrap_or_default();
    let match_rules = [&match_rules[..], of_step].concat();
    let rules = SplitRules { match_rules, sticky: sticky.clone(), mirror: *mirror };
    let moves = live.phase > Phase::Queued && !live.phase.is_accepted() && !live.phase.is_back();
    (moves && rules != SplitRules::default()).then_some(rules)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::Command;
    use crate::state::tests::Feed;

    /// Regression test: the leader of three managers was killed during a rolling update, and its successor stopped
    /// drained tasks before telling any resolver that they were out of traffic.
    #[test]
    fn new_leader_waits_until_it_has_published_committed_changes() {
        let at = |seconds: u64| ClusterTime::from_ms(seconds * 1000);
        let mut feed = Feed::cluster();
        let id = feed.node("n1");
        let node = NodeObserved { connected: true, heard: at(11), ..NodeObserved::default() };
        let mut observed = Observed { since: at(10), told_from: at(20), ..Observed::default() };
        observed.nodes.insert(id, node);
        let settled = |observed: &Observed| settled_at(&feed.state, observed, 7, at(9));
        assert_eq!(settled(&observed), at(30), "told at 20s, at the latest");
        observed.told_from = at(15);
        assert_eq!(settled(&observed), at(25), "told earlier");
        if let Some(node) = observed.nodes.get_mut(&id) {
            node.acks.add(7, at(16));
        }
        assert_eq!(settled(&observed), at(16), "acknowledged");
    }

    #[test]
    fn a_silent_resolver_is_waited_for_until_its_node_is_down() {
        let at = |seconds: u64| ClusterTime::from_ms(seconds * 1000);
        let mut feed = Feed::cluster();
        let (quick, silent) = (feed.node("n1"), feed.node("n2"));
        let mut observed = Observed { told_from: at(1), ..Observed::default() };
        for (id, heard, connected) in [(quick, 100, true), (silent, 95, false)] {
            let known = NodeObserved { connected, heard: at(heard), ..NodeObserved::default() };
            observed.nodes.insert(id, known);
        }
        if let Some(node) = observed.nodes.get_mut(&quick) {
            node.acks.add(7, at(101));
        }
        assert_eq!(settled_at(&feed.state, &observed, 7, at(100)), at(105), "10s of silence");
        if let Some(node) = observed.nodes.get_mut(&silent) {
            node.connected = true;
        }
        assert_eq!(
            settled_at(&feed.state, &observed, 7, at(100)),
            at(110),
            "its session is still open"
        );
        feed.apply(Command::SetNodeUp { node: silent, up: false }).unwrap();
        assert_eq!(settled_at(&feed.state, &observed, 7, at(100)), at(105), "it is down");
        observed.nodes.remove(&silent);
        assert_eq!(settled_at(&feed.state, &observed, 7, at(100)), at(101), "down for long");
    }
}
