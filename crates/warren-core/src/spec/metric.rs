//! Metrics of a service: where they come from, and which values are bad. During a rollout, Warren
//! measures them for the new revision.

use super::form::{As, is_unset};
use crate::spec::{Amount, FailureAction, FieldError, HookUrl, SPAN_MAX, ScrapeTarget};
use crate::units::Span;
use crate::variants::unknown_variant;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;
use strum::{Display, EnumIter, EnumString, VariantNames};

/// The minimum window and interval. Proxies report every 2 s, and each measurement is a log entry.
pub const METRIC_SPAN_MIN: Duration = Duration::from_secs(10);
/// The maximum window. The leader keeps all counts of a window in its memory.
pub const METRIC_WINDOW_MAX: Duration = Duration::from_secs(900);

/// The minimum blind limit. A metrics server may take a minute to restart.
const BLIND_LIMIT_MIN: Duration = Duration::from_secs(120);

/// Where a metric comes from. As text: `proxy`, `container`, `gpu`, `scrape`, `scrape=PORT/PATH`,
/// `prometheus`, `prometheus=URL` or `webhook=URL`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MetricSource {
    /// The requests that proxies forward. The query is a [`RequestMetric`].
    Proxy,
    /// The runtime of the node that runs a task. The query is a [`ContainerMetric`].
    Container,
    /// The GPUs that a task uses. The query is a [`GpuMetric`].
    Gpu,
    /// The metrics that each task exposes in the Prometheus text format. The query is an
    /// [`Expression`](crate::analysis::checks::Expression), such as `sum(rate(jobs_total))`. It has
    /// no range selectors such as `[5m]`.
    Scrape(ScrapeTarget),
    /// A Prometheus server: this one, or the one in the configuration of the managers. The query is
    /// in PromQL.
    Prometheus(Option<HookUrl>),
    /// A webhook that responds with JSON. The query is a JSON pointer to a number.
    Webhook(HookUrl),
}

/// A metric of the requests that proxies forward.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[derive(Display, EnumString, VariantNames)]
#[strum(serialize_all = "snake_case", parse_err_ty = String, parse_err_fn = unknown_variant::<Self>)]
pub enum RequestMetric {
    /// The fraction of requests that failed because of the task.
    ErrorRate,
    /// The fraction of all other requests.
    SuccessRate,
    /// Requests per second.
    RequestRate,
    /// The median (p50) latency.
    LatencyP50,
    /// The 95th percentile latency.
    LatencyP95,
    /// The 99th percentile latency.
    LatencyP99,
}

/// A metric that a node's runtime reports for a task.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[derive(Display, EnumString, VariantNames)]
#[strum(serialize_all = "snake_case", parse_err_ty = String, parse_err_fn = unknown_variant::<Self>)]
pub enum ContainerMetric {
    /// CPU usage as a fraction of the limit or, without one, of the node's CPU.
    Cpu,
    /// Memory usage as a fraction of the limit or, without one, of the node's memory.
    Memory,
    /// How often the task was restarted in place.
    Restarts,
    /// How many of the task's processes were OOM-killed.
    OomKills,
}

/// A metric of the GPUs that a task uses.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[derive(Display, EnumString, VariantNames)]
#[strum(parse_err_ty = String, parse_err_fn = unknown_variant::<Self>)]
pub enum GpuMetric {
    /// The utilization of the busiest GPU.
    #[strum(serialize = "gpu_use")]
    Use,
    /// The fraction of memory in use on the fullest GPU.
    #[strum(serialize = "gpu_memory")]
    Memory,
}

/// How a threshold bounds a metric: absolutely, or relative to the stable revision.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[derive(Display, EnumIter, EnumString, VariantNames)]
#[strum(serialize_all = "snake_case", parse_err_ty = String, parse_err_fn = unknown_variant::<Self>)]
pub enum Bound {
    /// The highest good value.
    Max,
    /// The lowest good value.
    Min,
    /// The highest good multiple of the stable revision's value.
    RatioMax,
    /// The lowest good multiple of the stable revision's value.
    RatioMin,
    /// The highest good difference from the stable revision's value.
    DeltaMax,
    /// The lowest good difference from the stable revision's value.
    DeltaMin,
}

impl Bound {
    /// Whether higher values are the bad ones.
    #[must_use]
    pub const fn is_max(self) -> bool {
        match self {
            Self::Max | Self::RatioMax | Self::DeltaMax => true,
            Self::Min | Self::RatioMin | Self::DeltaMin => false,
        }
    }

    /// Whether the threshold compares both revisions.
    #[must_use]
    pub const fn compares(self) -> bool {
        match self {
            Self::Max | Self::Min => false,
            Self::RatioMax | Self::RatioMin | Self::DeltaMax | Self::DeltaMin => true,
        }
    }

