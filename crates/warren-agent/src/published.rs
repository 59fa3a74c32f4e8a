//! What the agent publishes to the rest of its process.

use crate::cache::Membership;
use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::Arc;
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::transport::Channel;
use warren_core::id::TaskId;
use warren_core::objects::node::Role;
use warren_core::spec::ServiceName;
use warren_core::traffic::TrafficView;
use warren_drivers::runtime::NetworkSpec;
use warren_wire::internal::Certificates;
use warren_wire::v1::Managers;

/// What the agent publishes to the rest of its process. Each channel only holds the latest value.
#[derive(Clone, Debug)]
pub struct Published {
    /// Where traffic goes. The node's DNS server answers from it.
    pub traffic: watch::Receiver<Arc<TrafficView>>,
    /// Whether each task of this node is ready. No manager may know it yet.
    pub readiness: watch::Receiver<Arc<BTreeMap<TaskId, bool>>>,
    /// The addresses of the tasks that have DNS servers of their own for names outside the cluster.
    pub own_dns: watch::Receiver<Vec<Ipv4Addr>>,
    /// The addresses of the tasks whose services have networks of their own.
    pub scoped: watch::Receiver<Vec<Ipv4Addr>>,
    /// What its running tasks use.
    pub usage: watch::Receiver<crate::Samples>,
    /// This node's identity, once it's known.
    pub membership: watch::Receiver<Option<Membership>>,
    /// The network of its tasks, once it exists. From then on, servers can listen on its gateway.
    pub network: watch::Receiver<Option<NetworkSpec>>,
    /// Why the state of the containers is unknown. Empty while the container runtime is responding.
    pub runtime_problem: watch::Receiver<String>,
    /// Whether there is a session with the leader.
    pub connected: watch::Receiver<bool>,
    /// When the traffic view expires unless the leader renews it. `None` before the first lease.
    pub traffic_lease: watch::Receiver<Option<Instant>>,
    /// The role that the cluster wants this node to have, once the leader has named it.
    pub role: watch::Receiver<Option<Role>>,
    /// Whether an operator is draining this node, according to the leader's last message.
    pub draining: watch::Receiver<bool>,
    /// The managers and the CA, as the leader last sent them.
    pub managers: watch::Receiver<Option<Managers>>,
    /// The services for which the leader wants request counts, as in `CountRequests`. Empty without
    /// a session.
    pub count_requests: watch::Receiver<BTreeMap<ServiceName, u64>>,
    /// The certificates and ACME challenges for the node's proxy. Empty if the node is not an entry
    /// point.
    pub certificates: watch::Receiver<Arc<Certificates>>,
    /// The channel to the leader, for requests outside of the session. Absent without a session.
    pub leader: watch::Receiver<Option<Channel>>,
}

/// The sending ends of [`Published`].
#[derive(Default)]
pub(crate) struct Publisher {
    pub(crate) traffic: watch::Sender<Arc<TrafficView>>,
    pub(crate) readiness: watch::Sender<Arc<BTreeMap<TaskId, bool>>>,
    pub(crate) own_dns: watch::Sender<Vec<Ipv4Addr>>,
    pub(crate) scoped: watch::Sender<Vec<Ipv4Addr>>,
    pub(crate) usage: watch::Sender<crate::Samples>,
    pub(crate) membership: watch::Sender<Option<Membership>>,
    pub(crate) network: watch::Sender<Option<NetworkSpec>>,
    pub(crate) runtime_problem: watch::Sender<String>,
    pub(crate) connected: watch::Sender<bool>,
    pub(crate) traffic_lease: watch::Sender<Option<Instant>>,
    pub(crate) role: watch::Sender<Option<Role>>,
    pub(crate) draining: watch::Sender<bool>,
    pub(crate) managers: watch::Sender<Option<Managers>>,
    pub(crate) count_requests: watch::Sender<BTreeMap<ServiceName, u64>>,
    pub(crate) certificates: watch::Sender<Arc<Certificates>>,
    pub(crate) leader: watch::Sender<Option<Channel>>,
}

impl Publisher {
    /// The receiving ends.
    pub(crate) fn subscribe(&self) -> Published {
        Published {
            traffic: self.traffic.subscribe(),
            readiness: self.readiness.subscribe(),
            own_dns: self.own_dns.subscribe(),
            scoped: self.scoped.subscribe(),
            usage: self.usage.subscribe(),
            membership: self.membership.subscribe(),
            network: self.network.subscribe(),
            runtime_problem: self.runtime_problem.subscribe(),
            connected: self.connected.subscribe(),
            traffic_lease: self.traffic_lease.subscribe(),
            role: self.role.subscribe(),
            draining: self.draining.subscribe(),
            managers: self.managers.subscribe(),
            count_requests: self.count_requests.subscribe(),
            certificates: self.certificates.subscribe(),
            leader: self.leader.subscribe(),
        }
    }
}

/// Publishes a value. Receivers only wake up if it differs from the last one.
pub(crate) fn publish<T: PartialEq>(channel: &watch::Sender<T>, next: T) {
    channel.send_if_modified(|last| {
        let is_new = *last != next;
        *last = next;
        is_new
    });
}

/// What the node's DNS server and its proxy have acknowledged.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Acked {
    /// The traffic epoch that both use.
    pub epoch: u64,
    /// The tasks that have left the traffic view and have no more clients on this node, at most
    /// [`DRAINED_MAX`](warren_wire::convert::agent_report::DRAINED_MAX).
    pub drained: Vec<TaskId>,
    /// The digest of the certificates in use. Empty before the first ones.
    pub certificates: Vec<u8>,
    /// Whether the kernel enforces the networks of that epoch.
    pub isolates: bool,
}
