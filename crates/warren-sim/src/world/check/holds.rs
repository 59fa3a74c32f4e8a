//! Checks of holds, pauses and freezes: I11 and I14. `gates` checks approvals and hooks.

use crate::world::World;
use crate::world::state::{Checked, HoldTimer, ensure};
use std::time::Duration;
use warren_core::State;
use warren_core::command::Command;
use warren_core::id::RolloutId;
use warren_core::objects::service::{Freeze, Service, Split};
use warren_core::rollout::{Kind, Phase, Rollout, Skip, Transition, Waiver};
use warren_core::spec::{Mode, Strategy};
use warren_core::traffic;

impl World {
    /// Adds the elapsed time to all holds whose conditions are met.
    pub(super) fn count_holds(&mut self, elapsed: Duration) {
        let now = self.time();
        let mut holding_ids: Vec<RolloutId> = Vec::new();
        for service in self.state.services() {
            let Some(rollout) = service.rollout.as_ref().filter(|rollout| is_holding(rollout))
            else {
                continue;
            };
            holding_ids.push(rollout.id);

            // The count starts over with each new hold.
            let new_timer = HoldTimer {
                phase: rollout.phase,
                step: rollout.step,
                since: rollout.since,
                counted: Duration::ZERO,
            };
            let timer = self.checker.hold_timers.entry(rollout.id).or_insert(new_timer);
            if (timer.phase, timer.step, timer.since)
                != (new_timer.phase, new_timer.step, new_timer.since)
            {
                *timer = new_timer;
            }

            let ready = self.state.tasks_of(service.id).filter(|task| {
                let is_node_up = self.state.node(task.node).is_some_and(|node| node.up);
                task.revision == rollout.to
                    && task.is_routable()
                    && is_node_up
                    && self.leader.observed.is_ready(task.id)
            });
            let ready = u32::try_from(ready.count()).unwrap_or(u32::MAX);
            let Split { epoch, since, .. } = service.split;
            let settled_at = traffic::settled_at(&self.state, &self.leader.observed, epoch, since);
            let is_settled = service.split.weights.is_empty() || settled_at <= now;

            let eligible = (rollout.phase == Phase::Standby && rollout.pauses.is_empty())
                || (rollout.pauses.is_empty()
                    && is_settled
                    && ready >= ready_needed(service, rollout));
            if eligible && self.leader.leads {
                timer.counted += elapsed.min(now.since(rollout.since));
            }
        }

        self.checker.hold_timers.retain(|id, _| holding_ids.contains(id));
    }

    /// Checks the conditions that a rollout must meet before it continues.
    pub(super) fn check_gate(
        &self,
        before: &State,
        service: &Service,
        old: &Rollout,
        command: &Command,
    ) -> Checked {
        let Command::MoveRollout { to, .. } = command else { return Ok(()) };
        let passes_gate = if let Transition::Enter(next) | Transition::Unsplit { next } = to {
            old.phase <= Phase::Preparing && *next > Phase::Preparing
        } else {
            matches!(to, Transition::Step(_) | Transition::Leap(_) | Transition::Accept)
        };
        let mut freezes = service.frozen.iter().chain(before.freeze());
        let is_waived = |freeze: &Freeze| old.waivers.contains(&Waiver::Freeze(freeze.since));
        let frozen = old.kind != Kind::Rollback && !freezes.all(is_waived);
        let about = || format!("{} {to:?}", old.id);
        ensure(!(frozen && passes_gate), "I11: no gate passes in a freeze", about)?;

        // After a retreat to before the first step, that step only begins now.
        if !ends_hold(old, to) || (*to == Transition::Step(0) && old.phase > Phase::Preparing) {
            return Ok(());
        }

        // With few requests, a rolling update and `recreate` have nothing to wait for.
        let is_quiet = matches!(old.strategy, Strategy::Rolling | Strategy::Recreate)
            && self.requests.per_second <= 2.0;
        if is_holding(old) && old.skip == Skip::None && !is_quiet {
            let eligible_time =
                self.checker.hold_timers.get(&old.id).map_or(Duration::ZERO, |timer| timer.counted);
            let length = length_of(old);
            let about =
                || format!("{} was {} for {eligible_time:?} of {length:?}", old.id, old.phase);
            ensure(
                eligible_time + self.delayed >= length,
                "I14: a hold takes its eligible time",
                about,
            )?;
        }

        if !matches!(to, Transition::Step(_) | Transition::Leap(_) | Transition::Accept) {
            return Ok(());
        }
        Self::check_passed_gate(service, old, to)
    }

