//! Soft state that agents report and Raft doesn't replicate: readiness, progress, acknowledgements.
//! It's only in the leader's memory, and agents resend it to a new leader.

use crate::analysis::checks::Measurements;
use crate::id::{NodeId, RolloutId, ServiceId, TaskId};
use crate::node_problem::{NodeProblem, NodeProblemKind, Subject};
use crate::objects::baseline::ErrorCount;
use crate::objects::scaling::Decision;
use crate::objects::task::{Task, TaskPhase};
use crate::paths::Paths;
use crate::prefetch::Prefetch;
use crate::rollout::{Comparison, Evidence, RollbackResponses, Standing, Trigger, Waiver};
use crate::smoke::SmokeStatus;
use crate::time::ClusterTime;
use crate::units::{Bytes, MilliCpu};
use imbl::{OrdMap, OrdSet};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

/// Everything that the leader has heard. A clone costs a few pointers.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Observed {
    /// The nodes that have a session, or had one since this leader took over.
    pub nodes: OrdMap<NodeId, NodeObserved>,
    /// The tasks on which a node has reported.
    pub tasks: OrdMap<TaskId, TaskObserved>,
    /// The tasks that exited and were restarted in place, or are waiting for a restart.
    pub runs: OrdMap<TaskId, Run>,
    /// The results of indirect probes of silent nodes.
    pub probes: OrdMap<NodeId, Probes>,
    /// Since when the containers of each of these nodes have been without DNS, other nodes or the
    /// internet.
    pub network_faults: OrdMap<NodeId, ClusterTime>,
    /// The judges' results for the new revisions of rollouts. Only revisions that have had requests
    /// are listed.
    pub judgements: OrdMap<RolloutId, Judgement>,
    /// The rollouts of services with too few requests to compare two revisions.
    pub quiet: OrdSet<RolloutId>,
    /// The requests for baselines that lack them, by service and the time at which its baseline
    /// began.
    pub past_requests: OrdMap<(ServiceId, ClusterTime), ErrorCount>,
    /// How the revisions on probation are doing.
    pub standings: OrdMap<RolloutId, Standing>,
    /// How the pages do that worked before each rollout.
    pub pages: OrdMap<RolloutId, PageStanding>,
    /// How the revisions in gradual rollbacks respond.
    pub rollbacks: OrdMap<RolloutId, RollbackResponses>,
    /// The newest measurements of the metrics of rollouts, which are not part of the state yet.
    pub measurements: OrdMap<RolloutId, Measurements>,
    /// What the autoscaler says about each of its services.
    pub advice: OrdMap<ServiceId, Advice>,
    /// When this leader started to listen. A node that it hasn't heard from since then does not
    /// count as silent yet.
    pub since: ClusterTime,
    /// When this leader starts to publish traffic views to DNS servers. This is later than `since`,
    /// and an estimate until it has started. DNS servers may not know about earlier changes.
    pub publishes_from: ClusterTime,
}

/// How the pages do that worked before a rollout.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct PageStanding {
    /// What they say about the new revision.
    pub standing: Standing,
    /// Whether they have failed on the old revision too.
    pub old_fails: bool,
}

/// What the autoscaler says about one service.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Advice {
    /// The change that it wants, if any.
    pub decision: Option<Decision>,
    /// The current need in words, or why it's unknown.
    pub summary: String,
    /// Whether the service needs more tasks than its `max`.
    pub is_at_max: bool,
    /// Whether data has been missing for a while.
    pub is_blind: bool,
}

/// The part of an [`Advice`] that the plan depends on.
#[derive(PartialEq, Eq)]
pub(crate) struct ScalingInput {
    service: ServiceId,
    replicas: Option<u32>,
    is_at_max: bool,
    is_blind: bool,
}

