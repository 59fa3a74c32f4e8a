//! The analysis settings: what Warren does with the requests to a new revision, which metrics it
//! measures during a rollout, and what follows from them.

use super::form::{As, is_unset, keyed, seconds};
use crate::spec::{
    Amount, Bound, FieldError, METRICS_MAX, Measuring, MetricCheck, MetricName, MetricSource,
};
use crate::units::Span;
use crate::variants::unknown_variant;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;
use strum::{Display, EnumIter, EnumString, VariantNames};

/// Whether Warren judges a new revision by its metrics, and by the requests that proxies forward to
/// it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[derive(Display, EnumIter, EnumString, VariantNames)]
#[strum(serialize_all = "kebab-case", parse_err_ty = String, parse_err_fn = unknown_variant::<Self>)]
pub enum Analysis {
    /// A revision fails if it has more errors or higher latency than the stable one, or if its
    /// metrics breach their thresholds. The default.
    #[default]
    On,
    /// Warren reports such a revision, but the rollout continues.
    Observe,
    /// Nothing is counted or measured.
    Off,
}

/// How Warren analyses a new revision.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct AnalysisSettings {
    /// What happens if the new version responds worse than the stable one, or a metric crosses its
    /// threshold: `on` rolls it back, `observe` only reports it, and `off` measures nothing.
    #[serde(rename = "analysis")]
    pub mode: Analysis,
    /// The metrics with their thresholds.
    #[serde(skip_serializing_if = "is_unset")]
    #[schemars(skip)]
    pub metrics: MetricSettings,
}

impl From<Analysis> for AnalysisSettings {
    /// Settings without metrics.
    fn from(mode: Analysis) -> Self {
        Self { mode, metrics: MetricSettings::default() }
    }
}

/// Which tasks of the stable revision the new one is compared with.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[derive(Display, EnumIter, EnumString, VariantNames)]
#[strum(serialize_all = "kebab-case", parse_err_ty = String, parse_err_fn = unknown_variant::<Self>)]
pub enum Baseline {
    /// All of them. The default.
    #[default]
    Stable,
    /// Those that were started during the rollout, as many as the new revision has, so that both
    /// have cold caches.
    Fresh,
}

/// What Warren measures during a rollout.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct MetricSettings {
    /// The metrics, with their thresholds. At most 32.
    #[serde(rename = "metrics")]
    pub checks: Vec<MetricCheck>,
    /// Conditions that roll back in any step, even one that doesn't wait for metrics. At most 32.
    pub triggers: Vec<RollbackTrigger>,
    /// Analysis templates, whose metrics are measured too.
    #[serde(skip_serializing_if = "is_unset")]
    pub templates: Vec<TemplateUse>,
    /// How metrics are measured unless they override it.
    pub defaults: Measuring,
    /// The stable tasks to compare with: all of them (`stable`), or as many newly started ones as
    /// the new version has (`fresh`).
    pub baseline: Baseline,
}

impl MetricSettings {
    /// Whether there is nothing to measure.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.checks.is_empty() && self.triggers.is_empty() && self.templates.is_empty()
    }

    /// The metric with this name.
    #[must_use]
    pub fn named(&self, name: &MetricName) -> Option<&MetricCheck> {
        self.checks.iter().find(|check| check.name == *name)
    }

    /// Adds a critical threshold. It replaces one of the same kind. If the metric is new, it must
    /// be a built-in one.
    ///
    /// # Errors
    /// There is no such metric.
    pub fn fail_if(&mut self, condition: Condition) -> Result<(), String> {
        let Condition { metric, bound, limit } = condition;
        let known = self.checks.iter().position(|check| check.name == metric);
        let mut check = match known {
            Some(at) => self.checks.remove(at),
            None => MetricCheck::built_in(metric)?,
        };
        check.limits.critical.insert(bound, limit);
        self.checks.insert(known.unwrap_or(self.checks.len()), check);
        Ok(())
    }

    /// The longest lookback window of any metric from these sources.
    pub(crate) fn longest_window(&self, is_selected: impl Fn(&MetricSource) -> bool) -> Duration {
        let checks = self.checks.iter().filter(|check| is_selected(&check.source));
        let checks = checks.map(|check| check.measuring.window.unwrap_or(self.defaults.window));
        let triggers = self.triggers.iter().filter(|trigger| {
            self.named(&trigger.when.metric).is_none_or(|check| is_selected(&check.source))
        });
        checks.chain(triggers.map(|trigger| trigger.window)).max().unwrap_or_default()
    }

    pub(super) fn check(&self) -> Result<(), FieldError> {
        self.defaults.check().map_err(|error| error.within("defaults"))?;

        let lists = [
            ("metrics", self.checks.len()),
            ("triggers", self.triggers.len()),
            ("templates", self.templates.len()),
        ];
        if let Some((list, _)) = lists.into_iter().find(|(_, length)| *length > METRICS_MAX) {
            return Err(FieldError::new(list, format!("more than {METRICS_MAX} {list}")));
        }

        for (i, check) in self.checks.iter().enumerate() {
            let field = format!("metrics[{i}]");
            check.check(&self.defaults).map_err(|error| error.within(&field))?;
            if self.checks[..i].iter().any(|other| other.name == check.name) {
                return Err(FieldError::new(field, format!("{} is listed twice", check.name)));
            }
        }

        for (i, trigger) in self.triggers.iter().enumerate() {
            let field = format!("triggers[{i}]");
            trigger.check(self).map_err(|error| error.within(&field))?;
        }
        Ok(())
    }
}

