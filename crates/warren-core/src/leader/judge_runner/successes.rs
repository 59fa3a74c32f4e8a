//! Detects a version that serves almost no requests successfully.
//!
//! The judges count failures, which needs a few requests every block, and which a client can drown
//! out by sending many failing requests of its own. It can't take away the successful responses of
//! others.

use super::endpoints::Pair;
use crate::analysis::judge::{Finding, Metric, Sides, WAYS};
use crate::analysis::request_counts::Counts;

/// The minimum number of responses to conclude anything from.
const RESPONSES_MIN: u64 = 5;
/// If the stable version's rate of bad responses is below this, that many without a successful one
/// are a finding.
const STABLE_RATE_MAX: f64 = 0.1;
/// How many successful responses a version without any should have had, however many others there
/// were.
const MISSED: f64 = 15.0;

/// The new version's successful responses while there's a control group.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Successes {
    actual: u64,
    /// The expected number at the stable version's rate, stratified by cell as in the
    /// Mantel-Haenszel test.
    expected: f64,
}

fn success_rate(counts: &Counts) -> f64 {
    counts.successful() as f64 / counts.total().max(1) as f64
}

impl Successes {
    /// Adds all requests of a cell.
    pub(super) fn add(&mut self, cell: &Pair) {
        if cell.stable.total() > 0 {
            self.actual += cell.new.successful();
            self.expected += success_rate(&cell.stable) * cell.new.total() as f64;
        }
    }

    /// A finding if the new version has had no successful response, or clearly fewer than half of
    /// those it should have. `all` are the requests since the rollout began.
    pub(super) fn finding(&self, all: &Pair) -> Option<Finding> {
        let Pair { new, stable, .. } = all;
        let are_mostly_errors = 2 * new.errors() > new.unsuccessful();
        let metric = if are_mostly_errors { Metric::Errors } else { Metric::Unsuccessful };
        // Use the metric's main criterion. Neither metric reads the latency thresholds.
        let way = 0;
        let slow = [0; WAYS];
        let requests =
            Sides { new: metric.read(new, &slow).new, stable: metric.read(stable, &slow).stable };

        // A 4xx is only suspicious if the stable version is known to do better.
        let is_known = metric == Metric::Errors || stable.total() >= RESPONSES_MIN;
        let is_hopeless = is_known
            && requests.new.bad[way] >= RESPONSES_MIN
            && requests.stable.share(way) < STABLE_RATE_MAX;
        let has_missed = stable.successful() >= RESPONSES_MIN
            && success_rate(stable) * new.total() as f64 >= MISSED;
        let has_none = new.successful() == 0 && (is_hopeless || has_missed);

        // Three standard deviations of a Poisson count below half.
        let has_few = (self.actual as f64) < self.expected / 2.0 - 3.0 * self.expected.sqrt();
        (has_none || has_few).then_some(Finding { metric, requests, way, slow, past_limit: None })
    }
}
