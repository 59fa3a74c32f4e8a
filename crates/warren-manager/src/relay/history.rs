//! Reads a node's part of the history.

use super::requests::RequestKind;
use super::{Relay, connection_lost};
use futures::StreamExt as _;
use warren_core::history::Cells;
use warren_core::id::NodeId;
use warren_core::time::WallTime;
use warren_wire::convert::history::{parse_cell, parse_period};
use warren_wire::internal;
use warren_wire::internal::relay::Request;
use warren_wire::internal::relay_reply::Reply;
use warren_wire::status::ApiError;

impl Relay {
    /// The cells of each subject of the request, for the period that ends `now`. The caller `by`
    /// has to limit the time.
    ///
    /// # Errors
    /// The node is unreachable, or the caller has too many open log requests, whose limits this
    /// shares.
    pub(crate) async fn read_usage(
        &self,
        node: NodeId,
        request: internal::ReadUsage,
        now: WallTime,
        by: &str,
    ) -> Result<Vec<Cells>, ApiError> {
        let period = parse_period(request.period());
        let mut subjects = vec![Cells::new(); request.subjects.len()];

        let request = Request::ReadUsage(request);
        let mut replies = self.open(node, RequestKind::Logs, by, request, None).await?;
        while let Some(reply) = replies.next().await {
            let Reply::Usage(step) = reply? else { return Err(connection_lost(node)) };

            // Only keep the period's own steps, which bounds what a node can make the leader store.
            let start = period.step_at(WallTime(step.start_unix_ms));
            if (period.first_step(now)..=now).contains(&start) {
                for (cells, cell) in subjects.iter_mut().zip(&step.cells) {
                    cells.insert(start, parse_cell(cell));
                }
            }
        }
        Ok(subjects)
    }
}
