//! What no single log entry may do, and what an operator notes about each.

use super::image_of;
use crate::world::World;
use crate::world::state::{Checked, Ledger, ObservedRollout, ensure};
use warren_core::State;
use warren_core::command::{Command, Placing, RolloutAction};
use warren_core::id::ServiceId;
use warren_core::objects::service::Service;
use warren_core::rollout::{Kind, Mounts, Pause, Phase, Rollout, Skip, Transition};
use warren_core::spec::Strategy;
use warren_core::units::Weight;

/// One service before and after a command.
struct Change<'c> {
    was: &'c Service,
    now: &'c Service,
    command: &'c Command,
}

impl World {
    pub(in crate::world::check) fn check_promises_of_entry(
        &mut self,
        before: &State,
        command: &Command,
    ) -> Checked {
        let after = self.state.clone();
        for now in after.services() {
            let was = before.service(now.id).unwrap_or(now);
            let is_about_other = subject_of(command).is_some_and(|subject| subject != now.id);
            let command = if is_about_other { &Command::Checkpoint } else { command };

            let change = Change { was, now, command };
            let mut ledger = self.checker.ledgers.remove(&now.id).unwrap_or_default();
            let checked = self.check_change(&change, &ledger);
            note_versions(&change, &mut ledger);
            self.note_rollout(now, &mut ledger.rollout);
            self.checker.ledgers.insert(now.id, ledger);
            checked?;
        }
        Ok(())
    }

    fn check_change(&self, change: &Change<'_>, ledger: &Ledger) -> Checked {
        check_return(change, ledger)?;

        // A plan that another entry has overtaken is only held to its guards.
        if self.outdated {
            return Ok(());
        }

        let Some(rollout) = change.was.active_rollout() else { return Ok(()) };
        check_paused(change, rollout, &ledger.rollout)?;
        check_steering(change, rollout)?;
        self.check_judging(change, rollout, &ledger.rollout)
    }

    /// A version only passes a step if it runs, and Warren doesn't undo a rollback that has taken
    /// over.
    fn check_judging(
        &self,
        change: &Change<'_>,
        rollout: &Rollout,
        seen: &ObservedRollout,
    ) -> Checked {
        let Command::MoveRollout { to: transition, .. } = change.command else { return Ok(()) };
        let service = change.was;
        let mut tasks = self.state.tasks_of(service.id);
        let runs =
            tasks.any(|task| task.revision == rollout.to && self.leader.observed.is_ready(task.id));
        let about = || format!("{} in {}", rollout.to, rollout.id);

        if rollout.kind == Kind::Rollback {
            let mut tasks = self.state.tasks_of(service.id);
            let has_replaced = service.split.weight_of(rollout.to) == Some(Weight::FULL)
                || tasks.all(|task| task.revision == rollout.to || !task.is_wanted());
            let reverses = runs && has_replaced && matches!(transition, Transition::Abort { .. });
            return ensure(!reverses, "promise 5, a rollback is never reversed", about);
        }

        let passes = matches!(transition, Transition::Step(_) | Transition::Accept)
            && rollout.phase > Phase::Preparing
            && rollout.skip != Skip::Full;
        let should_run = seen.began_with_replicas && !service.spec.is_one_off();
        let passes_untried = rollout.kind == Kind::Update && passes && should_run && !runs;
        ensure(!passes_untried, "promise 5, only a version that runs passes a step", about)
    }
}

/// The service that a command is about, for the kinds of commands that these checks look at.
const fn subject_of(command: &Command) -> Option<ServiceId> {
    let (Command::MoveRollout { service, .. }
    | Command::SteerRollout { service, .. }
    | Command::PlaceTasks { service, .. }
    | Command::StartQueued { service, .. }) = command
    else {
        return None;
    };
    Some(*service)
}

/// A version that was rolled back only returns when somebody asks for it.
fn check_return(change: &Change<'_>, ledger: &Ledger) -> Checked {
    let Change { was, now, command } = change;
    let image = image_of(now, now.current);
    let returns = was.current != now.current
        && now.stable != Some(now.current)
        && ledger.rolled_back.contains(&image);
    let is_automatic = matches!(command, Command::StartQueued { .. } | Command::MoveRollout { .. });
    ensure(!(returns && is_automatic), "promise 6, a rolled-back version stays away", || image)
}

