//! Judges the pages and requests of a *front*: a service with clients, which is on probation or
//! depends on one that is.

use crate::analysis::checks::Track;
use crate::analysis::judge::Metric;
use crate::analysis::request_counts::RequestOutcome;
use crate::leader::judge_runner::endpoints::{Endpoints, Pair, Report};
use crate::leader::judge_runner::error_series::{ErrorSeries, exceeds, tolerated_rate};
use crate::leader_view::LeaderView;
use crate::objects::baseline::ErrorCount;
use crate::objects::service::Service;
use crate::recheck::Recheck;
use crate::rollout::{OldPages, Rollout, Standing, Trigger};
use crate::time::ClusterTime;
use crate::units::percent;
use std::time::Duration;

/// The fraction of requests that may go to pages which are gone. Removing some is often deliberate.
const LOST_MAX: f64 = 0.15;

/// What one front has done since the app was last disturbed.
#[derive(Clone, Debug, Default)]
pub(super) struct Front {
    /// Since when a page has been worse than before.
    failing_since: Option<ClusterTime>,
    /// Whether all pages have worked at some point.
    has_worked: bool,
    series: ErrorSeries,
    /// The same, with the requests for lost pages in place of the errors.
    lost: ErrorSeries,
    /// All requests, as the new side.
    all: Pair,
    endpoints: Endpoints,
}

impl Front {
    /// Starts with the requests that the new revision had before its acceptance.
    pub(super) fn after(series: ErrorSeries) -> Self {
        Self { series, ..Self::default() }
    }

    /// Adds the reports of a cell.
    pub(super) fn count(&mut self, reports: &[Report]) {
        let mut cell = Pair::default();
        let mut lost = 0;
        for task in reports.iter().flat_map(|(_, report)| &report.tasks) {
            cell.add(Track::Canary, &task.counts);
            self.endpoints.add(Track::Canary, &task.endpoints);
            for endpoint in &task.endpoints {
                lost += endpoint.counts.of(RequestOutcome::ClientError);
            }
        }

        self.endpoints.trim();
        self.series.push(&cell.new);
        self.lost.push_count(ErrorCount { requests: cell.new.total(), errors: lost });
        self.all.add(Track::Canary, &cell.new);
    }

    /// `rollout` is the rollout that's on probation.
    pub(super) fn judge_pages(
        &mut self,
        view: LeaderView<'_>,
        front: &Service,
        rollout: &Rollout,
    ) -> Standing {
        let timings = view.state.timings();
        // A release without a failure counts as proof, because it only ends once its pages have
        // worked.
        let release = view.state.last_release_of(front);
        self.has_worked |= release.is_some_and(|release| {
            release.failure.is_none()
                && release.steps.iter().any(|step| step.rollout == Some(rollout.id))
        });
        let has_passed_gate = front.on_probation().is_some_and(|own| own.id == rollout.id);

        let (why, timeout) = match Recheck::of(view, front) {
            Recheck::Unknown => return Standing::Good,
            Recheck::Passed => {
                self.failing_since = None;
                self.has_worked = true;
                return Standing::Good;
            }
            Recheck::Failing(why) | Recheck::Unavailable(why) if self.has_worked => {
                (why, timings.outage())
            }
            // Don't fail a page that has been fast before, because a busy machine is the likelier
            // cause.
            Recheck::Slow(why) if self.has_worked || has_passed_gate => {
                self.failing_since = None;
                return Standing::Doubtful(why);
            }
            Recheck::Failing(why) | Recheck::Slow(why) => (why, timings.smoke),
            Recheck::Unavailable(why) => {
                // Discard the errors so far: its backend may still be starting, and requests fail
                // until it has.
                self.series = ErrorSeries::default();
                if rollout.data.exists() {
                    return Standing::Doubtful(why);
                }
                (why, rollout.settings.healthy_deadline)
            }
        };

        let since = *self.failing_since.get_or_insert(view.now);
        if view.now.since(since) >= timeout {
            Standing::Failed(Trigger::SmokeTest, why)
        } else {
            Standing::Doubtful(why)
        }
    }

    pub(super) fn judge_requests(&self, view: LeaderView<'_>, front: &Service) -> Standing {
        let outage = view.state.timings().outage();
        if let Some(why) = self.lost_pages(outage) {
            return Standing::Failed(Trigger::ErrorRate, why);
        }

        // The old version's requests during the rollout add to its history, unless a migration may
        // have broken them.
        let unaffected = front
            .judged_after_acceptance()
            .filter(|rollout| !rollout.data.is_elsewhere && rollout.old_pages != OldPages::Failing);
        let evidence = unaffected.and_then(|rollout| rollout.evidence.as_ref());
        let during_rollout =
            evidence.map(|evidence| evidence.comparison.stable).unwrap_or_default();
        let mut before =
            front.baseline.as_ref().and_then(|baseline| baseline.requests).unwrap_or_default();
        before += ErrorCount { requests: during_rollout.requests, errors: during_rollout.errors };

        let waived = front.judged_after_acceptance().and_then(|rollout| rollout.waived_errors());
        let tolerated = tolerated_rate(before).max(waived.map_or(0.0, tolerated_rate));
        if exceeds(self.series.excluding_worst(outage), tolerated) {
            Standing::Failed(Trigger::ErrorRate, self.describe(front, before))
        } else if exceeds(self.series.recent(outage), tolerated) {
            Standing::Doubtful(self.describe(front, before))
        } else {
            Standing::Good
        }
    }

    /// Describes the pages that worked before and keep returning a 4xx, if they're several and
    /// matter. Outside of a rollout, proxies only report such a status for those pages.
    fn lost_pages(&self, outage: Duration) -> Option<String> {
        let lost = self.endpoints.rejected();
        let [first, second, ..] = lost[..] else { return None };
        let ErrorCount { requests, errors } = self.lost.total();
        if !exceeds(self.lost.excluding_worst(outage), LOST_MAX) {
            return None;
        }
        Some(format!(
            "{errors} of {requests} requests got a 4xx for pages that worked before, \
             such as {first} and {second}"
        ))
    }

    fn describe(&self, front: &Service, before: ErrorCount) -> String {
        let ErrorCount { requests, errors } = self.series.total();
        let unit = if self.all.new.are_connections() { "connections" } else { "requests" };
        let mut text = format!("{errors} of {requests} {unit} to {} failed", front.spec.name);
        // A history of two requests may have a higher rate, which proves nothing.
        if before.requests > 0 && before.rate() < self.series.total().rate() {
            text += &format!(", up from {}", percent(before.rate()));
        }
        if let Some((endpoint, _)) = self.endpoints.culprit(Metric::Errors, &self.all) {
            text += &format!("; {endpoint} is failing");
        }
        text
    }
}
