//! Monitors a release after it was accepted. It's too late to roll back automatically, so this raises an alert.

use crate::analysis::request_counts::{Counts, TaskCounts};
use crate::leader_view::LeaderView;
use crate::objects::service::Service;
use crate::objects::task::TaskPhase;
use crate::rollout::Rollout;
use crate::time::ClusterTime;
use crate::units::percent;
use std::time::Duration;

/// The time over which the error rate is measured.
const WINDOW: Duration = Duration::from_secs(60);
/// A clear rise in errors: at least this many, at twice the rate during the rollout plus this much.
const ERRORS_MIN: u64 = 5;
const RATE_MARGIN: f64 = 0.02;
/// One crash can happen to any version.
const EXITS_MIN: u32 = 2;

/// The requests to a released revision in the current window.
#[derive(Clone, Debug, Default)]
pub(super) struct ReleaseMonitor {
    began: Option<ClusterTime>,
    requests: Counts,
    alert: Option<String>,
}

impl ReleaseMonitor {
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

        let problem = exits(view, service, release).or_else(|| self.errors(view.now, release));
        if self.alert.is_none()
            && let Some(problem) = problem
        {
            let name = &service.spec.name;
            let to = release.to;
            let image = match &release.to_image {
                Some(resolved) => format!(" ({})", resolved.image),
                None => String::new(),
            };
            self.alert = Some(format!(
                "since the release of {to}{image}, {problem}; to go back, run `warren service rollback {name}`"
            ));
        }
        self.alert.clone()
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

/// Describes how often the released tasks have exited, if that's suspicious. A one-off command is meant to exit.
fn exits(view: LeaderView<'_>, service: &Service, release: &Rollout) -> Option<String> {
    if service.spec.is_one_off() {
        return None;
    }
    let accepted = release.accepted?;

    let tasks = view.state.tasks_of(service.id).filter(|task| task.revision == release.to);
    let exits = tasks.map(|task| {
        let run = view.observed.runs.get(&task.id).filter(|run| run.since > accepted);
        let has_failed = task.phase == TaskPhase::Failed && task.changed > accepted;
        run.map_or(0, |run| run.restarts).max(has_failed.into())
    });

    let exits = exits.fold(0, u32::saturating_add);
    (exits >= EXITS_MIN).then(|| format!("its tasks have exited {exits} times"))
}
