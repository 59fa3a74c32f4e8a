//! Watches a version that has passed a comparison with the old one, and now has all traffic.
//!
//! The cause of new failures is then probably elsewhere: a dependency, or one client that keeps
//! retrying. So it takes a high failure rate, for longer than a failover takes, to roll back.

use crate::analysis::judge::{Finding, Metric, Requests, Sides, WAYS};
use crate::analysis::request_counts::Counts;
use crate::time::ClusterTime;
use std::time::Duration;

/// How much the rate of bad requests must exceed the stable version's.
const EXCESS: f64 = 0.25;
/// How long that must last.
const LASTING: Duration = Duration::from_secs(20);
/// The minimum sample size for measuring that rate.
const SAMPLE: u64 = 20;

/// The recent requests of one metric.
#[derive(Clone, Debug, Default)]
pub(super) struct Outage {
    sample: Requests,
    ongoing: Option<Streak>,
}

/// Consecutive bad samples.
#[derive(Clone, Copy, Debug)]
struct Streak {
    since: ClusterTime,
    requests: Requests,
}

impl Outage {
    /// Adds the requests of a cell. `stable` are all those of the stable version, and `slow` its
    /// quantiles. Returns a finding once the outage has lasted too long.
    pub(super) fn add(
        &mut self,
        metric: Metric,
        new: &Counts,
        stable: &Counts,
        slow: [usize; WAYS],
        now: ClusterTime,
    ) -> Option<Finding> {
        self.sample.add(&metric.read(new, &slow).new);
        if self.sample.all < SAMPLE {
            return None;
        }

        let sample = std::mem::take(&mut self.sample);
        let stable = metric.read(stable, &slow).stable;
        // Only the metric's main criterion counts.
        let way = 0;
        if sample.share(way) <= stable.share(way) + EXCESS {
            self.ongoing = None;
            return None;
        }

        let streak = self
            .ongoing
            .get_or_insert_with(|| Streak { since: now, requests: Requests::default() });
        streak.requests.add(&sample);
        if now.since(streak.since) < LASTING {
            return None;
        }

        let requests = Sides { new: streak.requests, stable };
        Some(Finding { metric, requests, way, slow, past_limit: None })
    }

    /// Whether the latest requests were bad, so recently that the rollout should wait for the next
    /// ones.
    pub(super) fn is_ongoing(&self, now: ClusterTime) -> bool {
        self.ongoing.is_some_and(|streak| now.since(streak.since) < LASTING * 3)
    }
}
