//! Lists the gates between a rollout and more traffic.
//!
//! Every route to more traffic reads [`Rollout::gates`]: the plan passes them one by one, and a
//! promotion only leaps over those that [`GateKind::is_skippable`] allows. `resume`, `retry` and
//! `advance` move no traffic themselves, but leave that to the plan.

use super::{Phase, Rollout, Skip};
use crate::spec::{ApprovalRule, HookPoint, Step, Strategy};
use crate::units::Weight;
use std::fmt;

/// How far a rollout is to go.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Goal {
    /// Until the new revision has this traffic weight.
    Weight(Weight),
    /// Until the new revision is the stable one.
    Acceptance,
}

/// Something that a rollout has to pass.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Gate {
    /// The step that it ends, from 1, or 0 for the start. A strategy without steps counts as having
    /// one.
    pub step: u32,
    /// What it waits for.
    pub kind: GateKind,
}

/// What a [`Gate`] waits for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum GateKind {
    /// The step's time.
    Hold,
    /// The end of a freeze, if there is one by then.
    Freeze,
    /// The results of the metrics, and the verdict on the requests.
    Analysis,
    /// An approval that hasn't been given.
    Approval,
    /// A 2xx response from each hook of this point.
    Hooks(HookPoint),
}

impl GateKind {
    /// Whether a promotion may leap over it. A freeze stops the promotion itself, so it doesn't
    /// matter in which step.
    #[must_use]
    pub const fn is_skippable(self) -> bool {
        match self {
            Self::Hold | Self::Freeze | Self::Analysis => true,
            Self::Approval | Self::Hooks(_) => false,
        }
    }
}

impl fmt::Display for Gate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let place = match self.step {
            0 => "the start".to_owned(),
            step => format!("step {step}"),
        };
        match self.kind {
            GateKind::Hold => write!(f, "the hold of {place}"),
            GateKind::Freeze => write!(f, "a freeze at {place}"),
            GateKind::Analysis => write!(f, "the analysis of {place}"),
            GateKind::Approval => write!(f, "the approval of {place}"),
            GateKind::Hooks(HookPoint::PerStep) => write!(f, "the hooks of {place}"),
            GateKind::Hooks(point) => write!(f, "the hooks at {point}"),
        }
    }
}

impl Rollout {
    /// The gates between the rollout's position and `goal`, in the order in which it passes them.
    #[must_use]
    pub fn gates(&self, goal: Goal) -> Vec<Gate> {
        if !self.is_undecided() {
            return Vec::new();
        }

        let mut gates: Vec<_> =
            self.gates_at_start().into_iter().map(|kind| Gate { step: 0, kind }).collect();

        let mut weight = self.weight;
        for index in self.step as usize..self.steps.len().max(1) {
            weight =
                weight.max(self.steps.get(index).and_then(|step| step.weight).unwrap_or(weight));
            if matches!(goal, Goal::Weight(wanted) if weight >= wanted) {
                break;
            }

            let step = u32::try_from(index + 1).unwrap_or(u32::MAX);
            gates.extend(self.gates_after(step).into_iter().map(|kind| Gate { step, kind }));
        }
        gates
    }

    /// The approvals and hooks before `goal`, which no promotion skips.
    pub fn unskippable_gates(&self, goal: Goal) -> impl Iterator<Item = Gate> {
        self.gates(goal).into_iter().filter(|gate| !gate.kind.is_skippable())
    }

    /// How far the rollout is going: to the weight of a promotion that's under way, or else to its
    /// end.
    pub(super) const fn goal(&self) -> Goal {
        match self.skip {
            Skip::To(weight) => Goal::Weight(weight),
            Skip::None | Skip::Step | Skip::Full => Goal::Acceptance,
        }
    }

    /// The index of the step that a promotion to `weight` ends in. It never goes back.
    pub(crate) fn step_at(&self, weight: Weight) -> u32 {
        u32::try_from(self.last_step_within(weight)).unwrap_or(0).max(self.step)
    }

