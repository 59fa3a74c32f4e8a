//! User actions on rollouts: pause, resume, promote, retry, approve.

use super::rollout_start::Begin;
use super::service_edit::touch;
use super::{Now, State};
use crate::command::{Applied, Rejection, RolloutAction};
use crate::id::{RevisionNumber, RolloutId, ServiceId};
use crate::objects::service::{Actor, Service};
use crate::rollout::{
    Approval, GateKind, Goal, Kind, Pause, Phase, Promotion, Rollout, RolloutEvent, Skip, Trigger,
    Waiver,
};
use crate::spec::{RoleName, Strategy};
use crate::units::Weight;

impl State {
    pub(super) fn steer(
        &mut self,
        now: Now,
        id: ServiceId,
        named: Option<RolloutId>,
        action: RolloutAction,
        by: Actor,
    ) -> Result<Applied, Rejection> {
        let service = self.writable(id, None)?;
        if let Some(named) = named {
            service.check_latest(named)?;
        }
        let Some(rollout) = service.rollout.clone() else {
            return self.steer_ended(now, id, &action, by);
        };

        match action {
            RolloutAction::Pause { .. } | RolloutAction::Retry { .. }
                if rollout.phase == Phase::Probation =>
            {
                return Err(not_now(
                    &rollout,
                    "the update is complete; to keep it whatever happens, promote it",
                ));
            }
            RolloutAction::Pause { .. } if rollout.phase == Phase::Finalizing => {
                return Err(not_now(&rollout, "it is done: only old tasks are left to stop"));
            }
            RolloutAction::Retry { .. } if rollout.phase.is_accepted() => {
                return Err(not_now(&rollout, "it has succeeded, so there's nothing to try again"));
            }
            RolloutAction::Approve { .. } if rollout.phase.is_back() => {
                return Err(not_now(&rollout, "a rollback needs no approval"));
            }
            RolloutAction::Pause { reason } => {
                // Recreate has no state between its two versions in which it could wait.
                let recreates_back =
                    rollout.kind == Kind::Rollback && rollout.strategy == Strategy::Recreate;
                if rollout.phase.is_back() || recreates_back {
                    return Err(not_now(&rollout, "a rollback cannot be paused"));
                }
                self.pause(now, id, Pause::User, reason, by.clone());
            }
            RolloutAction::Resume { reason } => {
                self.resume(now, id, &rollout, &by, reason)?;
            }
            RolloutAction::Promote { how, step, reason } => {
                expect_current_step(&rollout, step)?;
                self.promote(now, id, &rollout, how, &by, reason)?;
            }
            RolloutAction::Retry { reason } => {
                if rollout.phase.is_back() {
                    let why = "when it has ended, `warren service update` starts another attempt";
                    return Err(not_now(&rollout, why));
                }
                self.retry(now, id, &rollout, &by, reason)?;
            }
            RolloutAction::Approve { roles, step, comment } => {
                expect_step(&rollout, step)?;
                self.approve(now, id, &rollout, &roles, comment, &by)?;
            }
        }

        // Whatever was planned before this action is stale now.
        self.edit_rollout(id, |rollout| rollout.seq += 1);
        touch(self.service_mut(id)?, now, &by);
        self.rollout_applied(id)
    }

    /// Handles a command when there is no current rollout. Only a failed one can be retried.
    fn steer_ended(
        &mut self,
        now: Now,
        id: ServiceId,
        action: &RolloutAction,
        by: Actor,
    ) -> Result<Applied, Rejection> {
        let service = self.service_mut(id)?;
        let last = service.past.last().cloned();
        let failed_rollout = last.as_ref().filter(|last| service.stable != Some(last.to));
        let (RolloutAction::Retry { reason }, Some(failed_rollout)) = (action, failed_rollout)
        else {
            return Err(Rejection::NoRollout {
                name: service.spec.name.clone(),
                last: last.as_deref().map(describe_end).unwrap_or_default(),
                instead: "start one with `warren service update`".to_owned(),
            });
        };

        if !service.revisions.contains_key(&failed_rollout.to) {
            return Err(not_kept(service, failed_rollout.to));
        }
        if let Some(queued) = &service.queued {
            let why = format!("an update by {} starts now, rollout {}", queued.by, queued.id);
            return Err(Rejection::NotNow(why));
        }
        self.check_return_to(id, failed_rollout.to)?;

        let suffix = if reason.is_empty() { String::new() } else { format!(": {reason}") };
        let service = self.service_mut(id)?;
        service.failures.retain(|(revision, _), _| *revision != failed_rollout.to);
        let begin = Begin {
            reserved: None,
            kind: failed_rollout.kind,
            to: failed_rollout.to,
            settings: service.spec.update.clone(),
            by: by.clone(),
            cause: format!("another attempt after {}{suffix}", failed_rollout.id),
        };
        touch(service, now, &by);
        self.begin_rollout(now, id, begin);
        self.rollout_applied(id)
    }

