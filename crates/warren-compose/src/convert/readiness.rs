//! Converts `healthcheck`. Compose never kills an unhealthy container, so its check only decides
//! about traffic. A health check would kill a database during its recovery.

use super::reader::ServiceReader;
use crate::node::Node;
use serde_json::Value as Json;
use std::time::Duration;
use warren_core::spec::{HealthCheck, Mode, Probe, ServiceSpec};

/// Docker's default for both the interval and the timeout.
const DEFAULT_SPAN: Duration = Duration::from_secs(30);
/// Docker's default.
const DEFAULT_RETRIES: u32 = 3;
/// Some files have millions of retries, to mean "for ever".
const DEADLINE_MAX: Duration = Duration::from_secs(24 * 3600);

impl ServiceReader<'_, '_> {
    pub(super) fn set_readiness(&mut self, spec: &mut ServiceSpec) {
        spec.template.health = Some(HealthCheck::new(Probe::None));
        if spec.mode == Mode::Job || self.node.is_true("healthcheck.disable") {
            return;
        }

        let image = (self.converter.facts.image)(spec.template.image.as_str());
        let Some(check) = self.health_check(&image["Healthcheck"]) else { return };

        // A rollout must wait at least as long as Compose would.
        let failing = check.interval.saturating_mul(check.retries);
        let deadline =
            failing.saturating_add(check.start_period.unwrap_or_default()).min(DEADLINE_MAX);
        if deadline > spec.update.healthy_deadline {
            spec.update.healthy_deadline = deadline;
            spec.update.progress_deadline = spec.update.progress_deadline.max(2 * deadline);
        }
        spec.template.readiness = Some(check);
    }

    /// Each setting comes from the file, or else from the image's `HEALTHCHECK`, or else is
    /// Docker's default. In both, zero means unset.
    fn health_check(&mut self, inherited: &Json) -> Option<HealthCheck> {
        let command = self.health_command(inherited)?;

        let own_retries = self.limit("healthcheck.retries");
        let image_retries =
            inherited["Retries"].as_u64().and_then(|count| u32::try_from(count).ok());
        let span = |key: &str, image_key: &str| {
            let of_image =
                inherited[image_key].as_u64().map(|nanos| Duration::from_millis(nanos / 1_000_000));
            [self.duration(key), of_image].into_iter().flatten().find(|span| !span.is_zero())
        };

        Some(HealthCheck {
            probe: Probe::Exec { command },
            interval: span("healthcheck.interval", "Interval").unwrap_or(DEFAULT_SPAN),
            timeout: span("healthcheck.timeout", "Timeout").unwrap_or(DEFAULT_SPAN),
            start_period: span("healthcheck.start_period", "StartPeriod"),
            retries: own_retries
                .or(image_retries)
                .filter(|count| *count > 0)
                .unwrap_or(DEFAULT_RETRIES),
            successes: 1,
        })
    }

    fn health_command(&mut self, inherited: &Json) -> Option<Vec<String>> {
        let mut test: Vec<_> =
            self.node.items("healthcheck.test").iter().filter_map(Node::text).collect();
        if test.is_empty() {
            let image_test = inherited["Test"].as_array()?;
            test = image_test.iter().filter_map(Json::as_str).map(str::to_owned).collect();
        }

        let (form, words) = test.split_first()?;
        match form.as_str() {
            "CMD" => Some(words.to_vec()),
            "CMD-SHELL" => Some(vec!["/bin/sh".to_owned(), "-c".to_owned(), words.join(" ")]),
            "NONE" => None,
            _ => {
                let at = self.node.get("healthcheck").unwrap_or(self.node);
                self.refuse(at, "healthcheck.test", "start the list with CMD, CMD-SHELL or NONE");
                None
            }
        }
    }
}
