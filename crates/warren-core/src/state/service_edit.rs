//! Helpers for all changes to a service: the compare-and-set check on its generation, incrementing
//! it, the event and the result. Also sets which revision is stable.

use super::{Now, State};
use crate::command::{Applied, Rejection};
use crate::id::{Generation, RevisionNumber, ServiceId};
use crate::objects::event::{EventKind, ServiceChange};
use crate::objects::scaling::Scaling;
use crate::objects::service::{Actor, REVISIONS_KEPT, Service};
use crate::rollout::{Kind, Rollout};
use crate::spec::ServiceSpec;
use crate::time::{ClusterTime, WallTime};
use std::sync::Arc;

impl State {
    /// The service, whatever its generation.
    pub(super) fn service_mut(&mut self, id: ServiceId) -> Result<&mut Service, Rejection> {
        let service = self.stored.services.get_mut(&id);
        service.map(Arc::make_mut).ok_or(Rejection::NoService(id))
    }

    /// The service, for a user who read generation `expect`.
    pub(super) fn writable(
        &mut self,
        id: ServiceId,
        expect: Option<Generation>,
    ) -> Result<&mut Service, Rejection> {
        let service = self.service_mut(id)?;
        if service.deleting {
            return Err(Rejection::Deleting(service.spec.name.clone()));
        }

        // Refuse changes to a stopped service: without tasks, a rollout would accept any version.
        if service.stopped
            && let Some(app) = &service.app
        {
            let name = &service.spec.name;
            return Err(Rejection::NotNow(format!(
                "{name} is stopped: run `warren app start {app}` first"
            )));
        }

        match expect {
            Some(expected) if expected != service.generation => Err(Rejection::Conflict {
                name: service.spec.name.clone(),
                expected,
                found: service.generation,
                by: service.changed_by.clone(),
            }),
            Some(_) | None => Ok(service),
        }
    }

    /// Replaces the spec of a service without a rollout.
    pub(super) fn set_spec(
        &mut self,
        now: Now,
        id: ServiceId,
        mut spec: ServiceSpec,
    ) -> Result<&mut Service, Rejection> {
        spec.update.once = None;
        if changes_routing(&self.service_mut(id)?.spec, &spec) {
            self.stored.traffic_epoch += 1;
        }
        if self.service_mut(id)?.spec.mode != spec.mode {
            self.service_mut(id)?.last_replicas = None;
        }

        self.keep_interim_secrets(id, &spec);
        self.service_mut(id)?.share_placement(&spec.placement);
        self.service_mut(id)?.replace_spec(spec, now.wall);
        self.assign_virtual_address(id);
        self.service_mut(id)
    }

    /// Bumps the generation and records a change that replaces no tasks. Returns the result of its
    /// command.
    pub(super) fn service_changed(
        &mut self,
        now: Now,
        id: ServiceId,
        by: Actor,
        change: ServiceChange,
    ) -> Result<Applied, Rejection> {
        let service = self.service_mut(id)?;
        touch(service, now, &by);
        let applied = service_result(service, Effect::Changed);
        self.record_service(now, id, by, change);
        Ok(applied)
    }

    pub(super) fn record_service(
        &mut self,
        now: Now,
        id: ServiceId,
        by: Actor,
        change: ServiceChange,
    ) {
        let Some(service) = self.service(id) else { return };
        let name = service.spec.name.clone();
        self.record(now, EventKind::Service { id, name, by, change });
    }

    /// Whether all wanted tasks of a service run the stable revision, so that nothing is left of an
    /// earlier rollout.
    pub(super) fn wants_only_stable(&self, id: ServiceId) -> bool {
        let stable = self.service(id).and_then(|service| service.stable);
        let mut wanted = self.tasks_of(id).filter(|task| task.is_wanted());
        wanted.all(|task| Some(task.revision) == stable)
    }

