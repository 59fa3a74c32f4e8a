//! Batches nodes' status updates into Raft writes. Nodes number their updates per boot, so
//! duplicates are written only once. An update is acknowledged once it's durable on a quorum, or if
//! it needs no write.

use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;
use warren_core::State;
use warren_core::command::{Command, TaskEdge};
use warren_core::converge::TaskStatus;
use warren_core::id::{NodeId, TaskId};
use warren_core::objects::task::{Incident, Task, TaskPhase};

/// The batching window. One fsync covers the whole batch, and nobody notices 50ms.
const BATCH_WINDOW: Duration = Duration::from_millis(50);
/// Maximum phase changes per write: with 512-byte messages, 60% of a log entry.
const EDGES_MAX: usize = 1_000;
/// Maximum phase changes waiting for the disk. At this point the dispatcher applies backpressure by
/// no longer reading from nodes.
const EDGES_WAITING_MAX: usize = 10_000;
/// With this many incidents waiting, further ones are dropped.
const INCIDENTS_MAX: usize = 100;
/// The wait before phase changes are written again after a failure.
const RETRY: Duration = Duration::from_millis(200);

/// An update to acknowledge, and the session in which it arrived.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Ack {
    pub(crate) node: NodeId,
    pub(crate) session: u64,
    pub(crate) seq: u64,
}

/// Identifies one of a node's updates.
struct UpdateId {
    boot: u64,
    seq: u64,
}

/// Phase changes to write together.
#[derive(Default)]
struct Batch {
    edges: Vec<(NodeId, TaskEdge)>,
    /// Only for events, so they aren't written again after a failure.
    incidents: Vec<(TaskId, Incident)>,
}

/// What to do with the collected updates.
#[derive(PartialEq, Debug)]
pub(crate) enum Flush {
    /// Nothing yet.
    Nothing,
    /// There is nothing to write. Acknowledge these updates.
    Acknowledge(Vec<Ack>),
    /// Propose these commands, and pass the result to [`StatusBatcher::settled`].
    Propose { edges: usize, commands: Vec<Command> },
}

/// The updates that are not acknowledged yet.
#[derive(Default)]
pub(crate) struct StatusBatcher {
    /// The last boot of each node, and its last update in that boot.
    last_update: BTreeMap<NodeId, UpdateId>,
    waiting: Batch,
    /// When `waiting` must be written.
    due: Option<Instant>,
    writing: Option<Batch>,
    /// How many phase changes have ever been added, and how many of them are written.
    added: usize,
    written: usize,
    /// The updates to acknowledge, in order, each with the value that `written` must reach first.
    /// They mustn't wait for the whole backlog, or every node would time out and add to it.
    acks: Vec<(usize, Ack)>,
}

impl StatusBatcher {
    /// Whether there is room for more updates.
    pub(crate) fn has_room(&self) -> bool {
        self.waiting.edges.len() < EDGES_WAITING_MAX
    }

    /// Whether the update `seq` of a node's `boot` is new. The next call with the same update
    /// returns `false`.
    pub(crate) fn is_new(&mut self, node: NodeId, boot: u64, seq: u64) -> bool {
        match self.last_update.get(&node) {
            Some(last) if last.boot == boot && seq <= last.seq => false,
            Some(_) | None => {
                self.last_update.insert(node, UpdateId { boot, seq });
                true
            }
        }
    }

    /// Adds a phase change, if the state does not have it yet.
    pub(crate) fn add(
        &mut self,
        state: &State,
        node: NodeId,
        (id, status): (TaskId, TaskStatus),
        now: Instant,
    ) {
        let durable = status.phase == TaskPhase::Running || status.phase.is_final();
        // Only the leader may declare a task lost.
        let lost = status.phase == TaskPhase::Lost;
        let advances =
            |task: &Task| task.node == node && task.is_live() && task.phase < status.phase;
        if durable && !lost && state.task(id).is_some_and(|task| advances(task)) {
            let edge = TaskEdge { task: id, phase: status.phase, end: status.end };
            self.waiting.edges.push((node, edge));
            self.added += 1;
            self.due.get_or_insert(now + BATCH_WINDOW);
        }
    }

    /// Adds incidents, as far as there is room.
    pub(crate) fn note(&mut self, incidents: Vec<(TaskId, Incident)>, now: Instant) {
        if !incidents.is_empty() && self.waiting.incidents.len() < INCIDENTS_MAX {
            self.waiting.incidents.extend(incidents);
            self.due.get_or_insert(now + BATCH_WINDOW);
        }
    }

    /// Acknowledges an update once everything before it is written.
    pub(crate) fn acknowledge(&mut self, ack: Ack) {
        self.acks.push((self.added, ack));
    }

    /// When to call [`Self::flush`] if nothing else happens.
    pub(crate) fn due(&self) -> Option<Instant> {
        if self.writing.is_some() { None } else { self.due }
    }

