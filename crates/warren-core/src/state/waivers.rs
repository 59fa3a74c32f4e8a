//! The hazards of taking a gate away, and what a user's consent to them does.

use super::{Now, State};
use crate::command::Rejection;
use crate::hazard::{Consent, Hazard, HazardKind};
use crate::id::ServiceId;
use crate::objects::service::{Actor, Service};
use crate::rollout::{Pause, RolloutEvent, Trigger, Waiver, dropped_gates};
use crate::spec::{ServiceName, ServiceSpec};
use crate::traffic::split_rules;

impl State {
    /// Lets the rollout of a service go on during the freezes that hold it now, if `consent` allows
    /// that. Returns whether there was one.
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

    /// Refuses to move a rollout that a freeze holds.
    pub(super) fn check_not_frozen(&self, service: &Service) -> Result<(), Rejection> {
        let rollout = service.rollout.as_ref();
        let Some(freeze) = rollout.and_then(|rollout| self.freeze_holding(service, rollout)) else {
            return Ok(());
        };

        let is_own = service.frozen.as_ref() == Some(freeze);
        Err(Rejection::Frozen {
            service: is_own.then(|| service.spec.name.clone()),
            by: freeze.by.clone(),
            reason: freeze.reason.clone(),
        })
    }

    /// Refuses a change from `before` that sends more requests to the new revision during a freeze.
    /// Match rules and mirroring apply at once, whatever its weight.
    pub(super) fn check_split_rules(
        &self,
        before: &Self,
        name: &ServiceName,
    ) -> Result<(), Rejection> {
        let Some(service) = self.service_named(name) else { return Ok(()) };
        let new = split_rules(service).unwrap_or_default();
        let old = before.service(service.id).and_then(|old| split_rules(old)).unwrap_or_default();

        let has_new_rule = new.match_rules.iter().any(|rule| !old.match_rules.contains(rule));
        if has_new_rule || new.mirror > old.mirror {
            self.check_not_frozen(service)?;
        }
        Ok(())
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

    /// Adds a waiver to the current rollout, and to its timeline. `reason` says why the gate was
    /// closed.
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
