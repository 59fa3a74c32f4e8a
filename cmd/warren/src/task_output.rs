//! Prints task output, and warnings at the end of a command that waited for the tasks.

use crate::client::{Client, request};
use crate::error::Result;
use crate::output;
use std::io::{IsTerminal, Write};
use std::time::{Duration, Instant};
use warren_core::safe_text::{Piece, split_colours, without_colours};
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
                let text =
                    if log.problem.is_empty() { without_colours(&log.line) } else { log.problem };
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

/// Warns if a task of the service had to be killed since `started_at`, which for a database means
/// crash recovery.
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
    if raw || (!on_terminal && line.is_empty()) {
        line.extend_from_slice(&log.line);
    } else if on_terminal && output::wants_colours() {
        line.extend_from_slice(coloured(&log.line).as_bytes());
    } else {
        line.extend_from_slice(plain(&log.line).as_bytes());
    }
    line.push(b'\n');

    if log.stderr {
        // Standard error of the task goes to standard error here.
        return Ok(std::io::stderr().lock().write_all(&line)?);
    }
    output::raw(line)
}

/// A line of a task's log that can't control a terminal or a CI runner.
fn plain(line: &[u8]) -> String {
    output::inert(&without_colours(line))
}

/// Like [`plain`], except that the line keeps its colours. They end with it, so that it can't hide
/// the next one.
fn coloured(line: &[u8]) -> String {
    const RESET: &str = "\u{1b}[0m";

    let mut shown = String::new();
    let mut has_colours = false;
    for piece in split_colours(&String::from_utf8_lossy(line)) {
        match piece {
            Piece::Text(text) => shown += &output::inert(text),
            Piece::Colour(sequence) => {
                shown += sequence;
                has_colours = true;
            }
        }
    }

    if has_colours {
        shown += RESET;
    }
    shown
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn colours_are_kept_or_dropped_and_other_escapes_are_harmless() {
        let line = b"\x1b[1;31merror\x1b[K\x1b[?4m:\t\x1b]0;title\x07 \xff";
        let rest = "error:\t\\u{1b}]0;title\\u{7} \u{fffd}";
        assert_eq!(plain(line), rest);
        assert_eq!(coloured(line), format!("\x1b[1;31m{rest}\x1b[0m"));
        assert_eq!(coloured(b"ready"), "ready");
    }

    #[test]
    fn dropping_a_colour_assembles_no_command() {
        assert_eq!(plain(b"\x1b\x1b[m[2J"), "\\u{1b}[2J");
        assert_eq!(plain(b":\x1b[m:set-output::x"), ": :set-output::x");
    }
}
