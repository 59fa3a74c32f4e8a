//! Queries metric servers over HTTP and HTTPS.

use super::{MetricResponse, MetricServers, READ_BYTES_MAX, TIMEOUT, ask_by};
use crate::hook::{Poster, Targets};
use crate::https;
use crate::metrics::warren_metric_server_seconds;
use async_trait::async_trait;
use std::time::{Duration, Instant};
use warren_core::analysis::checks::{MetricQuery, Sample};
use warren_core::spec::{HookUrl, MetricSource};

/// Queries servers over the network. It doesn't follow redirects.
pub struct HttpMetricServers {
    /// For user-supplied URLs.
    users: Poster,
    /// For the server in the managers' configuration.
    managers: Poster,
    own: Option<HookUrl>,
    pub(super) timeout: Duration,
}

impl HttpMetricServers {
    /// User-supplied servers must be within `targets`. `own` is the default Prometheus server for metrics that don't
    /// name one. It may be anywhere, including on this machine.
    #[must_use]
    pub fn new(targets: Targets, own: Option<HookUrl>) -> Self {
        Self {
            users: Poster::new(https::trusting_machine(), targets),
            managers: Poster::new(https::trusting_machine(), Targets::everything()),
            own,
            timeout: TIMEOUT,
        }
    }
}

#[async_trait]
impl MetricServers for HttpMetricServers {
    async fn ask(&self, question: &MetricQuery, secret: Option<&str>) -> MetricResponse {
        let begun = Instant::now();
        let is_own = question.source == MetricSource::Prometheus(None);
        let poster = if is_own { &self.managers } else { &self.users };
        let post = |url: HookUrl, message| async move {
            poster.post(&url, message, self.timeout, READ_BYTES_MAX).await
        };
        let answered = ask_by(question, self.own.as_ref(), secret, post).await;
        let result = match answered.sample {
            Sample::Value(_)
            | Sample::Share { .. }
            | Sample::Latency { .. }
            | Sample::Quantile { .. } => "value",
            Sample::NoData(_) => "no_data",
            Sample::Error(_) => "error",
        };
        warren_metric_server_seconds(result).record(begun.elapsed());
        answered
    }
}
