//! Health checks: what the results of several probes say about a task, and when the next probe is
//! due.

use crate::spec::HealthCheck;
use crate::time::Tick;
use std::time::Duration;

/// The longest interval between probes while a task is starting, and after a failure. It makes sure
/// that a task which responds gets traffic within a second, whatever the check's interval.
pub const SHORT_INTERVAL: Duration = Duration::from_secs(1);
/// The interval right after the start. It grows with the age of the task, so that a task which
/// starts fast gets traffic fast.
const START_INTERVAL_MIN: Duration = Duration::from_millis(50);
/// How many probes in a row a stall of the agent may excuse. Without a limit, a node that's always
/// overloaded would keep a hung task in traffic for ever.
const EXCUSED_MAX: u32 = 10;

/// The health of a task according to one check.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum HealthStatus {
    /// There were not enough probes yet.
    #[default]
    Unknown,
    /// As many consecutive probes succeeded as the check requires.
    Healthy,
    /// The task was healthy, and then a probe failed. The failure may be transient.
    Failing,
    /// As many consecutive probes failed as the check's `retries`.
    Unhealthy,
}

/// Derives the status of one check from its probes during one run of a task. After a restart, use a
/// new one.
///
/// During the start period, failures do not count. As soon as the task is healthy for the first
/// time, the start period is over and every failure counts.
///
/// While a task is starting and after a failure, probes run more often, at least every
/// [`SHORT_INTERVAL`]. So a transient failure costs a second of traffic. These additional probes
/// never cause a restart: only one failure for each interval of the check counts.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct HealthFold {
    status: HealthStatus,
    /// The number of consecutive successes.
    passes: u32,
    /// The number of consecutive failures that count.
    failures: u32,
    /// When the last of them was observed.
    last_failure: Tick,
    /// The number of probes that were excused since the last one that counted.
    excused: u32,
}

impl HealthFold {
    /// The current status.
    #[must_use]
    pub const fn status(&self) -> HealthStatus {
        self.status
    }

    /// Decides whether to repeat a failed probe instead of counting it, because the agent itself
    /// was `stalled` for more than a quarter of its timeout. The task may then have responded in
    /// time, or never have got the request.
    pub fn try_excuse(&mut self, check: &HealthCheck, stalled: Duration) -> bool {
        if stalled <= check.timeout / 4 || self.excused >= EXCUSED_MAX {
            return false;
        }
        self.excused += 1;
        true
    }

    /// Adds the result of a probe that ended at `now`, for a task that has been running since
    /// `started`. Returns the new status if it has changed.
    pub fn observe(
        &mut self,
        check: &HealthCheck,
        started: Tick,
        now: Tick,
        pass: bool,
    ) -> Option<HealthStatus> {
        let before = self.status;
        self.excused = 0;

        if pass {
            self.passes = self.passes.saturating_add(1);
            self.failures = 0;
            if self.passes >= check.successes {
                self.status = HealthStatus::Healthy;
            }
        } else {
            self.passes = 0;
            self.fail(check, started, now);
        }

        (self.status != before).then_some(self.status)
    }

    fn fail(&mut self, check: &HealthCheck, started: Tick, now: Tick) {
        if self.is_starting(check, started, now) {
            return;
        }

        if self.failures == 0 || now.since(self.last_failure) >= check.interval {
            self.failures = self.failures.saturating_add(1);
            self.last_failure = now;
        }

        if self.failures >= check.retries {
            self.status = HealthStatus::Unhealthy;
        } else if self.status == HealthStatus::Healthy {
            self.status = HealthStatus::Failing;
        }
    }

    /// When to start the next probe after one that ended at `now`.
    #[must_use]
    pub fn next_at(&self, check: &HealthCheck, started: Tick, now: Tick) -> Tick {
        let soon = match self.status {
            HealthStatus::Unknown => self.is_starting(check, started, now),
            HealthStatus::Healthy => false,
            // A task that has been failing for longer is unlikely to recover within the next
            // second.
            HealthStatus::Failing | HealthStatus::Unhealthy => self.failures <= check.retries,
        };
        let age = now.since(started).max(START_INTERVAL_MIN);
        now.after(if soon { check.interval.min(SHORT_INTERVAL).min(age) } else { check.interval })
    }