/// An analysis template that a service uses.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TemplateUse {
    /// The name of the template.
    pub name: MetricName,
    /// The values of its arguments.
    #[serde(default, skip_serializing_if = "is_unset")]
    #[schemars(schema_with = "keyed::<MetricName, String>")]
    pub args: BTreeMap<MetricName, String>,
}

/// A condition under which a version has failed. As text: `error_rate > 1%`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Condition {
    /// The metric.
    pub metric: MetricName,
    /// `max` for a value above the threshold, `min` for one below.
    pub bound: Bound,
    /// The threshold.
    pub limit: Amount,
}

impl FromStr for Condition {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let refuse = || format!("{text:?} is not a condition: write it as in \"error_rate > 1%\"");
        let at = text.find(['<', '>']).ok_or_else(refuse)?;
        let (metric, rest) = text.split_at(at);
        let bound = if rest.starts_with('>') { Bound::Max } else { Bound::Min };
        let metric = MetricName::parse(metric.trim()).map_err(|error| error.to_string())?;
        Ok(Self { metric, bound, limit: rest[1..].trim().parse()? })
    }
}

impl fmt::Display for Condition {
    /// The inverse of [`FromStr`].
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sign = if self.bound.is_max() { '>' } else { '<' };
        write!(f, "{} {sign} {}", self.metric, self.limit)
    }
}

/// How fast a trigger returns the traffic to the stable revision.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[derive(Display, EnumIter, EnumString, VariantNames)]
#[strum(serialize_all = "kebab-case", parse_err_ty = String, parse_err_fn = unknown_variant::<Self>)]
pub enum TriggerAction {
    /// Immediately. The default.
    #[default]
    Immediate,
    /// By 20 percentage points a minute.
    Gradual,
}

/// A condition that rolls back from the first request to the new version until its monitoring ends,
/// also in steps that do not wait for metrics.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RollbackTrigger {
    /// The condition, such as `error_rate > 1%`.
    pub when: Condition,
    /// The time over which the metric is measured.
    #[serde(with = "As::<Span>", default = "seconds::<300>")]
    pub window: Duration,
    /// How traffic returns: `immediate`, or `gradual`, by 20 percentage points a minute.
    #[serde(default)]
    pub action: TriggerAction,
}

impl RollbackTrigger {
    /// The default of [`RollbackTrigger::window`].
    pub const WINDOW: Duration = Duration::from_secs(300);

    fn check(&self, metrics: &MetricSettings) -> Result<(), FieldError> {
        let window = Measuring { window: self.window, ..Measuring::default() };
        window.check()?;

        let Condition { metric, bound, limit } = &self.when;
        let invalid = |problem: String| FieldError::new("when", problem);
        let check = match metrics.named(metric) {
            Some(check) => check.clone(),
            // It may come from a template, and those aren't known here.
            None if !metrics.templates.is_empty() => return Ok(()),
            None => MetricCheck::built_in(metric.clone()).map_err(invalid)?,
        };
        check.check_limit(*bound, *limit).map_err(invalid)?;
        check.check_window(self.window)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conditions_round_trip() {
        for text in ["error_rate > 1%", "task_success_rate < 98%", "queue_depth > 100"] {
            assert_eq!(text.parse::<Condition>().unwrap().to_string(), text);
        }
        for wrong in ["", "error_rate", "error_rate > ", "> 1%", "error_rate >= 1%"] {
            assert!(wrong.parse::<Condition>().is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_trigger_names_a_metric_that_exists() {
        let when = |text: &str| text.parse().unwrap();
        let trigger = |when| RollbackTrigger {
            when,
            window: RollbackTrigger::WINDOW,
            action: TriggerAction::Gradual,
        };
        let triggers = vec![trigger(when("error_rate > 1%"))];
        let mut metrics = MetricSettings { triggers, ..MetricSettings::default() };
        metrics.check().unwrap();
        metrics.triggers.push(trigger(when("eror_rate > 1%")));
        let refused = metrics.check().unwrap_err();
        assert_eq!(refused.field, "triggers[1].when");
        assert!(refused.problem.contains("error_rate"), "{refused}");
    }
}
