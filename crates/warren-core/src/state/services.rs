//! How services are created, changed and deleted.

use super::queue::Update;
use super::rollout_start::Begin;
use super::service_edit::{Effect, busy, result_with_rollout, service_result, touch};
use super::{Now, State};
use crate::command::{Applied, Rejection};
use crate::id::{Generation, RevisionNumber, RolloutId, ServiceId};
use crate::objects::event::ServiceChange;
use crate::objects::run::Runs;
use crate::objects::scaling::Scaling;
use crate::objects::service::{Actor, REVISIONS_KEPT, Revision, Service, Split};
use crate::rollout::{Kind, Outcome, Phase, Rollout};
use crate::spec::{Mode, REPLICAS_MAX, SERVICES_MAX, ServiceSpec};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

impl State {
    pub(super) fn create_service(
        &mut self,
        now: Now,
        mut spec: ServiceSpec,
        by: Actor,
    ) -> Result<Applied, Rejection> {
        if let Some(existing) = self.service_named(&spec.name) {
            return Err(if existing.deleting {
                Rejection::Deleting(spec.name)
            } else {
                Rejection::NameTaken { name: spec.name, id: existing.id }
            });
        }

        Rejection::limit("services", self.stored.services.len() + 1, SERVICES_MAX)?;
        spec.check_strategy()?;
        // An autoscaled service starts at its minimum.
        spec.keep_replicas(None, false);
        self.check_metric_secrets(&spec)?;
        self.check_ports(&spec)?;
        self.pin_files(&mut spec.template)?;
        self.check_image_policy(None, &spec.template)?;

        let settings = spec.update.for_rollout();
        spec.update.once = None;
        let id = ServiceId(self.next_id());
        let generation = Generation(self.stored.last_deleted_generation + 1);
        let service = new_service(id, generation, spec, now, &by);
        self.names.insert(service.spec.name.clone(), id);
        self.stored.traffic_epoch += 1;

        let applied = service_result(&service, Effect::Changed);
        let begin = Begin {
            reserved: None,
            kind: Kind::Deploy,
            to: service.current,
            settings,
            by: service.changed_by.clone(),
            cause: String::new(),
        };

        let service = Arc::new(service);
        self.stored.services.insert(id, Arc::clone(&service));
        self.note_verified(now, id, &by, &service.spec.template);
        self.record_service(now, id, by, ServiceChange::Created);
        self.assign_virtual_address(id);
        self.begin_rollout(now, id, begin);
        Ok(applied)
    }

    pub(super) fn update_service(
        &mut self,
        now: Now,
        id: ServiceId,
        expect: Generation,
        spec: ServiceSpec,
        by: Actor,
        cause: String,
    ) -> Result<Applied, Rejection> {
        let mut update = Update { spec, by, cause };

        // Report a conflict before a missing file. `pin_files` borrows the state, hence the second
        // lookup below.
        self.writable(id, Some(expect))?;
        self.pin_files(&mut update.spec.template)?;

        let service = self.writable(id, Some(expect))?;
        if update.spec.name != service.spec.name {
            return Err(Rejection::NameFixed(service.spec.name.clone()));
        }
        service.adapt(&mut update.spec);
        if update.spec == service.spec {
            return Ok(result_with_rollout(service, Effect::Unchanged));
        }

        super::ports::check_new_targets(service, &update.spec)?;
        let old_spec = service.spec.clone();
        self.check_update(&old_spec, &update.spec)?;

        let service = self.service_mut(id)?;
        if update.spec.template == service.spec.template {
            return self.update_settings(now, id, update);
        }

        let old_revision = service.accepted_but_down().and_then(|rollout| rollout.from);
        let old_revision = old_revision.and_then(|number| service.revisions.get(&number));
        if old_revision.is_some_and(|old| old.template == update.spec.template) {
            self.revoke_if_stood_in(now, id);
        }

        // Only a rollout that is still replacing an earlier revision can be in the way.
        if let Some(rollout) = self.service_mut(id)?.rollout.clone()
            && rollout.from.is_some()
            && !rollout.phase.is_accepted()
        {
            return self.update_during_rollout(now, id, &rollout, update);
        }
        self.roll_out(now, id, update, None)
    }

