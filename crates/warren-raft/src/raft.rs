//! A manager's handle to the replicated state.

use crate::contacts::Silence;
use crate::error::{MembershipError, ProposeError, ReceiveError, TransferError};
use crate::incarnation::DuplicateNode;
use crate::leader_transfer;
use crate::metrics;
use crate::network;
use crate::proposal::{BATCH_BYTES_MAX, BATCH_COMMANDS_MAX, Proposal};
use crate::shared::{Leadership, Shared, not_leader};
use crate::transport::Rpc;
use crate::types::{CommandResults, Peer};
use openraft::errors::{ClientWriteError, InitializeError, LinearizableReadError, RaftError};
use openraft::{ChangeMembers, ReadPolicy};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, timeout_at};
use warren_core::State;
use warren_core::command::{Applied, Command, Record, Rejection};
use warren_core::id::{LogIndex, NodeId};
use warren_core::time::ClusterTime;

/// A manager that lags by at most this many entries counts as caught up. Under load, a follower is
/// always a few entries behind, and one message carries this many.
const CAUGHT_UP_MAX: u64 = 256;

/// A manager's handle to the replicated state. It is cheap to clone, and all clones are the same
/// manager.
#[derive(Clone)]
pub struct Raft {
    pub(crate) shared: Arc<Shared>,
}

/// The Raft status of a manager.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Status {
    /// This manager.
    pub node: NodeId,
    /// The engine of its log: `redb`, `sled` or `memory`.
    pub store: &'static str,
    /// The current term.
    pub term: u64,
    /// The leader, as far as this manager knows.
    pub leadership: Leadership,
    /// The last entry in the local log.
    pub last: LogIndex,
    /// The last entry that is applied here.
    pub applied: LogIndex,
    /// The last entry of the newest local snapshot. 0 if there is none.
    pub snapshot: LogIndex,
    /// The last entry that was purged from the local log. 0 if none was.
    pub purged: LogIndex,
    /// The voters, with their addresses.
    pub voters: BTreeMap<NodeId, String>,
    /// The learners (non-voting managers), with their addresses.
    pub learners: BTreeMap<NodeId, String>,
    /// The target voters of a membership change that a leader started and did not finish. To finish
    /// it, set these voters.
    pub changing: Option<BTreeSet<NodeId>>,
    /// The last log entry that each other manager has acknowledged. Empty unless this manager
    /// leads.
    pub followers: BTreeMap<NodeId, LogIndex>,
    /// The managers that the leader can't reach. Without a leader, those that this manager can't
    /// reach.
    pub silent: BTreeMap<NodeId, Silence>,
    /// The storage fault, if there is one. The manager then stops.
    pub fault: Option<String>,
    /// Why this manager accepts no changes now, if its disk is too full. The manager continues.
    pub full: Option<String>,
}

impl Status {
    /// The managers that have caught up, voters included. Empty unless this manager leads.
    #[must_use]
    pub fn caught_up(&self) -> BTreeSet<NodeId> {
        // In a young cluster, even an empty log is near the end, so the follower must also be
        // accepting entries.
        let threshold = self.last.0.saturating_sub(CAUGHT_UP_MAX).max(1);
        let near = self.followers.iter().filter(|(_, matched)| matched.0 >= threshold);
        near.map(|(node, _)| *node).filter(|node| !self.silent.contains_key(node)).collect()
    }
}

impl Raft {
    /// Creates a cluster with this manager as its only voter. The other managers reach it at
    /// `address`.
    ///
    /// # Errors
    /// There is already a cluster, or the log cannot be written.
    pub async fn init_single(&self, address: &str) -> Result<(), MembershipError> {
        let peer = Peer { address: address.to_owned() };
        let members = BTreeMap::from([(self.shared.node.0, peer)]);
        match self.shared.core.initialize(members).await {
            Ok(()) => Ok(()),
            Err(RaftError::APIError(InitializeError::NotAllowed(_))) => {
                Err(MembershipError::AlreadyInitialised)
            }
            Err(RaftError::APIError(error)) => Err(MembershipError::Refused(error.to_string())),
            Err(RaftError::Fatal(fatal)) => Err(self.shared.fatal(&fatal).into()),
        }
    }

