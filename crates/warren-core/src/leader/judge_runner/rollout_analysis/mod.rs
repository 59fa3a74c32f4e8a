//! The judges of one rollout: what they see, and what follows from their findings.

mod pending;

use super::context::Context;
use super::endpoints::{Endpoints, Pair, Report};
use super::error_series::{ErrorSeries, exceeds, tolerated_rate};
use super::matched;
use super::outage::Outage;
use super::shared_fault::SharedFault;
use super::successes::Successes;
use super::warm_up::{LatencyVerdict, WarmUp};
use crate::analysis::checks::Track;
use crate::analysis::judge::{
    CELL, Finding, History, Judge, JudgedTask, Metric, Requests, Sides, Traffic,
};
use crate::analysis::request_counts::{Counts, RequestOutcome, TaskCounts};
use crate::id::TaskId;
use crate::objects::baseline::ErrorCount;
use crate::observed::Judgement;
use crate::rollout::{Comparison, Evidence, Figures, Pending, REQUESTS_MIN, Trigger, Waiver};
use crate::time::{ClusterTime, millis};
use crate::units::{Weight, counted, percent};
use std::collections::BTreeMap;
use std::time::Duration;
use strum::EnumCount as _;
use strum::IntoEnumIterator as _;

/// How long a version has had traffic before a lack of successful responses counts. Its first ones
/// may fail.
const SUCCEEDS_AFTER: Duration = Duration::from_secs(10);
/// How many requests the control group must have had, so that the new version has passed a fair
/// comparison.
const CONTROL_MIN: u64 = 100;
/// A version that serves this much more of the requests successfully is the fix for an outage.
const FIX_GAIN_MIN: f64 = 0.25;

/// The end of a reason to roll back that no control group backs up.
const WITHOUT_CONTROL: &str =
    ". No old task had traffic to compare with, so the cause may be elsewhere";

/// The index of the unsuccessful requests in what [`tally`] returns.
const UNSUCCESSFUL: usize = 1;

/// The judges of one rollout, and what they have found.
#[derive(Clone, Debug, Default)]
pub(super) struct RolloutAnalysis {
    pub(super) attempt: u32,
    judges: BTreeMap<Metric, Judge>,
    /// When each new task started getting requests, and when the first one did.
    in_traffic_since: BTreeMap<TaskId, ClusterTime>,
    began: Option<ClusterTime>,
    /// How long all nodes have reported since then.
    watched: Duration,
    /// The requests since then, including those that earlier leaders saw.
    requests: Sides,
    /// All requests that this leader has seen, including those to the stable version before then.
    all: Pair,
    /// The same as each judge has seen them, without the endpoints that say nothing about its
    /// metric.
    compared: [Pair; Metric::COUNT],
    /// The stable version's figures as the previous leader saw them.
    stored_stable: Figures,
    endpoints: Endpoints,
    successes: Successes,
    shared_fault: SharedFault,
    /// The new version's recent requests, with which its probation begins.
    pub(super) errors: ErrorSeries,
    warm_up: WarmUp,
    /// These replace the judges of errors and stalls once the new version
    /// [has passed](Self::has_passed).
    outages: BTreeMap<Metric, Outage>,
    /// The reason to roll back, and the endpoint to blame.
    finding: Option<(Trigger, String)>,
    culprit: Option<(String, Comparison)>,
    /// When there first was such a reason.
    found_at: Option<ClusterTime>,
    /// The judges while certain users get the new revision. They only warn, and each leader starts
    /// them again.
    advisory_judges: BTreeMap<Metric, Judge>,
    /// The advisory judges' first finding.
    warning: Option<String>,
    /// The requests that reached the new revision by a match rule alone.
    pub(super) matched: Figures,
    /// The rollout's waivers as of the last cell.
    waivers: Vec<Waiver>,
}

