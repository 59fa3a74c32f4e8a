//! Changes the declared position of a rollout, and follows it downwards.

use super::service_edit::touch;
use super::{Now, State};
use crate::audit::AuditAction;
use crate::command::Rejection;
use crate::id::ServiceId;
use crate::objects::event::ServiceChange;
use crate::objects::service::Actor;
use crate::rollout::{Phase, Rollout, Skip};
use crate::spec::Advance;
use crate::units::Weight;

impl State {
    /// Sets a service's `advance`, with an event and an audit entry. Returns whether that changed
    /// it.
    pub(super) fn set_advance(
        &mut self,
        now: Now,
        id: ServiceId,
        to: Advance,
        by: &Actor,
        cause: &str,
    ) -> bool {
        if self.service(id).is_none_or(|service| service.spec.advance == to) {
            return false;
        }

        let Ok(service) = self.service_mut(id) else { return false };
        service.spec.advance = to;
        touch(service, now, by);

        let action = AuditAction::advance(by, &service.spec.name, to, cause);
        self.stored.audit.add(action, now.index, now.wall, String::new());

        // A step that was planned under the old ceiling must not be taken.
        self.edit_rollout(id, |rollout| rollout.seq += 1);
        self.record_service(now, id, by.clone(), ServiceChange::Declared(to, cause.to_owned()));
        true
    }

    pub(super) fn retreat(
        &mut self,
        now: Now,
        id: ServiceId,
        rollout: &Rollout,
        step: u32,
        weight: Weight,
    ) -> Result<(), Rejection> {
        self.edit_rollout(id, |rollout| {
            rollout.retreated_from = rollout.retreated_from.max(rollout.weight);
            rollout.step = step;
            rollout.weight = weight;
            rollout.stand_in_since = None;
            rollout.tallies = None;
            // It has passed this step before.
            rollout.skip = Skip::Step;
        });

        let current = self.service(id).and_then(|service| service.split.weight_of(rollout.to));
        if current.is_some_and(|current| current > weight) {
            return self.shift(now, id, rollout, weight, Phase::Shifting);
        }
        self.enter_phase(now, id, Phase::Scaling);
        Ok(())
    }
}