    pub(super) fn rollout_applied(&self, id: ServiceId) -> Result<Applied, Rejection> {
        let service = self.service(id).ok_or(Rejection::NoService(id))?;
        let Some(rollout) = service.latest_rollout() else { return Ok(Applied::Done) };
        Ok(Applied::Rollout {
            id: rollout.id,
            service: id,
            generation: service.generation,
            dropped: None,
        })
    }

    fn resume(
        &mut self,
        now: Now,
        id: ServiceId,
        rollout: &Rollout,
        by: &Actor,
        reason: String,
    ) -> Result<(), Rejection> {
        if rollout.pauses.is_empty() {
            let why = "it is not paused: see what it waits for with `warren rollout status`";
            return Err(not_now(rollout, why));
        }

        if rollout.pauses.keys().all(|pause| *pause == Pause::NoReplicas) {
            let why = "it continues by itself once the service has replicas again";
            return Err(not_now(rollout, why));
        }

        // The command's consent to these was checked as the hazard `skips-check`.
        for paused in rollout.pauses.values() {
            if let Some(waiver) = &paused.waiver {
                self.waive(now, id, waiver.clone(), paused.reason.clone(), by);
            }
        }
        let is_failure_waived = [Pause::FailureAction, Pause::ChangedData, Pause::OldVersionFails]
            .iter()
            .filter_map(|pause| rollout.pauses.get(pause))
            .any(|paused| paused.waiver.is_some());

        // A hook that has refused is asked again.
        let is_refused = rollout.failure == Some(Trigger::Hook);
        if is_refused {
            self.drop_gate_calls(id);
        }

        self.edit_rollout(id, |rollout| {
            // After any other failure, resuming overrules the smoke test and tolerates the failed
            // slots.
            if rollout.is_paused_by_failure() && !is_failure_waived && !is_refused {
                rollout.is_overruled = true;
                rollout.tolerated = u32::try_from(rollout.failed_slots.len()).unwrap_or(u32::MAX);
            }
            rollout.is_overruled |= rollout.pauses.contains_key(&Pause::Migration);
            rollout.failure = None;

            // A source that has failed gets its full number of attempts again.
            for tally in rollout.tallies.iter_mut().flat_map(|tallies| &mut tallies.metrics) {
                tally.errors_in_a_row = 0;
                tally.blind_since = None;
            }

            // Nothing is overruled: both bounds of the disturbance just start again.
            if rollout.pauses.contains_key(&Pause::Disturbed)
                && let Some(disturbance) = &mut rollout.disturbance
            {
                disturbance.since = now.at;
                disturbance.count = 0;
            }

            rollout.pauses.retain(|pause, _| *pause == Pause::NoReplicas);
            rollout.progress_at = now.at;
        });

        self.record_rollout(now, id, by.clone(), RolloutEvent::Resumed { reason });
        Ok(())
    }

    fn promote(
        &mut self,
        now: Now,
        id: ServiceId,
        rollout: &Rollout,
        how: Promotion,
        by: &Actor,
        reason: String,
    ) -> Result<(), Rejection> {
        self.check_not_frozen(self.service(id).ok_or(Rejection::NoService(id))?)?;
        check_promotable(rollout)?;

        let advance = self.service(id).map(|service| service.spec.advance).unwrap_or_default();
        let exceeds = |ceiling| match how {
            Promotion::Next => rollout.is_at_ceiling(advance),
            Promotion::To(weight) => weight > ceiling,
            Promotion::Full => true,
        };
        if rollout.ceiling(advance).is_some_and(exceeds) {
            return Err(not_now(
                rollout,
                &format!("it may not pass `advance: {advance}`: raise that instead"),
            ));
        }

        match how {
            Promotion::Next => self.edit_rollout(id, |rollout| rollout.skip = Skip::Step),
            Promotion::Full => self.edit_rollout(id, |rollout| rollout.skip = Skip::Full),
            Promotion::To(weight) => self.promote_to(now, id, rollout, weight)?,
        }
        let what = RolloutEvent::Promoted { how, reason };
        self.record_rollout(now, id, by.clone(), what);
        Ok(())
    }

