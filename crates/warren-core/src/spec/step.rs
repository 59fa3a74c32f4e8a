//! The steps of a canary rollout.

use super::form::{As, Form, count, is_unset, keyed, or, seconds};
use super::traffic_rule::Matches;
use super::{
    FieldError, HookUrl, MetricLimits, MetricName, MetricSettings, Quantity, RoleName, SPAN_MAX,
    TrafficRule, traffic_rule,
};
use crate::units::Span;
use crate::units::Weight;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

/// The maximum number of steps per rollout, with ramps expanded. It is more than a user can follow,
/// and it limits the size of the replicated state.
pub const STEPS_MAX: usize = 100;
/// The maximum number of roles that one approval rule may name.
pub const APPROVAL_ROLES_MAX: usize = 16;

/// One step of a rollout. It starts tasks, changes the traffic weight, holds it, and then passes a
/// gate.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(transform = or::<Weight>)]
pub struct Step {
    /// The new version's traffic weight in percent. By default, that of the previous step.
    #[serde(skip_serializing_if = "is_unset")]
    pub weight: Option<Weight>,
    /// The number of tasks of the new version, such as `3` or `25%`, if it should exceed what the
    /// weight needs.
    #[serde(skip_serializing_if = "is_unset")]
    pub scale: Option<Quantity>,
    /// How long to hold the step, counting only time in which enough tasks are ready. A step with a
    /// weight defaults to `canary.window`.
    #[serde(with = "As::<Span>")]
    pub hold: Duration,
    /// `true` holds the step until the new version has had enough requests to be judged and all
    /// metrics are good. Thresholds, as in `{error_rate: {critical: {max: 1%}}}`, do the same and
    /// apply to this step only.
    #[serde(with = "As::<Thresholds>", skip_serializing_if = "is_unset")]
    pub analyze: StepAnalysis,
    /// Who must approve before the rollout continues.
    #[serde(skip_serializing_if = "is_unset")]
    pub approve: Option<ApprovalRule>,
    /// A URL to call at the gate. If the call fails, the step fails.
    #[serde(skip_serializing_if = "is_unset")]
    pub run: Option<HookUrl>,
    /// Stands for several steps that raise the weight evenly.
    #[serde(skip_serializing_if = "is_unset")]
    pub ramp: Option<Ramp>,
    /// Requests that get the new version in this step, in addition to `update.match`.
    #[serde(rename = "match", with = "As::<Matches>", skip_serializing_if = "is_unset")]
    pub match_rules: Vec<TrafficRule>,
}

/// Whether the gate of a step waits until the new revision has had enough requests, and until all
/// metrics are good. It has no effect if nothing is analysed.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum StepAnalysis {
    /// It does not.
    #[default]
    Off,
    /// It does.
    On,
    /// It does, and these metrics have other thresholds in this step.
    With(BTreeMap<MetricName, MetricLimits>),
}

impl StepAnalysis {
    /// Whether the gate waits.
    #[must_use]
    pub const fn is_on(&self) -> bool {
        match self {
            Self::Off => false,
            Self::On | Self::With(_) => true,
        }
    }

    /// The thresholds that differ in this step.
    pub fn limits(&self) -> impl Iterator<Item = (&MetricName, &MetricLimits)> {
        let limits = if let Self::With(limits) = self { Some(limits) } else { None };
        limits.into_iter().flatten()
    }
}

impl From<bool> for StepAnalysis {
    fn from(is_on: bool) -> Self {
        if is_on { Self::On } else { Self::Off }
    }
}

// A step's `analyze` in a manifest. `true` is short for an empty map.
#[derive(Serialize, Deserialize, JsonSchema)]
#[schemars(transform = or::<bool>)]
struct Thresholds(
    #[schemars(schema_with = "keyed::<MetricName, MetricLimits>")]
    BTreeMap<MetricName, MetricLimits>,
);

impl Form for Thresholds {
    type Value = StepAnalysis;

    fn of(analyze: &StepAnalysis) -> Self {
        Self(analyze.limits().map(|(name, limits)| (name.clone(), limits.clone())).collect())
    }

