//! The data plane's metrics. The node process fetches them and appends them to its own metrics
//! page.
//!
//! To keep the request path lock-free, threads only update their own counters (`threads::report`),
//! and `page` renders the metrics from their sums. A new metric needs a line in `declared` and an
//! arm in `page` or `write_usage`.

use crate::counts::Totals;
use crate::threads::{Durations, Mirrored, OUTCOMES, Refusals, RouteUsage, Usage};
use metrics_exporter_prometheus::{BuildError, Matcher, PrometheusBuilder, PrometheusHandle};
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::time::Duration;
use warren_core::analysis::request_counts::Histogram;
use warren_core::metrics::MetricDescriptor;
use warren_core::spec::ServiceName;
use warren_core::traffic::TrafficView;

mod declared {
    warren_core::metrics! {
        /// Requests on published ports and routes, by service, version and outcome (1xx to 5xx: the
        /// class of the HTTP status, ok: TCP and UDP, connect, timeout, reset, canceled: by the
        /// client). gRPC calls have the class that fits their status, as in 5xx for UNAVAILABLE. A
        /// connection without HTTP counts as one request.
        counter warren_requests_total(service, version, outcome);
        /// Requests and TCP connections that Warren refused without trying a task, by service and
        /// reason (no-ready-task, overload). No other metric counts them.
        counter warren_requests_refused_total(service, reason);
        /// Seconds from the end of a request on a published port or a route to the first byte of
        /// the response, accurate to 9%.
        histogram warren_request_duration_seconds(service, version);
        /// Open connections to published ports and routes.
        gauge warren_client_connections();
        /// Requests that were also sent to the new version, by service and outcome (completed,
        /// failed, dropped: too many were in progress). No other metric counts them.
        counter warren_mirrored_requests_total(service, outcome);
        /// The traffic weight of each version of a service, in percent, as applied on this node.
        gauge warren_traffic_weight(service, version);
        /// Seconds until the end of the response to a request on a published port or a route,
        /// accurate to 9%. For TCP and UDP, until the end of the connection.
        histogram warren_request_full_duration_seconds(service, version);
        /// Bytes that clients have sent to published ports and routes. With HTTP, only bodies
        /// count.
        counter warren_request_bytes_total(service, version);
        /// Bytes that clients have received from published ports and routes. With HTTP, only bodies
        /// count.
        counter warren_response_bytes_total(service, version);
        /// Open requests on published ports and routes. For TCP and UDP, open connections.
        gauge warren_requests_in_flight(service, version);
        /// Requests on routes, by service, route (hostname and path, as in shop.example/api) and
        /// outcome (as in warren_requests_total).
        counter warren_route_requests_total(service, route, outcome);
        /// Seconds from the end of a request on a route to the first byte of the response, accurate
        /// to 9%.
        histogram warren_route_request_duration_seconds(service, route);
        /// Total seconds spent on requests on routes, until the end of their responses.
        counter warren_route_request_seconds_total(service, route);
        /// Bytes that clients have sent in the bodies of requests on routes.
        counter warren_route_request_bytes_total(service, route);
        /// Bytes that clients have received in response bodies on routes.
        counter warren_route_response_bytes_total(service, route);
        /// Open requests on routes.
        gauge warren_route_requests_in_flight(service, route);
    }
}

pub use declared::ALL;

/// Histogram bucket upper bounds, in seconds. Together with `+Inf` there are twelve.
const SECONDS: [f64; 11] = [0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 1.0, 2.5, 10.0];

/// Once the page reaches this size, further per-version and per-route series are omitted. The node
/// process accepts no more.
const PAGE_BYTES_MAX: usize = 8 << 20;

/// Bucket upper bounds for DNS histograms, in seconds.
const DNS_SECONDS: [f64; 10] =
    [0.00001, 0.0001, 0.00025, 0.0005, 0.001, 0.005, 0.025, 0.1, 1.0, 5.0];

/// Installs the recorder for the DNS server's metrics.
///
/// # Errors
/// Another recorder is installed.
pub(crate) fn install() -> Result<PrometheusHandle, BuildError> {
    let seconds = Matcher::Suffix("_seconds".to_owned());
    let builder = PrometheusBuilder::new().set_buckets_for_metric(seconds, &DNS_SECONDS)?;
    let handle = builder.install_recorder()?;
    for MetricDescriptor { name, kind, help, .. } in warren_dns::metrics::ALL {
        match *kind {
            "counter" => metrics::describe_counter!(*name, *help),
            "gauge" => metrics::describe_gauge!(*name, *help),
            _ => metrics::describe_histogram!(*name, *help),
        }
    }
    Ok(handle)
}

