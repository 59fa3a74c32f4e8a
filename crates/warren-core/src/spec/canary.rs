//! Shorthands for the steps of a canary.

use super::{FieldError, Step, Strategy, UpdateSettings};
use crate::units::Weight;
use std::time::Duration;

impl UpdateSettings {
    /// Whether an approval, a hook or a metric can hold up a rollout.
    pub(crate) fn has_gates(&self) -> bool {
        self.approve.is_some()
            || self.hooks.iter().any(|hook| hook.on.is_gate())
            || self.steps.iter().any(|step| step.approve.is_some() || step.run.is_some())
            || !self.analysis.metrics.is_empty()
    }

    /// Whether the strategy uses the steps as they are. Blue-green only has gates, which carry no traffic.
    #[must_use]
    pub fn uses_its_steps(&self) -> bool {
        match self.strategy {
            Strategy::Canary => true,
            Strategy::BlueGreen => self.steps.iter().all(Step::is_gate),
            Strategy::Rolling | Strategy::Recreate => self.steps.is_empty(),
        }
    }

    /// Changes the steps. `weights` replace them and keep their hold time, `window` becomes the hold time of every
    /// step, and `first` becomes the weight of the first one.
    ///
    /// # Errors
    /// The strategy isn't canary, a value is 0, or `first` contradicts `weights`.
    pub fn shape_canary(
        &mut self,
        weights: &[Weight],
        window: Option<Duration>,
        first: Option<Weight>,
    ) -> Result<(), FieldError> {
        let options = [
            ("canary.steps", !weights.is_empty()),
            ("canary.window", window.is_some()),
            ("canary.weight", first.is_some()),
        ];
        let Some((field, _)) = options.into_iter().find(|(_, is_given)| *is_given) else {
            return Ok(());
        };

        if self.strategy != Strategy::Canary {
            let problem = format!(
                "only canary rollouts have this, and the strategy is {}: set the strategy to canary, or leave it out",
                self.strategy
            );
            return Err(FieldError::new(field, problem));
        }
        if window.is_some_and(|window| window.is_zero()) {
            let problem = "the window is 0: write how long to watch each step, as in 5m";
            return Err(FieldError::new("canary.window", problem));
        }

        if !weights.is_empty() {
            let old_hold = self.steps.iter().map(hold_of).find(|hold| !hold.is_zero());
            let hold = old_hold.unwrap_or(Self::CANARY_WINDOW);
            self.steps = weights.iter().map(|weight| Step::weight(*weight, hold)).collect();
        } else if self.steps.iter().all(Step::is_gate) {
            // Use the default steps if there are none, or only the gates that blue-green left behind.
            self.steps = Self::default_steps(Self::CANARY_WINDOW);
        }

        if let Some(window) = window {
            for step in &mut self.steps {
                match &mut step.ramp {
                    Some(ramp) => ramp.every = window,
                    None => step.hold = window,
                }
            }
        }

        if let Some(first) = first {
            check_first_weight(first, weights)?;
            start_at(&mut self.steps, first);
        }
        Ok(())
    }
}

fn check_first_weight(first: Weight, weights: &[Weight]) -> Result<(), FieldError> {
    if first == Weight::ZERO {
        let problem = "0% gives the new version no traffic: write 1 to 99, as in 10";
        return Err(FieldError::new("canary.weight", problem));
    }
    if let Some(listed) = weights.first()
        && *listed != first
    {
        let problem = format!(
            "is {first}, but the steps begin with {listed}: use one of them, or the same value"
        );
        return Err(FieldError::new("canary.weight", problem));
    }
    Ok(())
}

fn hold_of(step: &Step) -> Duration {
    step.ramp.map_or(step.hold, |ramp| ramp.every)
}

/// Sets the weight of the first step, and drops the later steps that don't exceed it.
fn start_at(steps: &mut Vec<Step>, weight: Weight) {
    let Some(first) = steps.first().cloned() else { return };

    // A ramp stays, and continues from the new weight.
    if first.ramp.is_none() {
        steps.remove(0);
    }
    steps.retain(|step| {
        let final_weight = step.weight.or_else(|| step.ramp.map(|ramp| ramp.to));
        final_weight.is_none_or(|to| to > weight)
    });
    steps.insert(0, Step { weight: Some(weight), hold: hold_of(&first), ramp: None, ..first });
}