    fn value(self) -> StepAnalysis {
        if self.0.is_empty() { StepAnalysis::On } else { StepAnalysis::With(self.0) }
    }
}

/// A series of steps that raise the traffic weight evenly.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Ramp {
    /// The weight of the last step.
    pub to: Weight,
    /// How much each step adds.
    pub by: Weight,
    /// How long to hold each step. `canary.window` overrides the default.
    #[serde(with = "As::<Span>", default = "seconds::<300>")]
    pub every: Duration,
}

/// An approval rule: `min` different users with one of the roles must approve.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ApprovalRule {
    /// The roles that may approve. By default, everybody who may control rollouts.
    #[serde(default, skip_serializing_if = "is_unset")]
    pub roles: Vec<RoleName>,
    /// How many different people must approve.
    #[serde(default = "count::<1>")]
    pub min: u32,
}

impl Step {
    /// A step that sets the traffic weight to `weight` and holds it for `hold`.
    #[must_use]
    pub fn weight(weight: Weight, hold: Duration) -> Self {
        Self { weight: Some(weight), hold, ..Self::default() }
    }

    /// Whether an approval, a hook or an analysis ends the step.
    pub(crate) const fn has_gate(&self) -> bool {
        self.approve.is_some() || self.run.is_some() || self.analyze.is_on()
    }

    /// Whether the step asks for no traffic, so that it is only a gate.
    #[must_use]
    pub fn is_weightless(&self) -> bool {
        self.ramp.is_none() && self.weight.is_none_or(|weight| weight == Weight::ZERO)
    }
}

/// Expands the ramps, and makes sure that the last step has all traffic. If it has less, another
/// step follows, which is held as long as the one before. An empty list stays empty.
#[must_use]
pub fn expand(steps: &[Step]) -> Vec<Step> {
    let mut expanded: Vec<Step> = Vec::new();
    let mut reached = Weight::ZERO;
    for step in steps {
        let Some(ramp) = step.ramp else {
            reached = step.weight.unwrap_or(reached);
            expanded.push(step.clone());
            continue;
        };

        // Stop one step past the limit, so that `check` still sees that there are too many.
        while reached < ramp.to && expanded.len() <= STEPS_MAX {
            reached = reached.plus(ramp.by).min(ramp.to);
            let mut next =
                Step { weight: Some(reached), hold: ramp.every, ramp: None, ..step.clone() };
            // The ramp's approval and hook are needed only once, at its end.
            if reached != ramp.to {
                next.approve = None;
                next.run = None;
            }
            expanded.push(next);
        }
    }

    if let Some(last) = expanded.last()
        && reached < Weight::FULL
    {
        let hold = last.hold;
        expanded.push(Step::weight(Weight::FULL, hold));
    }
    expanded
}

/// Checks a list of steps.
///
/// # Errors
/// The invalid field: a weight that does not increase, a ramp without effect, a metric that is not
/// among `metrics`, or more than [`STEPS_MAX`] steps.
pub(super) fn check(steps: &[Step], metrics: &MetricSettings) -> Result<(), FieldError> {
    let mut reached: Option<Weight> = None;
    for (i, step) in steps.iter().enumerate() {
        let field = |part: &str| format!("steps[{i}].{part}");
        if step.hold > SPAN_MAX {
            return Err(FieldError::new(field("hold"), "longer than a year"));
        }

        if let Some(weight) = step.weight {
            if step.ramp.is_some() {
                let problem = "a step has either a weight or a ramp: write two steps";
                return Err(FieldError::new(field("ramp"), problem));
            }
            check_rises(reached, weight)
                .map_err(|problem| FieldError::new(field("weight"), problem))?;
            reached = Some(weight);
        }

        if let Some(ramp) = step.ramp {
            if ramp.by == Weight::ZERO {
                let problem =
                    "0 never reaches the final weight: write how much each step adds, as in 20";
                return Err(FieldError::new(field("ramp.by"), problem));
            }
            check_rises(reached, ramp.to)
                .map_err(|problem| FieldError::new(field("ramp.to"), problem))?;
            reached = Some(ramp.to);
        }

        if let Some(rule) = &step.approve {
            rule.check().map_err(|error| error.within(&field("approve")))?;
        }
        let mirror_percent = 0;
        traffic_rule::check(&step.match_rules, mirror_percent)
            .map_err(|error| error.within(&format!("steps[{i}]")))?;
        for (name, limits) in step.analyze.limits() {
            check_limits(name, limits, metrics).map_err(|error| error.within(&field("analyze")))?;
        }
    }

    if expand(steps).len() > STEPS_MAX {
        let problem = format!("more than {STEPS_MAX} steps with all ramps expanded");
        return Err(FieldError::new("steps", problem));
    }
    Ok(())
}

