//! Applies changes to rollouts, from plans and from users. Every change is one entry. Its author
//! and reason are in the rollout's timeline and in the events.

use super::rollout_start::{Begin, first_phase, new_rollout, prepare_analysis};
use super::service_edit::touch;
use super::{Now, State};
use crate::command::{Applied, Guard, Rejection};
use crate::id::{RevisionNumber, RolloutId, ServiceId, Slot};
use crate::objects::event::ServiceChange;
use crate::objects::service::{Actor, Split};
use crate::objects::task::Task;
use crate::rollout::{
    Abort, Back, Called, End, Kind, Mounts, Outcome, Pause, Paused, Phase, ROLLOUTS_KEPT, Rollout,
    RolloutEvent, Skip, TimelineEntry, Transition, Trigger, probation, steps_of, trial_steps,
};
use crate::scheduler::wanted_tasks;
use crate::spec::{HookPoint, Strategy};
use crate::units::Weight;
use std::collections::BTreeSet;
use std::sync::Arc;

impl State {
    /// Starts a rollout, and replaces the current one, if any. `current` and the template in the
    /// spec change with it.
    pub(super) fn begin_rollout(&mut self, now: Now, id: ServiceId, mut begin: Begin) -> RolloutId {
        let rollout_id = begin.reserved.unwrap_or_else(|| RolloutId(self.next_id()));

        self.revoke_if_stood_in(now, id);
        let predecessor = self.predecessor(id, begin.to);

        let data = self.data_risk(id, begin.kind, begin.to).unwrap_or_default();
        // Don't split traffic or compare once the data has changed, because the old revision can't
        // run on it.
        let is_fix = data.mounts == Mounts::Changed;
        if is_fix && begin.settings.strategy != Strategy::Recreate {
            // A rolling update has no steps, so their approval is needed at the start.
            let of_steps = steps_of(&begin.settings).into_iter().find_map(|step| step.approve);
            begin.settings.approve = begin.settings.approve.or(of_steps);
            begin.settings.strategy = Strategy::Rolling;
        }

        let must_run = self.service(id).is_some_and(|service| {
            wanted_tasks(self, &service.spec) > 0 || service.is_in_doubt(Some(begin.to))
        });

        self.end_current(now, id, &begin);
        self.forget_earlier_attempt(id, begin.to);

        let frozen = self.freeze_of(id).is_some() && begin.kind != Kind::Rollback;
        let is_settled = self.wants_only_stable(id);
        let timings = self.timings();
        // Don't compare after a stop either: that would start the old version again.
        let skips_comparison = is_fix || self.is_resuming(id);
        self.expand_templates(&mut begin.settings);
        let snapshots = self.draft_update_snapshots(id, begin.kind, begin.to);

        let Ok(service) = self.service_mut(id) else { return rollout_id };
        service.moves.clear();
        begin.settings.probation = Some(probation::length(&service.spec, &begin.settings, timings));

        let mut steps = steps_of(&begin.settings);
        let compares =
            prepare_analysis(&service.spec, &mut begin, timings) && is_settled && !skips_comparison;
        if compares {
            steps.extend(trial_steps(&service.spec, timings));
        }
        if service.stable.is_none() {
            steps.clear();
        }

        let awaits_pre_start =
            begin.kind != Kind::Rollback && service.next_step(begin.to).is_some();
        let phase = first_phase(service, &begin, compares, frozen);
        let must_prepare = awaits_pre_start || !snapshots.is_empty();
        let phase = if must_prepare { phase.min(Phase::Preparing) } else { phase };

        let by = begin.by.clone();
        let rollout = Rollout {
            predecessor,
            steps,
            phase,
            awaits_pre_start,
            must_run,
            data,
            snapshots,
            ..new_rollout(rollout_id, service, begin, now)
        };
        let Rollout { kind, to, .. } = rollout;
        service.rollout = Some(Arc::new(rollout));
        self.set_current(id, to);
        self.begin_update_baselines(now, id);
        self.stored.traffic_epoch += 1;

        self.record_rollout(now, id, by, RolloutEvent::Started);
        if kind == Kind::Rollback {
            self.note_kept_settings(now, id);
        }
        rollout_id
    }

