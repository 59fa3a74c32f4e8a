//! The metrics of this process, from all crates in one recorder.

use crate::data_plane;
use crate::error::{Error, Kind, Result};
use metrics_exporter_prometheus::{BuildError, Matcher, PrometheusBuilder, PrometheusHandle};
use std::fmt::Write as _;
use std::time::Duration;
use tokio::time::{MissedTickBehavior, interval};
use tokio_util::sync::CancellationToken;
use warren_core::metrics::MetricDescriptor;
use warren_manager::ManagerHandle;
use warren_manager::leader::rollout_metrics;

/// How often the recorder compacts its histograms, which bounds their memory if nobody scrapes
/// them.
const UPKEEP: Duration = Duration::from_secs(5);

/// The histogram buckets in seconds. They start at a quarter of a millisecond, for an fsync on a
/// good disk; a DNS answer is far below. They end at a minute, for an image pull.
const SECONDS: [f64; 14] =
    [0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 1.0, 2.5, 10.0, 60.0];

/// The buckets for rollouts and their traffic switches, from a tenth of a second to a day.
const ROLLOUT_SECONDS: [f64; 19] = [
    0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 15.0, 20.0, 30.0, 60.0, 120.0, 300.0, 600.0, 1_800.0,
    3_600.0, 10_800.0, 28_800.0, 86_400.0,
];

/// The buckets for counts, for example of commands in a batch.
const COUNTS: [f64; 9] = [1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 64.0, 128.0, 512.0];

/// The metrics of this process.
const ALL: [&[MetricDescriptor]; 7] = [
    warren_raft::metrics::ALL,
    rollout_metrics::ALL,
    warren_manager::metrics::ALL,
    warren_manager::api::metrics::ALL,
    warren_agent::metrics::ALL,
    warren_drivers::metrics::ALL,
    warren_outbound::metrics::ALL,
];

/// The data plane's metrics, which it records in its own process.
const OF_DATA_PLANE: [&[MetricDescriptor]; 2] =
    [warren_dns::metrics::ALL, warren_proxy::metrics::ALL];

/// Maximum size of the metrics accepted from the data plane, enough for a few thousand services.
const DATA_PLANE_BYTES_MAX: usize = 8 << 20;

/// Installs the recorder and gives every metric its help text.
///
/// # Errors
/// Another recorder is installed.
pub(crate) fn install() -> Result<PrometheusHandle> {
    let failed = |error| Error::new(Kind::Failed, format!("cannot record metrics: {error}"));
    let handle = builder().and_then(PrometheusBuilder::install_recorder).map_err(failed)?;
    for descriptors in ALL {
        describe(descriptors);
    }
    Ok(handle)
}

fn builder() -> Result<PrometheusBuilder, BuildError> {
    let mut builder = PrometheusBuilder::new()
        .set_buckets(&COUNTS)?
        .set_buckets_for_metric(Matcher::Suffix("_seconds".into()), &SECONDS)?;
    for metric in rollout_metrics::ALL.iter().filter(|metric| metric.kind == "histogram") {
        let name = Matcher::Full(metric.name.into());
        builder = builder.set_buckets_for_metric(name, &ROLLOUT_SECONDS)?;
    }
    Ok(builder)
}

/// Gives the current recorder the help texts of some metrics.
fn describe(descriptors: &[MetricDescriptor]) {
    for MetricDescriptor { name, kind, help, .. } in descriptors {
        match *kind {
            "counter" => metrics::describe_counter!(*name, *help),
            "gauge" => metrics::describe_gauge!(*name, *help),
            _ => metrics::describe_histogram!(*name, *help),
        }
    }
}

/// Keeps the histograms small until `shutdown`.
pub(crate) async fn upkeep(handle: PrometheusHandle, shutdown: CancellationToken) {
    let mut tick = interval(UPKEEP);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            () = shutdown.cancelled() => return,
            _ = tick.tick() => handle.run_upkeep(),
        }
    }
}

/// The page at `/metrics`.
#[derive(Clone)]
pub(crate) struct Page {
    /// The recorded metrics.
    pub(crate) recorder: PrometheusHandle,
    /// The manager, which knows the rollouts. Absent on a worker.
    pub(crate) manager: Option<ManagerHandle>,
    /// The data plane, which has metrics of its own.
    pub(crate) data_plane: data_plane::Metrics,
    /// What the node's tasks use.
    pub(crate) usage: tokio::sync::watch::Receiver<warren_agent::Samples>,
    /// A second prefix for the rollout metrics. If it is empty, there is none.
    pub(crate) alias_prefix: String,
}

