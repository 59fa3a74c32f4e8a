//! Collects a service's slow and failed requests from the nodes whose proxies have logged them.

use super::{ARCHIVES_MAX, Source, Stage, Writers, backlog_timeout, merged};
use crate::access::Principal;
use crate::api::metrics::OpenStream;
use crate::api::{Api, errors, lookup};
use futures::stream::{self, BoxStream, StreamExt as _};
use std::sync::Arc;
use tonic::Status;
use warren_core::State;
use warren_core::history;
use warren_core::id::NodeId;
use warren_wire::internal;
use warren_wire::status::ApiError;
use warren_wire::v1::{self, LogsResponse};

impl Api {
    pub(super) fn stream_requests(
        &self,
        state: &State,
        request: &v1::LogsRequest,
        principal: &Principal,
    ) -> Result<BoxStream<'static, Result<LogsResponse, Status>>, ApiError> {
        if !request.task_id.is_empty() {
            let problem = "requests are logged for a whole service, so name that instead of a task";
            return Err(ApiError::field("task_id", problem));
        }
        let service = lookup::service(state, &request.service_id)?;
        let name = service.spec.name.to_string();
        let nodes: Vec<NodeId> = match request.node_id.as_str() {
            "" => state.nodes().map(|node| node.id).collect(),
            text => vec![lookup::node(state, text)?.id],
        };

        let relayed = internal::RelayLogs {
            follow: request.follow,
            tail: request.tail,
            // Earlier ones were for a deleted service of the same name.
            since_unix_ms: request.since_unix_ms.max(service.created_wall.0),
            requests: Some(internal::RequestQuery {
                subject: history::subject(service.app.as_ref(), &service.spec.name),
                version: request.version,
            }),
            ..internal::RelayLogs::default()
        };
        let template = LogsResponse { task: name, ..LogsResponse::default() };
        let by: Arc<str> = principal.actor().name.into();
        let source = |node: &NodeId| Source {
            node_access: Arc::clone(&self.node_access),
            node: *node,
            by: Arc::clone(&by),
            backlog_timeout: backlog_timeout(request),
            writers: Writers::new(),
            archive: None,
            requests: Some(LogsResponse { node: state.host(*node), ..template.clone() }),
            stage: Stage::Request(relayed.clone()),
        };
        let lines = merged(nodes.iter().take(ARCHIVES_MAX).map(source).collect());

        let unasked = (nodes.len() > ARCHIVES_MAX).then(|| LogsResponse {
            problem: format!("only {ARCHIVES_MAX} nodes were asked: name another with --node"),
            ..template
        });
        let lines = stream::iter(unasked).chain(lines);

        let start = (lines, self.shutdown.clone(), OpenStream::new("Logs"));
        let until_shutdown = stream::try_unfold(start, |(mut lines, shutdown, open)| async move {
            let line = shutdown.run_until_cancelled(lines.next()).await;
            let line = line.ok_or_else(errors::stopping)?;
            Ok::<_, Status>(line.map(|line| (line, (lines, shutdown, open))))
        });
        Ok(until_shutdown.boxed())
    }
}

/// Adds the service and the node of `template` to a request. Nothing confirms what a node reports,
/// so its name has to stay with it. `None` if the line is no request.
pub(super) fn with_metadata(template: &LogsResponse, line: LogsResponse) -> Option<LogsResponse> {
    let mut request = line.request?;
    request.node.clone_from(&template.node);
    Some(LogsResponse { at_unix_ns: line.at_unix_ns, request: Some(request), ..template.clone() })
}