    /// Ends the current rollout because another one starts.
    fn end_current(&mut self, now: Now, id: ServiceId, begin: &Begin) {
        let Some(rollout) = self.service(id).and_then(|service| service.rollout.clone()) else {
            return;
        };
        if rollout.phase.is_accepted() && rollout.has_probation() {
            return self.cut_probation_short(now, id, &begin.to.to_string(), &begin.by);
        }

        let (outcome, reason) = if rollout.phase.is_accepted() {
            (Outcome::Completed, String::new())
        } else {
            let article = if begin.kind == Kind::Update { "an" } else { "a" };
            (Outcome::Superseded, format!("by {article} {} to {}", begin.kind, begin.to))
        };
        self.end_rollout(now, id, outcome, reason, &begin.by);
    }

    /// Ends the current rollout and keeps its record. It does not change which tasks should run, or
    /// the traffic split.
    pub(super) fn end_rollout(
        &mut self,
        now: Now,
        id: ServiceId,
        outcome: Outcome,
        reason: String,
        by: &Actor,
    ) {
        let what = RolloutEvent::Ended { outcome, reason: reason.clone() };
        self.record_rollout(now, id, by.clone(), what);
        self.notify_of_rollout(now, id, outcome);
        self.record_writer_of_rollout(now, id, outcome);
        self.drop_gate_calls(id);

        let Ok(service) = self.service_mut(id) else { return };
        let Some(mut ended) = service.rollout.take() else { return };
        let rollout = Arc::make_mut(&mut ended);
        rollout.end = Some(End { outcome, reason, at: now.at, wall: now.wall });
        rollout.eligible_ms = rollout.eligible_at(now.at);
        rollout.eligible_since = None;
        if let Some(evidence) = &mut rollout.evidence {
            evidence.judges.clear();
        }

        service.past.push(ended);
        let surplus = service.past.len().saturating_sub(ROLLOUTS_KEPT);
        service.past.drain(..surplus);
    }

    pub(super) fn move_rollout(
        &mut self,
        now: Now,
        id: ServiceId,
        rollout_id: RolloutId,
        guard: Guard,
        to: Transition,
    ) -> Result<Applied, Rejection> {
        let service = self.service(id).ok_or(Rejection::NoService(id))?;
        let rollout = service
            .rollout
            .as_ref()
            .filter(|rollout| rollout.id == rollout_id && rollout.seq == guard.expected);
        let Some(rollout) = rollout.cloned() else {
            return Err(Rejection::Stale(format!("{rollout_id} has moved on")));
        };
        if service.deleting {
            return Err(Rejection::Stale(format!("{id} is being deleted")));
        }

        // Check for a freeze here too, because the plan may be older than it.
        if self.freeze_holding(service, &rollout).is_some() && to.passes_gate() {
            return Err(Rejection::Stale(format!("{rollout_id} is held by a freeze")));
        }

        self.perform_transition(now, id, &rollout, to)?;
        self.edit_rollout(id, |rollout| {
            // If the transition has changed `seq` itself, the rest of its plan is stale.
            if rollout.seq == guard.expected {
                rollout.seq = guard.next;
            }
        });
        Ok(Applied::Done)
    }

