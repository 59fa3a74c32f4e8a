//! Follows a release until it ends, with one line for each change of a service. A terminal also gets a live line
//! for each service that's in progress.

use crate::client::{Client, patient, request};
use crate::error::{Error, Exit, Result};
use crate::progress::{ProgressLines, WaitArgs, all_faults, check_working};
use crate::rollout::migration::{self, MigrationLog};
use crate::rollout::probation;
use crate::{output, rollout, runs};
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};
use warren_core::rollout::Pause;
use warren_view::format::images;
use warren_wire::v1;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
const ROLLOUT_POLL_INTERVAL: Duration = Duration::from_secs(2);
/// How long a step may be in progress without any output before the reason is shown.
const QUIET: Duration = Duration::from_secs(60);
const LAST_LINES_TIMEOUT: Duration = Duration::from_secs(15);
/// Longer service names aren't aligned, or one of them would push every status off the screen.
const NAME_WIDTH_MAX: usize = 24;
/// How many lines of a failed task's output are shown.
const LAST_LINES: u32 = 20;

/// Reads an app with its releases.
pub async fn get(client: &Client, app: &str) -> Result<v1::App> {
    let found = client.apps().get_app(patient(v1::GetAppRequest { app: app.to_owned() })).await?;
    Ok(found.into_inner().app.unwrap_or_default())
}

/// Waits for a release. It fails unless the release succeeds.
pub async fn follow(client: &Client, app: &str, number: u32, wait: &WaitArgs) -> Result {
    let continues = format!(
        "release {number} continues; see `warren why {app}` and `warren app history {app}`"
    );
    if wait.detach {
        output::say(&continues);
        return Ok(());
    }
    let left = wait.left().unwrap_or(Duration::MAX);
    let mut live = output::live().then(ProgressLines::new);
    let ended = tokio::select! {
        ended = Box::pin(watch(client, app, number, wait, live.as_mut())) => ended,
        () = tokio::time::sleep(left) => Err(Error::new(Exit::Unfinished, continues)),
        _ = tokio::signal::ctrl_c() => Err(Error::new(Exit::Unfinished, continues)),
    };
    live.iter().for_each(ProgressLines::end);
    ended
}

