//! Turns the verdict on a release into the command's last line, or its error.

use super::data::with_way_back;
use crate::client::Client;
use crate::error::{Error, Exit, Result};
use crate::progress::{self, WaitArgs};
use crate::rollout::migration;
use crate::{output, problems, rollout};
use warren_wire::v1::{
    self, ProblemImpact, ProblemKind, ReleaseStatus, ReleaseVerdict, StepProgress,
};

/// Prints the last line about a release that's settled, or returns its error.
pub(super) async fn conclude(
    client: &Client,
    app: &str,
    release: &v1::Release,
    wait: &WaitArgs,
) -> Result {
    let number = release.number;
    let error = match release.verdict() {
        ReleaseVerdict::Live | ReleaseVerdict::Open | ReleaseVerdict::Broken => {
            return conclude_success(client, app, release, wait).await;
        }
        ReleaseVerdict::Reached => {
            output::say(format_args!(
                "Release {number} of {app} has reached its `advance`; raise that to continue"
            ));
            return Ok(());
        }
        ReleaseVerdict::Superseded | ReleaseVerdict::Unspecified => {
            return Err(superseded_error(app, number));
        }
        ReleaseVerdict::Paused => pause_error(release),
        ReleaseVerdict::Failed if release.status() == ReleaseStatus::Paused => {
            data_hold_error(client, release).await
        }
        ReleaseVerdict::Failed if !release.outage.is_empty() => failure_error(app, release),
        ReleaseVerdict::Failed | ReleaseVerdict::RolledBack => {
            with_advice(client, release, failure_error(app, release)).await
        }
    };
    Err(with_way_back(client, app, release, error).await)
}

/// Reports a release whose steps have all succeeded, once the app works.
async fn conclude_success(
    client: &Client,
    app: &str,
    release: &v1::Release,
    wait: &WaitArgs,
) -> Result {
    if wait.wait_probation {
        for step in &release.steps {
            rollout::explain::check_probation(
                &step.service,
                step.probation_status(),
                &step.detail,
            )?;
        }
    }

    warn_of_nodes(client).await;
    let read = async || Ok(super::find(client, app, release.number).await?.problems);
    let opening = format!("release {} is complete, but {app} doesn't work", release.number);
    let remaining = progress::await_working(read, &opening, wait).await?;

    let v1::App { urls, releases, .. } = super::get(client, app).await?;

    // The problems may only have cleared because the release has been replaced or is being rolled
    // back.
    let is_live = releases.last().is_some_and(|last| {
        last.number == release.number
            && matches!(last.status(), ReleaseStatus::Probation | ReleaseStatus::Succeeded)
    });
    if release.verdict() != ReleaseVerdict::Live && !is_live {
        return Err(superseded_error(app, release.number));
    }

    let url = urls.iter().find(|url| !remaining.iter().any(|problem| prevents_https(problem, url)));
    let probations = release.steps.iter().filter_map(|step| step.probation.as_ref());
    let remarks = untried_remark(client, release).await + &rollout::explain::probation(probations);
    print_success(app, release, url.map(String::as_str), &remarks);
    Ok(())
}

/// Names the services whose new version hasn't run, because they have no replicas. Empty if there
/// are none.
async fn untried_remark(client: &Client, release: &v1::Release) -> String {
    let mut untried = Vec::new();
    for step in release.steps.iter().filter(|step| !step.rollout_id.is_empty()) {
        // The release has succeeded, even if somebody has removed the service since.
        let Ok(response) = client.service(&step.service).await else { continue };
        let service = response.service.unwrap_or_default();
        if service.desired == 0 && !progress::is_job(&service) {
            untried.push(step.service.as_str());
        }
    }

    match untried[..] {
        [] => String::new(),
        [name] => format!(", but {name} has no replicas, so its new version is untried"),
        _ => format!(
            ", but {} have no replicas, so their new versions are untried",
            untried.join(", ")
        ),
    }
}

fn superseded_error(app: &str, number: u32) -> Error {
    Error::new(Exit::Superseded, format!("another change has replaced release {number} of {app}"))
}

fn prevents_https(problem: &v1::Problem, url: &str) -> bool {
    let host = url.strip_prefix("https://").and_then(|rest| rest.split([':', '/']).next());
    problem.kind() == ProblemKind::Certificate
        && problem.impact() != ProblemImpact::Warning
        && host == Some(&problem.name)
}

/// A release can pass its checks while, say, its containers can't reach their database on another
/// node.
pub async fn warn_of_nodes(client: &Client) {
    let mut found = problems::read(client).await.unwrap_or_default();
    // Closed ports are reported with their services.
    found.retain(|problem| {
        problem.kind() == ProblemKind::NodeReported && problem.services.is_empty()
    });
    progress::warn_of(&found);
}

