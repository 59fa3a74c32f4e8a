//! Watches a rollout until it ends, and turns its outcome into an exit code.

use super::migration::{self, MigrationLog};
use super::{explain, page, snapshots, span, view};
use crate::client::{Client, Update, request, service_error};
use crate::error::{Error, Exit, Result};
use crate::output;
use crate::progress::{ProgressLines, WaitArgs, check_working};
use crate::runs;
use std::io::IsTerminal;
use std::time::Duration;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};
use warren_core::time::millis;
use warren_core::units::counted;
use warren_view::format::{image, versions};
use warren_wire::v1::{self, ActionNeeded, RolloutKind, RolloutOutcome, RolloutPhase};

/// The rollout that a command waits for.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AwaitedRollout {
    /// Its ID, for example `r7`.
    pub id: String,
    /// The version that the service must have in the end. 0: the new version of the rollout.
    pub version: u32,
    /// The step to wait for, from 1. Absent: the command waits for the whole rollout.
    pub step: Option<u32>,
}

impl AwaitedRollout {
    /// Waits until the service reaches the rollout's current target version.
    pub fn of(rollout: &v1::Rollout) -> Self {
        let version = if rollout.is_aborted() { rollout.from_version } else { rollout.to_version };
        Self { id: rollout.id.clone(), version, step: None }
    }
}

/// The number in an ID such as `r7`, by which rollouts are sorted.
pub fn number(rollout: &v1::Rollout) -> u64 {
    rollout.id.trim_start_matches('r').parse().unwrap_or(0)
}

/// Where the progress is printed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Show {
    /// To standard error, beside the result of another command. That command ends as soon as the
    /// outcome is certain.
    Stderr,
    /// The progress is the result of the command. Without a terminal, it is printed as lines to
    /// standard output.
    Stdout,
    /// To standard output, with one JSON object per line.
    Json,
}

/// How often the live view is redrawn without a change, so that its times advance.
const TICK: Duration = Duration::from_secs(1);

/// Shows the progress of a rollout until it ends. Without `--wait-timeout` there is no timeout,
/// because a rollout may wait for a person. If a manager fails, this fails over to another one.
///
/// # Errors
/// The service does not have the expected version, and the exit code says how the rollout ended. Or
/// waiting ended first, and the rollout continues.
pub async fn follow(
    client: &Client,
    name: &str,
    awaited: &AwaitedRollout,
    show: Show,
    wait: &WaitArgs,
) -> Result {
    if wait.detach {
        output::say(format_args!("{name}: the rollout continues; {}", watch_hint(name)));
        return Ok(());
    }

    let shared_wait = wait.with_shared_timeout();
    let mut screen = Screen::new(show);
    let watching = Box::pin(until_end(client, name, awaited, wait, &mut screen));
    let result = tokio::select! {
        end = runs::with_steps(client, name, Some(&awaited.id), wait.started_at, watching) => end,
        () = expire_after(wait.left()) => {
            let time = output::duration(wait.wait_timeout.unwrap_or_default());
            Err(stopped_waiting(name, &screen, &format!("not done after {time}")))
        }
        _ = tokio::signal::ctrl_c() => Err(stopped_waiting(name, &screen, "stopped watching")),
    };
    screen.end();
    let end = result?;

    let line = match verdict(&end, awaited) {
        Ok(line) => line,
        Err(error) => return Err(with_evidence(client, &end, error).await),
    };
    let has_changed =
        matches!(end.outcome(), RolloutOutcome::Completed | RolloutOutcome::RolledBack);
    if show == Show::Stderr && has_changed {
        check_working(client, name, &shared_wait).await?;
    }
    output::say(line);
    Ok(())
}

/// Adds the request figures and the task output that explain a rollback, and the way back for the
/// data.
async fn with_evidence(client: &Client, rollout: &v1::Rollout, mut error: Error) -> Error {
    if let Some(figures) = explain::figures(rollout) {
        error.message += &format!("\n{figures}");
    }
    if let Some(output) = explain::blamed_output(client, rollout).await {
        error.message += &format!("\n{output}");
    }
    snapshots::with_way_back(client, rollout, error).await
}

