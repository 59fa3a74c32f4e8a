//! Backups: a consistent snapshot of everything a restore needs, streamed in chunks.

use super::Api;
use crate::state_backup::StateBackup;
use futures::StreamExt;
use futures::stream::{self, BoxStream};
use tonic::Status;
use warren_core::command::Witnessed;
use warren_core::objects::service::Actor;
use warren_wire::status::ApiError;
use warren_wire::v1;

/// The chunk size, well below the 4 MiB message limit.
const PART_BYTES: usize = 512 << 10;

/// The parts of a backup, in order.
pub(super) type Parts = BoxStream<'static, Result<v1::BackupPart, Status>>;

impl Api {
    /// Reads the state after a barrier, so that the backup includes every change that was
    /// acknowledged before this call.
    pub(super) async fn stream_backup(&self, by: Actor) -> Result<Parts, ApiError> {
        let state = self.linearizable_read().await?.state;
        let StateBackup { head, encoded } =
            StateBackup::of(&state, &self.manager.raft, &self.manager.secrets).await?;
        let head = v1::BackupHead { version: self.info.version.clone(), ..head };

        let target = format!("entry {}", head.index);
        tracing::info!(by = %by.name, index = head.index, bytes = encoded.len(), "backup was read");
        let detail = String::new();
        self.audit(by, Witnessed::Backup, target, detail).await?;

        let first = v1::BackupPart { head: Some(head), state: Vec::new() };
        let rest = stream::unfold((encoded, 0), |(encoded, offset)| async move {
            let part = encoded.get(offset..)?.chunks(PART_BYTES).next()?.to_vec();
            let next = offset + part.len();
            Some((v1::BackupPart { head: None, state: part }, (encoded, next)))
        });
        Ok(stream::once(async { first }).chain(rest).map(Ok).boxed())
    }
}
