//! Prints task output, and warnings at the end of a command that waited for the tasks.

use crate::client::{Client, request};
use crate::error::Result;
use crate::output;
use std::borrow::Cow;
use std::io::{IsTerminal, Write};
use std::time::{Duration, Instant};
use warren_wire::v1::{self, DesiredState, TaskPhase};

/// How many lines are shown from the end of each task's output.
const LINES_MAX: u32 = 200;

/// The maximum number of tasks that are shown.
const TASKS_MAX: usize = 8;

/// How long to wait for their output. The result of the command doesn't depend on it.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Prints the output of the current tasks of a one-off service to standard error.
pub async fn show(client: &Client, snapshot: &v1::WatchServiceResponse) {
    let version = snapshot.service.as_ref().map(|service| service.version);
    let current_tasks = snapshot
        .tasks
        .iter()
        .filter(|task| Some(task.version) == version && task.desired() == DesiredState::Run);

    let print = async {
        for task in current_tasks.take(TASKS_MAX) {
            let request = v1::LogsRequest {
                task_id: task.id.clone(),
                tail: Some(LINES_MAX),
                ..Default::default()
            };
            let mut lines = client.tasks().logs(request).await?.into_inner();
            while let Some(log) = lines.message().await? {
                let text = if log.problem.is_empty() {
                    String::from_utf8_lossy(&log.line)
                } else {
                    log.problem.as_str().into()
                };
                output::say(format_args!("{} | {text}", log.task));
            }
        }
        Ok::<_, tonic::Status>(())
    };

    if !matches!(tokio::time::timeout(TIMEOUT, print).await, Ok(Ok(()))) {
        output::say("warning: the output of the tasks is incomplete; see `warren service logs`");
    }
}

/// The exit code after SIGKILL: 128 + 9.
const SIGKILL_CODE: i32 = 137;

/// Warns if a task of the service had to be killed since `started_at`, which for a database means crash recovery.
pub async fn warn_of_kills(client: &Client, name: &str, started_at: Instant) {
    let message = v1::ListTasksRequest { service_id: name.to_owned(), ..Default::default() };
    let Ok(listed) = client.tasks().list_all_tasks(request(message)).await else { return };

    let is_killed = |task: &&v1::Task| {
        task.phase() == TaskPhase::Stopped
            && task.exit_code == Some(SIGKILL_CODE)
            && Duration::from_millis(task.phase_age_ms) <= started_at.elapsed()
    };
    if let Some(task) = listed.get_ref().tasks.iter().find(is_killed) {
        output::say(format_args!(
            "warning: {name}.{} (v{}) was {}",
            task.slot, task.version, task.detail
        ));
    }
}

/// Prints `line` and then a task's line, to the stream that the task wrote it to.
pub fn write_line(mut line: Vec<u8>, log: &v1::LogsResponse, raw: bool) -> Result {
    let on_terminal =
        if log.stderr { std::io::stderr().is_terminal() } else { std::io::stdout().is_terminal() };
    // Prefixed lines are for people, wherever they go. Without a prefix, a pipe gets every byte.
    let is_escaped = !raw && (on_terminal || !line.is_empty());
    line.extend_from_slice(&written(&log.line, is_escaped));
    line.push(b'\n');

    if log.stderr {
        // Standard error of the task goes to standard error here.
        return Ok(std::io::stderr().lock().write_all(&line)?);
    }
    output::raw(line)
}

/// A line of a task's log. If `is_escaped`, it can't control a terminal or a CI runner.
pub fn written(line: &[u8], is_escaped: bool) -> Cow<'_, [u8]> {
    if !is_escaped {
        return Cow::Borrowed(line);
    }
    Cow::Owned(output::inert(&String::from_utf8_lossy(line)).into_bytes())
}
