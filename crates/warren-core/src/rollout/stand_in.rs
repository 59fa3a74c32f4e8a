//! Keeps a service reachable while the version that has its traffic has no ready task, but another
//! one does.
//!
//! That has two parts. Every node falls back to one of the [`Service::stand_ins`] by itself, at
//! once and without a leader. If it's the old revision that stands in for the new one, the rollout
//! then moves the traffic weight there too, so that the new revision has to be ready for
//! `min_ready` before it gets visitors again.
//!
//! Standing in passes no gate: the rollout stays in its step, with its clock stopped.

use super::{
    Facts, GateKind, Goal, Kind, Mounts, Next, Pause, Phase, Rollout, RolloutEvent, RolloutWait,
    Standing, Transition,
};
use crate::id::RevisionNumber;
use crate::objects::service::Service;
use crate::spec::FailureAction;
use crate::time::ClusterTime;
use crate::units::Weight;
use std::sync::Arc;

/// From this many stand-ins on, a failing slot revokes the acceptance without waiting for
/// `healthy_deadline`. It matches the number of lapses at which the slot of a flapping task fails.
const STAND_INS_MAX: usize = 3;

impl Service {
    /// The revisions that may serve while none with a traffic weight has a ready task, best first.
    #[must_use]
    pub fn stand_ins(&self) -> Vec<RevisionNumber> {
        let Some(rollout) = self.active_rollout() else { return Vec::new() };
        if self.split.weights.is_empty() {
            return Vec::new();
        }

        let mut revisions = Vec::new();
        if rollout.old_may_serve() {
            revisions.extend(rollout.from);
        }
        if rollout.new_may_serve() && rollout.ceiling(self.spec.advance) != Some(Weight::ZERO) {
            revisions.push(rollout.to);
        }
        revisions.extend(rollout.predecessor.map(|predecessor| predecessor.revision));
        revisions
    }

    /// The current rollout, while the old revision stands in for the one that it has already
    /// accepted.
    pub(crate) fn accepted_but_down(&self) -> Option<&Arc<Rollout>> {
        let rollout = self.rollout.as_ref();
        rollout.filter(|rollout| rollout.phase.is_accepted() && rollout.stand_in_since.is_some())
    }
}

impl Rollout {
    /// The old revision may serve unless somebody has rolled it back, or it can't use the data any
    /// more.
    fn old_may_serve(&self) -> bool {
        let is_rolled_back = self.kind == Kind::Rollback && !self.phase.is_back();
        !is_rolled_back && self.data.mounts != Mounts::Changed
    }

    /// The new revision may serve if it has had visitors. If not, neither a pause nor an approval
    /// may be in its way.
    fn new_may_serve(&self) -> bool {
        if self.phase.is_back() || self.phase <= Phase::Preparing {
            return false;
        }
        if self.weight > Weight::ZERO && self.has_shifted() {
            return true;
        }

        let smallest = Weight::from_per_mille(1).unwrap_or_default();
        let gates = self.gates(Goal::Weight(smallest));
        let is_approved =
            self.weight > Weight::ZERO || gates.iter().all(|gate| gate.kind != GateKind::Approval);
        is_approved && self.pauses.keys().all(|pause| *pause == Pause::OldVersionFails)
    }
}

/// Moves the traffic to the old revision when the new one has all of it but no ready task, and back
/// when it has recovered. `None` if the rollout goes on as usual.
pub(super) fn step(rollout: &Rollout, facts: &Facts<'_>) -> Option<Next> {
    let old = rollout.from?;
    if rollout.stand_in_since.is_none() {
        let is_down = facts.share == Some(Weight::FULL) && facts.to.ready == 0;
        let can_help = rollout.old_may_serve() && facts.from.ready > 0 && facts.replicas > 0;
        let is_switched = rollout.phase > Phase::Preparing && rollout.weight == Weight::FULL;
        return (is_switched && is_down && can_help).then(|| Next::one(Transition::StandIn));
    }

    // A version that has failed only gets traffic again when a user says so.
    if rollout.is_paused_by_failure() {
        return None;
    }
    if has_recovered(facts) {
        return Some(Next::one(Transition::EndStandIn));
    }

    let wait = RolloutWait::StandIn { old, new: rollout.to };
    Some(Next::default().wait(wait).waking(facts.to.next))
}

/// Takes back the acceptance of a revision that has failed while the old one is still there.
pub(super) fn revoke(rollout: &Rollout, facts: &Facts<'_>) -> Option<Transition> {
    if rollout.settings.failure_action == FailureAction::Continue {
        return None;
    }
    if let Some(Standing::Failed(trigger, reason)) = facts.standing {
        return Some(Transition::Revoke { trigger: *trigger, reason: reason.clone() });
    }

    // No slot fails if the tasks are only missing, as after the loss of their node.
    let (slot, why) = facts.failing.first()?;
    let stand_ins = rollout.timeline.iter().filter(|entry| entry.what == RolloutEvent::StoodIn);
    let has_failed = deadline(rollout)? <= facts.now || stand_ins.count() >= STAND_INS_MAX;
    let reason = format!("slot {slot} of {}: {why}", rollout.to);
    has_failed.then_some(Transition::Revoke { trigger: facts.trigger_of_tasks(), reason })
}

/// By when the new revision has to have recovered. `None` unless the old one stands in.
pub(super) fn deadline(rollout: &Rollout) -> Option<ClusterTime> {
    Some(rollout.stand_in_since?.after(rollout.settings.healthy_deadline))
}

/// Whether the new revision can take all traffic again.
fn has_recovered(facts: &Facts<'_>) -> bool {
    if facts.replicas == 0 {
        return true;
    }

    // As on the way back, one task may be missing.
    let available = facts.to.available;
    let carries_all = available + 1 >= facts.replicas || facts.from.ready == 0;
    available > 0 && carries_all
}