/// A paused update doesn't spread, and a paused rollout doesn't move on.
fn check_paused(change: &Change<'_>, rollout: &Rollout, seen: &ObservedRollout) -> Checked {
    let Change { was, now, command } = change;
    if rollout.pauses.is_empty() {
        return Ok(());
    }
    let about = || format!("{} is paused while {}", rollout.id, rollout.phase);

    if let Command::MoveRollout { to: transition, .. } = command {
        let moves_on = matches!(transition, Transition::Enter(_) | Transition::Finish);
        ensure(!moves_on, "promise 7, a pause takes effect", about)?;
    }

    // A version that has started beside a database, and has never been ready, may have left a
    // migration half done.
    let may_have_migrated =
        rollout.data.is_elsewhere && rollout.has_placed_task && !seen.has_been_ready;
    let protects_data = rollout.data.mounts == Mounts::Changed
        || rollout.pauses.contains_key(&Pause::Migration)
        || may_have_migrated;
    if rollout.kind != Kind::Update || rollout.phase.is_accepted() || protects_data {
        return Ok(());
    }

    let weight = |service: &Service| service.split.weight_of(rollout.to);
    let gains_weight = weight(now) > weight(was) && now.current == rollout.to;
    let has_failed = rollout.is_paused_by_failure();
    ensure(!(gains_weight && has_failed), "promise 4, a failed version gains no traffic", about)?;

    // Without weights, every task has its share of the traffic. The new version keeps the slots
    // that it has taken over, and in `recreate` that's all of them at once.
    let Command::PlaceTasks { service, placements, .. } = command else { return Ok(()) };
    let has_all_slots = rollout.phase > Phase::Updating
        || (rollout.strategy == Strategy::Recreate && !seen.taken_slots.is_empty());
    let takes_slot = |placed: &Placing| {
        placed.revision == rollout.to && !seen.taken_slots.contains(&placed.slot)
    };
    let spreads = *service == was.id
        && weight(was).is_none()
        && !has_all_slots
        && placements.iter().any(takes_slot);
    ensure(!spreads, "promise 4, a paused update doesn't spread", about)
}

/// A steering command that can't have an effect is refused.
fn check_steering(change: &Change<'_>, rollout: &Rollout) -> Checked {
    let Command::SteerRollout { steer, .. } = change.command else { return Ok(()) };
    let is_decided = rollout.phase.is_back() || rollout.phase.is_accepted();
    let is_pointless = match steer {
        RolloutAction::Retry { .. } | RolloutAction::Approve { .. } => is_decided,
        RolloutAction::Pause { .. } | RolloutAction::Promote { .. } => {
            is_decided && rollout.phase != Phase::Standby
        }
        RolloutAction::Resume { .. } => rollout.pauses.is_empty(),
    };
    let about = || format!("{} is {}", rollout.id, rollout.phase);
    ensure(!is_pointless, "promise 7, a command without an effect is refused", about)
}

/// Notes which images were rolled back, and which ones somebody has asked for.
fn note_versions(change: &Change<'_>, ledger: &mut Ledger) {
    let Change { was, now, command } = change;

    let is_aborted = |service: &Service| {
        service.latest_rollout().filter(|latest| latest.abort.is_some()).map(|latest| latest.id)
    };
    if let Some(latest) = now.latest_rollout()
        && is_aborted(now).is_some_and(|id| is_aborted(was) != Some(id))
        && image_of(now, latest.to) != image_of(now, now.current)
    {
        ledger.rolled_back.insert(image_of(now, latest.to));
    }

    if !matches!(command, Command::StartQueued { .. } | Command::MoveRollout { .. }) {
        ledger.rolled_back.remove(&image_of(now, now.current));
        if now.queued != was.queued
            && let Some(queued) = &now.queued
        {
            ledger.rolled_back.remove(&queued.spec.template.image.to_string());
        }
    }
}

impl World {
    fn note_rollout(&self, service: &Service, seen: &mut ObservedRollout) {
        let Some(rollout) = &service.rollout else {
            seen.is_undecided = false;
            return;
        };
        if seen.id != Some(rollout.id) {
            let has_replicas = service.spec.mode.replicas().is_some_and(|count| count > 0);
            let supersedes_untried = seen.began_with_replicas && seen.is_undecided;
            *seen = ObservedRollout {
                id: Some(rollout.id),
                began_with_replicas: has_replicas || supersedes_untried,
                ..ObservedRollout::default()
            };
        }

        seen.is_undecided = rollout.kind == Kind::Update
            && !rollout.phase.is_accepted()
            && !rollout.phase.is_back();
        seen.has_had_weight |= rollout.phase > Phase::Preparing
            && service.split.weight_of(rollout.to) > Some(Weight::ZERO);

        // A slot is the new version's once that is alone in it by design, or serves there.
        let tasks = || self.state.tasks_of(service.id).filter(|task| task.is_wanted());
        for task in tasks().filter(|task| task.revision == rollout.to) {
            seen.has_been_ready |= self.is_ready(task);
            let is_alone = tasks().all(|other| other.slot != task.slot || other.id == task.id);
            if is_alone && (rollout.pauses.is_empty() || self.is_ready(task)) {
                seen.taken_slots.insert(task.slot);
            }
        }
    }
}
