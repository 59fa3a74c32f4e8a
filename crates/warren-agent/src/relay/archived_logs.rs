//! The part of a log request that the node's archive serves.

use super::TaskContainers;
use crate::log_archive::{LogArchive, Reader, Segment, Window};
use crate::runtime::unix_nanos;
use futures::StreamExt as _;
use std::collections::BTreeSet;
use tokio::sync::mpsc;
use tonic::Status;
use warren_core::id::TaskId;
use warren_drivers::runtime::{ContainerKey, ContainerRuntime, LogOptions};
use warren_wire::{internal, v1};

/// Sends the archived lines that the request asks for, ordered by time.
pub(super) async fn send(
    request: &internal::RelayLogs,
    archive: &LogArchive,
    runtime: &dyn ContainerRuntime,
    containers: &TaskContainers,
    lines: mpsc::Sender<v1::LogsResponse>,
) -> Result<(), Status> {
    let Some(query) = &request.archive else { return Ok(()) };
    let service =
        query.service_id.parse().map_err(|error| Status::invalid_argument(format!("{error}")))?;

    let mut segments = archive.segments(service).await;
    segments.retain(|Segment { name, .. }| {
        // 0 stands for any.
        let is_in_slot = query.slot == 0 || query.slot == name.slot.0;
        let is_of_version = query.version == 0 || query.version == name.revision.0;
        is_in_slot && is_of_version
    });

    let since = request.since_unix_ms.saturating_mul(1_000_000);
    let mut window = Window { since, tail: request.tail, ..Window::default() };
    let tasks: BTreeSet<TaskId> = segments.iter().map(|segment| segment.name.task).collect();
    for task in tasks.into_iter().filter(|task| request.task_ids.contains(&task.to_string())) {
        let Some(current) = containers.borrow().get(&task).cloned() else { continue };
        // The container's own log has the task's tail.
        let until = match request.tail {
            Some(_) => 0,
            None => first_line_at(runtime, &current.container).await.unwrap_or(u64::MAX),
        };
        window.until.insert(task, until);
    }

    let unreadable = |error| Status::internal(format!("cannot read the archived logs: {error}"));
    let mut reader = Reader::new(segments, &window);
    while let Some((name, record)) = reader.next().await.map_err(unreadable)? {
        let line = v1::LogsResponse {
            task_id: name.task.to_string(),
            task: name.slot.task_name(&query.service),
            version: name.revision.0,
            at_unix_ns: record.at,
            stderr: record.is_stderr,
            line: record.text,
            archived: true,
            ..v1::LogsResponse::default()
        };
        if lines.send(line).await.is_err() {
            break;
        }
    }
    Ok(())
}

/// The time of the oldest line that the runtime still has, in nanoseconds since 1970.
async fn first_line_at(runtime: &dyn ContainerRuntime, container: &ContainerKey) -> Option<u64> {
    let options = LogOptions { follow: false, tail: None, since: None };
    let line = runtime.logs(container, options).await.ok()?.next().await?.ok()?;
    Some(unix_nanos(line.at))
}
