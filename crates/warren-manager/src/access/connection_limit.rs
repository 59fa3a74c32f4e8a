//! The connection limiter for a manager's port. New connections are always accepted; over a limit,
//! an existing one is evicted.
//!
//! Nodes authenticate with a cluster certificate (mTLS) and may stay connected indefinitely.
//! Everyone else is a guest: users with access tokens, joining machines and unauthenticated
//! clients. Guests have a global limit and a per-address limit. At a limit, unauthenticated
//! connections are evicted before those with an access token, so holding connections open can't
//! lock out clients that have a certificate or token.

use super::connection::Connection;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};
use warren_core::client_network::client_network;

/// Maximum connections from all nodes: 5,000 nodes and their managers, with headroom.
const NODES_MAX: usize = 10_000;
/// Maximum connections per node. A node needs only a handful; this stops a compromised one from
/// crowding out the rest.
const OF_NODE_MAX: usize = 64;
/// Maximum guest connections. CLI connections are short-lived, so this is enough for hundreds of
/// users and pipelines. An idle one costs about 20 KiB, or 40 MiB in total.
const GUESTS_MAX: usize = 2_000;
/// Maximum guest connections per address, which may be a whole office and its pipelines.
const GUESTS_OF_ADDRESS_MAX: usize = 256;
/// Timeout for a guest's first call. Warren's clients call immediately.
const FIRST_CALL_TIME_MAX: Duration = Duration::from_secs(10);
/// Idle timeout for guests. Users and dashboards pause for less than this, and gRPC clients
/// reconnect automatically.
const IDLE_TIME_MAX: Duration = Duration::from_secs(300);
/// How long an unauthenticated connection may be continuously busy: twice the timeout of one call.
/// Any longer means that the client isn't reading its responses.
const ANONYMOUS_BUSY_TIME_MAX: Duration = Duration::from_secs(60);
/// Timeout for a node's first call, for nodes that lost their network before making one. Keep-alive
/// takes care of other dead node connections.
const NODE_FIRST_CALL_TIME_MAX: Duration = Duration::from_secs(60);

/// The limits of a port.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Limits {
    /// Connections of all nodes.
    pub nodes: usize,
    /// Connections of one node.
    pub of_node: usize,
    /// Connections of all guests.
    pub guests: usize,
    /// Connections of guests from one address.
    pub of_address: usize,
}

impl Limits {
    /// The limits for a process with this file descriptor limit. Connections may use half of it.
    #[must_use]
    pub fn for_files(files: u64) -> Self {
        let half = usize::try_from(files / 2).unwrap_or(usize::MAX);
        let guests = (half / 2).min(GUESTS_MAX);
        Self {
            nodes: (half - guests).min(NODES_MAX),
            of_node: OF_NODE_MAX,
            guests,
            of_address: (guests / 4).min(GUESTS_OF_ADDRESS_MAX),
        }
    }
}

/// Whose limit a connection counts towards.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Owner {
    /// The guests from one address.
    Address(IpAddr),
    /// A node, by its id.
    Node(String),
}

/// The open connections of a port.
#[derive(Debug)]
pub struct ConnectionLimit {
    limits: Limits,
    next: u64,
    connections: BTreeMap<u64, (Owner, Connection)>,
    guests: ConnectionsByOwner,
    nodes: ConnectionsByOwner,
    /// The number of evictions not reported yet.
    displaced: usize,
}

/// The connections of each owner, oldest first.
#[derive(Debug, Default)]
struct ConnectionsByOwner {
    of: BTreeMap<Owner, BTreeSet<u64>>,
    count: usize,
}

impl ConnectionLimit {
    /// Starts without connections.
    #[must_use]
    pub fn new(limits: Limits) -> Self {
        let guests = ConnectionsByOwner::default();
        let nodes = ConnectionsByOwner::default();
        Self { limits, next: 0, connections: BTreeMap::new(), guests, nodes, displaced: 0 }
    }

    /// Adds a connection. It counts as a guest until it presents a certificate.
    pub fn enter(&mut self, peer: SocketAddr, now: Instant) -> (u64, Connection) {
        let owner = Owner::Address(client_network(peer.ip()));
        if self.guests.size(&owner) >= self.limits.of_address {
            self.make_room(Some(&owner), now);
        } else if self.guests.count >= self.limits.guests {
            self.make_room(None, now);
        }

        let id = self.next;
        let connection = Connection::new(peer, now);
        self.next += 1;
        self.guests.add(owner.clone(), id);
        self.connections.insert(id, (owner, connection.clone()));
        (id, connection)
    }

    /// Records that the connection presented the certificate of `node`.
    pub fn mark_as_node(&mut self, id: u64, node: &str) {
        let Some((owner, _)) = self.connections.get_mut(&id) else { return };
        let node = Owner::Node(node.to_owned());
        let guest = std::mem::replace(owner, node.clone());
        self.guests.remove(&guest, id);

        let evict_from = if self.nodes.size(&node) >= self.limits.of_node {
            Some(&node)
        } else if self.nodes.count >= self.limits.nodes {
            self.nodes.largest()
        } else {
            None
        };
        if let Some(oldest) = evict_from.and_then(|owner| self.nodes.oldest(owner)) {
            self.evict(oldest);
        }
        self.nodes.add(node, id);
    }

