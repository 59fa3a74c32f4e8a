//! Rotates the cluster's CA and seal key, and reports progress.

use super::Api;
use crate::new_trust;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};
use warren_core::command::Command;
use warren_core::objects::node::Node;
use warren_core::objects::service::Actor;
use warren_wire::pki::{ca_key, hex, issued_at, sha256};
use warren_wire::status::{ApiError, Code};
use warren_wire::v1;

impl Api {
    /// Starts a rotation if `by` is given. Returns the progress.
    pub(super) async fn rotate(&self, by: Option<Actor>) -> Result<v1::RotateCaResponse, ApiError> {
        if let Some(by) = by {
            self.replace_trust(by).await?;
        }

        let snapshot = self.linearizable_read().await?;
        let state = &snapshot.state;
        let sources = snapshot.sources();
        let ca = state.trust().map(|trust| trust.authority.as_slice()).unwrap_or_default();
        let current_signer = ca_key(ca).unwrap_or_default();

        let needs_renewal = |node: &&Arc<Node>| {
            let report = sources.observed.nodes.get(&node.id);
            report.is_none_or(|report| report.signer != current_signer)
        };
        let responds = |node: &&Arc<Node>| node.up && snapshot.silence(node).is_none();
        let (responsive, unresponsive): (Vec<_>, Vec<_>) =
            state.nodes().filter(needs_renewal).partition(responds);
        let names = |nodes: Vec<&Arc<Node>>| {
            nodes.into_iter().map(|node| node.facts.hostname.to_string()).collect()
        };

        let secret_count = state.left_to_reseal();
        // Report no rotation time for the cluster's first CA, whose `seal_key` is empty because it
        // replaced none.
        let rotated_trust = state.trust().filter(|trust| !trust.seal_key.is_empty());
        let rotated_at = rotated_trust.and_then(|trust| issued_at(&trust.authority).ok());
        let rotated_at = rotated_at.and_then(|at| at.duration_since(UNIX_EPOCH).ok());

        Ok(v1::RotateCaResponse {
            ca_fingerprint: hex(&sha256(ca)),
            secrets_to_reseal: u32::try_from(secret_count).unwrap_or(u32::MAX),
            nodes_to_renew: names(responsive),
            replaced_unix_s: rotated_at.map_or(0, |at| at.as_secs().cast_signed()),
            nodes_away: names(unresponsive),
        })
    }

    async fn replace_trust(&self, by: Actor) -> Result<(), ApiError> {
        let state = self.linearizable_read().await?.state;
        let (Some(cluster), Some(old)) = (state.cluster(), state.trust()) else {
            return Err(ApiError::unavailable("the cluster has no CA yet: try again shortly"));
        };

        let keys = self.manager.secrets.keys()?;
        let created = new_trust(&cluster.id.to_string(), Some(keys), SystemTime::now());
        let (trust, _) =
            created.map_err(|error| ApiError::new(Code::Internal, error.to_string()))?;

        tracing::info!(by = by.name, "replacing the CA");
        let trust = Box::new(trust);
        let replaces = old.authority.clone();
        self.commit(Command::SetTrust { trust, replaces, by }).await
    }
}
