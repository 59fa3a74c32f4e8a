//! The simulated Raft log. The leader sends entries to the other managers. An entry is committed
//! when a majority has it on disk, and then every manager applies it.

use super::entry::{LogEntry, Origin};
use super::leader::Leader;
use super::{Cluster, ClusterEvent};
use std::sync::Arc;
use std::time::Duration;
use warren_core::State;
use warren_core::command::Command;
use warren_core::time::{ClusterTime, millis};

/// The retransmission delay for unacknowledged entries.
const RESEND_AFTER: Duration = Duration::from_millis(150);
/// How many entries a manager may be behind before it gets a snapshot.
const FAR_BEHIND: u64 = 40;

/// The position of a log entry. Of two logs, the one whose last position is greater is more up to
/// date.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct LogId {
    term: u64,
    index: u64,
}

/// What a leader knows about a manager's log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Progress {
    /// The last log index on its disk.
    pub(super) match_index: u64,
    /// The last commit index that it knows.
    pub(super) commit_index: u64,
}

/// The state as of a log index.
#[derive(Clone, Debug)]
pub(super) struct Snapshot {
    pub(super) index: u64,
    pub(super) state: State,
}

/// The term of a manager, as long as the manager considers itself the leader.
#[derive(Clone, Debug)]
pub(super) struct Leadership {
    pub(super) term: u64,
    /// Indexed by manager.
    pub(super) matched: Vec<Progress>,
    /// Whether a retransmission of unacknowledged entries is scheduled.
    pub(super) resending: bool,
    /// When the leader has applied this entry, it has everything that was ever committed.
    pub(super) fence: u64,
    /// The leader's in-memory state, once it has applied everything.
    pub(super) leader: Option<Leader>,
}

/// A simulated manager.
#[derive(Clone, Debug)]
pub(super) struct Manager {
    pub(super) up: bool,
    /// The network partition of the manager. A manager that is cut off has a number of its own.
    pub(super) partition: usize,
    /// The number of starts so far. Events from before a restart are ignored.
    pub(super) incarnation: u64,
    pub(super) state: State,
    pub(super) applied: u64,
    /// The last log index that the manager knows to be committed.
    pub(super) commit_index: u64,
    /// The log index before the first entry of `log`.
    pub(super) first: u64,
    pub(super) log: Vec<Arc<LogEntry>>,
    /// The last log index on the manager's disk.
    pub(super) synced: u64,
    /// A term, and the last log index that is known to match its leader.
    pub(super) verified: LogId,
    /// The manager that this one follows.
    pub(super) follows: usize,
    pub(super) term: u64,
    pub(super) snapshot: Snapshot,
    /// Until when the manager's disk is stalled.
    pub(super) stalled_until: u64,
    pub(super) lead: Option<Leadership>,
}

/// A message with log entries.
#[derive(Clone, Debug)]
pub(super) struct Append {
    from: usize,
    to: usize,
    incarnation: u64,
    term: u64,
    previous: LogId,
    entries: Vec<Arc<LogEntry>>,
    commit_index: u64,
    snapshot: Option<Box<State>>,
}

/// A follower's response to an [`Append`].
#[derive(Clone, Copy, Debug)]
pub(super) struct Matched {
    from: usize,
    to: usize,
    term: u64,
    upto: u64,
    commit_index: u64,
    /// Whether the log matches the sent entries.
    matches: bool,
}

impl Manager {
    pub(super) fn new(state: State) -> Self {
        let first = state.applied().0;
        Self {
            up: true,
            partition: 0,
            incarnation: 0,
            snapshot: Snapshot { index: first, state: state.clone() },
            state,
            applied: first,
            commit_index: first,
            first,
            log: Vec::new(),
            synced: first,
            verified: LogId { term: 0, index: first },
            follows: 0,
            term: 0,
            stalled_until: 0,
            lead: None,
        }
    }

    pub(super) fn last(&self) -> u64 {
        self.first + self.log.len() as u64
    }

    fn entry(&self, index: u64) -> Option<&Arc<LogEntry>> {
        let nth = index.checked_sub(self.first + 1)?;
        self.log.get(usize::try_from(nth).ok()?)
    }

