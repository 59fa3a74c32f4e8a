//! What a metric source reports about one revision, and how that compares with a threshold.

use super::binomial::{ALPHA, at_least, at_most, lower_bound, quantile_upper_bound, upper_bound};
use crate::analysis::request_counts::Histogram;
use crate::spec::{Confidence, Measuring, Unit};
use crate::variants::unknown_variant;
use std::time::Duration;
use strum::{Display, EnumIter, EnumString, VariantNames};

/// The minimum number of bad requests for a failure. One or two can be chance, or a client that
/// retries.
const BAD_MIN: f64 = 3.0;

/// One of the two revisions of a rollout.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[derive(Display, EnumIter, EnumString, VariantNames)]
#[strum(serialize_all = "kebab-case", parse_err_ty = String, parse_err_fn = unknown_variant::<Self>)]
pub enum Track {
    /// The revision that the rollout started from.
    Stable,
    /// The new revision.
    Canary,
}

/// The value of a metric for one revision.
#[derive(Clone, PartialEq, Debug)]
pub enum Sample {
    /// A number. It is never NaN or infinite.
    Value(f64),
    /// The proportion of requests of some kind.
    Share {
        /// The requests of this kind.
        part: u64,
        /// All requests.
        all: u64,
    },
    /// A quantile of request latency.
    Latency {
        /// The quantile, as in 0.95.
        quantile: f64,
        /// The latencies of the requests that got a response.
        latencies: Box<Histogram>,
        /// The number of requests that have been waiting far too long for a response.
        hanging: u64,
    },
    /// A quantile of an application's histogram.
    Quantile {
        /// The quantile, as in 0.95.
        quantile: f64,
        /// The buckets' upper bounds in ascending order, each with its cumulative count. The last
        /// bound is infinite, and there is at least one event.
        buckets: Vec<(f64, f64)>,
    },
    /// The source works, but has no value, for this reason.
    NoData(String),
    /// The source failed, or its response isn't a number, for this reason.
    Error(String),
}

/// How a sample compares with a threshold, ordered from best to worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Standing {
    /// It's within the threshold.
    Within,
    /// There are too few requests to tell.
    Unclear,
    /// It's beyond the threshold by a statistically significant margin.
    Beyond,
}

impl Sample {
    /// A sample from an external number. NaN and infinite values count as no data.
    #[must_use]
    pub fn of(value: f64) -> Self {
        if value.is_finite() {
            Self::Value(value)
        } else {
            Self::NoData(format!("the value is {value}"))
        }
    }

    /// The requests or events behind the value. Absent for a plain number.
    fn sample_size(&self) -> Option<f64> {
        match self {
            Self::Share { all, .. } => Some(*all as f64),
            Self::Latency { latencies, hanging, .. } => Some((latencies.total() + hanging) as f64),
            Self::Quantile { buckets, .. } => Some(events(buckets)),
            Self::Value(_) | Self::NoData(_) | Self::Error(_) => None,
        }
    }

    /// The stable revision's value for a comparison, as its confidence bound in the direction of
    /// the threshold. Absent if it's unknown.
    pub(crate) fn baseline(&self, is_max: bool, min_requests: u32) -> Option<f64> {
        let (quantile, all) = match self {
            Self::Value(value) => return Some(*value),
            Self::Share { all: 0, .. } | Self::NoData(_) | Self::Error(_) => return None,
            Self::Share { part, all } => {
                let bound = if is_max { upper_bound } else { lower_bound };
                return Some(bound(*part as f64, *all as f64));
            }
            Self::Latency { quantile, latencies, .. } => (*quantile, latencies.total() as f64),
            Self::Quantile { quantile, buckets } => (*quantile, events(buckets)),
        };

        if all < f64::from(min_requests) {
            return None;
        }
        self.quantile_at(if is_max { quantile_upper_bound(quantile, all) } else { quantile })
    }

