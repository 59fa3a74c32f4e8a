//! What a change of the update settings does to the gates of later rollouts, and of one that's
//! tried again.

use super::{GateKind, Goal, Kind, Rollout, steps_of};
use crate::objects::service::Service;
use crate::spec::{Analysis, ApprovalRule, HookPoint, ServiceSpec, Step, Strategy, UpdateSettings};
use crate::units::Weight;
use std::collections::BTreeSet;
use strum::IntoEnumIterator as _;

/// The approvals, hooks and metrics that rollouts have under `old`, but not under `new`, in words.
///
/// Only those count that the strategy uses, so a switch from canary to rolling drops the gates of
/// the steps. Other holds, weights, thresholds or URLs drop nothing.
#[must_use]
pub fn dropped_gates(old: &UpdateSettings, new: &UpdateSettings) -> Vec<String> {
    if old == new {
        return Vec::new();
    }

    let mut dropped = dropped_approvals(old, new);
    for point in HookPoint::iter().filter(|point| point.is_gate()) {
        if hook_count(new, point) < hook_count(old, point) {
            dropped.push(format!("a hook at {point}"));
        }
    }

    if run_count(&steps_of(new)) < run_count(&steps_of(old)) {
        dropped.push("the hook of a step".to_owned());
    }

    dropped.extend(metrics(old).difference(&metrics(new)).cloned());
    dropped
}

/// Warns that the rollout in progress ignores the gates of `new`. `None` if there is none, or the
/// gates stay the same.
#[must_use]
pub fn later_gates_warning(service: &Service, new: &ServiceSpec) -> Option<String> {
    let rollout = service.rollout.as_ref().filter(|rollout| rollout.is_undecided())?;
    let old = &service.spec;
    let has_same_gates = old.update.approve == new.update.approve
        && old.update.hooks == new.update.hooks
        && old.update.steps == new.update.steps
        && old.update.analysis == new.update.analysis;
    if has_same_gates || old.template != new.template || rollout.kind == Kind::Rollback {
        return None;
    }

    Some(format!(
        "the new steps and gates apply from the next rollout, not to {}. `warren rollout retry {}` gives it the new \
         metrics, any stricter approval, and the new hooks of the gates that are still ahead",
        rollout.id, new.name
    ))
}

impl Rollout {
    /// Takes over the hooks and metrics of `new` for another attempt, and those approvals that are
    /// stricter than its own. Its weights and holds stay, and it never loses an approval. The
    /// steps' own hooks and analyses only change if the weights are the same.
    pub(crate) fn adopt_gates(&mut self, new: &UpdateSettings) {
        if self.kind == Kind::Rollback {
            return;
        }
        let has_new_approval = !dropped_approvals(new, &self.settings).is_empty();
        self.settings.hooks.clone_from(&new.hooks);
        self.settings.analysis.metrics = new.analysis.metrics.clone();
        tighten(&mut self.settings.approve, new.approve.as_ref());

        let new_steps = steps_of(new);
        if !self.has_own_steps() {
            // Only the approval of the start can hold a rollout without steps. A first version
            // never had to pass them.
            if has_new_approval && self.from.is_some() {
                for step in &new_steps {
                    tighten(&mut self.settings.approve, step.approve.as_ref());
                }
            }
            return;
        }
        let has_same_weights = self.has_weights_of(&new_steps);

        let mut weight = Weight::ZERO;
        for (index, new_step) in new_steps.into_iter().enumerate() {
            weight = new_step.weight.unwrap_or(weight);
            let own_index = if has_same_weights { index } else { self.last_step_within(weight) };

            // A new approval of a step that's already over holds the current one.
            let own_rule = self.steps[own_index].approve.as_ref();
            if let Some(rule) = &new_step.approve
                && own_rule.is_none_or(|own| !own.is_as_strict_as(rule))
            {
                let held = own_index.max(self.step as usize);
                tighten(&mut self.steps[held].approve, Some(rule));
            }

            if has_same_weights {
                self.steps[index].run = new_step.run;
                self.steps[index].analyze = new_step.analyze;
            }
        }
    }

