//! Starts a manager from its data directory.

use crate::db::LogDb;
#[cfg(any(test, feature = "testing"))]
use crate::db::memory::MemoryDisk;
use crate::db::redb::RedbLog;
use crate::db::sled::SledLog;
use crate::dir::{self, StoreDir};
use crate::error::{FaultCell, StartError, StorageFault};
use crate::log_store::LogStore;
use crate::network::Links;
use crate::options::{Options, SnapshotPolicy, StoreKind, Timers};
use crate::proposal::{QUEUE_BYTES_MAX, QUEUE_PROPOSALS_MAX};
use crate::proposer::Proposer;
use crate::raft::Raft;
use crate::rpc::PeerRpc;
use crate::shared::{Core, Leadership, Shared};
use crate::snapshot::SnapshotStore;
use crate::state_machine::StateMachine;
use crate::types::Vote;
use crate::watermark::WatermarkFile;
use futures::future::BoxFuture;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use tokio::sync::{Semaphore, mpsc, watch};
use warren_core::State;
use warren_core::cluster::data_loss::{self, Known};
use warren_core::id::NodeId;
use warren_core::time::millis;

/// The backoff between attempts to replicate to an unreachable manager. The first is short, because
/// a broken connection may be holding up writes.
const BACKOFF: &str = "100ms 200ms ...500ms";

/// The maximum number of entries in one message to a follower. Their bytes are also limited, when
/// they are read.
const APPEND_ENTRIES_MAX: u64 = 256;

/// Why a log is opened.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Purpose {
    /// To take part in consensus: nothing that was acknowledged may be missing.
    Participate {
        /// Whether this node had a log before.
        had_log: bool,
    },
    /// To read what is left of the log, even if something was lost.
    Read,
}

/// The content of a data directory, opened and checked.
pub(crate) struct Opened {
    pub(crate) log: LogStore,
    pub(crate) state_machine: StateMachine,
    pub(crate) state: watch::Receiver<Arc<State>>,
    path: PathBuf,
    released: watch::Receiver<()>,
}

/// Opens a data directory, checks all of it, and starts to take part in consensus. No proposal is
/// written before the [`Proposer`] runs.
///
/// # Errors
/// See [`StartError`]: each says what to do.
pub fn start(options: Options) -> BoxFuture<'static, Result<(Raft, Proposer), StartError>> {
    // The body of an `async fn` is compiled in the crate that awaits it. Boxing keeps openraft in
    // this crate, which is optimised for speed.
    Box::pin(start_core(options))
}

async fn start_core(options: Options) -> Result<(Raft, Proposer), StartError> {
    let config = config(&options.timers, &options.snapshots)?;
    let faults = FaultCell::default();
    let opened = open(&options, faults.clone()).await?;

    let Options { node, address, timers, transport, .. } = options.clone();
    let peers = PeerRpc::new(node, address, &timers, transport);
    let links = Links { timers, peers: peers.clone(), metrics: Arc::default() };
    let metrics = Arc::clone(&links.metrics);

    let log = opened.log.clone();
    let core = Core::new(options.node.0, Arc::new(config), links, log, opened.state_machine).await;
    let core = core.map_err(|fatal| match faults.fault() {
        Some(fault) => StartError::Storage(fault),
        None => StartError::Engine(fatal.to_string()),
    })?;
    metrics.get_or_init(|| core.metrics());

    let (proposals, queue) = mpsc::channel(QUEUE_PROPOSALS_MAX);
    let (leadership, leadership_rx) = watch::channel(Leadership::None);
    let shared = Arc::new(Shared {
        node: options.node,
        store: options.store.name(),
        timers: options.timers,
        core,
        peers,
        partial_snapshot: Mutex::default(),
        proposals,
        queue_space: Arc::new(Semaphore::new(QUEUE_BYTES_MAX)),
        state: opened.state,
        leadership: leadership_rx,
        clock: Mutex::default(),
        faults,
        full: Mutex::default(),
    });

    let proposer = Proposer {
        shared: Arc::clone(&shared),
        queue,
        leadership,
        log: opened.log,
        released: opened.released,
        store: options.store,
        path: opened.path,
        snapshots: options.snapshots,
    };
    Ok((Raft { shared }, proposer))
}

