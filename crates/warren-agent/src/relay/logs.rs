//! Log relay for several tasks: first the existing lines merged by time, then new ones as they're
//! written.

use super::{Replies, TaskContainer, TaskContainers, archived_logs};
use crate::log_archive::LogArchive;
use crate::runtime::unix_nanos;
use futures::future::{join_all, try_join, try_join3};
use futures::stream::{StreamExt, select_all};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use warren_core::id::TaskId;
use warren_drivers::runtime::{ContainerRuntime, LogLine, LogOptions, OutputStream};
use warren_wire::convert::agent_report::{CHUNK_BYTES_MAX, ERROR_BYTES_MAX};
use warren_wire::convert::sanitize;
use warren_wire::internal;
use warren_wire::internal::relay_reply::Reply;
use warren_wire::v1;

/// Maximum number of tasks per request. No node has addresses for more.
const TASKS_MAX: usize = 256;
/// How many lines a request reads ahead, with at least one per task. A line is at most 64 KiB.
const LINES_QUEUED: usize = 64;

type Lines = mpsc::Receiver<v1::LogsResponse>;

/// Streams the lines of all requested tasks. If one task can't be read, a line says why and the
/// others continue.
pub(super) async fn run(
    request: internal::RelayLogs,
    runtime: &Arc<dyn ContainerRuntime>,
    containers: &TaskContainers,
    archive: &LogArchive,
    replies: &Replies,
) -> Result<(), Status> {
    if request.task_ids.len() > TASKS_MAX {
        let why = format!("a request can read the logs of at most {TASKS_MAX} tasks");
        return Err(Status::invalid_argument(why));
    }

    let since = (request.since_unix_ms > 0)
        .then(|| UNIX_EPOCH + Duration::from_millis(request.since_unix_ms));
    let mut readers = Vec::new();
    for id in &request.task_ids {
        let invalid = |_| Status::invalid_argument(format!("{id:?} is not the id of a task"));
        let task = id.parse().map_err(invalid)?;
        let unread = LogOptions { follow: false, tail: request.tail, since };
        readers.push(Reader {
            task,
            runtime: Arc::clone(runtime),
            containers: containers.clone(),
            unread,
            failed: false,
        });
    }

    // Send the existing lines first, even if the caller follows, so that they can be sorted by
    // time.
    let follow = false;
    let (mut queues, fill_queues) = start(&mut readers, follow);
    let (archived, queue) = mpsc::channel(LINES_QUEUED);
    queues.push(queue);
    let fill_archived = archived_logs::send(&request, archive, &**runtime, containers, archived);
    try_join3(merge_by_time(queues, replies), fill_queues, Box::pin(fill_archived)).await?;

    if request.follow {
        replies.send(Reply::Live(internal::RelayLive {})).await?;
        let (queues, fill_queues) = start(&mut readers, request.follow);
        try_join(merge_by_arrival(queues, replies), fill_queues).await?;
    }
    Ok(())
}

/// Reads all tasks concurrently. Returns their line queues, and the future that fills them.
fn start(
    readers: &mut [Reader],
    follow: bool,
) -> (Vec<Lines>, impl Future<Output = Result<(), Status>>) {
    let capacity = (LINES_QUEUED / readers.len().max(1)).max(1);
    let mut lines = Vec::new();
    let mut reads = Vec::new();
    for reader in readers {
        let (sender, queue) = mpsc::channel(capacity);
        lines.push(queue);
        reads.push(reader.run(follow, sender));
    }

    let read = join_all(reads);
    (lines, async {
        read.await;
        Ok(())
    })
}

async fn merge_by_arrival(lines: Vec<Lines>, replies: &Replies) -> Result<(), Status> {
    let mut all = select_all(lines.into_iter().map(ReceiverStream::new));
    while let Some(line) = all.next().await {
        replies.send(Reply::Log(line)).await?;
    }
    Ok(())
}

/// A task's earliest unsent line, and the queue of those after it.
struct Head {
    line: v1::LogsResponse,
    queue: Lines,
}

/// Sends the lines in timestamp order, with a k-way merge of the queues.
async fn merge_by_time(lines: Vec<Lines>, replies: &Replies) -> Result<(), Status> {
    let mut heads = Vec::new();
    for mut queue in lines {
        if let Some(line) = queue.recv().await {
            heads.push(Head { line, queue });
        }
    }

    while let Some(first) = (0..heads.len()).min_by_key(|i| heads[*i].line.at_unix_ns) {
        let line = match heads[first].queue.recv().await {
            Some(next) => std::mem::replace(&mut heads[first].line, next),
            None => heads.swap_remove(first).line,
        };
        replies.send(Reply::Log(line)).await?;
    }
    Ok(())
}

/// Reads one task's log.
struct Reader {
    task: TaskId,
    runtime: Arc<dyn ContainerRuntime>,
    containers: TaskContainers,
    /// The part of the log that was not read yet.
    unread: LogOptions,
    failed: bool,
}

impl Reader {
    /// Reads the existing lines and, with `follow`, all later ones, across restarts of the task.
    async fn run(&mut self, follow: bool, lines: mpsc::Sender<v1::LogsResponse>) {
        while !self.failed {
            let current = self.containers.borrow_and_update().get(&self.task).cloned();
            let (title, read) = match &current {
                Some(current) => (current.title.clone(), self.read(current, follow, &lines).await),
                None => (String::new(), Err("it has no container on this node".to_owned())),
            };
            if let Err(problem) = read {
                self.failed = true;
                let problem = sanitize(&problem, ERROR_BYTES_MAX);
                let line = v1::LogsResponse { problem, ..self.line(title) };
                // If the caller is gone, nobody needs the reason.
                let _ = lines.send(line).await;
                return;
            }

            let is_spent = current.as_ref().is_some_and(|current| current.is_spent);
            let ended = current.and_then(|current| current.run);
            if !follow || is_spent || lines.is_closed() || !self.next_run(ended).await {
                return;
            }
        }
    }

    /// Waits for the next run of the task. Returns `false` if its container is gone.
    async fn next_run(&mut self, ended: Option<u64>) -> bool {
        let task = self.task;
        let another = self.containers.wait_for(|containers| {
            containers.get(&task).is_none_or(|current| {
                current.is_spent || (current.run.is_some() && current.run != ended)
            })
        });
        another.await.is_ok_and(|containers| containers.contains_key(&task))
    }

    async fn read(
        &mut self,
        current: &TaskContainer,
        follow: bool,
        lines: &mpsc::Sender<v1::LogsResponse>,
    ) -> Result<(), String> {
        let options = LogOptions { follow, ..self.unread.clone() };
        let log = self.runtime.logs(&current.container, options).await;
        let mut log = log.map_err(|error| error.to_string())?;

        while let Some(line) = log.next().await {
            let LogLine { at, stream, bytes } = line.map_err(|error| error.to_string())?;
            // The next read resumes after this line.
            self.unread.tail = None;
            self.unread.since = Some(at + Duration::from_nanos(1));

            let line = v1::LogsResponse {
                at_unix_ns: unix_nanos(at),
                stderr: stream == OutputStream::Stderr,
                // Truncating is only a safeguard, since runtimes split lines far below this limit.
                line: bytes[..bytes.len().min(CHUNK_BYTES_MAX)].to_vec(),
                ..self.line(current.title.clone())
            };
            if lines.send(line).await.is_err() {
                break;
            }
        }
        Ok(())
    }

    fn line(&self, task: String) -> v1::LogsResponse {
        v1::LogsResponse { task_id: self.task.to_string(), task, ..v1::LogsResponse::default() }
    }
}
