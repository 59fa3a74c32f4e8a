//! The replicated state machine. It applies committed entries to the [`State`], and publishes the
//! result in a watch channel.

use crate::dir::io_fault;
use crate::error::{FaultCell, StorageFault};
use crate::metrics;
use crate::snapshot::{self, SnapshotStore};
use crate::types::{Batch, CommandResults, LogId, Membership, Snapshot, SnapshotMeta, TypeConfig};
use futures::{Stream, TryStreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend, RaftSnapshotBuilder};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;
use tokio::sync::watch;
use warren_core::State;
use warren_core::command::Entry;
use warren_core::id::LogIndex;

/// The state at one point of the log.
#[derive(Clone)]
struct AppliedState {
    state: Arc<State>,
    applied: Option<LogId>,
    membership: Membership,
}

/// The state machine of one node.
pub(crate) struct StateMachine {
    current: AppliedState,
    publish: watch::Sender<Arc<State>>,
    snapshots: Snapshots,
}

/// Builds a snapshot of the state as it was when this builder was created.
pub(crate) struct Builder {
    point: AppliedState,
    snapshots: Snapshots,
}

/// Stores snapshots, and records the fault if that fails.
#[derive(Clone)]
struct Snapshots {
    store: SnapshotStore,
    /// The last entry of the newest snapshot that this process has read or written.
    covers: Arc<AtomicU64>,
    faults: FaultCell,
}

impl StateMachine {
    /// Loads the state from the newest snapshot. The log then brings it up to date. This function
    /// blocks.
    ///
    /// # Errors
    /// The snapshot cannot be read or is damaged.
    pub(crate) fn open(
        snapshots: SnapshotStore,
        faults: FaultCell,
    ) -> Result<(Self, watch::Receiver<Arc<State>>), StorageFault> {
        let point = match snapshots.load()? {
            Some((path, bytes)) => {
                let (meta, state) = snapshot::decode(&path, &bytes)?;
                AppliedState::new(&meta, state)
            }
            None => AppliedState::new(&SnapshotMeta::default(), State::default()),
        };

        let (publish, state) = watch::channel(Arc::clone(&point.state));
        let covers = Arc::new(AtomicU64::new(point.applied.map_or(0, |id| id.index)));
        let snapshots = Snapshots { store: snapshots, covers, faults };
        Ok((Self { current: point, publish, snapshots }, state))
    }

    /// The last applied entry. Right after [`Self::open`], it is the last entry of the snapshot.
    pub(crate) fn applied(&self) -> Option<LogId> {
        self.current.applied
    }

    fn apply_batch(&mut self, id: &LogId, batch: Batch) -> CommandResults {
        // Readers may still use the old state. Cloning it is cheap, since the clone shares nearly
        // everything.
        let state = Arc::make_mut(&mut self.current.state);
        let index = LogIndex(id.index);
        let Batch { at, wall, commands } = batch;

        let mut results = Vec::with_capacity(commands.len());
        for command in commands {
            let result = state.apply(Entry { index, at, wall, command });
            results.push(result.map(|applied| {
                let record = state.record_of(&applied);
                (applied, record)
            }));
        }
        results
    }
}

impl AppliedState {
    fn new(meta: &SnapshotMeta, state: State) -> Self {
        let membership = meta.last_membership.clone();
        Self { state: Arc::new(state), applied: meta.last_log_id, membership }
    }
}

impl Snapshots {
    /// Saves a snapshot that covers the log up to `index`.
    async fn save(&self, index: u64, bytes: Vec<u8>) -> Result<(), io::Error> {
        self.run(move |snapshots| snapshots.save(index, bytes)).await?;
        self.covers.fetch_max(index, Ordering::Relaxed);
        Ok(())
    }

    async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&SnapshotStore) -> Result<T, StorageFault> + Send + 'static,
    ) -> Result<T, io::Error> {
        let result = if self.store.blocks() {
            let store = self.store.clone();
            let result = tokio::task::spawn_blocking(move || work(&store)).await;
            result.unwrap_or_else(|error| {
                Err(io_fault("use", self.store.path(), io::Error::other(error)))
            })
        } else {
            work(&self.store)
        };
        result.map_err(|fault| self.faults.fatal(fault))
    }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = Vec<u8>;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, Membership), io::Error> {
        Ok((self.current.applied, self.current.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> Result<(), io::Error>
    where
        S: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        let mut responses = Vec::new();
        let mut changed = false;
        while let Some((entry, responder)) = entries.try_next().await? {
            self.current.applied = Some(entry.log_id);
            let results = match entry.payload {
                EntryPayload::Blank => Vec::new(),
                EntryPayload::Normal(batch) => {
                    changed = true;
                    self.apply_batch(&entry.log_id, batch)
                }
                EntryPayload::Membership(membership) => {
                    self.current.membership = Membership::new(Some(entry.log_id), membership);
                    Vec::new()
                }
            };
            if let Some(responder) = responder {
                responses.push((responder, results));
            }
        }

        if changed {
            self.publish.send_replace(Arc::clone(&self.current.state));
        }
        // Callers expect to find their change in the state, so it's published first.
        for (responder, results) in responses {
            responder.send(results);
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        Builder { point: self.current.clone(), snapshots: self.snapshots.clone() }
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        bytes: Vec<u8>,
    ) -> Result<(), io::Error> {
        let index = meta.last_log_id.map_or(0, |id| id.index);
        let (state, bytes) = self
            .snapshots
            .run(move |snapshots| {
                let (_, state) = snapshot::decode(snapshots.path(), &bytes)?;
                Ok((state, bytes))
            })
            .await?;
        self.snapshots.save(index, bytes).await?;

        self.current = AppliedState::new(meta, state);
        self.publish.send_replace(Arc::clone(&self.current.state));
        metrics::warren_raft_snapshots_total("installed").increment(1);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot>, io::Error> {
        let covers = self.snapshots.covers.load(Ordering::Relaxed);
        let found = self
            .snapshots
            .run(|snapshots| {
                let Some((path, bytes)) = snapshots.load()? else { return Ok(None) };
                let (meta, _) = snapshot::decode(&path, &bytes)?;
                Ok(Some(Snapshot { meta, snapshot: bytes }))
            })
            .await?;
        let last = found.as_ref().and_then(|found| found.meta.last_log_id);
        if last.map_or(0, |id| id.index) >= covers {
            return Ok(found);
        }

        // openraft would stop without this snapshot. The state is still in memory, so it can be
        // written again.
        let directory = self.snapshots.store.path().display().to_string();
        tracing::warn!(directory, covers, "a snapshot file was deleted, writing a new one");
        self.get_snapshot_builder().await.build_snapshot().await.map(Some)
    }
}

impl RaftSnapshotBuilder<TypeConfig> for Builder {
    type SnapshotData = Vec<u8>;

    async fn build_snapshot(&mut self) -> Result<Snapshot, io::Error> {
        let point = self.point.clone();
        let meta = SnapshotMeta { last_log_id: point.applied, last_membership: point.membership };
        let started = Instant::now();
        let index = point.applied.map_or(0, |id| id.index);

        let encoded = self.snapshots.run(move |snapshots| {
            let bytes = snapshot::encode(&meta, &point.state)
                .map_err(|error| io_fault("encode for", snapshots.path(), error))?;
            Ok((meta, bytes))
        });
        let (meta, bytes) = encoded.await?;

        self.snapshots.save(index, bytes.clone()).await?;
        metrics::snapshot_built(started.elapsed(), bytes.len());
        Ok(Snapshot { meta, snapshot: bytes })
    }
}