    /// Checks that nothing stood in the way of a rollout that takes its next step or is accepted.
    fn check_passed_gate(service: &Service, old: &Rollout, to: &Transition) -> Checked {
        let is_capped = *to == Transition::Accept && old.ceiling(service.spec.advance).is_some();
        ensure(!is_capped, "I21: no version is accepted below `finished`", || old.id.to_string())?;
        let paused = !old.pauses.is_empty();
        ensure(!paused, "a paused rollout does not continue", || old.id.to_string())?;

        let skips_first =
            old.phase <= Phase::Preparing && matches!(to, Transition::Step(step) if *step != 0);
        ensure(!skips_first, "a rollout begins with its first step", || old.id.to_string())
    }
}

fn is_holding(rollout: &Rollout) -> bool {
    matches!(rollout.phase, Phase::Holding | Phase::Monitoring | Phase::Standby)
}

/// The length of the current hold.
fn length_of(rollout: &Rollout) -> Duration {
    match (rollout.phase, rollout.current_step()) {
        (Phase::Standby, _) => rollout.settings.standby,
        (_, Some(step)) if rollout.is_beside() => step.hold,
        (_, _) => rollout.settings.monitor.unwrap_or_default(),
    }
}

/// The number of ready tasks that a hold needs in order to count.
fn ready_needed(service: &Service, rollout: &Rollout) -> u32 {
    let Mode::Replicated { replicas } = service.spec.mode else { return 0 };
    // A rollback does without one sick task.
    let replicas = if rollout.is_rollback() && replicas > 1 { replicas - 1 } else { replicas };
    if rollout.is_beside() {
        rollout.weight.ceil_of(replicas).max(1).min(replicas)
    } else {
        replicas.saturating_sub(rollout.settings.max_unavailable.floor_of(replicas))
    }
}

/// Whether a transition ends the hold of the current step.
fn ends_hold(old: &Rollout, to: &Transition) -> bool {
    match to {
        Transition::Step(_) | Transition::Leap(_) | Transition::Accept => true,
        // In the last step, this only restarts the hold, because the service was scaled.
        Transition::Unsplit { .. } => !old.is_last_step(),
        Transition::Enter(phase) => matches!(phase, Phase::Gating | Phase::Finalizing),
        Transition::Shift { .. }
        | Transition::Retreat { .. }
        | Transition::StandIn
        | Transition::EndStandIn
        | Transition::Clock { .. }
        | Transition::Available(_)
        | Transition::FailSlot { .. }
        | Transition::Pause { .. }
        | Transition::Halt { .. }
        | Transition::CallHooks(_)
        | Transition::Abort { .. }
        | Transition::Hasten { .. }
        | Transition::SuspendRollback
        | Transition::ResumeRollback
        | Transition::SmokeTested { .. }
        | Transition::Unpause { .. }
        | Transition::MountsChanged
        | Transition::TakeSnapshots
        | Transition::SaveMounts
        | Transition::RestoreMounts
        | Transition::ForgoUndo
        | Transition::Revoke { .. }
        | Transition::FinishInDoubt { .. }
        | Transition::FinishDown { .. }
        | Transition::OldTasksCrash
        | Transition::OldPages(_)
        | Transition::Disturb(_)
        | Transition::Recover
        | Transition::Suspect { .. }
        | Transition::Learn(_)
        | Transition::PreStart(_)
        | Transition::Measure(_)
        | Transition::Finish => false,
    }
}
