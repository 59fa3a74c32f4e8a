//! Checks that no approval and no hook is passed without being met (I11), whichever command moves
//! the rollout.
//!
//! It compares the rollout before and after an entry with its own record of the hooks' responses,
//! and doesn't use Warren's list of gates.

use crate::world::World;
use crate::world::state::{AllowedCall, Checked, ensure};
use warren_core::State;
use warren_core::command::Command;
use warren_core::rollout::{Phase, Rollout};
use warren_core::spec::{ApprovalRule, HookPoint, Strategy};
use warren_core::units::Weight;

impl World {
    /// Records the hook calls that `command` reports as successful.
    pub(super) fn note_hook_results(&mut self, before: &State, command: &Command) {
        let Command::SettleHookCalls { results, .. } = command else { return };
        for call in before.hook_calls().filter(|call| call.hook.on.is_gate()) {
            if results.contains(&(call.id, None)) {
                self.checker.allowed_calls.insert(AllowedCall {
                    rollout: call.rollout,
                    on: call.hook.on,
                    step: call.step,
                    url: call.hook.url.clone(),
                });
            }
        }
    }

    /// Checks the gates that a rollout has left behind between `old` and `new`.
    pub(super) fn check_gates_passed(&self, old: &Rollout, new: &Rollout) -> Checked {
        if new.phase.is_back() {
            return Ok(());
        }

        let has_begun = old.phase <= Phase::Preparing && new.phase > Phase::Preparing;
        let is_accepted = !old.phase.is_accepted() && new.phase.is_accepted();
        if has_begun || is_accepted || new.weight > old.weight {
            check_approval(new, 0, new.settings.approve.as_ref())?;
        }
        if has_begun {
            self.check_hooks(new, HookPoint::PreRollout, None)?;
        }
        if is_accepted {
            self.check_hooks(new, HookPoint::PostPromote, None)?;
        }

        let splits_traffic = matches!(new.strategy, Strategy::Canary | Strategy::BlueGreen);
        let gets_all = if splits_traffic {
            old.weight < Weight::FULL && new.weight == Weight::FULL
        } else {
            has_begun
        };
        if gets_all && new.from.is_some() {
            self.check_hooks(new, HookPoint::PrePromote, None)?;
        }

        if splits_traffic { self.check_steps_passed(old, new, is_accepted) } else { Ok(()) }
    }

    fn check_steps_passed(&self, old: &Rollout, new: &Rollout, is_accepted: bool) -> Checked {
        let mut weight = old.weight;
        for (step, number) in new.steps.iter().zip(1..).skip(old.step as usize) {
            weight = weight.max(step.weight.unwrap_or_default());
            let is_passed = is_accepted || number <= new.step || new.weight > weight;
            if !is_passed {
                break;
            }

            check_approval(new, number, step.approve.as_ref())?;
            self.check_hooks(new, HookPoint::PerStep, Some(number))?;
        }
        Ok(())
    }

    /// Checks that each hook of a point has allowed the rollout to go on, in `step` if that's
    /// given.
    fn check_hooks(&self, rollout: &Rollout, on: HookPoint, step: Option<u32>) -> Checked {
        let hooks = rollout.settings.hooks.iter().filter(|hook| hook.on == on);
        let of_step = step.and_then(|step| rollout.steps[step as usize - 1].run.as_ref());

        for url in hooks.map(|hook| &hook.url).chain(of_step) {
            let has_allowed = self.checker.allowed_calls.iter().any(|call| {
                let is_same = call.rollout == rollout.id && call.on == on && call.url == *url;
                is_same && step.is_none_or(|step| step == call.step)
            });
            let about = || format!("{} passed {url} at {on}, step {step:?}", rollout.id);
            ensure(has_allowed, "I11: no gate passes before its hooks", about)?;
        }
        Ok(())
    }
}

fn check_approval(rollout: &Rollout, step: u32, rule: Option<&ApprovalRule>) -> Checked {
    let given = rollout.approvals.iter().filter(|approval| approval.step == step).count();
    let is_met = rule.is_none_or(|rule| given >= rule.min as usize);
    ensure(is_met, "I11: no gate passes without its approvals", || {
        format!("{} passed step {step}", rollout.id)
    })
}
