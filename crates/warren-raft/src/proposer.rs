//! The task behind a [`crate::Raft`] handle. It batches proposals into log entries, tracks the
//! leader, runs the cluster clock, requests snapshots, and shuts down gracefully.

use crate::dir;
use crate::error::{ProposeError, StorageFault, TransferError};
use crate::heartbeat;
use crate::leader_transfer;
use crate::log_store::LogStore;
use crate::metrics;
use crate::options::{SnapshotPolicy, StoreKind};
use crate::proposal::{BATCH_COMMANDS_MAX, Proposal, fail_all, send_reply, take_batch};
use crate::shared::{
    Leadership, Shared, has_applied_own_entry, is_only_voter, leadership, not_leader,
};
use crate::types::{
    Batch, CommandResults, LogId, Metrics, MetricsReceiver, NOBODY, TypeConfig, Vote,
};
use crate::watchdog;
use futures::future::BoxFuture;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::ClientWriteError;
use openraft::impls::ProgressResponder;
use openraft::raft::{ClientWriteResult, VoteRequest};
use openraft::type_config::alias::OneshotReceiverOf;
use openraft::{Instant as _, ServerState};
use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::{Arc, PoisonError};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval, timeout};
use tokio_util::sync::CancellationToken;
use warren_core::time::WallTime;

/// The maximum number of entries in flight: one is being written while the next is replicated. With
/// more, each entry would only be smaller.
const IN_FLIGHT_MAX: usize = 2;

/// How often the proposer updates the clock and the metrics, and checks whether a snapshot is due.
/// The clock needs this at least every two seconds.
const TICK: Duration = Duration::from_millis(250);

/// The delay between attempts by a leader with a full disk to transfer leadership. It is short,
/// because all writes are refused meanwhile. An attempt that finds nobody costs one message to each
/// manager.
const TRANSFER_RETRY_DELAY: Duration = Duration::from_secs(2);

/// How long a shutdown waits for entries in flight, and for files to be closed.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// The task behind a [`crate::Raft`] handle. Unless it runs, nothing is written and there is no
/// leader.
pub struct Proposer {
    pub(crate) shared: Arc<Shared>,
    pub(crate) queue: mpsc::Receiver<Proposal>,
    pub(crate) leadership: watch::Sender<Leadership>,
    pub(crate) log: LogStore,
    pub(crate) released: watch::Receiver<()>,
    pub(crate) store: StoreKind,
    pub(crate) path: PathBuf,
    pub(crate) snapshots: SnapshotPolicy,
}

/// Why the loop wakes up.
enum Wakeup {
    Stop,
    Metrics { open: bool },
    Proposals { open: bool },
    Replied,
    Tick,
}

/// The events that the loop waits for, besides proposals and their responses.
struct Signals {
    shutdown: CancellationToken,
    raft: MetricsReceiver,
    tick: Interval,
}

/// The state of the loop between events.
#[derive(Default)]
struct Progress {
    waiting: VecDeque<Proposal>,
    in_flight: JoinSet<()>,
    /// When a quorum last responded to this leader, or when it was elected. Absent if this manager
    /// doesn't lead.
    last_quorum_ack: Option<Instant>,
    /// The bytes that had been written to the log when the last snapshot was requested.
    snapshot_bytes: u64,
    /// The last entry of the last requested snapshot.
    snapshot_index: u64,
    /// The attempt to transfer leadership because the disk is full. There is at most one.
    transfer: JoinSet<()>,
    /// The earliest time of the next attempt.
    next_transfer_at: Option<Instant>,
}

