//! How nodes register and change.

use super::{Now, State};
use crate::command::{Applied, Rejection};
use crate::feature_level;
use crate::id::NodeId;
use crate::objects::event::{EventKind, NodeChange};
use crate::objects::node::{
    Availability, LOOPBACK_POOL, LOOPBACK_PREFIX_LEN, Node, NodeFacts, Role,
};
use crate::spec::{LABELS_MAX, LabelKey};
use crate::units::counted;
use ipnet::Ipv4Net;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

/// The size of each node's subnet in the pool: 252 tasks, more than a machine of this size class
/// runs.
const NODE_PREFIX_LEN: u8 = 24;

/// Rejects a worker that reconnects with a subnet other than the one that its tasks use.
fn check_subnet_stays(
    node: &Node,
    has_containers: bool,
    asked: Option<Ipv4Net>,
) -> Result<(), Rejection> {
    let id = node.id;
    let subnet = node.subnet;
    if has_containers != node.facts.has_containers() {
        let why = format!(
            "{id} has {subnet} for its runtime, and cannot change to another: join it again"
        );
        return Err(Rejection::NoSubnet(why));
    }

    match asked.filter(|asked| asked.trunc() != subnet) {
        None => Ok(()),
        Some(asked) => {
            let why =
                format!("{id} has {subnet} and asks for {asked}: join it again to get another");
            Err(Rejection::NoSubnet(why))
        }
    }
}

impl State {
    /// Registers a node. In a cluster with a CA, only machines that have joined are nodes, and the
    /// cluster decides their role. The very first node creates the cluster.
    pub(super) fn register_node(
        &mut self,
        now: Now,
        key: String,
        role: Role,
        facts: NodeFacts,
        subnet: Option<Ipv4Net>,
        labels: BTreeMap<LabelKey, String>,
    ) -> Result<Applied, Rejection> {
        if self.stored.trust.is_none() || self.stored.nodes.is_empty() {
            return self.admit_node(now, key, role, facts, subnet, labels);
        }

        let stored_role = self.node_with_key(&key).map(|node| node.role);
        let role = stored_role.ok_or_else(|| {
            Rejection::NotAdmitted(
                "this machine is not a node of the cluster, or was removed: join it with an empty data directory and a \
                 token of `warren cluster token`"
                    .to_owned(),
            )
        })?;
        self.admit_node(now, key, role, facts, subnet, labels)
    }

    pub(super) fn admit_node(
        &mut self,
        now: Now,
        key: String,
        role: Role,
        facts: NodeFacts,
        subnet: Option<Ipv4Net>,
        labels: BTreeMap<LabelKey, String>,
    ) -> Result<Applied, Rejection> {
        if let Some(cluster) = self.cluster()
            && let Some(why) = feature_level::too_old(facts.level, cluster.level, &facts.version)
        {
            return Err(Rejection::NotAdmitted(why));
        }

        let has_containers = facts.has_containers();

        // A node that registers again keeps its ID and its subnet.
        if let Some(existing) = self.node_with_key(&key).cloned() {
            if role == Role::Worker {
                check_subnet_stays(&existing, has_containers, subnet)?;
            }

            let id = existing.id;
            let node = self.node_mut(id)?;
            let was_up = node.up;
            node.facts = facts;
            node.role = role;
            node.own_labels = labels;
            node.up = true;
            if !was_up {
                node.since = now.at;
                self.record_node(now, id, NodeChange::Up);
            }
            return Ok(Applied::Node { id });
        }

        let subnet = match subnet {
            Some(requested) => self.check_subnet(requested, has_containers)?,
            None => self.free_subnet()?,
        };

        // Start the cluster at its first node's feature level: there is no older node to wait for.
        if self.stored.nodes.is_empty()
            && let Some(cluster) = self.stored.cluster.as_mut()
        {
            let cluster = Arc::make_mut(cluster);
            cluster.level = cluster.level.max(facts.level);
        }

        let id = NodeId(self.next_id());
        let node = Node {
            id,
            key,
            facts,
            role,
            labels: BTreeMap::new(),
            own_labels: labels,
            availability: Availability::Active,
            drain_until: None,
            up: true,
            since: now.at,
            known_managers: BTreeSet::new(),
            subnet,
            cursor: 1,
        };

        self.by_key.insert(node.key.clone(), id);
        self.stored.nodes.insert(id, Arc::new(node));
        self.stored.traffic_epoch += 1;
        self.record_node(now, id, NodeChange::Joined);
        Ok(Applied::Node { id })
    }

    /// Checks the subnet that a new node asks for. Other nodes send it all packets for these
    /// addresses. So it only gets an unused subnet of the pool, or loopback addresses.
    fn check_subnet(&self, subnet: Ipv4Net, has_containers: bool) -> Result<Ipv4Net, Rejection> {
        let (pool, prefix_len) = if has_containers {
            let pool = self.pool()?;
            (pool, NODE_PREFIX_LEN.max(pool.prefix_len()))
        } else {
            (LOOPBACK_POOL, LOOPBACK_PREFIX_LEN)
        };
        if subnet.prefix_len() != prefix_len || !pool.contains(&subnet) {
            let why = format!(
                "{subnet} is not a /{prefix_len} in {pool}, where nodes like this one have theirs"
            );
            return Err(Rejection::NoSubnet(why));
        }

        let subnet = subnet.trunc();
        let overlaps =
            |node: &&Arc<Node>| node.subnet.contains(&subnet) || subnet.contains(&node.subnet);
        match self.nodes().find(overlaps) {
            None => Ok(subnet),
            Some(node) => {
                let why = format!("{subnet} overlaps {} of {}", node.subnet, node.id);
                Err(Rejection::NoSubnet(why))
            }
        }
    }

