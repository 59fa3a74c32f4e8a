//! Renders current and past rollouts.

use super::Sources;
use super::thresholds::metrics;
use crate::convert::spec;
use crate::v1::{
    self, ActionNeeded, DeploymentStrategy, RolloutKind, RolloutOutcome, RolloutPhase,
};
use std::time::Duration;
use warren_core::analysis::judge::{EVIDENCE_THRESHOLD, Sides};
use warren_core::id::{RevisionNumber, RolloutId};
use warren_core::objects::service::{Freeze, QueuedUpdate, Service};
use warren_core::objects::task::Task;
use warren_core::observed::{Observed, TaskObserved};
use warren_core::problems::{disregarded_finding, rollout_warning};
use warren_core::rollout::{
    Evidence, Figures, Goal, Kind, Mounts, Outcome, Pause, Pending, Phase, ResolvedImage, Rollout,
    RolloutWait, Trigger, Undo, describe_pause, unanalysed,
};
use warren_core::spec::{FailureAction, Mode, Step};
use warren_core::time::{ClusterTime, millis};
use warren_core::traffic::unacked;
use warren_core::units::Weight;

impl Sources<'_> {
    fn step(&self, step: &Step) -> v1::RolloutStep {
        let mut run = step.run.clone();
        if !self.may_deploy
            && let Some(url) = &mut run
        {
            url.redact();
        }

        v1::RolloutStep {
            weight_per_mille: step.weight.map(|weight| weight.per_mille().into()),
            scale: step.scale.map(|scale| scale.to_string()),
            hold_ms: millis(step.hold),
            analyze: step.analyze.is_on(),
            approve: step.approve.as_ref().map(spec::render),
            run: run.map(String::from).unwrap_or_default(),
        }
    }

    /// The current rollout, or the last one. Absent if there was none.
    #[must_use]
    pub fn live_or_last(&self, service: &Service) -> Option<v1::Rollout> {
        let found = service.rollout.as_ref().or_else(|| service.past.last());
        found.map(|rollout| v1::Rollout {
            queued: service.queued.as_deref().map(queued),
            ..self.rollout(service, rollout)
        })
    }

    /// The rollout `id`, even if it's only queued, never started, or others have started since.
    /// Absent if it's unknown.
    #[must_use]
    pub fn named_rollout(&self, service: &Service, id: RolloutId) -> Option<v1::Rollout> {
        if service.latest_rollout().is_some_and(|latest| latest.id == id) {
            return self.live_or_last(service);
        }
        match service.rollout_with_id(id) {
            Some(ended) => Some(self.rollout(service, ended)),
            None => super::queued::as_rollout(service, id),
        }
    }

    /// All stored rollouts, newest first.
    #[must_use]
    pub fn rollouts(&self, service: &Service) -> Vec<v1::Rollout> {
        let newest_first = service.rollout.iter().chain(service.past.iter().rev());
        newest_first.map(|rollout| self.rollout(service, rollout)).collect()
    }

    /// The current rollout without its timeline, as part of a service.
    pub(super) fn brief(&self, service: &Service) -> Option<v1::Rollout> {
        let live = service.rollout.as_ref()?;
        let queued = service.queued.as_deref().map(queued);
        Some(v1::Rollout { timeline: Vec::new(), queued, ..self.rollout(service, live) })
    }

    /// Renders a rollout.
    #[must_use]
    pub fn rollout(&self, service: &Service, rollout: &Rollout) -> v1::Rollout {
        let end = rollout.end.as_ref();
        let until = end.map_or(self.now, |end| end.at);
        let trigger = rollout.abort.as_ref().map(|abort| v1::RollbackCause::from(abort.trigger));
        let evidence = self.evidence(rollout);

        let to_digest = rollout.to_image.as_ref().and_then(|image| image.pinned.as_ref());
        let weight = self.weight(service, rollout);
        let plan = rollout.steps.iter().map(|step| self.step(step)).collect();
        let hook_responses = if self.may_deploy { rollout.hook_responses.as_slice() } else { &[] };
        let untested = self.untested_task(service, rollout);
        let snapshots = rollout.snapshots.iter();

        v1::Rollout {
            id: rollout.id.to_string(),
            service_id: service.id.to_string(),
            service: service.spec.name.to_string(),
            from_version: rollout.from.map_or(0, |from| from.0),
            to_version: rollout.to.0,
            strategy: DeploymentStrategy::from(rollout.strategy).into(),
            phase: RolloutPhase::from(rollout.phase).into(),
            attempt: rollout.attempt,
            step: rollout.step_number(),
            steps: u32::try_from(rollout.steps.len()).unwrap_or(u32::MAX),
            progress_percent: rollout.progress(self.replicas(service)),
            outcome: end.map_or(RolloutOutcome::Unspecified, |end| end.outcome.into()).into(),
            reason: end_reason(rollout),
            started_by: rollout.by.to_string(),
            started_unix_ms: rollout.started_wall.0,
            ended_unix_ms: end.map_or(0, |end| end.wall.0),
            kind: RolloutKind::from(rollout.kind).into(),
            weight_per_mille: weight.map(|weight| weight.per_mille().into()),
            pauses: pauses(rollout),
            paused_by_failure: rollout.is_paused_by_failure(),
            phase_for_ms: millis(until.since(rollout.since)),
            plan,
            failures: failures(rollout),
            approvals: approvals(rollout),
            cause: rollout.cause.clone(),
            timeline: timeline(rollout),
            trigger: trigger.unwrap_or_default().into(),
            failure: rollout.failure.map(v1::RollbackCause::from).unwrap_or_default().into(),
            duration_ms: millis(until.since(rollout.started)),
            from_image: image_name(rollout.from_image.as_ref()),
            to_image: image_name(rollout.to_image.as_ref()),
            to_digest: to_digest.map(ToString::to_string).unwrap_or_default(),
            hook_responses: hook_responses.to_vec(),
            waivers: rollout.waivers.iter().map(ToString::to_string).collect(),
            expected_outcome: self.expected(service, rollout).into(),
            analysis: evidence.map(|evidence| analysis(self.observed, rollout, evidence)),
            verdict: verdict(service, rollout),
            smoke_test: rollout.smoke_summary.clone().unwrap_or_default(),
            smoke_problem: untested.map(|task| task.detail.clone()).unwrap_or_default(),
            awaits_port: untested.is_some_and(|task| task.smoke.awaits_port),
            has_unwatched_data: rollout.data.is_elsewhere,
            data_restored: rollout.data.undo == Undo::Restored,
            volumes: snapshots.map(|(name, step)| self.release_volume(name, step)).collect(),
            data_hold: self.data_hold(service, rollout).unwrap_or_default(),
            has_exited: rollout.to == service.current && self.has_completed(service),
            probation: Self::probation(rollout),
            probation_status: probation_status(rollout).into(),
            metrics: metrics(service, rollout),
            ..if end.is_none() { self.progress(service, rollout) } else { v1::Rollout::default() }
        }
    }

    /// The fields that only a rollout in progress has.
    fn progress(&self, service: &Service, rollout: &Rollout) -> v1::Rollout {
        let hold = hold_of(rollout);
        v1::Rollout {
            waits: self.rollout_waits(service),
            warning: rollout_warning(self.observed, rollout).unwrap_or_default(),
            held_ms: millis(time_held(rollout, self.now).min(hold)),
            hold_ms: millis(hold),
            tasks: self.tasks_per_revision(service, rollout),
            approval_wanted: approval_wanted(rollout),
            gates: rollout
                .unskippable_gates(Goal::Acceptance)
                .map(|gate| gate.to_string())
                .collect(),
            may_be_migrating: self.state.may_be_migrating(service),
            is_about_to_begin: self.is_about_to_begin(service, rollout),
            is_hold_stopped: self.is_hold_stopped(service),
            action_needed: self.action_needed(service).into(),
            nodes_behind: self.nodes_behind(service),
            ..v1::Rollout::default()
        }
    }

    fn is_about_to_begin(&self, service: &Service, rollout: &Rollout) -> bool {
        let is_baseline = |wait: &RolloutWait| matches!(wait, RolloutWait::Baseline { .. });
        rollout.phase == Phase::Preparing && self.report.rollout_waits(service).all(is_baseline)
    }

    fn is_hold_stopped(&self, service: &Service) -> bool {
        let is_timer = |wait: &RolloutWait| {
            matches!(wait, RolloutWait::Hold { .. } | RolloutWait::Probation { .. })
        };
        let mut waits = self.report.rollout_waits(service).peekable();
        waits.peek().is_some() && !waits.any(is_timer)
    }

    pub(super) fn probation(rollout: &Rollout) -> Option<v1::Probation> {
        rollout.probation_until()?;
        Some(v1::Probation {
            length_ms: millis(hold_of(rollout)),
            rolls_back: !matches!(rollout.data.mounts, Mounts::Watched | Mounts::Changed)
                && rollout.settings.failure_action == FailureAction::Rollback,
        })
    }

    pub(super) fn data_hold(&self, service: &Service, rollout: &Rollout) -> Option<String> {
        if !rollout.is_held_for_data() {
            return None;
        }
        let is_cause = |wait: &&RolloutWait| {
            matches!(
                wait,
                RolloutWait::Stalled { .. }
                    | RolloutWait::Paused {
                        pause: Pause::ChangedData | Pause::OldVersionFails | Pause::Migration,
                        ..
                    }
            )
        };
        if let Some(wait) = self.report.rollout_waits(service).find(is_cause) {
            return Some(self.describe_wait(service, wait));
        }

        // The plan may be older than the pause. Without a hold, clients would take that for
        // `failure_action: pause`.
        if rollout.phase.is_back() {
            return None;
        }
        let causes = [Pause::ChangedData, Pause::OldVersionFails];
        let pause = causes.into_iter().find(|pause| rollout.pauses.contains_key(pause))?;
        let paused = rollout.pauses.get(&pause)?;
        let wait = RolloutWait::Paused {
            pause,
            by: paused.by.clone(),
            reason: paused.reason.clone(),
            is_refusal: false,
        };
        Some(self.describe_wait(service, &wait))
    }

    /// The report of a running new task that hasn't passed its smoke test.
    fn untested_task(&self, service: &Service, rollout: &Rollout) -> Option<&TaskObserved> {
        if rollout.end.is_some() || rollout.abort.is_some() {
            return None;
        }

        let new_tasks = self
            .state
            .tasks_of(service.id)
            .filter(|task| task.revision == rollout.to && task.is_routable());
        let mut reports = new_tasks.filter_map(|task| self.observed.tasks.get(&task.id));
        reports.find(|report| !report.smoke.is_clear())
    }

    /// The evidence from requests to the new revision so far. The leader's in-memory evidence is
    /// newer than what's stored.
    fn evidence<'r>(&'r self, rollout: &'r Rollout) -> Option<&'r Evidence> {
        let is_active = rollout.end.is_none() && rollout.abort.is_none();
        match self.observed.judgements.get(&rollout.id) {
            Some(judgement) if is_active => Some(&judgement.evidence),
            Some(_) | None => rollout.evidence.as_ref(),
        }
    }

    /// The outcome that commands may report before the rollout has ended.
    fn expected(&self, service: &Service, rollout: &Rollout) -> RolloutOutcome {
        if rollout.end.is_some() {
            return RolloutOutcome::Unspecified;
        }

        let is_decided = self.report.rollout_waits(service).any(is_after_outcome);
        if !is_decided {
            return RolloutOutcome::Unspecified;
        }

        // Whoever asked for the current revision would be told that it's live, so it has to serve.
        let is_requested = rollout
            .abort
            .as_ref()
            .is_none_or(|abort| matches!(abort.trigger, Trigger::Manual | Trigger::Reverted));
        let is_down = self.replicas(service) > 0
            && !service.spec.is_one_off()
            && !self.has_completed(service)
            && self.ready(service, |revision| revision == service.current) == 0;
        if is_requested && is_down {
            return RolloutOutcome::Unspecified;
        }

        rollout.outcome().map_or(RolloutOutcome::Unspecified, |(outcome, _)| outcome.into())
    }

    fn replicas(&self, service: &Service) -> u32 {
        match (service.spec.mode, self.report.services.get(&service.id)) {
            (Mode::Replicated { replicas }, _) => replicas,
            (Mode::Global, Some(report)) => report.desired,
            (Mode::Global, None) | (Mode::Job, _) => 0,
        }
    }

    fn rollout_waits(&self, service: &Service) -> Vec<v1::Wait> {
        let render = |wait| v1::Wait {
            subject: service.spec.name.to_string(),
            reason: self.describe_wait(service, wait),
            kind: wait_kind(wait).into(),
            ..v1::Wait::default()
        };
        self.report.rollout_waits(service).map(render).collect()
    }

    pub(super) fn action_needed(&self, service: &Service) -> ActionNeeded {
        let needed = self.report.rollout_waits(service).find_map(RolloutWait::action_needed);
        needed.map(ActionNeeded::from).unwrap_or_default()
    }

    /// The nodes that do not use the current traffic split yet. Only the leader knows them.
    fn nodes_behind(&self, service: &Service) -> Vec<String> {
        if !self.is_leader {
            return Vec::new();
        }
        unacked(self.observed, service.split.epoch).map(|node| self.state.host(node)).collect()
    }

    /// The text of a wait at this moment. The remaining hold time also shrinks between two runs of
    /// the planner.
    pub(super) fn describe_wait(&self, service: &Service, wait: &RolloutWait) -> String {
        match (wait, service.rollout.as_deref()) {
            (RolloutWait::Hold { phase, .. }, Some(live)) if live.phase == *phase => {
                let held = Duration::from_millis(live.eligible_at(self.now));
                let left = hold_of(live).saturating_sub(held);
                RolloutWait::Hold { phase: *phase, left }.to_string()
            }
            _ => wait.describe_for(&service.spec.name),
        }
    }

    /// The new revision's current traffic weight. Without a traffic split, it's the revision's
    /// share of the ready tasks, which only the leader knows.
    fn weight(&self, service: &Service, rollout: &Rollout) -> Option<Weight> {
        if let Some(end) = &rollout.end {
            if end.outcome == Outcome::Completed {
                return Some(Weight::FULL);
            }

            // A first version that has failed keeps serving, since there's nothing to return to.
            let is_left_running = end.outcome == Outcome::Failed && service.current == rollout.to;
            if !is_left_running {
                return Some(Weight::ZERO);
            }
        }
        if let Some(weight) = service.split.weight_of(rollout.to) {
            return Some(weight);
        }
        if !self.is_leader {
            return None;
        }

        let all_ready = self.ready(service, |_| true);
        let new_ready = self.ready(service, |revision| revision == rollout.to);
        Some(if all_ready == 0 { Weight::ZERO } else { Weight::carried_by(new_ready, all_ready) })
    }

    fn ready(&self, service: &Service, includes: impl Fn(RevisionNumber) -> bool) -> u32 {
        let serves = |task: &Task| task.is_routable() && self.observed.is_ready(task.id);
        let tasks = self.state.tasks_of(service.id);
        let ready = tasks.filter(|task| includes(task.revision) && serves(task)).count();
        u32::try_from(ready).unwrap_or(u32::MAX)
    }

    fn tasks_per_revision(&self, service: &Service, rollout: &Rollout) -> Vec<v1::VersionTasks> {
        let live: Vec<_> = self.state.tasks_of(service.id).filter(|task| task.is_live()).collect();
        let mut revisions: Vec<_> = live.iter().map(|task| task.revision).collect();
        revisions.extend(rollout.from);
        revisions.push(rollout.to);
        revisions.sort_unstable();
        revisions.dedup();

        let count = |revision| live.iter().filter(|task| task.revision == revision).count();
        let render = |revision: RevisionNumber| v1::VersionTasks {
            version: revision.0,
            live: u32::try_from(count(revision)).unwrap_or(u32::MAX),
            ready: self.is_leader.then(|| self.ready(service, |other| other == revision)),
            per_mille: service.split.weight_of(revision).map(|share| share.per_mille().into()),
        };
        revisions.into_iter().map(render).collect()
    }
}