/// What the leader has heard from one node.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct NodeObserved {
    /// Whether it has a session now.
    pub connected: bool,
    /// When the leader last heard from it.
    pub heard: ClusterTime,
    /// The traffic epochs that its DNS server and its proxy use, and since when.
    pub acks: TrafficAcks,
    /// The draining tasks that no client of this node uses any longer.
    pub drained: OrdSet<TaskId>,
    /// The problems that it reports.
    pub problems: Vec<NodeProblem>,
    /// Whether it can't use its container runtime. It gets no new tasks, and its own may still be
    /// running.
    pub runtime_down: bool,
    /// Since when its machine has been shutting down.
    pub shutdown_since: Option<ClusterTime>,
    /// When this leader heard `runtime_down` change.
    pub runtime_since: ClusterTime,
    /// The results of its network probes. Absent if it sends none, or has only just begun.
    pub paths: Option<Paths>,
    /// What the whole machine uses.
    pub usage: Usage,
    /// What each of its running tasks uses.
    pub task_usage: Arc<BTreeMap<TaskId, Usage>>,
    /// The CA that signed its certificate, as the identifier of the CA's key.
    pub signer: Vec<u8>,
    /// Whether it is an entry point, which serves the certificates of routes.
    pub ingress: bool,
    /// The certificates of routes that it serves, identified by their digest.
    pub certificates: Vec<u8>,
}

impl NodeObserved {
    fn has_problem(&self, kind: NodeProblemKind) -> bool {
        self.problems.iter().any(|problem| problem.kind == kind)
    }

    pub(crate) fn has_full_disk(&self) -> bool {
        self.has_problem(NodeProblemKind::DiskFull)
    }
}

/// The resources that a task, a service or a machine actually uses. A value is absent until it has
/// been measured.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Usage {
    /// The CPU in use, averaged over the last few seconds.
    pub cpu: Option<MilliCpu>,
    /// The memory in use, without page cache that the kernel can reclaim.
    pub memory: Option<Bytes>,
}

/// The number of acknowledgements kept per node. During one drain, there are fewer epochs than
/// this.
const ACKS_KEPT: usize = 64;

/// The traffic epochs that a DNS server has acknowledged, oldest first.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct TrafficAcks(VecDeque<(u64, ClusterTime)>);

impl TrafficAcks {
    /// Records that the DNS server has been serving `epoch` since `at`. Late and repeated
    /// acknowledgements change nothing.
    pub fn add(&mut self, epoch: u64, at: ClusterTime) {
        if self.newest().is_some_and(|newest| epoch <= newest) {
            return;
        }
        if self.0.len() == ACKS_KEPT {
            self.0.pop_front();
        }
        self.0.push_back((epoch, at));
    }

    /// The newest epoch that the DNS server is serving.
    #[must_use]
    pub fn newest(&self) -> Option<u64> {
        self.0.back().map(|(epoch, _)| *epoch)
    }

    /// When the DNS server started serving `epoch` or a later one. `None` if it hasn't.
    #[must_use]
    pub fn since(&self, epoch: u64) -> Option<ClusterTime> {
        self.0.iter().find(|(acked, _)| *acked >= epoch).map(|(_, at)| *at)
    }
}