    fn perform_transition(
        &mut self,
        now: Now,
        id: ServiceId,
        rollout: &Rollout,
        to: Transition,
    ) -> Result<(), Rejection> {
        let by = Actor::warren();
        match to {
            Transition::Enter(phase) => self.enter_phase(now, id, phase),
            Transition::Step(step) => self.begin_step(now, id, rollout, step)?,
            Transition::Leap(weight) => self.leap(now, id, weight),
            Transition::Shift { weight, next } => self.shift(now, id, rollout, weight, next)?,
            Transition::Retreat { step, weight } => self.retreat(now, id, rollout, step, weight)?,
            Transition::StandIn => self.stand_in(now, id, rollout)?,
            Transition::EndStandIn => self.end_stand_in(now, id, rollout)?,
            Transition::Unsplit { next } => {
                self.set_split(now, id, Vec::new())?;
                self.edit_rollout(id, Rollout::end_trial);
                self.enter_phase(now, id, next);
            }
            Transition::Clock { running } => self.set_clock(now, id, running),
            Transition::Available(count) => self.edit_rollout(id, |rollout| {
                rollout.available = rollout.available.max(count);
                rollout.progress_at = now.at;
            }),
            Transition::FailSlot { slot, why } => self.fail_slot(now, id, rollout, slot, why)?,
            Transition::Pause { pause, reason } => self.pause(now, id, pause, reason, by),
            Transition::Halt { pause, trigger, reason, waiver } => {
                self.pause(now, id, pause, reason, by);
                self.note_cause_of_pause(id, pause, trigger, waiver);
            }
            Transition::Unpause { pause, reason } => self.unpause(now, id, pause, reason),
            Transition::MountsChanged => self.note_changed_mounts(id, rollout),
            Transition::TakeSnapshots => self.take_update_snapshots(now, id, rollout),
            Transition::SaveMounts => self.save_mounts(now, id, rollout)?,
            Transition::RestoreMounts => self.restore_mounts(now, id, rollout),
            Transition::ForgoUndo => self.forgo_undo(id),
            Transition::PreStart(step) => self.run_pre_start_step(now, id, rollout, step)?,
            Transition::CallHooks(on) => self.call_hooks(now, id, rollout, on),
            Transition::Accept => self.accept(now, id, rollout),
            Transition::Revoke { trigger, reason } => {
                self.fail_after_acceptance(now, id, trigger, &reason)?
            }
            Transition::FinishInDoubt { why } => self.finish_in_doubt(now, id, rollout, &why)?,
            Transition::OldTasksCrash => {
                self.edit_rollout(id, |rollout| rollout.old_tasks_crash = true)
            }
            Transition::OldPages(pages) => self.edit_rollout(id, |live| live.old_pages = pages),
            Transition::Disturb(cause) => self.disturb(now, id, rollout, cause),
            Transition::Recover => self.begin_recovery(now, id),
            Transition::Abort { trigger, reason, back } => {
                self.abort(now, id, rollout, trigger, reason, back, by)?;
            }
            Transition::Hasten { reason } => self.hasten_rollback(now, id, &reason),
            Transition::SuspendRollback => self.hold_rollback(now, id, rollout),
            Transition::ResumeRollback => self.resume_rollback(now, id),
            Transition::Measure(measured) => self.store_measurements(now, id, rollout, *measured),
            Transition::SmokeTested { revision, report } => {
                self.store_report(now, id, rollout, revision, report)?
            }
            Transition::Finish => self.finish(now, id, rollout)?,
            Transition::FinishDown { why } => self.finish_down(now, id, rollout, &why)?,
            Transition::Suspect { reason } => self.record_suspicion(now, id, rollout, reason),
            Transition::Learn(evidence) => self.store_evidence(now, id, rollout, *evidence),
        }
        Ok(())
    }

    fn set_clock(&mut self, now: Now, id: ServiceId, is_running: bool) {
        self.edit_rollout(id, |rollout| {
            rollout.eligible_ms = rollout.eligible_at(now.at);
            rollout.eligible_since = is_running.then_some(now.at);
            rollout.progress_at = now.at;
        });
    }