/// What the step of the held service says.
fn hold_reason(release: &v1::Release) -> &str {
    let step = release.steps.iter().find(|step| step.service == release.held_service);
    step.map_or("", |step| &step.detail)
}

fn pause_error(release: &v1::Release) -> Error {
    let name = &release.held_service;
    Error::new(Exit::Unfinished, format!("{name} is {}", hold_reason(release))).hint(format!(
        "deploy a fix, or run `warren rollout resume {name}` or `warren service rollback {name}`"
    ))
}

async fn data_hold_error(client: &Client, release: &v1::Release) -> Error {
    let name = &release.held_service;
    if let Ok(rollout) = rollout::latest(client, name).await
        && let Some(text) = migration::last_output(client, &rollout).await
    {
        output::say(text);
    }
    Error::new(Exit::Failed, format!("{name}: {}", hold_reason(release)))
}

/// Adds the advice about the rollout that made the release fail.
async fn with_advice(client: &Client, release: &v1::Release, mut error: Error) -> Error {
    let Ok(failed_rollout) = rollout::latest(client, &release.failed_service).await else {
        return error;
    };
    let is_ours = release.steps.iter().any(|step| step.rollout_id == failed_rollout.id);
    if !is_ours {
        return error;
    }

    let mut hints = rollout::explain::advice(&failed_rollout);

    // A page of another service can fail the release after this rollout has passed.
    if release.has_failed_smoke_test && !hints.contains(&rollout::explain::RELEASE_ANYWAY) {
        hints.push(rollout::explain::RELEASE_ANYWAY);
    }

    for advice in hints {
        if !error.hint.is_empty() {
            error.hint += "; ";
        }
        error.hint += advice;
    }
    error
}

/// The error for a release that has ended with a failure.
fn failure_error(name: &str, release: &v1::Release) -> Error {
    let number = release.number;
    let release_error = |exit, outcome: &str| {
        let service = &release.failed_service;
        let cause = release.failure.split(". ").next().unwrap_or_default();
        let why =
            format!("release {number} of {name} {outcome}, because {service} failed: {cause}");
        Error::new(exit, why)
    };
    let rollback_error =
        |outcome: &str| release_error(Exit::RolledBack, outcome).hint(migration_hint(release));

    if !release.outage.is_empty() {
        let mut what = match release.restores {
            Some(older) if release.failure.is_empty() => {
                format!("{name} is back at release {older}")
            }
            _ if release.status() == ReleaseStatus::PartlyRolledBack => {
                release_error(Exit::Failed, "was partly rolled back").message
            }
            Some(_) | None => release_error(Exit::Failed, "was rolled back").message,
        };
        what += &format!(". But the site is down: {}", release.outage);
        return Error::new(Exit::Failed, what).hint(format!(
            "the failed version may have changed the data: look at `warren app logs {name}`, and deploy a fix"
        ));
    }

    match release.status() {
        ReleaseStatus::RolledBack => rollback_error("was rolled back"),
        ReleaseStatus::PartlyRolledBack => rollback_error("was partly rolled back"),
        ReleaseStatus::Failed if release.restores.is_some() && !release.volumes.is_empty() => {
            let hint = if release.volumes.iter().any(|volume| volume.done) {
                "data was restored, so the newer versions stay stopped: run this again, or deploy"
            } else {
                "no data was changed"
            };
            release_error(Exit::Failed, "has stopped").hint(hint)
        }
        _ => {
            let hint = format!(
                "nothing was rolled back: look at `warren app ps {name}` and `warren app logs {name}`, then deploy again"
            );
            release_error(Exit::Failed, "has stopped").hint(hint)
        }
    }
}

fn print_success(name: &str, release: &v1::Release, url: Option<&str>, remarks: &str) {
    let is_unchanged = release.removed.is_empty()
        && release.volumes.is_empty()
        && release.steps.iter().all(|step| step.progress() == StepProgress::Unchanged);
    if is_unchanged && release.restores.is_some() {
        output::say(format_args!(
            "{name} was already running that release; to go further back, use --to"
        ));
        return;
    }

    for service in &release.removed {
        output::say(format_args!("  - {service}  removed"));
    }

    let duration = rollout::span(release.ended_unix_ms.saturating_sub(release.started_unix_ms));
    let at = url.map(|url| format!(" at {url}")).unwrap_or_default();
    output::say(format_args!("Release {} is live{at} ({duration}){remarks}", release.number));
}

/// Warns that a rollback doesn't undo the release's jobs. Empty if none has run.
fn migration_hint(release: &v1::Release) -> String {
    let job_steps = release.steps.iter().filter(|step| step.run != 0);
    let jobs: Vec<_> = job_steps.map(|step| step.service.as_str()).collect();
    if jobs.is_empty() {
        return String::new();
    }
    format!("whatever {} did to the data was not undone", jobs.join(", "))
}
