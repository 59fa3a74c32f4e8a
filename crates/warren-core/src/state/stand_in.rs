//! Moves the traffic of a new revision that's down to the old one, and back.

use super::{Now, State};
use crate::command::Rejection;
use crate::id::{RevisionNumber, ServiceId};
use crate::objects::service::Actor;
use crate::rollout::{Predecessor, Rollout, RolloutEvent};
use crate::units::Weight;
use std::sync::Arc;

impl State {
    pub(super) fn stand_in(
        &mut self,
        now: Now,
        id: ServiceId,
        rollout: &Rollout,
    ) -> Result<(), Rejection> {
        self.set_split(now, id, rollout.split_at(Weight::ZERO))?;
        self.edit_rollout(id, |rollout| {
            rollout.stand_in_since = Some(now.at);
            rollout.eligible_ms = rollout.eligible_at(now.at);
            rollout.eligible_since = None;
            rollout.progress_at = now.at;
        });
        self.record_rollout(now, id, Actor::warren(), RolloutEvent::StoodIn);
        Ok(())
    }

    pub(super) fn end_stand_in(
        &mut self,
        now: Now,
        id: ServiceId,
        rollout: &Rollout,
    ) -> Result<(), Rejection> {
        let weight = rollout.weight;
        let epoch = self.set_split(now, id, rollout.split_at(weight))?;
        self.edit_rollout(id, |rollout| {
            rollout.stand_in_since = None;
            rollout.progress_at = now.at;
        });
        self.record_rollout(now, id, Actor::warren(), RolloutEvent::Shifted { weight, epoch });
        Ok(())
    }

    /// Takes back the acceptance of a revision for which the old one is standing in. Whatever a
    /// user does next has to start from the version that serves, or it would first wait for the one
    /// that's down.
    ///
    /// This changes the state, so call it only once the command can't be refused any more.
    pub(super) fn revoke_if_stood_in(&mut self, now: Now, id: ServiceId) {
        let Some(rollout) =
            self.service(id).and_then(|service| service.accepted_but_down()).cloned()
        else {
            return;
        };

        // This can't be refused: `accepted_but_down` is one of the cases that it accepts.
        let _stale = self.revoke_acceptance(now, id);

        // It's a user who leaves this revision, as in any rollback by hand, so they may return to
        // it.
        let revision =
            self.service_mut(id).ok().and_then(|service| service.revisions.get_mut(&rollout.to));
        if let Some(revision) = revision {
            Arc::make_mut(revision).last_good = rollout.accepted;
        }
    }

    /// The revision of an unfinished rollout that has traffic, and that a new rollout to `to` will
    /// replace.
    pub(super) fn predecessor(&self, id: ServiceId, to: RevisionNumber) -> Option<Predecessor> {
        let service = self.service(id)?;
        let rollout = service.rollout.as_ref().filter(|rollout| !rollout.phase.is_accepted())?;

        let runs = |revision: &RevisionNumber| {
            self.tasks_of(id).any(|task| task.revision == *revision && task.is_routable())
        };
        let weight = service.split.weight_of(rollout.to);
        let predecessor = if weight != Some(Weight::ZERO) && runs(&rollout.to) {
            let is_suspended = rollout.abort.as_ref().is_some_and(|abort| abort.is_suspended);
            let share = if is_suspended { weight.unwrap_or_default() } else { Weight::ZERO };
            Predecessor { revision: rollout.to, share }
        } else {
            rollout.predecessor.filter(|earlier| runs(&earlier.revision))?
        };
        (predecessor.revision != to && Some(predecessor.revision) != service.stable)
            .then_some(predecessor)
    }
}