    /// What to do at `now`.
    pub(crate) fn flush(&mut self, now: Instant) -> Flush {
        if self.writing.is_some() {
            return Flush::Nothing;
        }
        if self.waiting.edges.is_empty() && self.waiting.incidents.is_empty() {
            self.due = None;
            let acks = self.due_acks();
            return if acks.is_empty() { Flush::Nothing } else { Flush::Acknowledge(acks) };
        }
        let is_full = self.waiting.edges.len() >= EDGES_MAX;
        if !is_full && self.due.is_some_and(|due| due > now) {
            return Flush::Nothing;
        }

        // What doesn't fit into this write is due as soon as it has finished.
        let batch = std::mem::take(&mut self.waiting);
        let (now_edges, later_edges) = batch.edges.split_at(batch.edges.len().min(EDGES_MAX));
        self.due = (!later_edges.is_empty()).then_some(now);
        self.waiting.edges = later_edges.to_vec();

        let writing = Batch { edges: now_edges.to_vec(), incidents: Vec::new() };
        let edges = writing.edges.len();
        let mut commands = commands(&writing.edges);
        if !batch.incidents.is_empty() {
            commands.push(Command::NoteIncidents { incidents: batch.incidents });
        }
        self.writing = Some(writing);
        Flush::Propose { edges, commands }
    }

    /// Handles the result of a proposal, and returns the updates to acknowledge. A failed batch is
    /// written again later.
    pub(crate) fn settled(&mut self, written: bool, now: Instant) -> Vec<Ack> {
        let Some(mut batch) = self.writing.take() else { return Vec::new() };
        if written {
            self.written += batch.edges.len();
            return self.due_acks();
        }
        batch.edges.append(&mut self.waiting.edges);
        self.waiting.edges = batch.edges;
        self.due = Some(now + RETRY);
        Vec::new()
    }

    fn due_acks(&mut self) -> Vec<Ack> {
        let due = self.acks.partition_point(|(after, _)| *after <= self.written);
        self.acks.drain(..due).map(|(_, ack)| ack).collect()
    }
}