impl RolloutAnalysis {
    /// Starts from the state that an earlier leader stored.
    pub(super) fn new(context: &Context<'_>) -> Self {
        let stored = context.rollout.evidence.as_ref();
        let judge = |metric| {
            let memory = stored.and_then(|stored| stored.judges.get(&metric)).cloned();
            (metric, Judge::new(metric, memory, &context.traffic()))
        };
        let was_slow = stored.is_some_and(|stored| stored.pending == Some(Pending::WarmUp));

        // Backdate the new tasks by one cold start. They may have had requests for longer, but only
        // that is certain.
        let assumed_start =
            ClusterTime::from_ms(context.now.as_ms().saturating_sub(millis(context.cold_start())));
        let mut in_traffic_since = BTreeMap::new();
        if stored.is_some() {
            for (task, _) in context.tasks.iter().filter(|(_, judged)| judged.is_new) {
                in_traffic_since.insert(*task, assumed_start);
            }
        }

        Self {
            began: in_traffic_since.values().next().copied(),
            in_traffic_since,
            stored_stable: stored.map(|stored| stored.comparison.stable).unwrap_or_default(),
            matched: stored.map(|stored| stored.matched).unwrap_or_default(),
            attempt: context.rollout.attempt,
            judges: Metric::iter().map(judge).collect(),
            requests: stored.map(|stored| stored.requests).unwrap_or_default(),
            warm_up: if was_slow { WarmUp::resume(context.now) } else { WarmUp::default() },
            ..Self::default()
        }
    }

    /// Whether the new revision has been in traffic.
    pub(super) const fn has_begun(&self) -> bool {
        self.began.is_some()
    }

    /// Tells the judges what was normal before the rollout. Unless the tasks were warm all the
    /// time, their latency wasn't. The history has no endpoints, so with a broken one, any error
    /// rate would seem normal.
    pub(super) fn add_history(&mut self, history: &History, is_warm: bool) {
        for (metric, judge) in &mut self.judges {
            if !self.endpoints.distorts(*metric) && (is_warm || *metric != Metric::Latency) {
                judge.load_history(history);
            }
        }
    }

    /// Judges the reports of a cell.
    pub(super) fn end_cell(&mut self, context: &Context<'_>, reports: &[Report]) {
        // After a waiver, a finding only returns if that doesn't cover it.
        if self.waivers != context.rollout.waivers && context.rollout.has_waived_judges() {
            self.forget_finding();
        }
        self.waivers.clone_from(&context.rollout.waivers);

        // Only a fault of the infrastructure stops the analysis. A dependency that's down affects
        // both versions alike, and if the new one has caused that, it must not escape.
        let disturbance = context.rollout.infrastructure_disturbance();
        if disturbance.is_some_and(|disturbance| disturbance.excuses(context.now)) {
            return self.discard_evidence(context);
        }

        self.track_new_tasks(context);
        let success_gain = self.success_gain();
        self.add_requests(context.tasks, reports);

        // While the versions have different users, copies of the judges get the requests, and can
        // only warn.
        if !context.has_selection_bias() {
            self.advisory_judges.clear();
            self.warning = None;
        } else if self.in_traffic_since.is_empty() {
            return;
        } else if self.advisory_judges.is_empty() {
            self.advisory_judges = self.judges.clone();
        }

        self.run_judges(context, success_gain, reports);

        // The remaining rules cover the judges' blind spots, and never replace a finding.
        if self.finding.is_none()
            && self.watched >= SUCCEEDS_AFTER
            && let Some(finding) = self.successes.finding(&self.all)
        {
            self.record_finding(context, &finding);
        }
        if let Some(waived) = context.rollout.waived_errors() {
            self.compare_with_waived(context, waived);
        } else {
            self.compare_with_baseline(context, reports);
            if self.finding.is_none() {
                self.finding =
                    self.lasting_errors(context).map(|reason| (Trigger::ErrorRate, reason));
            }
        }
        if self.finding.is_some() {
            self.found_at.get_or_insert(context.now);
        }
    }

