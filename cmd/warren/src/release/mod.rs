//! Follows a release until it ends, with one line for each change of a service. A terminal also
//! gets a live line for each service that's in progress.

mod data;
mod outcome;

pub use data::{preview_restore, suggest_snapshot};
pub use outcome::warn_of_nodes;

use crate::client::{Client, Update, failover_request, request};
use crate::error::{Error, Exit, Result};
use crate::progress::{ProgressLines, WaitArgs};
use crate::rollout::migration::MigrationLog;
use crate::{output, rollout, runs};
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};
use tokio::sync::watch;
use warren_core::safe_text::without_colours;
use warren_view::format::images;
use warren_wire::v1::{
    self, ReleaseStatus, ReleaseVerdict, RolloutPhase, ServiceStatus, StepProgress, TaskPhase,
};

/// How often a release that hasn't changed is shown again, with the progress of its rollouts.
const REFRESH_INTERVAL: Duration = Duration::from_millis(200);
const ROLLOUT_POLL_INTERVAL: Duration = Duration::from_secs(2);
/// How long a step may be in progress without any output before the reason is shown.
const EXPLAIN_AFTER: Duration = Duration::from_secs(60);
const LAST_LINES_TIMEOUT: Duration = Duration::from_secs(15);
/// Longer service names aren't aligned, or one of them would push every status off the screen.
const NAME_WIDTH_MAX: usize = 24;
/// How many reasons are shown for a release that makes no progress.
const WAITS_SHOWN: usize = 4;
/// How many lines of a failed task's output are shown.
const LAST_LINES: u32 = 20;

/// Checks a release, and says what it would change.
///
/// # Errors
/// The cluster would refuse it.
pub async fn plan(
    client: &Client,
    release: &v1::ReleaseRequest,
) -> Result<v1::PlanReleaseResponse> {
    let message = v1::PlanReleaseRequest { release: Some(release.clone()) };
    Ok(client.apps().plan_release(crate::client::change(message)?).await?.into_inner())
}

/// Reads an app with its releases.
pub async fn get(client: &Client, app: &str) -> Result<v1::App> {
    let found =
        client.apps().get_app(failover_request(v1::GetAppRequest { app: app.to_owned() })).await?;
    Ok(found.into_inner().app.unwrap_or_default())
}

/// Waits for a release. It fails unless the release succeeds.
pub async fn follow(client: &Client, app: &str, number: u32, wait: &WaitArgs) -> Result {
    let continue_hint = format!(
        "release {number} continues; see `warren why {app}` and `warren app history {app}`"
    );
    if wait.detach {
        output::say(&continue_hint);
        return Ok(());
    }

    let mut watcher = ReleaseWatcher::new(client, app);
    let result = tokio::select! {
        result = Box::pin(watcher.until_end(number, wait)) => result,
        () = wait.interruption() => Err(Error::new(Exit::Unfinished, continue_hint)),
    };

    if let Some(display) = &watcher.display {
        display.end();
    }
    result
}

/// Keeps `latest` up to date, also while the command is busy printing the output of a job.
///
/// # Errors
/// The watch has failed, or the release is gone. It doesn't return otherwise.
async fn receive(
    client: &Client,
    app: &str,
    number: u32,
    latest: &watch::Sender<v1::Release>,
) -> Result {
    let mut updates = client.watch(v1::WatchReleaseRequest { app: app.to_owned(), number });
    loop {
        match updates.next().await? {
            Update::Seen(message) => {
                latest.send_replace(message.release.ok_or_else(|| no_longer_kept(number))?);
            }
            Update::Lost(why) => output::say(why),
        }
    }
}

fn no_longer_kept(number: u32) -> Error {
    Error::new(Exit::Superseded, format!("release {number} is no longer kept"))
}

/// Whether there's no more progress to show: a release has ended, or only continues once somebody
/// acts.
fn is_settled(release: &v1::Release, wait: &WaitArgs) -> bool {
    if release.status() == ReleaseStatus::Probation {
        return !wait.wait_probation;
    }
    release.ended_unix_ms != 0 || release.verdict() != ReleaseVerdict::Open
}

/// Reads a release of an app.
async fn find(client: &Client, app: &str, number: u32) -> Result<v1::Release> {
    let mut releases = get(client, app).await?.releases.into_iter();
    releases.find(|release| release.number == number).ok_or_else(|| no_longer_kept(number))
}

