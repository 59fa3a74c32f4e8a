//! Adjusts openraft's election timer for what the library doesn't know: that the leader's process
//! has exited, that this manager's disk is full, or that its membership is long out of date.
//!
//! Silence may be a slow disk or a congested link, so a follower normally waits for the leader's
//! lease to expire before its election timeout starts. A refused connection is different: nothing
//! listens at the leader's address, so the follower drops the lease. If it's wrong, that costs at
//! most an election, and only if a majority is wrong too.

use crate::options::Timers;
use crate::shared::Shared;
use crate::types::{Fatal, LogId, NOBODY, TypeConfig, Vote};
use openraft::raft::TransferLeaderRequest;
use openraft::{Instant, RaftState, ServerState};
use std::convert::Infallible;
use std::time::Duration;
use tokio::time::sleep;
use warren_core::id::NodeId;

/// What decides whether this manager may campaign.
#[derive(Clone, Copy, Debug)]
struct ElectionState {
    node: u64,
    vote: Vote,
    /// The time since it heard from a leader or voted.
    silence: Duration,
    /// The last entry of its log.
    last: Option<LogId>,
    is_follower: bool,
    is_voter: bool,
    is_only_voter: bool,
    is_full: bool,
}

/// Runs until it's dropped, or until consensus stops. This manager doesn't campaign before it runs.
pub(crate) async fn run(shared: &Shared) -> Result<Infallible, Fatal> {
    let silence_max = overdue_after(&shared.timers);
    let mut exited_leader_vote = None;
    loop {
        let node = shared.node.0;
        let is_disk_full = shared.is_full();
        let last = shared.last_log();
        let state = shared
            .core
            .with_raft_state(move |raft| ElectionState::new(node, raft, last, is_disk_full))
            .await?;
        let ElectionState { vote, silence, .. } = state;

        let may_campaign = state.may_campaign(&shared.timers);
        shared.core.runtime_config().elect(may_campaign);
        if may_campaign && state.is_only_voter && state.is_follower {
            // A single manager that has restarted needn't wait for the timer.
            let pre_vote = false;
            shared.core.trigger().elect(pre_vote).await?;
        }

        if silence < silence_max {
            sleep(silence_max - silence).await;
            continue;
        }

        if exited_leader_vote != Some(vote) && leader_has_exited(shared, &vote).await {
            // A transfer to nobody ends the lease without starting an election. openraft ignores it
            // if another leader has been elected in the meantime.
            let request = TransferLeaderRequest::new(vote, NOBODY, None);
            let lease_dropped = shared.core.handle_transfer_leader(request).await?.is_ok();
            exited_leader_vote = lease_dropped.then_some(vote);
        }
        sleep(shared.timers.heartbeat).await;
    }
}

impl ElectionState {
    fn new(node: u64, raft: &RaftState<TypeConfig>, last: Option<LogId>, is_full: bool) -> Self {
        let members = &raft.membership_state;
        let mut voters = members.effective().voter_ids().chain(members.committed().voter_ids());
        Self {
            node,
            vote: *raft.vote_ref(),
            silence: raft.vote_last_modified().map_or(Duration::MAX, |at| at.elapsed()),
            last,
            is_follower: raft.server_state == ServerState::Follower,
            is_voter: voters.any(|id| id == node),
            is_only_voter: members.effective().voter_ids().eq([node]),
            is_full,
        }
    }

    /// openraft elects an only voter at once, so elections stay off until there is a reason for
    /// one.
    fn may_campaign(&self, timers: &Timers) -> bool {
        let voted_for = self.vote.leader_id;
        match (self.is_only_voter, self.is_full) {
            // A manager that rejoins with an empty log replays old memberships, and may be the only
            // voter in one. Electing itself would split the cluster. It has then voted for a leader
            // whose entries it hasn't reached.
            (true, _) => {
                voted_for.node_id == self.node
                    || self.last.is_some_and(|last| last.leader_id == voted_for)
            }
            // With a full disk it couldn't write anything as the leader, so it lets the others go
            // first. It still campaigns in the end: it may be the only one with the whole log, and
            // reads need a leader too.
            (false, true) => self.is_voter && self.silence >= timers.election_max() * 2,
            (false, false) => self.is_voter && self.silence >= overdue_after(timers),
        }
    }
}

/// The silence after which a heartbeat is overdue. It's shorter than any election timeout.
fn overdue_after(timers: &Timers) -> Duration {
    timers.heartbeat * 3 / 2
}

/// Whether `vote` is for another manager that leads, and its machine refuses connections.
async fn leader_has_exited(shared: &Shared, vote: &Vote) -> bool {
    let leader = NodeId(vote.leader_id.node_id);
    if !vote.committed || leader == shared.node {
        return false;
    }
    let Some(address) = shared.address(leader.0) else { return false };

    let exited = !shared.peers.listens(leader, &address, shared.timers.heartbeat).await;
    if exited {
        tracing::info!(%leader, address, "the leader is silent, and nobody listens at its address");
    }
    exited
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::TIMERS;

    fn follower_of(leader: Vote, silence: Duration) -> ElectionState {
        ElectionState {
            node: 1,
            vote: leader,
            silence,
            last: Some(LogId::new(leader.leader_id, 9)),
            is_follower: true,
            is_voter: true,
            is_only_voter: false,
            is_full: false,
        }
    }

    #[test]
    fn node_with_full_disk_campaigns_last() {
        let after = |silence| follower_of(Vote::new_committed(3, 2), silence);
        let full = |silence| ElectionState { is_full: true, ..after(silence) };
        assert!(after(TIMERS.response_timeout()).may_campaign(&TIMERS));
        assert!(!full(TIMERS.election_max()).may_campaign(&TIMERS));
        assert!(full(TIMERS.election_max() * 2).may_campaign(&TIMERS));
    }

    #[test]
    fn only_voter_campaigns_unless_it_is_replaying_an_old_membership() {
        let follower = follower_of(Vote::new_committed(3, 2), Duration::MAX);
        let left_alone = ElectionState { is_only_voter: true, is_full: true, ..follower };
        assert!(left_alone.may_campaign(&TIMERS));
        assert!(ElectionState { vote: Vote::new(4, 1), ..left_alone }.may_campaign(&TIMERS));
        assert!(
            !ElectionState { vote: Vote::new_committed(7, 3), ..left_alone }.may_campaign(&TIMERS)
        );
    }
}
