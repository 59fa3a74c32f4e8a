//! Built-in metrics, which users can name without giving a source.

use crate::spec::{
    ContainerMetric, GpuMetric, MetricName, MetricSource, RequestMetric, ScrapeTarget,
};
use strum::VariantNames as _;

/// The metrics that applications commonly expose at `/metrics`, each with its query. An application
/// that uses other names needs its own query.
const SERVED: [(&str, &str); 12] = [
    // Language model metrics, as vLLM reports them. The token rate of a single response hardly
    // depends on the number of requests, unlike total throughput, so a new version with a tenth of
    // the requests can still be compared.
    (
        "tokens_per_second",
        "sum(rate(vllm:request_generation_tokens_sum)) / sum(rate(vllm:request_decode_time_seconds_sum))",
    ),
    // The time to first token, and the time per output token.
    ("ttft_p95", "histogram_quantile(0.95, rate(vllm:time_to_first_token_seconds_bucket))"),
    ("tpot_p50", "histogram_quantile(0.5, rate(vllm:inter_token_latency_seconds_bucket))"),
    ("tpot_p95", "histogram_quantile(0.95, rate(vllm:inter_token_latency_seconds_bucket))"),
    ("tpot_p99", "histogram_quantile(0.99, rate(vllm:inter_token_latency_seconds_bucket))"),
    // KV cache utilization. Old versions of vLLM call it `gpu_cache_usage_perc`, but they also name
    // the token timings differently.
    ("kv_cache", "avg(vllm:kv_cache_usage_perc)"),
    // The fraction of requests that are queued until the model has time and memory for them.
    (
        "waiting_requests",
        "sum(vllm:num_requests_waiting) / (sum(vllm:num_requests_waiting) + sum(vllm:num_requests_running))",
    ),
    // Gauges with the same name. Fractions are between 0 and 1.
    ("queue_depth", "sum(queue_depth)"),
    ("queue_growth", "sum(deriv(queue_depth))"),
    ("cache_hit_rate", "avg(cache_hit_rate)"),
    ("task_success_rate", "avg(task_success_rate)"),
    ("agent_health_score", "avg(agent_health_score)"),
];

/// The source and query of a built-in metric.
#[must_use]
pub fn built_in_metric(name: &MetricName) -> Option<(MetricSource, String)> {
    let name = name.as_str();
    let source = if RequestMetric::VARIANTS.contains(&name) {
        MetricSource::Proxy
    } else if ContainerMetric::VARIANTS.contains(&name) {
        MetricSource::Container
    } else if GpuMetric::VARIANTS.contains(&name) {
        MetricSource::Gpu
    } else {
        let (_, query) = SERVED.iter().find(|(known, _)| *known == name)?;
        return Some((MetricSource::Scrape(ScrapeTarget::default()), (*query).to_owned()));
    };
    Some((source, name.to_owned()))
}

/// The names of all built-in metrics.
pub(super) fn built_in_metrics() -> Vec<&'static str> {
    let served: Vec<&str> = SERVED.iter().map(|(name, _)| *name).collect();
    [RequestMetric::VARIANTS, ContainerMetric::VARIANTS, GpuMetric::VARIANTS, &served[..]].concat()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::analysis::checks::Expression;

    // req: A16, C9
    #[test]
    fn every_built_in_metric_has_a_valid_query_for_its_source() {
        for name in built_in_metrics() {
            let (source, query) = built_in_metric(&MetricName::parse(name).unwrap()).unwrap();
            if let MetricSource::Scrape(_) = source {
                let names = Expression::parse(&query).unwrap();
                assert!(!names.names().is_empty(), "{name}");
            } else {
                assert_eq!(query, name);
            }
        }
    }
}