    /// How the value compares with `limit`, which is the highest good value if `is_max`, and
    /// otherwise the lowest.
    pub(crate) fn standing(&self, limit: f64, is_max: bool, measuring: &Measuring) -> Standing {
        // Reduce the sample to `part` of `all` events, to be compared with the `share` that the
        // limit allows. For example, "p95 at most 200ms" means that at most 5% of the requests may
        // take longer than 200ms.
        let (part, all, share) = match self {
            Self::Value(value) => {
                let is_beyond = if is_max { *value > limit } else { *value < limit };
                return if is_beyond { Standing::Beyond } else { Standing::Within };
            }
            Self::Share { part, all } => (*part as f64, *all as f64, limit),
            Self::Latency { quantile, latencies, hanging } => {
                let limit = Duration::try_from_secs_f64(limit).unwrap_or_default();
                let limit_bucket = Histogram::bucket(limit);
                let slow_buckets = latencies.filled().filter(|(bucket, _)| *bucket > limit_bucket);
                let slow_count: u64 = slow_buckets.map(|(_, count)| u64::from(count)).sum();
                (
                    (slow_count + hanging) as f64,
                    (latencies.total() + hanging) as f64,
                    1.0 - quantile,
                )
            }
            Self::Quantile { quantile, buckets } => {
                let all = events(buckets);
                (all - events_up_to(limit, is_max, buckets), all, 1.0 - quantile)
            }
            Self::NoData(_) | Self::Error(_) => return Standing::Unclear,
        };

        // The p-values of a one-sided binomial test in each direction.
        let p_too_many = at_least(part, all, share);
        let p_too_few = at_most(part, all, share);
        let p_worse = if is_max { p_too_many } else { p_too_few };
        let p_better = if is_max { p_too_few } else { p_too_many };

        // A measurement that decides on its own needs the same significance as two in a row.
        let alpha = if measuring.failures == 1 { ALPHA * ALPHA } else { ALPHA };
        let bad_count = if is_max { part } else { all - part };
        if p_worse < alpha && bad_count >= BAD_MIN {
            return Standing::Beyond;
        }

        let is_good = match measuring.confidence {
            Confidence::Point if is_max => part <= share * all,
            Confidence::Point => part >= share * all,
            Confidence::Proven => p_better < ALPHA,
        };
        let has_enough = all > 0.0 && all >= f64::from(measuring.min_requests);
        if is_good && has_enough { Standing::Within } else { Standing::Unclear }
    }

    /// The value as a number: a proportion from 0 to 1, a time in seconds, or the plain number.
    /// Absent if there is none.
    pub(crate) fn number(&self) -> Option<f64> {
        match self {
            Self::Value(value) => Some(*value),
            Self::Share { part, all } => (*all > 0).then(|| *part as f64 / *all as f64),
            Self::Latency { quantile, .. } | Self::Quantile { quantile, .. } => {
                self.quantile_at(*quantile)
            }
            Self::NoData(_) | Self::Error(_) => None,
        }
    }

    /// The quantile `share` of the requests or events. Absent if there are none.
    fn quantile_at(&self, share: f64) -> Option<f64> {
        match self {
            Self::Latency { latencies, .. } => {
                latencies.quantile(share).map(|time| time.as_secs_f64())
            }
            Self::Quantile { buckets, .. } => Some(interpolated(share, buckets)),
            Self::Value(_) | Self::Share { .. } | Self::NoData(_) | Self::Error(_) => None,
        }
    }

    /// Formats the value and its sample size for display. `unit` applies to numbers that
    /// applications report.
    pub(crate) fn text(&self, unit: Unit) -> String {
        let (unit, what) = match self {
            Self::Value(value) => return unit.text(*value),
            Self::NoData(why) | Self::Error(why) => return why.clone(),
            Self::Share { .. } => (Unit::Percent, "requests"),
            Self::Latency { .. } => (Unit::Time, "requests"),
            Self::Quantile { .. } => (unit, "events"),
        };
        let value = unit.text(self.number().unwrap_or_default());
        format!("{value} in {:.0} {what}", self.sample_size().unwrap_or_default())
    }
}