async fn expire_after(timeout: Option<Duration>) {
    match timeout {
        Some(timeout) => sleep(timeout).await,
        None => std::future::pending().await,
    }
}

fn watch_hint(name: &str) -> String {
    format!("see it with `warren rollout watch {name}`")
}

fn stopped_waiting(name: &str, screen: &Screen, why: &str) -> Error {
    let unfinished = |how: &str| Error::new(Exit::Unfinished, format!("{name}: {why}; {how}"));
    let Some(last) = &screen.last else {
        // A rollback would undo the rollout that is in progress, which may be somebody else's.
        let status_hint = format!("`warren rollout status {name}` shows what it waits for");
        return unfinished("it has not started")
            .hint(format!("it starts when it can; {status_hint}"));
    };

    let (what, instead) = if last.is_aborted() {
        let now = format!("`warren service rollback {name} --now`");
        ("the rollback", format!("move all traffic back at once with {now}"))
    } else {
        (
            "the rollout",
            format!("undo it with `warren service rollback {name} --rollout {}`", last.id),
        )
    };
    unfinished(&super::brief(last))
        .hint(format!("{what} continues; {}, {instead}", watch_hint(name)))
}

/// Watches the expected rollout until it ends.
async fn until_end(
    client: &Client,
    name: &str,
    awaited: &AwaitedRollout,
    wait: &WaitArgs,
    screen: &mut Screen,
) -> Result<v1::Rollout> {
    let request =
        v1::WatchRolloutRequest { service_id: name.to_owned(), rollout_id: awaited.id.clone() };
    let mut watch = client.watch(request);
    let mut tick = interval(TICK);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut is_connected = false;
    let mut log = MigrationLog::default();

    loop {
        // Only tick while connected: a tick cancels `watch.next()`, and a reconnect would start
        // over.
        let update = tokio::select! {
            update = watch.next() => update,
            _ = tick.tick(), if is_connected && screen.show != Show::Json => {
                if let Some(last) = &screen.last {
                    log.update(client, last).await;
                }
                screen.refresh(client, name, &awaited.id).await?;
                continue;
            }
        };
        is_connected = matches!(update, Ok(Update::Seen(_)));

        let rollout = match update {
            Ok(Update::Seen(response)) => response.rollout,
            Ok(Update::Lost(why)) => {
                screen.note(format!("{name}: {why}"));
                continue;
            }
            // The service was deleted or, while the connection was lost, has had many more
            // rollouts.
            Err(failure) if failure.exit == Exit::NotFound as u8 => None,
            Err(failure) if failure.exit == Exit::Unreachable as u8 => {
                let message = format!("{name}: {}", failure.message);
                let hint = format!("the rollout continues; {}", watch_hint(name));
                return Err(Error { message, hint, ..failure });
            }
            Err(failure) => return Err(failure),
        };

        let awaits_probation = wait.wait_probation
            && rollout.as_ref().is_some_and(|rollout| rollout.probation.is_some());
        let ends_early = screen.show == Show::Stderr && !awaits_probation;
        match awaited_status(name, rollout, awaited, ends_early) {
            AwaitedStatus::Queued(queued) => screen.show_queued(&queued),
            AwaitedStatus::InProgress(rollout) => {
                if screen.show == Show::Stderr
                    && let Some(error) = migration::data_hold_error(client, &rollout).await
                {
                    return Err(snapshots::with_way_back(client, &rollout, error).await);
                }
                screen.show(&rollout)?;
            }
            AwaitedStatus::Ended(end) => {
                // A rollout that was dropped or deleted has nothing to show.
                if !end.is_unstarted() {
                    screen.show(&end)?;
                }
                return Ok(*end);
            }
        }
    }
}

/// The running rollout of a service, or the last one.
///
/// # Errors
/// There is no such service, or it has had no rollout.
pub async fn latest(client: &Client, name: &str) -> Result<v1::Rollout> {
    let message = v1::GetRolloutRequest { service_id: name.to_owned(), rollout_id: String::new() };
    let response = client.rollouts().get_rollout(request(message)).await.map_err(service_error)?;
    Ok(response.into_inner().rollout.unwrap_or_default())
}