/// Checks the thresholds that a metric has in one step.
fn check_limits(
    name: &MetricName,
    limits: &MetricLimits,
    metrics: &MetricSettings,
) -> Result<(), FieldError> {
    match metrics.named(name) {
        Some(check) => check.check_limits(limits).map_err(|error| error.within(name.as_str())),
        // The templates are not known here.
        None if !metrics.templates.is_empty() => Ok(()),
        None => {
            let problem = format!("the analysis has no metric {name}: list it there first");
            Err(FieldError::new("", problem))
        }
    }
}

fn check_rises(reached: Option<Weight>, next: Weight) -> Result<(), String> {
    match reached {
        Some(before) if next <= before => Err(format!(
            "{next} is not more than {before}, the step before: steps rise, as in 10, 50, 100"
        )),
        Some(_) | None => Ok(()),
    }
}

impl ApprovalRule {
    pub(super) fn check(&self) -> Result<(), FieldError> {
        if self.min == 0 {
            return Err(FieldError::new("min", "write 1 or more"));
        }
        if self.roles.len() > APPROVAL_ROLES_MAX {
            let problem = format!("more than {APPROVAL_ROLES_MAX} roles");
            return Err(FieldError::new("roles", problem));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn percent(percent: u16) -> Weight {
        Weight::from_per_mille(percent * 10).unwrap()
    }

    // req: C5, D18
    #[test]
    fn ramp_expands_up_to_full_weight() {
        let minute = Duration::from_secs(60);
        let ramp = Ramp { to: Weight::FULL, by: percent(20), every: minute };
        let steps =
            [Step::weight(percent(5), minute), Step { ramp: Some(ramp), ..Step::default() }];
        check(&steps, &MetricSettings::default()).unwrap();
        let weights: Vec<_> = expand(&steps).iter().map(|step| step.weight.unwrap()).collect();
        assert_eq!(weights, [5, 25, 45, 65, 85, 100].map(percent));
        let ramp = Ramp { to: percent(50), by: percent(5), every: minute };
        let steps = expand(&[Step { ramp: Some(ramp), ..Step::default() }]);
        let weights: Vec<_> = steps.iter().map(|step| step.weight.unwrap()).collect();
        assert_eq!(weights, [5, 10, 15, 20, 25, 30, 35, 40, 45, 50, 100].map(percent));
    }

    #[test]
    fn final_step_is_appended_if_weights_stop_short() {
        let steps = [Step::weight(percent(10), Duration::from_secs(7))];
        let written = expand(&steps);
        assert_eq!(written[1], Step::weight(Weight::FULL, Duration::from_secs(7)));
        assert!(expand(&[]).is_empty());
    }

    #[test]
    fn non_increasing_steps_are_rejected_by_field() {
        let step = |weight| Step::weight(percent(weight), Duration::ZERO);
        let check = |steps: &[Step]| check(steps, &MetricSettings::default());
        let refused = check(&[step(10), step(10)]).unwrap_err();
        assert_eq!(refused.field, "steps[1].weight");
        assert!(refused.problem.contains("steps rise"), "{refused}");
        let ramp = Ramp { to: percent(50), by: Weight::ZERO, every: Duration::ZERO };
        let refused = check(&[Step { ramp: Some(ramp), ..Step::default() }]).unwrap_err();
        assert_eq!(refused.field, "steps[0].ramp.by");
        let many: Vec<_> = (1..=101_u16)
            .map(|i| Step::weight(Weight::from_per_mille(i).unwrap(), Duration::ZERO))
            .collect();
        assert_eq!(check(&many).unwrap_err().field, "steps");
    }
}
