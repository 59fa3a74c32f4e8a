//! Freezes: rollouts neither start nor advance.

use super::{Now, State};
use crate::command::{Applied, Rejection};
use crate::id::ServiceId;
use crate::objects::event::EventKind;
use crate::objects::service::{Actor, Freeze, Service};
use crate::rollout::Rollout;

impl State {
    /// Starts a freeze or, without a `reason`, ends the one that the author saw. Without an `id`,
    /// it is cluster-wide.
    pub(super) fn set_freeze(
        &mut self,
        now: Now,
        id: Option<ServiceId>,
        reason: Option<String>,
        by: Actor,
        expected_freeze: Option<&Freeze>,
    ) -> Result<Applied, Rejection> {
        let (name, old_freeze) = match id {
            None => (None, self.stored.freeze.clone()),
            Some(id) => {
                let service = self.writable(id, None)?;
                (Some(service.spec.name.clone()), service.frozen.clone())
            }
        };

        if old_freeze.is_none() && reason.is_none() {
            return Err(Rejection::NotFrozen { service: name });
        }
        if old_freeze.as_ref() != expected_freeze {
            if reason.is_some()
                && let Some(Freeze { by, reason, .. }) = old_freeze
            {
                return Err(Rejection::FrozenAlready { service: name, by, reason });
            }
            return Err(Rejection::Stale("another freeze holds by now".to_owned()));
        }

        let freeze = reason.clone().map(|reason| Freeze {
            by: by.clone(),
            reason,
            since: now.at,
            wall: now.wall,
        });
        match id {
            None => self.stored.freeze = freeze,
            Some(id) => self.service_mut(id)?.frozen = freeze,
        }
        self.record(now, EventKind::Freeze { service: name, reason, by });
        Ok(Applied::Freeze { replaced: old_freeze })
    }

    /// The freeze of all rollouts, if any.
    #[must_use]
    pub fn freeze(&self) -> Option<&Freeze> {
        self.stored.freeze.as_ref()
    }

    /// The freeze that holds a rollout of `service`: one that applies to it, and hasn't been
    /// waived.
    #[must_use]
    pub fn freeze_holding<'s>(
        &'s self,
        service: &'s Service,
        rollout: &Rollout,
    ) -> Option<&'s Freeze> {
        service.frozen.iter().chain(&self.stored.freeze).find(|freeze| !rollout.ignores(freeze))
    }

    /// The freeze that applies to a service: its own, or that of all services.
    #[must_use]
    pub fn freeze_of(&self, id: ServiceId) -> Option<&Freeze> {
        let own = self.service(id).and_then(|service| service.frozen.as_ref());
        own.or(self.stored.freeze.as_ref())
    }
}
