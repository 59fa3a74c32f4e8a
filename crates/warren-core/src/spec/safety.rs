//! Weakening a rollout's safety checks, for one update only.

use crate::spec::{Analysis, FailureAction, SafetyChecks, Strategy, UpdateSettings};
use crate::units::span;
use std::time::Duration;

impl UpdateSettings {
    /// The safety checks among these settings.
    #[must_use]
    pub const fn safety(&self) -> SafetyChecks {
        let Self { monitor, min_ready, failure_action, max_failure_percent, .. } = *self;
        SafetyChecks {
            analysis: self.analysis.mode,
            monitor,
            min_ready,
            failure_action,
            max_failure_percent,
        }
    }

    /// Replaces the safety checks.
    pub const fn set_safety(&mut self, checks: SafetyChecks) {
        self.analysis.mode = checks.analysis;
        self.monitor = checks.monitor;
        self.min_ready = checks.min_ready;
        self.failure_action = checks.failure_action;
        self.max_failure_percent = checks.max_failure_percent;
    }

    /// Puts back each of the `usual` checks that these settings weaken. Returns the flags that had
    /// weakened them.
    pub fn restore_weakened(&mut self, usual: SafetyChecks) -> Vec<String> {
        let mut flags = Vec::new();

        let strictness = |mode: Analysis| match mode {
            Analysis::Off => 0,
            Analysis::Observe => 1,
            Analysis::On => 2,
        };
        if strictness(self.analysis.mode) < strictness(usual.analysis) {
            flags.push(format!("--analysis {}", self.analysis.mode));
            self.analysis.mode = usual.analysis;
        }

        // An unset `monitor` counts as 5m for blue-green, and as 1m otherwise.
        let default_monitor =
            Duration::from_secs(if self.strategy == Strategy::BlueGreen { 300 } else { 60 });
        if let Some(monitor) = self.monitor
            && monitor < usual.monitor.unwrap_or(default_monitor)
        {
            flags.push(format!("--monitor {}", span(monitor)));
            self.monitor = usual.monitor;
        }

        if self.min_ready < usual.min_ready {
            flags.push(format!("--min-ready {}", span(self.min_ready)));
            self.min_ready = usual.min_ready;
        }

        if self.failure_action == FailureAction::Continue
            && usual.failure_action != self.failure_action
        {
            flags.push(format!("--failure-action {}", self.failure_action));
            self.failure_action = usual.failure_action;
        }

        if self.max_failure_percent > usual.max_failure_percent {
            flags.push(format!("--max-failure-ratio {}%", self.max_failure_percent));
            self.max_failure_percent = usual.max_failure_percent;
        }
        flags
    }

    /// The settings for the rollout that the update with these settings starts.
    #[must_use]
    pub fn for_rollout(&self) -> Self {
        let mut settings = Self { once: None, ..self.clone() };
        settings.set_safety(self.once.unwrap_or_else(|| self.safety()));
        settings
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_weaker_checks_are_restored() {
        let usual = UpdateSettings::default();
        let mut urgent = UpdateSettings {
            analysis: Analysis::Off.into(),
            monitor: Some(Duration::from_secs(10)),
            min_ready: Duration::from_secs(20),
            ..usual.clone()
        };
        assert_eq!(urgent.restore_weakened(usual.safety()), ["--analysis off", "--monitor 10s"]);
        assert_eq!(urgent, UpdateSettings { min_ready: Duration::from_secs(20), ..usual });
    }
}
