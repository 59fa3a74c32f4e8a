//! The checks of a running task: which ones it needs, and what their results mean.

use crate::converge::health::SHORT_INTERVAL;
use crate::spec::{HealthCheck, Port, Probe, Protocol, Template};
use std::collections::BTreeSet;
use std::time::Duration;

/// A kind of check of a task.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Check {
    /// Decides whether the task must be restarted.
    Health,
    /// Decides whether the task gets traffic.
    Readiness,
    /// Waits until this port of the container accepts a connection.
    Port(u16),
}

/// The results of the checks in one run of a task.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Results {
    /// The health check of the image.
    image: Option<HealthCheck>,
    health: Option<bool>,
    /// Whether the last health probe failed, although the task does not count as unhealthy yet.
    failing: bool,
    was_healthy: bool,
    readiness: Option<bool>,
    /// The ports that have accepted a connection.
    open: BTreeSet<u16>,
}

impl Results {
    /// The results of a task that was ready when the agent last stopped.
    pub(super) fn ready() -> Self {
        Self { health: Some(true), was_healthy: true, readiness: Some(true), ..Self::default() }
    }

    /// Sets the health check of the task's image.
    pub(super) fn set_image(&mut self, check: Option<&HealthCheck>) {
        if self.image.as_ref() != check {
            self.image = check.cloned();
        }
    }

    /// Forgets the results, because another run has started.
    pub(super) fn clear(&mut self) {
        *self = Self { image: self.image.take(), ..Self::default() };
    }

    /// The checks that the task needs now. Unless the template says otherwise, these are the health
    /// check of the image, or else a connection to each named TCP port.
    ///
    /// A check without a start period gets `healthy_deadline`, and so does the image's unless its
    /// own is longer: Docker doesn't restart unhealthy containers, so image authors have no reason
    /// to choose theirs with care.
    pub(super) fn needed(
        &self,
        template: &Template,
        healthy_deadline: Duration,
    ) -> Vec<(Check, HealthCheck)> {
        let mut checks = Vec::new();
        if let Some(check) = self.health_check(template) {
            checks.push((Check::Health, check.clone()));
        }
        if let Some(check) = probing(template.readiness.as_ref()) {
            checks.push((Check::Readiness, check.clone()));
        }
        if let Some(port) = self.closed_port(template) {
            let check = HealthCheck::new(Probe::Tcp { port });
            checks.push((Check::Port(port), HealthCheck { interval: SHORT_INTERVAL, ..check }));
        }

        for (kind, check) in &mut checks {
            let is_from_image = *kind == Check::Health && template.health.is_none();
            if check.start_period.is_none() || is_from_image {
                // `None` compares as less than any period.
                check.start_period = check.start_period.max(Some(healthy_deadline));
            }
        }
        checks
    }

    fn health_check<'a>(&'a self, template: &'a Template) -> Option<&'a HealthCheck> {
        probing(template.health.as_ref().or(self.image.as_ref()))
    }

    /// The next port that must accept a connection before the task is ready. An open port is not
    /// probed again, because some servers block clients that connect without sending anything.
    fn closed_port(&self, template: &Template) -> Option<u16> {
        let checks = [&template.health, &template.readiness, &self.image];
        if self.readiness == Some(true) || checks.into_iter().any(Option::is_some) {
            return None;
        }
        let named = |port: &&Port| port.name.is_some() && port.protocol == Protocol::Tcp;
        let mut ports = template.ports.iter().filter(named).map(|port| port.container);
        ports.find(|port| !self.open.contains(port))
    }

    /// Records the result of a check.
    pub(super) fn record(&mut self, check: Check, passes: bool) {
        match check {
            Check::Health => {
                self.health = Some(passes);
                self.failing = false;
                self.was_healthy |= passes;
            }
            Check::Readiness => self.readiness = Some(passes),
            Check::Port(port) if passes => {
                self.open.insert(port);
            }
            Check::Port(_) => {}
        }
    }

    /// Records that a health probe failed, which is not enough for a restart.
    pub(super) fn fail(&mut self) {
        self.failing = true;
    }

    /// Whether the health check has passed in this run.
    pub(super) const fn was_healthy(&self) -> bool {
        self.was_healthy
    }

    /// Whether the task must be restarted.
    pub(super) fn is_unhealthy(&self) -> bool {
        self.health == Some(false)
    }

    /// Whether the readiness check fails.
    pub(super) fn is_unready(&self) -> bool {
        self.readiness == Some(false)
    }

    /// Whether the task may get traffic.
    pub(super) fn is_ready(&self, template: &Template) -> bool {
        match &template.readiness {
            Some(check) => check.probe == Probe::None || self.readiness == Some(true),
            None if self.health_check(template).is_some() => self.healthy(template) == Some(true),
            None => self.closed_port(template).is_none(),
        }
    }

    /// Whether the task has a health or readiness check of its own.
    pub(super) fn has_own(&self, template: &Template) -> bool {
        self.health_check(template).is_some() || probing(template.readiness.as_ref()).is_some()
    }

    /// Whether the task would be ready but for failed health probes that aren't enough for a
    /// restart.
    pub(super) fn is_suspect(&self, template: &Template) -> bool {
        template.readiness.is_none() && self.health == Some(true) && self.failing
    }

    /// Whether the last health probe succeeded. Absent without a health check, or before its first
    /// result.
    pub(super) fn healthy(&self, template: &Template) -> Option<bool> {
        match self.health {
            Some(passes) if self.health_check(template).is_some() => Some(passes && !self.failing),
            Some(_) | None => None,
        }
    }
}

/// The check, unless it probes nothing.
fn probing(check: Option<&HealthCheck>) -> Option<&HealthCheck> {
    check.filter(|check| check.probe != Probe::None)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::Image;

    #[test]
    fn a_starting_task_gets_the_healthy_deadline_unless_the_service_says_otherwise() {
        let seconds = |seconds| Some(Duration::from_secs(seconds));
        let check =
            |start_period| HealthCheck { start_period, ..HealthCheck::new(Probe::Tcp { port: 1 }) };
        let period = |health, image: Option<HealthCheck>| {
            let template = Template { health, ..Template::new(Image::parse("web").unwrap()) };
            let results = Results { image, ..Results::default() };
            results.needed(&template, Duration::from_secs(300))[0].1.start_period
        };
        assert_eq!(period(Some(check(None)), None), seconds(300));
        assert_eq!(period(Some(check(seconds(5))), None), seconds(5));
        assert_eq!(period(None, Some(check(seconds(5)))), seconds(300));
        assert_eq!(period(None, Some(check(seconds(900)))), seconds(900));
    }
}
