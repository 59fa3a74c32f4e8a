//! Flags that set how a canary rollout shifts traffic.

use super::{invalid, parse};
use crate::error::Result;
use clap::Args;
use std::time::Duration;
use warren_core::spec::UpdateSettings;
use warren_core::units::Weight;

/// Traffic steps of a canary rollout.
#[derive(Args, Clone, Debug, Default)]
#[command(next_help_heading = "Canary rollouts")]
pub struct CanaryFlags {
    /// Percentage of traffic for each canary step, in ascending order; holds and gates stay
    /// [default: 10,25,50,100]
    #[arg(long, value_name = "PERCENT", value_delimiter = ',')]
    canary_steps: Vec<Weight>,
    /// How long to watch each canary step, as in 5m, or in seconds as in 300 [default: 5m]
    #[arg(long, value_name = "TIME", alias = "stability-window", value_parser = parse::span)]
    canary_window: Option<Duration>,
    /// Percentage of traffic for the first canary step; steps that are not larger are skipped
    #[arg(long, value_name = "PERCENT")]
    canary_weight: Option<Weight>,
}

impl CanaryFlags {
    /// Applies the given flags to `settings`. A list of percentages replaces the existing steps,
    /// and keeps their holds and gates. A window alone applies to every existing step.
    ///
    /// # Errors
    /// A weight is invalid, or the strategy is not canary.
    pub fn apply_to(&self, settings: &mut UpdateSettings) -> Result {
        settings
            .shape_canary(&self.canary_steps, self.canary_window, self.canary_weight)
            .map_err(invalid)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use warren_core::spec::{Step, Strategy};

    #[test]
    fn omitted_flags_keep_their_settings() {
        let minute = Duration::from_secs(60);
        let share = |percent: &str, hold| Step::weight(percent.parse::<Weight>().unwrap(), hold);
        let steps = vec![share("5%", minute), share("100%", minute)];
        let there = UpdateSettings { strategy: Strategy::Canary, steps, ..Default::default() };
        let laid = |flags: &CanaryFlags| {
            let mut settings = there.clone();
            flags.apply_to(&mut settings).unwrap();
            settings.steps
        };
        let shares = CanaryFlags {
            canary_steps: ["20", "100"].map(|weight| weight.parse().unwrap()).into(),
            ..Default::default()
        };
        assert_eq!(laid(&shares), [share("20%", minute), share("100%", minute)]);
        let window = CanaryFlags { canary_window: Some(2 * minute), ..Default::default() };
        assert_eq!(laid(&window), [share("5%", 2 * minute), share("100%", 2 * minute)]);
        let weight = CanaryFlags { canary_weight: "10".parse().ok(), ..Default::default() };
        assert_eq!(laid(&weight), [share("10%", minute), share("100%", minute)]);
    }
}