fn config(timers: &Timers, snapshots: &SnapshotPolicy) -> Result<openraft::Config, StartError> {
    let heartbeat = millis(timers.heartbeat);
    let lease = millis(timers.election_min);
    if heartbeat * 2 >= lease {
        let timers = format!("heartbeat {heartbeat}ms, election min {lease}ms");
        return Err(StartError::Timers(timers));
    }

    let response_timeout = millis(timers.response_timeout());
    let config = openraft::Config {
        cluster_name: "warren".to_owned(),
        // See `heartbeat.rs`. Without openraft's timer, the interval is only the timeout of a
        // heartbeat.
        enable_heartbeat: false,
        // openraft requires it to be less than `election_timeout_min`.
        heartbeat_interval: response_timeout - 1,
        // The watchdog turns elections on.
        enable_elect: false,
        enable_pre_vote: Some(true),
        election_timeout_min: response_timeout,
        // openraft also uses this as the leader's lease.
        election_timeout_max: lease,
        // The leader replicates an entry while it's still writing it to its own disk.
        broadcast_submitted_on_append: Some(true),
        // A restarted leader would otherwise campaign at once, without a pre-vote or the watchdog's
        // consent.
        enable_leader_restore: Some(false),
        backoff: Some(BACKOFF.to_owned()),
        // If a batch's response is lost and the leader then purges its start, the follower gets a
        // snapshot. That must not end inside the batch: openraft would move its I/O cursor
        // backwards, and stall until the next entry.
        max_payload_entries: APPEND_ENTRIES_MAX.min(snapshots.keep.max(1)),
        // The proposer requests snapshots. It also considers the bytes in the log, and whether the
        // disk has room.
        snapshot_policy: openraft::SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: snapshots.keep,
        replication_lag_threshold: snapshots.entries.max(snapshots.keep) + snapshots.keep,
        ..openraft::Config::default()
    };
    config.validate().map_err(|error| StartError::Timers(error.to_string()))
}

async fn open(options: &Options, faults: FaultCell) -> Result<Opened, StartError> {
    let node = options.node;
    let kind = options.store.clone();
    #[cfg(any(test, feature = "testing"))]
    if let StoreKind::Memory(disk) = &kind {
        return open_memory(disk, faults);
    }

    let data_dir = options.data_dir.clone();
    let purpose = Purpose::Participate { had_log: options.had_log };
    let opened =
        tokio::task::spawn_blocking(move || open_dir(&data_dir, node, &kind, purpose, faults));
    opened.await.map_err(|error| StartError::Engine(error.to_string()))?
}

#[cfg(any(test, feature = "testing"))]
fn open_memory(disk: &MemoryDisk, faults: FaultCell) -> Result<Opened, StartError> {
    let (alive, released) = watch::channel(());
    let path = PathBuf::from("memory");
    let snapshots = SnapshotStore::Memory(disk.clone());
    let (state_machine, state) = StateMachine::open(snapshots, faults.clone())?;
    let db = Arc::new(disk.clone());
    let applied = state_machine.applied();
    let log = LogStore::open(db, path.clone(), None, applied, faults, None, alive)?;
    Ok(Opened { log, state_machine, state, path, released })
}

pub(crate) fn open_dir(
    data_dir: &Path,
    node: NodeId,
    kind: &StoreKind,
    purpose: Purpose,
    faults: FaultCell,
) -> Result<Opened, StartError> {
    let had_log = match purpose {
        Purpose::Participate { had_log } => had_log,
        Purpose::Read => true,
    };
    let mut known = Known { had_log, last: None, vote: None };
    let root = data_dir.join("raft");
    let check_may_start_empty = |known: &Known<Vote>| {
        data_loss::check(known, None).map_err(|_| StorageFault::NoLog { path: root.clone() })
    };
    if !root.join("FORMAT").exists() {
        // This check comes before anything is created there. The directory may be the mount point
        // of a disk that is not mounted.
        check_may_start_empty(&known)?;
    }

    let store_dir = StoreDir::claim(data_dir, node, kind)?;
    let path = store_dir.log(kind);
    dir::check_space_to_open(&path)?;

    let watermark = match purpose {
        Purpose::Participate { .. } => {
            let watermark_path = store_dir.watermark();
            let opened = WatermarkFile::open(&watermark_path);
            Some(opened.map_err(|error| dir::io_fault("open", &watermark_path, error))?)
        }
        // Leave the watermark untouched, so that the manager still refuses to start if this log has
        // lost entries.
        Purpose::Read => None,
    };
    if let Some((_, watermark)) = &watermark {
        known.last = watermark.last;
        known.vote = watermark.vote;
    }

    let unusable = |error| dir::io_fault("open", &path, error);
    if !path.exists() {
        check_may_start_empty(&known)?;
        store_dir.make_log(kind, |new| open_engine(kind, new).map(drop)).map_err(unusable)?;
    }
    let db = open_engine(kind, &path).map_err(unusable)?;

    let (state_machine, state) =
        StateMachine::open(SnapshotStore::Dir(store_dir.snapshots()), faults.clone())?;
    let (alive, released) = watch::channel(());
    let applied = state_machine.applied();
    let log = LogStore::open(db, path.clone(), watermark, applied, faults, Some(store_dir), alive)?;
    Ok(Opened { log, state_machine, state, path, released })
}

/// Opens or creates only the storage engine of a log at `path`, without a lock or checksums. It is
/// public for benchmarks.
///
/// # Errors
/// See [`LogDb`].
pub fn open_engine(kind: &StoreKind, path: &Path) -> io::Result<Arc<dyn LogDb>> {
    Ok(match kind {
        StoreKind::Redb => Arc::new(RedbLog::open(path)?),
        StoreKind::Sled => Arc::new(SledLog::open(path)?),
        #[cfg(any(test, feature = "testing"))]
        StoreKind::Memory(disk) => Arc::new(disk.clone()),
    })
}