    /// Forgets how the new version has done so far, because the requests failed before their cause
    /// was reported. What's known about the stable one stays, since it may have no task left to
    /// compare with.
    fn discard_evidence(&mut self, context: &Context<'_>) {
        if self.awaits_explanation(context) {
            self.forget_finding();
        }

        for judge in self.judges.values_mut() {
            judge.restart();
        }
        self.advisory_judges.clear();
        self.outages.clear();
        self.successes = Successes::default();
        self.shared_fault = SharedFault::default();
        self.errors = ErrorSeries::default();

        // The verdict has to wait for new requests. Those to the stable version stay if it gets no
        // more.
        self.watched = Duration::ZERO;
        self.requests.new = Requests::default();
        if context.rollout.is_beside() && context.rollout.weight < Weight::FULL {
            self.requests.stable = Requests::default();
        }
        self.all.new = Counts::default();
        for compared in &mut self.compared {
            compared.new = Counts::default();
        }

        // The tasks may have restarted, and have to warm up again.
        self.in_traffic_since.clear();
    }

    fn forget_finding(&mut self) {
        self.finding = None;
        self.culprit = None;
        self.found_at = None;
    }

    /// Finds an error rate that's clearly above the one that a user has accepted. The judges can't,
    /// because they only know whether the new version is worse than the stable one.
    fn compare_with_waived(&mut self, context: &Context<'_>, waived: ErrorCount) {
        let recent = self.errors.recent(context.timings.outage());
        if !exceeds(recent, tolerated_rate(waived)) {
            return;
        }

        let ErrorCount { requests, errors } = recent;
        let reason = format!(
            "{errors} of the last {requests} requests to the new version failed, and only about {} were accepted",
            percent(waived.rate())
        );
        if context.has_selection_bias() {
            self.warning = Some(reason);
        } else {
            self.finding = Some((Trigger::ErrorRate, reason));
        }
    }

    /// Whether the finding is too recent to act on. If most errors are failed connections, the
    /// runtime may be shutting down, which its node only notices afterwards. Proxies retry those
    /// requests elsewhere, so waiting costs little.
    fn awaits_explanation(&self, context: &Context<'_>) -> bool {
        let is_unreachable = 2 * self.all.new.of(RequestOutcome::Connect) > self.all.new.errors();
        let is_recent = |at| context.now.since(at) < context.timings.recovery();
        is_unreachable && self.found_at.is_some_and(is_recent)
    }

    /// Records which new tasks get requests, and for how long they've been watched.
    fn track_new_tasks(&mut self, context: &Context<'_>) {
        let Context { tasks, now, .. } = *context;
        self.in_traffic_since.retain(|task, _| tasks.contains_key(task));
        for (task, _) in tasks.iter().filter(|(_, judged)| judged.is_new) {
            self.in_traffic_since.entry(*task).or_insert(now);
            self.began.get_or_insert(now);
        }

        if !self.in_traffic_since.is_empty() && context.silent.is_none() {
            self.watched += CELL;
        }
    }

    /// Gives each metric's judge the requests that are comparable in it.
    fn run_judges(&mut self, context: &Context<'_>, success_gain: f64, reports: &[Report]) {
        let warm = self.warm_tasks(context);
        let has_lost_control = self.requests.stable.all >= REQUESTS_MIN && !context.has_control();
        let Sides { new, stable } = self.requests;
        let odds =
            if context.has_control() { stable.all as f64 / new.all.max(1) as f64 } else { 0.0 };

        // The first metrics are the more specific ones, so their findings replace the others.
        for metric in Metric::iter().rev() {
            let (tasks, excused) = match metric {
                // A scanner's 404s only cancel out while both revisions get them.
                Metric::Unsuccessful if has_lost_control => continue,
                Metric::Errors | Metric::Unsuccessful => (context.tasks, 0.0),
                Metric::Stalls => (context.tasks, success_gain),
                Metric::Latency => (&warm, success_gain),
            };

            let traffic = Traffic { tasks, ..context.traffic() };
            let reports = self.endpoints.comparable(metric, odds, reports);
            if let Some(finding) = self.compare(context, metric, excused, &traffic, &reports) {
                self.record_finding(context, &finding);
            }
        }
    }