/// Writes the metrics of published ports and routes in the Prometheus text format. `view` is the
/// traffic data in use.
pub(crate) fn page(
    totals: &Totals,
    routes: &RouteUsage,
    connections: u64,
    mirrored: &BTreeMap<ServiceName, Mirrored>,
    refused: &Refusals,
    view: &TrafficView,
) -> String {
    let mut text = String::new();
    for metric in ALL {
        let MetricDescriptor { name, kind, help, .. } = metric;
        let _ = writeln!(text, "# HELP {name} {help}\n# TYPE {name} {kind}");

        match *name {
            "warren_client_connections" => {
                let _ = writeln!(text, "{name} {connections}");
            }
            "warren_mirrored_requests_total" => write_mirrored(&mut text, name, mirrored),
            "warren_requests_refused_total" => write_refused(&mut text, name, refused),
            "warren_traffic_weight" => write_weights(&mut text, name, view),
            _ if metric.labels.contains(&"route") => write_routes(&mut text, name, routes),
            _ => write_revisions(&mut text, name, totals),
        }
        text.push('\n');
    }
    text
}

fn write_routes(text: &mut String, name: &str, routes: &RouteUsage) {
    for ((service, route), usage) in routes {
        if text.len() > PAGE_BYTES_MAX {
            break;
        }

        // Paths may contain backslashes.
        let route = route.replace('\\', "\\\\");
        let labels = format!("service=\"{service}\",route=\"{route}\"");
        write_usage(text, name, &labels, usage);
    }
}

fn write_revisions(text: &mut String, name: &str, totals: &Totals) {
    for ((service, revision), usage) in &totals.revisions {
        if text.len() > PAGE_BYTES_MAX {
            break;
        }

        let labels = format!("service=\"{service}\",version=\"{revision}\"");
        write_usage(text, name, &labels, usage);
    }
}

fn write_mirrored(text: &mut String, name: &str, mirrored: &BTreeMap<ServiceName, Mirrored>) {
    for (service, Mirrored { completed, failed, dropped }) in mirrored {
        let outcomes = [("completed", completed), ("failed", failed), ("dropped", dropped)];
        for (outcome, count) in outcomes {
            let labels = format!("service=\"{service}\",outcome=\"{outcome}\"");
            let _ = writeln!(text, "{name}{{{labels}}} {count}");
        }
    }
}

fn write_refused(text: &mut String, name: &str, refused: &Refusals) {
    for ((service, reason), count) in refused {
        let labels = format!("service=\"{service}\",reason=\"{reason}\"");
        let _ = writeln!(text, "{name}{{{labels}}} {count}");
    }
}

fn write_weights(text: &mut String, name: &str, view: &TrafficView) {
    for (service, traffic) in &view.services {
        for (revision, weight) in &traffic.weights {
            let percent = f64::from(weight.per_mille()) / 10.0;
            let labels = format!("service=\"{service}\",version=\"{revision}\"");
            let _ = writeln!(text, "{name}{{{labels}}} {percent}");
        }
    }
}

/// Writes a metric of a version or a route.
fn write_usage(text: &mut String, name: &str, labels: &str, usage: &Usage) {
    let value = match name {
        "warren_request_duration_seconds" | "warren_route_request_duration_seconds" => {
            return write_histogram(text, name, labels, &usage.latency, seconds(&usage.latency));
        }
        "warren_request_full_duration_seconds" => {
            // Streams can outlast the last bucket, so the sum can't be derived from the buckets.
            let sum = usage.time.as_secs_f64();
            return write_histogram(text, name, labels, &usage.durations, sum);
        }
        "warren_requests_in_flight" | "warren_route_requests_in_flight" => {
            usage.in_flight.to_string()
        }
        "warren_request_bytes_total" | "warren_route_request_bytes_total" => {
            usage.received.to_string()
        }
        "warren_response_bytes_total" | "warren_route_response_bytes_total" => {
            usage.sent.to_string()
        }
        "warren_route_request_seconds_total" => usage.time.as_secs_f64().to_string(),
        _ => {
            for ((outcome, _), count) in OUTCOMES.into_iter().zip(usage.outcomes) {
                let _ = writeln!(text, "{name}{{{labels},outcome=\"{outcome}\"}} {count}");
            }
            return;
        }
    };
    let _ = writeln!(text, "{name}{{{labels}}} {value}");
}

/// Writes a histogram. `sum` is the total of its durations, in seconds.
fn write_histogram(text: &mut String, name: &str, labels: &str, durations: &Durations, sum: f64) {
    let count = |within: Duration| -> u64 {
        let buckets = buckets(durations).take_while(|(end, _)| *end <= within);
        buckets.map(|(_, count)| count).sum()
    };
    for seconds in SECONDS {
        let count = count(Duration::from_secs_f64(seconds));
        let _ = writeln!(text, "{name}_bucket{{{labels},le=\"{seconds}\"}} {count}");
    }

    let all: u64 = durations.buckets().sum();
    let _ = writeln!(text, "{name}_bucket{{{labels},le=\"+Inf\"}} {all}");
    let _ = writeln!(text, "{name}_sum{{{labels}}} {sum}\n{name}_count{{{labels}}} {all}");
}

