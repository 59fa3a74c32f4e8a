//! How long the node's DNS server and proxy may use a traffic view without confirmation from the
//! leader.

use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;
use warren_core::spec::FieldError;
use warren_core::time::Tick;
use warren_core::timings::LEASES;
use warren_core::traffic::{TrafficView, traffic_lease};

/// The lease on the traffic view. When it expires, the leader stops waiting for this node's DNS
/// server: see [`warren_core::traffic::settled_at`].
#[derive(Debug)]
pub(super) struct TrafficLease {
    /// The node lease, as last sent by a leader. Until then, the longest possible.
    pub(super) lease: Duration,
    epoch: u64,
    until: Option<Tick>,
}

impl Default for TrafficLease {
    fn default() -> Self {
        Self { lease: LEASES.for_nodes(usize::MAX).lease, epoch: 0, until: None }
    }
}

impl TrafficLease {
    /// Renews the lease after the leader acknowledged a heartbeat that was sent at `sent`, with the
    /// traffic view at `epoch`. The lease counts from the heartbeat, because the acknowledgment
    /// doesn't cover later changes.
    pub(super) fn renew(&mut self, epoch: u64, sent: Tick) {
        self.epoch = epoch;
        self.until = Some(sent.after(traffic_lease(self.lease)));
    }

    /// Publishes the lease once the DNS server uses the view that it applies to. `acked_epoch` is
    /// the epoch in use.
    pub(super) fn publish(
        &mut self,
        acked_epoch: u64,
        now: Tick,
        out: &watch::Sender<Option<Instant>>,
    ) {
        if acked_epoch < self.epoch {
            return;
        }
        let Some(until) = self.until.take() else { return };
        let until = Instant::now() + until.since(now);
        out.send_if_modified(|known| {
            let longer = known.is_none_or(|known| known < until);
            if longer {
                *known = Some(until);
            }
            longer
        });
    }
}

/// The digest of `view`, if it is the one that the leader sent.
pub(super) fn checked_digest(view: &TrafficView, wanted: &[u8]) -> Result<[u8; 32], FieldError> {
    let digest = view.digest();
    if digest == wanted {
        return Ok(digest);
    }
    Err(FieldError::new("digest", "it does not match the result of the changes"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_lease_counts_from_its_heartbeat_and_needs_an_up_to_date_dns_server() {
        let (sender, told) = watch::channel(None);
        let begun = Instant::now();
        let at = |seconds: u64| Tick::default().after(Duration::from_secs(seconds));
        let mut last = TrafficLease { lease: LEASES.lease, ..TrafficLease::default() };
        last.publish(9, at(1), &sender);
        assert_eq!(*told.borrow(), None, "there was no heartbeat yet");
        // Sent at 10s and acknowledged at 12s, when the DNS server was still at epoch 6.
        last.renew(7, at(10));
        last.publish(6, at(12), &sender);
        assert_eq!(*told.borrow(), None);
        last.publish(7, at(12), &sender);
        assert_eq!(*told.borrow(), Some(begun + Duration::from_secs(1)));
        // A late acknowledgment doesn't shorten the lease.
        last.renew(7, at(9));
        last.publish(8, at(12), &sender);
        assert_eq!(*told.borrow(), Some(begun + Duration::from_secs(1)));
        last.lease = LEASES.for_nodes(usize::MAX).lease;
        last.renew(8, at(12));
        last.publish(8, at(12), &sender);
        assert_eq!(*told.borrow(), Some(begun + Duration::from_secs(15)));
    }
}
