//! Reports task statuses to the leader, with at-least-once delivery. A status is resent until the
//! leader acknowledges it, and every new leader gets all of them.

use std::collections::BTreeMap;
use std::time::Duration;
use warren_core::converge::TaskStatus;
use warren_core::id::TaskId;
use warren_core::time::Tick;
use warren_wire::convert::agent_report::STATUSES_MAX;
use warren_wire::convert::task::render;
use warren_wire::internal;

/// How long changes are coalesced before they're sent. Readiness changes are sent immediately.
pub(crate) const COALESCE: Duration = Duration::from_millis(200);
/// How long to wait for an acknowledgment before resending a status. A session loses no messages,
/// so a delay means that the leader is busy, and resending soon would only add to its backlog.
pub(crate) const RESEND: Duration = Duration::from_secs(60);

/// The statuses of all assigned tasks, and which of them the leader knows.
#[derive(Debug, Default)]
pub(crate) struct StatusReporter {
    statuses: BTreeMap<TaskId, TaskStatus>,
    /// The last status sent in this session.
    sent: BTreeMap<TaskId, SentStatus>,
    acked_seq: u64,
    seq: u64,
    /// When to send the coalesced changes.
    send_at: Option<Tick>,
    /// When to resend unacknowledged statuses.
    resend_at: Option<Tick>,
}

#[derive(Debug)]
struct SentStatus {
    status: TaskStatus,
    /// The sequence number of the message that carried it.
    seq: u64,
}

impl StatusReporter {
    /// Sets the statuses of the tasks at `now`.
    pub(crate) fn update(&mut self, statuses: BTreeMap<TaskId, TaskStatus>, now: Tick) {
        if self.statuses != statuses {
            let ready = |all: &BTreeMap<TaskId, TaskStatus>, task| {
                all.get(task).is_some_and(|status: &TaskStatus| status.ready)
            };
            let readiness_changed =
                statuses.keys().any(|task| ready(&statuses, task) != ready(&self.statuses, task));
            let send_at = if readiness_changed { now } else { now.after(COALESCE) };
            self.send_at = Some(self.send_at.map_or(send_at, |earlier| earlier.min(send_at)));

            self.statuses = statuses;
            self.sent.retain(|task, _| self.statuses.contains_key(task));
        }
    }

    /// The current statuses.
    pub(crate) const fn statuses(&self) -> &BTreeMap<TaskId, TaskStatus> {
        &self.statuses
    }

    /// Starts with a new session, whose leader knows no statuses yet.
    pub(crate) fn start_session(&mut self, now: Tick) {
        self.sent.clear();
        self.resend_at = None;
        self.send_at = Some(now);
    }

    /// Records that the leader has all messages up to `seq`.
    pub(crate) fn record_ack(&mut self, seq: u64) {
        self.acked_seq = self.acked_seq.max(seq.min(self.seq));
        if self.unacknowledged() == 0 {
            self.resend_at = None;
        }
    }

    /// The number of tasks whose latest status the leader has not acknowledged.
    pub(crate) fn unacknowledged(&self) -> usize {
        let known = |task: &TaskId, status: &TaskStatus| {
            self.sent
                .get(task)
                .is_some_and(|sent| sent.status == *status && sent.seq <= self.acked_seq)
        };
        self.statuses.iter().filter(|(task, status)| !known(task, status)).count()
    }

    /// When to call [`flush`](Self::flush) again.
    pub(crate) fn wake_at(&self) -> Option<Tick> {
        [self.send_at, self.resend_at].into_iter().flatten().min()
    }