/// All events in these buckets.
fn events(buckets: &[(f64, f64)]) -> f64 {
    buckets.last().map_or(0.0, |(_, count)| *count)
}

/// The number of events up to a threshold. Their distribution within a bucket is unknown, so those
/// in the bucket that contains the threshold count as good.
fn events_up_to(limit: f64, is_max: bool, buckets: &[(f64, f64)]) -> f64 {
    let bucket = if is_max {
        buckets.iter().find(|(bound, _)| *bound >= limit)
    } else {
        buckets.iter().rfind(|(bound, _)| *bound <= limit)
    };
    bucket.map_or(0.0, |(_, count)| *count)
}

/// The quantile `share`, interpolated linearly like Prometheus's `histogram_quantile`. If it lies
/// beyond the last finite bound, this returns that bound.
pub(crate) fn interpolated(share: f64, buckets: &[(f64, f64)]) -> f64 {
    let rank = share * events(buckets);

    let mut previous_bound = 0.0_f64;
    let mut previous_count = 0.0;
    for &(bound, count) in buckets.iter().filter(|(bound, _)| bound.is_finite()) {
        if count >= rank && count > previous_count {
            let start = previous_bound.min(bound);
            return start + (bound - start) * (rank - previous_count) / (count - previous_count);
        }
        previous_bound = bound;
        previous_count = count;
    }
    previous_bound
}

#[cfg(test)]
mod tests {
    use super::*;

    fn standing(sample: &Sample, limit: f64) -> Standing {
        sample.standing(limit, true, &Measuring::default())
    }

    #[test]
    fn one_failed_request_of_a_few_is_chance() {
        let sample = |part, all| Sample::Share { part, all };
        assert_eq!(standing(&sample(1, 5), 0.001), Standing::Unclear);
        assert_eq!(standing(&sample(2, 6), 0.001), Standing::Unclear);
        assert_eq!(standing(&sample(3, 3), 0.001), Standing::Beyond, "it always fails");
        let alone = Measuring { failures: 1, ..Measuring::default() };
        let few = sample(18, 1_000);
        assert_eq!(standing(&few, 0.01), Standing::Beyond);
        assert_eq!(few.standing(0.01, true, &alone), Standing::Unclear, "no second one follows");
    }

    /// One event more or less in the next bucket moves the quantile by half of the bucket.
    #[test]
    fn a_histogram_with_few_events_fails_no_version() {
        let sample = |quick: f64, all: f64| Sample::Quantile {
            quantile: 0.95,
            buckets: vec![(1.0, quick), (2.5, all), (f64::INFINITY, all)],
        };
        let (few, many) = (sample(17.0, 20.0), sample(850.0, 1_000.0));
        for sample in [&few, &many] {
            assert!(sample.number().unwrap() > 1.9, "{sample:?}");
        }
        assert_eq!(standing(&few, 1.0), Standing::Unclear);
        assert_eq!(standing(&many, 1.0), Standing::Beyond);
        assert_eq!(standing(&many, 1.5), Standing::Within, "they may lie below it");
        assert_eq!(standing(&sample(999.0, 1_000.0), 1.0), Standing::Within);
        assert_eq!(many.text(Unit::Time), "2000ms in 1000 events");
    }

    #[test]
    fn stable_latency_baseline_widens_with_fewer_requests() {
        let baseline = |requests: u64| {
            let mut latencies = Box::new(Histogram::default());
            let times = (1..=requests).map(|i| Duration::from_millis(1_000 * i / requests));
            times.for_each(|time| latencies.record(time));
            let sample = Sample::Latency { quantile: 0.9, latencies, hanging: 0 };
            sample.baseline(true, 50)
        };
        assert_eq!(baseline(49), None);
        let (few, many) = (baseline(50).unwrap(), baseline(10_000).unwrap());
        assert!(few > many && many >= 0.9, "{few} {many}");
    }
}