    /// Applies an update that keeps the template, and so starts no rollout.
    fn update_settings(
        &mut self,
        now: Now,
        id: ServiceId,
        update: Update,
    ) -> Result<Applied, Rejection> {
        let changed_advance =
            self.set_advance(now, id, update.spec.advance, &update.by, &update.cause);

        let service = self.service_mut(id)?;
        let result = if update.spec == service.spec {
            service_result(service, Effect::Changed)
        } else {
            let revision = self.set_spec(now, id, update.spec)?.current;
            self.service_changed(now, id, update.by, ServiceChange::Updated(revision))?
        };

        // A new `advance` is carried out by the rollout in progress, so the result names that.
        let service = self.service_mut(id)?;
        if changed_advance
            && let Some(rollout) = &service.rollout
            && !rollout.phase.is_accepted()
            && !rollout.phase.is_back()
        {
            return Ok(result_with_rollout(service, Effect::Changed));
        }
        Ok(result)
    }

    /// Checks whether the spec `new` may replace `current`.
    pub(super) fn check_update(
        &self,
        current: &ServiceSpec,
        new: &ServiceSpec,
    ) -> Result<(), Rejection> {
        if (new.mode == Mode::Job) != (current.mode == Mode::Job) {
            let why = "mode: a job can't become a service, nor the reverse: delete it, and create it again";
            return Err(Rejection::Unfit(why.to_owned()));
        }

        new.check_strategy()?;
        self.check_image_policy(self.service_named(&current.name).map(Arc::as_ref), &new.template)?;
        self.check_metric_secrets(new)?;
        self.check_ports(new)?;
        if new.template == current.template { Ok(()) } else { new.check_replacing() }
    }

    /// Refuses to add tasks to a service whose network another one joins. That would only be there
    /// for one of them. A release isn't checked here, because it may stop sharing the network in a
    /// later step.
    pub(super) fn check_network_is_unshared(
        &self,
        id: ServiceId,
        replicas: u32,
    ) -> Result<(), Rejection> {
        let spec = &self.service(id).ok_or(Rejection::NoService(id))?.spec;
        if replicas <= 1 || Some(replicas) <= spec.mode.replicas() {
            return Ok(());
        }

        let name = &spec.name;
        let mut others = self.services().filter(|other| !other.deleting);
        match others.find(|other| other.spec.template.container.network_owner() == Some(name)) {
            Some(other) => Err(Rejection::NotNow(format!(
                "{name} can only have one task, because {} uses its network (`network_mode`)",
                other.spec.name
            ))),
            None => Ok(()),
        }
    }

    /// Creates the revision of an update, or finds an identical one, and starts its rollout.
    /// `reserved_id` is the rollout's ID if the update was queued.
    pub(super) fn roll_out(
        &mut self,
        now: Now,
        id: ServiceId,
        update: Update,
        reserved_id: Option<RolloutId>,
    ) -> Result<Applied, Rejection> {
        self.drop_queued(now, id, &update.by, Outcome::Superseded, "another update took its place");
        self.set_advance(now, id, update.spec.advance, &update.by, &update.cause);
        remember_replicas(self.service_mut(id)?, update.spec.mode);
        self.keep_interim_secrets(id, &update.spec);

        let mut used_revisions: BTreeSet<_> =
            self.all_tasks_of(id).map(|task| task.revision).collect();
        let service = self.service_mut(id)?;
        used_revisions.extend(service.runs.live().map(|run| run.revision));

        let Update { mut spec, by, cause } = update;
        // `begin_rollout` reads the service's spec, so put the one-off checks there, and restore
        // the others afterwards.
        let permanent_checks = spec.update.safety();
        spec.update = spec.update.for_rollout();

        let changed_settings = service.settings_changed_by(&spec);
        let number = find_or_add_revision(service, &spec, now, &by, &cause);
        service.failures.clear();
        service.replace_spec(spec, now.wall);
        touch(service, now, &by);

        let begin = Begin {
            reserved: reserved_id,
            kind: if service.stable.is_some() { Kind::Update } else { Kind::Deploy },
            to: number,
            settings: service.spec.update.clone(),
            by: by.clone(),
            cause,
        };
        // Forget the replica count saved for this revision: only a rollback restores it, not an
        // update.
        service.last_replicas.take_if(|(revision, _)| *revision == number);

        let template = service.spec.template.clone();
        self.note_verified(now, id, &by, &template);
        self.record_service(now, id, by, ServiceChange::Updated(number));
        self.assign_virtual_address(id);
        self.begin_rollout(now, id, begin);
        self.edit_rollout(id, |rollout| rollout.changed_settings = changed_settings);

        let service = self.service_mut(id)?;
        service.spec.update.set_safety(permanent_checks);
        prune_revisions(service, &used_revisions);
        Ok(result_with_rollout(service, Effect::Changed))
    }

