//! What the judge counts: how many requests there were, and how many of them were bad.

use crate::analysis::request_counts::{Counts, Histogram, RequestOutcome, STALL, STALL_FACTOR};
use crate::id::TaskId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;
use strum::{Display, EnumCount, EnumIter};

/// What a judge compares. Each metric has a judge of its own.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[derive(Display, EnumCount, EnumIter)]
#[strum(serialize_all = "kebab-case")]
pub enum Metric {
    /// Requests that failed because of the task.
    Errors,
    /// Requests that took at least [`STALL`], and far longer than nearly all requests to the stable
    /// version.
    Stalls,
    /// Requests that were slower than most requests to the stable version.
    Latency,
    /// Requests that got a 4xx or a redirect instead of a successful response.
    Unsuccessful,
}

/// The quantiles of the stable version's latency. Each is a separate threshold for calling a
/// request slow.
pub(crate) const QUANTILES: [f64; WAYS] = [0.5, 0.95, 0.99];
/// The maximum number of ways (criteria) by which a metric can count a request as bad. Errors use
/// only the first.
pub const WAYS: usize = 3;
/// How many buckets slower than the stable version the new one may be. One bucket is 9 %.
const BUCKETS_TOLERATED: usize = 1;
/// The absolute slowdown that's always tolerated. Nobody notices less, and a new task on another
/// node may add that much network latency.
const DELAY_TOLERATED: Duration = Duration::from_millis(1);

/// How bad the new version may be: `ratio` times the stable version's rate of bad requests, plus
/// `delta`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Tolerance {
    pub(super) ratio: f64,
    pub(super) delta: f64,
}

impl Metric {
    /// The number of criteria by which this metric counts a request as bad.
    pub(super) const fn ways(self) -> usize {
        match self {
            Self::Errors | Self::Stalls => 1,
            Self::Unsuccessful => 2,
            Self::Latency => WAYS,
        }
    }

    pub(super) const fn tolerance(self) -> Tolerance {
        match self {
            // If 0.1 % of the requests to the stable version fail, the new one may have 0.22 %.
            Self::Errors | Self::Stalls => Tolerance { ratio: 1.2, delta: 0.001 },
            // The buckets already contain the tolerance.
            Self::Latency => Tolerance { ratio: 1.0, delta: 0.0 },
            // Removing a page or putting it behind a login is often deliberate.
            Self::Unsuccessful => Tolerance { ratio: 1.0, delta: 0.2 },
        }
    }

    /// Reads the counts of one task, once as a new task and once as a stable one. `slow` has the
    /// last bucket that is not slow for the stable version, for each quantile.
    pub(crate) fn read(self, counts: &Counts, slow: &[usize; WAYS]) -> Sides {
        let latency = &counts.latency;
        // A hanging request exceeds every latency threshold.
        let with_hanging = |count: u64| count.saturating_add_signed(counts.hanging);

        match self {
            Self::Errors => {
                let requests = Requests { all: counts.total(), bad: [counts.errors(), 0, 0] };
                Sides { new: requests, stable: requests }
            }
            // The new version's errors are left to their own judge, whose blocks are long enough
            // for the service's usual incidents. The stable version's errors do count here, because
            // they may hide its 404s.
            Self::Unsuccessful => {
                // The second way leaves out redirects, which are all that a link shortener returns.
                let rejected = counts.of(RequestOutcome::ClientError);
                let redirected = counts.of(RequestOutcome::Redirect);
                let with_errors = |errors| Requests {
                    all: counts.total(),
                    bad: [errors + rejected + redirected, errors + rejected, 0],
                };
                Sides { new: with_errors(0), stable: with_errors(counts.errors()) }
            }
            Self::Stalls => {
                let bad = [with_hanging(above(latency, stall_threshold(slow))), 0, 0];
                let requests = Requests { all: with_hanging(latency.total()), bad };
                Sides { new: requests, stable: requests }
            }
            Self::Latency => {
                let requests = |slow: [usize; WAYS]| Requests {
                    all: with_hanging(latency.total()),
                    bad: slow.map(|bucket| with_hanging(above(latency, bucket))),
                };
                Sides { new: requests(slow.map(slow_for_new)), stable: requests(*slow) }
            }
        }
    }
}

/// The new version's latency threshold, as the last bucket that isn't slow, given the `stable`
/// version's.
pub(super) fn slow_for_new(stable: usize) -> usize {
    let later = Histogram::bucket(Histogram::upper_end(stable) + DELAY_TOLERATED);
    later.max(stable + BUCKETS_TOLERATED)
}

/// The last latency bucket that isn't a stall, given the stable version's quantiles.
pub(super) fn stall_threshold(slow: &[usize; WAYS]) -> usize {
    Histogram::bucket((Histogram::upper_end(slow[WAYS - 1]) * STALL_FACTOR).max(STALL))
}

/// The number of durations above a bucket.
fn above(latency: &Histogram, bucket: usize) -> u64 {
    latency.filled().filter(|(other, _)| *other > bucket).map(|(_, count)| u64::from(count)).sum()
}

/// A number of requests.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Requests {
    /// All requests.
    pub all: u64,
    /// The bad requests, for each way.
    pub bad: [u64; WAYS],
}

impl Requests {
    pub(crate) fn add(&mut self, other: &Self) {
        self.all = self.all.saturating_add(other.all);
        for (bad, more) in self.bad.iter_mut().zip(other.bad) {
            *bad = bad.saturating_add(more);
        }
    }

    /// The requests without `part`, which is some of them.
    pub(super) fn without(mut self, part: &Self) -> Self {
        self.all = self.all.saturating_sub(part.all);
        for (bad, less) in self.bad.iter_mut().zip(part.bad) {
            *bad = bad.saturating_sub(less);
        }
        self
    }

    /// The fraction of requests that are bad, or 0 without requests.
    pub(crate) fn share(&self, way: usize) -> f64 {
        if self.all == 0 { 0.0 } else { self.bad[way] as f64 / self.all as f64 }
    }
}

/// The requests to the new version and to the stable one.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Sides {
    /// The requests to the new version.
    pub new: Requests,
    /// The requests to the stable version.
    pub stable: Requests,
}

impl Sides {
    pub(super) fn add(&mut self, other: &Self) {
        self.new.add(&other.new);
        self.stable.add(&other.stable);
    }
}

/// The requests of each task. The judge does not know yet on which side it will need them, so both
/// sides contain them.
pub(super) type TaskRequests = BTreeMap<TaskId, Sides>;
