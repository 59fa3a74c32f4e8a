//! Pauses containers from a child process, which resumes them even if the node is killed or hangs.
//!
//! The child prints [`PAUSED`], and waits for the end of its input. Its last line is the length of
//! the pause in milliseconds, or else what went wrong.

use crate::runtime::docker::client::{CHANGE_TIMEOUT, Client, READ_TIMEOUT, scope_filter};
use crate::runtime::{ContainerKey, Pause, RuntimeError, Scope};
use async_trait::async_trait;
use bollard::query_parameters::ListContainersOptionsBuilder;
use futures::future::join_all;
use std::io::Write as _;
use std::process::Stdio;
use std::time::{Duration, Instant};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{sleep, timeout};
use warren_core::units::Span;

/// The subcommand of the running binary that must call [`hold_paused`], with its arguments in that
/// order.
pub const PAUSE_COMMAND: &str = "__pause";

const PAUSED: &str = "paused";
/// How long the child may take to print its next line. Its own calls time out before that.
const LINE_TIMEOUT: Duration = Duration::from_secs(90);

struct ChildPause {
    /// Dropping it closes the child's input.
    child: Child,
    lines: Lines<BufReader<ChildStdout>>,
}

pub(super) async fn start(
    endpoint: &str,
    containers: &[ContainerKey],
    limit: Duration,
) -> Result<Box<dyn Pause>, RuntimeError> {
    let mut child = Command::new("/proc/self/exe")
        .args([PAUSE_COMMAND, endpoint, &limit.as_millis().to_string()])
        .args(containers.iter().map(|container| &container.0))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        // Ctrl-C in the node's terminal must not reach it.
        .process_group(0)
        .spawn()
        .map_err(failed)?;

    let output = child.stdout.take().ok_or_else(|| failed("the helper process has no output"))?;
    let mut pause = ChildPause { child, lines: BufReader::new(output).lines() };
    let line = pause.next_line().await?;
    if line != PAUSED {
        return Err(failed(line));
    }
    Ok(Box::new(pause))
}

impl ChildPause {
    async fn next_line(&mut self) -> Result<String, RuntimeError> {
        match timeout(LINE_TIMEOUT, self.lines.next_line()).await {
            Ok(Ok(Some(line))) => Ok(line),
            Ok(_) => Err(failed("the helper process was killed")),
            Err(_) => Err(failed("the helper process hangs")),
        }
    }
}

#[async_trait]
impl Pause for ChildPause {
    async fn resume(mut self: Box<Self>) -> Result<Duration, RuntimeError> {
        drop(self.child.stdin.take());
        let line = self.next_line().await?;
        line.parse().map(Duration::from_millis).map_err(|_| failed(line))
    }
}

fn failed(why: impl ToString) -> RuntimeError {
    RuntimeError::Conflict { what: "pausing the tasks".to_owned(), why: why.to_string() }
}

pub(super) async fn resume_all(client: &Client, scope: &Scope) -> Result<(), RuntimeError> {
    let mut filters = scope_filter(scope);
    filters.insert("status".to_owned(), vec!["paused".to_owned()]);
    let query = ListContainersOptionsBuilder::new().filters(&filters).build();
    let listing = client.docker.list_containers(Some(query));

    let paused = client.call("listing containers", READ_TIMEOUT, listing).await?;
    let ids: Vec<_> = paused.into_iter().filter_map(|container| container.id).collect();
    resume_each(client, &ids).await
}

/// The child process: pauses `containers` until its input ends, for at most `limit`.
pub async fn hold_paused(endpoint: &str, limit: Duration, containers: &[String]) {
    match try_hold_paused(endpoint, limit, containers).await {
        Ok(length) => print_line(length.as_millis()),
        Err(why) => print_line(why),
    }
}

async fn try_hold_paused(
    endpoint: &str,
    limit: Duration,
    containers: &[String],
) -> Result<Duration, String> {
    let mut terminate = signal(SignalKind::terminate()).map_err(|error| error.to_string())?;
    let client = Client::connect(endpoint).await.map_err(|error| error.to_string())?;
    let started = Instant::now();

    // These calls are never abandoned, because the engine could then carry one out after the
    // resume.
    let calls = containers
        .iter()
        .map(|id| client.call("a task", CHANGE_TIMEOUT, client.docker.pause_container(id)));
    let held = match join_all(calls).await.into_iter().find_map(Result::err) {
        Some(error) => Err(error.to_string()),
        None => {
            print_line(PAUSED);
            let mut input = tokio::io::stdin();
            tokio::select! {
                _ = input.read_u8() => Ok(()),
                _ = terminate.recv() => Err("the helper process was terminated".to_owned()),
                () = sleep(limit.saturating_sub(started.elapsed())) => {
                    Err(format!("it would take more than {}: raise --max-pause", Span(limit)))
                }
            }
        }
    };

    // The engine refuses to resume a container that isn't paused, which shows if somebody else has
    // resumed it.
    let resumed = resume_each(&client, containers).await;
    held?;
    resumed.map_err(|error| error.to_string())?;
    Ok(started.elapsed())
}

/// Tries all containers, and returns the first error.
async fn resume_each(client: &Client, ids: &[String]) -> Result<(), RuntimeError> {
    let calls = ids
        .iter()
        .map(|id| client.call("a task", CHANGE_TIMEOUT, client.docker.unpause_container(id)));
    join_all(calls).await.into_iter().collect()
}

/// The parent may be dead, and the containers must be resumed all the same.
fn print_line(line: impl std::fmt::Display) {
    let _ = writeln!(std::io::stdout(), "{line}");
}