/// Renders a freeze, which stops rollouts. If `service` is empty, it applies to all services.
#[must_use]
pub fn freeze(freeze: &Freeze, service: &str) -> v1::Freeze {
    v1::Freeze {
        by: freeze.by.to_string(),
        reason: freeze.reason.clone(),
        since_unix_ms: freeze.wall.0,
        service: service.to_owned(),
    }
}

/// Whether a rollout is only keeping idle tasks around, or is on probation with nothing wrong.
fn is_after_outcome(wait: &RolloutWait) -> bool {
    matches!(
        wait,
        RolloutWait::Kept { .. }
            | RolloutWait::Probation { .. }
            | RolloutWait::Hold { phase: Phase::Standby, .. }
    )
}

/// The hold time of a rollout's current phase.
fn hold_of(rollout: &Rollout) -> Duration {
    match rollout.phase {
        Phase::Holding | Phase::Monitoring => rollout
            .current_step()
            .map_or_else(|| rollout.settings.monitor.unwrap_or_default(), |step| step.hold),
        Phase::Standby => rollout.settings.standby,
        Phase::Probation => rollout.settings.probation.unwrap_or_default(),
        Phase::Queued
        | Phase::Preparing
        | Phase::Updating
        | Phase::Scaling
        | Phase::Promoting
        | Phase::Shifting
        | Phase::Gating
        | Phase::Finalizing
        | Phase::RollingBack
        | Phase::RollbackStalled => Duration::ZERO,
    }
}