    /// Promotes to a weight, which may lie between two steps. If hooks are in the way, the plan
    /// calls them first.
    fn promote_to(
        &mut self,
        now: Now,
        id: ServiceId,
        rollout: &Rollout,
        weight: Weight,
    ) -> Result<(), Rejection> {
        if !rollout.is_beside() || rollout.strategy == Strategy::Rolling {
            let why = "a rolling update has no traffic weights: each task gets an equal share";
            return Err(not_now(rollout, why));
        }

        if weight <= rollout.weight {
            let split_weight =
                self.service(id).and_then(|service| service.split.weight_of(rollout.to));
            let has_shifted =
                split_weight.is_some_and(|split_weight| split_weight >= rollout.weight);
            let target = rollout.weight;
            let status = if has_shifted {
                format!("it has {target} already")
            } else {
                format!("it is on its way to {target}, once enough tasks are ready")
            };
            let why = format!(
                "{status}: choose a larger weight, or roll back with `warren service rollback`"
            );
            return Err(not_now(rollout, &why));
        }

        let gates: Vec<_> = rollout.unskippable_gates(Goal::Weight(weight)).collect();
        if let Some(gate) = gates.iter().find(|gate| gate.kind == GateKind::Approval) {
            let why = format!(
                "the new version can't get {weight} without {gate}: `warren rollout approve`"
            );
            return Err(not_now(rollout, &why));
        }

        if gates.is_empty() {
            self.leap(now, id, weight);
        } else {
            self.edit_rollout(id, |rollout| rollout.skip = Skip::To(weight));
        }
        Ok(())
    }

    /// Ends a promotion to `weight`, once no approval or hook is in the way.
    pub(super) fn leap(&mut self, now: Now, id: ServiceId, weight: Weight) {
        self.edit_rollout(id, |rollout| {
            rollout.step = rollout.step_at(weight);
            rollout.weight = weight;
            rollout.available = 0;
            rollout.skip = Skip::None;
        });

        let is_full = weight == Weight::FULL;
        self.enter_phase(now, id, if is_full { Phase::Promoting } else { Phase::Scaling });
    }

    fn retry(
        &mut self,
        now: Now,
        id: ServiceId,
        rollout: &Rollout,
        by: &Actor,
        reason: String,
    ) -> Result<(), Rejection> {
        let service = self.service_mut(id)?;
        let to = service.current;
        service.failures.retain(|(revision, _), _| *revision != to);

        let mut settings = service.spec.update.clone();
        self.expand_templates(&mut settings);
        if let Some(hook) = rollout.missed_hook(&settings) {
            let why = format!(
                "it would never call {hook}, which its service has now: roll it back with `warren service rollback`, \
                 then retry, so that it starts again"
            );
            return Err(not_now(rollout, &why));
        }

        self.drop_gate_calls(id);
        let mut attempt = 0;
        self.edit_rollout(id, |rollout| {
            rollout.adopt_gates(&settings);
            rollout.attempt += 1;
            attempt = rollout.attempt;
            rollout.attempt_at = now.at;
            rollout.progress_at = now.at;

            rollout.failed_slots.clear();
            rollout.failure = None;
            rollout.waivers.retain(|waiver| matches!(waiver, Waiver::Freeze(_)));
            rollout.is_overruled = false;
            rollout.tolerated = 0;
            rollout.pauses.clear();
            rollout.available = 0;
            rollout.eligible_ms = 0;
            rollout.eligible_since = None;
            rollout.skip = Skip::None;
            rollout.evidence = None;
            rollout.suspicion = None;
            rollout.disturbance = None;
        });

        let what = RolloutEvent::Retried { attempt, reason };
        self.record_rollout(now, id, by.clone(), what);
        Ok(())
    }

