//! The metrics of this crate.

warren_core::metrics! {
    /// Seconds that attempts to call a webhook took, by result (yes, refused, timeout, unreachable,
    /// unusable).
    histogram warren_hook_attempt_seconds(result);
    /// Seconds that Prometheus servers and webhooks took to answer questions about rollouts, by
    /// result (value, no_data, error).
    histogram warren_metric_server_seconds(result);
}