/// How much of that time has passed by `now`.
fn time_held(rollout: &Rollout, now: ClusterTime) -> Duration {
    if rollout.phase == Phase::Probation {
        now.since(rollout.progress_at)
    } else {
        Duration::from_millis(rollout.eligible_at(now))
    }
}

/// Why a rollout has ended, or else why it was aborted. Empty if there's no reason.
pub(super) fn end_reason(rollout: &Rollout) -> String {
    if let Some(end) = &rollout.end
        && !end.reason.is_empty()
    {
        return end.reason.clone();
    }
    rollout.abort.as_ref().map(|abort| abort.reason.clone()).unwrap_or_default()
}

/// The name of a rollout's image. Empty if unknown.
fn image_name(resolved: Option<&ResolvedImage>) -> String {
    let Some(ResolvedImage { image, pinned }) = resolved else { return String::new() };
    super::image_name(image, pinned.as_ref())
}

fn analysis(observed: &Observed, rollout: &Rollout, evidence: &Evidence) -> v1::RequestAnalysis {
    let Sides { mut new, stable } = evidence.requests;
    // Until the new version has a traffic weight, its only requests are those that match a rule.
    if new.all == 0 {
        let matched = evidence.matched;
        new.all = matched.requests;
        new.bad[0] = matched.errors;
    }
    let [new_errors, ..] = new.bad;
    let [stable_errors, ..] = stable.bad;

    let judgement = observed.judgements.get(&rollout.id);

    // If one endpoint is to blame, show its figures instead of the whole service's.
    let (blamed_endpoint, comparison) = match &evidence.culprit {
        Some((endpoint, comparison)) => (Some(endpoint.clone()), *comparison),
        None => (None, evidence.comparison),
    };
    let endpoint_comparisons = judgement.iter().flat_map(|judgement| &judgement.endpoints);
    let endpoint_figures = endpoint_comparisons.map(|(endpoint, comparison)| v1::EndpointFigures {
        endpoint: endpoint.clone(),
        new_figures: Some(figures(comparison.new)),
        stable_figures: Some(figures(comparison.stable)),
    });

    // Omit the evidence during warm-up, when every finding resets it.
    let has_evidence = !evidence.judges.is_empty() && evidence.pending != Some(Pending::WarmUp);
    v1::RequestAnalysis {
        mode: rollout.settings.analysis.mode.to_string(),
        new_requests: new.all,
        new_errors,
        stable_requests: stable.all,
        stable_errors,
        evidence: has_evidence.then(|| evidence.amount()),
        needed: EVIDENCE_THRESHOLD,
        finding: disregarded_finding(observed, rollout).unwrap_or_default(),
        outlier_tasks: evidence.outlier_tasks(),
        warnings: evidence.flags.clone(),
        endpoint: blamed_endpoint.unwrap_or_default(),
        endpoints: endpoint_figures.collect(),
        status: comparison.status.into(),
        new_figures: Some(figures(comparison.new)),
        stable_figures: Some(figures(comparison.stable)),
    }
}

