//! A metric that a rollout measures: where its values come from, and which of them are bad.

use super::form::is_unset;
use crate::analysis::promql::Expression;
use crate::spec::READ_EVERY;
use crate::spec::catalogue::built_in_metrics;
use crate::spec::{
    ContainerMetric, FieldError, FileName, GpuMetric, METRIC_QUERY_BYTES_MAX, Measuring,
    MeasuringChanges, MetricLimits, MetricName, MetricSource, RequestMetric, built_in_metric,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::mem::discriminant;
use std::time::Duration;

/// A metric with its thresholds.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct MetricCheck {
    /// A built-in metric such as `error_rate`, or any name together with `source` and `query`.
    pub name: MetricName,
    /// `proxy`, `container`, `gpu`, `scrape`, `scrape=PORT/PATH`, `prometheus`, `prometheus=URL` or
    /// `webhook=URL`. A built-in metric has its own.
    #[schemars(with = "Option<MetricSource>")]
    pub source: MetricSource,
    /// What to ask the source for: the name of a built-in metric, a PromQL expression, or a JSON
    /// pointer into a webhook's response.
    #[serde(default)]
    pub query: String,
    /// The secret that a Prometheus server or a webhook gets in the header `Authorization`.
    #[serde(default, skip_serializing_if = "is_unset")]
    pub secret: Option<FileName>,
    /// Which values are bad.
    #[serde(flatten)]
    pub limits: MetricLimits,
    /// How it is measured.
    #[serde(flatten)]
    pub measuring: MeasuringChanges,
}

impl MetricCheck {
    /// A metric without thresholds.
    #[must_use]
    pub fn new(name: MetricName, source: MetricSource, query: String) -> Self {
        Self {
            name,
            source,
            query,
            secret: None,
            limits: MetricLimits::default(),
            measuring: MeasuringChanges::default(),
        }
    }

    /// A built-in metric.
    ///
    /// # Errors
    /// There is no such metric. The text names those that exist.
    pub fn built_in(name: MetricName) -> Result<Self, String> {
        let Some((source, query)) = built_in_metric(&name) else {
            return Err(format!(
                "Warren has no metric {name}: write one of {}, or say where yours comes from with source and query",
                built_in_metrics().join(", ")
            ));
        };
        Ok(Self::new(name, source, query))
    }

    /// A metric from `source`. It has no query yet, unless there is a built-in metric of this name
    /// for such a source. Without a source, as [`Self::built_in`].
    ///
    /// # Errors
    /// As [`Self::built_in`].
    pub fn of(name: MetricName, source: Option<MetricSource>) -> Result<Self, String> {
        let Some(source) = source else { return Self::built_in(name) };
        // Tasks may expose their metrics on another port.
        let is_same_kind =
            |built_in: &MetricSource| discriminant(built_in) == discriminant(&source);
        let built_in = built_in_metric(&name).filter(|(built_in, _)| is_same_kind(built_in));
        let query = built_in.map(|(_, query)| query).unwrap_or_default();
        Ok(Self::new(name, source, query))
    }

    pub(super) fn check(&self, defaults: &Measuring) -> Result<(), FieldError> {
        self.measuring.over(defaults).check()?;
        self.check_limits(&self.limits)?;
        self.check_query(defaults)
    }

    pub(super) fn check_query(&self, defaults: &Measuring) -> Result<(), FieldError> {
        let refuse = |problem: String| Err(FieldError::new("query", problem));
        if self.query.is_empty() {
            return refuse("say what to measure there".to_owned());
        }
        if self.query.len() > METRIC_QUERY_BYTES_MAX {
            return refuse(format!("longer than {METRIC_QUERY_BYTES_MAX} bytes"));
        }

        let parsed = match &self.source {
            MetricSource::Proxy => self.query.parse::<RequestMetric>().map(drop),
            MetricSource::Container => self.query.parse::<ContainerMetric>().map(drop),
            MetricSource::Gpu => self.query.parse::<GpuMetric>().map(drop),
            MetricSource::Webhook(_) if !self.query.starts_with('/') => {
                Err("write a JSON pointer to the number in the response, as in /score".to_owned())
            }
            MetricSource::Scrape(_) => Expression::parse(&self.query).map(drop),
            MetricSource::Prometheus(_) | MetricSource::Webhook(_) => Ok(()),
        };
        parsed.map_err(|problem| FieldError::new("query", problem))?;

        self.check_window(self.measuring.over(defaults).window)
    }

    /// Checks that nodes sample the tasks often enough to measure the metric over this window.
    pub(super) fn check_window(&self, window: Duration) -> Result<(), FieldError> {
        let MetricSource::Scrape(_) = &self.source else { return Ok(()) };
        let needs_two = Expression::parse(&self.query).is_ok_and(|query| query.reads_counters());
        if needs_two && window < 2 * READ_EVERY {
            let every = READ_EVERY.as_secs();
            let min = 2 * every;
            let problem = format!(
                "{} needs {min}s or more, because nodes read the tasks every {every}s",
                self.name
            );
            return Err(FieldError::new("window", problem));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_metric_error_lists_the_built_in_ones() {
        let name = |text| MetricName::parse(text).unwrap();
        let refused = MetricCheck::built_in(name("eror_rate")).unwrap_err();
        assert!(refused.contains("no metric eror_rate: write one of error_rate, "), "{refused}");
        let known = MetricCheck::built_in(name("latency_p95")).unwrap();
        known.check(&Measuring::default()).unwrap();
        let query = "latency_p96".to_owned();
        let refused = MetricCheck { query, ..known }.check(&Measuring::default()).unwrap_err();
        assert_eq!(refused.field, "query");
    }
}