    fn fail_slot(
        &mut self,
        now: Now,
        id: ServiceId,
        rollout: &Rollout,
        slot: Slot,
        why: String,
    ) -> Result<(), Rejection> {
        if rollout.failed_slots.contains_key(&slot) {
            return Err(Rejection::Stale(format!("slot {slot} has failed already")));
        }

        self.edit_rollout(id, |rollout| {
            rollout.failed_slots.insert(slot, why.clone());
        });
        self.record_rollout(now, id, Actor::warren(), RolloutEvent::SlotFailed { slot, why });
        Ok(())
    }

    /// Changes the current rollout without an entry in its timeline.
    pub(super) fn edit_rollout(&mut self, id: ServiceId, change: impl FnOnce(&mut Rollout)) {
        let Ok(service) = self.service_mut(id) else { return };
        let Some(rollout) = service.rollout.as_mut() else { return };
        change(Arc::make_mut(rollout));
    }

    /// Adds an entry to the timeline of the current rollout, records an event, and calls the hooks
    /// for events.
    pub(super) fn record_rollout(
        &mut self,
        now: Now,
        id: ServiceId,
        by: Actor,
        what: RolloutEvent,
    ) {
        let entry = TimelineEntry { at: now.at, wall: now.wall, by, what };
        self.edit_rollout(id, |rollout| rollout.note(entry.clone()));
        let Some(service) = self.service(id).cloned() else { return };
        if let Some(rollout) = &service.rollout {
            self.announce(now, &service, rollout, entry);
        }
    }

    pub(super) fn enter_phase(&mut self, now: Now, id: ServiceId, phase: Phase) {
        let mut step = 0;
        let mut changed = false;
        self.edit_rollout(id, |rollout| {
            changed = rollout.phase != phase;
            let is_timed = matches!(phase, Phase::Holding | Phase::Monitoring | Phase::Standby);
            if changed && is_timed {
                rollout.eligible_ms = 0;
                rollout.eligible_since = None;
            }

            rollout.phase = phase;
            rollout.since = now.at;
            rollout.progress_at = now.at;

            // Events number the steps from 1, and use 0 for none.
            step = if rollout.steps.is_empty() || phase <= Phase::Preparing {
                0
            } else {
                rollout.step + 1
            };
        });

        // Keep the hook calls when re-entering a phase, so that a new traffic split doesn't repeat
        // them.
        if changed {
            self.drop_gate_calls(id);
            self.record_rollout(now, id, Actor::warren(), RolloutEvent::Entered { phase, step });
        }
    }

    fn begin_step(
        &mut self,
        now: Now,
        id: ServiceId,
        rollout: &Rollout,
        step: u32,
    ) -> Result<(), Rejection> {
        let Some(next_step) = rollout.steps.get(step as usize) else {
            return Err(Rejection::Stale(format!("{} has no step {step}", rollout.id)));
        };
        if step < rollout.step || rollout.phase.is_back() {
            return Err(Rejection::Stale("steps go forward only".to_owned()));
        }

        self.note_missing_metrics(now, id, rollout);
        let weight = next_step.weight.unwrap_or(rollout.weight).max(rollout.weight);
        self.edit_rollout(id, |rollout| {
            rollout.step = step;
            rollout.weight = weight;
            rollout.available = 0;
            if rollout.skip == Skip::Step {
                rollout.skip = Skip::None;
            }
        });

        let is_full = weight == Weight::FULL;
        self.enter_phase(now, id, if is_full { Phase::Promoting } else { Phase::Scaling });
        Ok(())
    }

