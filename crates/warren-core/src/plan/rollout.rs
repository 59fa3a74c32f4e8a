//! Plans a service during a rollout. The rollout takes its next step first. If it has none to take,
//! the tasks are adjusted to its goal.

use super::findings::{self, Findings};
use super::health::{Health, failed_before_retry, health};
use super::paused::{self, Part};
use super::slots::{Goal, SlotPlanner, count, to_u32};
use super::task_counts::Counter;
use super::task_view::TaskView;
use super::transitions::propose;
use super::wanted_slots::WantedSlots;
use super::{Planner, afterwards, baseline, probation};
use super::{bystanders, data, disturbance, old_pages, smoke, way_back};
use crate::command::Command;
use crate::id::RevisionNumber;
use crate::objects::service::Service;
use crate::objects::task::StopReason;
use crate::report::{ServiceReport, Wait, WaitReason};
use crate::rollout::{
    self, EVIDENCE_EVERY, Evidence, Facts, MetricFacts, Mounts, Next, Phase, Rollout, TaskGoal,
    Transition,
};
use crate::rollout::{Kind, ReplacementLimits};
use crate::spec::{Baseline, METRIC_SPAN_MIN, Order, Strategy};
use crate::time::ClusterTime;
use crate::traffic;
use crate::units::Weight;
use std::collections::BTreeSet;

/// Plans a service with a rollout in progress.
pub(super) fn plan<'a>(
    planner: &mut Planner<'a>,
    service: &'a Service,
    rollout: &'a Rollout,
    tasks: &[TaskView<'a>],
) -> ServiceReport {
    let wanted = planner.wanted(service);

    let all_tasks = tasks;
    let mut tasks = tasks.to_vec();
    tasks.retain(|task| {
        !bystanders::is_excluded_by_update(planner, service, rollout, &wanted, task)
    });
    let mut facts = facts(planner, service, rollout, &tasks, &wanted);
    if let Some(predecessor) = bystanders::serving_predecessor(service, rollout, &tasks, &facts) {
        tasks.retain(|task| task.revision != predecessor);
        facts = self::facts(planner, service, rollout, &tasks, &wanted);
    }
    let tasks = tasks.as_slice();

    let mut next = if data::sees_change(planner.state, service, rollout, tasks) {
        // Record changed mounts before handling any failure, because they rule out an automatic
        // rollback.
        Next::one(Transition::MountsChanged)
    } else if let Some(transition) = data::undo_step(planner.view(), service, rollout, tasks) {
        Next::one(transition)
    } else if let Some(transition) = disturbance::transition(planner, service, rollout) {
        Next::one(transition)
    } else if probation::sees_old_crashes(rollout, tasks) {
        Next::one(Transition::OldTasksCrash)
    } else if let Some(transition) = old_pages::transition(planner, rollout, tasks) {
        Next::one(transition)
    } else {
        afterwards::check_rollback(planner, service, rollout, rollout::step(rollout, &facts))
    };
    if let Some(report) = smoke::new_report(service, rollout, tasks) {
        next.transitions.insert(0, report);
    }

    let mut report = ServiceReport { desired: wanted.count(), ..ServiceReport::default() };
    if let Some(at) = next.wake_at {
        planner.wake(at);
    }
    for wait in next.waits {
        let until = wait.until();
        report.wait(Wait {
            slot: None,
            reason: WaitReason::Rollout(wait),
            since: Some(rollout.since),
            until,
        });
    }

    // Storing the latest evidence first lets the status show the requests that led to the verdict.
    let is_verdict = |to: &Transition| {
        matches!(to, Transition::Abort { .. } | Transition::Halt { .. } | Transition::Accept)
    };
    if next.transitions.iter().any(is_verdict)
        && let Some(evidence) = current_evidence(planner, service, rollout)
    {
        next.transitions.insert(0, Transition::Learn(Box::new(evidence)));
    }

    if next.transitions.is_empty() {
        store_findings(planner, service, rollout);
        let goal = rollout::task_goal(rollout, &facts);
        report =
            RolloutPlanner { planner, service, rollout, tasks, wanted }.reconcile(goal, report);
    } else {
        propose(planner, service, rollout, next.transitions);
    }
    planner.stop_drained(all_tasks, &mut report);
    report
}

/// Stores what is known about the new revision, so that a new leader continues from there.
fn store_findings(planner: &mut Planner<'_>, service: &Service, rollout: &Rollout) {
    let findings =
        [newest_evidence(planner, service, rollout), newest_measurements(planner, rollout)];
    propose(planner, service, rollout, findings.into_iter().flatten());
}

