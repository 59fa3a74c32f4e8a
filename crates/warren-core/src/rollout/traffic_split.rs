//! Two revisions side by side, for canary and blue-green, and for the first task of a rolling
//! update, which may be its only one. Each step first starts tasks, then changes the traffic split,
//! then waits for the acknowledgements, the hold and the gate.

use super::analysis::comparison_follows;
use super::ceiling;
use super::gate::{self, accept, hold, through_gate};
use super::{Facts, Goal, Kind, Next, Phase, Rollout, RolloutWait, Skip, TaskGoal, Transition};
use crate::spec::{Quantity, Step, Strategy};
use crate::time::ClusterTime;
use crate::units::{Weight, counted};
use std::time::Duration;

/// The number of tasks of the new revision that the current step needs.
pub(super) fn needed(rollout: &Rollout, replicas: u32) -> u32 {
    let scale = rollout.current_step().and_then(|step| step.scale);
    needed_for(rollout.weight, scale, replicas)
}

/// The number of tasks of the new revision that a step with this traffic weight and this scale
/// needs.
pub(super) fn needed_for(weight: Weight, scale: Option<Quantity>, replicas: u32) -> u32 {
    let scale = scale.map_or(0, |scale| scale.ceil_of(replicas));
    weight.ceil_of(replicas).max(1).max(scale).min(replicas)
}

/// How many of the [`needed`] tasks the step waits for.
fn awaited_tasks(rollout: &Rollout, facts: &Facts<'_>) -> u32 {
    let need = needed(rollout, facts.replicas);
    need.saturating_sub(facts.tolerated_sick_tasks(rollout)).max(need.min(1))
}

pub(super) fn task_goal(rollout: &Rollout, facts: &Facts<'_>) -> TaskGoal {
    let to = rollout.to;
    let Some(from) = rollout.from else { return TaskGoal::Only { revision: to, fast: false } };

    let both_at_full_size = TaskGoal::Beside { from, to, count: Some(facts.replicas) };
    match rollout.phase {
        Phase::Standby => both_at_full_size,
        Phase::Finalizing if rollout.stand_in_since.is_some() => both_at_full_size,
        Phase::Finalizing if kept_until(rollout, facts).is_some() => both_at_full_size,
        Phase::Finalizing | Phase::Probation => TaskGoal::Only { revision: to, fast: true },
        Phase::Queued
        | Phase::Preparing
        | Phase::Updating
        | Phase::Scaling
        | Phase::Promoting
        | Phase::Shifting
        | Phase::Holding
        | Phase::Gating
        | Phase::Monitoring
        | Phase::RollingBack
        | Phase::RollbackStalled => {
            // After a retreat the new tasks stay, so that the traffic can return at once.
            let kept_count = rollout.retreated_from.ceil_of(facts.replicas);
            TaskGoal::Beside {
                from,
                to,
                count: Some(needed(rollout, facts.replicas).max(kept_count)),
            }
        }
    }
}

/// Until when the old tasks are kept after the new revision was accepted. Absent when this time is
/// over.
pub(super) fn kept_until(rollout: &Rollout, facts: &Facts<'_>) -> Option<ClusterTime> {
    let waited = match rollout.strategy {
        // The standby phase has already kept them.
        Strategy::BlueGreen if rollout.kind != Kind::Rollback => return None,
        Strategy::Canary | Strategy::BlueGreen => rollout.settings.scale_down_delay,
        Strategy::Rolling | Strategy::Recreate => return None,
    };
    let until = facts.settled_at.after(waited);
    (rollout.is_beside() && rollout.skip != Skip::Full && until > facts.now).then_some(until)
}

pub(super) fn step(rollout: &Rollout, facts: &Facts<'_>) -> Next {
    if has_outgrown_its_steps(rollout, facts) && gate::frozen(facts).is_none() {
        return Next::one(Transition::Unsplit { next: Phase::Updating });
    }

    match rollout.phase {
        Phase::Scaling | Phase::Promoting => scale(rollout, facts),
        Phase::Shifting if facts.is_settled() => Next::one(Transition::Enter(hold_phase(rollout))),
        Phase::Shifting => {
            let wait = RolloutWait::Acks { nodes: facts.unacked.clone(), until: facts.settled_at };
            Next::default().wait(wait)
        }
        Phase::Holding | Phase::Monitoring => {
            let length = hold_length(rollout, facts);
            match hold(rollout, facts, length, obstacle(rollout, facts)) {
                Ok(()) => end_step(rollout, facts),
                Err(next) => next.waking(facts.to.next),
            }
        }
        Phase::Gating => match obstacle(rollout, facts) {
            None => end_step(rollout, facts),
            Some(why) => Next::default().wait(RolloutWait::Stopped { why }),
        },
        Phase::Standby => stand_by(rollout, facts),
        Phase::Queued
        | Phase::Preparing
        | Phase::Updating
        | Phase::Finalizing
        | Phase::Probation
        | Phase::RollingBack
        | Phase::RollbackStalled => Next::default(),
    }
}

