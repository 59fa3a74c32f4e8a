//! Whether packets arrive in the container network (ADR-045).
//!
//! Each node probes its own DNS server, a virtual address and some of its peers. It steers its
//! traffic by the results, and sends them with its heartbeats, so that the leader can show them and
//! place tasks elsewhere.

use crate::id::NodeId;
use std::collections::BTreeMap;

/// How many working peers a node probes in one round, and how many failing ones.
pub const SAMPLE_MAX: usize = 8;
/// A path is broken after this many failed rounds in a row. A restart of a node or of Docker takes
/// fewer.
pub const FAILURES_MIN: u32 = 4;

/// What a node's probes have found. Each text has the likely cause and the remedy.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Paths {
    /// Why its containers can't use DNS or virtual addresses.
    pub local: Option<String>,
    /// The nodes whose containers they can't reach.
    pub broken: BTreeMap<NodeId, String>,
    /// Whether they reach those of any other node.
    pub reaches_peers: bool,
}

/// The results for each of a node's peers, and whose turn it is.
#[derive(Debug, Default)]
pub struct PeerProbes {
    round: u64,
    peers: BTreeMap<NodeId, PeerRecord>,
}

#[derive(Clone, Copy, Debug, Default)]
struct PeerRecord {
    /// The last round in which it was probed, or 0.
    round: u64,
    failures: u32,
}

impl PeerProbes {
    /// Begins a round with these peers. Returns those to probe: the ones that have waited longest,
    /// separately for failing peers so that they're confirmed or cleared soon.
    pub fn next_sample(&mut self, peers: impl Iterator<Item = NodeId>) -> Vec<NodeId> {
        self.round += 1;
        self.peers =
            peers.map(|peer| (peer, self.peers.get(&peer).copied().unwrap_or_default())).collect();

        let mut waiting: Vec<NodeId> = self.peers.keys().copied().collect();
        waiting.sort_by_key(|peer| self.peers[peer].round);
        let (mut failing, mut working): (Vec<_>, Vec<_>) =
            waiting.into_iter().partition(|peer| self.peers[peer].failures > 0);
        failing.truncate(SAMPLE_MAX);
        working.truncate(SAMPLE_MAX);
        [failing, working].concat()
    }

    /// Records the result of a probe in this round.
    pub fn record(&mut self, peer: NodeId, has_passed: bool) {
        let record = self.peers.entry(peer).or_default();
        record.round = self.round;
        record.failures = if has_passed { 0 } else { record.failures.saturating_add(1) };
    }

    /// Whether the path to `peer` has failed [`FAILURES_MIN`] times in a row.
    #[must_use]
    pub fn is_broken(&self, peer: NodeId) -> bool {
        self.peers.get(&peer).is_some_and(|record| record.failures >= FAILURES_MIN)
    }

    /// Whether the latest probe of any peer has failed.
    #[must_use]
    pub fn has_failures(&self) -> bool {
        self.peers.values().any(|record| record.failures > 0)
    }

    /// Whether the latest probe of any peer has passed.
    #[must_use]
    pub fn reaches_any(&self) -> bool {
        self.peers.values().any(|record| record.round > 0 && record.failures == 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bounded_samples_find_every_broken_peer() {
        let peers = || (1..=100).map(NodeId);
        let works = |peer: NodeId| !peer.0.is_multiple_of(5);
        let mut probes = PeerProbes::default();
        for _ in 0..25 {
            let sample = probes.next_sample(peers());
            assert!(sample.len() <= 2 * SAMPLE_MAX);
            for peer in sample {
                probes.record(peer, works(peer));
            }
        }
        assert!(peers().all(|peer| probes.is_broken(peer) != works(peer)));

        probes.record(NodeId(5), true);
        assert!(!probes.is_broken(NodeId(5)));
    }
}
