//! Formats the progress of a running rollout. It turns API messages into lines, without a clock or
//! a terminal.

use super::{requests, share, span, strategy_label};
use crate::output::pattern;
use std::collections::BTreeSet;
use warren_core::units::counted;
use warren_view::format::{images, versions};
use warren_view::summary::{RolloutState, Summary};
use warren_wire::v1::{self, RolloutKind, RolloutPhase};

/// How long a phase may take, in milliseconds, before its reasons are shown.
const SLOW_MS: u64 = 30_000;
/// How long a task may listen on no port, in milliseconds, before that's worth a line.
const STARTUP_MS: u64 = 5_000;
/// The maximum number of reasons shown. `rollout status` shows all.
const WAITS_MAX: usize = 4;
/// The length of the traffic bar in characters. Each character stands for 5% of the traffic.
const BAR: u32 = 20;

/// The display for a terminal: one line, plus whatever needs attention.
pub fn live(rollout: &v1::Rollout) -> Vec<String> {
    let mut lines = vec![format!("{}  {}", rollout.service, status(rollout))];
    lines.extend(notes(rollout, false).iter().map(|note| format!("  {note}")));
    lines
}

/// The images, the new version's ready tasks, the stage, and how long that will last.
pub fn status(rollout: &v1::Rollout) -> String {
    let tasks = rollout.tasks.iter().find(|tasks| tasks.version == rollout.to_version);
    let ready = tasks.and_then(|tasks| Some(format!("{}/{}  ", tasks.ready?, tasks.live)));

    let stage = stage(rollout).unwrap_or_else(|| match rollout.phase() {
        RolloutPhase::Scaling | RolloutPhase::Promoting => {
            "checking that the new tasks stay ready".to_owned()
        }
        RolloutPhase::Shifting => "moving traffic".to_owned(),
        phase => phase.to_string(),
    });

    let images = images(&rollout.from_image, &rollout.to_image);
    let mut line = format!("{images}  {}{stage}", ready.unwrap_or_default());
    if let Some(remaining_ms) = Summary::of(rollout).next_in_ms {
        line += &format!(", {} left", span(remaining_ms));
    } else if rollout.phase() == RolloutPhase::Gating
        && let Some(analysis) = &rollout.analysis
    {
        line += &format!(", {} {}s so far", analysis.new_requests, analysis.unit());
    }
    line
}

/// What the rollout is doing. `None` in the brief phases between two stages, and after the end.
pub fn stage(rollout: &v1::Rollout) -> Option<String> {
    if rollout.has_ended() {
        return None;
    }

    let new = rollout.to_version;
    let is_starting = |tasks: &v1::VersionTasks| tasks.version == new && tasks.ready() < tasks.live;
    Some(match rollout.phase() {
        RolloutPhase::Queued => "queued".to_owned(),
        RolloutPhase::Scaling | RolloutPhase::Promoting
            if rollout.tasks.iter().any(is_starting) =>
        {
            format!("starting tasks of v{new}")
        }
        RolloutPhase::Updating if rollout.from_version == 0 => {
            "waiting for stable tasks".to_owned()
        }
        RolloutPhase::Updating => "replacing tasks".to_owned(),
        RolloutPhase::Holding | RolloutPhase::Gating if rollout.steps == 0 => {
            format!("checking v{new}")
        }
        RolloutPhase::Holding | RolloutPhase::Gating => {
            let v1::Rollout { step, steps, .. } = rollout;
            let weight = share(rollout.weight_per_mille());
            format!("{weight} of the traffic to v{new} (step {step} of {steps})")
        }
        RolloutPhase::Monitoring => format!("monitoring v{new} with all traffic"),
        RolloutPhase::Standby | RolloutPhase::Finalizing => format!("v{new} is accepted"),
        RolloutPhase::Probation => format!("v{new} is on probation"),
        RolloutPhase::RollingBack | RolloutPhase::RollbackStalled => "rolling back".to_owned(),
        _ => return None,
    })
}

/// Signs of trouble, and what the rollout is waiting for if that takes long or needs a person.
pub fn notes(rollout: &v1::Rollout, is_verbose: bool) -> Vec<String> {
    let summary = Summary::of(rollout);
    let mut notes = Vec::new();
    if summary.state == RolloutState::Suspicious {
        notes.push(summary.health);
    }
    notes.extend(smoke_problem(rollout));

    let is_blocked =
        summary.state == RolloutState::Waiting || rollout.phase() == RolloutPhase::Queued;
    if is_verbose || is_blocked || rollout.phase_for_ms >= SLOW_MS {
        // The countdown of a hold is already in the headline.
        let waits = rollout.waits.iter().filter(|wait| wait.kind() != v1::WaitKind::Hold);
        notes.extend(waits.take(WAITS_MAX).map(|wait| format!("waiting: {}", wait.reason)));
    }

    if is_verbose {
        notes.extend(requests(rollout, true).iter().map(|text| format!("requests: {text}")));
    }
    notes
}