/// Waits while a new rollout only lacks the smoke test of its old version, so that a script can
/// promote it right after the update. Errors are left to the call that follows.
pub async fn until_begun(client: &Client, name: &str) {
    const LIMIT: Duration = Duration::from_secs(25);
    const POLL_INTERVAL: Duration = Duration::from_millis(100);

    let polling = async {
        while latest(client, name).await.is_ok_and(|rollout| rollout.is_about_to_begin) {
            sleep(POLL_INTERVAL).await;
        }
    };
    let _ = timeout(LIMIT, Box::pin(polling)).await;
}

/// The state of the expected rollout, according to one message. Earlier messages do not matter, so
/// the result is the same if some are lost with a manager.
#[derive(Debug)]
enum AwaitedStatus {
    /// It waits for the end of another rollout.
    Queued(Box<v1::Rollout>),
    /// It is in progress.
    InProgress(Box<v1::Rollout>),
    /// It has ended, or its outcome is certain.
    Ended(Box<v1::Rollout>),
}

/// Evaluates a message about the rollouts of the service `name`. It has no rollout if the service
/// was deleted. With `ends_early`, the rollout counts as ended once its outcome is certain.
fn awaited_status(
    name: &str,
    rollout: Option<v1::Rollout>,
    awaited: &AwaitedRollout,
    ends_early: bool,
) -> AwaitedStatus {
    let Some(mut rollout) = rollout.map(Box::new) else {
        return AwaitedStatus::Ended(Box::new(v1::Rollout {
            id: awaited.id.clone(),
            service: name.to_owned(),
            outcome: RolloutOutcome::Cancelled.into(),
            reason: "the service was deleted, or no longer keeps the outcome".into(),
            ..v1::Rollout::default()
        }));
    };

    if rollout.is_unstarted() && !rollout.has_ended() {
        return AwaitedStatus::Queued(rollout);
    }

    if !rollout.has_ended() && ends_early {
        rollout.outcome = rollout.expected_outcome;
    }
    let awaits_advance = ends_early && rollout.action_needed() == ActionNeeded::Advance;
    let is_over = awaits_advance
        || rollout.has_ended()
        || awaited.step.is_some_and(|step| has_passed(&rollout, step));
    if is_over { AwaitedStatus::Ended(rollout) } else { AwaitedStatus::InProgress(rollout) }
}

/// Whether a rollout in progress has passed a step. This includes the time in which it only waits
/// for an approval.
fn has_passed(rollout: &v1::Rollout, step: u32) -> bool {
    let awaits_approval =
        rollout.phase() == RolloutPhase::Gating && !rollout.approval_wanted.is_empty();
    !rollout.is_aborted() && (rollout.step > step || (rollout.step == step && awaits_approval))
}

/// Turns the end of a rollout into the result of the command that waited for it.
fn verdict(end: &v1::Rollout, awaited: &AwaitedRollout) -> Result<String> {
    let name = &end.service;

    // The wait can end before the rollout does.
    if !end.has_ended() && end.action_needed() == ActionNeeded::Advance {
        return Ok(format!(
            "{name}: {}; continue with `warren service update {name} --advance finished`",
            super::brief(end)
        ));
    }
    if !end.has_ended()
        && let Some(step) = awaited.step
    {
        return Ok(format!("{name}: step {step} is over; {}", super::brief(end)));
    }

    if end.outcome() == RolloutOutcome::Completed {
        explain::check_probation(name, end.probation_status(), &end.reason)?;
        if end.is_unstarted() {
            return Ok(format!("{name}: {} had become the stable version meanwhile", end.to_image));
        }
    }

    let final_version = match end.outcome() {
        RolloutOutcome::Completed => end.to_version,
        RolloutOutcome::RolledBack | RolloutOutcome::Cancelled => end.from_version,
        _ => 0,
    };
    let wanted_version = if awaited.version == 0 { end.to_version } else { awaited.version };
    if final_version != 0 && final_version == wanted_version {
        Ok(success_message(end, final_version))
    } else {
        Err(outcome_error(end, final_version))
    }
}

