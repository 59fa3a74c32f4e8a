//! Monitors a release after it was accepted. It's too late to roll back automatically, so this raises an alert.

use super::disturbance::Disturbances;
use crate::analysis::request_counts::{Counts, TaskCounts};
use crate::id::TaskId;
use crate::leader_view::LeaderView;
use crate::objects::service::Service;
use crate::objects::task::TaskPhase;
use crate::rollout::Rollout;
use crate::time::ClusterTime;
use crate::units::percent;
use std::collections::BTreeMap;
use std::time::Duration;

/// The time over which the error rate is measured.
const WINDOW: Duration = Duration::from_secs(60);
/// A clear rise in errors: at least this many, at twice the rate during the rollout plus this much.
const ERRORS_MIN: u64 = 5;
const RATE_MARGIN: f64 = 0.02;
/// One crash can happen to any version.
const EXITS_MIN: u32 = 2;

/// What this leader has seen of a released revision since a node or a dependency was last down.
#[derive(Clone, Debug, Default)]
pub(super) struct ReleaseMonitor {
    disturbances: Disturbances,
    /// How often each task had exited by the end of the last disturbance.
    excused_exits: BTreeMap<TaskId, u32>,
    /// When the current window began, and its requests.
    began: Option<ClusterTime>,
    requests: Counts,
    suspicion: Option<Suspicion>,
}

/// A reason for an alert.
#[derive(Clone, Debug)]
struct Suspicion {
    since: ClusterTime,
    problem: String,
}

impl ReleaseMonitor {
    /// Forgets whatever a disturbance explains. Call this in every cell, from the probation on.
    pub(super) fn excuse(&mut self, view: LeaderView<'_>, service: &Service, release: &Rollout) {
        self.disturbances.observe(view, service, release);
        if view.now < self.disturbances.over_at(view) {
            let excused_exits = exits(view, service, release);
            *self = Self { disturbances: self.disturbances, excused_exits, ..Self::default() };
        }
    }

    /// Adds the reports of a cell. Returns the text of the alert, once there's a reason for one.
    pub(super) fn end_cell<'r>(
        &mut self,
        view: LeaderView<'_>,
        service: &Service,
        release: &Rollout,
        task_counts: impl Iterator<Item = &'r TaskCounts>,
    ) -> Option<String> {
        for task in task_counts.filter(|task| task.revision == release.to) {
            self.requests.merge(&task.counts);
        }

        if self.suspicion.is_none() {
            let problem =
                self.crashes(view, service, release).or_else(|| self.errors(view.now, release));
            self.suspicion = problem.map(|problem| Suspicion { since: view.now, problem });
        }

        // Wait before blaming the release, because a node's failure is noticed after the exits and errors it causes.
        let Suspicion { since, problem } = self.suspicion.as_ref()?;
        if view.now.since(*since) < view.state.timings().recovery() {
            return None;
        }

        let name = &service.spec.name;
        let to = release.to;
        let image = match &release.to_image {
            Some(resolved) => format!(" ({})", resolved.image),
            None => String::new(),
        };
        Some(format!(
            "since the release of {to}{image}, {problem}; to go back, run `warren service rollback {name}`"
        ))
    }

    /// Describes how often the released tasks have exited, if that's suspicious. A one-off command is meant to exit.
    fn crashes(
        &self,
        view: LeaderView<'_>,
        service: &Service,
        release: &Rollout,
    ) -> Option<String> {
        if service.spec.is_one_off() {
            return None;
        }

        let mut total = 0_u32;
        for (task, count) in exits(view, service, release) {
            let excused = self.excused_exits.get(&task).copied().unwrap_or_default();
            total = total.saturating_add(count.saturating_sub(excused));
        }
        (total >= EXITS_MIN).then(|| format!("its tasks have exited {total} times"))
    }

    /// At the end of each window, describes a clear rise in errors, if there was one.
    fn errors(&mut self, now: ClusterTime, release: &Rollout) -> Option<String> {
        if now < self.began.get_or_insert(now).after(WINDOW) {
            return None;
        }
        self.began = Some(now);
        let window = std::mem::take(&mut self.requests);

        let errors = window.errors();
        let all = window.total();
        let before = release.evidence.as_ref().map_or(0.0, |known| known.requests.new.share(0));
        let has_risen =
            errors >= ERRORS_MIN && errors as f64 >= (2.0 * before + RATE_MARGIN) * all as f64;
        has_risen.then(|| {
            format!("{errors} of {all} requests failed in a minute, up from {}", percent(before))
        })
    }
}

/// How often each of the released tasks has exited, if it has since the acceptance.
fn exits(view: LeaderView<'_>, service: &Service, release: &Rollout) -> BTreeMap<TaskId, u32> {
    let mut exits = BTreeMap::new();
    let Some(accepted) = release.accepted else { return exits };

    for task in view.state.tasks_of(service.id).filter(|task| task.revision == release.to) {
        let run = view.observed.runs.get(&task.id).filter(|run| run.since > accepted);
        let has_failed = task.phase == TaskPhase::Failed && task.changed > accepted;
        let count = run.map_or(0, |run| run.restarts).max(has_failed.into());
        if count > 0 {
            exits.insert(task.id, count);
        }
    }
    exits
}
