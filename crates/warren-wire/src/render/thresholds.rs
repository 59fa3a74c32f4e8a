//! Renders the metrics that a rollout checks, with their thresholds.

use crate::v1::{self, MetricResult, MetricVerdict};
use warren_core::analysis::checks::Rule;
use warren_core::objects::service::Service;
use warren_core::rollout::Rollout;
use warren_core::spec::{Bound, MetricSource};

/// The metrics of a rollout that can be measured, with their measurements in its current step.
pub(super) fn metrics(service: &Service, rollout: &Rollout) -> Vec<v1::MetricStatus> {
    let tallies = rollout.tallies().map(|tallies| &tallies.metrics[..]).unwrap_or_default();
    // `tallies` is indexed like the full list of rules, so enumerate before filtering.
    let rules =
        rollout.rules().into_iter().enumerate().filter(|(_, rule)| rule.is_measured(&service.spec));

    let status = |(i, rule): (usize, Rule)| {
        let tally = tallies.get(i).cloned().unwrap_or_default();
        let result = tally.result(rule.measuring.failures);
        let last = tally.last;
        let verdict = last.as_ref().map(|last| MetricVerdict::from(last.verdict));
        let stable = last.as_ref().and_then(|last| last.stable);
        v1::MetricStatus {
            name: rule.title(),
            result: result.map(MetricResult::from).unwrap_or_default().into(),
            last: verdict.unwrap_or_default().into(),
            text: last.map(|last| last.text).unwrap_or_default(),
            good: tally.good,
            failed: tally.failed,
            limit: failure_thresholds(&rule),
            query: query(&rule),
            request_metric: request_metric(&rule),
            limit_max: passing_bound(&rule, Extreme::Highest, stable),
            limit_min: passing_bound(&rule, Extreme::Lowest, stable),
        }
    };
    rules.map(status).collect()
}

/// A metric's failure thresholds, as in `> 1%`.
fn failure_thresholds(rule: &Rule) -> String {
    let limits = rule.check.limits.critical.iter().map(|(bound, limit)| {
        if bound.compares() {
            return bound.beyond(*limit);
        }
        let sign = if bound.is_max() { '>' } else { '<' };
        format!("{sign} {limit}")
    });
    limits.collect::<Vec<_>>().join(" or ")
}

/// One end of the range of passing values.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Extreme {
    Highest,
    Lowest,
}

/// A metric's highest or lowest passing value. `stable` is the stable revision's value, if known.
fn passing_bound(rule: &Rule, extreme: Extreme, stable: Option<f64>) -> Option<f64> {
    let is_max = extreme == Extreme::Highest;
    let limits = rule.check.limits.critical.iter().filter(|(bound, _)| bound.is_max() == is_max);
    // A ratio to 0 is undefined.
    let above_zero = stable.filter(|stable| *stable > 0.0);
    let values = limits.filter_map(|(bound, limit)| match bound {
        Bound::Max | Bound::Min => Some(limit.value()),
        Bound::RatioMax | Bound::RatioMin => Some(above_zero? * limit.value()),
        Bound::DeltaMax | Bound::DeltaMin => Some(stable? + limit.value()),
    });
    // Every threshold must hold, so take the strictest.
    values.reduce(if is_max { f64::min } else { f64::max })
}

fn request_metric(rule: &Rule) -> String {
    if rule.check.source == MetricSource::Proxy { rule.check.query.clone() } else { String::new() }
}

/// The source's kind and its query, on one line. The server's URL is left out because its path may
/// contain a secret.
fn query(rule: &Rule) -> String {
    let source = rule.check.source.to_string();
    let kind = source.split('=').next().unwrap_or_default();
    let words: Vec<_> = rule.check.query.split_whitespace().collect();
    format!("{kind}: {}", words.join(" "))
}

#[cfg(test)]
mod tests {
    use super::*;
    use warren_core::spec::{Measuring, MetricCheck, MetricName};

    #[test]
    fn relative_thresholds_resolve_once_there_is_a_baseline() {
        let rule = |limits: &[(Bound, &str)]| {
            let name = MetricName::parse("error_rate").unwrap();
            let mut check = MetricCheck::built_in(name).unwrap();
            let limits = limits.iter().map(|(bound, limit)| (*bound, limit.parse().unwrap()));
            check.limits.critical = limits.collect();
            Rule { check, measuring: Measuring::default(), trigger: None }
        };
        let fixed = rule(&[(Bound::Max, "25%")]);
        assert_eq!(passing_bound(&fixed, Extreme::Highest, None), Some(0.25));
        assert_eq!(passing_bound(&fixed, Extreme::Lowest, None), None);
        let double = rule(&[(Bound::Max, "25%"), (Bound::RatioMax, "2")]);
        assert_eq!(passing_bound(&double, Extreme::Highest, None), Some(0.25));
        assert_eq!(passing_bound(&double, Extreme::Highest, Some(0.0)), Some(0.25));
        assert_eq!(passing_bound(&double, Extreme::Highest, Some(0.0625)), Some(0.125));
        let floor = rule(&[(Bound::DeltaMin, "-25%"), (Bound::Min, "50%")]);
        assert_eq!(passing_bound(&floor, Extreme::Lowest, Some(1.0)), Some(0.75));
        assert_eq!(passing_bound(&floor, Extreme::Lowest, Some(0.5)), Some(0.5));
    }
}
