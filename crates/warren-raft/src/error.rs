//! The errors of this crate, and what to do about them.

use crate::record::{self, RecordError};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use warren_core::id::NodeId;

/// The advice for a manager that has lost a part of its state.
const REPLACE: &str = "If other managers run, replace this one: run `warren node demote NAME` and `warren node rm NAME \
    --force` on one of them, then start Warren here with a new data directory and a token of `warren cluster token \
    manager`. If there is no other manager, restore a backup with `warren cluster restore`";

/// Durable state cannot be read or written. Raft stops at the first such fault, unless the disk is
/// merely low on space.
#[derive(Clone, Debug, thiserror::Error)]
pub enum StorageFault {
    /// The disk is full, or so nearly full that this manager accepts no new writes.
    #[error(
        "no space left for {}: {free_mib} MiB free, {need_mib} MiB needed; nothing acknowledged is lost; make space \
         there and try again", path.display()
    )]
    DiskFull {
        /// The path of the state.
        path: PathBuf,
        /// The free space there, in MiB.
        free_mib: u64,
        /// The free space that new writes require, in MiB.
        need_mib: u64,
    },
    /// This manager had a log before, and it is gone.
    #[error(
        "{} holds no log, but this manager has had one: is its disk mounted? Without the log, changes that this manager \
         acknowledged could be lost. {REPLACE}", path.display()
    )]
    NoLog {
        /// The directory where the log should be.
        path: PathBuf,
    },
    /// A file is corrupt.
    #[error(
        "{} is damaged: {what}. If this manager continued, changes that it acknowledged could be lost. {REPLACE}",
        path.display()
    )]
    Damaged {
        /// The file, or the directory of an engine's files.
        path: PathBuf,
        /// What is wrong with it, with the log index if there is one.
        what: String,
    },
    /// A newer build wrote the file.
    #[error(
        "{} holds format {found} and this build reads up to {supported}: start the newer build again",
        path.display()
    )]
    TooNew {
        /// The file.
        path: PathBuf,
        /// The format found.
        found: u8,
        /// The newest format this build reads.
        supported: u8,
    },
    /// Another build wrote the file, and its records have other fields. It is not damaged.
    #[error(
        "{} comes from another build of Warren: {what}. Nothing is lost: install the build again that ran here before",
        path.display()
    )]
    OtherBuild {
        /// The file, or the directory of an engine's files.
        path: PathBuf,
        /// What this build cannot read, with the log index if there is one.
        what: String,
    },
    /// The operating system returned an error.
    #[error("cannot {doing} {}: check the disk and its permissions, then start again", path.display())]
    Io {
        /// The action that failed.
        doing: &'static str,
        /// The file.
        path: PathBuf,
        /// The OS error.
        #[source]
        source: Arc<io::Error>,
    },
}

impl StorageFault {
    pub(crate) fn damaged(path: &Path, what: impl Into<String>) -> Self {
        Self::Damaged { path: path.to_owned(), what: what.into() }
    }

    /// Converts an error in the record `what` of `path` to a fault.
    pub(crate) fn from_record_error(path: &Path, what: &str, error: &RecordError) -> Self {
        match error {
            RecordError::TooNew { found } => {
                Self::TooNew { path: path.to_owned(), found: *found, supported: record::VERSION }
            }
            RecordError::Codec(_) => {
                Self::OtherBuild { path: path.to_owned(), what: format!("{what}: {error}") }
            }
            RecordError::Short(_) | RecordError::Checksum => {
                Self::damaged(path, format!("{what}: {error}"))
            }
        }
    }
}

/// Why a node's Raft failed to start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// Another process uses the directory.
    #[error(
        "{} is in use by {}: stop that one first, or choose another data directory", path.display(),
        holder.map_or_else(|| "another process".to_owned(), |pid| format!("process {pid}"))
    )]
    Locked {
        /// The directory.
        path: PathBuf,
        /// The process that uses it, if its ID is known.
        holder: Option<u32>,
    },
    /// The directory cannot be created or written.
    #[error(
        "cannot write to {}: run Warren as a user who can, or choose another data directory", path.display()
    )]
    NotWritable {
        /// The directory or file.
        path: PathBuf,
        /// The OS error.
        #[source]
        source: io::Error,
    },
    /// The directory was created with another engine.
    #[error(
        "{} was created with --store {found}, not {asked}: start with --store {found}, or with an empty data directory",
        path.display()
    )]
    OtherStore {
        /// The directory.
        path: PathBuf,
        /// The engine that it was created with.
        found: String,
        /// The requested engine.
        asked: &'static str,
    },
    /// The directory belongs to another node.
    #[error(
        "{} belongs to node {found}, not to {asked}: two nodes never share a data directory or a copy of one",
        path.display()
    )]
    OtherNode {
        /// The directory.
        path: PathBuf,
        /// The node that it belongs to.
        found: NodeId,
        /// The node that tried to use it.
        asked: NodeId,
    },
    /// The stored state cannot be used.
    #[error(transparent)]
    Storage(#[from] StorageFault),
    /// The timers contradict each other.
    #[error(
        "the Raft timers do not fit together: {0}; keep the heartbeat below half of election min"
    )]
    Timers(String),
    /// The consensus engine refused to start.
    #[error("consensus did not start: {0}")]
    Engine(String),
}

