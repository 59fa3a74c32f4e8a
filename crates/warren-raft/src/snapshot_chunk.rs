//! Splits a snapshot into chunks for the network, and reassembles it. The receiver responds with
//! the offset that it needs next, so duplicates do no harm and an interrupted transfer resumes
//! where it stopped.

use crate::types::{SnapshotMeta, Vote};
use serde::{Deserialize, Serialize};

/// The size of a chunk. It's small compared to the 4 MiB that gRPC accepts.
const CHUNK_BYTES: usize = 1 << 20;

/// A part of a snapshot.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Chunk {
    pub(crate) vote: Vote,
    pub(crate) meta: SnapshotMeta,
    /// The size of the whole snapshot.
    total: usize,
    offset: usize,
    data: Vec<u8>,
}

/// The response to a [`Chunk`].
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum ChunkResponse {
    /// The receiver needs the bytes from this offset on.
    Continue(usize),
    /// The receiver's vote. The snapshot is installed, unless this is higher than the sender's.
    Done(Vote),
}

/// The part of a snapshot that has arrived so far.
#[derive(Debug, Default)]
pub(crate) struct PartialSnapshot {
    id: Option<TransferId>,
    bytes: Vec<u8>,
}

/// Identifies a snapshot. Two leaders may encode the same state differently, so it includes the
/// sender's vote.
#[derive(PartialEq, Debug)]
struct TransferId {
    vote: Vote,
    meta: SnapshotMeta,
    total: usize,
}

impl Chunk {
    /// The chunk of `snapshot` that starts at `offset`.
    pub(crate) fn new(vote: Vote, meta: &SnapshotMeta, snapshot: &[u8], offset: usize) -> Self {
        let rest = snapshot.get(offset..).unwrap_or_default();
        let data = rest[..rest.len().min(CHUNK_BYTES)].to_vec();
        Self { vote, meta: meta.clone(), total: snapshot.len(), offset, data }
    }
}

impl PartialSnapshot {
    /// Adds a chunk, and returns the snapshot if it's now complete. A chunk of another snapshot
    /// starts over.
    ///
    /// # Errors
    /// The offset of the next chunk that is needed.
    pub(crate) fn add(&mut self, chunk: &Chunk) -> Result<Vec<u8>, usize> {
        let id =
            Some(TransferId { vote: chunk.vote, meta: chunk.meta.clone(), total: chunk.total });
        if self.id != id {
            *self = Self { id, bytes: Vec::new() };
        }
        if chunk.offset == self.bytes.len() {
            self.bytes.extend_from_slice(&chunk.data);
        }
        match self.bytes.len() {
            received if received < chunk.total => Err(received),
            _ => Ok(std::mem::take(self).bytes),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duplicates_and_gaps_are_ignored_and_another_snapshot_starts_over() {
        let snapshot: Vec<u8> = (0..=250).cycle().take(2 * CHUNK_BYTES + 1).collect();
        let meta = SnapshotMeta::default();
        let chunk =
            |term, part| Chunk::new(Vote::new(term, 1), &meta, &snapshot, part * CHUNK_BYTES);
        let mut partial = PartialSnapshot::default();
        for part in [0, 0, 2] {
            assert_eq!(partial.add(&chunk(1, part)), Err(CHUNK_BYTES));
        }
        assert_eq!(partial.add(&chunk(2, 1)), Err(0));
        assert_eq!(partial.add(&chunk(2, 0)), Err(CHUNK_BYTES));
        assert_eq!(partial.add(&chunk(2, 1)), Err(2 * CHUNK_BYTES));
        assert!(partial.add(&chunk(2, 2)) == Ok(snapshot.clone()));
    }
}