/// Why a new task hasn't passed its smoke test, unless it has only just started.
pub fn smoke_problem(rollout: &v1::Rollout) -> Option<String> {
    let problem = &rollout.smoke_problem;
    let is_usual = rollout.awaits_port && rollout.phase_for_ms < STARTUP_MS;
    (!problem.is_empty() && !is_usual).then(|| problem.clone())
}

/// The display for a CI log: one line per change of state, however many tasks there are.
#[derive(Default)]
pub struct Log {
    /// Whether it also has the timeline, every wait and the request analysis.
    is_verbose: bool,
    has_header: bool,
    stage: String,
    /// The notes of this stage, by their pattern.
    notes: BTreeSet<String>,
    moment: Option<v1::Moment>,
}

impl Log {
    /// An empty log.
    pub fn new(is_verbose: bool) -> Self {
        Self { is_verbose, ..Self::default() }
    }

    /// The lines that are new in this message.
    pub fn add(&mut self, rollout: &v1::Rollout) -> Vec<String> {
        let mut lines = Vec::new();
        if !self.has_header {
            self.has_header = true;
            let kind = if rollout.kind() == RolloutKind::Rollback {
                "rollback".to_owned()
            } else {
                strategy_label(rollout)
            };
            lines.push(format!("{kind}, {}", versions(rollout)));
        }

        if self.is_verbose {
            let is_last_logged = |moment: &v1::Moment| Some(moment) == self.moment.as_ref();
            let logged_count =
                rollout.timeline.iter().rposition(is_last_logged).map_or(0, |at| at + 1);
            lines.extend(rollout.timeline.iter().skip(logged_count).map(timeline_entry));
            self.moment = rollout.timeline.last().cloned();
        }

        if let Some(stage) = stage(rollout).filter(|stage| *stage != self.stage) {
            let hold = (rollout.hold_ms > 0).then(|| format!(" for {}", span(rollout.hold_ms)));
            lines.push(format!("{stage}{}", hold.unwrap_or_default()));
            self.stage = stage;
            self.notes.clear();
        }

        for note in notes(rollout, self.is_verbose) {
            if self.notes.insert(pattern(&note)) {
                lines.push(note);
            }
        }

        lines.iter().map(|line| format!("{}: {line}", rollout.service)).collect()
    }
}

/// Formats the traffic split as a bar: `v1 ---------------##### v2 25%`.
pub fn bar(rollout: &v1::Rollout) -> String {
    let new = rollout.weight_per_mille().min(1000);
    let filled = (new * BAR).div_ceil(1000);
    let old = match rollout.from_version {
        0 => String::new(),
        from => format!("v{from} "),
    };
    let part = |letter: &str, count: u32| letter.repeat(count as usize);
    format!(
        "{old}{}{} v{} {}",
        part("-", BAR - filled),
        part("#", filled),
        rollout.to_version,
        share(new)
    )
}

/// How many tasks of a version are ready, as far as this is known, and its traffic weight.
pub fn ready(tasks: &v1::VersionTasks) -> String {
    let mut text = match tasks.ready {
        Some(ready) => format!("{ready} of {} ready", tasks.live),
        None => counted(tasks.live, "task"),
    };
    if let Some(per_mille) = tasks.per_mille {
        text.push_str(&format!(", {} of the traffic", share(per_mille)));
    }
    text
}

/// Formats an event of the timeline: `+12s shifted`, with the name of the person who caused it, if
/// any.
pub fn timeline_entry(moment: &v1::Moment) -> String {
    format!("+{} {}", span(moment.after_ms), by(moment, &moment.text))
}

/// Adds the name of the person who caused an event, if any.
pub fn by(moment: &v1::Moment, text: &str) -> String {
    match moment.by.as_str() {
        "" | "warren" => text.to_owned(),
        by => format!("{text} ({by})"),
    }
}

/// Formats a queued update: `r13 by bob to web:v3: a faster response`.
pub fn queued(queued: &v1::QueuedUpdate) -> String {
    let cause = if queued.cause.is_empty() { String::new() } else { format!(": {}", queued.cause) };
    format!("{} by {} to {}{cause}", queued.id, queued.by, queued.image)
}

#[cfg(test)]
mod tests {
    use super::super::requests::tests::failing;
    use super::super::tests::canary;
    use super::*;
    use warren_wire::v1::{ActionNeeded, DeploymentStrategy};