    /// Whether a service was stopped, and has had no task since it was started again.
    pub(super) fn is_resuming(&self, id: ServiceId) -> bool {
        let Some(service) = self.service(id) else { return false };
        let mut tasks = self.tasks_of(id).filter(|task| !task.slot.is_run()).peekable();
        tasks.peek().is_some() && tasks.all(|task| !task.is_wanted() && task.round != service.round)
    }

    /// The service, for a plan that is based on generation `expect`.
    pub(super) fn service_for_plan(
        &mut self,
        id: ServiceId,
        expect: Generation,
    ) -> Result<&mut Service, Rejection> {
        let service = self.service_mut(id)?;
        if service.generation != expect {
            let found = service.generation;
            return Err(Rejection::Stale(format!("{id} is at generation {found}, not {expect}")));
        }
        Ok(service)
    }
}

/// Whether a change of the spec changes where clients find a service, or who gets its new revision.
fn changes_routing(old: &ServiceSpec, new: &ServiceSpec) -> bool {
    old.publish != new.publish
        || old.routes != new.routes
        || old.address != new.address
        || old.network != new.network
        || old.update.match_rules != new.update.match_rules
        || old.update.sticky != new.update.sticky
        || old.update.mirror != new.update.mirror
}

/// Bumps the service's generation, and records who changed it and when.
pub(super) fn touch(service: &mut Service, now: Now, by: &Actor) {
    service.generation.0 += 1;
    service.changed_by = by.clone();
    service.changed = now.at;
}

/// What a command did to a service.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Effect {
    Changed,
    Unchanged,
}

/// The result of a command that replaces no tasks.
pub(super) fn service_result(service: &Service, effect: Effect) -> Applied {
    Applied::Service {
        id: service.id,
        generation: service.generation,
        revision: service.current,
        changed: effect == Effect::Changed,
        rollout: None,
    }
}

/// The result of an update that names the active rollout, if any, so that the client can follow it.
pub(super) fn result_with_rollout(service: &Service, effect: Effect) -> Applied {
    Applied::Service {
        id: service.id,
        generation: service.generation,
        revision: service.current,
        changed: effect == Effect::Changed,
        rollout: service.active_rollout().map(|rollout| rollout.id),
    }
}

/// Refuses a change that the current rollout does not allow. `instead` says what to do.
pub(super) fn busy(service: &Service, rollout: &Rollout, instead: &str) -> Rejection {
    Rejection::Busy {
        name: service.spec.name.clone(),
        rollout: rollout.id,
        from: rollout.from.map_or_else(|| "nothing".to_owned(), |from| from.to_string()),
        to: rollout.to,
        phase: rollout.phase,
        by: Box::new(rollout.by.clone()),
        instead: instead.to_owned(),
    }
}

impl Service {
    /// Replaces the spec. A new schedule counts from `now`.
    pub(super) fn replace_spec(&mut self, mut spec: ServiceSpec, now: WallTime) {
        self.adapt(&mut spec);
        if spec.autoscale.is_none() {
            self.scaling = Scaling::default();
        }

        let times = |spec: &ServiceSpec| {
            spec.job
                .schedule
                .as_ref()
                .map(|schedule| (schedule.cron.clone(), schedule.time_zone.clone()))
        };
        if times(&spec) != times(&self.spec) {
            self.runs.scheduled = now;
        }
        self.spec = spec;
    }

    /// Makes `revision` the stable one. A rollback removes the revisions that it skips.
    pub(super) fn accept(&mut self, revision: RevisionNumber, kind: Kind, at: ClusterTime) {
        self.stable = Some(revision);

        let position = self.accepted.iter().position(|number| *number == revision);
        match (kind, position) {
            (Kind::Rollback, Some(index)) => self.accepted.truncate(index),
            (Kind::Deploy | Kind::Update | Kind::Rollback, _) => {
                self.accepted.retain(|number| *number != revision);
            }
        }
        self.accepted.push(revision);
        let surplus = self.accepted.len().saturating_sub(REVISIONS_KEPT);
        self.accepted.drain(..surplus);

        if let Some(found) = self.revisions.get_mut(&revision) {
            Arc::make_mut(found).last_good = Some(at);
        }
    }
}
