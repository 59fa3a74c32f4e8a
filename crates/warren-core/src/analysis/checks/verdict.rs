//! Compares one measurement with the thresholds of its metric.

use super::sample::{Sample, Standing};
use crate::spec::{Amount, Bound, Limits, Measuring, MetricLimits};
use serde::{Deserialize, Serialize};
use strum::{Display, EnumIter};

/// The maximum length of a measurement's text. It is part of the log and of the state, and can
/// contain the name of a metric from a query.
const TEXT_CHARS_MAX: usize = 300;

/// What one measurement says about the new revision.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[derive(Display, EnumIter)]
#[strum(serialize_all = "snake_case")]
pub enum Verdict {
    /// The value is good.
    Pass,
    /// The value is acceptable, but beyond a warning threshold.
    Warn,
    /// The value is beyond a critical threshold.
    Fail,
    /// There is no value, or there are too few requests to tell.
    NoData,
    /// The metric's source failed.
    Error,
}

/// One measurement of the new revision.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Measurement {
    /// What it says.
    pub verdict: Verdict,
    /// The numbers behind it, without the name of the metric: `2.10% in 1000 requests, above 1%`.
    pub text: String,
    /// The value of the new revision: a proportion from 0 to 1, a time in seconds, or a plain
    /// number. Absent if it has none.
    pub canary: Option<f64>,
    /// The same for the stable revision. Also absent if none of its tasks gets requests.
    pub stable: Option<f64>,
}

/// No number in it is ever NaN.
impl Eq for Measurement {}

/// Compares a sample of the new revision with its thresholds. `stable` is absent if no stable task
/// gets requests. Then there is nothing to compare with, and only absolute thresholds count.
#[must_use]
pub fn assess(
    limits: &MetricLimits,
    measuring: &Measuring,
    canary: &Sample,
    stable: Option<&Sample>,
) -> Measurement {
    // A sample doesn't know its unit, so take that of an absolute threshold.
    let mut thresholds = limits.critical.iter().chain(&limits.warning);
    let unit = thresholds
        .clone()
        .find(|(bound, _)| !bound.compares())
        .map(|(_, limit)| limit.unit())
        .unwrap_or_default();
    let text = canary.text(unit);

    let measurement = |verdict, text: String| Measurement {
        verdict,
        text: text.chars().take(TEXT_CHARS_MAX).collect(),
        canary: canary.number(),
        stable: stable.and_then(Sample::number),
    };
    match canary {
        Sample::NoData(_) => return measurement(Verdict::NoData, text),
        Sample::Error(_) => return measurement(Verdict::Error, text),
        Sample::Value(_)
        | Sample::Share { .. }
        | Sample::Latency { .. }
        | Sample::Quantile { .. } => {}
    }

    let has_comparison = thresholds.any(|(bound, _)| bound.compares());
    let text = match stable {
        Some(stable) if has_comparison => format!("{text} (stable version: {})", stable.text(unit)),
        Some(_) | None => text,
    };

    let worst_standing = |limits: &Limits| {
        let standing = |(bound, limit): (&Bound, &Amount)| {
            (compare_with_limit(*bound, *limit, measuring, canary, stable), *bound, *limit)
        };
        limits.iter().map(standing).max_by_key(|(standing, ..)| *standing)
    };
    match (worst_standing(&limits.critical), worst_standing(&limits.warning)) {
        (Some((Standing::Beyond, bound, limit)), _) => {
            measurement(Verdict::Fail, format!("{text}, {}", bound.beyond(limit)))
        }
        (Some((Standing::Unclear, ..)), _) => {
            measurement(Verdict::NoData, format!("{text}, not enough to tell"))
        }
        (_, Some((Standing::Beyond, bound, limit))) => {
            measurement(Verdict::Warn, format!("{text}, {}", bound.beyond(limit)))
        }
        (Some((Standing::Within, ..)) | None, _) => measurement(Verdict::Pass, text),
    }
}

