//! Task changes that agents report. The leader batches them briefly and writes them to the log
//! together.

use super::Cluster;
use super::entry::Origin;
use super::message::ToAgent;
use std::collections::BTreeMap;
use std::time::Duration;
use warren_core::State;
use warren_core::command::{Command, TaskEdge};
use warren_core::converge::TaskStatus;
use warren_core::id::{NodeId, TaskId};
use warren_core::objects::task::TaskPhase;

/// How long task changes are collected.
pub(super) const BATCH_WINDOW: Duration = Duration::from_millis(50);

/// Task changes that must be written to the log, and the agents to inform afterwards.
#[derive(Clone, Debug, Default)]
pub(super) struct StatusBatch {
    pub(super) edges: Vec<(NodeId, TaskEdge)>,
    pub(super) acks: Vec<PendingAck>,
}

/// A status report that is acknowledged once its changes are committed.
#[derive(Clone, Debug)]
pub(super) struct PendingAck {
    pub(super) node: NodeId,
    pub(super) session: u64,
    pub(super) seq: u64,
}

/// A batch that is in the log at `index`, but not applied yet.
#[derive(Clone, Debug)]
pub(super) struct ProposedBatch {
    pub(super) index: u64,
    pub(super) batch: StatusBatch,
}

impl StatusBatch {
    /// Adds a task change, if the state does not contain it yet.
    pub(super) fn add(&mut self, state: &State, node: NodeId, (id, status): (TaskId, TaskStatus)) {
        let durable = status.phase == TaskPhase::Running || status.phase.is_final();
        let known = state.task(id).filter(|task| task.node == node && task.is_live());
        if durable && known.is_some_and(|task| task.phase < status.phase) {
            self.edges.push((node, TaskEdge { task: id, phase: status.phase, end: status.end }));
        }
    }
}

impl Cluster {
    /// Writes the collected task changes to the log.
    pub(super) fn flush(&mut self, manager: usize) {
        let Some(leader) = self.managers[manager].leader_mut() else { return };
        if leader.writing.is_some() {
            return;
        }
        let batch = std::mem::take(&mut leader.pending_batch);
        if batch.edges.is_empty() {
            return self.acknowledge(manager, batch.acks);
        }

        let mut by_node: BTreeMap<NodeId, Vec<TaskEdge>> = BTreeMap::new();
        for (node, edge) in &batch.edges {
            by_node.entry(*node).or_default().push(edge.clone());
        }
        let commands = by_node.into_iter();
        let commands = commands.map(|(node, edges)| Command::ReportTasks { node, edges }).collect();

        let Some(index) = self.propose(manager, Origin::Report, commands) else { return };
        if let Some(leader) = self.managers[manager].leader_mut() {
            leader.writing = Some(ProposedBatch { index, batch });
        }
        self.start_propose_timeout(manager, index);
    }

    pub(super) fn acknowledge(&mut self, manager: usize, acks: Vec<PendingAck>) {
        for PendingAck { node, session: id, seq } in acks {
            let sessions = self.managers[manager].leader().map(|leader| &leader.sessions);
            if sessions.and_then(|all| all.get(&node)).is_some_and(|session| session.id == id) {
                self.send_to_agent(manager, node, ToAgent::StatusAck(seq));
            }
        }
    }
}
