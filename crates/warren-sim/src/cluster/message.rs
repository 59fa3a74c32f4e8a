//! The messages between a leader and the agents.

use crate::world::Answers;
use std::sync::Arc;
use warren_core::analysis::checks::TaskMetrics;
use warren_core::analysis::judge::History;
use warren_core::analysis::request_counts::ServiceCounts;
use warren_core::assignment::Assignments;
use warren_core::converge::TaskStatus;
use warren_core::id::{NodeId, TaskId};
use warren_core::spec::ServiceName;
use warren_core::time::ClusterTime;

/// A message from the leader to an agent.
#[derive(Clone, Debug)]
pub(super) enum ToAgent {
    Welcome,
    /// All assignments as of the log index `at`, and how many tasks may stop because of them.
    Full {
        at: u64,
        assignments: Arc<Assignments>,
        allowed: Option<u32>,
    },
    /// The change from the assignments at the log index `from` to those at `to`.
    Assign {
        from: u64,
        to: u64,
        assignments: Arc<Assignments>,
    },
    /// The new traffic view.
    View(Arc<Answers>),
    StatusAck(u64),
    /// The acknowledgement of the heartbeat that was sent at `sent`. `epoch` is the leader's
    /// traffic epoch.
    HeartbeatAck {
        sent: u64,
        epoch: u64,
    },
    /// A request to probe another node. The response must contain the time of the request.
    Probe {
        suspect: NodeId,
        requested_at: ClusterTime,
    },
    Closed,
}

/// A message from an agent to the leader.
#[derive(Clone, Debug)]
pub(super) enum ToLeader {
    Status {
        seq: u64,
        tasks: Vec<(TaskId, TaskStatus)>,
    },
    Heartbeat {
        at: u64,
        assignments: Arc<Assignments>,
        epoch: u64,
        sent: u64,
        runtime_down: bool,
    },
    /// The DNS server of the node is serving this traffic epoch.
    Epoch(u64),
    /// The result of a probe.
    Probed {
        suspect: NodeId,
        requested_at: ClusterTime,
        reached: bool,
    },
    /// What the proxy of the node has counted.
    Counts(ServiceCounts),
    /// What the node has read from one of its tasks.
    Metrics(TaskMetrics),
    /// The proxy's request history for a service.
    History(ServiceName, Box<History>),
    Gone,
}
