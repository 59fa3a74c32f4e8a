//! Tells a version that is slow from one that is still warming up.
//!
//! A JIT compiler or an empty cache makes a healthy version slow for minutes, and only waiting
//! shows the difference. So while the new tasks are young, slowness only holds the rollout. It's a
//! reason to roll back once they've warmed up.

use crate::analysis::judge::{Finding, QUANTILES};
use crate::analysis::request_counts::Histogram;
use crate::time::ClusterTime;
use crate::units::latency;
use std::time::Duration;

/// The smallest difference in latency that users notice.
const NOTICEABLE: Duration = Duration::from_millis(25);
/// A version whose latency has fallen to this fraction of its initial value is still improving.
/// Chance rarely does that.
const IMPROVED: f64 = 0.75;
/// How many responses it takes to tell.
const SAMPLE_MIN: u64 = 50;
/// How many times the usual warm-up such a version gets.
const EXTENSION: f64 = 2.5;
/// The minimum time without a finding after which a slow version has recovered.
const RECOVERED_MIN: Duration = Duration::from_secs(30);

/// What to do about a finding of the latency judge.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum LatencyVerdict {
    /// The version is permanently slower.
    RollBack,
    /// It may still be warming up, or isn't slow enough to roll back.
    Continue,
}

/// The latency of the new version since the judge last restarted.
#[derive(Clone, Debug, Default)]
pub(super) struct WarmUp {
    /// When the first new task had warmed up. Absent before that.
    warm_since: Option<ClusterTime>,
    window: Histogram,
    window_began: Option<ClusterTime>,
    /// The latency at the first findings.
    first: Option<Histogram>,
    /// How much slower it was at the last finding. Absent once it has recovered from a noticeable
    /// one.
    slower: Option<String>,
    hold: Option<Hold>,
}

/// A wait for the next finding. If none comes, the version has recovered.
#[derive(Clone, Copy, Debug)]
struct Hold {
    since: ClusterTime,
    length: Duration,
}

impl WarmUp {
    /// Holds the rollout, because the previous leader did.
    pub(super) fn resume(now: ClusterTime) -> Self {
        Self { hold: Some(Hold { since: now, length: RECOVERED_MIN * 2 }), ..Self::default() }
    }

    /// Adds the latency of a task that the judge sees.
    pub(super) fn add(&mut self, latency: &Histogram, now: ClusterTime) {
        self.window_began.get_or_insert(now);
        self.window.merge(latency);
    }

    /// Notes the time, and whether a new task has warmed up. Returns true if the evidence so far no
    /// longer applies, because the first task just has, or because the version has recovered. The
    /// judge must then restart.
    pub(super) fn tick(&mut self, has_warm: bool, now: ClusterTime) -> bool {
        let has_recovered = self.hold.is_some_and(|hold| hold.since.after(hold.length) <= now);
        if has_recovered {
            self.hold = None;
            self.slower = None;
        }

        let has_ended = has_warm && self.warm_since.is_none();
        if has_ended {
            self.warm_since = Some(now);
            if let Some(hold) = &mut self.hold {
                hold.since = now;
            }
        }

        let must_restart = has_ended || has_recovered;
        if must_restart {
            self.window = Histogram::default();
            self.window_began = None;
        }
        must_restart
    }

    /// How much slower the new version is, or that it was.
    pub(super) fn flag(&self) -> Option<String> {
        if self.slower.is_none() && self.was_slow() {
            return Some("it was slower while it warmed up".to_owned());
        }
        self.slower.clone()
    }

    /// Whether the new version has been noticeably slower.
    const fn was_slow(&self) -> bool {
        self.first.is_some()
    }

    /// How long a task needs that starts after the first one has warmed up, given the usual
    /// `warm_up`. If the first was slow, it may have needed the extension.
    pub(super) fn of_later_tasks(&self, warm_up: Duration) -> Duration {
        if self.was_slow() { warm_up.mul_f64(EXTENSION) } else { warm_up }
    }

    /// Whether the new version has been slow so recently that the rollout must wait.
    pub(super) const fn holds(&self) -> bool {
        self.hold.is_some()
    }

    /// Assesses a finding that the new version is slower in one of the quantiles. The judge must
    /// restart afterwards. `warm_up` is the usual length of the warm-up.
    pub(super) fn assess(
        &mut self,
        finding: &Finding,
        has_control: bool,
        warm_up: Duration,
        now: ClusterTime,
    ) -> LatencyVerdict {
        const P95_WAY: usize = 1;

        let window = std::mem::take(&mut self.window);
        let window_began = self.window_began.take().unwrap_or(now);

        // Check the lower quantiles too, because a general slowdown is found in the tail first.
        // Check p99 only if the finding is about it, because it's mostly noise in one window.
        let stable_quantiles = finding.slow.map(Histogram::upper_end);
        let is_noticeable =
            |way: &usize| quantile(&window, *way) >= stable_quantiles[*way] + NOTICEABLE;
        let noticeable_way = (0..=finding.way.max(P95_WAY)).find(is_noticeable);

        let shown_way = noticeable_way.unwrap_or(finding.way);
        let before = latency(stable_quantiles[shown_way]);
        let after = latency(quantile(&window, shown_way));
        let name = ["median", "p95", "p99"][shown_way];
        self.slower = Some(format!("{name} latency rose from {before} to {after}"));

        let Some(way) = noticeable_way else { return LatencyVerdict::Continue };
        if let Some(warm_since) = self.warm_since {
            // Latency drifts with the load, so a comparison with history only fails a version that
            // was slow from the start.
            if !has_control && !self.holds() {
                return LatencyVerdict::Continue;
            }

            let improves = |first: &Histogram| {
                window.total() < SAMPLE_MIN
                    || quantile(&window, way) < quantile(first, way).mul_f64(IMPROVED)
            };
            let may_improve = now < warm_since.after(warm_up.mul_f64(EXTENSION - 1.0));
            if !(may_improve && self.first.as_ref().is_some_and(improves)) {
                return LatencyVerdict::RollBack;
            }
        }

        // The longer this finding took, the longer the next one may.
        let length = (now.since(window_began) * 3).clamp(RECOVERED_MIN, RECOVERED_MIN * 4);
        self.hold = Some(Hold { since: now, length });

        // The first findings are the reference for any improvement. Later, a window that's too
        // small carries over.
        let first = self.first.get_or_insert_default();
        if self.warm_since.is_none() && first.total() < SAMPLE_MIN {
            first.merge(&window);
        } else if window.total() < SAMPLE_MIN {
            self.window = window;
        }
        LatencyVerdict::Continue
    }
}

/// The latency at `QUANTILES[way]`, or zero without responses.
fn quantile(histogram: &Histogram, way: usize) -> Duration {
    histogram.quantile(QUANTILES[way]).unwrap_or_default()
}