    fn approve(
        &mut self,
        now: Now,
        id: ServiceId,
        rollout: &Rollout,
        roles: &[RoleName],
        comment: String,
        by: &Actor,
    ) -> Result<(), Rejection> {
        let Some((step, rule)) = rollout.approval_wanted() else {
            return Err(not_now(rollout, "nothing in it waits for an approval"));
        };

        let role = rule.roles.iter().find(|role| roles.contains(role)).cloned();
        if !rule.roles.is_empty() && role.is_none() {
            let names: Vec<_> = rule.roles.iter().map(ToString::to_string).collect();
            return Err(Rejection::NotYours { by: by.clone(), roles: names.join(" or ") });
        }
        if rollout
            .approvals
            .iter()
            .any(|approval| approval.counts_for(step, rule) && approval.by == *by)
        {
            return Err(not_now(
                rollout,
                &format!("{by} has already approved it: it needs approvals from others"),
            ));
        }

        let approval = Approval {
            by: by.clone(),
            role: role.clone(),
            comment: comment.clone(),
            step,
            at: now.at,
            wall: now.wall,
        };
        self.edit_rollout(id, |rollout| {
            rollout.approvals.push(approval);
            rollout.progress_at = now.at;
        });
        self.record_rollout(now, id, by.clone(), RolloutEvent::Approved { role, comment });
        Ok(())
    }
}

fn check_promotable(rollout: &Rollout) -> Result<(), Rejection> {
    if rollout.stand_in_since.is_some() {
        let why = "the old version is serving in place of the new one: wait until the new one has recovered, release a \
                   fix, or roll back with `warren service rollback`";
        return Err(not_now(rollout, why));
    }
    if rollout.is_paused_by_failure() {
        let why = "it has failed, and is paused: see why with `warren rollout status`, then resume it or roll it back";
        return Err(not_now(rollout, why));
    }

    match rollout.phase {
        Phase::Queued | Phase::Preparing => Err(not_now(
            rollout,
            "it has not started: see what it waits for with `warren rollout status`",
        )),
        Phase::Updating => Err(not_now(
            rollout,
            "a rolling update has no steps to skip; see what it waits for with `warren rollout status`",
        )),
        Phase::RollingBack | Phase::RollbackStalled => {
            Err(not_now(rollout, "a rollback cannot be promoted"))
        }
        Phase::Finalizing => Err(not_now(rollout, "it is done: only old tasks are left to stop")),
        Phase::Scaling
        | Phase::Promoting
        | Phase::Shifting
        | Phase::Holding
        | Phase::Gating
        | Phase::Monitoring
        | Phase::Standby
        | Phase::Probation => Ok(()),
    }
}

/// Refuses a promotion if the rollout has moved on since its author looked at it.
fn expect_current_step(rollout: &Rollout, expected: Option<u32>) -> Result<(), Rejection> {
    let step = rollout.step_number();
    match expected {
        Some(expected) if expected != step => {
            let why = format!(
                "it is now at step {step}, not at step {expected}: look at it again, then decide"
            );
            Err(not_now(rollout, &why))
        }
        Some(_) | None => Ok(()),
    }
}

/// Refuses the approval of a step other than the waiting one. If no step is waiting, the approval
/// itself is refused later.
fn expect_step(rollout: &Rollout, expected: Option<u32>) -> Result<(), Rejection> {
    let (Some(expected), Some((step, _))) = (expected, rollout.approval_wanted()) else {
        return Ok(());
    };
    if expected == step {
        return Ok(());
    }

    let describe = |step| if step == 0 { "the start".to_owned() } else { format!("step {step}") };
    let waiting = describe(step);
    let meant = describe(expected);
    let why =
        format!("{waiting} waits for approval now, not {meant}: check it before you approve it");
    Err(not_now(rollout, &why))
}

pub(super) fn not_now(rollout: &Rollout, why: &str) -> Rejection {
    let preposition = if rollout.phase == Phase::Probation { "on " } else { "" };
    Rejection::NotNow(format!("rollout {} is {preposition}{}: {why}", rollout.id, rollout.phase))
}

fn describe_end(last: &Rollout) -> String {
    let end = last.end.as_ref().map(|end| end.outcome.to_string()).unwrap_or_default();
    format!(" (the last, {} to {}, is {end})", last.id, last.to)
}

pub(super) fn not_kept(service: &Service, to: RevisionNumber) -> Rejection {
    let kept: Vec<_> = service.revisions.keys().map(ToString::to_string).collect();
    let name = &service.spec.name;
    Rejection::NothingBefore(format!(
        "service {name} has no {to}, or it was deleted: available are {}",
        kept.join(", ")
    ))
}