    /// Removes a connection that has ended.
    pub fn leave(&mut self, id: u64) {
        if let Some((owner, _)) = self.connections.remove(&id) {
            self.guests.remove(&owner, id);
            self.nodes.remove(&owner, id);
        }
    }

    /// Closes idle connections, and unauthenticated ones whose calls never finish. Returns how many
    /// it closed.
    pub fn close_idle(&mut self, now: Instant) -> usize {
        let idle = self.connections.iter().filter(|(_, (owner, connection))| {
            let activity = connection.activity(now);
            let timeout = match (owner, activity.busy, activity.called) {
                (Owner::Address(_), false, true) => IDLE_TIME_MAX,
                (Owner::Address(_), false, false) => FIRST_CALL_TIME_MAX,
                (Owner::Address(_), true, _) if !activity.known => ANONYMOUS_BUSY_TIME_MAX,
                (Owner::Node(_), false, false) => NODE_FIRST_CALL_TIME_MAX,
                (Owner::Address(_) | Owner::Node(_), _, _) => return false,
            };
            activity.lasts >= timeout
        });

        let idle: Vec<u64> = idle.map(|(id, _)| *id).collect();
        for id in &idle {
            self.cut(*id);
        }
        idle.len()
    }

    /// Returns the number of evictions since the last call.
    pub fn take_evictions(&mut self) -> usize {
        std::mem::take(&mut self.displaced)
    }

    /// The number of connections of nodes and of guests.
    #[must_use]
    pub fn count(&self) -> (usize, usize) {
        (self.nodes.count, self.guests.count)
    }

    /// Evicts one guest, from the address `of` or from any. The order of preference is:
    /// unauthenticated guests, the address with the most connections, idle guests with a token,
    /// then the oldest. Idleness is ignored for unauthenticated guests; otherwise attackers could
    /// fake activity to stay, and new clients would be evicted before they could present a token.
    fn make_room(&mut self, of: Option<&Owner>, now: Instant) {
        let owners = self.guests.of.iter().filter(|(owner, _)| of.is_none_or(|of| of == *owner));
        let guests = owners.flat_map(|(_, ids)| ids.iter().map(|id| (Reverse(ids.len()), *id)));
        let victim = guests.min_by_key(|(size, id)| {
            let activity = self.connections.get(id).map(|(_, connection)| connection.activity(now));
            (activity.map(|activity| (activity.known, *size, activity.known && activity.busy)), *id)
        });
        if let Some((_, id)) = victim {
            self.evict(id);
        }
    }

    fn evict(&mut self, id: u64) {
        self.cut(id);
        self.displaced += 1;
    }

    fn cut(&mut self, id: u64) {
        if let Some((_, connection)) = self.connections.get(&id) {
            connection.cut();
        }
        self.leave(id);
    }
}

impl ConnectionsByOwner {
    fn size(&self, owner: &Owner) -> usize {
        self.of.get(owner).map_or(0, BTreeSet::len)
    }

    fn largest(&self) -> Option<&Owner> {
        self.of.iter().max_by_key(|(_, ids)| ids.len()).map(|(owner, _)| owner)
    }

    fn oldest(&self, owner: &Owner) -> Option<u64> {
        self.of.get(owner)?.first().copied()
    }

    fn add(&mut self, owner: Owner, id: u64) {
        if self.of.entry(owner).or_default().insert(id) {
            self.count += 1;
        }
    }