    /// Applies the probation's rule for errors to a version that had all traffic from the start.
    /// With a short history and no control group, no number of requests would make the judges sure.
    fn lasting_errors(&self, context: &Context<'_>) -> Option<String> {
        if context.has_control() || self.has_passed(context) || !self.looks_worse(Metric::Errors) {
            return None;
        }

        let stable = &self.all.stable;
        let mut before = context.service.baseline.as_ref()?.requests.unwrap_or_default();
        before += ErrorCount { requests: stable.total(), errors: stable.errors() };
        if !exceeds(self.errors.excluding_worst(context.timings.outage()), tolerated_rate(before)) {
            return None;
        }

        let ErrorCount { requests, errors } = self.errors.total();
        let unit = if self.all.new.are_connections() { "connections" } else { "requests" };
        let mut reason = format!("{errors} of {requests} {unit} to the new version failed");
        if let Some((endpoint, _)) = self.endpoints.culprit(Metric::Errors, &self.all) {
            reason += &format!("; {endpoint} is failing");
        }
        Some(reason + WITHOUT_CONTROL)
    }

    /// Looks for a fault that both versions share, by comparing them with the time before the
    /// rollout.
    fn compare_with_baseline(&mut self, context: &Context<'_>, reports: &[Report]) {
        let before = context.service.baseline.as_ref().and_then(|baseline| baseline.requests);
        let Some(before) = before.filter(|before| before.requests >= REQUESTS_MIN) else { return };
        if !self.has_begun() || !context.has_control() {
            self.shared_fault = SharedFault::default();
            return;
        }

        let cell = sum(context.tasks, reports);
        if let Some(reason) = self.shared_fault.add(&cell, before, context.timings.outage()) {
            self.finding.get_or_insert((Trigger::ErrorRate, reason));
        }
    }

    /// Compares the versions in one metric. Returns a finding if it's a reason to roll back.
    fn compare(
        &mut self,
        context: &Context<'_>,
        metric: Metric,
        excused: f64,
        traffic: &Traffic<'_>,
        reports: &[Report],
    ) -> Option<Finding> {
        let cell = sum(traffic.tasks, reports);
        let compared = &mut self.compared[metric as usize];
        compared.add(Track::Canary, &cell.new);
        compared.add(Track::Stable, &cell.stable);

        if metric != Metric::Latency && self.has_passed(context) {
            let slow = self.judge(metric)?.slow();
            let proven = sum(traffic.tasks, &self.endpoints.proven(reports));
            let stable = &self.compared[metric as usize].stable;
            let outage = self.outages.entry(metric).or_default();
            return outage.add(metric, &proven.new, stable, slow, context.now);
        }

        let judge = self.judge(metric)?;
        judge.excuse(excused);
        let finding = judge.add(traffic, reports);
        if metric != Metric::Latency {
            return finding;
        }

        // A slow version may only be warming up.
        self.warm_up.add(&cell.new.latency, context.now);
        let finding = finding?;
        match self.warm_up.assess(
            &finding,
            context.has_control(),
            context.timings.warm_up,
            context.now,
        ) {
            LatencyVerdict::RollBack => Some(finding),
            LatencyVerdict::Continue => {
                self.judge(metric)?.restart();
                None
            }
        }
    }

    /// The judge that currently gets the requests for `metric`.
    fn judge(&mut self, metric: Metric) -> Option<&mut Judge> {
        self.advisory_judges.get_mut(&metric).or_else(|| self.judges.get_mut(&metric))
    }

