//! Turns the end of a release into the command's last line, or its error.

use super::data::with_way_back;
use crate::client::{Client, request};
use crate::error::{Error, Exit, Result};
use crate::progress::{WaitArgs, all_faults, check_working, first_served_url};
use crate::rollout::probation;
use crate::{output, rollout};
use warren_wire::v1::{self, NodeStatus, ReleaseStatus, StepProgress};

/// Prints the last line about a release that has ended, or returns its error.
pub(super) async fn conclude(
    client: &Client,
    app: &v1::App,
    release: &v1::Release,
    wait: &WaitArgs,
) -> Result {
    let rollouts = probation::rollouts(client, release).await?;
    if wait.wait_probation {
        probation::check_passed(release, &rollouts)?;
    }

    if release.status() == ReleaseStatus::Succeeded {
        warn_of_nodes(client).await;

        let mut checks = Vec::new();
        for step in &release.steps {
            let service = client.service(&step.service).await?.service.unwrap_or_default();
            checks.push(check_working(client, &step.service, &service, wait).await);
        }
        all_faults(checks)?;

        let url = first_served_url(client, &app.urls).await;
        let probations = rollouts.iter().filter_map(|rollout| rollout.probation.as_ref());
        print_success(&app.name, release, url, &rollout::explain::probation(probations));
        return Ok(());
    }

    match report_other_outcome(app, release) {
        Ok(()) => Ok(()),
        Err(error) if release.failure.is_empty() => Err(error),
        Err(error) => {
            let error = with_advice(client, release, error).await;
            Err(with_way_back(client, &app.name, release, error).await)
        }
    }
}

/// A release can pass its checks while, say, its containers can't reach their database on another node.
pub async fn warn_of_nodes(client: &Client) {
    const SHOWN: usize = 4;

    // A scoped token may not list the nodes.
    let listed = client.nodes().list_nodes(request(v1::ListNodesRequest {})).await;
    let nodes = listed.map(|response| response.into_inner().nodes).unwrap_or_default();

    let mut warnings = Vec::new();
    for node in nodes.iter().filter(|node| node.status() == NodeStatus::Up) {
        // Closed ports are reported with their services.
        for problem in node.problems.iter().filter(|problem| !problem.is_of_port()) {
            warnings.push(format!("warning: {}: {problem}", node.hostname));
        }
    }
    for warning in warnings.iter().take(SHOWN) {
        output::say(warning);
    }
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
    let page_failure = format!("{}GET ", warren_core::smoke::PREFIX);
    if release.failure.contains(&page_failure) && !hints.contains(&rollout::explain::RELEASE_ANYWAY)
    {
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

/// Reports a release that hasn't succeeded.
fn report_other_outcome(app: &v1::App, release: &v1::Release) -> Result {
    let name = &app.name;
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

    match release.status() {
        ReleaseStatus::Waiting => {
            output::say(format_args!(
                "Release {number} of {name} has reached its `advance`; raise that to continue"
            ));
            Ok(())
        }
        ReleaseStatus::RolledBack => Err(rollback_error("was rolled back")),
        ReleaseStatus::PartlyRolledBack => Err(rollback_error("was partly rolled back")),
        ReleaseStatus::Failed if release.restores.is_some() && !release.volumes.is_empty() => {
            let hint = if release.volumes.iter().any(|volume| volume.done) {
                "data was restored, so the newer versions stay stopped: run this again, or deploy"
            } else {
                "no data was changed"
            };
            Err(release_error(Exit::Failed, "has stopped").hint(hint))
        }
        ReleaseStatus::Failed => {
            let hint = format!(
                "nothing was rolled back: look at `warren app ps {name}` and `warren app logs {name}`, then deploy again"
            );
            Err(release_error(Exit::Failed, "has stopped").hint(hint))
        }
        _ => {
            let why = format!("another change has replaced release {number} of {name}");
            Err(Error::new(Exit::Superseded, why))
        }
    }
}

fn print_success(name: &str, release: &v1::Release, url: Option<&str>, probation: &str) {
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
    output::say(format_args!("Release {} is live{at} ({duration}){probation}", release.number));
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