/// Prints the changes of a release.
struct ReleaseWatcher<'a> {
    client: &'a Client,
    app: &'a str,
    /// The lines that are redrawn in place. `None` without a terminal.
    display: Option<ProgressLines>,
    /// The width of the column of service names.
    name_width: usize,
    /// The steps as they were last printed, by service.
    previous_steps: BTreeMap<String, v1::ReleaseStep>,
    printed_stages: BTreeSet<ServiceStage>,
    printed_volumes: BTreeSet<String>,
    has_failed: bool,
    /// When progress was last reported, or the lack of it explained.
    last_report: Instant,
    /// The [`output::pattern`] of that explanation.
    last_explanation: String,
    migration_log: MigrationLog,
}

/// How far the rollout of one service is.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct ServiceStage {
    service: String,
    text: String,
}

/// What's printed on either side of a service's name.
struct StepLine {
    sign: char,
    text: String,
}

impl StepLine {
    fn new(sign: char, text: impl Into<String>) -> Self {
        Self { sign, text: text.into() }
    }
}

impl<'a> ReleaseWatcher<'a> {
    fn new(client: &'a Client, app: &'a str) -> Self {
        Self {
            client,
            app,
            display: output::live().then(ProgressLines::new),
            name_width: 0,
            previous_steps: BTreeMap::new(),
            printed_stages: BTreeSet::new(),
            printed_volumes: BTreeSet::new(),
            has_failed: false,
            last_report: Instant::now(),
            last_explanation: String::new(),
            migration_log: MigrationLog::default(),
        }
    }

    async fn until_end(&mut self, number: u32, wait: &WaitArgs) -> Result {
        let client = self.client;
        let name = self.app;
        loop {
            let release = find(client, name, number).await?;
            self.name_width = name_width(name, &release);

            if !is_settled(&release, wait) {
                let (sender, latest) = watch::channel(release);
                tokio::select! {
                    result = Box::pin(receive(client, name, number, &sender)) => result?,
                    () = Box::pin(self.show_progress(latest, wait)) => {}
                }
                continue;
            }

            self.print_step_changes(&release).await;
            let result = outcome::conclude(client, name, &release, wait).await;

            // While the command waited for the app to work, a failed probation may have begun to
            // roll it back.
            let had_succeeded = release.ended_unix_ms != 0 && release.failure.is_empty();
            if result.is_err()
                && had_succeeded
                && !find(client, name, number).await?.failure.is_empty()
            {
                continue;
            }
            return result;
        }
    }

    /// Shows the release until it [is settled](is_settled).
    async fn show_progress(&mut self, mut latest: watch::Receiver<v1::Release>, wait: &WaitArgs) {
        let client = self.client;
        let mut last_rollout_poll = Instant::now();
        let mut was_on_probation = false;
        loop {
            let release = latest.borrow_and_update().clone();
            if is_settled(&release, wait) {
                return;
            }
            self.print_step_changes(&release).await;

            let is_on_probation = release.status() == ReleaseStatus::Probation;
            if is_on_probation && !was_on_probation {
                let steps = release.steps.iter().filter(|step| step.is_on_probation());
                let names: Vec<_> = steps.map(|step| step.service.as_str()).collect();
                output::say(format_args!("  waiting for the probation of {}", names.join(", ")));
            }
            was_on_probation = is_on_probation;

            if last_rollout_poll.elapsed() > ROLLOUT_POLL_INTERVAL {
                let stages = poll_rollouts(client, &release, &mut self.migration_log).await;
                if self.display.is_none() {
                    self.print_new_stages(stages);
                }
                last_rollout_poll = Instant::now();
            }

            if let Some(display) = &mut self.display {
                display.show(progress_lines(client, self.app, &release, self.name_width).await);
            } else if self.last_report.elapsed() > EXPLAIN_AFTER && !is_on_probation {
                self.explain_delay().await;
            }
            let _ = tokio::time::timeout(REFRESH_INTERVAL, latest.changed()).await;
        }
    }

    async fn print_step_changes(&mut self, release: &v1::Release) {
        if self.previous_steps.is_empty()
            && let Some(old) = release.restores
        {
            output::say(format_args!("  returning to release {old}, so no migration runs"));
        }

        for volume in &release.volumes {
            if let Some(line) = data::describe(release, volume)
                && self.printed_volumes.insert(volume.name.clone())
            {
                output::say(line);
            }
        }

        let is_new_failure = !self.has_failed && !release.failure.is_empty();
        self.has_failed |= is_new_failure;

        for step in &release.steps {
            let previous = self.previous_steps.insert(step.service.clone(), step.clone());

            let is_new_run = step.run != 0 && previous.as_ref().is_none_or(|old| old.run == 0);
            if is_new_run {
                self.print('→', &step.service, "running");
                print_run(self.client, step).await;
            }

            if is_new_failure && step.service == release.failed_service {
                self.print('✗', &step.service, &release.failure);
                print_last_lines(self.client, step).await;
            }

            let has_progressed = previous.is_none_or(|old| old.progress() != step.progress());
            let has_live_line = self.display.is_some() && step.progress() == StepProgress::Updating;
            if has_progressed
                && !has_live_line
                && let Some(line) = describe_step(self.client, step).await
            {
                self.print(line.sign, &step.service, &line.text);
                self.last_report = Instant::now();
            }
        }
    }