    pub(super) fn scale_service(
        &mut self,
        now: Now,
        id: ServiceId,
        expect: Option<Generation>,
        replicas: u32,
        by: Actor,
    ) -> Result<Applied, Rejection> {
        self.check_network_is_unshared(id, replicas)?;

        let service = self.writable(id, expect)?;
        let Mode::Replicated { replicas: from } = service.spec.mode else {
            return Err(Rejection::NotScalable(service.spec.name.clone()));
        };
        if let Some(limits) = &service.spec.autoscale {
            return Err(Rejection::NotNow(format!(
                "{} scales between {} and {} tasks on its own: change autoscale.min, or fix the count for a while \
                 with --for, as in --for 2h",
                service.spec.name, limits.min, limits.max
            )));
        }
        Rejection::limit("replicas", replicas as usize, REPLICAS_MAX as usize)?;

        service.last_replicas = None;
        if from == replicas {
            return Ok(service_result(service, Effect::Unchanged));
        }

        service.set_replicas(replicas);
        // Invalidate pending plans: a shift that was planned for fewer tasks could now overload the
        // ready ones.
        self.edit_rollout(id, |rollout| rollout.seq += 1);
        self.service_changed(now, id, by, ServiceChange::Scaled { from, to: replicas })
    }

    pub(super) fn restart_service(
        &mut self,
        now: Now,
        id: ServiceId,
        by: Actor,
    ) -> Result<Applied, Rejection> {
        let service = self.writable(id, None)?;

        // A rollout that has got stuck may never end, and new tasks may be what it needs.
        let is_in_the_way = |rollout: &Arc<Rollout>| {
            let is_stalled_or_failed =
                rollout.phase == Phase::RollbackStalled || rollout.is_paused_by_failure();
            rollout.from.is_some() && (!is_stalled_or_failed || rollout.data.exists())
        };
        if let Some(rollout) = service.active_rollout().cloned().filter(is_in_the_way) {
            return Err(busy(service, &rollout, "wait for its end, then restart"));
        }
        service.round += 1;
        service.failures.clear();
        self.check_pages_afterwards(now, id);
        self.service_changed(now, id, by, ServiceChange::Restarted)
    }

    pub(super) fn restart_client(
        &mut self,
        now: Now,
        id: ServiceId,
        expect: Generation,
        cause: String,
    ) -> Result<Applied, Rejection> {
        self.service_for_plan(id, expect)?;
        self.service_mut(id)?.round += 1;
        self.service_changed(now, id, Actor::warren(), ServiceChange::RestartedToReconnect(cause))
    }

    pub(super) fn delete_service(
        &mut self,
        now: Now,
        id: ServiceId,
        by: Actor,
    ) -> Result<Applied, Rejection> {
        let service = self.service_mut(id)?;
        if service.deleting {
            return Ok(service_result(service, Effect::Unchanged));
        }

        let why = "the service is being deleted";
        self.drop_queued(now, id, &by, Outcome::Cancelled, why);
        self.end_rollout(now, id, Outcome::Cancelled, why.to_owned(), &by);

        self.service_mut(id)?.deleting = true;
        self.stored.traffic_epoch += 1;
        self.service_changed(now, id, by, ServiceChange::Deleted)
    }

    pub(super) fn accept_revision(
        &mut self,
        now: Now,
        id: ServiceId,
        expect: Generation,
        number: RevisionNumber,
    ) -> Result<Applied, Rejection> {
        let service = self.service_for_plan(id, expect)?;
        if service.current != number {
            return Err(Rejection::Stale(format!("{} is not current", number)));
        }
        if service.stable == Some(number) {
            return Ok(service_result(service, Effect::Unchanged));
        }
        if service.rollout.is_some() {
            return Err(Rejection::Stale("a rollout is in progress".to_owned()));
        }

        service.accept(number, Kind::Deploy, now.at);
        let by = service.changed_by.clone();
        let applied = service_result(service, Effect::Changed);
        self.record_revision(id, number);
        self.record_service(now, id, by, ServiceChange::Accepted(number));
        Ok(applied)
    }