fn compare_with_limit(
    bound: Bound,
    limit: Amount,
    measuring: &Measuring,
    canary: &Sample,
    stable: Option<&Sample>,
) -> Standing {
    let limit = limit.value();
    if !bound.compares() {
        return canary.standing(limit, bound.is_max(), measuring);
    }

    let Some(stable) = stable else { return Standing::Within };
    let Some(baseline) = stable.baseline(bound.is_max(), measuring.min_requests) else {
        return Standing::Unclear;
    };

    // A ratio to a baseline of 0 is undefined, so a higher value is inconclusive.
    if bound == Bound::RatioMax && baseline <= 0.0 {
        let is_higher = canary.number().is_none_or(|value| value > baseline);
        return if is_higher { Standing::Unclear } else { Standing::Within };
    }

    let absolute_limit = match bound {
        Bound::RatioMax | Bound::RatioMin => baseline * limit,
        Bound::DeltaMax | Bound::DeltaMin => baseline + limit,
        Bound::Max | Bound::Min => limit,
    };
    canary.standing(absolute_limit, bound.is_max(), measuring)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::analysis::request_counts::Histogram;
    use crate::spec::Confidence;
    use std::time::Duration;

    fn bounds(critical: &[(Bound, &str)], warning: &[(Bound, &str)]) -> MetricLimits {
        let read = |limits: &[(Bound, &str)]| -> Limits {
            limits.iter().map(|(bound, limit)| (*bound, limit.parse().unwrap())).collect()
        };
        MetricLimits { critical: read(critical), warning: read(warning) }
    }

    fn share(part: u64, all: u64) -> Sample {
        Sample::Share { part, all }
    }

    // req: A10, C10, D19, D21
    #[test]
    fn errors_fail_only_if_chance_does_not_explain_them() {
        let limits = bounds(&[(Bound::Max, "1%")], &[(Bound::Max, "0.5%")]);
        let verdict =
            |part, all| assess(&limits, &Measuring::default(), &share(part, all), None).verdict;
        assert_eq!(verdict(1, 20), Verdict::NoData, "one error in 20 requests can be chance");
        assert_eq!(verdict(0, 20), Verdict::NoData, "20 requests are too few for a pass");
        assert_eq!(verdict(0, 0), Verdict::NoData);
        assert_eq!(verdict(0, 1_000), Verdict::Pass);
        assert_eq!(verdict(80, 10_000), Verdict::Warn);
        assert_eq!(verdict(5, 50), Verdict::Fail);
        let text = assess(&limits, &Measuring::default(), &share(21, 1_000), None).text;
        assert_eq!(text, "2.10% in 1000 requests, above 1%");
        let floor = bounds(&[(Bound::Min, "99%")], &[]);
        let verdict =
            |part| assess(&floor, &Measuring::default(), &share(part, 1_000), None).verdict;
        assert_eq!((verdict(995), verdict(970)), (Verdict::Pass, Verdict::Fail));
    }

    #[test]
    fn proven_threshold_needs_more_requests_than_a_point_estimate() {
        let limits = bounds(&[(Bound::Max, "0.1%")], &[]);
        let proven = Measuring { confidence: Confidence::Proven, ..Measuring::default() };
        let verdict =
            |all, measuring: &Measuring| assess(&limits, measuring, &share(0, all), None).verdict;
        assert_eq!(verdict(2_994, &Measuring::default()), Verdict::Pass);
        assert_eq!(verdict(2_994, &proven), Verdict::NoData);
        assert_eq!(verdict(2_995, &proven), Verdict::Pass);
    }

    // req: A11, A12, C11, D20
    #[test]
    fn a_latency_fails_if_too_many_requests_take_longer() {
        let limits = bounds(&[(Bound::Max, "500ms")], &[(Bound::Max, "200ms")]);
        let of = |quantile, slow: u64, ms| {
            let mut latencies = Box::new(Histogram::default());
            (slow..1_000).for_each(|_| latencies.record(Duration::from_millis(20)));
            (0..slow).for_each(|_| latencies.record(Duration::from_millis(ms)));
            Sample::Latency { quantile, latencies, hanging: 0 }
        };
        let sample = |slow, ms| of(0.95, slow, ms);
        let measuring = Measuring::default();
        let verdict = |sample: &Sample| assess(&limits, &measuring, sample, None).verdict;
        assert_eq!(verdict(&sample(10, 900)), Verdict::Pass, "one of 100 may be slow");
        assert_eq!(verdict(&sample(100, 300)), Verdict::Warn);
        assert_eq!(verdict(&sample(100, 900)), Verdict::Fail);
        assert_eq!(verdict(&of(0.5, 400, 900)), Verdict::Pass, "half of them may be slow");
        assert_eq!(verdict(&of(0.5, 600, 900)), Verdict::Fail);
    }

    // req: A13, C19, C20
    #[test]
    fn relative_thresholds_apply_while_stable_version_gets_requests() {
        let limits = bounds(&[(Bound::RatioMin, "0.95")], &[]);
        let verdict = |canary, stable: Option<Sample>| {
            let canary = Sample::of(canary);
            assess(&limits, &Measuring::default(), &canary, stable.as_ref()).verdict
        };
        assert_eq!(verdict(96.0, Some(Sample::of(100.0))), Verdict::Pass);
        assert_eq!(verdict(94.0, Some(Sample::of(100.0))), Verdict::Fail);
        assert_eq!(verdict(94.0, Some(Sample::of(f64::NAN))), Verdict::NoData);
        assert_eq!(verdict(94.0, None), Verdict::Pass, "nothing is left to compare with");
        let limits = bounds(&[(Bound::RatioMax, "1.2")], &[]);
        let verdict = |canary| {
            let (canary, stable) = (Sample::of(canary), Sample::of(0.0));
            assess(&limits, &Measuring::default(), &canary, Some(&stable)).verdict
        };
        assert_eq!((verdict(0.0), verdict(0.1)), (Verdict::Pass, Verdict::NoData));
        let errors = bounds(&[(Bound::DeltaMax, "0.1pp")], &[]);
        let verdict = |part| {
            let stable = share(10, 10_000);
            assess(&errors, &Measuring::default(), &share(part, 10_000), Some(&stable)).verdict
        };
        assert_eq!((verdict(12), verdict(60)), (Verdict::Pass, Verdict::Fail));
    }

    #[test]
    fn a_measurement_has_the_numbers_of_both_versions() {
        let numbers = |canary, stable: Sample| {
            let (limits, measuring) = (MetricLimits::default(), Measuring::default());
            let found = assess(&limits, &measuring, &canary, Some(&stable));
            (found.canary, found.stable)
        };
        let both = numbers(share(1, 4), Sample::of(7.0));
        assert_eq!(both, (Some(0.25), Some(7.0)));
        assert_eq!(numbers(share(0, 0), Sample::of(f64::NAN)), (None, None));
    }

    #[test]
    fn missing_or_invalid_sample_never_passes() {
        let limits = MetricLimits::default();
        let verdict = |sample| assess(&limits, &Measuring::default(), &sample, None).verdict;
        assert_eq!(verdict(Sample::of(f64::INFINITY)), Verdict::NoData);
        assert_eq!(verdict(Sample::Error("no answer".to_owned())), Verdict::Error);
        assert_eq!(verdict(Sample::of(1.0)), Verdict::Pass, "it has no thresholds");
        let long = Sample::NoData("x".repeat(2_000));
        let text = assess(&limits, &Measuring::default(), &long, None).text;
        assert_eq!(text.len(), TEXT_CHARS_MAX);
    }
}
