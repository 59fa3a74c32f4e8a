//! How long DNS answers and traffic views stay valid.

use crate::timings::Timings;
use std::time::Duration;

/// The standard TTL of DNS answers while a service does not change, and the longest that a cluster
/// can have.
pub const TTL: Duration = Timings::STANDARD.ttl;
/// The TTL of DNS answers while a service's tasks or traffic split change.
pub const TTL_LIVE: Duration = Duration::from_secs(1);
/// How much longer than its TTL an answer may be in use. Caches count whole seconds from when they
/// got the answer, and a request from the last moment is still on its way to a task.
pub const TTL_SLACK: Duration = Duration::from_secs(1);

/// How long the leader's confirmation of a traffic view is valid, from when the node asked for it.
/// Each acknowledged heartbeat renews it, if the node's DNS server used everything that was
/// committed when the heartbeat arrived. Without a confirmation, a DNS server uses
/// [`TrafficView::cut_off`]. This is the minimum: see [`traffic_lease`].
///
/// [`TrafficView::cut_off`]: super::TrafficView::cut_off
pub const TRAFFIC_LEASE: Duration = Duration::from_secs(3);

/// How much longer the leader waits for a DNS server that does not acknowledge. The code that
/// responds to heartbeats learns of a commit a little late: after a disk write, and a delay on a
/// busy machine.
pub const TRAFFIC_LATE: Duration = Duration::from_secs(1);

/// How long the leader's confirmation is valid if nodes have this `lease`, which is longer in large
/// clusters.
#[must_use]
pub fn traffic_lease(lease: Duration) -> Duration {
    lease.max(TRAFFIC_LEASE)
}

pub(super) fn cut_off_within(lease: Duration) -> Duration {
    traffic_lease(lease) + TRAFFIC_LATE
}

/// How long a connected DNS server may still send clients to a task after the cluster gave up on
/// it, if nodes have this `lease`. First the server's confirmation has to expire, then its earlier
/// answers.
#[must_use]
pub fn forgotten_within(lease: Duration) -> Duration {
    cut_off_within(lease) + TTL + TTL_SLACK
}