    /// Adds up the requests of both revisions.
    fn add_requests(&mut self, tasks: &BTreeMap<TaskId, JudgedTask>, reports: &[Report]) {
        for (track, counted) in by_version(tasks, reports) {
            self.all.add(track, &counted.counts);
            for endpoint in &counted.endpoints {
                self.all.note_status(track, endpoint.status);
            }
            self.endpoints.add(track, &counted.endpoints);

            if self.has_begun() {
                let side = match track {
                    Track::Canary => &mut self.requests.new,
                    Track::Stable => &mut self.requests.stable,
                };
                side.add(&tally(&counted.counts));
            }
        }
        self.endpoints.trim();

        let cell = sum(tasks, reports);
        self.successes.add(&cell);
        self.errors.push(&cell.new);
    }

    /// The tasks whose latency is judged: the stable ones, and the new ones that have warmed up.
    /// Until one has, it's all those that are past their first seconds.
    fn warm_tasks(&mut self, context: &Context<'_>) -> BTreeMap<TaskId, JudgedTask> {
        let cold_start = context.cold_start();
        let warm_up = context.timings.warm_up.max(cold_start);
        let has_warm_task =
            self.in_traffic_since.values().any(|since| since.after(warm_up) <= context.now);

        let must_restart = self.warm_up.tick(has_warm_task, context.now);
        if must_restart && let Some(judge) = self.judge(Metric::Latency) {
            judge.restart();
        }

        let is_young = |task: &TaskId| {
            let Some(&since) = self.in_traffic_since.get(task) else { return false };
            let min_age = if !has_warm_task {
                cold_start
            } else if self.began.is_some_and(|began| since > began.after(cold_start)) {
                self.warm_up.of_later_tasks(warm_up)
            } else {
                warm_up
            };
            since.after(min_age) > context.now
        };
        let warm = context.tasks.iter().filter(|(task, _)| !is_young(task));
        warm.map(|(task, judged)| (*task, *judged)).collect()
    }

    /// Whether the new version has passed a comparison with a control group, and now has all
    /// traffic.
    fn has_passed(&self, context: &Context<'_>) -> bool {
        let had_control =
            !context.rollout.steps.is_empty() && self.requests.stable.all >= CONTROL_MIN;
        had_control && !context.has_control()
    }

    /// How much higher the new revision's success rate is. Errors and 404s are fast, so the new
    /// revision may take any time for these, or it would be rolled back for fixing them.
    fn success_gain(&self) -> f64 {
        let Sides { new, stable } = self.requests;
        let stable = if stable.all < REQUESTS_MIN { tally(&self.all.stable) } else { stable };
        (stable.share(UNSUCCESSFUL) - new.share(UNSUCCESSFUL)).max(0.0)
    }

    /// Records the reason to roll back, or the warning if the versions have different users.
    fn record_finding(&mut self, context: &Context<'_>, finding: &Finding) {
        // Look for a stalling endpoint after a latency finding too: stalls raise p99, which may be
        // found first.
        let metric =
            if finding.metric == Metric::Latency { Metric::Stalls } else { finding.metric };
        let compared = &self.compared[metric as usize];
        let culprit = self.endpoints.culprit(metric, compared);
        let (trigger, problem) = match finding.metric {
            Metric::Errors | Metric::Unsuccessful => (Trigger::ErrorRate, "failing"),
            Metric::Stalls | Metric::Latency => (Trigger::Latency, "slow"),
        };

        let Context { service, rollout, now, .. } = *context;
        let is_waived = if trigger == Trigger::Latency {
            rollout.has_waived(&Waiver::Latency)
        } else {
            rollout.waived_errors().is_some()
        };
        if is_waived {
            return;
        }

        let seconds = now.since(self.began.unwrap_or(now).max(service.split.since)).as_secs();
        let mut reason = format!("after {seconds}s at {}, ", context.traffic().new_share);
        if let Some((endpoint, _)) = culprit {
            reason += &format!("{endpoint} is {problem}. In all, ");
        }
        reason += &finding.to_string();
        let are_mostly_timeouts =
            2 * compared.new.of(RequestOutcome::Timeout) > compared.new.errors();
        if are_mostly_timeouts {
            reason = reason.replace("version failed", "version timed out");
        }

        if context.has_selection_bias() {
            self.warning.get_or_insert(reason);
            return;
        }

        let is_general_slowdown = finding.metric == Metric::Latency && culprit.is_none();
        let affected = if is_general_slowdown {
            self.requests.new.all
        } else {
            bad_requests(metric, &compared.new, finding)
        };
        let affected = affected.max(finding.requests.new.bad[finding.way]);
        reason += &format!("; at least {} affected", counted(affected, "request"));

        if self.shared_fault.affects_stable {
            reason += "; requests to both versions failed, so the rollback may not repair it";
        }
        if !context.has_control() {
            reason += WITHOUT_CONTROL;
        }
        if self.all.stable.are_connections() {
            reason = reason.replace("request", "connection");
        }

        self.culprit = culprit.map(|(endpoint, pair)| (endpoint.to_string(), comparison(pair)));
        self.finding = Some((trigger, reason));
    }

