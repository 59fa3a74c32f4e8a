//! Starts and follows runs, for `warren job`, `warren run` and the `pre_start` steps of rollouts.

use crate::client::{Client, change, request, service_error};
use crate::commands::service::exec;
use crate::error::{Error, Exit, Result};
use crate::output;
use crate::task_output::write_line;
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use warren_core::safe_text::without_colours;
use warren_wire::v1::{self, RunStatus};

/// How often a run is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long a run may wait before the reason is shown. Most start sooner.
const EXPLAIN_AFTER: Duration = Duration::from_secs(2);
/// How much older than the wait a finished `pre_start` step may be, and still be shown.
const STEP_AGE_SLACK: Duration = Duration::from_secs(2);
/// How long polls may fail, which they do while a new leader is elected.
const OUTAGE_MAX: Duration = Duration::from_secs(30);
/// How long to wait for the last output of `pre_start` steps. The result of the command doesn't
/// depend on it.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

/// Prints a line of a run's output.
pub type Print = fn(&v1::LogsResponse) -> Result;

/// Prints a line to the stream that the run wrote it to.
pub fn print_raw(log: &v1::LogsResponse) -> Result {
    write_line(Vec::new(), log, false)
}

pub fn has_ended(run: &v1::Run) -> bool {
    run.ended_unix_ms != 0
}

pub async fn start(client: &Client, message: v1::StartRunRequest) -> Result<v1::Run> {
    let response = client.jobs().start_run(change(message)?).await.map_err(service_error)?;
    Ok(response.into_inner().run.unwrap_or_default())
}

pub async fn stop(client: &Client, run: &v1::Run) -> Result {
    let message = v1::StopRunRequest { service_id: run.service.clone(), number: run.number };
    client.jobs().stop_run(change(message)?).await?;
    Ok(())
}

/// Reads a run, and keeps it alive if this client is attached to it.
pub async fn get(client: &Client, name: &str, number: u32) -> Result<v1::Run> {
    let message = v1::GetRunRequest { service_id: name.to_owned(), number, keep_alive: true };
    let response = client.jobs().get_run(request(message)).await.map_err(service_error)?;
    Ok(response.into_inner().run.unwrap_or_default())
}

pub async fn list(client: &Client, name: &str) -> Result<Vec<v1::Run>> {
    let message = v1::ListRunsRequest { service_id: name.to_owned() };
    Ok(client.jobs().list_runs(request(message)).await.map_err(service_error)?.into_inner().runs)
}

/// Prints the number of a run that nobody waits for.
pub fn detach(run: &v1::Run) -> Result {
    let v1::Run { service: name, number, .. } = run;
    output::say(format_args!("`warren job logs {name} {number} --follow` shows its output"));
    output::line(number)
}

/// Says how a run ended.
pub fn ending(run: &v1::Run) -> String {
    format!("run {} of {} {}: {}", run.number, run.service, run.status(), run.detail)
}

/// The result of a command that waited for a run: the run's own exit code if it exited by itself.
pub fn result(run: &v1::Run) -> Result {
    let error = || Error::new(Exit::Failed, ending(run));
    match (run.status(), run.exit_code) {
        (RunStatus::Succeeded, _) => Ok(()),
        (RunStatus::Failed, Some(code @ 1..)) => {
            exec::exit_result(code).map_err(|code| Error { exit: code.exit, ..error() })
        }
        _ => Err(error()),
    }
}

/// Polls a run until it has ended or `is_done`, and says what it's waiting for.
pub async fn until(
    client: &Client,
    mut run: v1::Run,
    is_done: impl Fn(&v1::Run) -> bool,
) -> Result<v1::Run> {
    let mut last_response = Instant::now();
    let mut last_report = Instant::now();
    let mut reported_detail = String::new();

    while !has_ended(&run) && !is_done(&run) {
        let has_new_detail = !run.detail.is_empty() && run.detail != reported_detail;
        if has_new_detail && last_report.elapsed() > EXPLAIN_AFTER {
            output::say(format_args!("run {} of {}: {}", run.number, run.service, run.detail));
            reported_detail.clone_from(&run.detail);
            last_report = Instant::now();
        }

        sleep(POLL_INTERVAL).await;
        match get(client, &run.service, run.number).await {
            Ok(next) => {
                run = next;
                last_response = Instant::now();
            }
            Err(error) if error.exit == Exit::NotFound as u8 => return Err(error),
            Err(error) if last_response.elapsed() > OUTAGE_MAX => return Err(error),
            Err(_) => {}
        }
    }
    Ok(run)
}