/// What the leader has heard about one task.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct TaskObserved {
    /// The phase that the node reports, which may be ahead of the committed one.
    pub phase: TaskPhase,
    /// Since when it has been ready without interruption. Absent if it is not ready.
    pub ready_since: Option<ClusterTime>,
    /// Since when it has not been ready, as far as this leader knows. Absent if it is ready.
    pub unready_since: Option<ClusterTime>,
    /// See [`TaskStatus::is_suspect`](crate::converge::TaskStatus::is_suspect).
    pub is_suspect: bool,
    /// How many of its processes were OOM-killed.
    pub oom_kills: u32,
    /// Whether its health check passes. Absent without a check, or before its first result.
    pub healthy: Option<bool>,
    /// See [`TaskStatus::was_unhealthy`](crate::converge::TaskStatus::was_unhealthy).
    pub was_unhealthy: bool,
    /// How far its smoke test is.
    pub smoke: SmokeStatus,
    /// When `smoke` last changed in a way that matters.
    pub smoke_since: ClusterTime,
    /// Whether its watched mounts have changed, or its node can't tell.
    pub has_changed_mounts: bool,
    /// See [`TaskStatus::is_exposed`](crate::converge::TaskStatus::is_exposed).
    pub is_exposed: bool,
    /// How far its node is with the image of its successor.
    pub prefetch: Option<Prefetch>,
    /// Restarts in place within the policy's window, after exits of its own.
    pub restarts: u32,
    /// Those exits, whatever their code. One from before this leader is dated at the task's
    /// creation.
    pub exits: Occurrences,
    /// See [`TaskStatus::interruptions`](crate::converge::TaskStatus::interruptions).
    pub interruptions: u32,
    /// When this leader heard of the last of those.
    pub interrupted_at: Option<ClusterTime>,
    /// How often it has exited abnormally, as far as its agent knows.
    pub crashes: u32,
    /// How it exited before its latest restart in place.
    pub last_exit: String,
    /// Whether it has exited, and waits for such a restart.
    pub is_waiting: bool,
    /// When it has stopped being ready, as far as this leader knows.
    pub lapses: Occurrences,
    /// How long it had been ready before the last of those.
    pub last_uptime: Duration,
    /// Whether its state is unknown because the node's runtime is unresponsive.
    pub unseen: bool,
    /// Its progress or its problem, for display: `pulling 40 %`, `connection refused`.
    pub detail: String,
}

impl TaskObserved {
    /// A running task without a health check and without restarts.
    #[must_use]
    pub fn running(ready_since: Option<ClusterTime>) -> Self {
        Self { phase: TaskPhase::Running, ready_since, ..Self::default() }
    }

    /// Whether the traffic view is the same with either report.
    pub(crate) fn is_routed_like(&self, other: &Self) -> bool {
        self.ready_since.is_some() == other.ready_since.is_some()
            && self.is_suspect == other.is_suspect
            && self.smoke.is_outdone == other.smoke.is_outdone
    }
}

/// How many times are kept of something that recurs. Even the fastest crash loop takes longer for
/// this many exits than a judge waits for their cause.
const OCCURRENCES_KEPT: usize = 64;

/// How often something has happened to a task, and when it last did.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Occurrences {
    total: u32,
    /// The latest times, oldest first.
    times: VecDeque<ClusterTime>,
}

impl Occurrences {
    pub(crate) fn add(&mut self, count: u32, at: ClusterTime) {
        self.total = self.total.saturating_add(count);
        self.times.extend(std::iter::repeat_n(at, OCCURRENCES_KEPT.min(count as usize)));
        let surplus = self.times.len().saturating_sub(OCCURRENCES_KEPT);
        self.times.drain(..surplus);
    }

    pub(crate) const fn total(&self) -> u32 {
        self.total
    }

    /// The latest times, oldest first.
    pub(crate) fn times(&self) -> impl Iterator<Item = ClusterTime> {
        self.times.iter().copied()
    }
}

/// The state of a task that exited and is restarted in place.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Run {
    /// Whether it is still waiting for the restart.
    pub waiting: bool,
    /// Since when.
    pub since: ClusterTime,
}

/// The judges' result for the new revision of a rollout.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Judgement {
    /// What a new leader needs to continue.
    pub evidence: Evidence,
    /// Why the rollout should be rolled back. Absent if there is no reason.
    pub finding: Option<(Trigger, String)>,
    /// Signs of a fault while only certain users get the new revision. They may fail more often
    /// than others for reasons of their own, so this never rolls back, and only pauses a step that
    /// asks for an analysis.
    pub objection: Option<String>,
    /// The new revision's requests, for the error rate that a user would accept by resuming.
    pub errors: ErrorCount,
    /// The rollout's waivers that the judges knew.
    pub waivers: Vec<Waiver>,
    /// Whether the service gets so few requests that there is no point in waiting for them.
    pub is_quiet: bool,
    /// The endpoints with the most requests to the new revision, busiest first. They're only for
    /// display.
    pub endpoints: Vec<(String, Comparison)>,
}

