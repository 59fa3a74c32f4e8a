//! Read-only calls. Reads are linearizable by default: they include everything that any manager
//! acknowledged before the call. A caller may opt into a stale read of the receiving manager's
//! state, in which case the response says how old it may be.

use super::actor::principal;
use super::{Api, CALL_TIMEOUT, RpcResult, Snapshot};
use crate::access::Permission;
use tonic::Request;
use tonic::metadata::MetadataValue;
use warren_core::time::millis;
use warren_wire::status::{AGE, APPLIED, ApiError, Code, STALE};

/// The hint for reads while there is no leader.
pub(crate) const STALE_HINT: &str =
    "--stale shows what this manager knows, and how old that may be";

/// Adds a hint about stale reads to errors caused by a missing leader.
fn with_stale_hint(error: ApiError) -> ApiError {
    let leaderless = matches!(error.code, Code::Unavailable | Code::DeadlineExceeded);
    if leaderless { error.hint(STALE_HINT) } else { error }
}

impl Api {
    /// Handles a read-only call.
    pub(super) async fn read<M, T>(
        &self,
        method: &'static str,
        request: Request<M>,
        respond: impl FnOnce(&Snapshot, M) -> Result<T, ApiError>,
    ) -> RpcResult<T> {
        let allows_stale = request.metadata().contains_key(STALE);
        let may_deploy = principal(&request).may(Permission::Deploy);
        let message = request.into_inner();
        let for_caller = |snapshot: Snapshot| Snapshot { may_deploy, ..snapshot };

        if !allows_stale {
            let work = Box::pin(async {
                respond(
                    &for_caller(self.linearizable_read().await.map_err(with_stale_hint)?),
                    message,
                )
            });
            return self.call(method, CALL_TIMEOUT, work).await;
        }

        // Take the age before reading the state, so that anything the state lacks was acknowledged
        // later.
        let age = self.manager.raft.age();
        let snapshot = for_caller(self.local_read());
        let result = std::future::ready(respond(&snapshot, message));
        let mut response = self.call(method, CALL_TIMEOUT, result).await?;

        let metadata = response.metadata_mut();
        metadata.insert(APPLIED, MetadataValue::from(snapshot.state.applied().0));
        if let Some(age) = age {
            metadata.insert(AGE, MetadataValue::from(millis(age)));
        }
        Ok(response)
    }
}
