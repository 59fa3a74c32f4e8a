//! Outlier ejection for tasks that refuse connections or stop responding, and for unreachable
//! nodes. Everything else is left to the leader: one failing page must not take tasks out of
//! rotation.

use std::time::Duration;
use tokio::time::Instant;

/// Consecutive connection failures that trigger an ejection.
const FAILURES: u32 = 3;
/// Base ejection time. It doubles with each consecutive ejection.
const EJECTED_FIRST: Duration = Duration::from_secs(5);
/// Maximum ejection time. By then the agent will have noticed that the task isn't ready.
const EJECTED_MAX: Duration = Duration::from_secs(60);

/// The connection health of a task or node.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Health {
    /// Failures since the last success.
    failures: u32,
    /// Ejections since the last success.
    ejections: u32,
    ejected_until: Option<Instant>,
}

impl Health {
    /// Records a failed connection, which may eject the task.
    pub(super) fn failed(&mut self, now: Instant, may_eject: bool) {
        if self.is_ejected(now) {
            // This connection began before the ejection.
            return;
        }
        self.failures = self.failures.saturating_add(1);
        if self.failures >= FAILURES && may_eject {
            self.eject(now);
        }
    }

    /// Records a request after an ejection has expired. As in a half-open circuit breaker, it's the
    /// only one until it succeeds: a frozen task would otherwise collect many before the first
    /// counted as a failure.
    pub(super) fn tried(&mut self, now: Instant) {
        if self.ejections > 0 && !self.is_ejected(now) {
            self.eject(now);
        }
    }

    fn eject(&mut self, now: Instant) {
        let factor = 2_u32.saturating_pow(self.ejections);
        self.ejected_until = Some(now + EJECTED_FIRST.saturating_mul(factor).min(EJECTED_MAX));
        self.ejections = self.ejections.saturating_add(1);
    }

    /// When the latest ejection expires.
    pub(super) const fn ejected_until(&self) -> Option<Instant> {
        self.ejected_until
    }

    pub(super) fn is_ejected(&self, now: Instant) -> bool {
        self.ejected_until.is_some_and(|until| now < until)
    }
}

/// Whether one more of `tasks` may be ejected: at most a third of a revision, and so never its last
/// one.
pub(super) const fn may_eject(ejected: usize, tasks: usize) -> bool {
    (ejected + 1) * 3 <= tasks
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn three_failures_in_a_row_eject_a_task_for_longer_each_time() {
        let (mut health, mut now) = (Health::default(), Instant::now());
        health.failed(now, true);
        health.failed(now, true);
        assert!(!health.is_ejected(now));
        for seconds in [5, 10, 20, 40, 60, 60] {
            health.failed(now, true);
            // Connections that began earlier change nothing.
            (0..10).for_each(|_| health.failed(now, true));
            let end = now + Duration::from_secs(seconds);
            assert!(health.is_ejected(end.checked_sub(Duration::from_millis(1)).unwrap()));
            assert!(!health.is_ejected(end), "after {seconds}s");
            now = end;
        }
    }

    #[test]
    fn a_task_that_may_not_be_ejected_stays() {
        let (mut health, now) = (Health::default(), Instant::now());
        (0..10).for_each(|_| health.failed(now, false));
        assert!(!health.is_ejected(now));
        health.failed(now, true);
        assert_eq!(health.ejected_until(), Some(now + EJECTED_FIRST));
    }

    #[test]
    fn at_most_a_third_of_a_revision_is_ejected() {
        for tasks in 0..50 {
            let ejected = (0..tasks).take_while(|ejected| may_eject(*ejected, tasks)).count();
            assert_eq!(ejected, tasks / 3);
        }
    }
}