    /// The index of the last step with at most `weight`, or else of the first.
    pub(super) fn last_step_within(&self, weight: Weight) -> usize {
        let is_reached = |step: &Step| step.weight.is_some_and(|own| own <= weight);
        self.steps.iter().rposition(is_reached).unwrap_or(0)
    }

    /// The missing approval that can be given now: its step (0 for the start of the rollout) and
    /// its rule.
    #[must_use]
    pub fn approval_wanted(&self) -> Option<(u32, &ApprovalRule)> {
        let current = if self.phase <= Phase::Preparing { 0 } else { self.step + 1 };
        [0, current].into_iter().find_map(|step| Some((step, self.missing_approval(step)?)))
    }

    /// The rule of a step, from 1, or of the start, if it has too few approvals.
    pub(super) fn missing_approval(&self, step: u32) -> Option<&ApprovalRule> {
        let rule = match step.checked_sub(1) {
            None => self.settings.approve.as_ref(),
            Some(index) => self.steps.get(index as usize)?.approve.as_ref(),
        }?;
        (self.approval_count(step, rule) < rule.min).then_some(rule)
    }

    /// How many approvals of a step count under `rule`.
    #[must_use]
    pub fn approval_count(&self, step: u32, rule: &ApprovalRule) -> u32 {
        let count = self.approvals.iter().filter(|given| given.counts_for(step, rule)).count();
        u32::try_from(count).unwrap_or(u32::MAX)
    }

    fn gates_at_start(&self) -> Vec<GateKind> {
        let has_begun = self.phase > Phase::Preparing;

        let mut kinds = Vec::new();
        if !has_begun {
            kinds.push(GateKind::Freeze);
        }
        // `retry` can add this approval after the start.
        if self.missing_approval(0).is_some() {
            kinds.push(GateKind::Approval);
        }
        if has_begun {
            return kinds;
        }

        kinds.extend(self.hooks_at(HookPoint::PreRollout));
        // Without a step before the one with all traffic, the start is the last chance to call
        // these.
        let begins_with_all =
            self.steps.first().is_some_and(|step| step.weight == Some(Weight::FULL));
        if self.from.is_some() && (!self.has_own_steps() || begins_with_all) {
            kinds.extend(self.hooks_at(HookPoint::PrePromote));
        }
        kinds
    }

    /// The gates at the end of a step, from 1.
    fn gates_after(&self, step: u32) -> Vec<GateKind> {
        let own = self.steps.get(step as usize - 1);
        let next = self.steps.get(step as usize);

        let mut kinds = vec![GateKind::Hold, GateKind::Freeze, GateKind::Analysis];
        if self.missing_approval(step).is_some() {
            kinds.push(GateKind::Approval);
        }

        if self.has_own_steps() {
            let has_run = own.is_some_and(|own| own.run.is_some());
            if has_run || self.hooks_at(HookPoint::PerStep).is_some() {
                kinds.push(GateKind::Hooks(HookPoint::PerStep));
            }

            // Any weight beyond this step's is behind these hooks, or 99% would get around them.
            if next.is_some_and(|next| next.weight == Some(Weight::FULL)) {
                kinds.extend(self.hooks_at(HookPoint::PrePromote));
            }
        }
        if next.is_none() {
            kinds.extend(self.hooks_at(HookPoint::PostPromote));
        }
        kinds
    }

    /// Whether its steps are the user's. Those of a rolling update only exist for the analysis.
    pub(super) fn has_own_steps(&self) -> bool {
        !self.steps.is_empty() && self.strategy != Strategy::Rolling
    }

    fn hooks_at(&self, point: HookPoint) -> Option<GateKind> {
        self.settings.hooks.iter().any(|hook| hook.on == point).then_some(GateKind::Hooks(point))
    }
}
