//! Backups: a consistent snapshot of everything a restore needs, streamed in chunks.

use super::Api;
use futures::StreamExt;
use futures::stream::{self, BoxStream};
use std::sync::Arc;
use tonic::Status;
use warren_core::command::Witnessed;
use warren_core::objects::service::Actor;
use warren_raft::encode_state;
use warren_wire::status::{ApiError, Code};
use warren_wire::v1;

/// The chunk size, well below the 4 MiB message limit.
const PART_BYTES: usize = 512 << 10;

/// The parts of a backup, in order.
pub(super) type Parts = BoxStream<'static, Result<v1::BackupPart, Status>>;

impl Api {
    /// Reads the state after a barrier, so that the backup includes every change that was acknowledged before this
    /// call.
    pub(super) async fn stream_backup(&self, by: Actor) -> Result<Parts, ApiError> {
        let state = self.linearizable_read().await?.state;
        let missing = |what: &str| {
            ApiError::unavailable(format!("the cluster has no {what} yet: try again shortly"))
        };
        let cluster = state.cluster().ok_or_else(|| missing("identity"))?;
        let trust = state.trust().ok_or_else(|| missing("authority"))?;

        // Ask for a retry if the key of this state is missing: after a rotation, it arrives slightly later than the
        // state.
        let key = self.manager.secrets.keys()?.find(trust.seal_id());
        let key = key.ok_or_else(|| missing("new seal key"))?;
        if state.left_to_reseal() > 0 {
            return Err(ApiError::unavailable(
                "the cluster's secrets are being sealed again, which takes some seconds: try again then",
            ));
        }

        let internal_error = |why: String| ApiError::new(Code::Internal, why);
        // Encoding tens of megabytes is slow, so keep it off the async workers.
        let to_encode = Arc::clone(&state);
        let encoded = tokio::task::spawn_blocking(move || encode_state(&to_encode)).await;
        let encoded =
            encoded.map_err(|error| internal_error(error.to_string()))?.map_err(internal_error)?;

        let status = self.manager.raft.status();
        let head = v1::BackupHead {
            cluster_id: cluster.id.to_string(),
            epoch: cluster.epoch,
            index: state.applied().0,
            term: status.term,
            node_id: status.node.to_string(),
            version: self.info.version.clone(),
            seal_key: key.to_text().to_string(),
            state_bytes: encoded.len() as u64,
            node_key: self.manager.secrets.node_key(),
        };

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