    fn term_at(&self, index: u64) -> u64 {
        self.entry(index).map_or(0, |entry| entry.term)
    }

    fn after(&self, index: u64) -> Vec<Arc<LogEntry>> {
        let nth = usize::try_from(index - self.first).unwrap_or(usize::MAX);
        self.log.get(nth..).unwrap_or_default().to_vec()
    }

    pub(super) fn truncate_after(&mut self, index: u64) {
        self.log.truncate(usize::try_from(index - self.first).unwrap_or(usize::MAX));
        self.synced = self.synced.min(index);
    }

    /// The last term and index of the log. A manager with an older log is not elected.
    pub(super) fn last_log_id(&self) -> LogId {
        LogId { term: self.term_at(self.last()), index: self.last() }
    }

    /// Whether the log contains exactly this entry.
    pub(super) fn has(&self, entry: &Arc<LogEntry>) -> bool {
        self.entry(entry.index).is_some_and(|existing| Arc::ptr_eq(existing, entry))
    }

    /// Takes a snapshot, and continues from it. `copy` writes and reads it.
    pub(super) fn snapshot(&mut self, copy: impl Fn(&State) -> State) {
        self.state = copy(&self.state);
        self.snapshot = Snapshot { index: self.applied, state: self.state.clone() };
    }

    /// Jumps to the leader's state at `index`. A simulated log is never compacted, so it's filled
    /// from `committed`.
    fn install_snapshot(&mut self, index: u64, state: State, committed: &[Arc<LogEntry>]) {
        self.log = committed.to_vec();
        self.truncate_after(index);
        self.synced = index;

        self.state = state;
        self.applied = index;
        self.commit_index = index;
        self.snapshot = Snapshot { index, state: self.state.clone() };
    }

    /// Appends the leader's entries. A conflicting entry is dropped, along with all that follow it.
    fn append_entries(&mut self, entries: Vec<Arc<LogEntry>>) {
        for entry in entries {
            let index = entry.index;
            self.verified.index = self.verified.index.max(index);
            if self.entry(index).is_some_and(|existing| existing.term == entry.term) {
                continue;
            }

            if self.last() >= index {
                self.truncate_after(index - 1);
            }
            self.log.push(entry);
        }
    }

    /// The manager's in-memory leader state.
    pub(super) fn leader(&self) -> Option<&Leader> {
        self.lead.as_ref().and_then(|lead| lead.leader.as_ref())
    }

    /// The manager's replicated state and its in-memory leader state.
    pub(super) fn leading(&mut self) -> Option<(&State, &mut Leader)> {
        let leader = self.lead.as_mut().and_then(|lead| lead.leader.as_mut());
        leader.map(|leader| (&self.state, leader))
    }

    pub(super) fn leader_mut(&mut self) -> Option<&mut Leader> {
        self.lead.as_mut().and_then(|lead| lead.leader.as_mut())
    }
}

impl Cluster {
    /// Appends commands to the leader's log and sends them to the others. Returns their index, or
    /// `None` if the manager is not the leader.
    pub(super) fn propose(
        &mut self,
        manager: usize,
        origin: Origin,
        commands: Vec<Command>,
    ) -> Option<u64> {
        if self.lost_answers > 0 {
            self.stall_disks();
        }

        let at = self.time_of(manager);
        let wall = self.world.wall();
        let author = manager;
        let member = &mut self.managers[manager];
        let term = member.lead.as_ref()?.term;
        let index = member.last() + 1;
        member.log.push(Arc::new(LogEntry { index, term, author, at, wall, commands, origin }));

        self.write(manager);
        for to in 0..self.managers.len() {
            self.send_log(manager, to);
        }
        Some(index)
    }

    /// Stalls all disks for a while, longer than a proposer waits for a lost response.
    fn stall_disks(&mut self) {
        let until = self.world.now + millis(self.rng.span(20, 800));
        for manager in &mut self.managers {
            manager.stalled_until = manager.stalled_until.max(until);
        }
    }

