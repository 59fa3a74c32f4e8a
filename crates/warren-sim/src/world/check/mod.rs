//! Checks the invariants of rollouts (I1 to I21) that involve several log entries or the passing of
//! time. The invariants of a single state are in [`warren_core::invariant`].
//!
//! Those say what Warren must not do. `promises` says what visitors and operators can count on.

mod gates;
mod holds;
mod promises;
mod tasks;
mod traffic;

use super::World;
use super::state::{Checked, ensure};
use std::sync::Arc;
use std::time::Duration;
use warren_core::State;
use warren_core::command::{Command, Rejection};
use warren_core::id::ServiceId;
use warren_core::invariant::{self, Violation};
use warren_core::objects::service::Service;
use warren_core::plan::Plan;
use warren_core::rollout::{Outcome, Rollout, Transition};

impl World {
    /// Checks the effect of a log entry.
    pub(super) fn check_entry(
        &mut self,
        before: &State,
        command: &Command,
        refused: Option<&Rejection>,
    ) -> Checked {
        if *command == Command::Checkpoint {
            return Ok(());
        }

        let about = |broken: Violation| Violation {
            about: format!("{} (after {command:?})", broken.about),
            ..broken
        };
        if refused.is_some() {
            return self.check_refused(before).map_err(about);
        }

        invariant::check(&self.state).map_err(about)?;
        self.note_hook_results(before, command);
        self.check_services(before, command).map_err(about)?;
        self.check_promises_of_entry(before, command).map_err(about)?;
        self.check_tasks(before, command).map_err(about)
    }

    /// Checks that a refused command changed only the log position and the time.
    fn check_refused(&self, before: &State) -> Checked {
        let services = before.services().zip(self.state.services()).all(|(a, b)| a == b);
        let tasks =
            before.tasks().zip(self.state.tasks()).all(|(a, b)| Arc::ptr_eq(a, b) || a == b);
        let counts = before.services().len() == self.state.services().len()
            && before.tasks().len() == self.state.tasks().len();
        let same = services && tasks && counts;
        ensure(same, "a refused command changes nothing", || "it did".to_owned())
    }

    fn check_services(&mut self, before: &State, command: &Command) -> Checked {
        let after = self.state.clone();
        for now in after.services() {
            let Some(was) = before.service(now.id) else { continue };
            if Arc::ptr_eq(was, now) {
                continue;
            }

            check_stable(was, now, command)?;
            check_ended(was, now)?;
            if let (Some(old), Some(new)) = (&was.rollout, &now.rollout)
                && old.id == new.id
            {
                check_rollout(old, new, command)?;
                self.check_gate(before, was, old, command)?;
                self.check_gates_passed(old, new)?;
            }
            self.check_split(was, now)?;
            self.note_rollback(was, now);
        }
        Ok(())
    }

    /// L4: every wait has a reason, and either a timer or a named user ends it.
    pub(crate) fn check_plan(&mut self, plan: &Plan) -> Checked {
        self.note_reports(&plan.report);

        for service in self.state.services() {
            let Some(rollout) = &service.rollout else { continue };
            let concerns = |command: &Command| service_of(command) == Some(service.id);
            if service.deleting || plan.commands.iter().any(concerns) {
                continue;
            }

            let report = plan.report.services.get(&service.id);
            let waits = report.is_some_and(|report| !report.waits.is_empty());
            let about = || format!("{} is {} and waits for nothing", rollout.id, rollout.phase);
            ensure(waits, "L4: every wait has a name", about)?;
        }
        Ok(())
    }

    /// Checks the invariants that depend on time. Nothing has changed for the last `passed`.
    pub(super) fn check_passed(&mut self, passed: Duration) -> Checked {
        self.count_holds(passed);
        self.check_answers()?;
        self.check_promises_over_time(passed)
    }
}

/// The service that a planned command changes.
fn service_of(command: &Command) -> Option<ServiceId> {
    let (Command::MoveRollout { service, .. }
    | Command::PlaceTasks { service, .. }
    | Command::DrainTasks { service, .. }
    | Command::StartQueued { service, .. }
    | Command::AcceptRevision { service, .. }
    | Command::ForgetService { service }) = command
    else {
        return None;
    };
    Some(*service)
}