    fn is_starting(&self, check: &HealthCheck, started: Tick, now: Tick) -> bool {
        self.status == HealthStatus::Unknown
            && now.since(started) < check.start_period.unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::Probe;
    use proptest::prelude::*;

    #[test]
    fn stalls_excuse_a_limited_number_of_failures_in_a_row() {
        let check = HealthCheck::new(Probe::Tcp { port: 1 });
        let mut fold = HealthFold::default();
        assert!(!fold.try_excuse(&check, check.timeout / 10));

        for _ in 0..EXCUSED_MAX {
            assert!(fold.try_excuse(&check, check.timeout));
        }
        assert!(!fold.try_excuse(&check, check.timeout));

        fold.observe(&check, Tick::default(), Tick::default(), true);
        assert!(fold.try_excuse(&check, check.timeout));
    }

    prop_compose! {
        fn checks()(
            interval in 100_u64..20_000,
            start in 0_u64..30_000,
            retries in 1_u32..5,
            successes in 1_u32..5,
        ) -> HealthCheck {
            HealthCheck {
                interval: Duration::from_millis(interval),
                start_period: Some(Duration::from_millis(start)),
                retries,
                successes,
                ..HealthCheck::new(Probe::Tcp { port: 80 })
            }
        }
    }

    /// Runs probes on the schedule of `next_at`, and returns the status after each.
    fn run(check: &HealthCheck, probes: &[bool]) -> Vec<(Tick, bool, HealthStatus)> {
        let started = Tick::from_ms(5_000);
        let (mut fold, mut now) = (HealthFold::default(), started);
        let mut seen = Vec::new();
        for pass in probes {
            let before = fold.status();
            let changed = fold.observe(check, started, now, *pass);
            assert_eq!(changed, Some(fold.status()).filter(|status| *status != before));
            seen.push((now, *pass, fold.status()));
            let next = fold.next_at(check, started, now);
            assert!(next > now && next.since(now) <= check.interval);
            now = next;
        }
        seen
    }

    fn first(seen: &[(Tick, bool, HealthStatus)], wanted: HealthStatus) -> Tick {
        let found = seen.iter().find(|(.., status)| *status == wanted);
        found.expect("there are enough probes").0
    }

    proptest! {
        /// The first failure stops traffic, and only consecutive successes restore it.
        #[test]
        fn a_task_is_healthy_as_long_as_its_last_probes_succeed(
            check in checks(),
            probes in prop::collection::vec(any::<bool>(), 1..80),
        ) {
            let mut passes = 0;
            for (_, pass, status) in run(&check, &probes) {
                passes = if pass { passes + 1 } else { 0 };
                prop_assert_eq!(status == HealthStatus::Healthy, passes >= check.successes);
            }
        }

        /// A healthy task is unhealthy after as many intervals as its check has retries. More
        /// probes change nothing.
        #[test]
        fn only_sustained_failure_causes_a_restart(check in checks()) {
            let mut probes = vec![true; check.successes as usize];
            probes.extend([false; 400]);
            let seen = run(&check, &probes);
            let failed = seen[check.successes as usize].0;
            let took = first(&seen, HealthStatus::Unhealthy).since(failed);
            let least = check.interval * (check.retries - 1);
            prop_assert!(took >= least);
            prop_assert!(took <= least + SHORT_INTERVAL * check.retries);
        }

        /// A task that never passes is not called unhealthy within its start period, and is soon
        /// after it.
        #[test]
        fn failures_are_ignored_during_start_period(check in checks()) {
            let at = first(&run(&check, &[false; 400]), HealthStatus::Unhealthy);
            let since = at.since(Tick::from_ms(5_000));
            prop_assert!(since >= check.start_period.unwrap());
            let slack = check.interval * (check.retries + 1);
            prop_assert!(since <= check.start_period.unwrap() + slack);
        }

        /// A task that passes from its start is healthy after as many probes as required, a second
        /// apart at most.
        #[test]
        fn healthy_start_is_detected_promptly(check in checks()) {
            let seen = run(&check, &[true; 5]);
            let at = seen.iter().position(|(.., status)| *status == HealthStatus::Healthy);
            prop_assert_eq!(at, usize::try_from(check.successes - 1).ok());
        }
    }
}
