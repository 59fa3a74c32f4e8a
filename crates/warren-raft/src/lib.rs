//! Replicates the cluster state: one log, durable on a quorum, applied in the same order
//! everywhere.
//!
//! [`start`] opens a data directory and returns a [`Raft`] handle and a [`Proposer`]. The handle
//! proposes commands and watches the state. The proposer is the task that does the work. openraft
//! provides consensus, and the log is in a storage engine behind [`LogDb`].
//!
//! # What this crate must not know
//! This crate does not know what a service or a task is: it sees only commands and bytes. It does
//! not know how bytes travel between managers either: [`Transport`] does. Its public API exposes no
//! openraft, redb or sled types.

mod clock;
mod contacts;
mod db;
mod dir;
mod error;
mod freshness;
mod heartbeat;
mod incarnation;
mod leader_transfer;
mod log_store;
pub mod metrics;
mod network;
mod options;
mod proposal;
mod proposer;
mod raft;
mod record;
mod recovery;
mod rpc;
mod shared;
mod snapshot;
mod snapshot_chunk;
mod start;
mod state_machine;
mod transport;
mod types;
mod watchdog;
mod watermark;

pub use contacts::Silence;
#[cfg(any(test, feature = "testing"))]
pub use db::memory::MemoryDisk;
pub use db::{Key, LogDb, Op};
pub use error::{
    Leader, MembershipError, ProposeError, ReceiveError, StartError, StorageFault, TransferError,
};
pub use incarnation::DuplicateNode;
pub use options::{Options, SNAPSHOTS, SnapshotPolicy, StoreKind, TIMERS, Timers, UnknownStore};
pub use proposer::Proposer;
pub use raft::{Raft, Status};
pub use recovery::{LogContent, NewLog, create_log, read_log, replace_log, store_of};
pub use shared::Leadership;
pub use start::{open_engine, start};
pub use transport::{Rpc, SingleNodeTransport, Transport, TransportError};

#[cfg(test)]
mod tests;
