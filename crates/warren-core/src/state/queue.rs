//! Queued updates, which wait for the current rollout to end.

use super::service_edit::{Effect, busy, result_with_rollout, service_result, touch};
use super::waivers::drops_gate;
use super::{Now, State};
use crate::command::{Applied, Rejection};
use crate::hazard::Consent;
use crate::id::{Generation, RolloutId, ServiceId};
use crate::objects::event::ServiceChange;
use crate::objects::service::{Actor, QueuedUpdate, Service, UnstartedUpdate};
use crate::rollout::{
    Back, End, Outcome, ROLLOUTS_KEPT, Rollout, RolloutEvent, TimelineEntry, Trigger,
};
use crate::spec::{OnUpdate, ServiceSpec};

/// An update as its author wrote it.
pub(super) struct Update {
    pub(super) spec: ServiceSpec,
    pub(super) by: Actor,
    pub(super) cause: String,
}

impl State {
    /// Handles an update that arrives during a rollout.
    pub(super) fn update_during_rollout(
        &mut self,
        now: Now,
        id: ServiceId,
        rollout: &Rollout,
        update: Update,
    ) -> Result<Applied, Rejection> {
        let service = self.service_mut(id)?;
        let stable = service.stable.and_then(|stable| service.revisions.get(&stable));
        let reverts = stable.is_some_and(|stable| stable.template == update.spec.template);
        if reverts {
            return self.revert(now, id, rollout, update);
        }
        if rollout.yields_to_updates() {
            return self.roll_out(now, id, update, None);
        }

        match update.spec.update.on_update {
            OnUpdate::Reject => Err(busy(
                service,
                rollout,
                "wait for its end, or roll it back with `warren service rollback`",
            )),
            OnUpdate::Replace if !rollout.phase.is_back() => self.roll_out(now, id, update, None),
            OnUpdate::Replace | OnUpdate::Queue => self.queue(now, id, rollout, update),
        }
    }

    /// Handles an update that asks for the stable revision: the current rollout rolls back to it.
    fn revert(
        &mut self,
        now: Now,
        id: ServiceId,
        rollout: &Rollout,
        update: Update,
    ) -> Result<Applied, Rejection> {
        let Update { spec, by, .. } = update;
        self.drop_queued(
            now,
            id,
            &by,
            Outcome::Cancelled,
            "the stable version was requested again",
        );
        if !rollout.phase.is_back() {
            let reason = format!("{by} requested the stable version again");
            self.abort(now, id, rollout, Trigger::Reverted, reason, Back::Immediate, by.clone())?;
            self.edit_rollout(id, |rollout| rollout.seq += 1);
        }
        let service = self.set_spec(now, id, spec)?;
        touch(service, now, &by);
        Ok(result_with_rollout(service, Effect::Changed))
    }

    /// Stores the update until the current rollout ends. Its own rollout gets an ID now, so that
    /// whoever waits for it can recognize it. If the same update is already queued, that one stays.
    fn queue(
        &mut self,
        now: Now,
        id: ServiceId,
        rollout: &Rollout,
        update: Update,
    ) -> Result<Applied, Rejection> {
        let service = self.service_mut(id)?;
        if let Some(queued) = &service.queued
            && queued.spec == update.spec
        {
            return Ok(Applied::Queued {
                id,
                generation: service.generation,
                behind: rollout.id,
                rollout: queued.id,
            });
        }

        self.drop_queued(now, id, &update.by, Outcome::Superseded, "another update replaced it");
        let queued_id = RolloutId(self.next_id());
        let service = self.service_mut(id)?;
        let Update { spec, by, cause } = update;
        touch(service, now, &by);

        let base = Box::new(service.spec.clone());
        let queued = QueuedUpdate {
            id: queued_id,
            spec,
            base,
            by: by.clone(),
            cause,
            consent: Consent::default(),
            since: now.at,
        };
        service.queued = Some(Box::new(queued));

        let generation = service.generation;
        self.record_service(now, id, by, ServiceChange::Queued);
        Ok(Applied::Queued { id, generation, behind: rollout.id, rollout: queued_id })
    }