    /// Whether this data directory already has a cluster.
    ///
    /// # Errors
    /// This manager is stopping.
    pub async fn is_initialised(&self) -> Result<bool, ProposeError> {
        let initialised = self.shared.core.is_initialized().await;
        initialised.map_err(|fatal| self.shared.fatal(&fatal))
    }

    /// Proposes `commands`, and waits until they are applied here. They go into one log entry, in
    /// order, without other callers' commands between them. Each is accepted or rejected on its
    /// own. A result means that they are durable on a quorum.
    ///
    /// # Errors
    /// See [`ProposeError`], which tells whether the commands may have been applied.
    pub async fn propose(
        &self,
        commands: Vec<Command>,
    ) -> Result<Vec<Result<Applied, Rejection>>, ProposeError> {
        let outcomes = self.propose_with_metrics(commands).await?.into_iter();
        Ok(outcomes.map(|outcome| outcome.map(|(applied, _)| applied)).collect())
    }

    /// Proposes one command, like [`Self::propose`]. It also returns what the command changed, as
    /// it was right after the command.
    ///
    /// # Errors
    /// See [`Self::propose`].
    pub async fn write(
        &self,
        command: Command,
    ) -> Result<Result<(Applied, Option<Record>), Rejection>, ProposeError> {
        let outcome = self.propose_with_metrics(vec![command]).await?.pop();
        // Each command has an outcome. If it were missing, the result would be unknown.
        outcome.ok_or(ProposeError::CutOff)
    }

    async fn propose_with_metrics(
        &self,
        commands: Vec<Command>,
    ) -> Result<CommandResults, ProposeError> {
        let started = Instant::now();
        let response = self.propose_until(commands, started + self.shared.timers.propose).await;
        let outcome = match &response {
            Ok(_) => "ok",
            Err(error) => error.outcome(),
        };
        metrics::proposed(outcome, started.elapsed());
        response
    }