fn figures(figures: Figures) -> v1::RequestFigures {
    let Figures { requests, errors, rejected, median, p95, are_connections } = figures;
    let micros = |time: Duration| u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
    v1::RequestFigures {
        requests,
        errors,
        rejected,
        median_us: median.map(micros),
        p95_us: p95.map(micros),
        are_connections,
    }
}

/// The grounds on which an update was accepted. Empty before that, and for other kinds of rollouts.
fn verdict(service: &Service, rollout: &Rollout) -> String {
    if rollout.accepted.is_none() || rollout.kind != Kind::Update {
        return String::new();
    }
    match &rollout.evidence {
        Some(evidence) => evidence.summary(),
        None if service.spec.is_one_off() => String::new(),
        None if service.spec.is_analysed() => Evidence::default().summary(),
        None => unanalysed(&rollout.settings).to_owned(),
    }
}

fn queued(queued: &QueuedUpdate) -> v1::QueuedUpdate {
    v1::QueuedUpdate {
        id: queued.id.to_string(),
        by: queued.by.to_string(),
        cause: queued.cause.clone(),
        image: queued.spec.template.image.to_string(),
    }
}

pub(super) fn probation_status(rollout: &Rollout) -> v1::ProbationStatus {
    rollout.probation_status().map(Into::into).unwrap_or_default()
}