/// The indirect probes of a silent node, and their results. They're discarded when the leader hears
/// from the node again.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Probes {
    /// When the leader last asked.
    asked: Option<ClusterTime>,
    /// The nodes that it asked.
    peers: Vec<NodeId>,
    /// The nodes that reached the suspect, with the time when the leader had asked them.
    reached: BTreeMap<NodeId, ClusterTime>,
}

impl Probes {
    /// When the leader last asked other nodes.
    #[must_use]
    pub fn asked(&self) -> Option<ClusterTime> {
        self.asked
    }

    /// The nodes that the leader last asked.
    #[must_use]
    pub fn peers(&self) -> &[NodeId] {
        &self.peers
    }

    /// Whether any node has reached the suspect since it fell silent. In that case, the link
    /// between it and the leader is broken.
    #[must_use]
    pub fn is_vouched(&self) -> bool {
        !self.reached.is_empty()
    }

    /// Records that the leader asks `peers` now.
    pub fn ask(&mut self, peers: Vec<NodeId>, now: ClusterTime) {
        self.asked = Some(now);
        self.peers = peers;
        // A node that is no longer asked cannot confirm its result.
        self.reached.retain(|peer, _| self.peers.contains(peer));
    }

    /// Records the result from a peer that was asked at `asked`. Returns whether it counts. It does
    /// not if the leader did not ask this peer, or has asked again since.
    pub fn record(&mut self, peer: NodeId, asked: ClusterTime, reached: bool) -> bool {
        if self.asked != Some(asked) || !self.peers.contains(&peer) {
            return false;
        }
        if reached {
            self.reached.insert(peer, asked);
        } else {
            self.reached.remove(&peer);
        }
        true
    }

    /// The nodes that reached the suspect, with the time when the leader had asked them.
    pub(crate) fn reached(&self) -> &BTreeMap<NodeId, ClusterTime> {
        &self.reached
    }
}

impl Observed {
    /// Since when a node's machine has been shutting down, if it is.
    #[must_use]
    pub fn shutdown_of(&self, node: NodeId) -> Option<ClusterTime> {
        self.nodes.get(&node)?.shutdown_since
    }

    /// What's wrong with a node's paths. A peer that's offline or still starting says nothing about
    /// the network.
    #[must_use]
    pub fn path_problems(&self, node: NodeId) -> Vec<NodeProblem> {
        let mut problems = Vec::new();
        let Some(paths) = self.paths_of(node) else { return problems };

        if let Some(why) = &paths.local {
            problems.push(NodeProblem::new(NodeProblemKind::BrokenLocalPath, why));
        }
        for (peer, why) in paths.broken.iter().filter(|(peer, _)| self.paths_of(**peer).is_some()) {
            let problem = NodeProblem::new(NodeProblemKind::BrokenPath, why);
            problems.push(NodeProblem { subject: Subject::Peer(*peer), ..problem });
        }
        problems
    }

    /// Whether a node's containers can't reach DNS, another node or the internet.
    pub(crate) fn has_network_fault(&self, node: NodeId) -> bool {
        let Some(heard) = self.nodes.get(&node).filter(|heard| heard.connected) else {
            return false;
        };
        heard.has_problem(NodeProblemKind::NoMasquerading) || !self.path_problems(node).is_empty()
    }