    /// What is wrong with a value beyond the threshold, as in `above 1%`.
    #[must_use]
    pub fn beyond(self, limit: Amount) -> String {
        match self {
            Self::Max => format!("above {limit}"),
            Self::Min => format!("below {limit}"),
            Self::RatioMax => format!("above {limit} times the stable version"),
            Self::RatioMin => format!("below {limit} times the stable version"),
            Self::DeltaMax => format!("above the stable version plus {limit}"),
            Self::DeltaMin => format!("below the stable version plus {limit}"),
        }
    }
}

/// The thresholds of one metric. All of them must hold.
pub type Limits = BTreeMap<Bound, Amount>;

/// The warning and critical thresholds of a metric.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct MetricLimits {
    /// Thresholds beyond which a value is only reported, such as `{max: 0.5%}`.
    #[serde(default, skip_serializing_if = "is_unset")]
    pub warning: Limits,
    /// Thresholds beyond which a measurement fails. `max` and `min` bound the value itself;
    /// `ratio_max`, `ratio_min`, `delta_max` and `delta_min` compare it with the stable version's.
    #[serde(default, skip_serializing_if = "is_unset")]
    pub critical: Limits,
}

impl MetricLimits {
    /// These thresholds, except those that `other` replaces. It replaces all warnings, or all
    /// critical thresholds, or both.
    #[must_use]
    pub fn replaced_by(&self, other: &Self) -> Self {
        let choose = |new: &Limits, old: &Limits| if new.is_empty() { old } else { new }.clone();
        Self {
            warning: choose(&other.warning, &self.warning),
            critical: choose(&other.critical, &self.critical),
        }
    }
}

/// The confidence that a measurement needs before it counts as good. Only a request metric can be
/// uncertain.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[derive(Display, EnumIter, EnumString, VariantNames)]
#[strum(serialize_all = "kebab-case", parse_err_ty = String, parse_err_fn = unknown_variant::<Self>)]
pub enum Confidence {
    /// The measured value is good, and there were enough requests. The default.
    #[default]
    Point,
    /// The requests show with 95% confidence that the true value is good.
    Proven,
}

/// How a metric is measured, and what happens without a result.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Measuring {
    /// The time between two measurements, at least `10s`.
    #[serde(with = "As::<Span>")]
    pub interval: Duration,
    /// How far back a measurement looks, from `10s` to `15m`.
    #[serde(with = "As::<Span>")]
    pub window: Duration,
    /// With fewer requests, a value doesn't count as good.
    pub min_requests: u32,
    /// `point` accepts the measured value; `proven` needs enough requests for 95% confidence.
    pub confidence: Confidence,
    /// The number of consecutive failed measurements after which the metric fails. Twice as many in
    /// one step also fail it.
    pub failures: u32,
    /// What happens at a gate with too little data: `pause`, `rollback` or `continue`.
    pub on_no_data: FailureAction,
    /// What happens at a gate if the source keeps failing.
    pub on_error: FailureAction,
    /// How long the source may be unavailable before a rollout that waits for the metric fails. At
    /// least `2m`.
    #[serde(with = "As::<Span>")]
    pub blind_limit: Duration,
}

impl Default for Measuring {
    fn default() -> Self {
        Self {
            interval: Duration::from_secs(60),
            window: Duration::from_secs(60),
            min_requests: 50,
            confidence: Confidence::Point,
            failures: 2,
            on_no_data: FailureAction::Pause,
            on_error: FailureAction::Pause,
            blind_limit: Duration::from_secs(900),
        }
    }
}

impl Measuring {
    pub(super) fn check(&self) -> Result<(), FieldError> {
        let refuse = |field: &str, problem: String| Err(FieldError::new(field, problem));
        let min = METRIC_SPAN_MIN.as_secs();
        if self.interval < METRIC_SPAN_MIN || self.interval > SPAN_MAX {
            return refuse("interval", format!("write {min}s or more"));
        }
        if self.window < METRIC_SPAN_MIN || self.window > METRIC_WINDOW_MAX {
            let max = METRIC_WINDOW_MAX.as_secs() / 60;
            return refuse("window", format!("write {min}s to {max}m"));
        }

        if self.failures == 0 {
            return refuse("failures", "0 would fail every version: write 1 or more".to_owned());
        }
        if self.blind_limit < BLIND_LIMIT_MIN || self.blind_limit > SPAN_MAX {
            let min = BLIND_LIMIT_MIN.as_secs() / 60;
            return refuse("blind_limit", format!("write {min}m or more"));
        }
        Ok(())
    }
}

