//! Flags that set how a change is rolled out.

use super::canary::CanaryFlags;
use super::gate::GateFlags;
use super::split::SplitFlags;
use super::{parse, set};
use crate::error::{Error, Result};
use clap::Args;
use std::time::Duration;
use warren_core::spec::{
    Advance, Analysis, Condition, FailureAction, Order, Quantity, Ratio, ServiceSpec, Strategy,
    UpdateSettings,
};

/// How changes are rolled out.
#[derive(Args, Clone, Debug, Default)]
#[command(next_help_heading = "Rollouts")]
pub struct RolloutFlags {
    /// Rollout strategy [default: rolling]
    #[arg(long, value_name = "STRATEGY", value_parser = parse::word::<Strategy>())]
    strategy: Option<Strategy>,
    /// How far a canary or blue-green rollout may go: preview, a weight such as 25%, switched, or
    /// finished; lowering it moves the traffic back [default: finished]
    #[arg(long, value_name = "POSITION")]
    pub advance: Option<Advance>,
    /// Number of tasks to replace at a time; 0 for as many as --max-surge and --max-unavailable
    /// allow [default: 1]
    #[arg(long, value_name = "N")]
    parallelism: Option<u32>,
    /// Time to wait between batches [default: 0s]
    #[arg(long, value_name = "TIME", value_parser = parse::span)]
    delay: Option<Duration>,
    /// Whether to start the new task or stop the old one first [default: start-first]
    #[arg(long, value_name = "ORDER", value_parser = parse::word::<Order>())]
    order: Option<Order>,
    /// Extra tasks that may run during a rollout, as in 1 or 25% [default: 1]
    #[arg(long, value_name = "N|N%")]
    max_surge: Option<Quantity>,
    /// Tasks that may be missing during a rollout, as in 1 or 25% [default: 0]
    #[arg(long, value_name = "N|N%")]
    max_unavailable: Option<Quantity>,
    /// How long a new task must be ready before it counts [default: 10s]
    #[arg(long, value_name = "TIME", value_parser = parse::span)]
    min_ready: Option<Duration>,
    /// How long a new task may take to become ready before it counts as failed [default: 5m]
    #[arg(long, value_name = "TIME", value_parser = parse::span)]
    healthy_deadline: Option<Duration>,
    /// How long a rollout may make no progress before it fails [default: 10m]
    #[arg(long, value_name = "TIME", value_parser = parse::span)]
    progress_deadline: Option<Duration>,
    /// What to do when a rollout fails [default: rollback]
    #[arg(long, value_name = "ACTION", value_parser = parse::word::<FailureAction>())]
    failure_action: Option<FailureAction>,
    /// Fraction of tasks that may fail, as in 0.25 or 25%, rounded down [default: 10%]
    #[arg(long, value_name = "RATIO")]
    max_failure_ratio: Option<Ratio>,
    /// What to do if the new version handles requests worse than the old one, or if a metric
    /// breaches its threshold: `on` rolls it back, `observe` only reports it, `off` measures
    /// nothing [default: on]
    #[arg(long, value_name = "WHAT", value_parser = parse::word::<Analysis>())]
    analysis: Option<Analysis>,
    /// Metric threshold that fails the new version (repeatable), as in "error_rate > 1%"
    #[arg(long, value_name = "LIMIT")]
    fail_if: Vec<Condition>,
    /// How long to watch the new version with all traffic before accepting it [default: 5m for
    /// blue-green, 1m for rolling and recreate if requests are compared, else 0s]
    #[arg(long, value_name = "TIME", value_parser = parse::span)]
    monitor: Option<Duration>,
    /// How long blue-green keeps the old version at full size after accepting the new one [default:
    /// 5m]
    #[arg(long, value_name = "TIME", value_parser = parse::span)]
    standby: Option<Duration>,
    /// How long a task keeps running after it has left DNS, before it is told to stop [default: 0s]
    #[arg(long, value_name = "TIME", value_parser = parse::span)]
    drain: Option<Duration>,
    #[command(flatten)]
    canary: CanaryFlags,
    #[command(flatten)]
    split: SplitFlags,
    #[command(flatten)]
    pub(super) gate: GateFlags,
}

impl RolloutFlags {
    /// Applies the given flags to `settings`. All other settings stay.
    ///
    /// # Errors
    /// Flags contradict each other, or a key cannot be read.
    pub fn apply_to(&self, settings: &mut UpdateSettings) -> Result {
        set(&mut settings.strategy, self.strategy);
        let strategy = settings.strategy;
        if self.standby.is_some() && strategy != Strategy::BlueGreen {
            let why = format!(
                "--standby: only blue-green keeps the old version ready, and the strategy is {strategy}"
            );
            return Err(Error::usage(why).hint("add --strategy blue-green, or leave --standby out"));
        }

        set(&mut settings.parallelism, self.parallelism);
        set(&mut settings.delay, self.delay);
        set(&mut settings.order, self.order);
        set(&mut settings.max_surge, self.max_surge);
        set(&mut settings.max_unavailable, self.max_unavailable);
        set(&mut settings.min_ready, self.min_ready);
        set(&mut settings.healthy_deadline, self.healthy_deadline);
        set(&mut settings.progress_deadline, self.progress_deadline);
        set(&mut settings.failure_action, self.failure_action);
        set(&mut settings.max_failure_percent, self.max_failure_ratio.map(|ratio| ratio.0));

        set(&mut settings.analysis.mode, self.analysis);
        for limit in &self.fail_if {
            let added = settings.analysis.metrics.fail_if(limit.clone());
            added.map_err(|problem| Error::usage(format!("--fail-if: {problem}")))?;
        }

        settings.monitor = self.monitor.or(settings.monitor);
        set(&mut settings.standby, self.standby);
        set(&mut settings.drain, self.drain);

        self.canary.apply_to(settings)?;
        self.split.apply_to(settings);
        self.gate.apply_to(settings)
    }

    /// A note about a flag that has no effect on the service `spec`.
    pub fn note(&self, spec: &ServiceSpec) -> Option<String> {
        self.split.note(spec)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ratios_are_whole_percentages() {
        let ratio = |text: &str| text.parse().map(|Ratio(percent)| percent);
        for (text, percent) in [
            ("0", 0),
            ("1", 100),
            ("0.25", 25),
            ("0.5", 50),
            ("0.250", 25),
            ("7%", 7),
            ("1.0", 100),
        ] {
            assert_eq!(ratio(text), Ok(percent), "{text}");
        }
        for wrong in ["", "2", "1.01", "0.255", "-0.1", "101%", "x", ".5", "0."] {
            assert!(ratio(wrong).is_err(), "{wrong}");
        }
    }
}
