//! Queries metric servers over HTTP and HTTPS.

use super::{MetricResponse, MetricServers, READ_BYTES_MAX, TIMEOUT, run_query};
use crate::hook::{HttpClient, Targets};
use crate::https;
use crate::metrics::warren_metric_server_seconds;
use async_trait::async_trait;
use std::time::{Duration, Instant};
use warren_core::analysis::checks::{MetricQuery, Sample};
use warren_core::spec::{HookUrl, MetricSource};

/// Queries servers over the network. It doesn't follow redirects.
pub struct HttpMetricServers {
    /// For user-supplied URLs.
    restricted: HttpClient,
    /// For the server in the managers' configuration.
    unrestricted: HttpClient,
    default_server: Option<HookUrl>,
    pub(super) timeout: Duration,
}

impl HttpMetricServers {
    /// User-supplied servers must be within `targets`. `default_server` is the default Prometheus
    /// server for metrics that don't name one. It may be anywhere, including on this machine.
    #[must_use]
    pub fn new(targets: Targets, default_server: Option<HookUrl>) -> Self {
        Self {
            restricted: HttpClient::new(https::system_connector(), targets),
            unrestricted: HttpClient::new(https::system_connector(), Targets::everything()),
            default_server,
            timeout: TIMEOUT,
        }
    }
}

#[async_trait]
impl MetricServers for HttpMetricServers {
    async fn query(&self, query: &MetricQuery, secret: Option<&str>) -> MetricResponse {
        let started = Instant::now();
        let uses_default_server = query.source == MetricSource::Prometheus(None);
        let client = if uses_default_server { &self.unrestricted } else { &self.restricted };
        let post = |url: HookUrl, message| async move {
            client.post(&url, message, self.timeout, READ_BYTES_MAX).await
        };
        let response = run_query(query, self.default_server.as_ref(), secret, post).await;

        let result = match response.sample {
            Sample::Value(_)
            | Sample::Share { .. }
            | Sample::Latency { .. }
            | Sample::Quantile { .. } => "value",
            Sample::NoData(_) => "no_data",
            Sample::Error(_) => "error",
        };
        warren_metric_server_seconds(result).record(started.elapsed());
        response
    }
}
