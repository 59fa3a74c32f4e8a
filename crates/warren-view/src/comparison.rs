//! Compares the requests to the old and the new version of a rollout.

use crate::format::{counted, latency, percent, rate};
use warren_wire::v1;

/// Maximum age, in milliseconds, at which the latest sample still counts as current. Samples are
/// 10s apart.
pub const CURRENT_MS: u64 = 30_000;

/// Explains why there is nothing to compare.
pub const NOT_COUNTED: &str = "No requests have been counted in the last half hour. \
                               Warren counts those to routes and published ports.";

/// A metric that both versions have.
pub struct ComparedMetric {
    /// The display name.
    pub name: &'static str,
    /// Its query name in rollout analysis.
    query: &'static str,
    /// Its value in a sample. Absent without requests.
    pub of: fn(&v1::VersionTraffic) -> Option<f64>,
    /// Formats a value.
    pub format: fn(f64) -> String,
}

/// All metrics, the most important first.
pub const METRICS: [ComparedMetric; 5] = [
    ComparedMetric { name: "Errors", query: "error_rate", of: error_share, format: percent },
    ComparedMetric {
        name: "p50",
        query: "latency_p50",
        of: |traffic| traffic.p50_ms,
        format: latency,
    },
    ComparedMetric {
        name: "p95",
        query: "latency_p95",
        of: |traffic| traffic.p95_ms,
        format: latency,
    },
    ComparedMetric {
        name: "p99",
        query: "latency_p99",
        of: |traffic| traffic.p99_ms,
        format: latency,
    },
    ComparedMetric {
        name: "Requests/s",
        query: "request_rate",
        of: |traffic| Some(traffic.requests_per_second),
        format: rate,
    },
];

impl ComparedMetric {
    /// The rollout's strictest threshold for this metric, if any, in the samples' unit.
    #[must_use]
    pub fn limit(&self, rollout: &v1::Rollout) -> Option<f64> {
        let threshold = |metric: &v1::MetricStatus| {
            let query = metric.request_metric.as_str();
            match self.query {
                "error_rate" if query == "success_rate" => Some(1.0 - metric.limit_min?),
                own if own != query => None,
                "error_rate" => metric.limit_max,
                "request_rate" => metric.limit_min,
                // Latency thresholds are in seconds.
                _ => Some(metric.limit_max? * 1_000.0),
            }
        };
        let strictest = if self.query == "request_rate" { f64::max } else { f64::min };
        rollout.metrics.iter().filter_map(threshold).reduce(strictest)
    }
}

fn error_share(traffic: &v1::VersionTraffic) -> Option<f64> {
    (traffic.requests_per_second > 0.0).then_some(traffic.error_share)
}

/// One row of the comparison table.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Row {
    /// What was counted or measured.
    pub name: &'static str,
    /// The value of the old version.
    pub old: String,
    /// The value of the new version.
    pub new: String,
    /// The new version's threshold, or empty. A value equal to it still passes.
    pub limit: String,
}

/// The latest values for both versions. `samples` covers the last half hour, oldest first.
#[must_use]
pub fn rows(rollout: &v1::Rollout, samples: &[v1::TrafficSample]) -> Vec<Row> {
    let old = rollout.from_version;
    let new = rollout.to_version;
    let tasks_row = Row {
        name: "Tasks ready",
        old: ready(rollout, old),
        new: ready(rollout, new),
        limit: String::new(),
    };
    if !has_requests(samples) {
        return vec![tasks_row];
    }

    let cell = |metric: &ComparedMetric, version| {
        let value = newest(samples, version).and_then(metric.of);
        value.map_or_else(|| "–".to_owned(), metric.format)
    };
    let metric_rows = METRICS.iter().map(|metric| Row {
        name: metric.name,
        old: cell(metric, old),
        new: cell(metric, new),
        limit: metric.limit(rollout).map(metric.format).unwrap_or_default(),
    });
    std::iter::once(tasks_row).chain(metric_rows).collect()
}

/// Whether any version got requests in the time of the samples. Without them, there is nothing to
/// compare.
#[must_use]
pub fn has_requests(samples: &[v1::TrafficSample]) -> bool {
    let mut versions = samples.iter().flat_map(|sample| &sample.versions);
    versions.any(|version| version.requests_per_second > 0.0)
}