/// The evidence about the new revision, if it's time to store it. If it were stored whenever it
/// rose, a new leader would roll back good versions more often.
fn newest_evidence(
    planner: &mut Planner<'_>,
    service: &Service,
    rollout: &Rollout,
) -> Option<Transition> {
    let evidence = current_evidence(planner, service, rollout)?;
    let due = rollout.evidence.as_ref().map(|stored| stored.at.after(EVIDENCE_EVERY));
    if let Some(due) = due.filter(|due| *due > planner.now) {
        planner.wake(due);
        return None;
    }
    Some(Transition::Learn(Box::new(evidence)))
}

/// The measurements that are not part of the state yet.
fn newest_measurements(planner: &Planner<'_>, rollout: &Rollout) -> Option<Transition> {
    let measured = planner.observed.measurements.get(&rollout.id);
    // Those from before the current phase may belong to another step.
    let measured = measured.filter(|measured| measured.at >= rollout.since)?;

    let stored = rollout.tallies().map(|tallies| &tallies.metrics[..]);
    let is_new = |position: &u32| {
        let tally = stored.unwrap_or_default().get(*position as usize);
        tally.is_none_or(|tally| {
            tally.last.is_none() || tally.at.after(METRIC_SPAN_MIN) <= measured.at
        })
    };
    let has_news = measured.found.keys().any(is_new);
    has_news.then(|| Transition::Measure(Box::new(measured.clone())))
}

/// The current evidence about the new revision, if its requests are analysed.
fn current_evidence(
    planner: &Planner<'_>,
    service: &Service,
    rollout: &Rollout,
) -> Option<Evidence> {
    service.analysed_rollout()?;
    let judgement = planner.observed.judgements.get(&rollout.id)?;
    Some(judgement.evidence.clone())
}

/// Plans the tasks of a service for the goal of its rollout.
struct RolloutPlanner<'p, 'a> {
    planner: &'p mut Planner<'a>,
    service: &'a Service,
    rollout: &'a Rollout,
    tasks: &'p [TaskView<'a>],
    wanted: WantedSlots,
}