    pub(super) fn shift(
        &mut self,
        now: Now,
        id: ServiceId,
        rollout: &Rollout,
        weight: Weight,
        next_phase: Phase,
    ) -> Result<(), Rejection> {
        let service = self.service(id).ok_or(Rejection::NoService(id))?;
        let old_weight = service.split.weight_of(rollout.to);
        if rollout.phase.is_back() && old_weight.is_some_and(|old_weight| weight > old_weight) {
            return Err(Rejection::Stale(
                "a rollout that rolls back gets no more traffic".to_owned(),
            ));
        }

        let epoch = self.set_split(now, id, rollout.split_at(weight))?;
        if weight == Weight::FULL {
            self.edit_rollout(id, |rollout| rollout.predecessor = None);
        }

        // Leave the initial split out of the timeline: the old revision already has all traffic.
        let is_visible =
            old_weight.is_some() || weight > Weight::ZERO || rollout.phase > Phase::Preparing;
        if is_visible {
            self.record_rollout(now, id, Actor::warren(), RolloutEvent::Shifted { weight, epoch });
        }
        self.enter_phase(now, id, next_phase);
        Ok(())
    }

    pub(super) fn set_split(
        &mut self,
        now: Now,
        id: ServiceId,
        weights: Vec<(RevisionNumber, Weight)>,
    ) -> Result<u64, Rejection> {
        self.stored.traffic_epoch += 1;
        let epoch = self.stored.traffic_epoch;
        let service = self.service_mut(id)?;
        service.split = Split { epoch, since: now.at, weights };
        Ok(epoch)
    }

    pub(super) fn pause(&mut self, now: Now, id: ServiceId, why: Pause, reason: String, by: Actor) {
        let paused = Paused { by: by.clone(), since: now.at, reason: reason.clone(), waiver: None };
        self.edit_rollout(id, |rollout| {
            rollout.eligible_ms = rollout.eligible_at(now.at);
            rollout.eligible_since = None;
            rollout.pauses.insert(why, paused);
        });
        self.record_rollout(now, id, by, RolloutEvent::Paused { pause: why, reason });
    }

    fn unpause(&mut self, now: Now, id: ServiceId, pause: Pause, reason: String) {
        self.edit_rollout(id, |rollout| {
            rollout.pauses.remove(&pause);
            rollout.progress_at = now.at;
        });
        self.record_rollout(now, id, Actor::warren(), RolloutEvent::Resumed { reason });
    }

    fn call_hooks(&mut self, now: Now, id: ServiceId, rollout: &Rollout, on: HookPoint) {
        let entry = TimelineEntry {
            at: now.at,
            wall: now.wall,
            by: Actor::warren(),
            what: RolloutEvent::HooksCalled { on, count: 0 },
        };
        let Some(service) = self.service(id).cloned() else { return };
        let pending: BTreeSet<_> = self.enqueue_hook_calls(&service, rollout, on, &entry);

        let count = u32::try_from(pending.len()).unwrap_or(u32::MAX);
        self.edit_rollout(id, |rollout| {
            rollout.called = Some(Called { on, pending, failed: None });
            rollout.progress_at = now.at;
        });
        self.record_rollout(now, id, Actor::warren(), RolloutEvent::HooksCalled { on, count });
    }

    fn accept(&mut self, now: Now, id: ServiceId, rollout: &Rollout) {
        self.note_missing_metrics(now, id, rollout);
        self.note_verdict(now, id, rollout);
        self.edit_rollout(id, |rollout| {
            rollout.accepted = Some(now.at);
            // A user may have overruled a failed probation.
            rollout.alert = None;
        });

        let Ok(service) = self.service_mut(id) else { return };
        service.accept(rollout.to, rollout.kind, now.at);
        self.record_service(now, id, Actor::warren(), ServiceChange::Accepted(rollout.to));
        self.record_rollout(now, id, Actor::warren(), RolloutEvent::Accepted);

        let standby = rollout.strategy == Strategy::BlueGreen
            && rollout.from.is_some()
            && rollout.kind != Kind::Rollback
            && !rollout.settings.standby.is_zero();
        self.enter_phase(now, id, if standby { Phase::Standby } else { Phase::Finalizing });
    }