    /// Sends the messages that are due at `now`. `send` returns whether it accepted the message.
    pub(crate) fn flush(&mut self, now: Tick, mut send: impl FnMut(internal::Status) -> bool) {
        if self.resend_at.is_some_and(|resend_at| resend_at <= now) {
            // Treat unacknowledged statuses as unsent, so that they go out again below.
            self.sent.retain(|_, sent| sent.seq <= self.acked_seq);
            self.send_at = Some(now);
            self.resend_at = None;
        }

        if self.send_at.is_none_or(|send_at| send_at > now) {
            return;
        }
        self.send_at = None;

        let is_sent = |task: &TaskId, status: &TaskStatus| {
            self.sent.get(task).is_some_and(|sent| sent.status == *status)
        };
        let unsent: Vec<_> = self
            .statuses
            .iter()
            .filter(|(task, status)| !is_sent(task, status))
            .map(|(task, status)| (*task, status.clone()))
            .collect();

        for batch in unsent.chunks(STATUSES_MAX) {
            let seq = self.seq + 1;
            let tasks = batch.iter().map(|(task, status)| render(*task, status)).collect();
            if !send(internal::Status { seq, tasks }) {
                self.send_at = Some(now.after(COALESCE));
                return;
            }

            self.seq = seq;
            for (task, status) in batch {
                self.sent.insert(*task, SentStatus { status: status.clone(), seq });
            }
            self.resend_at.get_or_insert_with(|| now.after(RESEND));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use warren_core::objects::task::{TaskEnd, TaskPhase};
    use warren_wire::channel::AGENT_BYTES_MAX;
    use warren_wire::convert::agent_report;
    use warren_wire::internal::agent_message;

    fn status(restarts: u32, ready: bool) -> TaskStatus {
        TaskStatus {
            phase: TaskPhase::Running,
            ready,
            healthy: None,
            restarts,
            waiting: false,
            unseen: false,
            detail: String::new(),
            end: None,
            ..TaskStatus::default()
        }
    }

    fn flush(reporter: &mut StatusReporter, now: Tick) -> Vec<internal::Status> {
        let mut sent = Vec::new();
        reporter.flush(now, |message| {
            sent.push(message);
            true
        });
        sent
    }

    #[test]
    fn changes_are_coalesced_except_for_readiness() {
        let mut reporter = StatusReporter::default();
        let now = Tick::from_ms(1000);
        reporter.update(BTreeMap::from([(TaskId(1), status(1, false))]), now);
        reporter.update(BTreeMap::from([(TaskId(1), status(2, false))]), now);
        assert_eq!(flush(&mut reporter, now), []);
        assert_eq!(reporter.wake_at(), Some(now.after(COALESCE)));
        let sent = flush(&mut reporter, now.after(COALESCE));
        assert_eq!((sent.len(), sent[0].tasks[0].restarts), (1, 2));

        reporter.update(BTreeMap::from([(TaskId(1), status(2, true))]), now);
        let sent = flush(&mut reporter, now);
        assert!(sent[0].tasks[0].ready, "at once");
        reporter.update(BTreeMap::from([(TaskId(1), status(2, false))]), now);
        assert!(!flush(&mut reporter, now)[0].tasks[0].ready, "at once");
    }

    #[test]
    fn large_reports_are_split_to_fit_the_message_limit() {
        let mut reporter = StatusReporter::default();
        // As many tasks as a node has addresses for, each with oversized messages.
        let long = "é".repeat(4096);
        let failed = TaskStatus {
            phase: TaskPhase::Failed,
            detail: long.clone(),
            end: Some(TaskEnd { message: long, ..TaskEnd::default() }),
            ..status(0, false)
        };
        let many = (0..1_021).map(|id| (TaskId(id), failed.clone()));
        reporter.update(many.collect(), Tick::from_ms(1));
        let sent = flush(&mut reporter, Tick::from_ms(1).after(COALESCE));
        let sizes: Vec<_> = sent.iter().map(|message| message.tasks.len()).collect();
        assert_eq!(sizes, [256, 256, 256, 253]);
        for message in sent {
            let texts = message.tasks.iter().map(|task| {
                task.detail.len() + task.end.as_ref().map_or(0, |end| end.message.len())
            });
            // Numbers and ids take less than 100 bytes.
            let bytes = texts.sum::<usize>() + 100 * message.tasks.len();
            assert!(bytes < AGENT_BYTES_MAX / 2, "{bytes}");
            agent_report::parse(agent_message::Message::Status(message)).unwrap();
        }
    }

    #[test]
    fn unacknowledged_statuses_are_resent() {
        let mut reporter = StatusReporter::default();
        let mut now = Tick::from_ms(1);
        reporter.update(BTreeMap::from([(TaskId(1), status(0, true))]), now);
        let first = flush(&mut reporter, now);
        assert_eq!(reporter.wake_at(), Some(now.after(RESEND)));
        now = now.after(RESEND);
        let again = flush(&mut reporter, now);
        assert_eq!(again[0].tasks, first[0].tasks);
        reporter.record_ack(again[0].seq);
        assert_eq!((reporter.unacknowledged(), reporter.wake_at()), (0, None));
    }

    #[derive(Clone, Debug)]
    enum Op {
        Change(u64, u32, bool),
        Forget(u64),
        Reconnect,
        Break,
        Block(bool),
        Advance(u64),
    }

    fn op() -> impl Strategy<Value = Op> {
        prop_oneof![
            (0..4_u64, 0..3_u32, any::<bool>()).prop_map(|(t, n, ready)| Op::Change(t, n, ready)),
            (0..4_u64).prop_map(Op::Forget),
            Just(Op::Reconnect),
            Just(Op::Break),
            any::<bool>().prop_map(Op::Block),
            (0..3_000_u64).prop_map(Op::Advance),
        ]
    }

    proptest! {
        /// Whatever gets blocked or lost with its session, the leader eventually knows every
        /// status.
        #[test]
        fn leader_eventually_knows_every_status(ops in prop::collection::vec(op(), 0..60)) {
            let (mut reporter, mut now) = (StatusReporter::default(), Tick::from_ms(1));
            let mut heard: BTreeMap<String, internal::TaskStatus> = BTreeMap::new();
            let mut statuses: BTreeMap<TaskId, TaskStatus> = BTreeMap::new();
            let (mut blocked, mut broken) = (false, false);
            let calm = [Op::Block(false), Op::Reconnect, Op::Advance(1_000)];
            for op in ops.into_iter().chain(calm) {
                match op {
                    Op::Change(task, n, ready) => {
                        statuses.insert(TaskId(task), status(n, ready));
                        reporter.update(statuses.clone(), now);
                    }
                    Op::Forget(task) => {
                        statuses.remove(&TaskId(task));
                        reporter.update(statuses.clone(), now);
                    }
                    Op::Reconnect => {
                        heard.clear();
                        broken = false;
                        reporter.start_session(now);
                    }
                    Op::Break => broken = true,
                    Op::Block(now_blocked) => blocked = now_blocked,
                    Op::Advance(ms) => now = now.after(Duration::from_millis(ms)),
                }
                let mut acks = Vec::new();
                reporter.flush(now, |message| {
                    if !blocked && !broken {
                        acks.push(message.seq);
                        let known = message.tasks.into_iter().map(|t| (t.task_id.clone(), t));
                        heard.extend(known);
                    }
                    !blocked
                });
                for ack in acks {
                    reporter.record_ack(ack);
                }
            }
            for (task, status) in &statuses {
                prop_assert_eq!(heard.get(&task.to_string()), Some(&render(*task, status)));
            }
            prop_assert_eq!(reporter.unacknowledged(), 0);
        }
    }
}