fn ready(rollout: &v1::Rollout, version: u32) -> String {
    let tasks = rollout.tasks.iter().find(|tasks| tasks.version == version);
    tasks.map_or_else(|| "–".to_owned(), |tasks| format!("{} of {}", tasks.ready(), tasks.live))
}

/// Summarizes failed requests since the new version started getting traffic. `None` if Warren
/// doesn't analyze them.
#[must_use]
pub fn failed(rollout: &v1::Rollout) -> Option<String> {
    let old = rollout.from_version;
    let new = rollout.to_version;
    let analysis = rollout.analysis.as_ref()?;
    let stable = match analysis.stable_requests {
        0 => String::new(),
        requests => format!(", and {} of {requests} to v{old}", analysis.stable_errors),
    };
    Some(format!(
        "{} of {} {}s to v{new} failed{stable}.",
        analysis.new_errors,
        analysis.new_requests,
        analysis.unit()
    ))
}

/// Describes whether all nodes have applied the traffic split, and the share of requests the new
/// version actually got.
#[must_use]
pub fn traffic(rollout: &v1::Rollout, samples: &[v1::TrafficSample]) -> String {
    let behind = &rollout.nodes_behind;
    let mut text = if rollout.has_ended() {
        "The weights are final.".to_owned()
    } else if behind.is_empty() {
        "All nodes use these weights.".to_owned()
    } else {
        format!("{} still to change: {}.", counted(behind.len(), "node"), behind.join(", "))
    };
    if let Some(share) = new_share(rollout, samples) {
        text.push_str(&format!(" v{} got {share} of the last requests.", rollout.to_version));
    }
    text
}

/// The share of the newest requests that the new version got. Absent if there were none.
fn new_share(rollout: &v1::Rollout, samples: &[v1::TrafficSample]) -> Option<String> {
    let all: f64 =
        current(samples)?.versions.iter().map(|traffic| traffic.requests_per_second).sum();
    let new =
        newest(samples, rollout.to_version).map_or(0.0, |traffic| traffic.requests_per_second);
    (all > 0.0).then(|| percent(new / all))
}

fn newest(samples: &[v1::TrafficSample], version: u32) -> Option<&v1::VersionTraffic> {
    of(current(samples)?, version)
}

/// The newest sample, unless it is too old to be the current traffic.
fn current(samples: &[v1::TrafficSample]) -> Option<&v1::TrafficSample> {
    samples.last().filter(|sample| sample.ago_ms < CURRENT_MS)
}

/// The traffic of one version in a sample.
#[must_use]
pub fn of(sample: &v1::TrafficSample, version: u32) -> Option<&v1::VersionTraffic> {
    sample.versions.iter().find(|traffic| traffic.version == version)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{canary, limited, samples};

    #[test]
    fn thresholds_come_from_proxy_metrics_in_sample_units() {
        let limits = |rollout: &v1::Rollout| {
            let limits = rows(rollout, &samples()).into_iter().map(|row| row.limit);
            limits.collect::<Vec<_>>().join("|")
        };
        assert_eq!(limits(&canary()), "|||||");
        let mut errors = limited("error_rate", None, Some(0.05));
        assert_eq!(limits(&errors), "|5.0%||||");
        errors.metrics.extend(limited("success_rate", Some(0.99), None).metrics);
        assert_eq!(limits(&errors), "|1.0%||||", "the strictest one counts");
        assert_eq!(limits(&limited("latency_p95", None, Some(0.5))), "|||500ms||");
        assert_eq!(limits(&limited("request_rate", Some(10.0), None)), "|||||10.0");
        let mut other = limited("error_rate", None, Some(0.05));
        other.metrics[0].request_metric.clear();
        assert_eq!(limits(&other), "|||||", "this may count something else");
    }

    #[test]
    fn old_samples_are_not_the_current_traffic() {
        let mut samples = samples();
        let share = "All nodes use these weights. v2 got 24.8% of the last requests.";
        assert_eq!(traffic(&canary(), &samples), share);
        samples.iter_mut().for_each(|sample| sample.ago_ms += CURRENT_MS);
        assert_eq!(traffic(&canary(), &samples), "All nodes use these weights.");
        let rows = rows(&canary(), &samples);
        let (tasks, metrics) = rows.split_first().unwrap();
        assert_eq!([&*tasks.old, &*tasks.new], ["4 of 4", "2 of 2"]);
        assert_eq!(metrics.len(), METRICS.len());
        assert!(metrics.iter().all(|row| [&*row.old, &*row.new] == ["–", "–"]), "{metrics:?}");
    }
}