async fn watch(
    client: &Client,
    name: &str,
    number: u32,
    wait: &WaitArgs,
    mut live: Option<&mut ProgressLines>,
) -> Result {
    let (mut shown, mut stages, mut has_failed) = (BTreeMap::new(), BTreeSet::new(), false);
    let (mut quiet, mut checked) = ((Instant::now(), String::new()), Instant::now());
    let mut log = MigrationLog::default();
    loop {
        let app = get(client, name).await?;
        let Some(release) = app.releases.iter().find(|release| release.number == number) else {
            return Err(Error::new(
                Exit::Superseded,
                format!("release {number} is no longer kept"),
            ));
        };
        if let Some(old) = release.restores.filter(|_| shown.is_empty()) {
            output::say(format_args!("  returning to release {old}, so no migration runs"));
        }
        let widths = release.steps.iter().map(|step| short(name, &step.service).len());
        let width = widths.filter(|width| *width <= NAME_WIDTH_MAX).max().unwrap_or(0);
        let is_new_failure =
            !release.failure.is_empty() && !std::mem::replace(&mut has_failed, true);
        for step in &release.steps {
            let service = short(name, &step.service);
            let before = shown.insert(step.service.clone(), (step.progress.clone(), step.run));
            let is_known = before.as_ref().is_some_and(|(progress, _)| *progress == step.progress);
            if step.run != 0 && before.is_none_or(|(_, run)| run == 0) {
                output::say(format_args!("  → {service:width$}  running"));
                print_run(client, step).await;
            }
            if is_new_failure && step.service == release.failed_service {
                output::say(format_args!("  ✗ {service:width$}  {}", release.failure));
                print_last_lines(client, step).await;
            }
            let is_silent = is_known || (live.is_some() && step.progress == "updating");
            if let Some((sign, text)) = if is_silent { None } else { describe(client, step).await }
            {
                output::say(format_args!("  {sign} {service:width$}  {text}"));
                quiet.0 = Instant::now();
            }
        }
        if release.ended_unix_ms != 0 || release.status == "waiting" {
            if wait.wait_probation && probation::await_end(client, release).await? {
                continue;
            }
            return conclude(client, &app, release, wait).await;
        }
        if checked.elapsed() > ROLLOUT_POLL_INTERVAL {
            for (service, stage) in traffic_stages(client, release, &mut log).await? {
                if live.is_none() && stages.insert((service.clone(), stage.clone())) {
                    output::say(format_args!("  → {:width$}  {stage}", short(name, &service)));
                    quiet.0 = Instant::now();
                }
            }
            checked = Instant::now();
        }
        if let Some(live) = &mut live {
            live.show(in_progress(client, name, release, width).await);
        } else if quiet.0.elapsed() > QUIET {
            quiet = (Instant::now(), explain(client, name, &quiet.1).await);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// A service's name in the compose file.
fn short<'s>(app: &str, service: &'s str) -> &'s str {
    service.strip_prefix(app).and_then(|rest| rest.strip_prefix('-')).unwrap_or(service)
}

/// The services whose new version is being tested, each with its stage.
///
/// # Errors
/// A rollout has paused because of `failure_action: pause`, or to protect data. Nobody may be there to resume it.
async fn traffic_stages(
    client: &Client,
    release: &v1::Release,
    log: &mut MigrationLog,
) -> Result<Vec<(String, String)>> {
    let mut stages = Vec::new();
    for step in release.steps.iter().filter(|step| step.progress == "updating") {
        let Ok(rollout) = rollout::one(client, &step.service).await else { continue };
        if release.failure.is_empty()
            && let Some(error) = migration::held(client, &rollout).await
        {
            return Err(error);
        }
        log.update(client, &rollout).await;

        let failure = Pause::FailureAction.to_string();
        let pause = rollout.pauses.iter().find(|pause| pause.starts_with(&failure));
        if let Some(pause) = pause.filter(|_| rollout.id == step.rollout_id) {
            let name = &step.service;
            return Err(Error::new(Exit::Unfinished, format!("{name} is paused {pause}")).hint(format!(
                "deploy a fix, or run `warren rollout resume {name}` or `warren service rollback {name}`"
            )));
        }
        if let Some(problem) = rollout::smoke_problem(&rollout) {
            stages.push((step.service.clone(), problem));
        }
        let is_trial = matches!(rollout.phase.as_str(), "holding" | "gating" | "monitoring");
        stages
            .extend(rollout::stage(&rollout).filter(|_| is_trial).map(|it| (rollout.service, it)));
    }
    Ok(stages)
}

/// One line for each service that the release is working on or hasn't reached yet.
async fn in_progress(
    client: &Client,
    app: &str,
    release: &v1::Release,
    width: usize,
) -> Vec<String> {
    let mut lines = Vec::new();
    for step in &release.steps {
        let rollout = match step.progress.as_str() {
            "unchanged" | "done" if step.detail.is_empty() => continue,
            "reverted" | "kept" => continue,
            "updating" | "reverting" => rollout::one(client, &step.service).await.ok(),
            _ => None,
        };
        let rollout = rollout.filter(|it| it.outcome.is_empty());
        let text = match &rollout {
            Some(rollout) => rollout::status(rollout),
            None if step.detail.is_empty() => step.progress.clone(),
            None => step.detail.clone(),
        };
        lines.push(format!("  {:width$}  {text}", short(app, &step.service)));
        let notes = rollout.iter().flat_map(|rollout| rollout::notes(rollout, false));
        lines.extend(notes.map(|note| format!("    {note}")));
    }
    lines
}

async fn describe(client: &Client, step: &v1::ReleaseStep) -> Option<(char, String)> {
    let way = images(&step.old_image, &step.image);
    Some(match step.progress.as_str() {
        "stopped" => ('→', "stopped until its migration has run".to_owned()),
        "updating" if step.rollout_id.is_empty() => return None,
        "updating" => ('→', way),
        "done" if step.run != 0 => {
            let run = runs::get(client, &step.service, step.run).await;
            let took =
                run.map(|it| rollout::span(it.ended_unix_ms.saturating_sub(it.created_unix_ms)));
            ('✓', took.map_or_else(|_| "completed".to_owned(), |it| format!("completed in {it}")))
        }
        "done" => match result(client, step).await {
            Some((sign, result)) => (sign, format!("{way}   {result}")),
            None => ('✓', way),
        },
        "reverted" if step.old_image.is_empty() && step.run == 0 => ('↩', "removed".to_owned()),
        "reverted" if step.run == 0 => ('↩', "rolled back".to_owned()),
        "kept" => ('!', format!("keeps {}: {}", step.image, step.detail)),
        _ => return None,
    })
}

/// The sign of a finished step, how many tasks are ready, and what was checked.
async fn result(client: &Client, step: &v1::ReleaseStep) -> Option<(char, String)> {
    let service = client.service(&step.service).await.ok()?.service?;
    if service.spec.as_ref()?.mode == "job" {
        return None;
    }
    match service.status.as_str() {
        "completed" => return Some(('✓', "exited with 0".to_owned())),
        "failed" | "crash-looping" => return Some(('!', service.status)),
        _ => {}
    }

    let ready = format!("{}/{}", service.ready?.min(service.desired), service.desired);
    if step.rollout_id.is_empty() {
        return Some(('✓', ready));
    }
    let latest = rollout::one(client, &step.service).await.ok()?;
    Some(('✓', format!("{ready}   {}", rollout::explain::checks(&latest))))
}

fn print_line(log: &v1::LogsResponse) -> Result {
    output::say(format_args!("    | {}", String::from_utf8_lossy(&log.line)));
    Ok(())
}

/// The release doesn't depend on these two, so their errors are only warnings.
async fn print_run(client: &Client, step: &v1::ReleaseStep) {
    let printed = async {
        runs::follow(client, runs::get(client, &step.service, step.run).await?, print_line).await
    };
    if let Err(error) = Box::pin(printed).await {
        output::say(format_args!("warning: {}", error.message));
    }
}

async fn print_last_lines(client: &Client, step: &v1::ReleaseStep) {
    if step.run != 0 {
        return;
    }
    let asked = v1::ListTasksRequest {
        service_id: step.service.clone(),
        include_runs: true,
        ..Default::default()
    };
    let Ok(tasks) = client.tasks().list_tasks(request(asked)).await else { return };
    let tasks = tasks
        .into_inner()
        .tasks
        .into_iter()
        .filter(|task| step.revision == 0 || task.revision == step.revision);
    // One that has failed says most.
    let Some(task) =
        tasks.min_by_key(|task| (task.phase != "failed", task.restarts() == 0, task.slot == 0))
    else {
        return;
    };
    let asked = v1::LogsRequest { task_id: task.id, tail: Some(LAST_LINES), ..Default::default() };
    let printed = tokio::time::timeout(LAST_LINES_TIMEOUT, runs::logs(client, asked, print_line));
    if let Ok(Err(error)) = printed.await {
        output::say(format_args!("warning: {}", error.message));
    }
}

/// Prints what the app's services are waiting for, unless that's `known`. Returns it without its numbers.
async fn explain(client: &Client, app: &str, known: &str) -> String {
    let asked = request(v1::ExplainServiceRequest { service_id: app.to_owned() });
    let waits = client
        .services()
        .explain_service(asked)
        .await
        .map(|it| it.into_inner().waits)
        .unwrap_or_default();
    let (of_release, of_services): (Vec<_>, Vec<_>) =
        waits.iter().partition(|wait| wait.reason.starts_with("release "));
    let waits = if of_services.is_empty() { of_release } else { of_services };
    let lines: Vec<_> =
        waits.iter().take(4).map(|wait| format!("    {}: {}", wait.subject, wait.reason)).collect();
    let shape = output::pattern(&lines.concat());
    lines.iter().filter(|_| shape != known).for_each(output::say);
    shape
}

/// Prints the last line about a release that has ended, or returns its error.
async fn conclude(
    client: &Client,
    app: &v1::App,
    release: &v1::Release,
    wait: &WaitArgs,
) -> Result {
    let rollouts = probation::rollouts(client, release).await?;
    if wait.wait_probation {
        probation::check_passed(release, &rollouts)?;
    }

    if release.status == "succeeded" {
        warn_of_nodes(client).await;

        let mut checks = Vec::new();
        for step in &release.steps {
            let service = client.service(&step.service).await?.service.unwrap_or_default();
            checks.push(check_working(client, &step.service, &service).await);
        }
        all_faults(checks)?;
    }

    let probations = rollouts.iter().filter_map(|rollout| rollout.probation.as_ref());
    match ending(app, release, &rollout::explain::probation(probations)) {
        Ok(()) => Ok(()),
        Err(error) => Err(with_advice(client, release, error).await),
    }
}

/// A release can pass its checks while, say, its containers can't reach their database on another node.
pub(crate) async fn warn_of_nodes(client: &Client) {
    const SHOWN: usize = 4;

    // A scoped token may not list the nodes.
    let listed = client.nodes().list_nodes(request(v1::ListNodesRequest {})).await;
    let nodes = listed.map(|response| response.into_inner().nodes).unwrap_or_default();

    let mut warnings = Vec::new();
    for node in nodes.iter().filter(|node| node.status == "up") {
        // Closed ports are reported with their services.
        for problem in node.problems.iter().filter(|problem| !problem.starts_with("port ")) {
            warnings.push(format!("warning: {}: {problem}", node.hostname));
        }
    }
    for warning in warnings.iter().take(SHOWN) {
        output::say(warning);
    }
}

/// Adds the advice about the rollout that made the release fail.
async fn with_advice(client: &Client, release: &v1::Release, mut error: Error) -> Error {
    let Ok(failed) = rollout::one(client, &release.failed_service).await else { return error };
    let is_ours = release.steps.iter().any(|step| step.rollout_id == failed.id);
    if !is_ours {
        return error;
    }

    let mut all = rollout::explain::advice(&failed);

    // A page of another service can fail the release after this rollout has passed.
    let page_failure = format!("{}GET ", warren_core::smoke::PREFIX);
    if release.failure.contains(&page_failure) && !all.contains(&rollout::explain::RELEASE_ANYWAY) {
        all.push(rollout::explain::RELEASE_ANYWAY);
    }

    for advice in all {
        if !error.hint.is_empty() {
            error.hint += "; ";
        }
        error.hint += advice;
    }
    error
}

fn ending(app: &v1::App, release: &v1::Release, probation: &str) -> Result {
    let (name, number) = (&app.name, release.number);
    let ran = release.steps.iter().filter(|step| step.run != 0).map(|step| step.service.as_str());
    let ran = match ran.collect::<Vec<_>>().join(", ") {
        jobs if jobs.is_empty() => jobs,
        jobs => format!("whatever {jobs} did to the data was not undone"),
    };
    let failed = |exit, how: &str| {
        let (service, why) =
            (&release.failed_service, release.failure.split(". ").next().unwrap_or_default());
        Error::new(
            exit,
            format!("release {number} of {name} {how}, because {service} failed: {why}"),
        )
    };
    let is_same =
        release.removed.is_empty() && release.steps.iter().all(|it| it.progress == "unchanged");
    match release.status.as_str() {
        "succeeded" if is_same && release.restores.is_some() => {
            output::say(format_args!("{name} was already running that release; to go further back, use --to"));
            Ok(())
        }
        "succeeded" => {
            release.removed.iter().for_each(|service| output::say(format_args!("  - {service}  removed")));
            let took = release.ended_unix_ms.saturating_sub(release.started_unix_ms);
            let took = output::duration(Duration::from_millis(took));
            let at = app.urls.first().map(|url| format!(" at {url}")).unwrap_or_default();
            output::say(format_args!("Release {number} is live{at} ({took}){probation}"));
            Ok(())
        }
        "waiting" => {
            output::say(format_args!("Release {number} of {name} has reached its `advance`; raise that to continue"));
            Ok(())
        }
        "rolled-back" => Err(failed(Exit::RolledBack, "was rolled back").hint(ran)),
        "partly-rolled-back" => Err(failed(Exit::RolledBack, "was partly rolled back").hint(ran)),
        "failed" => Err(failed(Exit::Failed, "has stopped").hint(format!(
            "nothing was rolled back: look at `warren app ps {name}` and `warren app logs {name}`, then deploy again"
        ))),
        _ => Err(Error::new(Exit::Superseded, format!("another change has replaced release {number} of {name}"))),
    }
}