/// Prints the lines that `request` selects.
pub async fn logs(
    client: &Client,
    request: v1::LogsRequest,
    mut print: impl FnMut(&v1::LogsResponse) -> Result,
) -> Result {
    let mut lines = client.tasks().logs(request).await?.into_inner();
    while let Some(log) = lines.message().await? {
        if !log.problem.is_empty() {
            return Err(Error::new(
                Exit::Failed,
                format!("can't read the output of {}: {}", log.task, log.problem),
            ));
        }
        print(&log)?;
    }
    Ok(())
}

/// Prints a run's output until it ends, and returns it as it ended. If the stream breaks, say
/// because the leader changes, it resumes after the last line.
pub async fn follow(client: &Client, mut run: v1::Run, print: Print) -> Result<v1::Run> {
    let mut newest_ns = 0_u64;
    let mut was_followed = false;
    loop {
        run = until(client, run, |run| run.status() == RunStatus::Running && !was_followed).await?;
        if has_ended(&run) && run.exit_code.is_none() {
            return Ok(run);
        }

        let resume_ns = newest_ns;
        let follow = !has_ended(&run);
        let request = v1::LogsRequest {
            task_id: run.task_id.clone(),
            follow,
            since_unix_ms: resume_ns / 1_000_000,
            ..Default::default()
        };

        let mut has_write_failed = false;
        let print_new = |log: &v1::LogsResponse| {
            newest_ns = newest_ns.max(log.at_unix_ns);
            // Skip lines that arrive twice, because the request only has millisecond precision.
            if log.at_unix_ns <= resume_ns {
                return Ok(());
            }

            let printed = print(log);
            if let Err(error) = &printed {
                // A closed pipe has another code: its reader has seen enough, and the run's result
                // still matters.
                has_write_failed = error.exit == Exit::Failed as u8;
            }
            printed
        };

        match logs(client, request, print_new).await {
            // Docker ends the stream when the container exits, even if its reader is behind, so
            // read once more.
            Ok(()) if follow => was_followed = true,
            Ok(()) => {
                if was_followed && newest_ns > resume_ns {
                    output::say(
                        "warning: the run wrote faster than its log was read, so lines may be missing",
                    );
                }
                return Ok(run);
            }
            Err(error) if has_write_failed => return Err(error),
            Err(error) if has_ended(&run) => {
                output::say(format_args!("warning: {}", error.message));
                return Ok(run);
            }
            // Forget the status, so that `until` polls the run before the next attempt.
            Err(_) => run.set_status(RunStatus::Unspecified),
        }
    }
}

/// Awaits `work`, and meanwhile prints the output of the `pre_start` steps of `rollout`, or of any
/// rollout without it. Steps that ended before `since` are left out. It defaults to now.
pub async fn with_steps<T>(
    client: &Client,
    name: &str,
    rollout: Option<&str>,
    since: Option<Instant>,
    work: impl Future<Output = T>,
) -> T {
    let done = CancellationToken::new();
    let work = async {
        let _done = done.clone().drop_guard();
        work.await
    };

    let since = since.unwrap_or_else(Instant::now);
    let steps = async {
        let drain_deadline = async {
            done.cancelled().await;
            sleep(DRAIN_TIMEOUT).await;
        };
        tokio::select! {
            _ = Box::pin(print_steps(client, name, rollout, since, &done)) => {}
            () = drain_deadline => {}
        }
    };

    tokio::join!(work, steps).0
}

async fn print_steps(
    client: &Client,
    name: &str,
    rollout: Option<&str>,
    since: Instant,
    done: &CancellationToken,
) -> Option<()> {
    let Ok(Ok(details)) = timeout(DRAIN_TIMEOUT, client.service(name)).await else { return None };
    let service = details.service?;

    // Stop if there are no steps, unless an update is queued: its own spec may have some.
    let has_queued = service.rollout.as_ref().is_some_and(|current| current.queued.is_some());
    if service.spec?.pre_start.is_empty() && !has_queued {
        return None;
    }

    let mut last_printed = 0;
    loop {
        // Checked before listing, so that one more pass follows the end of the work.
        let is_last_pass = done.is_cancelled();
        for run in list(client, name).await.unwrap_or_default() {
            // Skip the runs that an earlier attempt of the rollout has left behind.
            let is_old = has_ended(&run)
                && Duration::from_millis(run.age_ms) > since.elapsed() + STEP_AGE_SLACK;
            let is_step = match rollout {
                Some(id) => id == run.rollout_id,
                None => !run.rollout_id.is_empty(),
            };
            if !is_step || run.number <= last_printed || is_old {
                continue;
            }

            last_printed = run.number;
            output::say(format_args!("{name}: running {}", run.cause));
            let print = |log: &v1::LogsResponse| {
                output::say(format_args!("  | {}", without_colours(&log.line)));
                Ok(())
            };
            follow(client, run, print).await.ok()?;
        }

        if is_last_pass {
            return Some(());
        }
        done.run_until_cancelled(sleep(2 * POLL_INTERVAL)).await;
    }
}