/// One command for each node, with its phase changes in order.
fn commands(edges: &[(NodeId, TaskEdge)]) -> Vec<Command> {
    let mut by_node: BTreeMap<NodeId, Vec<TaskEdge>> = BTreeMap::new();
    for (node, edge) in edges {
        by_node.entry(*node).or_default().push(edge.clone());
    }
    let commands = by_node.into_iter().map(|(node, edges)| Command::ReportTasks { node, edges });
    commands.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::traffic::World;
    use proptest::prelude::*;

    #[derive(Clone, Debug)]
    enum Op {
        /// A node reports a running task in its next message.
        Say(usize, usize),
        /// It resends its last message, in the same session or a new one.
        Repeat(usize, bool),
        Flush,
        Settle(bool),
    }

    fn op() -> impl Strategy<Value = Op> {
        prop_oneof![
            4 => (0..3_usize, 0..20_usize).prop_map(|(node, task)| Op::Say(node, task)),
            1 => (0..3_usize, any::<bool>()).prop_map(|(node, again)| Op::Repeat(node, again)),
            2 => Just(Op::Flush),
            2 => any::<bool>().prop_map(Op::Settle),
        ]
    }

    struct Speaker {
        node: NodeId,
        tasks: Vec<TaskId>,
        session: u64,
        seq: u64,
        /// The number of edges reported as of each message.
        said: Vec<usize>,
        edges: Vec<TaskId>,
        written: Vec<TaskId>,
    }

    /// Checks that edges are written in order, and that no ack covers an unwritten edge.
    fn check(batcher: &mut StatusBatcher, speakers: &mut [Speaker], flushed: Flush) {
        let acks = match flushed {
            Flush::Nothing => return,
            Flush::Acknowledge(acks) => acks,
            Flush::Propose { edges, commands } => {
                let all = commands.iter().map(|command| {
                    let Command::ReportTasks { edges, .. } = command else { panic!("{command:?}") };
                    edges.len()
                });
                assert_eq!(edges, all.sum::<usize>());
                return;
            }
        };
        acknowledge(speakers, &acks);
        assert_eq!(batcher.flush(Instant::now()), Flush::Nothing);
    }

    fn acknowledge(speakers: &[Speaker], acks: &[Ack]) {
        for ack in acks {
            let speaker = speakers.iter().find(|speaker| speaker.node == ack.node).unwrap();
            let covered = speaker.said[usize::try_from(ack.seq).unwrap() - 1];
            assert!(speaker.written.len() >= covered, "acknowledged before it was written");
        }
    }

    fn settle(batcher: &mut StatusBatcher, speakers: &mut [Speaker], written: bool, now: Instant) {
        if let Some(batch) = batcher.writing.as_ref().filter(|_| written) {
            for (node, edge) in &batch.edges {
                let speaker = speakers.iter_mut().find(|speaker| speaker.node == *node).unwrap();
                speaker.written.push(edge.task);
            }
        }
        let acks = batcher.settled(written, now);
        acknowledge(speakers, &acks);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn nothing_is_lost_repeated_or_acknowledged_too_early(
            ops in proptest::collection::vec(op(), 1..200),
        ) {
            let world = World::with_tasks(3, 20);
            let mut speakers: Vec<_> = world.state.nodes().map(|node| Speaker {
                node: node.id,
                tasks: world.state.tasks_on(node.id).map(|task| task.id).collect(),
                session: node.id.0,
                seq: 0,
                said: Vec::new(),
                edges: Vec::new(),
                written: Vec::new(),
            }).collect();
            let mut batcher = StatusBatcher::default();
            let mut now = Instant::now();
            for op in ops {
                now += Duration::from_millis(20);
                match op {
                    Op::Say(nth, task) => {
                        let speaker = &mut speakers[nth];
                        let task = speaker.tasks[task % speaker.tasks.len()];
                        speaker.seq += 1;
                        let (node, session, seq) = (speaker.node, speaker.session, speaker.seq);
                        prop_assert!(batcher.is_new(node, 1, seq));
                        let status = crate::tests::agent::status(TaskPhase::Running, true);
                        batcher.add(&world.state, node, (task, status), now);
                        speaker.edges.push(task);
                        speaker.said.push(speaker.edges.len());
                        batcher.acknowledge(Ack { node, session, seq });
                    }
                    Op::Repeat(nth, again) => {
                        let speaker = &mut speakers[nth];
                        speaker.session += u64::from(again) * 10;
                        let (node, session, seq) = (speaker.node, speaker.session, speaker.seq);
                        if seq > 0 {
                            prop_assert!(!batcher.is_new(node, 1, seq));
                            batcher.acknowledge(Ack { node, session, seq });
                        }
                    }
                    Op::Flush => {
                        let flushed = batcher.flush(now);
                        check(&mut batcher, &mut speakers, flushed);
                    }
                    Op::Settle(written) => settle(&mut batcher, &mut speakers, written, now),
                }
            }
            for _ in 0..10 {
                now += Duration::from_secs(1);
                settle(&mut batcher, &mut speakers, true, now);
                let flushed = batcher.flush(now);
                check(&mut batcher, &mut speakers, flushed);
            }
            for speaker in &speakers {
                prop_assert_eq!(&speaker.written, &speaker.edges);
            }
            prop_assert!(batcher.acks.is_empty() && batcher.due().is_none());
        }
    }

    #[test]
    fn backlog_does_not_delay_the_acks_of_written_updates() {
        let world = World::with_tasks(1, 1);
        let task = world.state.tasks().next().unwrap();
        let (mut batcher, now) = (StatusBatcher::default(), Instant::now());
        for seq in 0..3 * EDGES_MAX as u64 {
            let status = crate::tests::agent::status(TaskPhase::Running, true);
            batcher.add(&world.state, task.node, (task.id, status), now);
            batcher.acknowledge(Ack { node: task.node, session: 1, seq });
        }
        for (is_written, acks) in [(true, EDGES_MAX), (false, 0), (true, EDGES_MAX)] {
            assert!(matches!(batcher.flush(now + RETRY), Flush::Propose { .. }));
            assert_eq!(batcher.settled(is_written, now).len(), acks);
        }
    }

    #[test]
    fn failed_write_keeps_the_incidents_that_arrived_during_it() {
        let (mut batcher, now) = (StatusBatcher::default(), Instant::now());
        let incident = |kills| vec![(TaskId(1), Incident::OutOfMemory { kills })];
        batcher.note(incident(1), now);
        assert!(matches!(batcher.flush(now + BATCH_WINDOW), Flush::Propose { .. }));
        batcher.note(incident(2), now);
        batcher.settled(false, now);
        let commands = vec![Command::NoteIncidents { incidents: incident(2) }];
        assert_eq!(batcher.flush(now + RETRY), Flush::Propose { edges: 0, commands });
    }

    #[test]
    fn sequence_numbers_restart_with_each_boot() {
        let mut batcher = StatusBatcher::default();
        assert!(batcher.is_new(NodeId(1), 1, 5));
        assert!(!batcher.is_new(NodeId(1), 1, 5));
        assert!(batcher.is_new(NodeId(1), 2, 1));
    }

    #[test]
    fn node_cannot_report_lost_or_foreign_tasks() {
        let world = World::with_tasks(1, 1);
        let task = world.state.tasks().next().unwrap();
        let mut batcher = StatusBatcher::default();
        let lost = crate::tests::agent::status(TaskPhase::Lost, false);
        batcher.add(&world.state, task.node, (task.id, lost), Instant::now());
        let foreign = crate::tests::agent::status(TaskPhase::Failed, false);
        batcher.add(&world.state, NodeId(99), (task.id, foreign), Instant::now());
        assert_eq!(batcher.flush(Instant::now() + BATCH_WINDOW), Flush::Nothing);
    }
}
