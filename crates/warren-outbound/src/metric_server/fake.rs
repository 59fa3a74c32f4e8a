//! Fake metric servers for tests. The real implementation can query a
//! [`Receiver`](crate::hook::fake::Receiver) instead.

use super::{MetricResponse, MetricServers, READ_BYTES_MAX, TIMEOUT, run_query};
use crate::hook::fake::{Script, ScriptedResponse};
use async_trait::async_trait;
use serde_json::json;
use warren_core::analysis::checks::MetricQuery;
use warren_core::spec::HookUrl;

/// Servers that respond from a script.
#[derive(Clone, Default)]
pub struct FakeMetricServers {
    /// The script.
    pub script: Script,
}

#[async_trait]
impl MetricServers for FakeMetricServers {
    async fn query(&self, query: &MetricQuery, secret: Option<&str>) -> MetricResponse {
        let post = |url: HookUrl, message| async move {
            self.script.post(&url, message, TIMEOUT, READ_BYTES_MAX).await
        };
        run_query(query, None, secret, post).await
    }
}

/// A Prometheus response with one series for each of these values.
#[must_use]
pub fn vector(values: &[&str]) -> ScriptedResponse {
    let series = values.iter().map(|value| json!({ "metric": {}, "value": [1.5, value] }));
    let data = json!({ "resultType": "vector", "result": series.collect::<Vec<_>>() });
    ScriptedResponse::Status(200, json!({ "status": "success", "data": data }).to_string())
}
