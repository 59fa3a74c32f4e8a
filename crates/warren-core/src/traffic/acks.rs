//! What nodes have acknowledged about the traffic view, and how long the leader waits for those
//! that haven't.

use super::expiry::{TRAFFIC_LATE, cut_off_within};
use crate::id::{NodeId, TaskId};
use crate::observed::{NodeObserved, Observed};
use crate::state::State;
use crate::time::ClusterTime;
use std::collections::BTreeSet;
use std::time::Duration;

/// The deadlines for a DNS server that does not hear from the leader. Both follow from the lease of
/// nodes:
///
/// - Until `cut_off`, it may answer as if nothing had changed. From then on, it answers as
///   [`TrafficView::cut_off`] says: with a short TTL, and without a revision that is being rolled
///   back. It still answers with stable revisions.
/// - Until `given_up`, the leader waits for it before a task stops, even a task of a stable
///   revision. By then, a silent node is down. If a machine was only paused for a while, the tasks
///   that it knows are still there.
///
/// [`TrafficView::cut_off`]: super::TrafficView::cut_off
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

/// When every DNS server is serving `epoch`, which was created at `since`: each has either
/// acknowledged it, or been waited for until it was [given up](SilenceDeadlines::given_up). A
/// server without a session uses its old view for just as long. A new leader doesn't know about
/// servers that it hasn't heard from yet, and it publishes no changes until it has listened to all
/// nodes.
#[must_use]
pub fn settled_at(
    state: &State,
    observed: &Observed,
    epoch: u64,
    since: ClusterTime,
) -> ClusterTime {
    let timeout = SilenceDeadlines::of(state).given_up;
    let cut_off = since.max(observed.publishes_from).after(timeout);

    let settled = state.nodes().filter_map(|node| match observed.nodes.get(&node.id) {
        Some(node_observed) => {
            let is_online = node_observed.connected && node.up;
            let until = if is_online { cut_off } else { node_observed.heard.after(timeout) };
            Some(node_observed.acks.since(epoch).unwrap_or(until))
        }
        None => node.up.then(|| observed.since.after(timeout)),
    });

    settled.max().unwrap_or(since).min(cut_off).max(since)
}

/// The draining tasks that no client uses any longer, as confirmed by every node that's up. Empty
/// if any of them hasn't reported.
#[must_use]
pub fn drained(state: &State, observed: &Observed) -> BTreeSet<TaskId> {
    let up = state.nodes().filter(|node| node.up);
    let reports = up.map(|node| observed.nodes.get(&node.id).filter(|known| known.connected));
    let nodes: Vec<&NodeObserved> = reports.collect::<Option<_>>().unwrap_or_default();

    // Intersect the nodes' sets, starting from the smallest.
    let fewest = nodes.iter().map(|node| &node.drained).min_by_key(|drained| drained.len());
    let is_drained_everywhere =
        |task: &&TaskId| nodes.iter().all(|node| node.drained.contains(*task));
    fewest.into_iter().flatten().filter(is_drained_everywhere).copied().collect()
}

/// The connected nodes that aren't serving `epoch` yet.
pub fn unacked(observed: &Observed, epoch: u64) -> impl Iterator<Item = NodeId> {
    let live = observed.nodes.iter().filter(|(_, node)| node.connected);
    live.filter(move |(_, node)| node.acks.since(epoch).is_none()).map(|(id, _)| *id)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::Command;
    use crate::state::tests::Feed;

    /// Regression test: the leader of three managers was killed during a rolling update, and its
    /// successor stopped drained tasks before telling any resolver that they were out of traffic.
    #[test]
    fn new_leader_waits_until_it_has_published_committed_changes() {
        let at = |seconds: u64| ClusterTime::from_ms(seconds * 1000);
        let mut feed = Feed::cluster();
        let id = feed.node("n1");
        let node = NodeObserved { connected: true, heard: at(11), ..NodeObserved::default() };
        let mut observed =
            Observed { since: at(10), publishes_from: at(20), ..Observed::default() };
        observed.nodes.insert(id, node);
        let settled = |observed: &Observed| settled_at(&feed.state, observed, 7, at(9));
        assert_eq!(settled(&observed), at(30), "told at 20s, at the latest");
        observed.publishes_from = at(15);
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
        let mut observed = Observed { publishes_from: at(1), ..Observed::default() };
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
