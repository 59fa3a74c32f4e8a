//! Keeps a rollout at or below its declared position, [`Advance`].

use super::{Facts, Kind, Next, Phase, Rollout, RolloutWait, Skip, Transition};
use crate::spec::{Advance, Strategy};
use crate::units::Weight;

impl Rollout {
    /// The maximum traffic weight under `advance`, if that applies. It never holds a first
    /// deployment or a rollback.
    #[must_use]
    pub fn ceiling(&self, advance: Advance) -> Option<Weight> {
        let splits_traffic = matches!(self.strategy, Strategy::Canary | Strategy::BlueGreen);
        let is_advancing =
            self.phase > Phase::Preparing && !self.phase.is_accepted() && !self.phase.is_back();
        if splits_traffic && is_advancing && self.kind == Kind::Update {
            advance.ceiling()
        } else {
            None
        }
    }

    /// Whether `advance` keeps it from leaving its current step.
    pub(crate) fn is_at_ceiling(&self, advance: Advance) -> bool {
        let step = self.step + u32::from(!self.is_before_first_step());
        let next = self.weights().nth(step as usize);
        self.ceiling(advance).is_some_and(|ceiling| next.is_none_or(|next| next > ceiling))
    }

    /// Whether it's held without traffic, although its first step has some.
    pub(super) fn is_before_first_step(&self) -> bool {
        self.step == 0 && self.weights().next().is_some_and(|first| first > self.weight)
    }

    /// The traffic weight in each step.
    fn weights(&self) -> impl Iterator<Item = Weight> {
        self.steps.iter().scan(Weight::ZERO, |weight, step| {
            *weight = step.weight.unwrap_or_default().max(*weight);
            Some(*weight)
        })
    }
}

/// Returns to the last step below the ceiling, if the rollout is above it. Neither a pause nor a
/// freeze stops that.
pub(super) fn retreat(rollout: &Rollout, facts: &Facts<'_>) -> Option<Next> {
    let ceiling = rollout.ceiling(facts.advance).filter(|ceiling| rollout.weight > *ceiling)?;
    let allowed =
        (0..=rollout.step).zip(rollout.weights()).filter(|(_, weight)| *weight <= ceiling);
    let (step, weight) = allowed.last().unwrap_or_default();

    // Traffic returns as in a rollback: as far as the old revision can carry it, and the rest when
    // it can.
    let share = facts.share.unwrap_or_default();
    let weight_min = facts.weight_min();
    if share <= weight || weight_min <= weight {
        return Some(Next::one(Transition::Retreat { step, weight }));
    }
    if weight_min < share {
        return Some(Next::one(Transition::Shift { weight: weight_min, next: Phase::Scaling }));
    }

    let revision = rollout.from.unwrap_or(rollout.to);
    let need = weight.rest().ceil_of(facts.replicas);
    Some(Next::default().wait(RolloutWait::StableTasks { revision, have: facts.from.ready, need }))
}

/// Waits at the end of a step if the ceiling is there. The gate's hooks and approvals only follow
/// once it's raised.
pub(super) fn wait(rollout: &Rollout, facts: &Facts<'_>) -> Option<Next> {
    // A promotion to a weight between two steps may stay below the ceiling, although the next step
    // doesn't.
    let ceiling = rollout.ceiling(facts.advance).unwrap_or_default();
    let stays_below = matches!(rollout.skip, Skip::To(weight) if weight <= ceiling);
    if stays_below || !rollout.is_at_ceiling(facts.advance) {
        return None;
    }
    // A hold whose clock runs doesn't count towards the progress deadline.
    if rollout.phase != Phase::Gating && rollout.eligible_since.is_none() {
        return Some(Next::one(Transition::Clock { running: true }));
    }
    Some(Next::default().wait(RolloutWait::Declared(facts.advance)))
}
