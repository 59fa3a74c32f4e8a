//! Limits the number of connections to a port. A new connection is always accepted; if there are too many, another one
//! is closed.
//!
//! Nodes show a certificate of the cluster and stay connected as long as they like. All others are guests: people with
//! access tokens, machines that join, and unknown clients. Guests have a limit in total and one per address. When a
//! limit is reached, a stranger is disconnected before somebody with an access token. So clients with a certificate or
//! a token can always connect, even if strangers keep their connections open.

use super::connection::Connection;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::time::{Duration, Instant};

/// The most connections of all nodes: 5,000 nodes and their managers, with room.
const NODES_MAX: usize = 10_000;
/// The most connections of one node. A node needs a handful. This limit keeps a compromised node from taking the
/// connections of others.
const OF_NODE_MAX: usize = 64;
/// The most guests. Command lines connect for a short time, so this is enough for hundreds of people and pipelines. An
/// idle guest costs about 20 KiB, so all of them cost 40 MiB.
const GUESTS_MAX: usize = 2_000;
/// The most guests from one address, such as an office with its pipelines.
const GUESTS_OF_ADDRESS_MAX: usize = 256;
/// How long a guest may wait before its first call. Warren's clients call at once.
const FIRST_CALL_TIME_MAX: Duration = Duration::from_secs(10);
/// How long a guest may be idle between two calls. People and dashboards pause for less, and gRPC clients reconnect by
/// themselves.
const REST_TIME_MAX: Duration = Duration::from_secs(300);
/// How long a stranger may have open calls without a pause: twice the timeout of one call. After that, the stranger
/// does not read the answers.
const STRANGERS_BUSY_TIME_MAX: Duration = Duration::from_secs(60);
/// How long a node may be connected without a call. Such a node lost its network before it could call. Keep-alive
/// closes the other dead connections of nodes.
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
    /// The limits for a process that may have this many files open. Connections may use half of them.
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
    guests: Crowds,
    nodes: Crowds,
    /// The connections that were closed to make room, and not reported yet.
    displaced: usize,
}

/// The connections of each owner, oldest first.
#[derive(Debug, Default)]
struct Crowds {
    of: BTreeMap<Owner, BTreeSet<u64>>,
    count: usize,
}

impl ConnectionLimit {
    /// Starts without connections.
    #[must_use]
    pub fn new(limits: Limits) -> Self {
        let (guests, nodes) = (Crowds::default(), Crowds::default());
        Self { limits, next: 0, connections: BTreeMap::new(), guests, nodes, displaced: 0 }
    }

    /// Adds a connection. It belongs to a guest until it shows a certificate.
    pub fn enter(&mut self, peer: SocketAddr, now: Instant) -> (u64, Connection) {
        let owner = Owner::Address(group(peer.ip()));
        if self.guests.size(&owner) >= self.limits.of_address {
            self.make_room(Some(&owner), now);
        } else if self.guests.count >= self.limits.guests {
            self.make_room(None, now);
        }
        let (id, connection) = (self.next, Connection::new(peer, now));
        self.next += 1;
        self.guests.add(owner.clone(), id);
        self.connections.insert(id, (owner, connection.clone()));
        (id, connection)
    }

