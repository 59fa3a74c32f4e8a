//! The metrics of this crate.

use std::time::Duration;

warren_core::metrics! {
    /// Seconds that one durable commit of the log took, including fsync.
    histogram warren_raft_commit_seconds();
    /// Durable commits of the log, by outcome (ok, error).
    counter warren_raft_commits_total(outcome);
    /// Commands that shared one log entry, and so one fsync.
    histogram warren_raft_batch_commands();
    /// Proposals, by outcome (ok, not_leader, overloaded, too_large, storage, timeout, stopped,
    /// cut_off).
    counter warren_raft_proposals_total(outcome);
    /// Seconds from a proposal to its response.
    histogram warren_raft_propose_seconds();
    /// The current Raft term.
    gauge warren_raft_term();
    /// 1 while this manager is the leader, otherwise 0.
    gauge warren_raft_leading();
    /// The index of this manager's last log entry.
    gauge warren_raft_last_index();
    /// The index of the last log entry that this manager applied.
    gauge warren_raft_applied_index();
    /// The index of the last log entry in this manager's newest snapshot.
    gauge warren_raft_snapshot_index();
    /// Snapshots, by origin (built, installed).
    counter warren_raft_snapshots_total(origin);
    /// Seconds that it took to build a snapshot and write it to disk.
    histogram warren_raft_snapshot_seconds();
    /// The size of the last snapshot that this manager built, in bytes.
    gauge warren_raft_snapshot_bytes();
    /// The free space on the disk with the log, in bytes.
    gauge warren_raft_disk_free_bytes();
}

pub(crate) fn commit(took: Duration, ok: bool) {
    warren_raft_commit_seconds().record(took);
    warren_raft_commits_total(if ok { "ok" } else { "error" }).increment(1);
}

pub(crate) fn proposed(outcome: &'static str, took: Duration) {
    warren_raft_proposals_total(outcome).increment(1);
    warren_raft_propose_seconds().record(took);
}

pub(crate) fn snapshot_built(took: Duration, bytes: usize) {
    warren_raft_snapshots_total("built").increment(1);
    warren_raft_snapshot_seconds().record(took);
    warren_raft_snapshot_bytes().set(bytes as f64);
}

pub(crate) fn position(term: u64, last: u64, applied: u64, snapshot: u64, leading: bool) {
    warren_raft_term().set(term as f64);
    warren_raft_last_index().set(last as f64);
    warren_raft_applied_index().set(applied as f64);
    warren_raft_snapshot_index().set(snapshot as f64);
    warren_raft_leading().set(f64::from(leading));
}