/// The last line about a rollout that has left its service on the wanted version, `final_version`.
fn success_message(end: &v1::Rollout, final_version: u32) -> String {
    let name = &end.service;
    if end.outcome() == RolloutOutcome::Cancelled {
        return format!("{name}: {} was cancelled before anything changed", end.id);
    }

    let image =
        image(if final_version == end.to_version { &end.to_image } else { &end.from_image });
    if end.has_exited {
        return format!("{name}: v{final_version} ({image}) exited with 0, so no task is running");
    }

    let after = span(end.duration_ms);
    let acceptance = explain::acceptance(end);
    let kept = kept_tasks_note(end, final_version);
    let probation = explain::probation(end.probation.iter());
    let settings = kept_settings_note(end);
    format!(
        "{name}: v{final_version} ({image}) is live after {after}{acceptance}{kept}{settings}{probation}"
    )
}

/// The error for any other outcome. `final_version` is 0 if that outcome doesn't determine the
/// service's version.
fn outcome_error(end: &v1::Rollout, final_version: u32) -> Error {
    let name = &end.service;
    let duration = span(end.duration_ms);
    let rollout = match end.to_version {
        0 => format!("rollout {}", end.id),
        _ => format!("the rollout {}", versions(end)),
    };

    let (exit, what) = match end.outcome() {
        RolloutOutcome::RolledBack if end.kind() == RolloutKind::Rollback => {
            let what = format!("the rollback {} was given up after {duration}", versions(end));
            (Exit::RolledBack, what)
        }
        RolloutOutcome::RolledBack => {
            (Exit::RolledBack, format!("{rollout} was rolled back after {duration}"))
        }
        // A queued update that was dropped has no version.
        RolloutOutcome::Superseded | RolloutOutcome::Cancelled
            if end.phase() == RolloutPhase::Queued && end.is_unstarted() =>
        {
            (Exit::Superseded, format!("the queued update {} never started", end.id))
        }
        RolloutOutcome::Superseded | RolloutOutcome::Cancelled => {
            (Exit::Superseded, format!("{rollout} was {}", end.outcome()))
        }
        RolloutOutcome::Completed => (Exit::Superseded, format!("{rollout} completed instead")),
        _ => (Exit::Failed, format!("{rollout} failed after {duration}")),
    };
    let reason = if end.reason.is_empty() { String::new() } else { format!(": {}", end.reason) };
    let kept = kept_tasks_note(end, final_version);

    let mut hint = format!("`warren rollout timeline {name}` shows what happened");
    if exit == Exit::RolledBack {
        hint += &format!("; `warren rollout retry {name}` tries again");
        for advice in explain::advice(end) {
            hint += &format!("; {advice}");
        }
    }
    let settings = kept_settings_note(end);
    Error::new(exit, format!("{name}: {what}{reason}{kept}{settings}")).hint(hint)
}

/// Mentions the changes of the update that its rollback has left in effect.
fn kept_settings_note(end: &v1::Rollout) -> String {
    let event = end.timeline.iter().rev().find(|moment| moment.action == "settings-kept");
    event.map(|moment| format!("; {}", moment.text)).unwrap_or_default()
}

/// Mentions the tasks that still run without traffic, if the command does not wait for their end.
fn kept_tasks_note(end: &v1::Rollout, final_version: u32) -> String {
    if end.expected_outcome() == RolloutOutcome::Unspecified {
        return String::new();
    }
    let others = end.tasks.iter().filter(|tasks| tasks.version != final_version && tasks.live > 0);
    let others: Vec<_> = others
        .map(|tasks| format!("{} of v{}", counted(tasks.live, "task"), tasks.version))
        .collect();
    if others.is_empty() {
        return String::new();
    }
    format!("; Warren keeps {} without traffic for a while", others.join(" and "))
}

/// The display of a rollout, and its last observed state.
struct Screen {
    show: Show,
    live: Option<ProgressLines>,
    log: view::Log,
    last: Option<v1::Rollout>,
    /// The last message about what the rollout waits for before it can begin.
    queue_message: String,
}

impl Screen {
    fn new(show: Show) -> Self {
        let is_live = match show {
            Show::Stderr => output::live(),
            Show::Stdout => output::live() && std::io::stdout().is_terminal(),
            Show::Json => false,
        };
        let live = is_live.then(ProgressLines::new);
        let log = view::Log::new(output::is_verbose());
        Self { show, live, log, last: None, queue_message: String::new() }
    }

