//! Everything that it takes to restore a manager.

use crate::secrets::Secrets;
use crate::wall_clock::wall_now;
use std::sync::Arc;
use warren_core::State;
use warren_core::codec;
use warren_raft::Raft;
use warren_wire::backup::{self, BackupError};
use warren_wire::status::{ApiError, Code};
use warren_wire::v1;

/// A state with the keys that belong to it, not yet encrypted.
pub(crate) struct StateBackup {
    pub(crate) head: v1::BackupHead,
    pub(crate) encoded: Vec<u8>,
}

impl StateBackup {
    pub(crate) async fn of(
        state: &Arc<State>,
        raft: &Raft,
        secrets: &Secrets,
    ) -> Result<Self, ApiError> {
        let missing = |what: &str| {
            ApiError::unavailable(format!("the cluster has no {what} yet: try again shortly"))
        };
        let cluster = state.cluster().ok_or_else(|| missing("identity"))?;
        let trust = state.trust().ok_or_else(|| missing("authority"))?;

        // Ask for a retry if the key of this state is missing: after a rotation, it arrives
        // slightly later than the state.
        let key = secrets.keys()?.find(trust.seal_id());
        let key = key.ok_or_else(|| missing("new seal key"))?;
        if state.left_to_reseal() > 0 {
            return Err(ApiError::unavailable(
                "the cluster's secrets are being sealed again, which takes some seconds: try again then",
            ));
        }

        let internal_error = |why: String| ApiError::new(Code::Internal, why);
        // Encoding tens of megabytes is slow, so keep it off the async workers.
        let to_encode = Arc::clone(state);
        let encoded = tokio::task::spawn_blocking(move || {
            codec::encode(&*to_encode).map_err(|error| error.to_string())
        })
        .await;
        let encoded =
            encoded.map_err(|error| internal_error(error.to_string()))?.map_err(internal_error)?;

        let status = raft.status();
        let head = v1::BackupHead {
            cluster_id: cluster.id.to_string(),
            epoch: cluster.epoch,
            index: state.applied().0,
            term: status.term,
            node_id: status.node.to_string(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            seal_key: key.to_text().to_string(),
            state_bytes: encoded.len() as u64,
            node_key: secrets.node_key(),
        };

        Ok(Self { head, encoded })
    }

    /// The file that `warren cluster backup` would write. This takes a second of CPU time.
    pub(crate) fn seal(self, passphrase: &str) -> Result<Vec<u8>, BackupError> {
        let (header, contents) = backup::assemble(self.head, self.encoded.into(), wall_now().0)?;
        backup::seal(header, &contents, passphrase.as_bytes())
    }
}
