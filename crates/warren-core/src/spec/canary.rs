//! Shorthands for the steps of a canary.

use super::{FieldError, Step, Strategy, UpdateSettings, expand};
use crate::units::Weight;
use std::collections::BTreeMap;
use std::time::Duration;

impl UpdateSettings {
    /// Whether an approval, a hook or a metric can hold up a rollout.
    pub(crate) fn has_gates(&self) -> bool {
        self.approve.is_some()
            || self.hooks.iter().any(|hook| hook.on.is_gate())
            || self.steps.iter().any(|step| step.approve.is_some() || step.run.is_some())
            || !self.analysis.metrics.is_empty()
    }

    /// Whether the strategy uses the steps as they are. Blue-green only has gates, which carry no
    /// traffic.
    #[must_use]
    pub fn uses_its_steps(&self) -> bool {
        match self.strategy {
            Strategy::Canary => true,
            Strategy::BlueGreen => self.steps.iter().all(Step::is_weightless),
            Strategy::Rolling | Strategy::Recreate => self.steps.is_empty(),
        }
    }

    /// Changes the steps. `weights` replace them and keep their holds and gates, `window` becomes
    /// the hold time of every step, and `first` becomes the weight of the first one.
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
            self.steps = reweighted(&self.steps, weights);
        } else if self.steps.iter().all(Step::is_weightless) {
            // Use the default steps if there are none, or only the gates that blue-green left
            // behind.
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

/// Steps with these `weights`, and with the holds and gates of the `old` ones. Each old step joins
/// the last new one that has no more traffic than it had, so that a gate never comes later than it
/// did.
fn reweighted(old: &[Step], weights: &[Weight]) -> Vec<Step> {
    let old_hold = old.iter().map(hold_of).find(|hold| !hold.is_zero());
    let default_hold = old_hold.unwrap_or(UpdateSettings::CANARY_WINDOW);

    let mut joined = group_by_new_weight(old, weights);

    // `weights` keep their order, so that validation still sees a wrong one.
    let is_before_all = |own: &Weight| weights.iter().all(|new| own < new);
    let mut order: Vec<Weight> = joined.keys().copied().filter(is_before_all).collect();
    order.extend(weights);
    if joined.contains_key(&Weight::FULL) && !order.contains(&Weight::FULL) {
        order.push(Weight::FULL);
    }

    let mut steps = Vec::new();
    for weight in order {
        match joined.remove(&weight) {
            Some(old_steps) => steps.extend(merged(weight, old_steps)),
            None => steps.push(Step::weight(weight, default_hold)),
        }
    }
    steps
}

/// The `old` steps by the weight that they get.
fn group_by_new_weight(old: &[Step], weights: &[Weight]) -> BTreeMap<Weight, Vec<Step>> {
    let mut joined: BTreeMap<Weight, Vec<Step>> = BTreeMap::new();
    let mut reached = Weight::ZERO;
    let expanded = if old.iter().all(Step::is_weightless) { old.to_vec() } else { expand(old) };
    for step in expanded {
        reached = step.weight.unwrap_or(reached);
        let is_checkpoint = step.has_gate() || !step.match_rules.is_empty();
        let below = weights.iter().copied().rfind(|weight| *weight <= reached);
        match below {
            // What's checked with all traffic can't be checked with less.
            Some(weight) if weight == reached || reached < Weight::FULL => {
                joined.entry(weight).or_default().push(step);
            }
            // No new step fits, so it stays one of its own if anything happens in it.
            Some(_) | None if is_checkpoint => joined.entry(reached).or_default().push(step),
            Some(_) | None => {}
        }
    }
    joined
}

/// One step with `weight` and the longest hold of the `old` ones. Each further gate follows as a
/// step without a weight.
fn merged(weight: Weight, old: Vec<Step>) -> Vec<Step> {
    let hold = old.iter().map(|step| step.hold).max().unwrap_or_default();
    let mut steps: Vec<Step> = Vec::new();
    for step in old {
        let step = Step { weight: None, hold: Duration::ZERO, ..step };
        let is_plain = !step.has_gate() && step.match_rules.is_empty() && step.scale.is_none();
        // The steps of a ramp repeat their analysis, but a second approval is another one.
        let is_repeat = step.approve.is_none() && steps.last() == Some(&step);
        if !is_plain && !is_repeat {
            steps.push(step);
        }
    }

    match steps.first_mut() {
        Some(first) => {
            first.weight = Some(weight);
            first.hold = hold;
        }
        None => steps.push(Step::weight(weight, hold)),
    }
    steps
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
