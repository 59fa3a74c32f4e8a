//! The state of the whole world, and its clock.

use super::checker::{Checked, Checker};
use super::container::{BehaviourFault, Change, Container};
use super::conversions::Conversions;
use super::requests::Requests;
use super::resolver::Resolver;
use super::volume::VolumeData;
use super::worker::Worker;
use crate::queue::Queue;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use warren_core::State;
use warren_core::id::{NodeId, RevisionNumber, TaskId};
use warren_core::invariant::Violation;
use warren_core::observed::Observed;
use warren_core::spec::{Amount, MetricName};
use warren_core::split_mix::SplitMix;
use warren_core::time::{ClusterTime, WallTime, millis};

/// The wall clock of the leader at the start of a simulation: 1 January 2026.
const WALL_START: u64 = 1_767_225_600_000;

/// Something that happens on a node on its own.
#[derive(Clone, Copy, Debug)]
pub(crate) enum NodeEvent {
    /// A container changes, unless it has changed since this event was scheduled.
    Change(TaskId, Change),
    /// A step of a task's job ends.
    Step(NodeId, TaskId),
    /// The node's worker rechecks its tasks.
    Wake(NodeId),
    /// The traffic lease of a node's DNS server may have expired.
    Lease(NodeId),
}

/// A simulated node.
#[derive(Clone, Debug)]
pub(crate) struct Node {
    pub(crate) name: String,
    /// Whether the node has power.
    pub(crate) up: bool,
    /// Whether the node can reach any other node.
    pub(crate) reaches: bool,
    /// Whether its container runtime is unavailable.
    pub(crate) runtime_down: bool,
    /// Since when the node has a session with the current leader in which messages arrive.
    pub(crate) session: Option<u64>,
    pub(crate) worker: Worker,
    pub(crate) resolver: Resolver,
}

/// What the current leader knows, for the checks.
#[derive(Clone, Debug, Default)]
pub(crate) struct LeaderView {
    pub(crate) leads: bool,
    /// Whether a stalled disk may hold up its commands.
    pub(crate) is_slowed: bool,
    pub(crate) since: TermStart,
    pub(crate) observed: Observed,
}

/// The moment at which a leader took over.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct TermStart {
    /// Milliseconds since the start of the simulation.
    pub(crate) at: u64,
    pub(crate) cluster_time: ClusterTime,
}

impl TermStart {
    /// The leader's cluster time at `now`.
    pub(crate) fn cluster_time_at(self, now: u64) -> ClusterTime {
        self.cluster_time.after(Duration::from_millis(now - self.at))
    }
}

/// The clock, the committed state and the nodes of a simulated cluster.
#[derive(Clone, Debug)]
pub(crate) struct World {
    /// The committed state.
    pub(crate) state: State,
    /// The log index of the last committed entry.
    pub(crate) index: u64,
    /// The time since the start of the simulation, in milliseconds.
    pub(crate) now: u64,
    /// When the time-based checks last ran.
    pub(crate) checked_at: u64,
    /// How far the leader's wall clock has jumped, in milliseconds.
    pub(crate) wall_ahead: u64,
    /// The tasks of runs whose containers were started.
    pub(in crate::world) started_runs: BTreeSet<TaskId>,
    pub(crate) leader: LeaderView,
    pub(crate) nodes: BTreeMap<NodeId, Node>,
    pub(crate) containers: BTreeMap<TaskId, Container>,
    /// The data in the volumes of the nodes.
    pub(in crate::world) data: VolumeData,
    pub(in crate::world) conversions: Conversions,
    pub(crate) queue: Queue<NodeEvent>,
    /// Increases with everything that an operator or a client could notice.
    pub(crate) changes: u64,
    /// The behaviour of new tasks of each revision.
    pub(in crate::world) behaviours: BTreeMap<RevisionNumber, BehaviourFault>,
    /// The tasks that have a fault of their own.
    pub(crate) sick_tasks: BTreeSet<TaskId>,
    pub(crate) requests: Requests,
    /// The metrics of tasks that a fault has set.
    pub(crate) metrics: MetricValues,
    /// Hooks whose URL contains one of these strings refuse.
    pub(crate) hooks_that_fail: Vec<String>,
    pub(crate) rng: SplitMix,
    /// The total time for which faults have delayed the leader's plans.
    pub(crate) delayed: Duration,
    /// Whether the current command was planned for an earlier state.
    pub(crate) outdated: bool,
    /// Whether the leader planned without knowing the result of its last plan. It may then start
    /// one task too many.
    pub(crate) is_last_plan_unknown: bool,
    pub(in crate::world) checker: Checker,
    pub(crate) broken: Option<Violation>,
}

/// The values that faults have set, for all tasks of a revision. Absent if the tasks do not report
/// the metric.
pub(crate) type MetricValues = BTreeMap<(RevisionNumber, MetricName), Option<Amount>>;

impl World {
    /// The cluster time of the leader.
    pub(crate) fn time(&self) -> ClusterTime {
        if self.leader.leads {
            self.leader.since.cluster_time_at(self.now)
        } else {
            self.state.time()
        }
    }

    /// The wall clock of the leader.
    pub(crate) fn wall(&self) -> WallTime {
        WallTime(WALL_START + self.now + self.wall_ahead)
    }

    /// Records the first violated invariant.
    pub(crate) fn expect(&mut self, checked: Checked) {
        if let Err(broken) = checked {
            self.broken.get_or_insert(broken);
        }
    }

    /// Schedules an event. Returns its number.
    pub(in crate::world) fn schedule(&mut self, span: Duration, event: NodeEvent) -> u64 {
        self.queue.add(self.now + millis(span), event)
    }
}
