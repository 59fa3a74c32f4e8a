//! Copies blobs between managers. Each one pulls what it lacks.

use super::{Blobs, missing};
use futures::stream::FuturesUnordered;
use futures::{StreamExt as _, TryStreamExt as _};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout};
use tonic::transport::Channel;
use warren_core::objects::image::Digest;
use warren_raft::Raft;
use warren_wire::internal::sessions_client::SessionsClient;
use warren_wire::internal::{FetchBlobRequest, SyncBlobsRequest};
use warren_wire::status::ApiError;

/// How often a manager looks for blobs that it lacks or no longer needs.
const CHECK_EVERY: Duration = Duration::from_secs(30);
/// How long another manager may take to start a blob. It may check the whole file first.
const OPEN_TIMEOUT: Duration = Duration::from_secs(240);
/// How long a push waits for the remaining managers once a majority has the image.
const STRAGGLERS: Duration = Duration::from_secs(1);

impl Blobs {
    /// Keeps this manager's files in step with the state. Never returns.
    pub(crate) async fn maintain(&self, raft: &Raft) {
        let mut states = raft.state();
        loop {
            let state = Arc::clone(&states.borrow_and_update());
            let blobs = state.images().flat_map(|image| image.blobs());
            let used: BTreeSet<_> = blobs.map(|blob| blob.digest.clone()).collect();
            let newest = state.images().next_back().cloned();
            drop(state);

            self.sweep(&used, Instant::now());
            for digest in used.iter().filter(|digest| !self.has(digest)) {
                if let Err(error) = self.fetch(raft, digest).await {
                    tracing::debug!(%digest, %error, "cannot fetch a blob");
                }
            }

            let pushed = states.wait_for(|state| state.images().next_back() != newest.as_ref());
            if timeout(CHECK_EVERY, pushed).await.is_ok_and(|pushed| pushed.is_err()) {
                return std::future::pending().await;
            }
        }
    }

    /// Makes sure that this manager has a blob.
    pub(crate) async fn fetch(&self, raft: &Raft, digest: &Digest) -> Result<(), ApiError> {
        if self.find(digest).await.is_some() {
            return Ok(());
        }

        let mut last_error = missing(digest);
        for mut peer in self.peers(raft) {
            let request =
                FetchBlobRequest { digest: digest.to_string(), ..FetchBlobRequest::default() };
            let Ok(Ok(parts)) = timeout(OPEN_TIMEOUT, peer.fetch_blob(request)).await else {
                continue;
            };
            let parts = parts.into_inner().map_ok(|part| part.data).map_err(ApiError::from);
            let make_room = || {
                let state = Arc::clone(&raft.state().borrow());
                std::future::ready(self.delete_released(&state))
            };
            match self.store(digest, parts, make_room).await {
                Ok(()) => return Ok(()),
                Err(error) => last_error = error,
            }
        }
        Err(last_error)
    }

    /// Has the other managers fetch blobs from this one. Returns how many have them, which is a
    /// majority.
    pub(crate) async fn replicate(
        &self,
        raft: &Raft,
        digests: &[String],
    ) -> Result<usize, ApiError> {
        let sync = |mut peer: SessionsClient<Channel>| async move {
            peer.sync_blobs(SyncBlobsRequest { digests: digests.to_vec() }).await
        };
        let mut calls: FuturesUnordered<_> = self.peers(raft).into_iter().map(sync).collect();

        let majority = raft.status().voters.len() / 2 + 1;
        // This manager's own copy counts.
        let mut copies = 1;
        let mut last_error = String::new();
        while copies < majority {
            match calls.next().await {
                Some(Ok(_)) => copies += 1,
                Some(Err(status)) => last_error = ApiError::from(status).message,
                None => {
                    return Err(ApiError::unavailable(format!(
                        "too few managers can store the image: {last_error}"
                    )));
                }
            }
        }

        while let Ok(Some(synced)) = timeout(STRAGGLERS, calls.next()).await {
            if synced.is_ok() {
                copies += 1;
            }
        }
        Ok(copies)
    }

    /// New connections to the other managers, the leader first. Those of Raft must not carry
    /// gigabytes.
    fn peers(&self, raft: &Raft) -> Vec<SessionsClient<Channel>> {
        let status = raft.status();
        let mut others: Vec<_> =
            status.voters.iter().filter(|(node, _)| **node != status.node).collect();
        others.sort_by_key(|(node, _)| crate::managers::leader(&status) != Some(**node));
        let channels =
            others.into_iter().map(|(node, address)| self.dialer.to_manager(*node, address));
        channels.flatten().map(SessionsClient::new).collect()
    }
}
