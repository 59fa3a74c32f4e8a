//! Has a node run restic.

use super::requests::RequestKind;
use super::{Relay, connection_lost, timed_out};
use crate::wall_clock::wall_now;
use futures::StreamExt as _;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};
use warren_core::id::NodeId;
use warren_core::objects::backup::{Repository, Upload};
use warren_core::objects::restic::{ResticOrder, ResticReport};
use warren_core::objects::transfer::DataSource;
use warren_wire::convert::volume::{parse_restic_report, render_restic_order};
use warren_wire::internal::copy_reply::Reply;
use warren_wire::internal::relay::Request;
use warren_wire::internal::relay_reply;
use warren_wire::status::ApiError;

/// The timeout for an order. A working node gives up on each command much earlier, and says why.
const ORDER_TIMEOUT: Duration = Duration::from_hours(48);

impl Relay {
    /// Adds the bytes that restic reads or writes to `progress`. Dropping the future stops it.
    pub(crate) async fn restic(
        &self,
        node: NodeId,
        order: &ResticOrder,
        progress: &watch::Sender<u64>,
    ) -> Result<ResticReport, ApiError> {
        let request = Request::RunRestic(render_restic_order(order));
        let mut replies = self.open(node, RequestKind::Copy, "", request, None).await?;

        let bytes_before = *progress.borrow();
        let deadline = Instant::now() + ORDER_TIMEOUT;
        loop {
            let next = timeout_at(deadline, replies.next())
                .await
                .map_err(|_| timed_out(node, ORDER_TIMEOUT))?;
            let Some(relay_reply::Reply::Copy(copy)) = next.transpose()? else {
                return Err(connection_lost(node));
            };

            match copy.reply {
                Some(Reply::ReadBytes(bytes)) => {
                    progress.send_replace(bytes_before.saturating_add(bytes))
                }
                Some(Reply::ResticReport(report)) => return Ok(parse_restic_report(&report)?),
                Some(_) | None => return Err(connection_lost(node)),
            };
        }
    }

    /// Uploads a node's data to the cluster's bucket.
    pub(crate) async fn upload(
        &self,
        node: NodeId,
        repository: Repository,
        source: DataSource,
        progress: &watch::Sender<u64>,
    ) -> Result<Upload, ApiError> {
        let state = Arc::clone(&self.raft.state().borrow());
        let action = state.upload_action(&repository, source, wall_now());
        let order = self.secrets.bucket_access(&state)?.order(repository, action);
        drop(state);

        match self.restic(node, &order, progress).await? {
            ResticReport::Uploaded(upload) => Ok(upload),
            ResticReport::Damaged(_) | ResticReport::Done(_) => Err(connection_lost(node)),
        }
    }
}
