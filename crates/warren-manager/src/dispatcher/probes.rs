//! Indirect probes: asks other nodes whether they can reach a silent one. Core decides whom to ask,
//! about which node, and when.

use super::Dispatcher;
use crate::metrics;
use tokio::time::Instant;
use warren_core::id::NodeId;
use warren_core::lease::probe::{self, ProbeRequest};
use warren_core::time::ClusterTime;
use warren_wire::internal;
use warren_wire::internal::manager_message::Message as ToAgent;

/// How many times per lease the dispatcher checks for silent nodes. Each check scans all nodes.
const CHECKS_PER_LEASE: u32 = 4;

impl Dispatcher {
    /// Asks other nodes about the silent ones.
    pub(super) fn probe(&mut self) {
        let leases = self.state.leases();
        if self.probed_at.elapsed() < leases.lease / CHECKS_PER_LEASE {
            return;
        }
        self.probed_at = Instant::now();

        let now = self.raft.now();
        let own_node = self.raft.status().node;
        let due = probe::due(&self.state, self.observer.observed(), now, leases, own_node);
        for ProbeRequest { suspect, address, peers } in due {
            let Some(key) = self.state.node(suspect).map(|node| node.key.clone()) else { continue };
            metrics::warren_probes_total("asked").increment(peers.len() as u64);
            for peer in &peers {
                let request = internal::Probe {
                    node_id: suspect.to_string(),
                    address: address.to_string(),
                    asked_ms: now.as_ms(),
                    key: key.clone(),
                };
                self.send(*peer, ToAgent::Probe(request));
            }
            self.observer.record_probe_request(suspect, peers, now);
        }
    }

    /// Handles the result of an indirect probe. `response` holds the probing node and when it was
    /// asked.
    pub(super) fn handle_probe_result(
        &mut self,
        suspect: NodeId,
        response: (NodeId, ClusterTime),
        reached: bool,
    ) {
        if self.observer.record_probe_result(suspect, response, reached) {
            let outcome = if reached { "reached" } else { "missed" };
            metrics::warren_probes_total(outcome).increment(1);
        }
    }
}