    async fn propose_until(
        &self,
        commands: Vec<Command>,
        deadline: Instant,
    ) -> Result<CommandResults, ProposeError> {
        if commands.is_empty() {
            return Ok(Vec::new());
        }
        let bytes = encoded_bytes(&commands);
        if bytes > BATCH_BYTES_MAX || commands.len() > BATCH_COMMANDS_MAX {
            return Err(ProposeError::TooLarge {
                bytes,
                commands: commands.len(),
                bytes_max: BATCH_BYTES_MAX,
                commands_max: BATCH_COMMANDS_MAX,
            });
        }

        // The semaphore bounds the queue in bytes, and the channel bounds it in proposals.
        let permits = u32::try_from(bytes).map_err(|_| ProposeError::Overloaded)?;
        let space = Arc::clone(&self.shared.queue_space)
            .try_acquire_many_owned(permits)
            .map_err(|_| ProposeError::Overloaded)?;

        let (reply, response) = oneshot::channel();
        let proposal = Proposal { commands, bytes, reply, _space: space };
        self.shared.proposals.try_send(proposal).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => ProposeError::Overloaded,
            mpsc::error::TrySendError::Closed(_) => self.shared.stopped(),
        })?;

        match timeout_at(deadline, response).await {
            Ok(Ok(response)) => response,
            Ok(Err(_)) => Err(self.shared.unknown_outcome_error()),
            Err(_) => Err(ProposeError::Timeout),
        }
    }

    /// Watches the locally applied state. On a follower, or without [`Self::barrier`], it may be
    /// stale.
    #[must_use]
    pub fn state(&self) -> watch::Receiver<Arc<State>> {
        self.shared.state.clone()
    }

    /// Watches who the leader is.
    #[must_use]
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.shared.leadership.clone()
    }

    /// The current cluster time. On the leader, it advances. On other managers, it is the time of
    /// the last applied entry.
    #[must_use]
    pub fn now(&self) -> ClusterTime {
        self.shared.now(Instant::now())
    }

    /// Waits until [`Self::state`] has everything that was acknowledged anywhere before this call.
    /// A read after it is linearizable. This costs a round of heartbeats, but no disk write.
    ///
    /// # Errors
    /// This manager isn't the leader, or no quorum responds in time.
    pub async fn barrier(&self) -> Result<(), ProposeError> {
        let deadline = Instant::now() + self.shared.timers.propose;
        loop {
            let read = self.shared.core.ensure_linearizable(ReadPolicy::ReadIndex);
            let result = timeout_at(deadline, read).await;
            match result.map_err(|_| ProposeError::Timeout)? {
                Ok(_) => return Ok(()),
                // The round has only as much time as the leader's lease, so it may fail first and
                // then succeed.
                Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_))) => {}
                Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(forward))) => {
                    return Err(not_leader(forward));
                }
                Err(RaftError::Fatal(fatal)) => return Err(self.shared.fatal(&fatal)),
            }
        }
    }

    /// An upper bound on the age of [`Self::state`]. The state has every change that was
    /// acknowledged longer ago than this. Absent if this manager hasn't heard from a leader since
    /// it started.
    #[must_use]
    pub fn age(&self) -> Option<Duration> {
        let applied = self.shared.applied();
        self.shared.peers.freshness().age(Instant::now(), applied)
    }

    /// Whether [`Self::state`] may be more than a few seconds old: this manager has just started,
    /// is replaying the log, or has lost the leader. The state may then predate the join or
    /// promotion of the current leader.
    #[must_use]
    pub fn is_stale(&self) -> bool {
        self.age().is_none_or(|age| age > self.shared.timers.election_max() * 4)
    }

    /// The Raft status of this manager.
    #[must_use]
    pub fn status(&self) -> Status {
        let raft = self.shared.metrics();
        let index = |id: Option<crate::types::LogId>| LogIndex(id.map_or(0, |id| id.index));

        let membership = raft.membership_config.membership();
        let voter_ids: BTreeSet<u64> = membership.voter_ids().collect();
        let (voters, learners): (BTreeMap<_, _>, BTreeMap<_, _>) = membership
            .nodes()
            .map(|(id, peer)| (NodeId(*id), peer.address.clone()))
            .partition(|(id, _)| voter_ids.contains(&id.0));
        // During joint consensus, the last configuration is the target.
        let changing = match membership.get_joint_config().as_slice() {
            [_, .., target] => Some(target.iter().copied().map(NodeId).collect()),
            _ => None,
        };

        let followers = raft
            .replication
            .iter()
            .flatten()
            .filter(|(id, _)| **id != raft.id)
            .map(|(id, matched)| (NodeId(*id), index(*matched)))
            .collect();

        let mut silent = self.shared.peers.contacts().silent(Instant::now());
        // This leaves out removed managers, and lost ones that no longer have an address.
        let has_address = |peer: &Peer| !peer.address.is_empty();
        silent.retain(|node, _| membership.get_node(&node.0).is_some_and(has_address));

        Status {
            node: self.shared.node,
            store: self.shared.store,
            term: raft.current_term,
            leadership: *self.shared.leadership.borrow(),
            last: LogIndex(raft.last_log_index.unwrap_or(0)),
            applied: index(raft.last_applied),
            snapshot: index(raft.snapshot),
            purged: index(raft.purged),
            voters,
            learners,
            changing,
            followers,
            silent,
            fault: self.shared.faults.fault().map(|fault| fault.to_string()),
            full: self.shared.full().as_ref().map(ToString::to_string),
        }
    }

    /// Adds a learner, or changes the address of a known manager, voter or not. It returns when the
    /// change is committed. [`Status::followers`] shows when a new manager has caught up.
    ///
    /// # Errors
    /// This manager isn't the leader, or the change was not committed in time.
    pub async fn add_learner(&self, node: NodeId, address: &str) -> Result<(), MembershipError> {
        let peer = Peer { address: address.to_owned() };
        self.change(ChangeMembers::SetNodes(BTreeMap::from([(node.0, peer)]))).await
    }

    /// Changes the voters to exactly `voters`. Each must already be a voter or a learner. A voter
    /// that is not in the new set is removed from the cluster.
    ///
    /// # Errors
    /// This manager isn't the leader, another change is in progress, or it was not committed in
    /// time.
    pub async fn set_voters(&self, voters: &BTreeSet<NodeId>) -> Result<(), MembershipError> {
        let ids: BTreeSet<u64> = voters.iter().map(|node| node.0).collect();
        self.change(ChangeMembers::ReplaceAllVoters(ids)).await
    }

    /// Removes a manager, voter or learner. A leader does not remove itself: it transfers
    /// leadership, and the next leader removes it.
    ///
    /// # Errors
    /// This manager isn't the leader, it is the one to be removed, another change is in progress,
    /// or it was not committed in time.
    pub async fn remove(&self, node: NodeId) -> Result<(), MembershipError> {
        if node == self.shared.node {
            let why = format!(
                "{node} is the leader: transfer leadership first, then ask the next leader to remove it"
            );
            return Err(MembershipError::Refused(why));
        }

        let ids = BTreeSet::from([node.0]);
        let is_voter = self.status().voters.contains_key(&node);
        let change = if is_voter {
            ChangeMembers::RemoveVoters(ids)
        } else {
            ChangeMembers::RemoveNodes(ids)
        };
        self.change(change).await
    }

    /// Transfers leadership to another voter that has caught up, and returns the new leader. This
    /// normally takes milliseconds. Writes in flight are completed, and new ones fail with
    /// [`ProposeError::NotLeader`]. The proposer also does this when it shuts down.
    ///
    /// # Errors
    /// See [`TransferError`]. After an error, this manager may still be the leader.
    pub async fn transfer_leader(&self) -> Result<NodeId, TransferError> {
        leader_transfer::transfer_leader(&self.shared).await
    }

    /// Why this manager must stop, as soon as another manager has reported it: its data directory
    /// is in use twice, or is an old copy. The caller must then stop this manager.
    #[must_use]
    pub fn duplicate(&self) -> watch::Receiver<Option<DuplicateNode>> {
        self.shared.peers.duplicate()
    }

    /// Handles a message from another manager and returns the bytes of the response.
    ///
    /// # Errors
    /// The message cannot be read.
    pub async fn receive(&self, rpc: Rpc, body: &[u8]) -> Result<Vec<u8>, ReceiveError> {
        network::receive(&self.shared, rpc, body).await
    }

    async fn change(&self, change: ChangeMembers<u64, Peer>) -> Result<(), MembershipError> {
        let deadline = Instant::now() + self.shared.timers.propose;
        let change = self.shared.core.change_membership(change, false);
        match timeout_at(deadline, change).await.map_err(|_| ProposeError::Timeout)? {
            Ok(_) => Ok(()),
            Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(error))) => {
                Err(MembershipError::Refused(error.to_string()))
            }
            Err(RaftError::APIError(ClientWriteError::PreconditionFailed(error))) => {
                Err(MembershipError::Refused(error.to_string()))
            }
            Err(RaftError::APIError(ClientWriteError::LogEntryDiscarded(_))) => {
                Err(self.shared.unknown_outcome_error().into())
            }
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(forward))) => {
                Err(not_leader(forward).into())
            }
            Err(RaftError::Fatal(fatal)) => Err(self.shared.fatal(&fatal).into()),
        }
    }
}

/// The size of the commands in a log entry, without building the entry.
fn encoded_bytes(commands: &[Command]) -> usize {
    // Commands are plain values, so they can always be encoded. If one could not, it would be
    // refused as too large.
    warren_core::codec::encode(commands).map_or(usize::MAX, |bytes| bytes.len())
}
