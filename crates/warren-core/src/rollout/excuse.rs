//! What a [`Disturbance`] excuses, and for how long it holds a rollout.

use super::{Disturbance, Kind, Pause, Rollout, Skip, Transition};
use crate::spec::FailureAction;
use crate::time::ClusterTime;
use crate::units::span;
use std::time::Duration;

impl Rollout {
    /// Whether a disturbance explains what happened at `at`.
    pub(crate) fn excuses(&self, at: ClusterTime) -> bool {
        self.disturbance.as_ref().is_some_and(|disturbance| disturbance.excuses(at))
    }

    /// From when trouble is the new revision's own. While the cause of a disturbance remains,
    /// that's `now`.
    pub(crate) fn undisturbed_since(&self, now: ClusterTime) -> ClusterTime {
        match &self.disturbance {
            Some(disturbance) => disturbance.until.unwrap_or(now),
            None => ClusterTime::START,
        }
    }

    /// The latest disturbance, if a fault of the infrastructure has caused it.
    pub(crate) fn infrastructure_disturbance(&self) -> Option<&Disturbance> {
        self.disturbance.as_ref().filter(|disturbance| disturbance.cause.is_infrastructure())
    }

    /// Whether it waits with its steps and its verdict while it can't be judged. A rollback never
    /// does, and neither does an update that a user has told to go on.
    pub(crate) fn waits_for_judges(&self) -> bool {
        self.kind == Kind::Update
            && self.is_undecided()
            && self.skip == Skip::None
            && self.settings.failure_action != FailureAction::Continue
    }

    /// The disturbance that keeps it from passing a step at `now`.
    pub(super) fn holding_disturbance(&self, now: ClusterTime) -> Option<&Disturbance> {
        if !self.waits_for_judges() {
            return None;
        }
        self.disturbance.as_ref().filter(|disturbance| disturbance.excuses(now))
    }
}

/// Leaves the decision to a user once a disturbance has lasted as long as the progress deadline, or
/// is one too many.
pub(super) fn pause_at_bound(rollout: &Rollout, now: ClusterTime) -> Option<Transition> {
    let disturbance = rollout.holding_disturbance(now)?;
    if !rollout.pauses.is_empty() {
        return None;
    }

    let lasted = now.since(disturbance.since);
    let reason = if lasted >= rollout.settings.progress_deadline {
        let lasted = span(Duration::from_secs(lasted.as_secs()));
        format!("after {lasted}, the app still hasn't recovered from {}", disturbance.cause)
    } else {
        disturbance.excess()?
    };
    Some(Transition::Pause { pause: Pause::Disturbed, reason })
}
