//! Rollout analysis verdicts on the new version.

use crate::format::counted;
use warren_wire::v1::{self, MetricResult};
use warren_wire::{REQUESTS_MIN, Signs};

/// The verdict on one metric.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MetricVerdict {
    /// The name of the metric.
    pub metric: String,
    /// Its threshold and source. Empty if unknown.
    pub limit: String,
    /// What it means for the rollout, in a few words.
    pub result: String,
    /// The value, what it's compared with, and the sample size.
    pub measured: String,
    /// The number of measurements in this step. Empty if there is only a running sum.
    pub counted: String,
}

impl MetricVerdict {
    /// All of a rollout's verdicts. Empty if Warren doesn't analyze the new version.
    #[must_use]
    pub fn all(rollout: &v1::Rollout) -> Vec<Self> {
        let judged = rollout.analysis.iter().map(of_judge);
        judged.chain(rollout.metrics.iter().map(of_metric)).collect()
    }
}

/// The verdict of the judge that compares the requests to both versions all the time.
fn of_judge(analysis: &v1::RequestAnalysis) -> MetricVerdict {
    let signs = Signs::of(analysis.evidence());
    let result = match (analysis.finding.as_str(), analysis.new_requests, signs) {
        ("", 0, _) => "no requests yet".to_owned(),
        ("", _, Signs::None) if !analysis.warnings.is_empty() => {
            format!("warning: {}", analysis.warnings.join("; "))
        }
        ("", ..REQUESTS_MIN, Signs::None) => format!("too few {}s to compare", analysis.unit()),
        ("", _, Signs::None) => "not worse than the old version".to_owned(),
        ("", _, signs) => signs.to_string(),
        (finding, _, _) => format!("worse than the old version: {finding}"),
    };

    let measured =
        counted(usize::try_from(analysis.new_requests).unwrap_or(usize::MAX), analysis.unit());
    let metric = "errors, latency".to_owned();
    MetricVerdict { metric, limit: String::new(), result, measured, counted: String::new() }
}

/// The verdict on a user-defined metric.
fn of_metric(status: &v1::MetricStatus) -> MetricVerdict {
    let metric = status.name.clone();
    let limit = limit(status);
    let measured = status.text.clone();
    if status.last() == v1::MetricVerdict::Unspecified {
        let result = "not measured in this step yet".to_owned();
        let counted = String::new();
        return MetricVerdict { metric, limit, result, measured, counted };
    }

    let result = match status.result() {
        MetricResult::Unspecified => "undecided".to_owned(),
        result => result.to_string(),
    };
    let counted =
        format!("{} good and {} bad measurements in this step", status.good, status.failed);
    MetricVerdict { metric, limit, result, measured, counted }
}

/// Describes a metric's threshold and source. Empty if an older manager doesn't report them.
#[must_use]
pub fn limit(status: &v1::MetricStatus) -> String {
    match (status.limit.as_str(), status.query.as_str()) {
        ("", "") => String::new(),
        ("", query) => format!("from {query}"),
        (limit, "") => format!("bad if {limit}"),
        (limit, query) => format!("bad if {limit}, from {query}"),
    }
}
