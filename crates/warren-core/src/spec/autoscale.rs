//! The autoscaling settings of a service. The rule is in [`crate::autoscale`].

use super::form::{As, Percent, is_unset, seconds};
use super::require::{Checked, at_least, require};
use super::{
    Amount, FieldError, FileName, Measuring, MetricCheck, MetricName, MetricSource, Mode,
    MountKind, REPLICAS_MAX, ServiceSpec,
};
use crate::analysis::checks::TASKS_MAX;
use crate::units::Span;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The limits and targets of autoscaling. The target that needs the most tasks decides.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Autoscale {
    /// The minimum number of tasks.
    #[schemars(range(min = 1, max = REPLICAS_MAX))]
    pub min: u32,
    /// The maximum number of tasks.
    #[schemars(range(min = 1, max = REPLICAS_MAX))]
    pub max: u32,
    /// The target CPU usage, as a percentage of `resources.cpus`, or else of
    /// `resources.reserve_cpus`.
    #[serde(default, with = "As::<Option<Percent>>", skip_serializing_if = "is_unset")]
    #[schemars(with = "Option<Percent>")]
    pub cpu: Option<u8>,
    /// The target memory usage, as a percentage of `resources.memory`.
    #[serde(default, with = "As::<Option<Percent>>", skip_serializing_if = "is_unset")]
    #[schemars(with = "Option<Percent>")]
    pub memory: Option<u8>,
    /// The target number of requests per second and task.
    #[serde(default, skip_serializing_if = "is_unset")]
    pub requests: Option<Amount>,
    /// The target number of open requests and connections per task.
    #[serde(default, skip_serializing_if = "is_unset")]
    pub concurrency: Option<Amount>,
    /// A metric of your own that grows with the load, such as the length of a queue.
    #[serde(default, skip_serializing_if = "is_unset")]
    pub metric: Option<ScaleMetric>,
    /// How long the load must stay lower before tasks are removed.
    #[serde(default = "seconds::<300>", with = "As::<Span>")]
    pub down_after: Duration,
}

/// A metric for the whole service, and how much of it one task can handle.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ScaleMetric {
    /// `prometheus`, `prometheus=URL`, `webhook=URL`, `scrape` or `scrape=PORT/PATH`.
    pub source: MetricSource,
    /// A PromQL expression, or a JSON pointer into a webhook's response.
    pub query: String,
    /// The secret that a Prometheus server or a webhook gets in the header `Authorization`.
    #[serde(default, skip_serializing_if = "is_unset")]
    pub secret: Option<FileName>,
    /// The target value per task.
    pub per_task: Amount,
}

impl Autoscale {
    /// Whether a target needs the counts of proxies.
    #[must_use]
    pub const fn needs_counts(&self) -> bool {
        self.requests.is_some() || self.concurrency.is_some()
    }
}

impl ServiceSpec {
    /// The custom metric that it scales by, in the form of a rollout's metrics.
    #[must_use]
    pub fn scale_check(&self) -> Option<MetricCheck> {
        let ScaleMetric { source, query, secret, .. } = self.autoscale.as_ref()?.metric.clone()?;
        let name = MetricName::parse("autoscale").ok()?;
        Some(MetricCheck { secret, ..MetricCheck::new(name, source, query) })
    }

    /// The maximum number of replicas, whether fixed or set by its autoscaler. 0 for a mode without
    /// replicas.
    pub(crate) fn replicas_max(&self) -> u32 {
        let limit = self.autoscale.as_ref().map(|autoscale| autoscale.max);
        limit.or_else(|| self.mode.replicas()).unwrap_or_default()
    }

    /// Gives an autoscaled spec the number of tasks that the service has now, within its own
    /// limits. Unless `is_fixed` by a user, who may exceed them.
    pub(crate) fn keep_replicas(&mut self, current: Option<u32>, is_fixed: bool) {
        let Some(Autoscale { min, max, .. }) = self.autoscale else { return };
        let count = current.unwrap_or(min);
        self.mode =
            Mode::Replicated { replicas: if is_fixed { count } else { count.max(min).min(max) } };
    }

    pub(super) fn check_autoscale(&self) -> Checked {
        let Some(autoscale) = &self.autoscale else { return Ok(()) };

        let is_replicated = matches!(self.mode, Mode::Replicated { .. });
        require("", is_replicated, || "only a replicated service can scale: leave mode out")?;
        let has_volume =
            self.template.mounts.iter().any(|mount| {
                matches!(mount.kind, MountKind::Volume(_) | MountKind::VolumePerTask(_))
            });
        require("", !has_volume, || "a volume ties tasks to its node: set replicas instead")?;

        require("max", autoscale.max >= autoscale.min, || {
            format!("{} is less than min", autoscale.max)
        })?;
        at_least("down_after", autoscale.down_after, seconds::<10>())?;
        self.check_scale_targets(autoscale)?;
        self.check_scale_metric(autoscale)
    }

    /// Checks that there's a target, and that each one is positive and can be measured.
    fn check_scale_targets(&self, autoscale: &Autoscale) -> Checked {
        let Autoscale { cpu, memory, requests, concurrency, metric, .. } = autoscale;
        let has_target =
            cpu.is_some() || memory.is_some() || autoscale.needs_counts() || metric.is_some();
        require(
            "",
            has_target,
            || "has no target: set cpu, memory, requests, concurrency or metric",
        )?;

        let check_positive =
            |key: &str, target: f64| require(key, target > 0.0, || "must be above 0");
        let resources = self.template.resources;
        if let Some(percent) = cpu {
            check_positive("cpu", f64::from(*percent))?;
            let has_cpus = resources.cpus.or(resources.reserve_cpus).is_some_and(|cpus| cpus.0 > 0);
            require("cpu", has_cpus, || "needs resources.cpus or resources.reserve_cpus")?;
        }
        if let Some(percent) = memory {
            check_positive("memory", f64::from(*percent))?;
            require("memory", resources.memory.is_some(), || "needs resources.memory")?;
        }

        for (key, target) in [("requests", requests), ("concurrency", concurrency)] {
            let Some(target) = target else { continue };
            check_positive(key, target.value())?;
            require(
                key,
                self.is_proxied(),
                || "needs requests through Warren: add a route or a published port",
            )?;
        }

        if let Some(metric) = metric {
            check_positive("metric.per_task", metric.per_task.value())?;
        }
        Ok(())
    }

    /// Checks the source and the query of the custom metric, if there is one.
    fn check_scale_metric(&self, autoscale: &Autoscale) -> Checked {
        let Some(check) = self.scale_check() else { return Ok(()) };

        let is_scraped = matches!(check.source, MetricSource::Scrape(_));
        require(
            "metric.source",
            is_scraped || check.source.is_server(),
            || "write prometheus, webhook or scrape",
        )?;
        require("metric.source", !is_scraped || autoscale.max as usize <= TASKS_MAX, || {
            format!("scrape reads at most {TASKS_MAX} tasks: lower max, or use prometheus")
        })?;

        if let Some(why) = self.obstacle_to(&check.source) {
            return Err(FieldError::new("metric", why));
        }
        check.check_query(&Measuring::default()).map_err(|error| error.within("metric"))
    }
}