    fn pool(&self) -> Result<Ipv4Net, Rejection> {
        let pool = self.cluster().map(|cluster| cluster.pool);
        pool.ok_or_else(|| Rejection::NoSubnet("there is no cluster yet".to_owned()))
    }

    fn free_subnet(&self) -> Result<Ipv4Net, Rejection> {
        let pool = self.pool()?;
        let subnets = pool.subnets(NODE_PREFIX_LEN.max(pool.prefix_len()));
        let mut subnets = subnets.map_err(|error| Rejection::NoSubnet(error.to_string()))?;

        // The subnets of nodes do not overlap, so one pass over both lists finds the first gap.
        let taken = self.nodes().map(|node| (node.subnet.network(), node.subnet.broadcast()));
        let mut taken: Vec<_> = taken.collect();
        taken.sort_unstable();
        let mut taken = taken.into_iter().peekable();
        let free = subnets.find(|subnet| {
            while taken.next_if(|(_, last)| *last < subnet.network()).is_some() {}
            taken.peek().is_none_or(|(first, _)| *first > subnet.broadcast())
        });

        free.ok_or_else(|| {
            let nodes = counted(self.stored.nodes.len(), "node");
            Rejection::NoSubnet(format!("the pool {pool} is used up by {nodes}"))
        })
    }

    /// Why Warren doesn't trust the address `claimed` from a machine with `key` that connects from
    /// `from`. `None` if it does. This guards against address spoofing: other nodes send packets
    /// for the machine's containers to that address, and probe its liveness there.
    #[must_use]
    pub fn foreign_address(&self, key: &str, claimed: IpAddr, from: IpAddr) -> Option<String> {
        let claimed = claimed.to_canonical();
        let from = from.to_canonical();
        if claimed == from || claimed.is_loopback() {
            return None;
        }

        let has_address =
            |node: &&Arc<Node>| node.key != key && node.facts.address.to_canonical() == claimed;
        let other = self.nodes().find(has_address)?;
        let id = other.id;
        let name = &other.facts.hostname;
        Some(format!(
            "{claimed} is the address of {id} ({name}), and this machine calls from {from}: name its own address with \
             --advertise"
        ))
    }

    pub(super) fn set_node_up(
        &mut self,
        now: Now,
        id: NodeId,
        up: bool,
    ) -> Result<Applied, Rejection> {
        let node = self.node_mut(id)?;
        if node.up == up {
            return Ok(Applied::Done);
        }

        node.up = up;
        node.since = now.at;
        self.stored.traffic_epoch += 1;
        self.settle_all_moves();
        self.record_node(now, id, if up { NodeChange::Up } else { NodeChange::Down });

        if !up {
            self.node_mut(id)?.known_managers = self.manager_ids();
            self.note_lost_runs(now, id);
        }
        Ok(Applied::Done)
    }

    pub(super) fn set_availability(
        &mut self,
        now: Now,
        id: NodeId,
        availability: Availability,
        within: Option<Duration>,
    ) -> Result<Applied, Rejection> {
        let node = self.node_mut(id)?;
        let within = match availability {
            Availability::Drain => within,
            Availability::Active => None,
        };
        let drain_until = within.map(|within| now.at.after(within));

        if node.availability != availability || node.drain_until != drain_until {
            node.availability = availability;
            node.drain_until = drain_until;
            self.settle_all_moves();
            self.record_node(now, id, NodeChange::Availability(availability, within));
        }
        Ok(Applied::Node { id })
    }

    pub(super) fn label_node(
        &mut self,
        now: Now,
        id: NodeId,
        set: BTreeMap<LabelKey, String>,
        remove: &BTreeSet<LabelKey>,
    ) -> Result<Applied, Rejection> {
        let labels = &mut self.node_mut(id)?.labels;
        let removed =
            remove.iter().filter(|key| labels.contains_key(key) && !set.contains_key(key));
        let removed = removed.count();
        let added = set.keys().filter(|key| !labels.contains_key(key)).count();
        Rejection::limit("labels of a node", labels.len() + added - removed, LABELS_MAX)?;

        if removed > 0 || set.iter().any(|(key, value)| labels.get(key) != Some(value)) {
            labels.retain(|key, _| !remove.contains(key));
            labels.extend(set);
            self.record_node(now, id, NodeChange::Labels);
        }
        Ok(Applied::Node { id })
    }

    pub(super) fn node_mut(&mut self, id: NodeId) -> Result<&mut Node, Rejection> {
        self.stored.nodes.get_mut(&id).map(Arc::make_mut).ok_or(Rejection::NoNode(id))
    }

    pub(super) fn record_node(&mut self, now: Now, id: NodeId, change: NodeChange) {
        let Some(node) = self.node(id) else { return };
        let hostname = node.facts.hostname.clone();
        self.record(now, EventKind::Node { id, hostname, change });
    }
}