impl<'a> RolloutPlanner<'_, 'a> {
    /// Proposes commands that bring the tasks closer to `goal`.
    fn reconcile(mut self, goal: TaskGoal, report: ServiceReport) -> ServiceReport {
        // A new attempt replaces tasks of the last attempt that did not become ready.
        self.drain(
            self.tasks
                .iter()
                .filter(|task| task.is_live() && failed_before_retry(self.rollout, task)),
        );
        let dead_ends =
            way_back::dead_ends(self.planner, self.service, self.rollout, self.tasks, &report);
        self.drain(dead_ends.iter());

        match goal {
            TaskGoal::Nothing => report,
            TaskGoal::Only { revision, fast } => {
                if self.drain_unweighted(&[revision]) {
                    return report;
                }
                let goal = Goal { fast, ..self.goal(revision, u32::MAX) };
                let tasks = self.tasks.to_vec();
                self.reconcile_slots(goal, &tasks, None, report)
            }
            TaskGoal::Recreate { revision } => {
                let is_old = |task: &&TaskView<'_>| task.revision != revision;
                self.drain(self.tasks.iter().filter(is_old));
                if self.tasks.iter().any(|task| task.revision != revision && task.is_live()) {
                    return report;
                }
                let goal = self.goal(revision, u32::MAX);
                let tasks = self.tasks.to_vec();
                self.reconcile_slots(goal, &tasks, None, report)
            }
            TaskGoal::Settle { from, to } => {
                if self.drain_unweighted(&[from, to]) {
                    return report;
                }

                let goal = self.goal(from, self.room());
                let tasks = self.tasks.iter().filter(|task| task.revision != to);
                let tasks: Vec<_> = tasks.copied().collect();
                self.reconcile_slots(goal, &tasks, None, report)
            }
            TaskGoal::Paused { from, to } => self.paused(from, to, report),
            TaskGoal::Beside { from, to, count } => self.beside(from, to, count, report),
        }
    }

    /// Drains the tasks of other revisions than `kept` that have no traffic weight, and returns
    /// whether there were any. They needn't wait for a replacement, which may never become ready.
    fn drain_unweighted(&mut self, kept: &[RevisionNumber]) -> bool {
        let split = &self.service.split;
        let has_no_weight = |task: &&TaskView<'_>| {
            task.is_wanted()
                && !kept.contains(&task.revision)
                && split.weight_of(task.revision) == Some(Weight::ZERO)
        };

        let unweighted: Vec<_> = self.tasks.iter().filter(has_no_weight).collect();
        self.drain(unweighted.iter().copied());
        !unweighted.is_empty()
    }

    /// Keeps `to` in the slots that it has taken over, and `from` in all others.
    fn paused(
        &mut self,
        from: RevisionNumber,
        to: RevisionNumber,
        mut report: ServiceReport,
    ) -> ServiceReport {
        let taken = paused::taken_slots(self.rollout, self.tasks);
        let (new_slots, old_slots): (Vec<_>, Vec<_>) =
            self.wanted.slots().into_iter().partition(|slot| taken.contains(slot));

        // A new task in a slot of the old revision stays beside that for inspection, but isn't
        // replaced.
        let is_beside = |task: &TaskView<'_>| {
            task.revision == to && old_slots.binary_search(&task.slot).is_ok()
        };
        let template = &self.service.spec.template;
        let limits = ReplacementLimits::new(&self.rollout.settings, template, self.wanted.count());
        let mut spare =
            count(self.tasks, |task| task.is_serving()).saturating_sub(self.wanted.count());
        for task in self.tasks.iter().filter(|task| is_beside(task) && task.is_wanted()) {
            let must_leave =
                self.planner.node(task.node).is_some_and(|node| node.up && !node.is_open());
            if must_leave && (!task.is_serving() || spare > 0) {
                spare -= u32::from(task.is_serving());
                self.planner.drain(self.service, vec![task.id], StopReason::Moved);
            } else if limits.order == Order::StopFirst && !task.is_serving() {
                // It has the only room that the slot's old task could take.
                self.planner.drain(self.service, vec![task.id], StopReason::Replaced);
            }
        }
        let beside = count(self.tasks, |task| is_beside(task) && task.is_live());

        let (new_tasks, old_tasks): (Vec<_>, Vec<_>) = (self.tasks.iter().copied())
            .filter(|task| !is_beside(task))
            .partition(|task| new_slots.binary_search(&task.slot).is_ok());
        let old = Part { revision: from, slots: old_slots, tasks: old_tasks };
        let new = Part { revision: to, slots: new_slots, tasks: new_tasks };

        // The revisions are planned one after the other, but the limits are for the whole service.
        let room = paused::room(&limits, &old, &new).saturating_sub(beside);
        for (part, other) in [(&old, &new), (&new, &old)] {
            if part.slots.is_empty() && part.tasks.is_empty() {
                continue;
            }
            let lacking = other.unavailable(&self.planner.plan.commands);
            let unavailable_max = limits.unavailable.saturating_sub(lacking);
            let goal = Goal { unavailable_max, ..self.goal(part.revision, room) };
            let slots = WantedSlots::Listed(part.slots.clone());
            report = self.reconcile_slots(goal, &part.tasks, Some(slots), report);
        }
        report
    }

    /// Keeps `from` at its full size, with `count` tasks of `to` beside it. Without a count, the
    /// existing ones stay.
    fn beside(
        &mut self,
        from: RevisionNumber,
        to: RevisionNumber,
        count: Option<u32>,
        report: ServiceReport,
    ) -> ServiceReport {
        let tasks_of = |revision| -> Vec<_> {
            self.tasks.iter().filter(|task| task.revision == revision).copied().collect()
        };
        let old_tasks = tasks_of(from);
        let new_tasks = tasks_of(to);

        // The revisions share one surge, and the stable one takes its part first.
        let room = self.room();
        let goal = Goal { fresh: self.fresh_tasks(count), ..self.goal(from, room) };
        let first_command = self.planner.plan.commands.len();
        let first_idle = self.planner.idle_slots.len();
        let report = self.reconcile_slots(goal, &old_tasks, None, report);
        let deferred = self.planner.idle_slots[first_idle..].iter().map(|idle| idle.slots.len());
        let started = placed(&self.planner.plan.commands[first_command..]) + to_u32(deferred.sum());
        let room = room.saturating_sub(started);

        let Some(count) = count else { return self.trim(from, report) };
        let is_leftover = |task: &&TaskView<'_>| task.revision != from && task.revision != to;
        self.drain(self.tasks.iter().filter(is_leftover));

        let goal = self.goal(to, room);
        self.reconcile_slots(
            goal,
            &new_tasks,
            Some(WantedSlots::Numbered(count.max(self.head_start()))),
            report,
        )
    }

    /// A rolling update normally tries one new task alone, so that it gets enough requests to warm
    /// up and be judged. For a quiet service, that would only cost a round, so the whole first
    /// batch starts with it. The step still needs just one task, and the others stop again if
    /// requests turn up after all.
    fn head_start(&self) -> u32 {
        let Self { planner, service, rollout, .. } = self;
        let replicas = self.wanted.count();
        let limits = ReplacementLimits::new(&rollout.settings, &service.spec.template, replicas);
        let is_quiet = rollout.strategy == Strategy::Rolling
            && planner.observed.quiet.contains(&rollout.id)
            && service.analysed_rollout().is_some()
            && service.measured_rollout().is_none();
        if is_quiet { limits.parallelism.min(limits.surge).min(replicas) } else { 0 }
    }

    /// How many tasks of the stable revision have to be as young as the new ones, to be compared
    /// with them.
    fn fresh_tasks(&self, count: Option<u32>) -> u32 {
        let analysis = &self.rollout.settings.analysis;
        let compares =
            self.service.measured_rollout().is_some() && self.rollout.weight < Weight::FULL;
        let is_fresh = analysis.metrics.baseline == Baseline::Fresh;
        if compares && is_fresh { count.unwrap_or_default() } else { 0 }
    }

    /// Keeps tasks of other revisions, but stops those that are surplus after a scale-in. They
    /// would take the room that `revision` needs to grow back.
    fn trim(&mut self, revision: RevisionNumber, mut report: ServiceReport) -> ServiceReport {
        let revisions: BTreeSet<_> = self.tasks.iter().map(|task| task.revision).collect();
        for other in revisions.into_iter().filter(|other| *other != revision) {
            let tasks: Vec<_> =
                self.tasks.iter().filter(|task| task.revision == other).copied().collect();
            let goal = self.goal(other, 0);
            let mut slots = SlotPlanner::new(self.planner, self.service, goal, &tasks, report);
            slots.trim(&self.wanted);
            report = slots.report;
        }
        report
    }

    /// How many more tasks may start, of any revision.
    fn room(&self) -> u32 {
        let replicas = self.wanted.count();
        let limits =
            ReplacementLimits::new(&self.rollout.settings, &self.service.spec.template, replicas);
        let is_split = self.rollout.is_beside() || !self.service.split.weights.is_empty();
        let sets = if is_split { replicas.saturating_mul(2) } else { replicas };
        let occupied = self.planner.occupied(self.tasks, &limits, replicas);
        sets.saturating_add(limits.surge).saturating_sub(occupied)
    }

    /// A [fast](Goal::fast) goal for `revision`.
    fn goal(&self, revision: RevisionNumber, room: u32) -> Goal<'a> {
        Goal {
            revision,
            settings: &self.rollout.settings,
            min_ready: self.rollout.min_ready(),
            fast: true,
            since: self.rollout.started,
            fresh: 0,
            room,
            unavailable_max: u32::MAX,
        }
    }

    /// Brings the slots closer to `goal`, with `tasks` alone: all wanted slots, or `only` these.
    fn reconcile_slots(
        &mut self,
        goal: Goal<'a>,
        tasks: &[TaskView<'a>],
        only: Option<WantedSlots>,
        report: ServiceReport,
    ) -> ServiceReport {
        // Every task of a rollout is planned here, so no phase can start the old image on changed
        // data.
        if self.rollout.data.mounts == Mounts::Changed && Some(goal.revision) == self.rollout.from {
            // A failed task must not become ready after all, and take writes that the restore would
            // discard.
            if self.rollout.phase.is_back() && self.rollout.data.can_undo() {
                self.drain(tasks.iter());
            }
            return report;
        }

        let mut slots = SlotPlanner::new(self.planner, self.service, goal, tasks, report);
        slots.reconcile(only.as_ref().unwrap_or(&self.wanted));
        slots.report
    }

    /// Drains tasks that have no traffic weight, or that must stop before others start. Those that
    /// have exited stay, so that users can read their logs. The next task in a slot replaces all
    /// but the last of them.
    fn drain<'t>(&mut self, tasks: impl Iterator<Item = &'t TaskView<'a>>)
    where
        'a: 't,
    {
        let tasks = tasks.filter(|task| task.is_wanted()).map(|task| task.id).collect();
        self.planner.drain(self.service, tasks, StopReason::Replaced);
    }
}

