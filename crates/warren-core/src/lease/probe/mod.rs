//! Indirect probes, as in SWIM: chooses which peers probe a silent node, and evaluates the results.
//!
//! A leader that doesn't hear from a node can't tell a dead machine from a broken link. So once per
//! lease, it asks two other nodes to probe it. If either reaches it, the node is alive: it stays
//! suspect beyond the grace period, up to [`VOUCHED_MAX`], and its tasks stay where they are. If no
//! peer is available, responds or reaches the node, the cluster behaves as if there were no probes.

use super::last_heard;
use crate::id::NodeId;
use crate::objects::node::{Node, Role};
use crate::observed::{NodeObserved, Observed, Probes};
use crate::split_mix::mix;
use crate::state::State;
use crate::time::ClusterTime;
use crate::timings::Leases;
use std::net::SocketAddr;
use std::time::Duration;

/// The number of peers that probe each suspect. With only one, its own link may be the broken one.
/// A third adds little.
pub const PEERS: usize = 2;
/// The longest silence for which other nodes can keep a node up: as long as a switch or a rack
/// takes to come back. If the leader cannot start or stop tasks on a node for longer, the node
/// blocks rollouts. Its tasks are then more useful elsewhere.
pub const VOUCHED_MAX: Duration = Duration::from_secs(60);
/// How long a probe result is valid, in leases from when the leader requested it. The next result
/// must arrive by then.
const VALID_LEASES: u32 = 2;
/// The maximum number of suspects to probe per lease. If there are more, their common cause is
/// probably the leader itself, and the brake is active.
pub const SUSPECTS_MAX: usize = 100;

impl Probes {
    /// The peers that reach the suspect, according to probe results that are still valid.
    #[must_use]
    pub fn reaching(&self, now: ClusterTime, lease: Duration) -> Vec<NodeId> {
        let validity = lease.saturating_mul(VALID_LEASES);
        let fresh = self.reached().iter().filter(|(_, asked)| now.since(**asked) < validity);
        fresh.map(|(peer, _)| *peer).collect()
    }

    /// Until when the probe results keep a node up that was last heard from at `heard`. `None` if
    /// no node has reached it.
    pub(super) fn keep_until(&self, heard: ClusterTime, lease: Duration) -> Option<ClusterTime> {
        let last = self.reached().values().max()?;
        Some(last.after(lease.saturating_mul(VALID_LEASES)).min(heard.after(VOUCHED_MAX)))
    }
}

/// A probe request: a suspect, and the peers that should probe it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ProbeRequest {
    /// The suspect.
    pub suspect: NodeId,
    /// The address at which it responds to probes.
    pub address: SocketAddr,
    /// The nodes to ask: 1 to [`PEERS`].
    pub peers: Vec<NodeId>,
}

/// The probes that the leader on node `leader` must request at `now`. Each silent node is probed
/// once per lease.
#[must_use]
pub fn due(
    state: &State,
    observed: &Observed,
    now: ClusterTime,
    leases: Leases,
    leader: NodeId,
) -> Vec<ProbeRequest> {
    let lease = leases.lease;
    let is_silent = |node: &Node| {
        let silence = now.since(last_heard(observed, node.id));
        node.up && silence >= lease && silence < VOUCHED_MAX
    };

    let mut suspects: Vec<(Option<ClusterTime>, &Node)> = Vec::new();
    let mut recently_probed = 0;
    for node in state.nodes().filter(|node| node.facts.probe_port > 0 && is_silent(node)) {
        let probed_at = observed.probes.get(&node.id).and_then(Probes::asked);
        if probed_at.is_some_and(|probed_at| now.since(probed_at) < lease) {
            recently_probed += 1;
        } else {
            suspects.push((probed_at, node));
        }
    }
    if suspects.is_empty() {
        return Vec::new();
    }

    // Those that have gone longest without a probe come first.
    suspects.sort_by_key(|(probed_at, node)| (*probed_at, node.id));
    suspects.truncate(SUSPECTS_MAX.saturating_sub(recently_probed));

    let responds = |peer: &NodeObserved| peer.connected && now.since(peer.heard) < lease;
    let peers = state.nodes().filter(|node| node.up && node.id != leader);
    let peers = peers.filter(|node| observed.nodes.get(&node.id).is_some_and(responds));
    let peers: Vec<&Node> = peers.map(AsRef::as_ref).collect();

    let mut requests = Vec::new();
    for (_, node) in suspects {
        let peers = choose(node, &peers);
        if !peers.is_empty() {
            let address = SocketAddr::new(node.facts.address, node.facts.probe_port);
            requests.push(ProbeRequest { suspect: node.id, address, peers });
        }
    }
    requests
}

/// Chooses up to [`PEERS`] of `peers`. They should run on other machines than the suspect and each
/// other. Managers come first, since a worker may lie. Next come nodes with few labels in common,
/// since a shared label may be a rack or a zone. A hash breaks ties, so that each suspect has its
/// own peers, which stay the same.
fn choose(suspect: &Node, peers: &[&Node]) -> Vec<NodeId> {
    let mut chosen: Vec<&Node> = Vec::new();
    while chosen.len() < PEERS {
        let candidates = peers.iter().filter(|peer| chosen.iter().all(|other| other.id != peer.id));
        let next = candidates.min_by_key(|peer| {
            // In order of priority. The lowest wins.
            let is_with_suspect = peer.facts.address == suspect.facts.address;
            let is_with_chosen =
                chosen.iter().any(|other| other.facts.address == peer.facts.address);
            let is_worker = peer.role != Role::Manager;
            let labels = chosen.iter().map(|other| shared_labels(peer, other)).max();
            let tie_break = mix(suspect.id.0 ^ mix(peer.id.0));
            (is_with_suspect, is_with_chosen, is_worker, labels, tie_break)
        });

        let Some(next) = next else { break };
        chosen.push(next);
    }
    chosen.into_iter().map(|peer| peer.id).collect()
}

fn shared_labels(node: &Node, other: &Node) -> usize {
    node.labels.iter().filter(|(key, value)| other.labels.get(*key) == Some(*value)).count()
}

#[cfg(test)]
mod tests;