/// Why a proposal or a barrier failed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ProposeError {
    /// This manager is not the leader. Nothing was done. Ask the leader.
    #[error("this manager is not the leader; {}", match leader {
        Some(leader) => format!("{} is", leader.node),
        None => "there is no leader at the moment, try again shortly".to_owned(),
    })]
    NotLeader {
        /// The leader, if it is known.
        leader: Option<Leader>,
    },
    /// Too many proposals are waiting. Nothing was done. Try again shortly.
    #[error("too many changes are waiting to be written: try again shortly")]
    Overloaded,
    /// The commands do not fit into one entry. Nothing was done.
    #[error(
        "the change is {bytes} bytes in {commands} commands; at most {bytes_max} in {commands_max} can be written at once"
    )]
    TooLarge {
        /// Their encoded size.
        bytes: usize,
        /// Their number.
        commands: usize,
        /// The maximum size of one entry.
        bytes_max: usize,
        /// The maximum number of commands in one entry.
        commands_max: usize,
    },
    /// Durable state cannot be written. With [`StorageFault::DiskFull`], nothing was done and the
    /// node continues. With any other fault, the node stops, and a change in flight may or may not
    /// have been made.
    #[error(transparent)]
    Storage(StorageFault),
    /// No quorum responded in time. The change may or may not still be committed.
    #[error(
        "no majority of the managers agreed in time: the change may or may not have been made; check before you repeat it"
    )]
    Timeout,
    /// This node is stopping. Nothing was done.
    #[error("this manager is stopping")]
    Stopped,
    /// This node stopped or lost leadership while writing the change. The change may or may not
    /// have been made.
    #[error("this manager stopped or lost leadership before it knew whether the change was made")]
    CutOff,
}

impl ProposeError {
    /// The error's metric label.
    pub(crate) const fn outcome(&self) -> &'static str {
        match self {
            Self::NotLeader { .. } => "not_leader",
            Self::Overloaded => "overloaded",
            Self::TooLarge { .. } => "too_large",
            Self::Storage(_) => "storage",
            Self::Timeout => "timeout",
            Self::Stopped => "stopped",
            Self::CutOff => "cut_off",
        }
    }
}

/// The leader of the cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Leader {
    /// The node.
    pub node: NodeId,
    /// The address on which it listens for other nodes.
    pub address: String,
}

/// Why a membership change failed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum MembershipError {
    /// The cluster already has voters. [`crate::Raft::init_single`] is for an empty data directory.
    #[error("this data directory already has a cluster")]
    AlreadyInitialised,
    /// There is no leader, or the change wasn't committed.
    #[error(transparent)]
    Propose(#[from] ProposeError),
    /// Another change is in progress, or a voter is unknown.
    #[error("cannot change the managers: {0}")]
    Refused(String),
}

/// Why leadership was not transferred.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum TransferError {
    /// This manager is not the leader, or stopped leading during the transfer.
    #[error("this manager is not the leader, so it cannot transfer leadership")]
    NotLeader,
    /// There is no other voter.
    #[error("no other manager can become the leader")]
    Alone,
    /// No other manager took over in time. If none was ready for it, this manager remains the
    /// leader.
    #[error("no other manager took over in time: {why}")]
    NotTaken {
        /// The managers that were asked, and why each did not take over.
        why: String,
    },
}

/// Why a message from another manager cannot be handled.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ReceiveError {
    /// The message has a format that this build does not support.
    #[error(
        "the message has format {found:?}, and this build supports {supported}: run the same version on all managers"
    )]
    Version {
        /// The format of the message. Absent if the message is empty.
        found: Option<u8>,
        /// The format that this build supports.
        supported: u8,
    },
    /// The message cannot be decoded.
    #[error("the message cannot be read: {0}")]
    Codec(String),
}

/// The first storage fault of a node. Later callers get the same one.
#[derive(Clone, Debug, Default)]
pub(crate) struct FaultCell(Arc<OnceLock<StorageFault>>);

impl FaultCell {
    /// Keeps `fault` if it is the first, and wraps it for openraft, which then stops.
    pub(crate) fn fatal(&self, fault: StorageFault) -> io::Error {
        if self.0.set(fault.clone()).is_ok() {
            tracing::error!(error = %fault, "durable state failed");
        }
        io::Error::other(fault)
    }

    pub(crate) fn fault(&self) -> Option<StorageFault> {
        self.0.get().cloned()
    }
}
