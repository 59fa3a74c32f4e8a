//! Holds and gates: how long a step lasts, and the approvals and hooks that must succeed before a rollout continues.

use super::analysis::{pending, signs_of_fault, too_few_requests};
use super::metrics::{self, Closed};
use super::{Facts, Next, Phase, Rollout, RolloutWait, Skip, Transition};
use crate::spec::{ApprovalRule, HookPoint, Strategy};
use crate::units::Weight;
use std::time::Duration;

/// The state of a gate.
pub(super) enum Gate {
    /// The rollout may continue.
    Open,
    /// An approval or a hook response is missing.
    Wait(RolloutWait),
    /// Hooks must be called.
    Act(Transition),
}

/// The freeze that holds this rollout.
pub(super) fn frozen(rollout: &Rollout, facts: &Facts<'_>) -> Option<RolloutWait> {
    if rollout.freeze_override.is_some() {
        return None;
    }
    let freeze = facts.frozen?;
    Some(RolloutWait::Frozen { by: freeze.by.clone(), reason: freeze.reason.clone() })
}

/// The gate at the start of a rollout, before anything changes.
pub(super) fn at_start(rollout: &Rollout) -> Gate {
    match approval(rollout, 0, rollout.settings.approve.as_ref()) {
        Some(wait) => Gate::Wait(wait),
        None => hooks(rollout, &[HookPoint::PreRollout]),
    }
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
    match at_step(rollout, facts) {
        Gate::Open => Next { transitions: then, ..Next::default() },
        Gate::Wait(_) | Gate::Act(_) if !at_gate => Next::one(Transition::Enter(Phase::Gating)),
        Gate::Wait(wait) => Next::default().wait(wait),
        Gate::Act(to) => Next::one(to),
    }
}

/// Makes the new revision the stable one. If no tasks of other revisions are left, the rollout ends at once.
pub(super) fn accept(rollout: &Rollout, facts: &Facts<'_>) -> Vec<Transition> {
    let alone = facts.from.live + facts.others.live == 0;
    if alone && !rollout.is_beside() && !rollout.has_probation() {
        vec![Transition::Accept, Transition::Finish]
    } else {
        vec![Transition::Accept]
    }
}

/// The gate at the end of a step. A strategy without steps has it at the end of the rollout.
fn at_step(rollout: &Rollout, facts: &Facts<'_>) -> Gate {
    if let Some(wait) = frozen(rollout, facts) {
        return Gate::Wait(wait);
    }
    if let Some(why) = unjudged(rollout, facts) {
        return Gate::Wait(RolloutWait::Stopped { why });
    }

    match (metrics::closed(rollout, &facts.metrics, facts.now), await_requests(rollout, facts)) {
        // This takes precedence, so that it's reported even if the service gets no requests at all.
        (Some(Closed::Act(to)), _) => return Gate::Act(to),
        (_, Some(wait)) | (Some(Closed::Wait(wait)), None) => return Gate::Wait(wait),
        (None, None) => {}
    }

    let rule = rollout.current_step().and_then(|step| step.approve.as_ref());
    if let Some(wait) = approval(rollout, rollout.step + 1, rule) {
        return Gate::Wait(wait);
    }

    hooks(rollout, &hook_points(rollout))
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

/// The hook points at the end of the current step, in the order in which they're called.
fn hook_points(rollout: &Rollout) -> Vec<HookPoint> {
    let last = rollout.is_last_step();
    let next = rollout.steps.get(rollout.step as usize + 1).and_then(|next| next.weight);
    // A rolling update has no user-facing steps, only those of the analysis.
    let has_steps = rollout.current_step().is_some() && rollout.strategy != Strategy::Rolling;

    let mut points = Vec::new();
    if has_steps {
        points.push(HookPoint::PerStep);
    }
    if has_steps && !last && next == Some(Weight::FULL) {
        points.push(HookPoint::PrePromote);
    }
    if last {
        points.push(HookPoint::PostPromote);
    }
    points
}

fn approval(rollout: &Rollout, step: u32, rule: Option<&ApprovalRule>) -> Option<RolloutWait> {
    let rule = rule?;
    let have = rollout.approvals.iter().filter(|given| given.step == step).count();
    let have = u32::try_from(have).unwrap_or(u32::MAX);
    let roles: Vec<_> = rule.roles.iter().map(ToString::to_string).collect();
    let roles = roles.join(" or ");
    (have < rule.min).then_some(RolloutWait::Approval { have, need: rule.min, roles })
}

/// Calls the hooks of each point in order, and waits for their responses before the next point.
fn hooks(rollout: &Rollout, points: &[HookPoint]) -> Gate {
    let has_hooks = |point: &&HookPoint| {
        let has_rollout_hook = rollout.settings.hooks.iter().any(|hook| hook.on == **point);
        let has_step_hook = rollout.current_step().is_some_and(|step| step.run.is_some());
        has_rollout_hook || (**point == HookPoint::PerStep && has_step_hook)
    };
    let mut remaining = points;

    if let Some(called) = &rollout.called {
        if !called.pending.is_empty() {
            let pending = u32::try_from(called.pending.len()).unwrap_or(u32::MAX);
            return Gate::Wait(RolloutWait::Hooks { on: called.on, pending });
        }
        // Skip the points up to the one that has responded.
        if let Some(index) =
            points.iter().position(|point| *point == called.on && has_hooks(&point))
        {
            remaining = &points[index + 1..];
        }
    }

    match remaining.iter().find(has_hooks) {
        Some(point) => Gate::Act(Transition::CallHooks(*point)),
        None => Gate::Open,
    }
}

impl Rollout {
    /// The missing approval: its step (0 for the start of the rollout) and its rule.
    #[must_use]
    pub fn approval_wanted(&self) -> Option<(u32, &ApprovalRule)> {
        let (step, rule) = if self.phase <= Phase::Preparing {
            (0, self.settings.approve.as_ref())
        } else {
            (self.step + 1, self.current_step().and_then(|step| step.approve.as_ref()))
        };
        approval(self, step, rule)?;
        rule.map(|rule| (step, rule))
    }

    /// The first step that must be approved before the new revision gets `weight`, and its weight until then.
    pub(crate) fn missing_approval(&self, weight: Weight) -> Option<(u32, Weight)> {
        if let Some((step, _)) = self.approval_wanted() {
            return Some((step, self.weight));
        }

        let mut cap = self.weight;
        for (step, number) in self.steps.iter().zip(1..).skip(self.step as usize + 1) {
            cap = step.weight.unwrap_or(cap).max(cap);
            if cap >= weight {
                return None;
            }
            if step.approve.is_some() {
                return Some((number, cap));
            }
        }
        None
    }
}
