//! Offline operations on a stopped manager's log: reading the state from it, creating a log that
//! starts from a given state, and serializing a state for a backup.

use crate::dir::{self, StoreDir, sync_dir};
use crate::error::{FaultCell, StartError, StorageFault};
use crate::log_store::VALUE_PLACE;
use crate::options::StoreKind;
use crate::record;
use crate::snapshot::{self, SnapshotStore};
use crate::start::{Purpose, open_dir, open_engine};
use crate::types::{LeaderId, LogId, Membership, Peer, SnapshotMeta, Vote};
use crate::{Key, Op};
use futures::stream;
use openraft::RaftLogReader;
use openraft::storage::{RaftLogStorage, RaftStateMachine};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use warren_core::State;
use warren_core::id::{LogIndex, NodeId};

/// The number of entries that are applied per batch while a log is read.
const READ_ENTRIES: u64 = 1_024;

/// The directory in which a replacement log is created.
const STAGING_DIR: &str = "recovering";

/// What a stopped manager has on its disk.
#[derive(Clone, Debug)]
pub struct LogContent {
    /// The state after every entry that this manager has, committed or not. Any of them may have
    /// been acknowledged.
    pub state: State,
    /// The last of these entries.
    pub last: LogIndex,
    /// The newest term that this manager took part in.
    pub term: u64,
    /// The last voters that this manager knew, with their addresses.
    pub voters: BTreeMap<NodeId, String>,
}

/// The storage engine of the log in `data_dir`. Absent if there is no log.
#[must_use]
pub fn store_of(data_dir: &Path) -> Option<StoreKind> {
    let text = fs::read_to_string(data_dir.join("raft/FORMAT")).ok()?;
    text.lines().find_map(|line| line.strip_prefix("store "))?.trim().parse().ok()
}

/// Reads the log of the manager `node` in `data_dir`. No process may use the directory meanwhile.
///
/// # Errors
/// The log is in use or damaged, belongs to another node, or has no cluster.
pub async fn read_log(
    data_dir: &Path,
    kind: &StoreKind,
    node: NodeId,
) -> Result<LogContent, StartError> {
    let path = data_dir.to_owned();
    let store = kind.clone();
    let opened = tokio::task::spawn_blocking(move || {
        open_dir(&path, node, &store, Purpose::Read, FaultCell::default())
    });
    let opened = opened.await.map_err(|error| StartError::Engine(error.to_string()))??;
    let unreadable = |error: std::io::Error| StartError::Engine(error.to_string());
    let mut log = opened.log;
    let mut state_machine = opened.state_machine;

    let log_state = log.get_log_state().await.map_err(unreadable)?;
    let vote = log.read_vote().await.map_err(unreadable)?;
    let last = log_state.last_log_id.map_or(0, |id| id.index);

    // Replay everything after the snapshot, committed or not.
    let mut next_index = state_machine.applied().map_or(0, |id| id.index + 1);
    while next_index <= last {
        let entries = log
            .try_get_log_entries(next_index..next_index + READ_ENTRIES)
            .await
            .map_err(unreadable)?;
        let Some(end) = entries.last().map(|entry| entry.log_id.index) else {
            let path = data_dir.join("raft");
            return Err(
                StorageFault::damaged(&path, format!("log entry {next_index} is missing")).into()
            );
        };
        let entries = stream::iter(entries.into_iter().map(|entry| Ok((entry, None))));
        state_machine.apply(entries).await.map_err(unreadable)?;
        next_index = end + 1;
    }

    let (_, members) = state_machine.applied_state().await.map_err(unreadable)?;
    let voter_ids: BTreeSet<u64> = members.membership().voter_ids().collect();
    let voters = members.membership().nodes().filter(|(id, _)| voter_ids.contains(id));
    let term = vote.map_or(0, |vote| vote.leader_id.term);
    let state = opened.state.borrow().as_ref().clone();
    Ok(LogContent {
        state,
        last: LogIndex(last),
        term: term.max(log_state.last_log_id.map_or(0, |id| id.leader_id.term)),
        voters: voters.map(|(id, peer)| (NodeId(*id), peer.address.clone())).collect(),
    })
}

/// The content of a new log that starts with a state.
#[derive(Debug)]
pub struct NewLog {
    /// The state. The log continues after the last entry that was applied to it.
    pub state: State,
    /// The only voter.
    pub node: NodeId,
    /// The address at which other nodes reach it. If it is wrong, it is corrected when the node
    /// reports its address.
    pub address: String,
    /// A term that is newer than any that the cluster had.
    pub term: u64,
}