/// Why the rollout is paused, as texts that follow the word "paused".
pub(super) fn pauses(rollout: &Rollout) -> Vec<String> {
    rollout.pauses.iter().map(|(pause, by)| describe_pause(*pause, &by.by, &by.reason)).collect()
}

pub(super) const fn wait_kind(wait: &RolloutWait) -> v1::WaitKind {
    match wait {
        RolloutWait::NewTasks { .. } => v1::WaitKind::NewTasks,
        RolloutWait::Hold { .. } => v1::WaitKind::Hold,
        RolloutWait::Paused { .. } => v1::WaitKind::Pause,
        _ => v1::WaitKind::Unspecified,
    }
}

fn failures(rollout: &Rollout) -> Vec<String> {
    rollout.failed_slots.iter().map(|(slot, why)| format!("slot {slot}: {why}")).collect()
}

fn approvals(rollout: &Rollout) -> Vec<String> {
    let approvals = rollout.approvals.iter().map(|approval| {
        let role = approval.role.as_ref().map(|role| format!(" as {role}")).unwrap_or_default();
        let comment = if approval.comment.is_empty() {
            String::new()
        } else {
            format!(": {}", approval.comment)
        };
        format!("{}{role} approved {}{comment}", approval.by, step_name(approval.step))
    });
    approvals.collect()
}

fn approval_wanted(rollout: &Rollout) -> String {
    let Some((step, rule)) = rollout.approval_wanted() else { return String::new() };
    let have = rollout.approval_count(step, rule);
    let roles: Vec<_> = rule.roles.iter().map(ToString::to_string).collect();
    let who = if roles.is_empty() { String::new() } else { format!(" by {}", roles.join(" or ")) };
    let noun = if rule.min == 1 { "approval" } else { "approvals" };
    format!("{} needs {} {noun}{who}, and has {have}", step_name(step), rule.min)
}

fn step_name(step: u32) -> String {
    if step == 0 { "the start".to_owned() } else { format!("step {step}") }
}

fn timeline(rollout: &Rollout) -> Vec<v1::Moment> {
    let moments = rollout.timeline.iter().map(|moment| v1::Moment {
        at_unix_ms: moment.wall.0,
        after_ms: millis(moment.at.since(rollout.started)),
        by: moment.by.to_string(),
        text: moment.what.text(rollout.from, rollout.to),
        action: moment.what.code(),
    });
    moments.collect()
}
