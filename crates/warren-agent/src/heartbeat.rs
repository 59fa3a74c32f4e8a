//! The open session with the leader, and its heartbeats.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;
use tokio::sync::mpsc;
use warren_core::id::TaskId;
use warren_core::time::Tick;
use warren_wire::internal::{AgentMessage, agent_message};

/// Heartbeats per lease, so that two may be lost.
const BEATS_PER_LEASE: u32 = 3;
/// The minimum heartbeat interval.
const BEAT_MIN: Duration = Duration::from_millis(1);

/// The open session with the leader.
pub(super) struct OpenSession {
    pub(super) outbound: mpsc::Sender<AgentMessage>,
    pub(super) beat_every: Duration,
    pub(super) next_beat: Tick,
    /// When the unacknowledged heartbeats were sent, oldest first.
    pub(super) beats: VecDeque<Tick>,
    /// Whether to send the revision of the accepted assignments as soon as the queue has room.
    pub(super) assignments_due: bool,
    /// The same for the traffic epoch in use.
    pub(super) traffic_due: bool,
    /// The same for the certificates in use.
    pub(super) certificates_due: bool,
    /// The drained tasks that were reported in this session.
    pub(super) drained: BTreeSet<TaskId>,
}

impl OpenSession {
    /// Queues a message for the leader. Returns `false` if the queue is full or the session has
    /// ended.
    pub(super) fn try_send(&self, message: agent_message::Message) -> bool {
        self.outbound.try_send(AgentMessage { message: Some(message) }).is_ok()
    }
}

/// The heartbeat interval for this lease.
pub(super) fn beat_every(lease: Duration) -> Duration {
    (lease / BEATS_PER_LEASE).max(BEAT_MIN)
}