/// Per-metric overrides. An absent field inherits the analysis's default.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct MeasuringChanges {
    /// Overrides `analysis.defaults.interval`.
    #[serde(with = "As::<Option<Span>>", default, skip_serializing_if = "is_unset")]
    pub interval: Option<Duration>,
    /// Overrides `analysis.defaults.window`.
    #[serde(with = "As::<Option<Span>>", default, skip_serializing_if = "is_unset")]
    pub window: Option<Duration>,
    /// Overrides `analysis.defaults.min_requests`.
    #[serde(default, skip_serializing_if = "is_unset")]
    pub min_requests: Option<u32>,
    /// Overrides `analysis.defaults.confidence`.
    #[serde(default, skip_serializing_if = "is_unset")]
    pub confidence: Option<Confidence>,
    /// Overrides `analysis.defaults.failures`.
    #[serde(default, skip_serializing_if = "is_unset")]
    pub failures: Option<u32>,
    /// Overrides `analysis.defaults.on_no_data`.
    #[serde(default, skip_serializing_if = "is_unset")]
    pub on_no_data: Option<FailureAction>,
    /// Overrides `analysis.defaults.on_error`.
    #[serde(default, skip_serializing_if = "is_unset")]
    pub on_error: Option<FailureAction>,
    /// Overrides `analysis.defaults.blind_limit`.
    #[serde(with = "As::<Option<Span>>", default, skip_serializing_if = "is_unset")]
    pub blind_limit: Option<Duration>,
}

impl From<&Measuring> for MeasuringChanges {
    /// Changes that set every field.
    fn from(measuring: &Measuring) -> Self {
        Self {
            interval: Some(measuring.interval),
            window: Some(measuring.window),
            min_requests: Some(measuring.min_requests),
            confidence: Some(measuring.confidence),
            failures: Some(measuring.failures),
            on_no_data: Some(measuring.on_no_data),
            on_error: Some(measuring.on_error),
            blind_limit: Some(measuring.blind_limit),
        }
    }
}

impl MeasuringChanges {
    /// How the metric is measured, if `all` are the settings of the whole analysis.
    #[must_use]
    pub fn over(&self, all: &Measuring) -> Measuring {
        Measuring {
            interval: self.interval.unwrap_or(all.interval),
            window: self.window.unwrap_or(all.window),
            min_requests: self.min_requests.unwrap_or(all.min_requests),
            confidence: self.confidence.unwrap_or(all.confidence),
            failures: self.failures.unwrap_or(all.failures),
            on_no_data: self.on_no_data.unwrap_or(all.on_no_data),
            on_error: self.on_error.unwrap_or(all.on_error),
            blind_limit: self.blind_limit.unwrap_or(all.blind_limit),
        }
    }
}

impl MetricSource {
    /// Whether the leader queries a server for the metric.
    #[must_use]
    pub const fn is_server(&self) -> bool {
        match self {
            Self::Prometheus(_) | Self::Webhook(_) => true,
            Self::Proxy | Self::Container | Self::Gpu | Self::Scrape(_) => false,
        }
    }
}

impl FromStr for MetricSource {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (kind, location) =
            text.split_once('=').map_or((text, None), |(kind, location)| (kind, Some(location)));
        match (kind, location) {
            ("proxy", None) => Ok(Self::Proxy),
            ("container", None) => Ok(Self::Container),
            ("gpu", None) => Ok(Self::Gpu),
            ("scrape", None) => Ok(Self::Scrape(ScrapeTarget::default())),
            ("scrape", Some(location)) => location.parse().map(Self::Scrape),
            ("prometheus", None) => Ok(Self::Prometheus(None)),
            ("prometheus", Some(url)) => HookUrl::parse(url).map(|url| Self::Prometheus(Some(url))),
            ("webhook", Some(url)) => HookUrl::parse(url).map(Self::Webhook),
            (_, _) => Err(format!(
                "{text:?} is not valid: write proxy, container, gpu, scrape=PORT/PATH, prometheus or webhook=URL"
            )),
        }
    }
}

impl fmt::Display for MetricSource {
    /// The inverse of [`FromStr`].
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Proxy => f.write_str("proxy"),
            Self::Container => f.write_str("container"),
            Self::Gpu => f.write_str("gpu"),
            Self::Scrape(target) if *target == ScrapeTarget::default() => f.write_str("scrape"),
            Self::Scrape(target) => write!(f, "scrape={target}"),
            Self::Prometheus(None) => f.write_str("prometheus"),
            Self::Prometheus(Some(url)) => write!(f, "prometheus={url}"),
            Self::Webhook(url) => write!(f, "webhook={url}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sources_round_trip() {
        for text in [
            "proxy",
            "container",
            "gpu",
            "scrape",
            "scrape=9100/metrics",
            "scrape=/stats?all=1",
            "prometheus",
            "prometheus=http://prometheus:9090",
            "webhook=https://checks.example/score",
        ] {
            assert_eq!(text.parse::<MetricSource>().unwrap().to_string(), text);
        }
        assert_eq!(
            "scrape=9100".parse::<MetricSource>().unwrap().to_string(),
            "scrape=9100/metrics"
        );
        for wrong in
            ["", "proxi", "scrape=", "scrape=0", "scrape=http", "webhook", "webhook=ftp://a"]
        {
            assert!(wrong.parse::<MetricSource>().is_err(), "{wrong}");
        }
    }
}
