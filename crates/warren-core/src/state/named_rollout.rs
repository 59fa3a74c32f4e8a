//! Commands that name the rollout that their author has seen, so that they never affect another
//! one.

use super::service_edit::Effect;
use super::{Now, State};
use crate::command::{Applied, Rejection};
use crate::id::{RevisionNumber, RolloutId, ServiceId};
use crate::objects::service::{Actor, Service, UnstartedUpdate};
use crate::rollout::{Back, Kind, Outcome, Rollout};

/// The fields of [`Command::RollbackService`](crate::command::Command::RollbackService) that say
/// how to roll back.
pub(super) struct RollbackRequest {
    pub(super) to: Option<RevisionNumber>,
    pub(super) back: Back,
    pub(super) by: Actor,
    pub(super) reason: String,
}

impl State {
    /// Rolls a service back. If the user has `named` a rollout, only that one is undone, and only
    /// once.
    pub(super) fn rollback_for_user(
        &mut self,
        now: Now,
        id: ServiceId,
        named: Option<RolloutId>,
        request: RollbackRequest,
    ) -> Result<Applied, Rejection> {
        let RollbackRequest { mut to, back, by, reason } = request;
        let service = self.writable(id, None)?.clone();

        if let Some(named) = named {
            if to.is_none() && service.queued.as_ref().is_some_and(|queued| queued.id == named) {
                self.drop_queued(now, id, &by, Outcome::Cancelled, &format!("{by} withdrew it"));
                return Ok(undo_result(self.writable(id, None)?, named, Effect::Changed));
            }
            if to.is_none()
                && let Some(update) = service.unstarted_update(named)
            {
                check_not_in_effect(update)?;
                return Ok(undo_result(&service, named, Effect::Unchanged));
            }

            let rollout = service.rollout_with_id(named);
            let Some(rollout) = rollout.filter(|rollout| to.is_none() || to == rollout.from) else {
                // Going to any other version only depends on which rollout is the latest.
                service.check_latest(named)?;
                return self.rollback_and_hold(now, id, RollbackRequest { to, back, by, reason });
            };

            if let Some(undoing) = service.undoing_of(rollout) {
                let can_hasten = undoing.is_gradual_rollback() && undoing.end.is_none();
                if !can_hasten {
                    return Ok(undo_result(&service, undoing.id, Effect::Unchanged));
                }
            } else {
                service.check_nothing_builds_on(rollout)?;
                to = rollout.from;
            }
        }
        self.rollback_and_hold(now, id, RollbackRequest { to, back, by, reason })
    }

    /// Rolls a service back, and keeps its source from undoing that.
    fn rollback_and_hold(
        &mut self,
        now: Now,
        id: ServiceId,
        request: RollbackRequest,
    ) -> Result<Applied, Rejection> {
        let RollbackRequest { to, back, by, reason } = request;
        let why = format!("{by} asked for it");
        let applied = self.rollback_service(now, id, to, back, by, reason)?;
        self.hold_service(id, &why);

        // During a release, a rollout ends without looking at the app, and this user isn't
        // following the release.
        if self.service(id).is_some_and(|service| self.is_releasing(service)) {
            self.check_pages_afterwards(now, id);
        }
        Ok(applied)
    }
}

impl Service {
    /// Checks that `named` is its current rollout or, without one, its last.
    ///
    /// # Errors
    /// It's unknown, hasn't started, or another one has started since.
    pub fn check_latest(&self, named: RolloutId) -> Result<(), Rejection> {
        let latest = self.latest_rollout();
        if latest.is_some_and(|latest| latest.id == named) {
            return Ok(());
        }

        if self.queued.as_ref().is_some_and(|queued| queued.id == named) {
            return Err(Rejection::NotNow(format!(
                "rollout {named} is queued, and hasn't started: wait for the end of the one before it"
            )));
        }
        let is_known =
            self.rollout_with_id(named).is_some() || self.unstarted_update(named).is_some();
        match latest {
            Some(latest) if is_known => Err(self.replaced(named, latest)),
            Some(_) | None => Err(Rejection::UnknownRollout(self.spec.name.clone(), named)),
        }
    }

    /// The rollout that undoes `rollout`, or has undone it: itself, or a later rollback. `None` if
    /// it's in effect.
    fn undoing_of<'s>(&'s self, rollout: &'s Rollout) -> Option<&'s Rollout> {
        if is_given_up(rollout) {
            return Some(rollout);
        }

        let next = self.rollouts_after(rollout).find(|later| !is_given_up(later))?;
        (next.kind == Kind::Rollback && next.from == Some(rollout.to)).then_some(next)
    }

    /// Checks that undoing `rollout` would undo no later one with it.
    fn check_nothing_builds_on(&self, rollout: &Rollout) -> Result<(), Rejection> {
        let mut later = self.rollouts_after(rollout);
        match later.find(|later| later.end.is_none() || !is_given_up(later)) {
            Some(later) => Err(self.replaced(rollout.id, later)),
            None => Ok(()),
        }
    }

    /// The rollouts that started after `rollout`, oldest first.
    fn rollouts_after(&self, rollout: &Rollout) -> impl Iterator<Item = &Rollout> {
        let id = rollout.id;
        let all = self.past.iter().chain(&self.rollout).map(AsRef::as_ref);
        all.skip_while(move |earlier: &&Rollout| earlier.id != id).skip(1)
    }

    fn replaced(&self, named: RolloutId, later: &Rollout) -> Rejection {
        let name = &self.spec.name;
        Rejection::Replaced(format!(
            "{named} is no longer the latest rollout of {name}: {} has started {} to {}. Nothing was changed; look \
             at it with `warren rollout status {name}`",
            later.by, later.id, later.to
        ))
    }
}

/// Whether a rollout is returning to the revision before it, or has ended without replacing that.
fn is_given_up(rollout: &Rollout) -> bool {
    let has_lost = rollout.end.as_ref().is_some_and(|end| end.outcome != Outcome::Completed);
    rollout.from.is_some() && (rollout.abort.is_some() || has_lost)
}

/// Refuses to call an update undone that has only changed the settings of the stable version.
fn check_not_in_effect(update: &UnstartedUpdate) -> Result<(), Rejection> {
    if update.end.outcome != Outcome::Completed {
        return Ok(());
    }
    Err(Rejection::NotNow(format!(
        "{} asked for the version that was already stable, so it has replaced nothing. To leave that version, roll \
         back without naming a rollout",
        update.id
    )))
}

/// The result of a rollback that starts nothing. `rollout` is the one to follow.
fn undo_result(service: &Service, rollout: RolloutId, effect: Effect) -> Applied {
    Applied::Service {
        id: service.id,
        generation: service.generation,
        revision: service.current,
        changed: matches!(effect, Effect::Changed),
        rollout: Some(rollout),
    }
}
