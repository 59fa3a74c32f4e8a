//! The DNS servers of simulated nodes, and the caches of their clients.

use super::World;
use super::state::{Answers, NodeEvent};
use std::sync::Arc;
use warren_core::id::NodeId;
use warren_core::time::millis;
use warren_core::traffic::TRAFFIC_LEASE;

impl World {
    /// A DNS server receives a traffic view, and uses it as long as the traffic lease is valid.
    pub(crate) fn receive(&mut self, id: NodeId, answers: Arc<Answers>) {
        let Some(resolver) = self.nodes.get_mut(&id).map(|node| &mut node.resolver) else { return };
        resolver.received = Arc::clone(&answers);
        let cut_off = resolver.is_cut_off(TRAFFIC_LEASE, self.now);
        resolver.switch_to(if cut_off { answers.cut_off() } else { answers }, self.now);
        self.changes += 1;
    }

    /// Renews the traffic lease after a leader acknowledged a heartbeat that was sent at `sent`.
    /// `epoch` was the committed traffic epoch at that time.
    pub(crate) fn renew_lease(&mut self, id: NodeId, sent: u64, epoch: u64) {
        let end = sent + millis(TRAFFIC_LEASE);
        let Some(resolver) = self.nodes.get_mut(&id).map(|node| &mut node.resolver) else { return };
        if resolver.received.view.epoch < epoch || end <= self.now {
            return;
        }

        let was_cut_off = resolver.is_cut_off(TRAFFIC_LEASE, self.now);
        resolver.confirmed = resolver.confirmed.max(sent);
        if was_cut_off {
            // The leader has stopped waiting for this DNS server, so its cached answers do not
            // count.
            resolver.expires.clear();
            resolver.switch_to(Arc::clone(&resolver.received), self.now);
            self.changes += 1;
        }

        if !resolver.watched {
            resolver.watched = true;
            self.queue.add(end, NodeEvent::Lease(id));
        }
    }

    /// Switches a DNS server to its cut-off answers if its traffic lease has expired.
    pub(super) fn check_lease(&mut self, id: NodeId) {
        let Some(resolver) = self.nodes.get_mut(&id).map(|node| &mut node.resolver) else { return };
        resolver.watched = !resolver.is_cut_off(TRAFFIC_LEASE, self.now);
        if resolver.watched {
            self.queue.add(resolver.confirmed + millis(TRAFFIC_LEASE), NodeEvent::Lease(id));
        } else {
            resolver.switch_to(resolver.received.cut_off(), self.now);
            self.changes += 1;
        }
    }
}
