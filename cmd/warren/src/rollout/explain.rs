//! Explains a verdict: both versions' figures, and the last output of a failing task.

use super::span;
use crate::client::Client;
use crate::error::{Error, Exit, Result};
use std::time::Duration;
use tokio::time::timeout;
use warren_core::rollout::REQUESTS_MIN;
use warren_wire::v1::{self, ProbationStatus, RolloutOutcome};
use warren_wire::{latency, safe_text};

/// How many lines of a task's output are shown. That's the end of a stack trace.
const LINES: u32 = 5;
/// The maximum length of one of them, in characters.
const LINE_MAX: usize = 200;
/// How long a command waits for that output before it reports the failure without it. Docker locks
/// a container while it restarts, which takes seconds on a busy host.
const LOGS_TIMEOUT: Duration = Duration::from_secs(10);

/// What follows `v2 is live` on the last line of an accepted update.
pub fn acceptance(rollout: &v1::Rollout) -> String {
    let mut text = String::new();
    if !rollout.smoke_test.is_empty() && !rollout.has_trigger() {
        text += &format!("; {}", rollout.smoke_test);
    }

    if !rollout.verdict.is_empty() {
        text += &format!("; {}", rollout.verdict);
        for warning in rollout.analysis.iter().flat_map(|analysis| &analysis.warnings) {
            text += &format!("; warning: {warning}");
        }
    }
    text
}

/// What an accepted version was seen to do. Unlike [`acceptance`], it leaves out a comparison that
/// didn't happen.
pub fn checks(rollout: &v1::Rollout) -> String {
    let mut checks = vec![rollout.smoke_test.clone()];
    if let Some(analysis) = &rollout.analysis {
        if analysis.new_requests >= REQUESTS_MIN {
            checks.push(rollout.verdict.clone());
        } else if analysis.new_errors > 0 {
            checks.push(format!(
                "{} of {} {}s failed",
                analysis.new_errors,
                analysis.new_requests,
                analysis.unit()
            ));
        }
        checks.extend(analysis.warnings.iter().map(|warning| format!("warning: {warning}")));
    }
    checks.retain(|check| !check.is_empty());
    checks.join("; ")
}

/// The sentence about what Warren still does for rollouts with these probations. Empty if there are
/// none.
pub fn probation<'p>(probations: impl Iterator<Item = &'p v1::Probation> + Clone) -> String {
    let Some(length) = probations.clone().map(|probation| probation.length_ms).min() else {
        return String::new();
    };
    let length = span(length);
    if probations.into_iter().all(|probation| probation.rolls_back) {
        format!(". Warren rolls it back if it fails within {length}.")
    } else {
        format!(
            ". If it fails within {length}, Warren rolls it back, \
             unless it has changed its data or is set to pause."
        )
    }
}

/// Checks how the probation of the service `name` has ended.
///
/// # Errors
/// It was cut short or wasn't passed, for this `reason`.
pub fn check_probation(name: &str, status: ProbationStatus, reason: &str) -> Result {
    match status {
        ProbationStatus::Unspecified | ProbationStatus::Pending | ProbationStatus::Passed => Ok(()),
        ProbationStatus::CutShort => Err(Error::new(Exit::Superseded, format!("{name}: {reason}"))),
        ProbationStatus::RolledBack => {
            Err(Error::new(Exit::RolledBack, format!("{name} was rolled back: {reason}")))
        }
        ProbationStatus::Inconclusive | ProbationStatus::Failed => {
            Err(Error::new(Exit::Failed, format!("{name} didn't pass its probation: {reason}")))
        }
    }
}

/// The way out when Warren has misjudged a version.
pub const RELEASE_ANYWAY: &str = "to release it anyway, repeat the command with `--analysis off`";

/// What a user should know after a rollout has failed, besides the reason.
pub fn advice(rollout: &v1::Rollout) -> Vec<&'static str> {
    let mut advice = Vec::new();
    if rollout.data_restored {
        advice.push(
            "its data was restored, and `warren volume history` lists what the new image left",
        );
    }
    if rollout.has_unwatched_data && rollout.outcome() != RolloutOutcome::Failed {
        advice.push("if the new image migrated a database, that was not undone");
    }
    advice.extend(overrule(rollout));
    advice
}

/// How to release a rejected version anyway. `None` if it failed by itself, rather than in Warren's
/// judgement.
fn overrule(rollout: &v1::Rollout) -> Option<&'static str> {
    use v1::RollbackCause::{Analysis, ErrorRate, Latency, SmokeTest};
    let is_judged = matches!(rollout.trigger(), ErrorRate | Latency | Analysis | SmokeTest);
    // A rollback has no such flag, and its reason names the way to overrule it.
    (is_judged && rollout.kind() != v1::RolloutKind::Rollback).then_some(RELEASE_ANYWAY)
}