    /// Records that the connection has shown the certificate of `node`.
    pub fn is_node(&mut self, id: u64, node: &str) {
        let Some((owner, _)) = self.connections.get_mut(&id) else { return };
        let node = Owner::Node(node.to_owned());
        let guest = std::mem::replace(owner, node.clone());
        self.guests.remove(&guest, id);
        let crowd = if self.nodes.size(&node) >= self.limits.of_node {
            Some(&node)
        } else if self.nodes.count >= self.limits.nodes {
            self.nodes.largest()
        } else {
            None
        };
        if let Some(oldest) = crowd.and_then(|crowd| self.nodes.oldest(crowd)) {
            self.displace(oldest);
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

    /// Closes connections that have been idle for too long, and those of strangers whose calls never end. Returns their
    /// number.
    pub fn cut_idle(&mut self, now: Instant) -> usize {
        let idle = self.connections.iter().filter(|(_, (owner, connection))| {
            let does = connection.activity(now);
            let most = match (owner, does.busy, does.called) {
                (Owner::Address(_), false, true) => REST_TIME_MAX,
                (Owner::Address(_), false, false) => FIRST_CALL_TIME_MAX,
                (Owner::Address(_), true, _) if !does.known => STRANGERS_BUSY_TIME_MAX,
                (Owner::Node(_), false, false) => NODE_FIRST_CALL_TIME_MAX,
                (Owner::Address(_) | Owner::Node(_), _, _) => return false,
            };
            does.lasts >= most
        });
        let idle: Vec<u64> = idle.map(|(id, _)| *id).collect();
        for id in &idle {
            self.cut(*id);
        }
        idle.len()
    }

    /// Returns how many connections were closed to make room since the last call.
    pub fn take_displaced(&mut self) -> usize {
        std::mem::take(&mut self.displaced)
    }

    /// The number of connections of nodes and of guests.
    #[must_use]
    pub fn count(&self) -> (usize, usize) {
        (self.nodes.count, self.guests.count)
    }

    /// Closes the connection of one guest, from the address `of` or from any. Strangers come first, then the address
    /// with the most connections, then idle guests with a token, then the oldest. Whether a stranger is idle does not
    /// matter. Otherwise strangers that pretend to call would stay, and new clients would be closed before they could
    /// show a token.
    fn make_room(&mut self, of: Option<&Owner>, now: Instant) {
        let crowds = self.guests.of.iter().filter(|(owner, _)| of.is_none_or(|of| of == *owner));
        let guests = crowds.flat_map(|(_, ids)| ids.iter().map(|id| (Reverse(ids.len()), *id)));
        let least = guests.min_by_key(|(crowd, id)| {
            let does = self.connections.get(id).map(|(_, connection)| connection.activity(now));
            (does.map(|does| (does.known, *crowd, does.known && does.busy)), *id)
        });
        if let Some((_, id)) = least {
            self.displace(id);
        }
    }

    fn displace(&mut self, id: u64) {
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

impl Crowds {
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
        self.count += usize::from(self.of.entry(owner).or_default().insert(id));
    }

    fn remove(&mut self, owner: &Owner, id: u64) {
        let Some(ids) = self.of.get_mut(owner) else { return };
        self.count -= usize::from(ids.remove(&id));
        if ids.is_empty() {
            self.of.remove(owner);
        }
    }
}

/// The address that limits apply to. Whoever has an IPv6 address has the whole /64 network, so its 2^64 addresses count
/// as one.
pub(super) fn group(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V4(v4) => v4.into(),
        IpAddr::V6(v6) => Ipv6Addr::from(v6.to_bits() & !u128::from(u64::MAX)).into(),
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
    fn limits_leave_half_of_the_files_to_everything_else() {
        let many = Limits { nodes: 10_000, of_node: 64, guests: 2_000, of_address: 256 };
        assert_eq!(Limits::for_files(1 << 20), many);
        let few = Limits { nodes: 256, of_node: 64, guests: 256, of_address: 64 };
        assert_eq!(Limits::for_files(1024), few);
    }

    #[test]
    fn an_address_gives_up_its_oldest_connection_that_rests() {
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
        assert_eq!((connection_limit.count(), connection_limit.take_displaced()), ((0, 4), 1));
        drop(busy);
        connection_limit.enter(from(1), now);
        assert!(mine[0].ends().is_cancelled(), "its call is over");
    }

    #[test]
    fn strangers_go_first_even_while_they_call_and_a_newcomer_always_gets_in() {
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
        // Of those that are left, the newcomer is the only stranger at the address with most.
        connection_limit.enter(from(4), now);
        assert_eq!(cut(&connections), [false, false, true, false, false, false]);
        connection_limit.enter(from(5), now);
        assert_eq!(cut(&connections), [false, false, true, false, true, false]);
        drop(calls);
    }

    #[test]
    fn a_newcomer_stays_while_others_only_pretend_to_call() {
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
            connection_limit.is_node(id, node);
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
    fn nothing_is_kept_of_those_who_left() {
        let now = Instant::now();
        let mut connection_limit = ConnectionLimit::new(LIMITS);
        let (node, _) = connection_limit.enter(from(1), now);
        connection_limit.is_node(node, "n1");
        let (guest, _) = connection_limit.enter(from(2), now);
        connection_limit.leave(node);
        connection_limit.leave(guest);
        connection_limit.is_node(guest, "n1");
        assert_eq!(connection_limit.count(), (0, 0));
        assert!(connection_limit.guests.of.is_empty() && connection_limit.nodes.of.is_empty());
    }

    #[test]
    fn guests_call_soon_and_again_and_nodes_stay() {
        let now = Instant::now();
        let mut connection_limit = ConnectionLimit::new(Limits { of_address: 4, ..LIMITS });
        let (_, silent) = connection_limit.enter(from(1), now);
        let (_, called) = connection_limit.enter(from(1), now);
        let (node, at_work) = connection_limit.enter(from(1), now);
        connection_limit.is_node(node, "n1");
        let (node, hung) = connection_limit.enter(from(1), now);
        connection_limit.is_node(node, "n2");
        let (_, follows) = connection_limit.enter(from(2), now);
        let (_, reads_nothing) = connection_limit.enter(from(2), now);
        follows.mark_known();
        let _stay = (follows.call(), reads_nothing.call());
        drop((called.call(), at_work.call()));
        let later = Instant::now();
        let cut = |connection_limit: &mut ConnectionLimit, after| {
            connection_limit.cut_idle(later + after)
        };
        assert_eq!(cut(&mut connection_limit, FIRST_CALL_TIME_MAX), 1);
        assert!(silent.ends().is_cancelled());
        assert_eq!(cut(&mut connection_limit, NODE_FIRST_CALL_TIME_MAX), 2);
        assert!(hung.ends().is_cancelled() && reads_nothing.ends().is_cancelled());
        assert_eq!(cut(&mut connection_limit, REST_TIME_MAX), 1);
        assert!(called.ends().is_cancelled());
        assert_eq!(cut(&mut connection_limit, REST_TIME_MAX * 1000), 0);
        assert_eq!(connection_limit.count(), (1, 1));
    }

    #[test]
    fn neighbours_in_ipv6_are_one_address() {
        let of = |text: &str| group(text.parse().unwrap());
        assert_eq!(of("2001:db8::1"), of("2001:db8::ffff:1"));
        assert_ne!(of("2001:db8::1"), of("2001:db8:0:1::1"));
        assert_eq!(of("::ffff:192.0.2.1"), of("192.0.2.1"));
    }
}
