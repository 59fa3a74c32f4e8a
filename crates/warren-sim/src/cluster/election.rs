//! Leader elections. An election takes no time and follows Raft's election restriction: a manager
//! whose log is behind that of a majority isn't elected. A leader that is cut off still considers
//! itself the leader for a while.

use super::entry::Origin;
use super::log::{Leadership, Progress};
use super::{Cluster, ClusterEvent};
use warren_core::command::Command;

/// The time until a leader without quorum steps down.
const STEP_DOWN_MS_MIN: u64 = 300;
const STEP_DOWN_MS_MAX: u64 = 600;
/// The election timeout.
const ELECTION_MS_MIN: u64 = 300;
const ELECTION_MS_MAX: u64 = 1_000;

impl Cluster {
    pub(super) fn majority(&self) -> usize {
        self.managers.len() / 2 + 1
    }

    pub(super) fn are_connected(&self, a: usize, b: usize) -> bool {
        let a = &self.managers[a];
        let b = &self.managers[b];
        a.up && b.up && a.partition == b.partition
    }

    /// Whether a majority of the managers can reach this manager.
    pub(super) fn has_quorum(&self, manager: usize) -> bool {
        (0..self.managers.len()).filter(|other| self.are_connected(manager, *other)).count()
            >= self.majority()
    }

    /// The manager that is the leader and can commit entries.
    pub(super) fn leader(&self) -> Option<usize> {
        (0..self.managers.len()).find(|manager| {
            let lead = self.managers[*manager].lead.as_ref();
            lead.is_some_and(|lead| lead.leader.is_some() && lead.term == self.term)
                && self.has_quorum(*manager)
        })
    }

    /// Elects a leader, if there is none that reaches a majority.
    pub(super) fn elect(&mut self) {
        let has_leader = (0..self.managers.len()).any(|manager| {
            let lead = self.managers[manager].lead.as_ref();
            lead.is_some_and(|lead| lead.term == self.term) && self.has_quorum(manager)
        });
        if has_leader {
            return;
        }

        let candidates: Vec<_> =
            (0..self.managers.len()).filter(|manager| self.can_win(*manager)).collect();
        if candidates.is_empty() {
            return;
        }
        let nth = self.rng.between(0, candidates.len() as u64 - 1);
        self.become_leader(candidates[usize::try_from(nth).unwrap_or(0)]);
    }

    /// Whether a majority would vote for `candidate`: those that it reaches, and whose log isn't
    /// ahead of its own.
    fn can_win(&self, candidate: usize) -> bool {
        let last = self.managers[candidate].last_log_id();
        let grants_vote = |voter: &usize| {
            self.are_connected(candidate, *voter) && self.managers[*voter].last_log_id() <= last
        };
        (0..self.managers.len()).filter(grants_vote).count() >= self.majority()
    }

    fn become_leader(&mut self, manager: usize) {
        self.term += 1;
        for other in 0..self.managers.len() {
            if self.are_connected(manager, other) {
                self.managers[other].term = self.term;
                if self.managers[other].lead.is_some() {
                    self.step_down(other);
                }
            }
        }
        self.check_elected(manager);

        let count = self.managers.len();
        let member = &mut self.managers[manager];
        let fence = member.last() + 1;
        let assumed = Progress { match_index: member.commit_index, commit_index: member.first };
        let mut matched = vec![assumed; count];
        matched[manager].match_index = member.synced;
        member.lead =
            Some(Leadership { term: self.term, matched, resending: false, fence, leader: None });

        // A leader can only commit the entries of earlier terms along with one of its own.
        let _at = self.propose(manager, Origin::Barrier, vec![Command::Checkpoint]);
    }

    /// Ends the leadership of a manager. Its sessions end, and waiting clients get no response.
    pub(super) fn step_down(&mut self, manager: usize) {
        let Some(lead) = self.managers[manager].lead.take() else { return };
        if let Some(leader) = lead.leader {
            self.close_sessions(manager, &leader);
            self.retry_pending_requests(leader);
        }
    }

    /// Makes a leader step down if it still can't reach a quorum.
    pub(super) fn check_majority(&mut self, manager: usize, term: u64) {
        if self.managers[manager].lead.as_ref().is_none_or(|lead| lead.term != term) {
            return;
        }
        if self.has_quorum(manager) {
            self.apply(manager);
        } else {
            self.step_down(manager);
        }
    }

    /// Schedules a leader without quorum to step down, and the others to elect a new one.
    pub(super) fn schedule_step_down(&mut self, manager: usize) {
        if let Some(lead) = &self.managers[manager].lead {
            let term = lead.term;
            let wait = self.rng.span(STEP_DOWN_MS_MIN, STEP_DOWN_MS_MAX);
            self.schedule(wait, ClusterEvent::StepDown { manager, term });
        }
        self.elect_later();
    }

    pub(super) fn elect_later(&mut self) {
        let wait = self.rng.span(ELECTION_MS_MIN, ELECTION_MS_MAX);
        self.schedule(wait, ClusterEvent::Elect);
    }

    /// Crashes a manager. Log entries that are not on its disk are lost. With `torn`, all unsynced
    /// entries are lost.
    pub(super) fn crash(&mut self, manager: usize, torn: bool) {
        let first = self.managers[manager].synced;
        let last = self.managers[manager].last();
        // The kernel may have written entries that were not synced yet.
        let kept = if torn { first } else { self.rng.between(first, last) };
        let member = &mut self.managers[manager];
        // A follower applies entries before they're on its own disk, so its snapshot may be ahead
        // of its log.
        let kept = kept.max(member.snapshot.index);
        member.truncate_after(kept);
        member.synced = kept;

        member.up = false;
        member.incarnation += 1;
        member.applied = member.snapshot.index;
        member.state = member.snapshot.state.clone();
        member.commit_index = member.applied;

        if let Some(leader) = member.lead.take().and_then(|lead| lead.leader) {
            self.reset_sessions(manager);
            self.retry_pending_requests(leader);
        }
        self.elect_later();
    }

    /// Restarts a manager, or restores its connections.
    pub(super) fn restore(&mut self, manager: usize, incarnation: u64) {
        let member = &mut self.managers[manager];
        if member.incarnation != incarnation {
            return;
        }
        member.up = true;
        member.partition = 0;

        // There are no heartbeats here, so a leader has to retransmit its commit index if the next
        // message is lost.
        let commit_index = member.commit_index;
        for leader in 0..self.managers.len() {
            if let Some(lead) = self.managers[leader].lead.as_mut() {
                lead.matched[manager].commit_index = commit_index;
            }
            for to in 0..self.managers.len() {
                self.send_log(leader, to);
            }
        }
        self.elect_later();
    }

    /// Transfers leadership to another manager that has the leader's full log.
    pub(super) fn transfer_leadership(&mut self) {
        let Some(leader) = self.leader() else { return };
        let last_log_id = self.managers[leader].last_log_id();
        let successors: Vec<_> = (0..self.managers.len())
            .filter(|manager| {
                *manager != leader
                    && self.are_connected(leader, *manager)
                    && self.managers[*manager].last_log_id() == last_log_id
            })
            .collect();
        if let Some(successor) = successors.first() {
            self.become_leader(*successor);
        }
    }
}