/// A table of both versions' requests, if they caused a rollback.
pub fn figures(rollout: &v1::Rollout) -> Option<String> {
    let is_cause =
        matches!(rollout.trigger(), v1::RollbackCause::ErrorRate | v1::RollbackCause::Latency);
    if !is_cause {
        return None;
    }
    let analysis = rollout.analysis.as_ref()?;
    let old = analysis.stable_figures?;
    let new = analysis.new_figures.filter(|new| new.requests > 0)?;
    let old_and_new = [old, new];

    let mut errors = old_and_new.map(|side| format!("{} of {}", side.errors, side.requests));
    let mut rejected = old_and_new.map(|side| format!("{} of {}", side.rejected, side.requests));

    // Append the HTTP status, if there is one, to the new version's cell.
    let [_, new_errors] = &mut errors;
    let [_, new_rejected] = &mut rejected;
    match analysis.status {
        0 => {}
        status @ 500.. => *new_errors += &format!(" ({status})"),
        status => *new_rejected += &format!(" ({status})"),
    }

    let from = format!("v{}", rollout.from_version);
    let to = format!("v{}", rollout.to_version);
    let subject = if analysis.endpoint.is_empty() {
        format!("All {}s", analysis.unit())
    } else {
        analysis.endpoint.clone()
    };

    let row = |name: &str, [old, new]: [String; 2]| format!("\n    {name:<18}{old:<14}{new}");
    let mut table =
        format!("  {subject}, on {from} ({}) and {to} ({})", rollout.from_image, rollout.to_image);
    table += &row("", [from, to]);
    table += &row("errors", errors);
    if old.rejected + new.rejected > 0 {
        table += &row("4xx and redirects", rejected);
    }
    table += &row("median latency", old_and_new.map(|side| latency_cell(side.median_us)));
    table += &row("p95 latency", old_and_new.map(|side| latency_cell(side.p95_us)));
    Some(table)
}

fn latency_cell(micros: Option<u64>) -> String {
    micros.map_or_else(|| "-".to_owned(), |micros| latency(Duration::from_micros(micros)))
}

/// The [last output](last_output) of the new version, if its tasks were to blame for a rollback.
pub async fn blamed_output(client: &Client, rollout: &v1::Rollout) -> Option<String> {
    use v1::RollbackCause::{ErrorRate, HealthCheck, Latency, SmokeTest};
    if !matches!(rollout.trigger(), ErrorRate | Latency | HealthCheck | SmokeTest) {
        return None;
    }
    last_output(client, &rollout.service, rollout.to_version, rollout.started_unix_ms).await
}

/// The last lines of the version's task that last wrote to standard error, or else to standard
/// output. `None` if the tasks have no output, or the caller may not read it.
pub async fn last_output(
    client: &Client,
    service: &str,
    version: u32,
    since_unix_ms: u64,
) -> Option<String> {
    let request = v1::LogsRequest {
        service_id: service.to_owned(),
        version,
        tail: Some(LINES),
        since_unix_ms,
        node_timeout_ms: 8_000,
        ..v1::LogsRequest::default()
    };

    // Whatever has arrived before an error or the timeout is still worth showing.
    let mut logs = Vec::new();
    let read_logs = async {
        let Ok(response) = client.tasks().logs(request).await else { return };
        let mut stream = response.into_inner();
        while let Ok(Some(log)) = stream.message().await {
            logs.push(log);
        }
    };
    let _ = timeout(LOGS_TIMEOUT, read_logs).await;
    logs.retain(|log| log.problem.is_empty());

    let last_line = logs.iter().max_by_key(|log| (log.stderr, log.at_unix_ns))?;
    let mut text = format!("  Last output of {} (v{}):", last_line.task, last_line.version);
    for log in logs.iter().filter(|log| log.task_id == last_line.task_id) {
        let line: String = safe_text::without_colours(&log.line).chars().take(LINE_MAX).collect();
        text += &format!("\n    {}", safe_text::line(&line));
    }
    Some(text)
}

#[cfg(test)]
mod tests {
    use super::super::tests::canary;
    use super::*;

    #[test]
    fn a_rollback_shows_the_failing_endpoint_on_both_versions() {
        let side = |requests, errors, us| {
            Some(v1::RequestFigures {
                are_connections: false,
                requests,
                errors,
                rejected: 0,
                median_us: Some(us),
                p95_us: None,
            })
        };
        let analysis = v1::RequestAnalysis {
            endpoint: "POST /checkout".into(),
            status: 500,
            stable_figures: side(52, 0, 31_000),
            new_figures: side(6, 6, 2_900),
            ..v1::RequestAnalysis::default()
        };
        let (from_image, to_image) = ("shop:41".into(), "shop:42".into());
        let rollout = v1::Rollout { analysis: Some(analysis), from_image, to_image, ..canary() };
        assert_eq!(figures(&rollout), None, "requests didn't cause a rollback");
        let table =
            figures(&v1::Rollout { trigger: v1::RollbackCause::ErrorRate.into(), ..rollout })
                .unwrap();
        let expected = "  POST /checkout, on v1 (shop:41) and v2 (shop:42)
                      v1            v2
    errors            0 of 52       6 of 6 (500)
    median latency    31ms          2.9ms
    p95 latency       -             -";
        assert_eq!(table, expected);
    }
}