/// The number of tasks that the commands create.
fn placed(commands: &[Command]) -> u32 {
    let placed = commands.iter().map(|command| {
        if let Command::PlaceTasks { placements, .. } = command { placements.len() } else { 0 }
    });
    to_u32(placed.sum())
}

/// Collects the facts that decide the rollout's next step.
pub(super) fn facts<'a>(
    planner: &Planner<'a>,
    service: &'a Service,
    rollout: &Rollout,
    tasks: &[TaskView<'a>],
    wanted: &WantedSlots,
) -> Facts<'a> {
    let observed = planner.observed;

    let counter = Counter { service, rollout, now: planner.now, wanted };
    let count = |which: &dyn Fn(RevisionNumber) -> bool, revision| {
        counter.count(tasks.iter().filter(|task| which(task.revision)), revision)
    };
    let is_from = |revision| rollout.from == Some(revision) && revision != rollout.to;
    let is_judged = rollout.is_undecided() || rollout.stand_in_since.is_some();
    let health =
        if is_judged { health(planner, service, rollout, tasks) } else { Health::default() };

    let split = &service.split;
    let settled_at = planner.settled_at(split.epoch, split.since);

    let analysed = service.analysed_rollout();
    let judgement = if analysed.is_some() { observed.judgements.get(&rollout.id) } else { None };
    // A new leader has no judgement yet, but knows what the last one has stored.
    let evidence = judgement.map(|judgement| &judgement.evidence).or(rollout.evidence.as_ref());
    let is_quiet = match judgement {
        Some(judgement) => judgement.is_quiet,
        None => rollout.phase == Phase::Preparing && observed.quiet.contains(&rollout.id),
    };

    let tallies = if service.measured_rollout().is_some() { rollout.tallies() } else { None };
    let metrics = MetricFacts::of(rollout, &service.spec, tallies);
    let pages = findings::page_standing(observed, rollout, is_quiet);
    let Findings { finding, waiver, is_gradual, objection, pending } =
        Findings::of(rollout, judgement, pages, &metrics);

    Facts {
        now: planner.now,
        replicas: wanted.count(),
        from: count(&is_from, rollout.from.unwrap_or(rollout.to)),
        to: count(&|revision| revision == rollout.to, rollout.to),
        others: count(&|revision| revision != rollout.to && !is_from(revision), rollout.to),
        share: split.weight_of(rollout.to),
        others_have_traffic: others_have_traffic(service, rollout),
        split_since: split.since,
        settled_at,
        unacked: unacked_nodes(planner, split.epoch, settled_at),
        are_volumes_busy: data::are_volumes_busy(planner.state, service, rollout),
        pre_start: super::runs::pre_start(service, rollout),
        baseline_until: baseline_until(planner, service, rollout, tasks),
        old_page_failure: old_pages::failure(service, rollout, tasks),
        old_port_deadline: old_pages::port_deadline(planner, service, rollout, tasks),
        advance: service.spec.advance,
        frozen: planner.state.freeze_holding(service, rollout),
        is_analysed: analysed.is_some(),
        is_gradual,
        evidence: evidence.map_or(0.0, Evidence::amount),
        pending: analysed.and(evidence).and_then(|evidence| evidence.pending.clone()).or(pending),
        has_own_monitor: service.spec.update.monitor.is_some(),
        finding,
        waiver,
        objection,
        responses: observed.rollbacks.get(&rollout.id).copied().unwrap_or_default(),
        standing: service.judged_standby().and_then(|rollout| observed.standings.get(&rollout.id)),
        metrics,
        is_quiet: is_quiet
            && service.spec.update.monitor.is_none()
            && !rollout.has_user_thresholds(),
        failing: health.failing,
        pending_image: health.pending_image,
        last_task_failure: health.trigger,
        has_unexplained_exit: health.has_unexplained_exit,
        migration: health.migration,
        unready_until: health.until,
    }
}