    /// Starts the queued update after the rollout before it has ended. No other service could take
    /// its ports meanwhile.
    pub(super) fn start_queued(
        &mut self,
        now: Now,
        id: ServiceId,
        expect: Generation,
    ) -> Result<Applied, Rejection> {
        let service = self.service_for_plan(id, expect)?;
        if let Some(rollout) = &service.rollout
            && !rollout.phase.is_accepted()
            && !rollout.is_stuck()
        {
            return Err(Rejection::Stale("the rollout in progress has not ended".to_owned()));
        }

        // Check the update again, because the image policy, the data or the gates may have changed
        // while it waited.
        let service = service.clone();
        let check = |queued: &QueuedUpdate| {
            let mut hazards = self.hazards_of_spec(Some(&service), &queued.spec);
            hazards.extend(drops_gate(&service.spec, &merged_spec(queued, &service)));
            queued.consent.check(hazards)?;
            self.check_image_policy(Some(&service), &queued.spec.template)
        };
        if let Some(Err(why)) = service.queued.as_deref().map(check) {
            self.drop_queued(now, id, &Actor::warren(), Outcome::Cancelled, &why.to_string());
            return Ok(Applied::Done);
        }

        let service = self.service_mut(id)?;
        let Some(queued) = service.queued.take() else {
            return Err(Rejection::Stale("no update is queued".to_owned()));
        };
        let reserved_id = Some(queued.id);
        let update = Update {
            spec: merged_spec(&queued, service),
            by: queued.by.clone(),
            cause: queued.cause.clone(),
        };

        let applied = if update.spec.template == service.spec.template {
            let service = self.set_spec(now, id, update.spec)?;
            touch(service, now, &update.by);

            let version = service.current;
            if service.stable == Some(version) {
                service.keep_outcome(&queued, now, Outcome::Completed, "");
            } else {
                let why = format!("the service already has {version}, which hasn't been accepted");
                service.keep_outcome(&queued, now, Outcome::Cancelled, &why);
            }
            service_result(service, Effect::Changed)
        } else {
            self.roll_out(now, id, update, reserved_id)?
        };
        self.apply_consent(now, &queued.spec.name, &queued.consent);
        self.waive_freezes(now, &queued.spec.name, &queued.consent, &queued.by);
        Ok(applied)
    }

    /// Drops the queued update, and records this in the events and in the timeline of the current
    /// rollout. Returns the author of the update.
    pub(super) fn drop_queued(
        &mut self,
        now: Now,
        id: ServiceId,
        by: &Actor,
        outcome: Outcome,
        why: &str,
    ) -> Option<Actor> {
        let service = self.service_mut(id).ok()?;
        let queued = service.queued.take()?;
        service.keep_outcome(&queued, now, outcome, why);
        let QueuedUpdate { id: rollout, by: author, .. } = *queued;

        let why = why.to_owned();
        let change = ServiceChange::Unqueued { of: author.clone(), why: why.clone() };
        self.record_service(now, id, by.clone(), change);

        let what = RolloutEvent::Unqueued { rollout, of: author.clone(), why };
        let entry = TimelineEntry { at: now.at, wall: now.wall, by: by.clone(), what };
        self.edit_rollout(id, |rollout| rollout.note(entry));
        Some(author)
    }
}

impl Service {
    /// Remembers how a queued update has ended without a rollout.
    fn keep_outcome(&mut self, queued: &QueuedUpdate, now: Now, outcome: Outcome, why: &str) {
        self.unstarted.push(UnstartedUpdate {
            id: queued.id,
            by: queued.by.clone(),
            image: queued.spec.template.image.clone(),
            end: End { outcome, reason: why.to_owned(), at: now.at, wall: now.wall },
        });
        let surplus = self.unstarted.len().saturating_sub(ROLLOUTS_KEPT);
        self.unstarted.drain(..surplus);
    }
}

/// The spec for a queued update as it starts: a three-way merge of its own changes with the
/// service's current settings. A number of replicas that somebody set in the meantime stays, unless
/// the update sets one itself.
fn merged_spec(queued: &QueuedUpdate, service: &Service) -> ServiceSpec {
    let requested = &queued.spec;
    let base = &queued.base;
    let current = &service.spec;

    let spec = ServiceSpec {
        name: requested.name.clone(),
        mode: merge_field(&requested.mode, &base.mode, &current.mode),
        autoscale: merge_field(&requested.autoscale, &base.autoscale, &current.autoscale),
        template: requested.template.clone(),
        advance: requested.advance,
        placement: merge_field(&requested.placement, &base.placement, &current.placement),
        restart: merge_field(&requested.restart, &base.restart, &current.restart),
        update: merge_field(&requested.update, &base.update, &current.update),
        labels: merge_field(&requested.labels, &base.labels, &current.labels),
        publish: merge_field(&requested.publish, &base.publish, &current.publish),
        routes: merge_field(&requested.routes, &base.routes, &current.routes),
        address: merge_field(&requested.address, &base.address, &current.address),
        job: merge_field(&requested.job, &base.job, &current.job),
        network: merge_field(&requested.network, &base.network, &current.network),
        volume_settings: merge_field(
            &requested.volume_settings,
            &base.volume_settings,
            &current.volume_settings,
        ),
    };

    // Each of the two changes was valid on its own. If their combination is not, the update stays
    // as it was written.
    let is_valid = spec.check_strategy().is_ok() && spec.clone().checked().is_ok();
    if is_valid { spec } else { requested.clone() }
}

/// A three-way merge: `preferred` if that differs from `base`, or else `other`.
pub(super) fn merge_field<T: Clone + PartialEq>(preferred: &T, base: &T, other: &T) -> T {
    if preferred == base { other.clone() } else { preferred.clone() }
}