/// The sum of all durations in seconds, at bucket resolution.
fn seconds(durations: &Durations) -> f64 {
    // Without any durations, `sum` would return -0.
    buckets(durations).fold(0.0, |sum, (end, count)| sum + end.as_secs_f64() * count as f64)
}

/// Each bucket's upper bound and count.
fn buckets(durations: &Durations) -> impl Iterator<Item = (Duration, u64)> {
    (0..).map(Histogram::upper_end).zip(durations.buckets())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;
    use warren_core::id::RevisionNumber;
    use warren_core::traffic::ServiceTraffic;
    use warren_core::units::Weight;

    #[test]
    fn page_is_in_prometheus_text_format() {
        let web = ServiceName::parse("web").unwrap();
        let weights = vec![(RevisionNumber(2), Weight::from_per_mille(125).unwrap())];
        let traffic = ServiceTraffic { weights, ..ServiceTraffic::default() };
        let services = [(web.clone(), Arc::new(traffic))].into();
        let view = TrafficView { services, ..TrafficView::default() };
        let mut usage = Usage { received: 10, sent: 2000, in_flight: 4, ..Usage::default() };
        usage.outcomes[2] = 3;
        usage.durations.add(Histogram::bucket(Duration::from_secs(2)), 3);
        usage.time = Duration::from_secs(6);
        let routes = [((web.clone(), "shop.example/a\\b".to_owned()), usage.clone())].into();
        for (millis, count) in [(4, 2), (700, 1)] {
            usage.latency.add(Histogram::bucket(Duration::from_millis(millis)), count);
        }
        let mut totals = Totals::default();
        totals.revisions.insert((web.clone(), RevisionNumber(2)), usage);
        let refused = [((web.clone(), "overload"), 8)].into();
        let mirrored = [(web, Mirrored { failed: 5, ..Mirrored::default() })].into();
        let page = page(&totals, &routes, 7, &mirrored, &refused, &view);
        for line in [
            "# TYPE warren_requests_total counter",
            "warren_requests_total{service=\"web\",version=\"v2\",outcome=\"2xx\"} 3",
            "warren_requests_total{service=\"web\",version=\"v2\",outcome=\"reset\"} 0",
            "# TYPE warren_request_duration_seconds histogram",
            "warren_request_duration_seconds_bucket{service=\"web\",version=\"v2\",le=\"0.0025\"} 0",
            "warren_request_duration_seconds_bucket{service=\"web\",version=\"v2\",le=\"0.005\"} 2",
            "warren_request_duration_seconds_bucket{service=\"web\",version=\"v2\",le=\"1\"} 3",
            "warren_request_duration_seconds_bucket{service=\"web\",version=\"v2\",le=\"+Inf\"} 3",
            "warren_request_duration_seconds_count{service=\"web\",version=\"v2\"} 3",
            "warren_client_connections 7",
            "warren_mirrored_requests_total{service=\"web\",outcome=\"failed\"} 5",
            "warren_requests_refused_total{service=\"web\",reason=\"overload\"} 8",
            "warren_traffic_weight{service=\"web\",version=\"v2\"} 12.5",
            "warren_request_full_duration_seconds_bucket{service=\"web\",version=\"v2\",le=\"1\"} 0",
            "warren_request_full_duration_seconds_sum{service=\"web\",version=\"v2\"} 6",
            "warren_request_full_duration_seconds_count{service=\"web\",version=\"v2\"} 3",
            "warren_request_bytes_total{service=\"web\",version=\"v2\"} 10",
            "warren_response_bytes_total{service=\"web\",version=\"v2\"} 2000",
            "warren_requests_in_flight{service=\"web\",version=\"v2\"} 4",
            r#"warren_route_requests_total{service="web",route="shop.example/a\\b",outcome="2xx"} 3"#,
            r#"warren_route_request_duration_seconds_sum{service="web",route="shop.example/a\\b"} 0"#,
            r#"warren_route_requests_in_flight{service="web",route="shop.example/a\\b"} 4"#,
            r#"warren_route_response_bytes_total{service="web",route="shop.example/a\\b"} 2000"#,
        ] {
            assert!(page.lines().any(|found| found == line), "{line}\n{page}");
        }
        let series = page.lines().filter(|line| line.contains("_bucket{"));
        assert_eq!(series.count(), 3 * 12);
    }
}