    pub(super) fn forget_service(&mut self, now: Now, id: ServiceId) -> Result<Applied, Rejection> {
        let service = self.service(id).ok_or(Rejection::NoService(id))?;
        if !service.deleting || self.all_tasks_of(id).any(|task| task.is_live()) {
            return Err(Rejection::Stale("the service still has tasks".to_owned()));
        }

        let name = service.spec.name.clone();
        let by = service.changed_by.clone();
        self.stored.last_deleted_generation =
            self.stored.last_deleted_generation.max(service.generation.0);
        self.record_service(now, id, by, ServiceChange::Removed);

        self.names.remove(&name);
        let tasks: Vec<_> = self.all_tasks_of(id).map(|task| task.id).collect();
        for task in tasks {
            self.drop_task(task);
        }
        self.free_virtual_address(id);

        let removed = self.stored.services.remove(&id);
        if let Some(app) = removed.and_then(|service| service.app.clone()) {
            self.remove_uploads(&app);
        }
        self.stored.traffic_epoch += 1;
        Ok(Applied::Done)
    }
}

/// The record of a service with its first revision, and no rollout yet.
fn new_service(
    id: ServiceId,
    generation: Generation,
    spec: ServiceSpec,
    now: Now,
    by: &Actor,
) -> Service {
    let number = RevisionNumber(1);
    let first = new_revision(number, &spec, now, by.clone(), String::new());
    let scheduled = spec.job.schedule.as_ref().map(|_| now.wall).unwrap_or_default();

    Service {
        id,
        app: None,
        generation,
        changed_by: by.clone(),
        revisions: BTreeMap::from([(number, first)]),
        current: number,
        stable: None,
        accepted: Vec::new(),
        rollout: None,
        past: Vec::new(),
        baseline: None,
        queued: None,
        unstarted: Vec::new(),
        frozen: None,
        round: 0,
        reset_at: None,
        unchecked_since: None,
        stopped: false,
        deleting: false,
        failures: BTreeMap::new(),
        split: Split::default(),
        moves: BTreeMap::new(),
        virtual_address: None,
        last_replicas: None,
        scaling: Scaling::default(),
        runs: Runs { scheduled, ..Runs::default() },
        created: now.at,
        created_wall: now.wall,
        changed: now.at,
        spec,
    }
}

/// Remembers the stable revision's number of replicas, if an update changes it. An update that
/// replaces another one sees that one's number, so the first stays.
fn remember_replicas(service: &mut Service, new: Mode) {
    let mode = service.spec.mode;
    let (Some(stable), Mode::Replicated { replicas }) = (service.stable, mode) else { return };
    let is_known = service.last_replicas.is_some_and(|(revision, _)| revision == stable);
    if mode != new && (service.current == stable || !is_known) {
        service.last_replicas = Some((stable, replicas));
    }
}

/// The number of the revision with the template of `spec`, which is created unless the service has
/// kept one.
fn find_or_add_revision(
    service: &mut Service,
    spec: &ServiceSpec,
    now: Now,
    by: &Actor,
    cause: &str,
) -> RevisionNumber {
    if let Some(kept) = service.revisions.values_mut().find(|kept| kept.template == spec.template) {
        Arc::make_mut(kept).placement = spec.placement.clone();
        return kept.number;
    }

    let last = service.revisions.keys().next_back().map_or(0, |number| number.0);
    let number = RevisionNumber(last + 1);
    service.revisions.insert(number, new_revision(number, spec, now, by.clone(), cause.to_owned()));
    number
}

fn new_revision(
    number: RevisionNumber,
    spec: &ServiceSpec,
    now: Now,
    by: Actor,
    cause: String,
) -> Arc<Revision> {
    Arc::new(Revision {
        number,
        template: spec.template.clone(),
        placement: spec.placement.clone(),
        created: now.at,
        created_wall: now.wall,
        by,
        cause,
        last_good: None,
        steps_done: 0,
        verified: None,
        smoke: None,
        unused_ports: BTreeSet::new(),
        start_time: Default::default(),
    })
}

/// Keeps the newest [`REVISIONS_KEPT`] revisions. It also keeps older ones that tasks run, that are
/// current or stable, or that belong to the current rollout.
fn prune_revisions(service: &mut Service, in_use: &BTreeSet<RevisionNumber>) {
    let surplus = service.revisions.len().saturating_sub(REVISIONS_KEPT);
    let old: Vec<_> = service.revisions.keys().copied().take(surplus).collect();

    for number in old {
        let is_in_rollout = service
            .rollout
            .as_ref()
            .is_some_and(|rollout| rollout.from == Some(number) || rollout.to == number);
        let is_needed =
            is_in_rollout || number == service.current || Some(number) == service.stable;
        if !is_needed && !in_use.contains(&number) {
            service.revisions.remove(&number);
            service.accepted.retain(|accepted| *accepted != number);
        }
    }
}