    /// A hook that `new` adds, but that another attempt has no place left to call, in words.
    pub(crate) fn missed_hook(&self, new: &UpdateSettings) -> Option<String> {
        if self.kind != Kind::Update || self.from.is_none() {
            return None;
        }

        let mut attempt = self.clone();
        attempt.adopt_gates(new);
        let ahead = attempt.gates(Goal::Acceptance);
        for point in HookPoint::iter().filter(|point| point.is_gate()) {
            let is_added = hook_count(new, point) > hook_count(&self.settings, point);
            if is_added && !ahead.iter().any(|gate| gate.kind == GateKind::Hooks(point)) {
                return Some(format!("the hook at {point}"));
            }
        }

        let known = run_count(&steps_of(&self.settings)).max(run_count(&attempt.steps));
        (run_count(&steps_of(new)) > known).then(|| "the hook of a step".to_owned())
    }

    fn has_weights_of(&self, steps: &[Step]) -> bool {
        self.steps.iter().map(|step| step.weight).eq(steps.iter().map(|step| step.weight))
    }
}

/// Replaces `rule` with `new`, unless that would let somebody else, or fewer people, approve.
fn tighten(rule: &mut Option<ApprovalRule>, new: Option<&ApprovalRule>) {
    if let Some(new) = new
        && rule.as_ref().is_none_or(|old| new.is_as_strict_as(old))
    {
        *rule = Some(new.clone());
    }
}

/// An approval, and when it's needed.
struct Needed {
    rule: ApprovalRule,
    /// The new revision's traffic weight until then. Absent at the start.
    weight: Option<Weight>,
}

impl Needed {
    fn all_of(settings: &UpdateSettings) -> Vec<Self> {
        let at_start = settings.approve.clone().map(|rule| Self { rule, weight: None });
        let mut needed = Vec::from_iter(at_start);

        let mut weight = Weight::ZERO;
        for step in steps_of(settings) {
            weight = step.weight.unwrap_or(weight);
            needed.extend(step.approve.map(|rule| Self { rule, weight: Some(weight) }));
        }
        needed
    }

    /// Whether it can take the place of `old`. It may move to another weight, but must still come
    /// before the start, the first request, most of the traffic or the last switch if `old` did.
    fn replaces(&self, old: &Self) -> bool {
        let stage = |weight: Option<Weight>| match weight {
            None => 0,
            Some(Weight::ZERO) => 1,
            Some(weight) if weight.per_mille() <= 500 => 2,
            Some(Weight::FULL) => 4,
            Some(_) => 3,
        };
        self.rule.is_as_strict_as(&old.rule) && stage(self.weight) <= stage(old.weight)
    }
}

fn dropped_approvals(old: &UpdateSettings, new: &UpdateSettings) -> Vec<String> {
    let mut unused = Needed::all_of(new);
    let mut dropped = Vec::new();
    for needed in Needed::all_of(old) {
        if let Some(index) = unused.iter().position(|new| new.replaces(&needed)) {
            unused.remove(index);
            continue;
        }
        dropped.push(match needed.weight {
            None => "the approval at the start".to_owned(),
            Some(weight) => format!("the approval at {weight}"),
        });
    }
    dropped
}

fn run_count(steps: &[Step]) -> usize {
    steps.iter().filter(|step| step.run.is_some()).count()
}

fn hook_count(settings: &UpdateSettings, point: HookPoint) -> usize {
    let has_steps = matches!(settings.strategy, Strategy::Canary | Strategy::BlueGreen);
    if point == HookPoint::PerStep && !has_steps {
        return 0;
    }
    settings.hooks.iter().filter(|hook| hook.on == point).count()
}

/// What the user has asked the analysis to check, in words.
fn metrics(settings: &UpdateSettings) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    if settings.analysis.mode != Analysis::On {
        return names;
    }

    let metrics = &settings.analysis.metrics;
    for check in metrics.checks.iter().filter(|check| !check.limits.critical.is_empty()) {
        names.insert(format!("the metric {}", check.name));
    }
    for trigger in &metrics.triggers {
        names.insert(format!("the trigger on {}", trigger.when.metric));
    }
    for template in &metrics.templates {
        names.insert(format!("the analysis template {}", template.name));
    }

    let is_analysed = |step: &Step| step.analyze.is_on();
    if settings.steps.iter().any(is_analysed) && steps_of(settings).iter().any(is_analysed) {
        names.insert("the analysis of its steps".to_owned());
    }
    names
}

impl ApprovalRule {
    /// Whether all approvals that satisfy this rule would satisfy `other` too.
    fn is_as_strict_as(&self, other: &Self) -> bool {
        let has_no_new_role =
            !self.roles.is_empty() && self.roles.iter().all(|role| other.roles.contains(role));
        self.min >= other.min && (other.roles.is_empty() || has_no_new_role)
    }
}