/// Keeps the old revision ready for a rollback. Time in which the new one is down doesn't count.
fn stand_by(rollout: &Rollout, facts: &Facts<'_>) -> Next {
    let is_down = facts.to.ready == 0 && facts.replicas > 0;
    let obstacle = is_down.then(|| format!("{} has no ready task", rollout.to));
    match hold(rollout, facts, rollout.settings.standby, obstacle) {
        Ok(()) => Next::one(Transition::Enter(Phase::Finalizing)),
        Err(next) => next,
    }
}

fn hold_length(rollout: &Rollout, facts: &Facts<'_>) -> Duration {
    // The steps of a rolling update only exist to collect requests, of which a quiet service has
    // too few.
    let is_pointless = facts.is_quiet && rollout.strategy == Strategy::Rolling;
    if is_pointless || rollout.is_before_first_step() {
        return Duration::ZERO;
    }
    rollout.current_step().map_or(Duration::ZERO, |step| step.hold)
}

fn end_step(rollout: &Rollout, facts: &Facts<'_>) -> Next {
    if let Some(next) = ceiling::wait(rollout, facts) {
        return next;
    }
    if rollout.is_before_first_step() && gate::frozen(facts).is_none() {
        return Next::one(Transition::Step(0));
    }
    through_gate(rollout, facts, after_gate(rollout, facts))
}

/// Starts the tasks that the step needs, then changes the traffic split. It doesn't wait for old
/// tasks: they only lose traffic, and the update may be the fix for those that are sick.
fn scale(rollout: &Rollout, facts: &Facts<'_>) -> Next {
    if gate::frozen(facts).is_none()
        && let Some(leap) = leap(rollout, rollout.step)
    {
        return Next::one(leap);
    }

    let need = awaited_tasks(rollout, facts);
    let have = facts.to.available;
    if have < need {
        if have > rollout.available {
            return Next::one(Transition::Available(have));
        }
        let wait = RolloutWait::NewTasks { revision: rollout.to, have, need };
        return Next::default().wait(wait).waking(facts.to.next);
    }

    if facts.share == Some(rollout.weight) {
        return Next::one(Transition::Enter(hold_phase(rollout)));
    }
    Next::one(Transition::Shift { weight: rollout.weight, next: Phase::Shifting })
}

fn hold_phase(rollout: &Rollout) -> Phase {
    if rollout.weight == Weight::FULL { Phase::Monitoring } else { Phase::Holding }
}

/// Why the hold's clock is stopped.
fn obstacle(rollout: &Rollout, facts: &Facts<'_>) -> Option<String> {
    let need = awaited_tasks(rollout, facts);
    if !facts.is_settled() {
        return Some("not every DNS server has applied the new traffic weights".to_owned());
    }
    if facts.to.ready < need {
        let need = counted(need, "task");
        return Some(format!("{} of {need} of {} ready", facts.to.ready, rollout.to));
    }
    None
}

/// Whether a rolling update of a single task has to start more of them, because the service was
/// scaled. Alongside each of them, an old task would start as well.
fn has_outgrown_its_steps(rollout: &Rollout, facts: &Facts<'_>) -> bool {
    rollout.strategy == Strategy::Rolling && rollout.is_last_step() && facts.replicas > 1
}

/// The transitions after the gate of this step.
fn after_gate(rollout: &Rollout, facts: &Facts<'_>) -> Vec<Transition> {
    if rollout.is_last_step() {
        return accept(rollout, facts);
    }

    let needs_time = facts.pending.is_some() || rollout.has_user_thresholds();
    let needs_comparison = needs_time && rollout.heeds_analysis() && rollout.skip == Skip::None;
    if comparison_follows(rollout) && needs_comparison {
        return vec![Transition::Step(rollout.step + 1)];
    }

    let has_share = |step: &Step| step.weight.is_some();
    let stays_beside = rollout.steps.last().is_some_and(has_share) && facts.replicas <= 1;
    if rollout.strategy == Strategy::Rolling && !stays_beside {
        return vec![Transition::Unsplit { next: Phase::Updating }];
    }

    if let Some(leap) = leap(rollout, rollout.step + 1) {
        return vec![leap];
    }

    // If the comparison is next, it wasn't needed above, so skip it.
    let stride = if comparison_follows(rollout) { 2 } else { 1 };
    vec![Transition::Step(rollout.step + stride)]
}

/// How far a promotion gets at once: to its goal, or to the next step with an approval or a hook.
/// The gates of the first `passed` steps are behind it. `None` without a promotion, or if it has to
/// stay in the current step.
fn leap(rollout: &Rollout, passed: u32) -> Option<Transition> {
    let is_promoted = matches!(rollout.skip, Skip::To(_) | Skip::Full);
    if !is_promoted || rollout.strategy == Strategy::Rolling {
        return None;
    }

    let goal = rollout.goal();
    let stop = rollout.unskippable_gates(goal).find(|gate| gate.step > passed);
    let step = match (stop, goal) {
        (Some(gate), _) => gate.step - 1,
        (None, Goal::Weight(weight)) => return Some(Transition::Leap(weight)),
        (None, Goal::Acceptance) => u32::try_from(rollout.steps.len().checked_sub(1)?).ok()?,
    };
    (step > rollout.step).then_some(Transition::Step(step))
}
