//! What is measured in a step of a rollout, with the thresholds of that step.

use super::binomial::min_sample_size;
use crate::spec::{
    Amount, Bound, Confidence, Limits, Measuring, MetricCheck, MetricLimits, MetricSettings,
    MetricSource, RequestMetric, ServiceSpec, StepAnalysis, TriggerAction,
};

/// A metric or a trigger of a rollout.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Rule {
    /// The metric. Its thresholds are those of the current step.
    pub check: MetricCheck,
    /// How it is measured.
    pub measuring: Measuring,
    /// What happens if it fails, for a trigger. A gate does not wait for triggers.
    pub trigger: Option<TriggerAction>,
}

impl Rule {
    /// The name of the metric. For a trigger, also its threshold, as in `error_rate above 1%`.
    #[must_use]
    pub fn title(&self) -> String {
        let mut title = self.check.name.to_string();
        if self.trigger.is_some() {
            for (bound, limit) in &self.check.limits.critical {
                title.push(' ');
                title.push_str(&bound.beyond(*limit));
            }
        }
        title
    }

    /// Whether Warren can measure the metric for this service. A profile may have metrics that not
    /// every service has.
    #[must_use]
    pub fn is_measured(&self, spec: &ServiceSpec) -> bool {
        spec.obstacle_to(&self.check.source).is_none()
    }

    /// The thresholds that need statistical proof, each with the minimum number of requests for it
    /// if none is bad. Comparisons are left out, because their sample size also depends on the
    /// stable revision.
    #[must_use]
    pub fn proofs(&self) -> Vec<(Bound, Amount, u32)> {
        let Measuring { confidence, min_requests, .. } = self.measuring;
        if confidence != Confidence::Proven || self.check.source != MetricSource::Proxy {
            return Vec::new();
        }
        let Ok(metric) = self.check.query.parse::<RequestMetric>() else { return Vec::new() };

        let limits = self.check.limits.critical.iter().filter(|(bound, _)| !bound.compares());
        let proofs = limits.filter_map(|(bound, limit)| {
            // The proportion that the threshold allows: of errors, of successes, or of slower
            // requests.
            let share = match metric {
                RequestMetric::ErrorRate | RequestMetric::SuccessRate => limit.value(),
                RequestMetric::LatencyP50 => 0.5,
                RequestMetric::LatencyP95 => 0.05,
                RequestMetric::LatencyP99 => 0.01,
                RequestMetric::RequestRate => return None,
            };

            // If the threshold is a minimum, all other requests are the bad ones.
            let bad_share = if bound.is_max() { share } else { 1.0 - share };
            let is_provable = bad_share > 0.0 && bad_share < 1.0;
            is_provable.then(|| (*bound, *limit, min_sample_size(bad_share).max(min_requests)))
        });
        proofs.collect()
    }
}

/// The metrics of a rollout in their order, and then its triggers. The order is the same in each
/// step.
#[must_use]
pub fn rules(metrics: &MetricSettings, analyze: &StepAnalysis) -> Vec<Rule> {
    let checks = metrics.checks.iter().map(|check| {
        let mut check = check.clone();
        if let Some((_, limits)) = analyze.limits().find(|(name, _)| **name == check.name) {
            check.limits = check.limits.replaced_by(limits);
        }
        let measuring = check.measuring.over(&metrics.defaults);
        Rule { check, measuring, trigger: None }
    });

    let triggers = metrics.triggers.iter().filter_map(|trigger| {
        let name = &trigger.when.metric;
        let mut check = match metrics.named(name) {
            Some(check) => check.clone(),
            // A trigger on an unknown metric gets no rule.
            None => MetricCheck::built_in(name.clone()).ok()?,
        };
        let critical = Limits::from([(trigger.when.bound, trigger.when.limit)]);
        check.limits = MetricLimits { critical, warning: Limits::new() };

        // One measurement covers the whole time for which the condition has to hold.
        let measuring = Measuring {
            window: trigger.window,
            failures: 1,
            ..check.measuring.over(&metrics.defaults)
        };
        Some(Rule { check, measuring, trigger: Some(trigger.action) })
    });

    checks.chain(triggers).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::{MetricName, RollbackTrigger};

    // req: C6
    #[test]
    fn step_thresholds_override_metrics_but_not_triggers() {
        let mut metrics = MetricSettings::default();
        metrics.fail_if("error_rate > 1%".parse().unwrap()).unwrap();
        metrics.triggers.push(RollbackTrigger {
            when: "error_rate > 5%".parse().unwrap(),
            window: RollbackTrigger::WINDOW,
            action: TriggerAction::Gradual,
        });
        let strict = Limits::from([(Bound::Max, "0.1%".parse().unwrap())]);
        let strict = MetricLimits { critical: strict, warning: Limits::new() };
        let strict = [(MetricName::parse("error_rate").unwrap(), strict)];
        let limits = |analyze| {
            let rules = rules(&metrics, &analyze).into_iter();
            let limits = rules.map(|rule| rule.check.limits.critical[&Bound::Max].to_string());
            limits.collect::<Vec<_>>()
        };
        assert_eq!(limits(StepAnalysis::On), ["1%", "5%"]);
        assert_eq!(limits(StepAnalysis::With(strict.into())), ["0.1%", "5%"]);
    }

    #[test]
    fn minimum_and_maximum_need_different_sample_sizes() {
        let proven_by = |condition: &str| {
            let (confidence, min_requests) = (Confidence::Proven, 1);
            let defaults = Measuring { confidence, min_requests, ..Measuring::default() };
            let mut metrics = MetricSettings { defaults, ..MetricSettings::default() };
            metrics.fail_if(condition.parse().unwrap()).unwrap();
            let proofs = rules(&metrics, &StepAnalysis::On)[0].proofs();
            proofs.iter().map(|(_, _, requests)| *requests).collect::<Vec<_>>()
        };
        for (condition, requests) in [
            ("error_rate > 1%", 299),
            ("error_rate < 90%", 29),
            ("success_rate < 99%", 299),
            ("success_rate > 10%", 29),
            ("latency_p99 > 500ms", 299),
            ("latency_p99 < 5ms", 1),
        ] {
            assert_eq!(proven_by(condition), [requests], "{condition}");
        }
        assert!(proven_by("success_rate < 100%").is_empty(), "no number of requests proves that");
    }
}
