//! The hazards of taking a gate away, and what a user's consent to them does.

use super::{Now, State};
use crate::hazard::{Consent, Hazard, HazardKind};
use crate::id::ServiceId;
use crate::objects::service::Actor;
use crate::rollout::{Pause, RolloutEvent, Trigger, Waiver, dropped_gates};
use crate::spec::{ServiceName, ServiceSpec};

impl State {
    /// Lets the rollout of a service go on during the freezes that hold it now, if `consent` allows that. Returns
    /// whether there was one.
    pub(super) fn waive_freezes(
        &mut self,
        now: Now,
        name: &ServiceName,
        consent: &Consent,
        by: &Actor,
    ) -> bool {
        let Some(service) = self.service_named(name).cloned() else { return false };
        let Some(rollout) = service.rollout.as_ref().filter(|rollout| rollout.is_undecided())
        else {
            return false;
        };
        if !consent.covers(HazardKind::IgnoresFreeze, name.as_str()) {
            return false;
        }

        let freezes = service.frozen.iter().chain(self.freeze());
        let holding: Vec<_> = freezes.filter(|freeze| !rollout.ignores(freeze)).cloned().collect();
        for freeze in &holding {
            self.waive(now, service.id, Waiver::Freeze(freeze.since), freeze.reason.clone(), by);
        }
        !holding.is_empty()
    }

    /// Records what has just paused the rollout, so that resuming it overrules nothing else.
    pub(super) fn note_cause_of_pause(
        &mut self,
        id: ServiceId,
        pause: Pause,
        trigger: Option<Trigger>,
        waiver: Option<Waiver>,
    ) {
        self.edit_rollout(id, |rollout| {
            rollout.failure = trigger.or(rollout.failure);
            if let Some(paused) = rollout.pauses.get_mut(&pause) {
                paused.waiver = waiver;
            }
        });
    }

    /// The hazards of resuming a rollout: the checks that have paused it, and that it would pass.
    pub(super) fn skipped_checks(&self, id: ServiceId) -> Vec<Hazard> {
        let Some(service) = self.service(id) else { return Vec::new() };
        let pauses = service.rollout.iter().flat_map(|rollout| rollout.pauses.values());
        let hazards = pauses.filter_map(|paused| {
            Some(Hazard::SkipsCheck {
                service: service.spec.name.clone(),
                check: paused.waiver.as_ref()?.to_string(),
                finding: paused.reason.clone(),
            })
        });
        hazards.collect()
    }

    /// Adds a waiver to the current rollout, and to its timeline. `reason` says why the gate was closed.
    pub(super) fn waive(
        &mut self,
        now: Now,
        id: ServiceId,
        waiver: Waiver,
        reason: String,
        by: &Actor,
    ) {
        self.edit_rollout(id, |rollout| {
            rollout.waive(waiver.clone());
            rollout.seq += 1;
        });
        self.record_rollout(now, id, by.clone(), RolloutEvent::Waived { waiver, reason });
    }
}

/// The hazard of replacing the spec `old`, if `new` lacks some of its gates.
pub(super) fn drops_gate(old: &ServiceSpec, new: &ServiceSpec) -> Option<Hazard> {
    let gates = dropped_gates(&old.update, &new.update);
    (!gates.is_empty()).then(|| Hazard::DropsGate { service: new.name.clone(), gates })
}
