//! Why it's too early to accept a version that has no finding against it, and what's worth a
//! remark.

use super::{FIX_GAIN_MIN, RolloutAnalysis, UNSUCCESSFUL};
use crate::analysis::judge::{CELL, Judge, Metric, Signs, WAYS};
use crate::analysis::request_counts::Counts;
use crate::leader::judge_runner::context::Context;
use crate::rollout::{Pending, REQUESTS_MIN};
use crate::units::percent;

/// How many requests to the new version are enough to accept it. If 2% of them fail, 99.9% of
/// rollouts have seen three errors by then, and go on until the judge is sure.
const REQUESTS_TO_ACCEPT: u64 = 600;
/// A version looks worse if its bad requests exceed twice what the stable version's rate explains
/// by at least this count, and by at least this fraction of all requests.
const SUSPICIOUS_COUNT: f64 = 2.5;
const SUSPICIOUS_FRACTION: f64 = 0.004;
/// How many times `Timings::compare` a rollout waits while the new version looks worse, and for a
/// silent node.
const WAIT_FACTOR_IF_WORSE: u32 = 9;
const WAIT_FACTOR_IF_SILENT: u32 = 15;

impl RolloutAnalysis {
    /// Whether the verdict is left to the probation. That has to wait for the report with the last
    /// requests before the rollout, which the history lacks.
    pub(super) fn is_quiet(&self, context: &Context<'_>) -> bool {
        context.is_quiet
            && self.watched >= CELL
            && context.now > context.rollout.started.after(CELL)
    }

    /// Whether the new version has clearly more bad requests than the stable one, which may still
    /// be chance.
    pub(super) fn looks_worse(&self, metric: Metric) -> bool {
        let compared = &self.compared[metric as usize];
        let new = metric.read(&compared.new, &[0; WAYS]).new;
        let beyond_twice = 2.0 * compared.excess(metric) - new.bad[0] as f64;
        beyond_twice >= SUSPICIOUS_COUNT.max(SUSPICIOUS_FRACTION * new.all as f64)
    }

    /// Why it's too early to accept the new version.
    pub(super) fn pending(&self, context: &Context<'_>) -> Option<Pending> {
        let now = context.now;
        let limit = context.timings.compare;

        // Count at most twice the successful requests, so that a flood of failing ones can't make
        // up the number.
        let new = self.requests.new;
        let requests = new.all.min(2 * (new.all - new.bad[UNSUCCESSFUL]));

        // Bound the wait by the clock: `watched` stands still while a node is silent or no new task
        // has traffic.
        let waited = now.since(self.began.unwrap_or(now));
        let may_wait = waited < limit * WAIT_FACTOR_IF_SILENT && context.service.spec.is_analysed();
        if may_wait
            && requests < REQUESTS_TO_ACCEPT
            && let Some(node) = context.silent
        {
            return Some(Pending::Counts { node: node.to_owned() });
        }

        if self.awaits_explanation(context) {
            return Some(Pending::Outage);
        }
        if context.has_selection_bias()
            || self.finding.is_some()
            || context.rollout.has_waived_judges()
        {
            return None;
        }
        if self.warm_up.holds() {
            return Some(Pending::WarmUp);
        }
        if (self.shared_fault.is_ongoing && may_wait)
            || self.outages.values().any(|outage| outage.is_ongoing(now))
        {
            return Some(Pending::Outage);
        }
        if self.has_passed(context) || !may_wait {
            return None;
        }

        let has_signs = |judge: &Judge| Signs::of(judge.memory().evidence()) == Signs::Fault;
        let is_worse = self.looks_worse(Metric::Errors)
            || self.looks_worse(Metric::Stalls)
            || self.judges.values().any(has_signs);
        if is_worse && self.watched < limit * WAIT_FACTOR_IF_WORSE {
            return Some(Pending::Worse);
        }

        // Don't keep users waiting for the fix of an outage.
        let is_fix = requests >= REQUESTS_MIN && self.success_gain() >= FIX_GAIN_MIN;
        let needs_more = requests < REQUESTS_TO_ACCEPT
            && self.watched < context.timings.compare_at(context.rollout.weight)
            && !is_fix;
        (needs_more && !self.is_quiet(context))
            .then_some(Pending::Requests { need: REQUESTS_TO_ACCEPT })
    }

    /// What got worse or wasn't checked, without being a reason to roll back.
    pub(super) fn flags(&self, context: &Context<'_>) -> Vec<String> {
        let mut flags: Vec<String> = self.endpoints.removed().chain(self.warm_up.flag()).collect();

        for (metric, what) in [(Metric::Errors, "failed"), (Metric::Stalls, "stalled")] {
            if !self.looks_worse(metric) {
                continue;
            }

            let compared = &self.compared[metric as usize];
            let rate = |counts: &Counts| percent(metric.read(counts, &[0; WAYS]).new.share(0));
            let new = rate(&compared.new);
            let stable = rate(&compared.stable);
            let mut flag = format!("{new} of requests {what}, up from {stable}");
            if let Some((endpoint, _)) = self.endpoints.culprit(metric, compared) {
                flag += &format!(", mostly {endpoint}");
            }
            flags.push(flag);
        }

        if let Some(node) = context.silent {
            flags.push(format!("{node} didn't report its requests"));
        }
        flags
    }
}