impl Proposer {
    /// Runs until `shutdown`, or until durable state fails. When it returns, the files are closed
    /// and the directory is free.
    ///
    /// # Errors
    /// The storage fault that stopped it. The node cannot continue: exit and show the error.
    pub fn run(self, shutdown: CancellationToken) -> BoxFuture<'static, Result<(), StorageFault>> {
        // Boxed for the same reason as `start`.
        Box::pin(self.run_until(shutdown))
    }

    async fn run_until(mut self, shutdown: CancellationToken) -> Result<(), StorageFault> {
        let mut tick = interval(TICK);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let raft = self.shared.core.metrics();
        let mut signals = Signals { shutdown, raft, tick };

        let shared = Arc::clone(&self.shared);
        let mut timers = JoinSet::new();
        timers.spawn(
            async move { tokio::try_join!(watchdog::run(&shared), heartbeat::run(&shared)) },
        );

        let mut progress = Progress::default();
        loop {
            match next_wakeup(&mut signals, &mut self.queue, &mut progress).await {
                Wakeup::Stop
                | Wakeup::Metrics { open: false }
                | Wakeup::Proposals { open: false } => {
                    break;
                }
                Wakeup::Metrics { open: true } => {
                    let raft = signals.raft.borrow_and_update().clone();
                    if let Err(fatal) = &raft.running_state {
                        tracing::error!(error = %fatal, "consensus has stopped");
                        break;
                    }
                    self.update_leadership(&raft, &mut progress);
                    let members = raft.membership_config.membership();
                    self.shared.peers.retain(|node| members.get_node(&node).is_some());
                }
                Wakeup::Tick => {
                    let raft = self.shared.metrics();
                    self.update_leadership(&raft, &mut progress);
                    self.step_down(&raft, &progress).await;
                    self.transfer_on_full_disk(&raft, &mut progress);
                    self.update_metrics(&raft);
                    self.request_snapshot(&raft, &mut progress).await;
                }
                Wakeup::Proposals { open: true } | Wakeup::Replied => {}
            }
            self.write(&mut progress).await;
        }

        self.shared.core.runtime_config().elect(false);
        timers.shutdown().await;
        self.stop(progress).await
    }

    fn update_leadership(&self, raft: &Metrics, progress: &mut Progress) {
        let now = Instant::now();
        let is_leader = raft.state == ServerState::Leader;
        let quorum_acked_at = if is_leader && is_only_voter(raft) {
            Some(now)
        } else {
            raft.last_quorum_acked.and_then(|at| now.checked_sub(at.elapsed()))
        };
        // Never move it backwards. A new leader without an acknowledgement counts from now.
        progress.last_quorum_ack =
            is_leader.then(|| quorum_acked_at.max(progress.last_quorum_ack).unwrap_or(now));

        if let Some(quorum_acked_at) = quorum_acked_at
            && has_applied_own_entry(raft)
        {
            let index = |id: Option<LogId>| id.map_or(0, |id| id.index);
            let committed = index(raft.local_committed);
            let applied = index(raft.last_applied);
            self.shared.peers.freshness().record_quorum_ack(quorum_acked_at, committed, applied);
        }

        let has_lease =
            quorum_acked_at.is_some_and(|at| now < at + self.shared.timers.election_min);
        let current = leadership(raft, has_lease);
        self.leadership.send_if_modified(|published| {
            let changed = *published != current;
            if changed {
                tracing::info!(from = ?published, to = ?current, "leadership changed");
                self.set_clock(current, now);
                *published = current;
            }
            changed
        });

        // The clock must be read regularly, or it loses time.
        self.shared.now(now);
    }

    /// Steps down if no quorum has responded for a long time (CheckQuorum). The others may still
    /// hear this leader, and would then never elect another one. openraft only stops accepting
    /// writes, and keeps retrying those it has.
    async fn step_down(&self, raft: &Metrics, progress: &Progress) {
        if progress
            .last_quorum_ack
            .is_none_or(|at| at.elapsed() < self.shared.timers.election_max() * 2)
        {
            return;
        }

        tracing::warn!(term = raft.current_term, "no majority responds, stepping down");
        // After this vote, any candidate of the next term can still get the vote of this manager.
        let vote = Vote::new(raft.current_term + 1, NOBODY);
        let request = VoteRequest::new(vote, Some(LogId::new(vote.leader_id, 0)));
        if timeout(TICK, self.shared.core.vote(request)).await.is_err() {
            tracing::debug!("consensus is busy, trying again");
        }
    }

    /// Transfers leadership to a manager that has free space if this leader's disk is full. Until
    /// then, it refuses every write.
    fn transfer_on_full_disk(&self, raft: &Metrics, progress: &mut Progress) {
        let fault = self.check_space().err();
        let full = fault.is_some();
        *self.shared.full() = fault;

        // Reap the previous attempt if it has finished.
        while progress.transfer.try_join_next().is_some() {}
        let is_leader = raft.state == ServerState::Leader;
        let now = Instant::now();
        let too_soon = progress.next_transfer_at.is_some_and(|at| now < at);
        if !full || !is_leader || is_only_voter(raft) || too_soon || !progress.transfer.is_empty() {
            return;
        }

        progress.next_transfer_at = Some(now + TRANSFER_RETRY_DELAY);
        let shared = Arc::clone(&self.shared);
        progress
            .transfer
            .spawn(async move { leader_transfer::transfer_on_full_disk(&shared).await });
    }

    fn set_clock(&self, leadership: Leadership, now: Instant) {
        let committed = self.shared.state.borrow().time();
        let mut clock = self.shared.clock.lock().unwrap_or_else(PoisonError::into_inner);
        match leadership {
            Leadership::Leader { .. } => clock.lead(committed, now),
            Leadership::Follower { .. } | Leadership::None => clock.follow(),
        }
    }

    fn update_metrics(&self, raft: &Metrics) {
        let index = |id: Option<LogId>| id.map_or(0, |id| id.index);
        let leading = matches!(*self.leadership.borrow(), Leadership::Leader { .. });
        let last = raft.last_log_index.unwrap_or(0);
        let applied = index(raft.last_applied);
        let snapshot = index(raft.snapshot);
        metrics::position(raft.current_term, last, applied, snapshot, leading);
        if let Some(free) = dir::free_bytes(&self.path) {
            metrics::warren_raft_disk_free_bytes().set(free as f64);
        }
    }

    /// Requests a snapshot if the log has grown enough and the disk has room for one.
    async fn request_snapshot(&self, raft: &Metrics, progress: &mut Progress) {
        let applied = raft.last_applied.map_or(0, |id| id.index);
        let since = raft.snapshot.map_or(0, |id| id.index).max(progress.snapshot_index);
        let bytes = self.log.written_bytes();
        let enough_entries = applied.saturating_sub(since) >= self.snapshots.entries;
        let enough_bytes = bytes - progress.snapshot_bytes >= self.snapshots.bytes;
        let due = enough_entries || (enough_bytes && applied > since);
        if !due || self.check_space().is_err() {
            return;
        }

        if self.shared.core.trigger().snapshot().await.is_ok() {
            progress.snapshot_index = applied;
            progress.snapshot_bytes = bytes;
        }
    }

    fn check_space(&self) -> Result<(), StorageFault> {
        match &self.store {
            StoreKind::Redb | StoreKind::Sled => dir::check_space(&self.path),
            #[cfg(any(test, feature = "testing"))]
            StoreKind::Memory(disk) if disk.is_full() => {
                let error = std::io::ErrorKind::StorageFull.into();
                Err(dir::io_fault("write to", &self.path, error))
            }
            #[cfg(any(test, feature = "testing"))]
            StoreKind::Memory(_) => Ok(()),
        }
    }

    /// Writes the waiting proposals to the log, as far as [`IN_FLIGHT_MAX`] allows.
    async fn write(&self, progress: &mut Progress) {
        while progress.in_flight.len() < IN_FLIGHT_MAX && !progress.waiting.is_empty() {
            let proposals = take_batch(&mut progress.waiting);
            // The batch is empty if all of its callers have stopped waiting.
            if proposals.is_empty() {
                continue;
            }
            if let Err(fault) = self.check_space() {
                fail_all(proposals, &ProposeError::Storage(fault));
                continue;
            }

            let mut commands = Vec::new();
            let mut callers = Vec::new();
            for mut proposal in proposals {
                callers.push(Caller {
                    command_count: proposal.commands.len(),
                    reply: proposal.reply,
                    _space: proposal._space,
                });
                commands.append(&mut proposal.commands);
            }
            metrics::warren_raft_batch_commands().record(commands.len() as f64);

            let at = self.shared.now(Instant::now());
            let batch = Batch { at, wall: wall_now(), commands };
            let (responder, written) = ProgressResponder::complete_only();
            match self.shared.core.client_write_ff(batch, Some(responder)).await {
                Ok(()) => {
                    let shared = Arc::clone(&self.shared);
                    progress.in_flight.spawn(reply_to_callers(shared, written, callers));
                }
                Err(fatal) => {
                    let error = self.shared.fatal(&fatal);
                    for caller in callers {
                        send_reply(caller.reply, Err(error.clone()));
                    }
                }
            }
        }
    }

    async fn stop(mut self, mut progress: Progress) -> Result<(), StorageFault> {
        self.leadership.send_replace(Leadership::None);
        self.set_clock(Leadership::None, Instant::now());

        // Fail the proposals that never reached the log.
        self.queue.close();
        while let Ok(proposal) = self.queue.try_recv() {
            progress.waiting.push_back(proposal);
        }
        fail_all(progress.waiting.into(), &self.shared.stopped());

        progress.transfer.shutdown().await;
        match leader_transfer::transfer_leader(&self.shared).await {
            Ok(_) | Err(TransferError::NotLeader | TransferError::Alone) => {}
            Err(error @ TransferError::NotTaken { .. }) => {
                tracing::warn!(error = %error, "leadership was not transferred before the shutdown");
            }
        }

        let drain = timeout(SHUTDOWN_TIMEOUT, async {
            while progress.in_flight.join_next().await.is_some() {}
        });
        if drain.await.is_err() {
            tracing::warn!("entries in flight were given up");
        }
        if let Err(error) = self.shared.core.shutdown().await {
            tracing::warn!(error = %error, "consensus did not stop cleanly");
        }

        // `released` closes once the last clone of the log is dropped and its files are closed.
        let Self { log, mut released, shared, .. } = self;
        drop(log);
        if timeout(SHUTDOWN_TIMEOUT, released.changed()).await.is_err() {
            tracing::warn!("the log is still in use");
        }
        match shared.faults.fault() {
            Some(fault) => Err(fault),
            None => Ok(()),
        }
    }
}