    /// Whether a task on this node would be without DNS, or apart from the rest of the cluster.
    pub(crate) fn is_cut_off(&self, node: NodeId) -> bool {
        let Some(paths) = self.paths_of(node) else { return false };

        // Of nodes that reach nobody, the oldest counts as the cluster, so that tasks at least stay
        // together.
        let is_better = |peer: &NodeId| {
            self.paths_of(*peer).is_some_and(|peer_paths| {
                peer_paths.local.is_none() && (peer_paths.reaches_peers || *peer < node)
            })
        };
        paths.local.is_some() || (!paths.reaches_peers && paths.broken.keys().any(is_better))
    }

    fn paths_of(&self, node: NodeId) -> Option<&Paths> {
        let is_silent = self.probes.contains_key(&node);
        self.nodes.get(&node).filter(|node| node.connected && !is_silent)?.paths.as_ref()
    }

    /// Whether the leader has heard anything new since `before`, apart from heartbeats. The cost
    /// depends on the number of nodes, not of tasks. Tasks that were written again count as
    /// changed.
    #[must_use]
    pub fn differs_from(&self, before: &Self) -> bool {
        let same_node = |(id, node): (&NodeId, &NodeObserved)| {
            before.nodes.get(id).is_some_and(|old| {
                old.connected == node.connected
                    && old.acks == node.acks
                    && old.drained == node.drained
                    && old.problems == node.problems
                    && old.paths == node.paths
                    && old.runtime_down == node.runtime_down
                    && old.shutdown_since == node.shutdown_since
            })
        };

        !self.tasks.ptr_eq(&before.tasks)
            || !self.runs.ptr_eq(&before.runs)
            || self.network_faults != before.network_faults
            || self.past_requests != before.past_requests
            || !self.scaling().eq(before.scaling())
            || self.since != before.since
            || self.publishes_from != before.publishes_from
            || !self.vouched().eq(before.vouched())
            || self.nodes.len() != before.nodes.len()
            || !self.nodes.iter().all(same_node)
    }

    /// The part of the autoscaler's advice that changes the plan.
    pub(crate) fn scaling(&self) -> impl Iterator<Item = ScalingInput> {
        self.advice.iter().map(|(service, advice)| ScalingInput {
            service: *service,
            replicas: advice.decision.as_ref().map(|decision| decision.to),
            is_at_max: advice.is_at_max,
            is_blind: advice.is_blind,
        })
    }

    /// The silent nodes that other nodes can reach.
    pub fn vouched(&self) -> impl Iterator<Item = NodeId> {
        self.probes.iter().filter(|(_, probes)| probes.is_vouched()).map(|(node, _)| *node)
    }

    /// What a task uses, according to the last heartbeat of its node.
    #[must_use]
    pub fn usage(&self, task: &Task) -> Usage {
        let node = self.nodes.get(&task.node).filter(|node| node.connected && task.is_live());
        node.and_then(|node| node.task_usage.get(&task.id)).copied().unwrap_or_default()
    }

    /// What the running ones among `tasks` use together. A value is absent unless it's known for
    /// all of them.
    pub fn total_usage<'t>(&self, tasks: impl Iterator<Item = &'t Arc<Task>>) -> Usage {
        let running = tasks.filter(|task| task.phase == TaskPhase::Running);
        let none = Usage { cpu: Some(MilliCpu(0)), memory: Some(Bytes(0)) };
        running.map(|task| self.usage(task)).fold(none, |sum, usage| Usage {
            cpu: sum.cpu.zip(usage.cpu).map(|(a, b)| MilliCpu(a.0.saturating_add(b.0))),
            memory: sum.memory.zip(usage.memory).map(|(a, b)| Bytes(a.0.saturating_add(b.0))),
        })
    }

    /// Since when a task has been ready without interruption.
    #[must_use]
    pub fn ready_since(&self, task: TaskId) -> Option<ClusterTime> {
        self.tasks.get(&task).and_then(|task| task.ready_since)
    }

    /// Whether a task is ready.
    #[must_use]
    pub fn is_ready(&self, task: TaskId) -> bool {
        self.ready_since(task).is_some()
    }
}