    /// Rolls the current rollout back. If nothing has changed yet, it just ends.
    #[expect(clippy::too_many_arguments, reason = "each is a fact of the record that is made")]
    pub(super) fn abort(
        &mut self,
        now: Now,
        id: ServiceId,
        rollout: &Rollout,
        trigger: Trigger,
        reason: String,
        back: Back,
        by: Actor,
    ) -> Result<(), Rejection> {
        if rollout.phase.is_back() || rollout.phase.is_accepted() {
            return Err(Rejection::Stale(format!("{} is {} already", rollout.id, rollout.phase)));
        }

        let service = self.service_mut(id)?;
        let Some(from) = rollout.from else {
            // There is no earlier revision. The tasks stay, and are retried with backoff.
            self.edit_rollout(id, |rollout| rollout.failure = Some(trigger));
            self.end_rollout(now, id, Outcome::Failed, reason, &by);
            return Ok(());
        };
        touch(service, now, &by);
        self.set_current(id, from);

        let abort = Abort {
            trigger,
            reason: reason.clone(),
            back,
            is_suspended: false,
            by: by.clone(),
            at: now.at,
        };
        self.edit_rollout(id, |rollout| {
            rollout.abort = Some(abort);
            rollout.pauses.clear();
            rollout.stand_in_since = None;
            rollout.available = 0;
            rollout.skip = Skip::None;

            // An alert asks for somebody's attention, and whoever rolls back has given it.
            if matches!(trigger, Trigger::Manual | Trigger::Reverted) {
                rollout.alert = None;
            }
        });

        let what = RolloutEvent::Aborted { trigger, reason: reason.clone(), back };
        let entry =
            TimelineEntry { at: now.at, wall: now.wall, by: by.clone(), what: what.clone() };
        self.record_rollout(now, id, by.clone(), what);

        // An update that asks for the stable version brings its own settings.
        if trigger != Trigger::Reverted {
            self.note_kept_settings(now, id);
        }

        // A queued update's spec is based on the failed version, so it would release that version's
        // changes again.
        self.drop_queued(
            now,
            id,
            &by,
            Outcome::Cancelled,
            &format!("{} was rolled back", rollout.to),
        );

        let ends_at_once = rollout.phase <= Phase::Preparing && self.is_stable_alone(id, from);
        if !ends_at_once {
            self.enter_phase(now, id, Phase::RollingBack);
        }

        // Call the hooks only now, so that they get the rollout as it rolls back, not as it was
        // before.
        if let Some(service) = self.service(id).cloned()
            && let Some(aborted) = service.rollout.clone()
        {
            self.enqueue_hook_calls(&service, &aborted, HookPoint::Rollback, &entry);
        }

        if ends_at_once {
            let is_manual = matches!(trigger, Trigger::Manual | Trigger::Reverted);
            let outcome = if is_manual { Outcome::Cancelled } else { Outcome::Failed };
            self.set_split(now, id, Vec::new())?;
            self.end_rollout(now, id, outcome, reason, &by);
        }
        Ok(())
    }

    /// Whether only the stable revision has tasks and traffic, so that nothing of an earlier
    /// rollout is left.
    fn is_stable_alone(&self, id: ServiceId, stable: RevisionNumber) -> bool {
        let split = self.service(id).map(|service| &service.split.weights);
        let is_other_weight =
            |(revision, weight): &(_, Weight)| *revision != stable && *weight > Weight::ZERO;
        let is_other_task = |task: &Arc<Task>| task.revision != stable && task.is_live();
        !split.is_some_and(|weights| weights.iter().any(is_other_weight))
            && !self.tasks_of(id).any(is_other_task)
    }

    fn finish(&mut self, now: Now, id: ServiceId, rollout: &Rollout) -> Result<(), Rejection> {
        let (outcome, reason) = rollout.outcome().ok_or_else(|| {
            Rejection::Stale(format!("{} is {}, not at its end", rollout.id, rollout.phase))
        })?;
        self.set_split(now, id, Vec::new())?;
        self.end_rollout(now, id, outcome, reason, &Actor::warren());
        Ok(())
    }
}
