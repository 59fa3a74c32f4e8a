//! The state that a manager's tasks share, and the leadership derived from it.

use crate::clock::Clock;
use crate::error::{FaultCell, Leader, ProposeError, StorageFault};
use crate::options::Timers;
use crate::proposal::Proposal;
use crate::rpc::PeerRpc;
use crate::snapshot_chunk::PartialSnapshot;
use crate::state_machine::StateMachine;
use crate::types::{Fatal, LeaderId, LogId, Metrics, TypeConfig};
use openraft::async_runtime::WatchReceiver;
use openraft::errors::ForwardToLeader;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::time::Instant;
use warren_core::State;
use warren_core::id::NodeId;
use warren_core::time::ClusterTime;

pub(crate) type Core = openraft::Raft<TypeConfig, StateMachine>;

/// The state that a manager's tasks share.
pub(crate) struct Shared {
    pub(crate) node: NodeId,
    pub(crate) store: &'static str,
    pub(crate) timers: Timers,
    pub(crate) core: Core,
    pub(crate) peers: PeerRpc,
    pub(crate) partial_snapshot: Mutex<PartialSnapshot>,
    pub(crate) proposals: mpsc::Sender<Proposal>,
    /// The free space in the queue of proposals, in bytes.
    pub(crate) queue_space: Arc<Semaphore>,
    pub(crate) state: watch::Receiver<Arc<State>>,
    pub(crate) leadership: watch::Receiver<Leadership>,
    pub(crate) clock: Mutex<Clock>,
    pub(crate) faults: FaultCell,
    /// Why this manager accepts no changes: the disk was too full when the proposer last checked.
    pub(crate) full: Mutex<Option<StorageFault>>,
}

/// The leader, as far as this manager knows.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Leadership {
    /// There is no known leader: an election is in progress, or this manager has lost contact.
    #[default]
    None,
    /// This manager is the leader, everything committed before its term is applied here, and a
    /// quorum is responding.
    Leader {
        /// The term. An action that started in one term must not finish in another.
        term: u64,
    },
    /// Another manager is the leader.
    Follower {
        /// The leader.
        leader: NodeId,
    },
}

impl Shared {
    pub(crate) fn now(&self, now: Instant) -> ClusterTime {
        let committed = self.state.borrow().time();
        // Lock poisoning is harmless: a clock is a few plain numbers, which are replaced as a
        // whole.
        self.clock.lock().unwrap_or_else(PoisonError::into_inner).at(committed, now)
    }

    pub(crate) fn metrics(&self) -> Metrics {
        self.core.metrics().borrow_watched().clone()
    }

    /// Waits at most `timeout` for openraft's metrics to meet a condition, and returns whether they
    /// do.
    pub(crate) async fn wait_until(
        &self,
        timeout: Duration,
        condition: impl Fn(&Metrics) -> bool + Send,
    ) -> bool {
        self.core.wait(Some(timeout)).metrics(condition, "a condition").await.is_ok()
    }

    /// The address of a manager according to the membership.
    pub(crate) fn address(&self, node: u64) -> Option<String> {
        let raft = self.core.metrics();
        raft.borrow_watched().membership_config.get_node(&node).map(|peer| peer.address.clone())
    }

    /// The last entry of the local log.
    pub(crate) fn last_log(&self) -> Option<LogId> {
        self.core.data_metrics().borrow_watched().last_log
    }

    /// The last entry that is applied here. 0 if there is none.
    pub(crate) fn applied(&self) -> u64 {
        self.core.metrics().borrow_watched().last_applied.map_or(0, |id| id.index)
    }

    /// Why this manager accepts no changes, if its disk is too full.
    pub(crate) fn full(&self) -> MutexGuard<'_, Option<StorageFault>> {
        self.full.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn is_full(&self) -> bool {
        self.full().is_some()
    }

    /// The error for proposals after this manager has stopped.
    pub(crate) fn stopped(&self) -> ProposeError {
        self.faults.fault().map_or(ProposeError::Stopped, ProposeError::Storage)
    }

    /// The error for a change whose result is unknown.
    pub(crate) fn unknown_outcome_error(&self) -> ProposeError {
        self.faults.fault().map_or(ProposeError::CutOff, ProposeError::Storage)
    }

    pub(crate) fn fatal(&self, fatal: &Fatal) -> ProposeError {
        tracing::debug!(error = %fatal, "consensus has stopped");
        self.stopped()
    }
}

pub(crate) fn is_only_voter(raft: &Metrics) -> bool {
    raft.membership_config.voter_ids().eq([raft.id])
}

/// Whether an entry that this manager wrote in the current term is applied, and so everything
/// committed before it.
pub(crate) fn has_applied_own_entry(raft: &Metrics) -> bool {
    let own = LeaderId { term: raft.current_term, node_id: raft.id };
    raft.last_applied.is_some_and(|id| id.leader_id == own)
}

/// The leader according to openraft's metrics. `has_lease` is whether a quorum has recently
/// responded to this manager.
pub(crate) fn leadership(raft: &Metrics, has_lease: bool) -> Leadership {
    let term = raft.current_term;
    match raft.current_leader {
        Some(leader) if leader != raft.id => Leadership::Follower { leader: NodeId(leader) },
        Some(_) if has_lease && has_applied_own_entry(raft) => Leadership::Leader { term },
        Some(_) | None => Leadership::None,
    }
}

pub(crate) fn not_leader(forward: ForwardToLeader<TypeConfig>) -> ProposeError {
    let leader = forward.leader_id.map(|id| Leader {
        node: NodeId(id),
        address: forward.leader_node.map(|peer| peer.address).unwrap_or_default(),
    });
    ProposeError::NotLeader { leader }
}
