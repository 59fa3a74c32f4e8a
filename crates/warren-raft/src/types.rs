//! The types that openraft uses for Warren's log. None of them leaves this crate.

use openraft::type_config::alias;
use serde::{Deserialize, Serialize};
use warren_core::command::{Applied, Command, Record, Rejection};
use warren_core::time::{ClusterTime, WallTime};

openraft::declare_raft_types!(
    /// The types that Warren configures for openraft.
    pub(crate) TypeConfig: D = Batch, R = CommandResults, Node = Peer
);

pub(crate) type RawEntry = alias::EntryOf<TypeConfig>;
pub(crate) type LeaderId = alias::LeaderIdOf<TypeConfig>;
pub(crate) type LogId = alias::LogIdOf<TypeConfig>;
pub(crate) type Vote = alias::VoteOf<TypeConfig>;
pub(crate) type Membership = alias::StoredMembershipOf<TypeConfig>;
pub(crate) type Snapshot = alias::SnapshotOf<TypeConfig, Vec<u8>>;
pub(crate) type SnapshotMeta = alias::SnapshotMetaOf<TypeConfig>;
pub(crate) type Fatal = openraft::errors::Fatal<TypeConfig>;
pub(crate) type Metrics = openraft::RaftMetrics<TypeConfig>;
pub(crate) type MetricsReceiver = alias::WatchReceiverOf<TypeConfig, Metrics>;

/// A node ID that no manager has. A vote for it ranks below all others of its term.
pub(crate) const NOBODY: u64 = 0;

/// The content of one log entry: commands that were proposed at about the same time and share an
/// fsync.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Batch {
    /// The cluster time that the leader gave the entry.
    pub(crate) at: ClusterTime,
    /// The leader's wall clock, for display.
    pub(crate) wall: WallTime,
    /// The commands, in the order in which they are applied.
    pub(crate) commands: Vec<Command>,
}

impl std::fmt::Display for Batch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} commands", self.commands.len())
    }
}

/// The result of each command of a batch, in the same order. It includes what the command changed,
/// as it was right after the command.
pub(crate) type CommandResults = Vec<Result<(Applied, Option<Record>), Rejection>>;

/// A manager in the cluster's membership.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Peer {
    /// Its address for other nodes: `host:port`. Empty for a single manager that does not listen
    /// yet.
    pub(crate) address: String,
}

impl std::fmt::Display for Peer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.address)
    }
}
