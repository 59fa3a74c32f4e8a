//! Which metrics Warren can measure for a service.

use crate::spec::{FieldError, MetricSource, Protocol, ScrapeTarget, ServiceSpec, profile};

impl ServiceSpec {
    /// Why no metric from `source` can be measured for this service, as the rest of a sentence.
    /// `None` if some can.
    #[must_use]
    pub fn obstacle_to(&self, source: &MetricSource) -> Option<&'static str> {
        match source {
            MetricSource::Proxy => (!self.is_proxied()).then_some(
                "is measured in the requests that Warren forwards, and this service gets none: add a route, a \
                 published port or a virtual address",
            ),
            MetricSource::Scrape(target) => {
                let port = self.scrape_target(target).port_of(&self.template.ports);
                port.is_none().then_some(
                    "is read from the tasks, and this service has no TCP port: write the port as in \
                     scrape=9100/metrics",
                )
            }
            MetricSource::Container
            | MetricSource::Gpu
            | MetricSource::Prometheus(_)
            | MetricSource::Webhook(_) => None,
        }
    }

    /// Where the tasks serve the metrics of `target`. If the service lists no TCP port, this is the
    /// first one that a published port or a route targets.
    #[must_use]
    pub fn scrape_target(&self, target: &ScrapeTarget) -> ScrapeTarget {
        if target.port_of(&self.template.ports).is_some() {
            return target.clone();
        }

        let routes = self.routes.iter().map(|route| &route.port);
        let port = self
            .publish
            .iter()
            .chain(routes)
            .filter(|port| port.app_in(&self.template).transport() == Protocol::Tcp)
            .find_map(|port| port.target_in(&self.template));
        ScrapeTarget { port, ..target.clone() }
    }

    /// Rejects user-defined metrics that can never be measured. Those of a profile are left out
    /// instead, or a service could not be updated with it. Another version of Warren may have other
    /// thresholds there, so only the names count.
    pub(super) fn check_measured(&self) -> Result<(), FieldError> {
        let metrics = &self.update.analysis.metrics;
        let from_profile = self.update.profile.map(profile).unwrap_or_default().analysis.metrics;

        for (i, check) in metrics.checks.iter().enumerate() {
            if let Some(why) = self.obstacle_to(&check.source)
                && from_profile.named(&check.name).is_none()
            {
                let field = format!("analysis.metrics[{i}]");
                let problem = format!("{} {why}, or remove the metric", check.name);
                return Err(FieldError::new(field, problem));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::tests::service;
    use crate::spec::{MetricCheck, ProfileName, PublishedPort};

    #[test]
    fn every_profile_applies_to_every_service() {
        for name in ProfileName::ALL {
            let mut spec = service("web", 3);
            spec.update = profile(name);
            let mut spec = spec.checked().unwrap();
            // An earlier version of Warren had other thresholds.
            for check in &mut spec.update.analysis.metrics.checks {
                check.limits.critical.clear();
            }
            spec.checked().unwrap();
        }
    }

    #[test]
    fn scraping_falls_back_to_a_published_port() {
        let place = |publish: &[&str]| {
            let publish = publish.iter().map(|port| port.parse::<PublishedPort>().unwrap());
            let spec = ServiceSpec { publish: publish.collect(), ..service("web", 1) };
            let scrape: MetricSource = "scrape".parse().unwrap();
            let place = spec.scrape_target(&ScrapeTarget::default());
            assert_eq!(place.port.is_none(), spec.obstacle_to(&scrape).is_some());
            place.to_string()
        };
        assert_eq!(place(&["53:5353/udp", "8080:80"]), "80/metrics");
        assert_eq!(place(&["53:5353/udp"]), "/metrics");
        let mut spec = service("web", 1);
        spec.update.analysis.metrics.checks =
            vec![MetricCheck::built_in("queue_depth".parse().unwrap()).unwrap()];
        let refused = spec.clone().checked().unwrap_err();
        assert_eq!(refused.field, "analysis.metrics[0]");
        assert!(refused.problem.ends_with("9100/metrics, or remove the metric"), "{refused}");
        spec.publish = vec!["8080:80".parse().unwrap()];
        spec.checked().unwrap();
    }
}
