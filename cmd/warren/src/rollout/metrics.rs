//! Describes a rollout's metric results.

use warren_view::verdict::limit;
use warren_wire::v1::{self, MetricResult, MetricVerdict};

/// Summarizes each metric's measurements in the current step.
pub fn metrics(rollout: &v1::Rollout) -> Vec<String> {
    rollout.metrics.iter().map(line).collect()
}

fn line(metric: &v1::MetricStatus) -> String {
    let v1::MetricStatus { name, text, good, failed, .. } = metric;
    let name = match limit(metric) {
        limit if limit.is_empty() => name.clone(),
        limit => format!("{name} ({limit})"),
    };
    if metric.last() == MetricVerdict::Unspecified {
        return format!("{name}: not measured in this step yet");
    }
    let verdict = match metric.result() {
        MetricResult::Unspecified => "undecided".to_owned(),
        result => result.to_string(),
    };
    format!("{name}: {verdict} after {good} good and {failed} bad measurements; the last: {text}")
}

#[cfg(test)]
mod tests {
    use super::super::tests::canary;
    use super::*;

    #[test]
    fn a_metric_is_shown_with_its_last_measurement() {
        let metric = |name: &str, result: MetricResult, last: MetricVerdict| v1::MetricStatus {
            name: name.into(),
            result: result.into(),
            last: last.into(),
            text: "0.10% in 1000 requests".into(),
            good: 3,
            failed: 1,
            ..Default::default()
        };
        let mut metrics = vec![
            metric("error_rate", MetricResult::Passed, MetricVerdict::Pass),
            metric("latency_p95", MetricResult::Unspecified, MetricVerdict::Warn),
            metric("memory", MetricResult::Unspecified, MetricVerdict::Unspecified),
        ];
        metrics[2].limit = "> 90%".into();
        metrics[2].query = "container: memory".into();
        let said = super::metrics(&v1::Rollout { metrics, ..canary() });
        let measured = "after 3 good and 1 bad measurements; the last: 0.10% in 1000 requests";
        assert_eq!(said[0], format!("error_rate: passed {measured}"));
        assert_eq!(said[1], format!("latency_p95: undecided {measured}"));
        let memory = "memory (bad if > 90%, from container: memory): not measured in this step yet";
        assert_eq!(said[2], memory);
    }
}