async fn next_wakeup(
    signals: &mut Signals,
    queue: &mut mpsc::Receiver<Proposal>,
    progress: &mut Progress,
) -> Wakeup {
    let wants_proposals = progress.in_flight.len() < IN_FLIGHT_MAX && progress.waiting.is_empty();
    let mut arrived = Vec::new();
    let event = tokio::select! {
        biased;
        () = signals.shutdown.cancelled() => Wakeup::Stop,
        changed = signals.raft.changed() => Wakeup::Metrics { open: changed.is_ok() },
        Some(_) = progress.in_flight.join_next() => Wakeup::Replied,
        _ = signals.tick.tick() => Wakeup::Tick,
        count = queue.recv_many(&mut arrived, BATCH_COMMANDS_MAX), if wants_proposals => {
            Wakeup::Proposals { open: count > 0 }
        }
    };
    progress.waiting.extend(arrived);
    event
}

/// A caller whose commands are part of an entry in flight.
struct Caller {
    command_count: usize,
    reply: oneshot::Sender<Result<CommandResults, ProposeError>>,
    /// Its space in the queue, reserved until it gets its response.
    _space: OwnedSemaphorePermit,
}

type Written = OneshotReceiverOf<TypeConfig, ClientWriteResult<TypeConfig>>;

/// Waits until an entry is applied, and sends each caller its part of the response.
async fn reply_to_callers(shared: Arc<Shared>, written: Written, callers: Vec<Caller>) {
    let results = match timeout(shared.timers.propose, written).await {
        Ok(Ok(Ok(response))) => Ok(response.data),
        Ok(Ok(Err(ClientWriteError::ForwardToLeader(forward)))) => Err(not_leader(forward)),
        // An entry that is discarded here may still be committed by another leader that has it.
        Ok(Ok(Err(_)) | Err(_)) => Err(shared.unknown_outcome_error()),
        Err(_) => Err(ProposeError::Timeout),
    };

    let mut results = results.map(Vec::into_iter);
    for caller in callers {
        let response = match &mut results {
            Ok(remaining) => Ok(remaining.take(caller.command_count).collect()),
            Err(error) => Err(error.clone()),
        };
        send_reply(caller.reply, response);
    }
}

/// The wall clock, for display only. A time before 1970 becomes 1970.
fn wall_now() -> WallTime {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    WallTime(warren_core::time::millis(since))
}