    /// Schedules a sync of the manager's log to its disk.
    fn write(&mut self, manager: usize) {
        let member = &self.managers[manager];
        let stall = member.stalled_until.saturating_sub(self.world.now);
        let incarnation = member.incarnation;
        let upto = member.last();
        let term = member.term_at(member.last());
        let wait = Duration::from_millis(stall) + self.rng.span(1, 8);
        self.schedule(wait, ClusterEvent::Synced { manager, incarnation, upto, term });
    }

    pub(super) fn send_log(&mut self, from: usize, to: usize) {
        if from == to {
            return;
        }

        if let Some(lead) = self.managers[from].lead.as_mut()
            && !lead.resending
        {
            lead.resending = true;
            let term = lead.term;
            self.schedule(RESEND_AFTER, ClusterEvent::Resend { manager: from, term });
        }

        let wait = self.rng.span(1, 12);
        let is_lost = self.rng.one_in(40);
        let leader = &self.managers[from];
        let Some(lead) = leader.lead.as_ref() else { return };

        let match_index = lead.matched[to].match_index;
        let needs_snapshot = leader.applied > match_index + FAR_BEHIND;
        let previous = if needs_snapshot { leader.applied } else { match_index.min(leader.last()) };
        let append = Append {
            from,
            to,
            incarnation: self.managers[to].incarnation,
            term: lead.term,
            previous: LogId { term: leader.term_at(previous), index: previous },
            entries: leader.after(previous),
            commit_index: leader.commit_index,
            snapshot: needs_snapshot.then(|| Box::new(leader.state.clone())),
        };

        if !is_lost && self.are_connected(from, to) {
            self.schedule(wait, ClusterEvent::Append(Box::new(append)));
        }
    }

    /// Retransmits entries to managers that are behind.
    pub(super) fn retransmit(&mut self, manager: usize, term: u64) {
        let all = self.managers.len();
        let member = &mut self.managers[manager];
        let caught_up = Progress { match_index: member.last(), commit_index: member.commit_index };
        let Some(lead) = member.lead.as_mut().filter(|lead| lead.term == term) else { return };
        lead.resending = false;

        let matched = lead.matched.clone();
        for to in (0..all).filter(|to| *to != manager) {
            if matched[to] != caught_up && self.are_connected(manager, to) {
                self.send_log(manager, to);
            }
        }
    }

    pub(super) fn append(&mut self, append: Append) {
        let Append { from, to, term, previous, .. } = append;
        if !self.are_connected(from, to) || self.managers[to].incarnation != append.incarnation {
            return;
        }
        if term < self.managers[to].term {
            return;
        }

        if self.managers[to].lead.as_ref().is_some_and(|lead| lead.term < term) {
            self.step_down(to);
        }
        let member = &mut self.managers[to];
        member.term = term;
        member.follows = from;
        if member.verified.term != term {
            member.verified = LogId { term, index: member.first };
        }

        if let Some(state) = append.snapshot
            && previous.index > member.commit_index
        {
            member.install_snapshot(previous.index, *state, &self.committed);
        }

        // Raft's consistency check. If it fails, the leader starts over from this manager's commit
        // index.
        if member.last() < previous.index || member.term_at(previous.index) != previous.term {
            let upto = member.commit_index;
            let matches = false;
            return self.respond_to_leader(to, upto, matches);
        }

        member.append_entries(append.entries);
        member.verified.index = member.verified.index.max(previous.index);
        member.commit_index =
            member.commit_index.max(append.commit_index.min(member.verified.index));
        self.apply(to);
        self.write(to);
    }

    fn respond_to_leader(&mut self, manager: usize, upto: u64, matches: bool) {
        let member = &self.managers[manager];
        let Manager { follows: to, term, commit_index, .. } = *member;
        let response = Matched { from: manager, to, term, upto, commit_index, matches };
        let wait = self.rng.span(1, 12);
        if !self.rng.one_in(40) && self.are_connected(manager, to) {
            self.schedule(wait, ClusterEvent::Matched(response));
        }
    }