    /// The canary with all its tasks ready.
    fn healthy() -> v1::Rollout {
        let mut rollout = canary();
        rollout.tasks[1].ready = Some(2);
        rollout
    }

    #[test]
    fn a_healthy_rollout_is_one_line_in_a_terminal() {
        let line = "web  web:v1 → web:v2  2/2  25% of the traffic to v2 (step 2 of 4), 3m48s left";
        assert_eq!(live(&healthy()), [line]);
    }

    #[test]
    fn trouble_and_required_actions_are_shown_without_internals() {
        assert_eq!(
            live(&failing(35.0))[1..],
            ["  v2 shows signs of a regression: 25 of 52 requests failed."]
        );
        let paused = v1::Rollout {
            action_needed: ActionNeeded::Resume.into(),
            waits: vec![wait("paused by ann: lunch")],
            phase_for_ms: 0,
            ..healthy()
        };
        assert_eq!(live(&paused)[1..], ["  waiting: paused by ann: lunch"]);
    }

    fn wait(reason: &str) -> v1::Wait {
        v1::Wait { reason: reason.to_owned(), ..Default::default() }
    }

    /// The messages about a slow rolling update of this many tasks.
    fn rolling_update(replicas: u32) -> Vec<v1::Rollout> {
        let at = |phase: RolloutPhase, step, per_mille, hold_ms, (ready, live)| {
            let tasks = v1::VersionTasks { version: 2, live, ready: Some(ready), per_mille: None };
            v1::Rollout {
                strategy: DeploymentStrategy::Rolling.into(),
                phase: phase.into(),
                step,
                steps: 3,
                weight_per_mille: Some(per_mille),
                phase_for_ms: u64::from(ready) * 20_000,
                hold_ms,
                tasks: vec![tasks],
                waits: vec![wait(&format!(
                    "{ready} of {replicas} tasks have been ready long enough"
                ))],
                ..canary()
            }
        };
        let mut all = vec![
            at(RolloutPhase::Preparing, 0, 0, 0, (0, 0)),
            at(RolloutPhase::Scaling, 1, 0, 0, (0, 1)),
        ];
        for (step, weight, hold_ms) in [(1, 100, 20_000), (2, 200, 0)] {
            let phases = [
                RolloutPhase::Scaling,
                RolloutPhase::Shifting,
                RolloutPhase::Holding,
                RolloutPhase::Gating,
            ];
            all.extend(phases.map(|phase| at(phase, step, weight, hold_ms, (1, 1))));
        }
        all.extend(
            (1..replicas).map(|ready| at(RolloutPhase::Updating, 3, 500, 0, (ready, ready + 1))),
        );
        let kind = v1::WaitKind::Hold.into();
        let waits = vec![v1::Wait { kind, ..wait("monitoring for another 12s") }];
        all.push(v1::Rollout {
            waits,
            ..at(RolloutPhase::Monitoring, 3, 1000, 30_000, (replicas, replicas))
        });
        all
    }

    #[test]
    fn the_length_of_a_log_does_not_depend_on_the_replica_count() {
        for replicas in [3, 500] {
            let mut log = Log::default();
            let lines: Vec<_> =
                rolling_update(replicas).iter().flat_map(|it| log.add(it)).collect();
            let slow = format!("web: waiting: 2 of {replicas} tasks have been ready long enough");
            let expected = [
                "web: rolling, v1 (web:v1) → v2 (web:v2)",
                "web: starting tasks of v2",
                "web: 10% of the traffic to v2 (step 1 of 3) for 20s",
                "web: 20% of the traffic to v2 (step 2 of 3)",
                "web: replacing tasks",
                &slow,
                "web: monitoring v2 with all traffic for 30s",
            ];
            assert_eq!(lines, expected);
        }
    }

    #[test]
    fn a_verbose_log_has_the_timeline_and_the_evidence_once() {
        let mut log = Log::new(true);
        let text = log.add(&failing(3.0)).join("\n");
        for part in ["web: +0s started (ann)", "too early to tell (evidence 3, fails at 200)"] {
            assert!(text.contains(part), "{text}");
        }
        assert!(log.add(&failing(4.0)).is_empty(), "other numbers aren't a change");
    }

    #[test]
    fn bar_is_empty_only_at_zero_and_full_only_at_100_percent() {
        let of = |per_mille| bar(&v1::Rollout { weight_per_mille: Some(per_mille), ..canary() });
        assert_eq!(of(0), "v1 -------------------- v2 0%");
        assert_eq!(of(5), "v1 -------------------# v2 0.5%");
        assert_eq!(of(1000), "v1 #################### v2 100%");
        let first = v1::Rollout { from_version: 0, to_version: 1, ..canary() };
        assert_eq!(bar(&first), "---------------##### v1 25%");
    }
}
