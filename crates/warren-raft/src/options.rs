//! The options of a node's Raft.

#[cfg(any(test, feature = "testing"))]
use crate::db::memory::MemoryDisk;
use crate::transport::Transport;
use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;
use warren_core::id::NodeId;
use warren_core::timings::Timings;

/// The options for [`crate::start`].
#[derive(Clone)]
pub struct Options {
    /// The node's data directory. Raft uses only the subdirectory `raft` in it.
    pub data_dir: PathBuf,
    /// The storage engine of the log.
    pub store: StoreKind,
    /// This node's ID. It stays the same for as long as the data directory exists.
    pub node: NodeId,
    /// Whether this node has had a log before. If so, it does not start without one.
    pub had_log: bool,
    /// The address at which the other managers can reach this node: `host:port`. Empty for a node
    /// that does not listen.
    pub address: String,
    /// The intervals and timeouts of Raft.
    pub timers: Timers,
    /// When Raft compacts the log into a snapshot.
    pub snapshots: SnapshotPolicy,
    /// Carries messages to the other managers.
    pub transport: Arc<dyn Transport>,
}

/// The storage engine of the log.
#[derive(Clone, Debug, Default)]
pub enum StoreKind {
    /// One redb file. This is the default. docs/adr/0001-redb-for-the-raft-log.md explains why.
    #[default]
    Redb,
    /// A sled directory, with an additional fdatasync at each commit.
    Sled,
    /// Memory, for tests: nothing survives the process.
    #[cfg(any(test, feature = "testing"))]
    Memory(MemoryDisk),
}

impl StoreKind {
    /// The name of the engine on the command line and on disk.
    #[must_use]
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Redb => "redb",
            Self::Sled => "sled",
            #[cfg(any(test, feature = "testing"))]
            Self::Memory(_) => "memory",
        }
    }
}

impl fmt::Display for StoreKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The error for a text that names no storage engine.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0:?} is not a store: write redb or sled")]
pub struct UnknownStore(pub String);

impl FromStr for StoreKind {
    type Err = UnknownStore;

    fn from_str(text: &str) -> Result<Self, UnknownStore> {
        match text {
            "redb" => Ok(Self::Redb),
            "sled" => Ok(Self::Sled),
            other => Err(UnknownStore(other.to_owned())),
        }
    }
}

/// The intervals and timeouts of Raft.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Timers {
    /// The leader's heartbeat interval.
    pub heartbeat: Duration,
    /// The leader's lease: how long it leads after a quorum last responded, and how long a follower
    /// that has heard from it votes for nobody else. It must be at least ten times a slow fsync,
    /// since an fsync delays heartbeats.
    pub election_min: Duration,
    /// The timeout of a proposal or a barrier. After it, the caller gets
    /// [`crate::ProposeError::Timeout`].
    pub propose: Duration,
}

impl Timers {
    /// The longest silence after which a follower asks for pre-votes. openraft waits for the lease,
    /// and then for a random election timeout between [`Self::response_timeout`] and the length of
    /// the lease.
    pub(crate) fn election_max(&self) -> Duration {
        self.election_min * 2
    }

    /// The timeout of a heartbeat or a vote request. openraft ties it to the shortest election
    /// timeout, so a longer one would slow down failover.
    pub(crate) fn response_timeout(&self) -> Duration {
        self.election_min * 2 / 3
    }
}

/// The default timers: 200 ms and 600 ms. They replace a lost leader in about a second, and a disk
/// or a starved CPU may stall for 600 ms without a needless election. Halving these values saved
/// half a second per failover, but then three managers on two cores, with five times as much work
/// as they could handle, kept electing new leaders (38 terms within a minute).
pub const TIMERS: Timers = Timers {
    heartbeat: Duration::from_millis(200),
    election_min: Timings::STANDARD.election,
    propose: Duration::from_secs(10),
};

/// When Raft compacts the log into a snapshot: at whichever limit is reached first.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SnapshotPolicy {
    /// The number of entries since the last snapshot.
    pub entries: u64,
    /// The bytes of entries since the last snapshot.
    pub bytes: u64,
    /// How many entries before a snapshot stay in the log, for followers that are slightly behind.
    pub keep: u64,
}

/// The default snapshot policy. At startup, a node reads 8,192 entries in well under a second. The
/// 64 MiB limit bounds the file size if entries are large.
pub const SNAPSHOTS: SnapshotPolicy = SnapshotPolicy { entries: 8_192, bytes: 64 << 20, keep: 512 };