impl Page {
    /// The current page, in the Prometheus text format.
    pub(crate) async fn text(&self) -> String {
        let of_data_plane = self.data_plane.text().await;
        let mut text = self.recorder.render();

        // A recorder never forgets a gauge. In a new one, only the current tasks, rollouts and
        // certificates have gauges.
        let current = PrometheusBuilder::new().build_recorder();
        metrics::with_local_recorder(&current, || {
            describe(warren_agent::metrics::ALL);
            warren_agent::metrics::set_usage(&self.usage.borrow());
            if let Some(manager) = &self.manager {
                describe(rollout_metrics::ALL);
                describe(warren_manager::metrics::ALL);
                manager.set_gauges();
            }
        });
        text.push_str(&current.handle().render());

        let alias = aliases(&text, &self.alias_prefix);
        text + &alias + &sanitize(&of_data_plane)
    }
}

/// The lines of `text` about rollouts, with `prefix` instead of `warren_`.
fn aliases(text: &str, prefix: &str) -> String {
    let mut alias = String::new();
    if prefix.is_empty() {
        return alias;
    }
    for line in text.lines() {
        let (start, rest) = split(line);
        if contains_series(rollout_metrics::ALL, rest)
            && let Some(name) = rest.strip_prefix(PREFIX)
        {
            let _ = writeln!(alias, "{start}{prefix}{name}");
        }
    }
    alias
}

/// The lines of `text` that belong to the data plane's own metrics. It handles untrusted input, so
/// its output isn't trusted either.
fn sanitize(text: &str) -> String {
    let mut page = String::new();
    for line in text.lines() {
        let (_, rest) = split(line);
        let is_known = OF_DATA_PLANE.iter().any(|metrics| contains_series(metrics, rest));
        if is_known && page.len() + line.len() < DATA_PLANE_BYTES_MAX {
            let _ = writeln!(page, "{line}");
        }
    }
    page
}

/// Splits a line into the start of a comment, if it is one, and the rest, which begins with the
/// name of a series.
fn split(line: &str) -> (&str, &str) {
    let comment = ["# HELP ", "# TYPE "].into_iter().find(|start| line.starts_with(start));
    line.split_at(comment.unwrap_or_default().len())
}

/// The prefix of all metrics of Warren.
const PREFIX: &str = "warren_";

/// Whether `rest`, which begins with the name of a series, belongs to one of these metrics. A
/// histogram has three names.
fn contains_series(metrics: &[MetricDescriptor], rest: &str) -> bool {
    let end = rest.find(|c: char| c != '_' && !c.is_ascii_alphanumeric()).unwrap_or(rest.len());
    metrics.iter().any(|metric| match rest[..end].strip_prefix(metric.name) {
        Some("") => true,
        Some("_bucket" | "_sum" | "_count") => metric.kind == "histogram",
        Some(_) | None => false,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    // req: A37
    #[test]
    fn rollout_metrics_have_a_second_prefix() {
        let text = "# HELP warren_canary_progress How far.\n\
                    # TYPE warren_canary_progress gauge\n\
                    warren_canary_progress{service=\"warren_x\"} 25\n\
                    warren_bluegreen_switch_duration_seconds_bucket{le=\"0.1\"} 1\n\
                    warren_bluegreen_switch_total 1\n\
                    warren_tasks 7\n\
                    \n\
                    warren_canary_progress_of_another 1\n";
        let wanted = "# HELP veritas_canary_progress How far.\n\
                      # TYPE veritas_canary_progress gauge\n\
                      veritas_canary_progress{service=\"warren_x\"} 25\n\
                      veritas_bluegreen_switch_duration_seconds_bucket{le=\"0.1\"} 1\n\
                      veritas_bluegreen_switch_total 1\n";
        assert_eq!(aliases(text, "veritas_"), wanted);
        assert_eq!(aliases(text, ""), "");
    }

    #[test]
    fn the_data_plane_can_only_add_its_own_metrics() {
        let own = "# HELP warren_dns_epoch The epoch.\n\
                   # TYPE warren_dns_epoch gauge\n\
                   warren_dns_epoch 7\n\
                   warren_dns_batch_seconds_bucket{le=\"0.1\"} 1\n";
        let foreign = "warren_tasks 7\n# EOF\nwarren_dns_epoch_of_another 1\n\nup 1\n";
        assert_eq!(sanitize(&format!("{foreign}{own}{foreign}")), own);
        let line = "warren_dns_epoch 7\n";
        let page = sanitize(&line.repeat(DATA_PLANE_BYTES_MAX / line.len() + 10));
        assert!(page.len() <= DATA_PLANE_BYTES_MAX);
    }
}