/// Whether a revision that has no part in the rollout has a traffic weight.
fn others_have_traffic(service: &Service, rollout: &Rollout) -> bool {
    let predecessor = rollout.weighted_predecessor().map(|predecessor| predecessor.revision);
    let own = [rollout.from, Some(rollout.to), predecessor];
    let mut weights = service.split.weights.iter();
    weights.any(|(revision, weight)| *weight > Weight::ZERO && !own.contains(&Some(*revision)))
}

/// The names of the nodes that haven't acknowledged a traffic epoch. Empty once it has settled.
fn unacked_nodes(planner: &Planner<'_>, epoch: u64, settled_at: ClusterTime) -> Vec<String> {
    if settled_at <= planner.now {
        return Vec::new();
    }
    traffic::unacked(planner.observed, epoch).map(|node| planner.state.host(node)).collect()
}

/// Until when a new rollout waits for smoke tests to compare with: of its old revision, and of the
/// rest of its app.
fn baseline_until(
    planner: &Planner<'_>,
    service: &Service,
    rollout: &Rollout,
    tasks: &[TaskView<'_>],
) -> Option<ClusterTime> {
    let own = smoke::baseline_deadline(service, tasks).filter(|until| *until > planner.now);
    let is_new = rollout.kind == Kind::Update && rollout.since == rollout.started;
    if is_new { own.max(baseline::awaited_until(planner, service)) } else { own }
}