    /// Prints what a queued update is waiting for, once for each change.
    fn show_queued(&mut self, queued: &v1::Rollout) {
        let Some(wait) = queued.waits.first() else { return };
        let text = format!("{}: {} waits for {}", queued.service, queued.id, wait.reason);
        if text != self.queue_message && self.show != Show::Json {
            self.note(text.clone());
            self.queue_message = text;
        }
    }

    /// Prints a message about the command itself.
    fn note(&mut self, text: String) {
        match &mut self.live {
            Some(live) => live.show(vec![text]),
            None => output::say(text),
        }
    }

    /// Advances the times on display between two messages of the watch.
    async fn refresh(&mut self, client: &Client, name: &str, rollout_id: &str) -> Result {
        if self.live.is_none() {
            return self.age();
        }
        if let Ok(Ok(rollout)) = timeout(TICK, latest(client, name)).await
            && rollout.id == rollout_id
        {
            self.show(&rollout)?;
        }
        Ok(())
    }

    /// Lets a tick pass without a message, so that the log says why a phase takes long. Polling for
    /// this would race with the watch, and print stages out of order.
    fn age(&mut self) -> Result {
        let Some(last) = self.last.take() else { return Ok(()) };
        self.show(&v1::Rollout { phase_for_ms: last.phase_for_ms + millis(TICK), ..last })
    }

    fn show(&mut self, rollout: &v1::Rollout) -> Result {
        match (&mut self.live, self.show) {
            (Some(live), _) if output::is_verbose() => {
                live.show(page(rollout).lines().map(str::to_owned).collect());
            }
            (Some(live), _) => live.show(view::live(rollout)),
            (None, Show::Json) => {
                output::ignore_broken_pipe(output::line(output::json_line(rollout)?))?;
            }
            (None, Show::Stderr) => {
                for line in self.log.add(rollout) {
                    output::say(line);
                }
            }
            (None, Show::Stdout) => {
                for line in self.log.add(rollout) {
                    output::ignore_broken_pipe(output::line(line))?;
                }
            }
        }

        self.last = Some(rollout.clone());
        Ok(())
    }