/// I10: the stable revision changes only when a rollout, or a complete service without a rollout,
/// is accepted, or when it returns to its predecessor before that rollout has ended.
fn check_stable(was: &Service, now: &Service, command: &Command) -> Checked {
    let accepts = matches!(
        command,
        Command::MoveRollout { to: Transition::Accept, .. } | Command::AcceptRevision { .. }
    );
    let about = || format!("{:?} became {:?}", was.stable, now.stable);
    let accepted = was.rollout.as_ref().filter(|rollout| rollout.phase.is_accepted());
    let is_revoked = accepted.is_some_and(|rollout| rollout.from == now.stable);
    ensure(
        was.stable == now.stable || accepts || is_revoked,
        "I10: stable changes only by an accept",
        about,
    )
}

/// I18: an ended rollout never changes, and is kept with its outcome. I20: a rollback can only end
/// as a rollback.
fn check_ended(old_service: &Service, new_service: &Service) -> Checked {
    for old in &old_service.past {
        let kept = new_service.past.iter().find(|kept| kept.id == old.id);
        let is_unchanged = kept.is_none_or(|kept| Arc::ptr_eq(kept, old) || kept == old);
        ensure(is_unchanged, "I18: an ended rollout is immutable", || old.id.to_string())?;
    }

    let Some(old) = &old_service.rollout else { return Ok(()) };
    if new_service.rollout.as_ref().is_some_and(|new| new.id == old.id) {
        return Ok(());
    }
    let ended = new_service.past.iter().find(|ended| ended.id == old.id);
    let end = ended.and_then(|ended| ended.end.as_ref());
    ensure(end.is_some(), "I18: a rollout that ended is kept", || old.id.to_string())?;

    let outcome = end.map(|end| end.outcome);
    let was_rolling_back = old.phase.is_back();
    let is_allowed = match outcome {
        Some(Outcome::RolledBack | Outcome::Superseded | Outcome::Cancelled) => true,
        Some(Outcome::Completed) => !was_rolling_back,
        // A rollback that leaves the site down says so.
        Some(Outcome::Failed) => {
            !was_rolling_back || ended.is_some_and(|ended| ended.alert.is_some())
        }
        None => false,
    };
    ensure(is_allowed, "I20: a rollback ends as one", || format!("{} ended {outcome:?}", old.id))
}

/// Checks one change of a rollout: I12, I13, I18 and I20.
fn check_rollout(old: &Rollout, new: &Rollout, command: &Command) -> Checked {
    let about = || {
        format!("{}: {} step {} to {} step {}", old.id, old.phase, old.step, new.phase, new.step)
    };

    let same_attempt = old.attempt == new.attempt;
    ensure(new.attempt >= old.attempt, "I13: attempts are counted up", about)?;
    let retreats = matches!(command, Command::MoveRollout { to: Transition::Retreat { .. }, .. });
    ensure(!same_attempt || retreats || new.step >= old.step, "I12: steps go forward", about)?;

    let keeps_failed_slots =
        old.failed_slots.keys().all(|slot| new.failed_slots.contains_key(slot));
    ensure(!same_attempt || keeps_failed_slots, "I13: failed slots are not forgotten", about)?;
    let keeps_approvals = new.approvals.starts_with(&old.approvals);
    ensure(keeps_approvals, "I13: approvals are not forgotten", about)?;

    let has_same_settings = old.steps == new.steps && old.settings == new.settings;
    let keeps_plan =
        old.from == new.from && old.to == new.to && (has_same_settings || !same_attempt);
    ensure(keeps_plan, "an attempt keeps what it was begun with", about)?;

    let rules = |rollout: &Rollout| {
        let of_steps = rollout.steps.iter().map(|step| &step.approve);
        let all = of_steps.chain([&rollout.settings.approve]);
        all.map(|rule| rule.as_ref().map_or(0, |rule| rule.min)).collect::<Vec<_>>()
    };
    let keeps_rules = old.steps.len() == new.steps.len()
        && rules(old).into_iter().zip(rules(new)).all(|(old_min, new_min)| new_min >= old_min);
    ensure(keeps_rules, "I11: a rollout never loses an approval", about)?;

    let keeps_direction = !old.phase.is_back() || new.phase.is_back();
    ensure(keeps_direction, "I20: a rollback is never reversed", about)?;
    ensure(old.abort.is_none() || new.abort.is_some(), "I20: an abort is final", about)?;

    let is_recorded = old.phase == new.phase || old.timeline != new.timeline;
    ensure(is_recorded, "I18: a change of phase is in the timeline", about)
}