    pub(super) fn handle_disk_sync(
        &mut self,
        manager: usize,
        incarnation: u64,
        upto: u64,
        term: u64,
    ) {
        let member = &mut self.managers[manager];
        if member.incarnation != incarnation || member.last() < upto || member.term_at(upto) != term
        {
            return;
        }
        member.synced = member.synced.max(upto);

        let synced = member.synced;
        let commit_index = member.commit_index;
        if let Some(lead) = member.lead.as_mut() {
            lead.matched[manager] = Progress { match_index: synced, commit_index };
            self.advance_commit(manager);
        } else {
            let upto = synced.min(member.verified.index);
            self.respond_to_leader(manager, upto, true);
        }
    }

    pub(super) fn handle_append_response(&mut self, response: Matched) {
        let Matched { from, to, term, upto, commit_index, matches } = response;
        let lead = self.managers[to].lead.as_mut();
        let Some(lead) = lead.filter(|lead| lead.term == term) else { return };
        if !matches {
            lead.matched[from] = Progress { match_index: upto, commit_index };
            return self.send_log(to, from);
        }

        // Responses may arrive out of order.
        let progress = &mut lead.matched[from];
        progress.match_index = progress.match_index.max(upto);
        progress.commit_index = progress.commit_index.max(commit_index);
        self.advance_commit(to);
    }

    /// Advances the commit index to the last entry that a majority has on disk.
    fn advance_commit(&mut self, manager: usize) {
        let majority = self.majority();
        let member = &mut self.managers[manager];
        let Some(lead) = member.lead.as_ref() else { return };

        let mut match_indexes: Vec<_> =
            lead.matched.iter().map(|progress| progress.match_index).collect();
        match_indexes.sort_unstable_by(|a, b| b.cmp(a));
        let quorum_index = match_indexes[majority - 1];

        // Only entries of the current term are committed by counting replicas (Raft, section
        // 5.4.2).
        if quorum_index <= member.commit_index || member.term_at(quorum_index) != lead.term {
            return;
        }
        member.commit_index = quorum_index;

        while self.world.index < quorum_index {
            let member = &mut self.managers[manager];
            let is_caught_up = member.applied == self.world.index;
            let Some(entry) = member.entry(self.world.index + 1).cloned() else { break };
            let results = self.commit(&entry);
            if is_caught_up {
                // The committed state is what this manager applies, so it need not do that again.
                let member = &mut self.managers[manager];
                member.applied = entry.index;
                member.state = self.world.state.clone();
                self.notify_proposer(manager, entry.index, &results);
            }
        }

        self.apply(manager);
        for to in 0..self.managers.len() {
            self.send_log(manager, to);
        }
    }

    /// Applies the committed entries on a manager.
    pub(super) fn apply(&mut self, manager: usize) {
        loop {
            let member = &mut self.managers[manager];
            if member.applied >= member.commit_index {
                break;
            }
            let Some(entry) = member.entry(member.applied + 1).cloned() else { break };
            member.applied = entry.index;
            let results: Vec<_> = entry.split().map(|entry| member.state.apply(entry)).collect();
            self.check_applied(manager, &entry);
            self.notify_proposer(manager, entry.index, &results);
        }
        self.sync_assignments(manager);

        let member = &self.managers[manager];
        let is_caught_up = member.lead.as_ref().is_some_and(|lead| {
            lead.leader.is_none() && member.applied >= lead.fence && lead.term == member.term
        });
        if is_caught_up && self.has_quorum(manager) {
            self.take_over(manager);
        }
    }

    /// The cluster time of a manager.
    pub(super) fn time_of(&self, manager: usize) -> ClusterTime {
        let member = &self.managers[manager];
        let as_leader = member.leader().map(|leader| leader.since.cluster_time_at(self.world.now));
        as_leader.unwrap_or_default().max(member.state.time())
    }

    /// Whether another entry, which is not a plan, was committed between a plan's base state and
    /// the plan.
    pub(super) fn is_overtaken(&self, entry: &LogEntry, base: u64) -> bool {
        let between = self.committed.iter().rev().take_while(|other| other.index > base);
        let mut between = between.filter(|other| other.index < entry.index);
        between.any(|other| !matches!(other.origin, Origin::Plan { .. }))
    }
}