    fn end(&self) {
        if let Some(live) = &self.live {
            live.end();
        }

        let volumes = self.last.iter().flat_map(|last| &last.volumes);
        for line in volumes.filter_map(|volume| snapshots::describe(volume, "saved")) {
            output::say(line);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::canary;
    use super::*;

    fn awaiting(version: u32) -> AwaitedRollout {
        AwaitedRollout { id: "r7".into(), version, step: None }
    }

    fn ended(outcome: RolloutOutcome, kind: RolloutKind) -> v1::Rollout {
        let (outcome, kind) = (outcome.into(), kind.into());
        v1::Rollout { outcome, kind, reason: "slot 1 failed".into(), ..canary() }
    }

    fn exit(end: &v1::Rollout, aim: &AwaitedRollout) -> u8 {
        verdict(end, aim).map_or_else(|failure| failure.exit, |_| 0)
    }

    #[test]
    fn guide_samples_are_current() {
        let side = |requests, errors, us| {
            let (median_us, p95_us) = (Some(us), Some(us + 20_000));
            Some(v1::RequestFigures {
                are_connections: false,
                requests,
                errors,
                rejected: 0,
                median_us,
                p95_us,
            })
        };
        let analysis = v1::RequestAnalysis {
            endpoint: "POST /checkout".into(),
            status: 500,
            stable_figures: side(52, 0, 31_000),
            new_figures: side(6, 6, 29_000),
            warnings: vec!["GET /search now returns 404".into()],
            ..Default::default()
        };
        let good = v1::Rollout {
            analysis: Some(analysis),
            duration_ms: 200_000,
            verdict: "errors 0.1% → 0.1%, p95 91ms → 74ms over 1458 requests".into(),
            ..ended(RolloutOutcome::Completed, RolloutKind::Update)
        };
        let sample = |anchor, text: String| crate::tests::sample("analysis.md", anchor, &text);
        sample("<!-- sample: accepted", verdict(&good, &awaiting(0)).unwrap());
        let bad = v1::Rollout {
            outcome: RolloutOutcome::RolledBack.into(),
            trigger: v1::RollbackCause::ErrorRate.into(),
            duration_ms: 58_000,
            reason: "after 26s at 25%, POST /checkout is failing. …".into(),
            ..good
        };
        let (error, figures) = (verdict(&bad, &awaiting(0)).unwrap_err(), explain::figures(&bad));
        sample("<!-- sample: rolled", format!("error: {}\n{}", error.message, figures.unwrap()));
    }

    #[test]
    fn the_exit_code_says_how_a_rollout_ended() {
        // The service went from v1 to v2. Some commands want v2, and a rollback wants v1.
        for (outcome, forward, back) in [
            (RolloutOutcome::Completed, 0, 7),
            (RolloutOutcome::RolledBack, 6, 0),
            (RolloutOutcome::Superseded, 7, 7),
            (RolloutOutcome::Cancelled, 7, 0),
            (RolloutOutcome::Failed, 1, 1),
        ] {
            let end = ended(outcome, RolloutKind::Update);
            assert_eq!(exit(&end, &awaiting(2)), forward, "{outcome}");
            assert_eq!(exit(&end, &awaiting(0)), forward, "{outcome}");
            assert_eq!(exit(&end, &awaiting(1)), back, "{outcome}");
        }
        assert_eq!(
            exit(
                &ended(RolloutOutcome::Completed, RolloutKind::Rollback),
                &AwaitedRollout::of(&canary())
            ),
            0
        );
        let told = verdict(&ended(RolloutOutcome::RolledBack, RolloutKind::Update), &awaiting(0))
            .unwrap_err()
            .to_string();
        assert!(
            told.contains("v1 (web:v1) → v2 (web:v2) was rolled back after 6m22s: slot 1 failed"),
            "{told}"
        );
        assert!(told.contains("warren rollout timeline web"), "{told}");
    }

    #[test]
    fn rollback_that_fails_is_not_called_rolled_back() {
        let end = ended(RolloutOutcome::RolledBack, RolloutKind::Rollback);
        let message = verdict(&end, &awaiting(0)).unwrap_err().message;
        assert!(message.contains("was given up") && !message.contains("rolled back"), "{message}");
    }

    /// The messages about r7, which is queued first, until it has ended like this.
    fn history(outcome: RolloutOutcome) -> Vec<Option<v1::Rollout>> {
        let before = v1::Rollout { to_version: 0, phase: RolloutPhase::Queued.into(), ..canary() };
        let phase = |phase: RolloutPhase| v1::Rollout { phase: phase.into(), ..canary() };
        let mut way = vec![
            before,
            phase(RolloutPhase::Preparing),
            phase(RolloutPhase::Scaling),
            phase(RolloutPhase::Gating),
        ];
        if outcome == RolloutOutcome::RolledBack {
            way.push(v1::Rollout {
                trigger: v1::RollbackCause::HealthCheck.into(),
                ..phase(RolloutPhase::RollingBack)
            });
        }
        way.push(ended(outcome, RolloutKind::Update));
        way.into_iter().map(Some).collect()
    }

    #[test]
    fn outcome_is_unaffected_by_messages_lost_in_failover() {
        for (outcome, code) in [
            (RolloutOutcome::Completed, 0),
            (RolloutOutcome::RolledBack, 6),
            (RolloutOutcome::Superseded, 7),
        ] {
            let messages = history(outcome);
            let last = messages.len() - 1;
            // Every selection of messages that contains the last one.
            for kept in 0..1_u32 << last {
                let is_kept = |at: usize| at == last || kept & (1 << at) != 0;
                let seen = messages.iter().enumerate().filter(|(at, _)| is_kept(*at));
                let ends = seen.filter_map(|(at, message)| {
                    match awaited_status("web", message.clone(), &awaiting(2), true) {
                        AwaitedStatus::Ended(end) => Some((at, exit(&end, &awaiting(2)))),
                        AwaitedStatus::Queued(_) | AwaitedStatus::InProgress(_) => None,
                    }
                });
                assert_eq!(ends.collect::<Vec<_>>(), [(last, code)], "{outcome}, {kept:b}");
            }
        }
        let AwaitedStatus::Ended(end) = awaited_status("web", None, &awaiting(2), true) else {
            panic!()
        };
        let failure = verdict(&end, &awaiting(2)).unwrap_err();
        assert_eq!(failure.exit, Exit::Superseded as u8);
        assert!(failure.message.contains("the service was deleted"), "{failure}");
    }

    #[test]
    fn watching_one_step_returns_before_the_rollout_ends() {
        let aim = AwaitedRollout { step: Some(2), ..awaiting(0) };
        let code = |seen| match awaited_status("web", Some(seen), &aim, false) {
            AwaitedStatus::Ended(end) => Some(exit(&end, &aim)),
            AwaitedStatus::Queued(_) | AwaitedStatus::InProgress(_) => None,
        };
        let gating = v1::Rollout { phase: RolloutPhase::Gating.into(), ..canary() };
        assert_eq!((code(canary()), code(gating.clone())), (None, None));
        let approval_wanted = "step 2 needs 1 approval".to_owned();
        assert_eq!(code(v1::Rollout { approval_wanted, ..gating }), Some(0));
        assert_eq!(code(v1::Rollout { step: 3, ..canary() }), Some(0));
        let back =
            v1::Rollout { step: 3, trigger: v1::RollbackCause::ErrorRate.into(), ..canary() };
        assert_eq!(code(back), None, "its end says whether the service has the old version again");
        assert_eq!(
            code(ended(RolloutOutcome::RolledBack, RolloutKind::Update)),
            Some(Exit::RolledBack as u8)
        );
    }

    #[test]
    fn command_returns_once_traffic_is_back_and_mentions_remaining_tasks() {
        let mut back = canary();
        back.set_phase(RolloutPhase::RollingBack);
        back.trigger = v1::RollbackCause::HealthCheck.into();
        let awaited_status = |seen: &v1::Rollout, early| {
            awaited_status("web", Some(seen.clone()), &awaiting(2), early)
        };
        assert!(
            matches!(awaited_status(&back, true), AwaitedStatus::InProgress(_)),
            "traffic still moves"
        );
        back.set_expected_outcome(RolloutOutcome::RolledBack);
        assert!(
            matches!(awaited_status(&back, false), AwaitedStatus::InProgress(_)),
            "`rollout watch`"
        );
        let AwaitedStatus::Ended(end) = awaited_status(&back, true) else {
            panic!("it is certain")
        };
        let failure = verdict(&end, &awaiting(2)).unwrap_err();
        assert_eq!(failure.exit, Exit::RolledBack as u8);
        assert!(failure.message.ends_with("keeps 2 tasks of v2 without traffic for a while"));
    }

    #[test]
    fn interrupted_watch_says_how_to_continue() {
        let mut screen = Screen::new(Show::Json);
        let told = stopped_waiting("web", &screen, "stopped watching").to_string();
        assert!(told.contains("has not started") && !told.contains("rollback"), "{told}");
        screen.last = Some(canary());
        let failure = stopped_waiting("web", &screen, "stopped watching");
        assert_eq!(failure.exit, Exit::Unfinished as u8);
        let told = failure.to_string();
        for says in ["continues", "rollout watch web", "service rollback web", "step 2 of 4"] {
            assert!(told.contains(says), "{told}");
        }
        screen.last = Some(v1::Rollout { phase: RolloutPhase::RollingBack.into(), ..canary() });
        let told = stopped_waiting("web", &screen, "stopped watching").to_string();
        assert!(told.contains("the rollback continues"), "{told}");
        assert!(told.contains("rollback web --now") && !told.contains("undo"), "{told}");
    }

    #[test]
    fn dropped_queued_update_says_why_it_never_started() {
        let dropped = v1::Rollout {
            to_version: 0,
            phase: RolloutPhase::Queued.into(),
            outcome: RolloutOutcome::Cancelled.into(),
            reason: "v2 was rolled back".into(),
            ..canary()
        };
        let failure = verdict(&dropped, &awaiting(0)).unwrap_err();
        assert_eq!(failure.exit, Exit::Superseded as u8);
        assert!(failure.message.contains("never started: v2 was rolled back"), "{failure}");
    }
}
