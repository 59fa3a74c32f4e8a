//! Monitors a release after it was accepted. It's too late to roll back automatically, so this raises an alert.

use crate::analysis::request_counts::{Counts, TaskCounts};
use crate::leader_view::LeaderView;
use crate::objects::service::Service;
use crate::outside_faults;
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
const EXITS_MIN: usize = 2;

/// What this leader has seen of a released revision since a node or a dependency was last down.
#[derive(Clone, Debug, Default)]
pub(super) struct ReleaseMonitor {
    /// When the app will have recovered from the last disturbance. An ended rollout no longer records that.
    counts_from: ClusterTime,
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
        // Treat an election as a disturbance too, because it may follow a reboot.
        let is_disturbed = outside_faults::find(view, service, release).is_some();
        let disturbed_at = if is_disturbed { view.now } else { view.observed.since };
        let counts_from = self.counts_from.max(disturbed_at.after(view.state.timings().recovery()));
        if view.now < counts_from {
            *self = Self { counts_from, ..Self::default() };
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

        let since = release.accepted?.max(self.counts_from);
        let mut total = 0;
        for task in view.state.tasks_of(service.id).filter(|task| task.revision == release.to) {
            let Some(heard) = view.observed.tasks.get(&task.id) else { continue };
            total += heard.exits.times().filter(|at| *at > since).count();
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