    fn print_new_stages(&mut self, stages: Vec<ServiceStage>) {
        for stage in stages {
            if !self.printed_stages.contains(&stage) {
                self.print('→', &stage.service, &stage.text);
                self.printed_stages.insert(stage);
                self.last_report = Instant::now();
            }
        }
    }

    /// Prints what the app is waiting for, unless only numbers have changed since the last time.
    async fn explain_delay(&mut self) {
        self.last_report = Instant::now();
        let lines = wait_reasons(self.client, self.app).await;

        let pattern = output::pattern(&lines.concat());
        if pattern != self.last_explanation {
            for line in lines {
                output::say(line);
            }
            self.last_explanation = pattern;
        }
    }

    fn print(&self, sign: char, service: &str, text: &str) {
        let width = self.name_width;
        output::say(format_args!("  {sign} {:width$}  {text}", short_name(self.app, service)));
    }
}

fn name_width(app: &str, release: &v1::Release) -> usize {
    let widths = release.steps.iter().map(|step| short_name(app, &step.service).len());
    widths.filter(|width| *width <= NAME_WIDTH_MAX).max().unwrap_or(0)
}

/// A service's name in the compose file.
fn short_name<'s>(app: &str, service: &'s str) -> &'s str {
    service.strip_prefix(app).and_then(|rest| rest.strip_prefix('-')).unwrap_or(service)
}

/// Polls the release's rollouts, and returns the stages of those that are testing their new
/// version.
async fn poll_rollouts(
    client: &Client,
    release: &v1::Release,
    log: &mut MigrationLog,
) -> Vec<ServiceStage> {
    let mut stages = Vec::new();
    for step in release.steps.iter().filter(|step| step.progress() == StepProgress::Updating) {
        let Ok(rollout) = rollout::latest(client, &step.service).await else { continue };
        log.update(client, &rollout).await;

        if let Some(text) = rollout::smoke_problem(&rollout) {
            stages.push(ServiceStage { service: step.service.clone(), text });
        }
        let is_trial = matches!(
            rollout.phase(),
            RolloutPhase::Holding | RolloutPhase::Gating | RolloutPhase::Monitoring
        );
        if is_trial && let Some(text) = rollout::stage(&rollout) {
            stages.push(ServiceStage { service: rollout.service, text });
        }
    }
    stages
}

/// One line for each service that the release is working on or hasn't reached yet.
async fn progress_lines(
    client: &Client,
    app: &str,
    release: &v1::Release,
    width: usize,
) -> Vec<String> {
    let mut lines = Vec::new();
    for step in &release.steps {
        let rollout = match step.progress() {
            StepProgress::Unchanged | StepProgress::Done if step.detail.is_empty() => continue,
            StepProgress::Reverted | StepProgress::Kept => continue,
            StepProgress::Updating | StepProgress::Reverting => {
                rollout::latest(client, &step.service).await.ok()
            }
            _ => None,
        };
        let rollout = rollout.filter(|rollout| !rollout.has_ended());

        let text = match &rollout {
            Some(rollout) => rollout::status(rollout),
            None if step.detail.is_empty() => step.progress().to_string(),
            None => step.detail.clone(),
        };
        lines.push(format!("  {:width$}  {text}", short_name(app, &step.service)));

        if let Some(rollout) = &rollout {
            let is_verbose = false;
            for note in rollout::notes(rollout, is_verbose) {
                lines.push(format!("    {note}"));
            }
        }
    }
    lines
}