    /// What is known about the new revision.
    pub(super) fn judgement(&self, context: &Context<'_>) -> Judgement {
        let judges = self.judges.iter().map(|(metric, judge)| (*metric, judge.memory().clone()));
        let mut overall = comparison(&self.all);
        if overall.stable.requests < self.stored_stable.requests {
            overall.stable = self.stored_stable;
        }

        let evidence = Evidence {
            at: context.now,
            requests: self.requests,
            judges: judges.collect(),
            pending: self.pending(context),
            comparison: overall,
            matched: self.matched,
            culprit: self.culprit.clone(),
            flags: self.flags(context),
        };

        let objection = if context.rollout.is_matched_only(&context.service.spec.update) {
            matched::objection(&self.matched, &self.all.stable)
        } else {
            self.warning.clone()
        };

        // A fault that began late has a higher rate in the recent requests than in all of them.
        let recent = self.errors.recent(context.timings.outage());
        let errors =
            if recent.rate() > self.errors.total().rate() { recent } else { self.errors.total() };

        let busiest = self.endpoints.busiest();
        Judgement {
            evidence,
            finding: if self.awaits_explanation(context) { None } else { self.finding.clone() },
            objection,
            errors,
            waivers: self.waivers.clone(),
            is_quiet: self.is_quiet(context),
            endpoints: busiest.map(|(name, pair)| (name.to_string(), comparison(pair))).collect(),
        }
    }
}

/// How many of the new version's requests were bad in `metric`. Errors include those that still
/// hang.
fn bad_requests(metric: Metric, new: &Counts, finding: &Finding) -> u64 {
    let bad = metric.read(new, &finding.slow).new.bad[0];
    let hanging = u64::try_from(new.hanging).unwrap_or_default();
    if metric == Metric::Errors { bad + hanging } else { bad }
}

/// The counts of the tasks that are judged, each with its side of the rollout.
fn by_version<'r>(
    tasks: &'r BTreeMap<TaskId, JudgedTask>,
    reports: &'r [Report],
) -> impl Iterator<Item = (Track, &'r TaskCounts)> {
    let counted = reports.iter().flat_map(|(_, report)| &report.tasks);
    counted.filter_map(|counted| {
        let track = if tasks.get(&counted.task)?.is_new { Track::Canary } else { Track::Stable };
        Some((track, counted))
    })
}

fn sum(tasks: &BTreeMap<TaskId, JudgedTask>, reports: &[Report]) -> Pair {
    let mut sum = Pair::default();
    for (track, task) in by_version(tasks, reports) {
        sum.add(track, &task.counts);
    }
    sum
}

fn tally(counts: &Counts) -> Requests {
    Requests { all: counts.total(), bad: [counts.errors(), counts.unsuccessful(), 0] }
}

fn comparison(pair: &Pair) -> Comparison {
    Comparison {
        new: Figures::of(&pair.new),
        stable: Figures::of(&pair.stable),
        status: pair.status(),
    }
}