/// Creates a log in `data_dir`, which must not have one.
///
/// # Errors
/// There is already a log, or the new one cannot be written.
pub fn create_log(data_dir: &Path, kind: &StoreKind, new_log: &NewLog) -> Result<(), StartError> {
    let raft_dir = data_dir.join("raft");
    if raft_dir.exists() {
        let source = std::io::Error::from(std::io::ErrorKind::AlreadyExists);
        return Err(StartError::NotWritable { path: raft_dir, source });
    }

    let store_dir = StoreDir::claim(data_dir, new_log.node, kind)?;
    let path = store_dir.log(kind);
    dir::check_space(&path)?;
    let unusable = |error| dir::io_fault("write to", &path, error);
    store_dir.make_log(kind, |new| open_engine(kind, new).map(drop)).map_err(unusable)?;
    let db = open_engine(kind, &path).map_err(unusable)?;

    // The state becomes a snapshot in which this node is the only voter.
    let node = new_log.node.0;
    let index = new_log.state.applied().0;
    let leader = LeaderId { term: new_log.term, node_id: node };
    let last = LogId::new(leader, index);
    let peer = Peer { address: new_log.address.clone() };
    let members =
        openraft::Membership::new(vec![BTreeSet::from([node])], BTreeMap::from([(node, peer)]))
            .map_err(|error| StartError::Engine(error.to_string()))?;
    let meta = SnapshotMeta {
        last_log_id: Some(last),
        last_membership: Membership::new(Some(last), members),
    };
    let bytes = snapshot::encode(&meta, &new_log.state).map_err(unusable)?;
    SnapshotStore::Dir(store_dir.snapshots()).save(index, bytes)?;

    // The log itself stays empty, as if it had been purged up to the snapshot.
    let or_fault = |value: Result<Vec<u8>, record::RecordError>| {
        value.map_err(|error| dir::io_fault("encode for", &path, std::io::Error::other(error)))
    };
    let vote = Vote::new(new_log.term, node);
    let values = vec![
        Op::Set(Key::Vote, or_fault(record::seal(VALUE_PLACE, &vote))?),
        Op::Set(Key::Purged, or_fault(record::seal(VALUE_PLACE, &last))?),
    ];
    db.commit(values).map_err(unusable)?;
    Ok(())
}

/// Atomically replaces the log in `data_dir` with a new one. The old log is kept, and this function
/// returns its path.
///
/// # Errors
/// The new log cannot be written. The old log is then where it was.
pub fn replace_log(
    data_dir: &Path,
    kind: &StoreKind,
    new_log: &NewLog,
) -> Result<PathBuf, StartError> {
    let raft_dir = data_dir.join("raft");
    let staging_dir = data_dir.join(STAGING_DIR);
    let staged = staging_dir.join("raft");
    let failed = |error| StartError::Storage(dir::io_fault("replace", &raft_dir, error));

    // An interrupted attempt may have left the original log here, so it is kept.
    if staged.exists() {
        fs::rename(&staged, unused_backup_path(data_dir)).map_err(failed)?;
    }
    fs::create_dir_all(&staging_dir).map_err(failed)?;
    create_log(&staging_dir, kind, new_log)?;

    // Swap the directories atomically. From here on, `staged` holds the old log.
    let exchange = nix::fcntl::RenameFlags::RENAME_EXCHANGE;
    let cwd = nix::fcntl::AT_FDCWD;
    nix::fcntl::renameat2(cwd, &staged, cwd, &raft_dir, exchange)
        .map_err(|errno| failed(errno.into()))?;
    // Delete the watermark, which describes the old log.
    match fs::remove_file(raft_dir.with_extension("mark")) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => return Err(failed(error)),
        Ok(()) | Err(_) => {}
    }

    let backup = unused_backup_path(data_dir);
    fs::rename(&staged, &backup).map_err(failed)?;
    fs::remove_dir(&staging_dir).map_err(failed)?;
    sync_dir(data_dir).map_err(failed)?;
    Ok(backup)
}

/// The path `raft.before-1`, or the one with the next free number.
fn unused_backup_path(data_dir: &Path) -> PathBuf {
    let names = (1_u64..).map(|number| data_dir.join(format!("raft.before-{number}")));
    names.into_iter().find(|path| !path.exists()).unwrap_or_else(|| data_dir.join("raft.before"))
}

#[cfg(test)]
mod tests;
