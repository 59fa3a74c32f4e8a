//! The units of thresholds. With the wrong unit, a threshold would never be reached:
//! `latency_p95 > 500` means 500 seconds.

use crate::spec::{
    Amount, Bound, ContainerMetric, FieldError, MetricCheck, MetricLimits, MetricSource,
    RequestMetric, Unit,
};

impl MetricCheck {
    /// Checks that `limits` have the unit of the metric, as far as Warren knows it.
    ///
    /// # Errors
    /// The first threshold that does not.
    pub(super) fn check_limits(&self, limits: &MetricLimits) -> Result<(), FieldError> {
        for (list, limits) in [("warning", &limits.warning), ("critical", &limits.critical)] {
            for (bound, limit) in limits {
                let checked = self.check_limit(*bound, *limit);
                checked.map_err(|why| FieldError::new(format!("{list}.{bound}"), why))?;
            }
        }
        Ok(())
    }

    /// Checks that one threshold has the unit of the metric, if that is known.
    ///
    /// # Errors
    /// What is wrong with it, and how to write it.
    pub(super) fn check_limit(&self, bound: Bound, limit: Amount) -> Result<(), String> {
        let Some(unit) = self.unit() else { return Ok(()) };
        let name = &self.name;
        let is_ratio = match bound {
            Bound::RatioMax | Bound::RatioMin => true,
            Bound::Max | Bound::Min | Bound::DeltaMax | Bound::DeltaMin => false,
        };

        if self.query.parse() == Ok(RequestMetric::RequestRate) && bound.compares() {
            return Err(format!(
                "{name} depends on the traffic weight of each version, so it cannot be compared: write max or min"
            ));
        }
        if is_ratio && limit.unit() == Unit::Time {
            return Err(format!("{name} is compared here: write a multiple, as in 1.2"));
        }

        // A ratio has no unit, and 0 is the same in all of them.
        if is_ratio || limit.unit() == unit || limit.value() == 0.0 {
            return Ok(());
        }
        let advice = match unit {
            Unit::Percent => "is a percentage: write the threshold as in 1%",
            Unit::Time => "is a duration: write the threshold as in 500ms",
            Unit::Number => "is a number: write the threshold without a unit",
        };
        Err(format!("{name} {advice}"))
    }

    /// The unit of the metric. `None` if only the user knows it.
    fn unit(&self) -> Option<Unit> {
        let of_requests = |metric: RequestMetric| match metric {
            RequestMetric::ErrorRate | RequestMetric::SuccessRate => Unit::Percent,
            RequestMetric::RequestRate => Unit::Number,
            RequestMetric::LatencyP50 | RequestMetric::LatencyP95 | RequestMetric::LatencyP99 => {
                Unit::Time
            }
        };
        let of_container = |metric: ContainerMetric| match metric {
            ContainerMetric::Cpu | ContainerMetric::Memory => Unit::Percent,
            ContainerMetric::Restarts | ContainerMetric::OomKills => Unit::Number,
        };

        match &self.source {
            MetricSource::Proxy => self.query.parse().ok().map(of_requests),
            MetricSource::Container => self.query.parse().ok().map(of_container),
            MetricSource::Gpu => Some(Unit::Percent),
            MetricSource::Scrape(_) | MetricSource::Prometheus(_) | MetricSource::Webhook(_) => {
                None
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::spec::{Bound, Condition, MetricSettings};

    #[test]
    fn threshold_must_have_the_unit_of_its_metric() {
        let check = |condition: &str| {
            let mut metrics = MetricSettings::default();
            metrics.fail_if(condition.parse::<Condition>().unwrap()).unwrap();
            metrics.check().map_err(|error| error.to_string())
        };
        for right in ["error_rate > 1%", "error_rate > 0", "latency_p95 > 0.5s", "restarts > 2"] {
            check(right).unwrap();
        }
        for (wrong, how) in [
            (
                "error_rate > 1",
                "metrics[0].critical.max: error_rate is a percentage: write the threshold",
            ),
            ("latency_p95 > 500", "latency_p95 is a duration: write the threshold as in 500ms"),
            ("memory > 500ms", "memory is a percentage"),
            ("request_rate < 10%", "request_rate is a number"),
        ] {
            let refused = check(wrong).unwrap_err();
            assert!(refused.contains(how), "{wrong}: {refused}");
        }
    }

    #[test]
    fn rate_that_depends_on_traffic_weight_is_not_compared() {
        let mut metrics = MetricSettings::default();
        metrics.fail_if("request_rate < 10".parse().unwrap()).unwrap();
        let limits = &mut metrics.checks[0].limits.critical;
        limits.insert(Bound::RatioMin, "0.9".parse().unwrap());
        assert!(metrics.check().unwrap_err().problem.contains("cannot be compared"));
    }
}