/// The line for a step that has just made progress, if that's worth one.
async fn describe_step(client: &Client, step: &v1::ReleaseStep) -> Option<StepLine> {
    let image_change = images(&step.old_image, &step.image);
    let has_run = step.run != 0;

    Some(match step.progress() {
        StepProgress::Stopped => StepLine::new('→', "stopped until its migration has run"),
        StepProgress::Updating if step.rollout_id.is_empty() => return None,
        StepProgress::Updating => StepLine::new('→', image_change),
        StepProgress::Done if has_run => StepLine::new('✓', run_result(client, step).await),
        StepProgress::Done => match update_result(client, step).await {
            Some(StepLine { sign, text }) => {
                StepLine::new(sign, format!("{image_change}   {text}"))
            }
            None => StepLine::new('✓', image_change),
        },
        StepProgress::Reverted if step.old_image.is_empty() && !has_run => {
            StepLine::new('↩', "removed")
        }
        StepProgress::Reverted if !has_run => StepLine::new('↩', "rolled back"),
        StepProgress::Kept => StepLine::new('!', format!("keeps {}: {}", step.image, step.detail)),
        _ => return None,
    })
}

async fn run_result(client: &Client, step: &v1::ReleaseStep) -> String {
    let Ok(run) = runs::get(client, &step.service, step.run).await else {
        return "completed".to_owned();
    };
    let duration_ms = run.ended_unix_ms.saturating_sub(run.created_unix_ms);
    format!("completed in {}", rollout::span(duration_ms))
}

/// The sign of a finished step, how many tasks are ready, and what was checked.
async fn update_result(client: &Client, step: &v1::ReleaseStep) -> Option<StepLine> {
    let service = client.service(&step.service).await.ok()?.service?;
    if service.spec.as_ref()?.mode == "job" {
        return Some(StepLine::new('·', "not run"));
    }
    match service.status() {
        ServiceStatus::Completed => return Some(StepLine::new('✓', "exited with 0")),
        ServiceStatus::Failed | ServiceStatus::CrashLooping => {
            return Some(StepLine::new('!', service.status().to_string()));
        }
        _ => {}
    }

    let ready = format!("{}/{}", service.ready?.min(service.desired), service.desired);
    if step.rollout_id.is_empty() {
        return Some(StepLine::new('✓', ready));
    }
    let latest = rollout::latest(client, &step.service).await.ok()?;
    Some(StepLine::new('✓', format!("{ready}   {}", rollout::explain::checks(&latest))))
}

fn print_line(log: &v1::LogsResponse) -> Result {
    output::say(format_args!("    | {}", without_colours(&log.line)));
    Ok(())
}

/// Streams the output of a step's run. The release doesn't depend on that, so an error is only a
/// warning.
async fn print_run(client: &Client, step: &v1::ReleaseStep) {
    let printed = async {
        let run = runs::get(client, &step.service, step.run).await?;
        runs::follow(client, run, print_line).await
    };
    if let Err(error) = Box::pin(printed).await {
        output::say(format_args!("warning: {}", error.message));
    }
}

/// Prints the end of a failed service's output. That of a run has already been streamed.
async fn print_last_lines(client: &Client, step: &v1::ReleaseStep) {
    if step.run != 0 {
        return;
    }

    let message = v1::ListTasksRequest {
        service_id: step.service.clone(),
        include_runs: true,
        ..Default::default()
    };
    let Ok(response) = client.tasks().list_all_tasks(request(message)).await else { return };
    let mut tasks = response.into_inner().tasks;
    if step.version != 0 {
        tasks.retain(|task| task.version == step.version);
    }

    // Prefer a task that has failed, then one that has restarted, then one that isn't a run.
    let rank =
        |task: &v1::Task| (task.phase() != TaskPhase::Failed, task.restarts() == 0, task.slot == 0);
    let Some(task) = tasks.into_iter().min_by_key(rank) else { return };

    let message =
        v1::LogsRequest { task_id: task.id, tail: Some(LAST_LINES), ..Default::default() };
    let printed = tokio::time::timeout(LAST_LINES_TIMEOUT, runs::logs(client, message, print_line));
    if let Ok(Err(error)) = printed.await {
        output::say(format_args!("warning: {}", error.message));
    }
}

/// What the app's services are waiting for, or else what its release is.
async fn wait_reasons(client: &Client, app: &str) -> Vec<String> {
    let request = request(v1::ExplainServiceRequest { service_id: app.to_owned() });
    let Ok(response) = client.services().explain_service(request).await else { return Vec::new() };

    let (release_waits, service_waits): (Vec<_>, Vec<_>) =
        response.get_ref().waits.iter().partition(|wait| wait.kind() == v1::WaitKind::Release);
    let waits = if service_waits.is_empty() { release_waits } else { service_waits };

    let shown = waits.iter().take(WAITS_SHOWN);
    shown.map(|wait| format!("    {}: {}", wait.subject, wait.reason)).collect()
}
