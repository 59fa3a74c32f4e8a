//! How soon the analysis finds a fault in a step.

use crate::analysis::judge::{CELL, blocks_to_detect};
use crate::objects::service::Service;
use crate::spec::Step;
use crate::state::State;
use crate::units::{Weight, span};
use std::collections::BTreeSet;
use std::time::Duration;

/// How many requests the new revision needs before an error rate of 50%, or of 5%, is detected, for
/// each block that would suffice at a high request rate. Measured with a quarter of the traffic
/// (`docs/reference/statistics.md`).
const REQUESTS_IF_HALF_FAIL: u32 = 5;
const REQUESTS_IF_5_PERCENT_FAIL: u32 = 42;
/// A block lasts until each new task can expect this many requests.
const REQUESTS_IN_BLOCK: u32 = 2;
/// The minimum time for the analysis to detect a fault, in seconds.
const FOUND_AFTER: f64 = 8.0;
/// Estimates are capped at this many seconds. Nobody would wait longer.
const FOUND_WITHIN: f64 = 86_400.0;
/// The weights, in thousandths, that a preview suggests for the first step of a canary.
const SUGGESTED_WEIGHTS: [u16; 3] = [100, 250, 500];

/// What decides how soon the analysis finds a fault, besides the settings of a step.
#[derive(Clone, Copy, Debug)]
pub(super) struct Detection {
    /// The number of requests to the service per second.
    per_second: f64,
    /// The number of nodes that run the service. New tasks on different nodes are judged
    /// separately, which is faster.
    nodes: u32,
}

impl Detection {
    /// Looks up where the service runs. `None` if its request rate is unknown.
    pub(super) fn of(state: &State, service: &Service, per_second: Option<f64>) -> Option<Self> {
        let tasks = state.tasks_of(service.id).filter(|task| task.is_wanted());
        let nodes: BTreeSet<_> = tasks.map(|task| task.node).collect();
        let nodes = u32::try_from(nodes.len()).unwrap_or(u32::MAX);
        per_second.map(|per_second| Self { per_second, nodes })
    }

    /// Whether the service gets no requests.
    pub(super) fn is_idle(self) -> bool {
        self.per_second <= 0.0
    }

    /// Describes how soon a fault is found in a step with the traffic weight `weight` and `tasks`
    /// of the new revision. `None` without requests.
    pub(super) fn describe(self, weight: Weight, tasks: u32) -> Option<String> {
        if self.is_idle() {
            return None;
        }
        let after = |requests| span(self.time_for(requests, weight, tasks));
        let half = after(REQUESTS_IF_HALF_FAIL);
        let few = after(REQUESTS_IF_5_PERCENT_FAIL);
        Some(format!("50% errors are found in about {half}, 5% in {few}"))
    }

    /// Describes what to change if a step ends before the analysis can find that half of the
    /// requests fail.
    pub(super) fn too_short(self, step: &Step, weight: Weight, tasks: u32) -> Option<String> {
        if self.is_idle() {
            let text =
                "the proxies have seen no recent requests. Without them, only health checks decide";
            return Some(text.to_owned());
        }

        let time_needed = |weight| self.time_for(REQUESTS_IF_HALF_FAIL, weight, tasks);
        if time_needed(weight) <= step.hold {
            return None;
        }

        // With few requests, a larger weight is faster. With many, a smaller one is.
        let shares = SUGGESTED_WEIGHTS.into_iter().filter_map(Weight::from_per_mille);
        let fastest = shares.min_by_key(|share| time_needed(*share));
        let alternative =
            fastest.filter(|share| time_needed(*share) < time_needed(weight)).map(|share| {
                format!(
                    ", or one that starts with {share}: that takes {}",
                    span(time_needed(share))
                )
            });
        Some(format!(
            "the step with {weight} ends after {}, but the analysis needs about {} to find that half of its requests \
             fail. Use a canary with a longer first step{}",
            span(step.hold),
            span(time_needed(weight)),
            alternative.unwrap_or_default()
        ))
    }

    /// How long the analysis takes: until there were enough blocks, and `requests` for each of
    /// them. Tasks on different nodes need fewer blocks, but as many requests.
    fn time_for(self, requests: u32, weight: Weight, tasks: u32) -> Duration {
        let rate = self.per_second * f64::from(weight.per_mille());
        let seconds_for = |requests: u32| f64::from(requests) * 1000.0 / rate;
        let block = seconds_for(REQUESTS_IN_BLOCK.saturating_mul(tasks)).max(CELL.as_secs_f64());
        let blocks = f64::from(blocks_to_detect(weight, tasks.min(self.nodes).max(1)));
        let seconds = seconds_for(requests * blocks_to_detect(weight, 1)).max(blocks * block);

        let unit = if seconds > 120.0 { 60.0 } else { 1.0 };
        let rounded = (seconds / unit).ceil() * unit;
        Duration::from_secs_f64(rounded.clamp(FOUND_AFTER, FOUND_WITHIN))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn share(per_mille: u16) -> Weight {
        Weight::from_per_mille(per_mille).unwrap()
    }

    /// With real requests, it took 24 s as well.
    #[test]
    fn large_weight_takes_longer_at_any_request_rate() {
        let seconds = |per_second, nodes, per_mille| {
            let detection = Detection { per_second, nodes };
            detection.time_for(REQUESTS_IF_HALF_FAIL, share(per_mille), 2).as_secs()
        };
        for per_second in [40.0, 10_000.0] {
            assert_eq!(seconds(per_second, 1, 500), 24);
            assert_eq!(seconds(per_second, 2, 500), 12, "each node has a new task");
            assert_eq!(seconds(per_second, 1, 100), 8);
        }
        assert_eq!(seconds(1.0, 1, 500), 120, "there are few requests");
    }

    #[test]
    fn a_step_that_is_too_short_says_what_would_be_better() {
        let detection = Detection { per_second: 40.0, nodes: 1 };
        let note = |seconds| {
            let step = Step::weight(share(500), Duration::from_secs(seconds));
            detection.too_short(&step, share(500), 2)
        };
        let text = "the step with 50% ends after 20s, but the analysis needs about 24s to find that half of its \
                    requests fail. Use a canary with a longer first step, or one that starts with 10%: that takes 8s";
        assert_eq!(note(20).as_deref(), Some(text));
        assert_eq!(note(24), None);
    }
}
