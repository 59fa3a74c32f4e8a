//! Passes the gates that `gate_list` lists: waits for holds, freezes, the analysis and approvals,
//! and calls hooks.

use super::analysis::{pending, signs_of_fault, too_few_requests};
use super::metrics::{self, Closed};
use super::{Facts, GateKind, Next, Phase, Rollout, RolloutWait, Skip, Transition};
use crate::spec::HookPoint;
use std::time::Duration;

/// Whether a rollout gets through its gates.
pub(super) enum Passage {
    /// The rollout may continue.
    Open,
    /// It has to wait.
    Wait(RolloutWait),
    /// Hooks must be called, or the analysis has ended without a result.
    Act(Transition),
}

/// The freeze that holds this rollout.
pub(super) fn frozen(facts: &Facts<'_>) -> Option<RolloutWait> {
    let freeze = facts.frozen?;
    Some(RolloutWait::Frozen { by: freeze.by.clone(), reason: freeze.reason.clone() })
}

/// Tries the gates at the end of a step, from 1, or at the start of the rollout.
pub(super) fn pass(rollout: &Rollout, facts: &Facts<'_>, step: u32) -> Passage {
    let mut hook_points = Vec::new();
    for gate in rollout.gates(rollout.goal()).into_iter().filter(|gate| gate.step == step) {
        let passage = match gate.kind {
            // A hold is a phase of its own, which ends before the other gates are tried.
            GateKind::Hold => None,
            GateKind::Freeze => frozen(facts).map(Passage::Wait),
            GateKind::Analysis => analysis(rollout, facts),
            GateKind::Approval => approval(rollout, step).map(Passage::Wait),
            GateKind::Hooks(point) => {
                hook_points.push(point);
                None
            }
        };
        if let Some(closed) = passage {
            return closed;
        }
    }
    hooks(rollout, &hook_points)
}

/// Checks whether a hold is over. Returns `Err` with the next step while it lasts.
pub(super) fn hold(
    rollout: &Rollout,
    facts: &Facts<'_>,
    length: Duration,
    obstacle: Option<String>,
) -> Result<(), Next> {
    let obstacle = unjudged(rollout, facts).or(obstacle);
    let eligible = obstacle.is_none();
    if eligible && (length.is_zero() || rollout.skip != Skip::None) {
        return Ok(());
    }

    // The hold's clock only runs while there's no obstacle.
    if eligible != rollout.eligible_since.is_some() {
        return Err(Next::one(Transition::Clock { running: eligible }));
    }

    let elapsed = Duration::from_millis(rollout.eligible_at(facts.now));
    let left = length.saturating_sub(elapsed);
    match obstacle {
        None if left.is_zero() => Ok(()),
        None => {
            let wait = RolloutWait::Hold { phase: rollout.phase, left };
            Err(Next::default().wait(wait).waking(Some(facts.now.after(left))))
        }
        Some(why) => Err(Next::default().wait(RolloutWait::Stopped { why })),
    }
}

/// Why the new revision can't be judged at the moment, if the rollout has to wait for that.
fn unjudged(rollout: &Rollout, facts: &Facts<'_>) -> Option<String> {
    if let Some(disturbance) = rollout.holding_disturbance(facts.now) {
        return Some(format!("{} can't be judged because of {}", rollout.to, disturbance.cause));
    }
    (facts.has_unexplained_exit && rollout.waits_for_judges()).then(|| {
        format!(
            "a task of {} has exited, perhaps because something that it needs is down",
            rollout.to
        )
    })
}

/// Passes the gate at the end of a step, or waits there.
pub(super) fn through_gate(rollout: &Rollout, facts: &Facts<'_>, then: Vec<Transition>) -> Next {
    let at_gate = rollout.phase == Phase::Gating;
    match pass(rollout, facts, rollout.step + 1) {
        Passage::Open => Next { transitions: then, ..Next::default() },
        Passage::Wait(_) | Passage::Act(_) if !at_gate => {
            Next::one(Transition::Enter(Phase::Gating))
        }
        Passage::Wait(wait) => Next::default().wait(wait),
        Passage::Act(to) => Next::one(to),
    }
}

/// Makes the new revision the stable one. If no tasks of other revisions are left, the rollout ends
/// at once.
pub(super) fn accept(rollout: &Rollout, facts: &Facts<'_>) -> Vec<Transition> {
    let alone = facts.from.live + facts.others.live == 0;
    if alone && !rollout.is_beside() && !rollout.has_probation() {
        vec![Transition::Accept, Transition::Finish]
    } else {
        vec![Transition::Accept]
    }
}

/// How the analysis keeps the gate of a step closed. `None` if it doesn't.
fn analysis(rollout: &Rollout, facts: &Facts<'_>) -> Option<Passage> {
    if let Some(why) = unjudged(rollout, facts) {
        return Some(Passage::Wait(RolloutWait::Stopped { why }));
    }

    match (metrics::closed(rollout, &facts.metrics, facts.now), await_requests(rollout, facts)) {
        // This takes precedence, so that it's reported even if the service gets no requests at all.
        (Some(Closed::Act(to)), _) => Some(Passage::Act(to)),
        (_, Some(wait)) | (Some(Closed::Wait(wait)), None) => Some(Passage::Wait(wait)),
        (None, None) => None,
    }
}

/// Why the analysis of requests keeps the gate closed, unless a user has skipped it.
fn await_requests(rollout: &Rollout, facts: &Facts<'_>) -> Option<RolloutWait> {
    if rollout.skip != Skip::None {
        return None;
    }
    too_few_requests(rollout, facts)
        .or_else(|| signs_of_fault(rollout, facts))
        .or_else(|| pending(rollout, facts))
}

/// The missing approval of a step, from 1, or of the start.
pub(super) fn approval(rollout: &Rollout, step: u32) -> Option<RolloutWait> {
    let rule = rollout.missing_approval(step)?;
    let roles: Vec<_> = rule.roles.iter().map(ToString::to_string).collect();
    Some(RolloutWait::Approval {
        rollout: rollout.id,
        have: rollout.approval_count(step, rule),
        need: rule.min,
        roles: roles.join(" or "),
    })
}

/// Calls the hooks of each point in order, and waits for their responses before the next point.
fn hooks(rollout: &Rollout, points: &[HookPoint]) -> Passage {
    let mut remaining = points;

    if let Some(called) = &rollout.called {
        if !called.pending.is_empty() {
            let pending = u32::try_from(called.pending.len()).unwrap_or(u32::MAX);
            return Passage::Wait(RolloutWait::Hooks { on: called.on, pending });
        }
        if let Some(why) = &called.failed {
            let why = format!("a hook at {} failed: {why}", called.on);
            return Passage::Wait(RolloutWait::Stopped { why });
        }

        // Skip the points up to the one that has responded.
        if let Some(index) = points.iter().position(|point| *point == called.on) {
            remaining = &points[index + 1..];
        }
    }

    match remaining.first() {
        Some(point) => Passage::Act(Transition::CallHooks(*point)),
        None => Passage::Open,
    }
}