    fn remove(&mut self, owner: &Owner, id: u64) {
        let Some(ids) = self.of.get_mut(owner) else { return };
        if ids.remove(&id) {
            self.count -= 1;
        }
        if ids.is_empty() {
            self.of.remove(owner);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: Limits = Limits { nodes: 4, of_node: 3, guests: 6, of_address: 3 };

    fn from(host: u8) -> SocketAddr {
        ([192, 0, 2, host], 1000).into()
    }

    fn cut(connections: &[Connection]) -> Vec<bool> {
        connections.iter().map(|connection| connection.ends().is_cancelled()).collect()
    }

    #[test]
    fn limits_use_at_most_half_of_the_file_descriptors() {
        let many = Limits { nodes: 10_000, of_node: 64, guests: 2_000, of_address: 256 };
        assert_eq!(Limits::for_files(1 << 20), many);
        let few = Limits { nodes: 256, of_node: 64, guests: 256, of_address: 64 };
        assert_eq!(Limits::for_files(1024), few);
    }

    #[test]
    fn address_at_its_limit_loses_its_oldest_idle_connection() {
        let now = Instant::now();
        let mut connection_limit = ConnectionLimit::new(LIMITS);
        let (_, other) = connection_limit.enter(from(9), now);
        let mut enter = || {
            let (_, connection) = connection_limit.enter(from(1), now);
            connection.mark_known();
            connection
        };
        let mine: Vec<_> = (0..3).map(|_| enter()).collect();
        let busy = mine[0].call();
        enter();
        assert_eq!(cut(&mine), [false, true, false]);
        assert!(!other.ends().is_cancelled());
        assert_eq!((connection_limit.count(), connection_limit.take_evictions()), ((0, 4), 1));
        drop(busy);
        connection_limit.enter(from(1), now);
        assert!(mine[0].ends().is_cancelled(), "its call is over");
    }

    #[test]
    fn unauthenticated_connections_are_evicted_first_even_when_busy() {
        let now = Instant::now();
        let mut connection_limit = ConnectionLimit::new(LIMITS);
        let connections: Vec<_> =
            [1, 1, 1, 2, 2, 3].map(|host| connection_limit.enter(from(host), now).1).into();
        let calls: Vec<_> = connections.iter().map(Connection::call).collect();
        for person in [0, 1, 3] {
            connections[person].mark_known();
        }
        connection_limit.enter(from(1), now);
        assert_eq!(cut(&connections), [false, false, true, false, false, false]);
        // Of those that remain, the newcomer is the only unauthenticated one at the busiest
        // address.
        connection_limit.enter(from(4), now);
        assert_eq!(cut(&connections), [false, false, true, false, false, false]);
        connection_limit.enter(from(5), now);
        assert_eq!(cut(&connections), [false, false, true, false, true, false]);
        drop(calls);
    }

    #[test]
    fn fake_activity_does_not_get_a_newcomer_evicted() {
        let now = Instant::now();
        let mut connection_limit = ConnectionLimit::new(LIMITS);
        let old: Vec<_> = (0..3).map(|_| connection_limit.enter(from(1), now).1).collect();
        let calls: Vec<_> = old.iter().map(Connection::call).collect();
        let (_, newcomer) = connection_limit.enter(from(1), now);
        connection_limit.enter(from(1), now);
        assert_eq!(cut(&old), [true, true, false]);
        assert!(!newcomer.ends().is_cancelled());
        drop(calls);
    }

    #[test]
    fn one_node_cannot_take_the_connections_of_others() {
        let now = Instant::now();
        let mut connection_limit = ConnectionLimit::new(LIMITS);
        let mut enter = |node: &str| {
            let (id, connection) = connection_limit.enter(from(1), now);
            connection_limit.mark_as_node(id, node);
            (connection, connection_limit.count())
        };
        let (good, _) = enter("n1");
        let bad: Vec<_> = (0..5).map(|_| enter("n2")).collect();
        assert!(bad.iter().all(|(_, (nodes, guests))| *nodes <= 4 && *guests == 0));
        let (other, count) = enter("n3");
        assert_eq!(count, (4, 0));
        let bad: Vec<_> = bad.into_iter().map(|(connection, _)| connection).collect();
        assert_eq!(cut(&bad), [true, true, true, false, false]);
        assert_eq!(cut(&[good, other]), [false, false]);
    }

    #[test]
    fn closed_connections_leave_no_state() {
        let now = Instant::now();
        let mut connection_limit = ConnectionLimit::new(LIMITS);
        let (node, _) = connection_limit.enter(from(1), now);
        connection_limit.mark_as_node(node, "n1");
        let (guest, _) = connection_limit.enter(from(2), now);
        connection_limit.leave(node);
        connection_limit.leave(guest);
        connection_limit.mark_as_node(guest, "n1");
        assert_eq!(connection_limit.count(), (0, 0));
        assert!(connection_limit.guests.of.is_empty() && connection_limit.nodes.of.is_empty());
    }

    #[test]
    fn idle_timeouts_differ_for_guests_and_nodes() {
        let now = Instant::now();
        let mut connection_limit = ConnectionLimit::new(Limits { of_address: 4, ..LIMITS });
        let (_, silent) = connection_limit.enter(from(1), now);
        let (_, called) = connection_limit.enter(from(1), now);
        let (node, at_work) = connection_limit.enter(from(1), now);
        connection_limit.mark_as_node(node, "n1");
        let (node, hung) = connection_limit.enter(from(1), now);
        connection_limit.mark_as_node(node, "n2");
        let (_, follows) = connection_limit.enter(from(2), now);
        let (_, reads_nothing) = connection_limit.enter(from(2), now);
        follows.mark_known();
        let _stay = (follows.call(), reads_nothing.call());
        drop((called.call(), at_work.call()));
        let later = Instant::now();
        let cut = |connection_limit: &mut ConnectionLimit, after| {
            connection_limit.close_idle(later + after)
        };
        assert_eq!(cut(&mut connection_limit, FIRST_CALL_TIME_MAX), 1);
        assert!(silent.ends().is_cancelled());
        assert_eq!(cut(&mut connection_limit, NODE_FIRST_CALL_TIME_MAX), 2);
        assert!(hung.ends().is_cancelled() && reads_nothing.ends().is_cancelled());
        assert_eq!(cut(&mut connection_limit, IDLE_TIME_MAX), 1);
        assert!(called.ends().is_cancelled());
        assert_eq!(cut(&mut connection_limit, IDLE_TIME_MAX * 1000), 0);
        assert_eq!(connection_limit.count(), (1, 1));
    }
}
