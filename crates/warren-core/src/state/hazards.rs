//! Finds the [`Hazard`]s of a command, and refuses it unless its author has accepted them
//! (ADR-054).
//!
//! A command is tried on a copy of the state. That shows which specs result, whether it's an
//! update, a rollback, a release or a commit, so the rules here don't depend on how the user has
//! asked.

use super::waivers::drops_gate;
use super::writers::DataRef;
use super::{Now, State};
use crate::command::{Applied, Command, Rejection, RolloutAction};
use crate::hazard::{Consent, Hazard, HazardKind, HazardName};
use crate::id::{CopyId, NodeId, ServiceId};
use crate::objects::app::{AppChange, Progress, Release, Step};
use crate::objects::node::Availability;
use crate::objects::scaling::ScaleChange;
use crate::objects::service::{Actor, Service};
use crate::objects::source::SourceChange;
use crate::objects::transfer::{TransferChange, TransferRequest};
use crate::rollout::OldPages;
use crate::spec::{
    AppName, Mode, Mount, MountKind, OnChangedData, ServiceName, ServiceSpec, Template,
};
use std::collections::BTreeSet;

/// The kinds of commands that can have hazards.
enum Change {
    /// Gives a service a spec: its first, a new one or an earlier one.
    Spec,
    /// Stops or starts the tasks of a service, and keeps their template.
    Tasks(ServiceId),
    /// Deletes a service. Its data stays.
    ServiceDeletion(ServiceId),
    /// The same for all services of an app.
    AppDeletion(AppName),
    /// Resumes a rollout.
    Resumption(ServiceId),
    /// Promotes a rollout.
    Promotion(ServiceId),
    /// Starts a release.
    Release(AppName),
    /// Replaces the data of volumes.
    Restore,
    /// Drains a node.
    Drain(NodeId),
    /// Removes a node.
    Removal(NodeId),
}

impl Change {
    #[expect(clippy::wildcard_enum_match_arm, reason = "most commands touch no tasks and no data")]
    fn of(command: &Command) -> Option<Self> {
        Some(match command {
            Command::CreateService { .. }
            | Command::UpdateService { .. }
            | Command::RollbackService { .. } => Self::Spec,
            Command::ScaleService { service, .. }
            | Command::Autoscale { service, change: ScaleChange::Fixed { .. } }
            | Command::RestartService { service, .. } => Self::Tasks(*service),
            Command::ChangeApp {
                name,
                change: AppChange::Release { .. } | AppChange::Rollback { .. },
                ..
            } => Self::Release(name.clone()),
            Command::DeleteService { service, .. } => Self::ServiceDeletion(*service),
            Command::ChangeApp { name, change: AppChange::Remove, .. } => {
                Self::AppDeletion(name.clone())
            }
            Command::ChangeSource { name, change, .. }
                if matches!(**change, SourceChange::Sync { members: Some(_), .. }) =>
            {
                Self::Release(name.clone())
            }
            Command::ChangeTransfer {
                change: TransferChange::Start(TransferRequest::Restore { .. }),
                ..
            } => Self::Restore,
            Command::SteerRollout { service, steer: RolloutAction::Resume { .. }, .. } => {
                Self::Resumption(*service)
            }
            Command::SteerRollout { service, steer: RolloutAction::Promote { .. }, .. } => {
                Self::Promotion(*service)
            }
            Command::SetAvailability { node, availability: Availability::Drain, .. } => {
                Self::Drain(*node)
            }
            Command::RemoveNode { node, .. } => Self::Removal(*node),
            _ => return None,
        })
    }
}

impl State {
    /// Applies a command, unless it has a hazard that `consent` doesn't cover.
    pub(super) fn apply_unless_hazardous(
        &mut self,
        now: Now,
        command: Command,
        consent: &Consent,
    ) -> Result<Applied, Rejection> {
        let Some(change) = Change::of(&command) else { return self.apply_command(now, command) };

        let author = author(&command).cloned();
        let mut after = self.clone();
        // A freeze refuses a promotion, so its waiver has to come first.
        if let Change::Promotion(id) | Change::Resumption(id) = change
            && let Some(service) = self.service(id)
            && let Some(by) = &author
        {
            after.waive_freezes(now, &service.spec.name, consent, by);
        }

        let mut applied = after.apply_command(now, command)?;
        consent.check(self.hazards(&after, &change, &applied))?;

        let mut has_effect = after.pass_on_consent(now, &change, &applied, consent);
        if let Some(by) = &author {
            for name in after.updated_services(&change, &applied) {
                has_effect |= after.waive_freezes(now, &name, consent, by);
                after.check_split_rules(self, &name)?;
            }
        }
        if let Applied::Service { changed, .. } | Applied::Release { changed, .. } = &mut applied {
            *changed |= has_effect;
        }
        *self = after;
        Ok(applied)
    }

    /// The hazards of a change from this state to `after`.
    fn hazards(&self, after: &Self, change: &Change, applied: &Applied) -> Vec<Hazard> {
        match change {
            Change::Spec => self.hazards_of_update(after, applied),
            Change::Tasks(id) => self.hazards_of_scaling(after, *id),
            Change::ServiceDeletion(id) => {
                let service = self.service(*id);
                Vec::from_iter(service.and_then(|service| self.interrupted_by_deletion(service)))
            }
            Change::AppDeletion(app) => {
                let services = self.services_of(app);
                services.filter_map(|service| self.interrupted_by_deletion(service)).collect()
            }
            Change::Resumption(id) => self.skipped_checks(*id),
            Change::Promotion(_) => Vec::new(),
            Change::Release(app) => {
                let mut hazards = Vec::from_iter(self.replaced_app(after, app));
                hazards.extend(self.hazards_of_release(after, app, applied));
                hazards
            }
            Change::Restore => {
                let Applied::Transfer(id) = applied else { return Vec::new() };
                after.hazards_of_restore(*id)
            }
            Change::Drain(node) => self.hazards_of_drain(*node),
            Change::Removal(node) => self.lost_copies(*node).into_iter().collect(),
        }
    }

    fn hazards_of_update(&self, after: &Self, applied: &Applied) -> Vec<Hazard> {
        let Some(new) = applied.service().and_then(|(id, _)| after.service(id)) else {
            return Vec::new();
        };
        let old = self.service(new.id).map(AsRef::as_ref);

        // A queued update stops no task before the rollout ahead of it has ended.
        if matches!(applied, Applied::Queued { .. }) {
            let Some(queued) = &new.queued else { return Vec::new() };
            let mut hazards = self.hazards_of_spec(old, &queued.spec);
            hazards.extend(self.shared_data(new.app.as_ref(), &queued.spec));
            hazards.extend(drops_gate(&queued.base, &queued.spec));
            return hazards;
        }

        let stopped = old.filter(|old| old.spec.loses_tasks_to(&new.spec));
        let mut hazards = Vec::from_iter(stopped.and_then(|old| self.interrupted_migration(old)));
        hazards.extend(self.hazards_of_spec(old, &new.spec));
        hazards.extend(self.shared_data(new.app.as_ref(), &new.spec));
        hazards.extend(old.and_then(|old| drops_gate(&old.spec, &new.spec)));
        hazards
    }

    fn hazards_of_scaling(&self, after: &Self, id: ServiceId) -> Vec<Hazard> {
        let Some(old) = self.service(id) else { return Vec::new() };
        let Some(new) = after.service(id) else { return Vec::new() };

        let mut hazards = Vec::new();
        if new.round != old.round || old.spec.loses_tasks_to(&new.spec) {
            hazards.extend(self.interrupted_migration(old));
        }
        // A release leaves a service at 0 replicas if its job has converted the data. A rollout
        // guards that itself.
        if new.spec.mode.replicas() > old.spec.mode.replicas() && !old.has_changed_mounts() {
            hazards.extend(self.older_image(Some(old), &new.spec));
        }
        hazards
    }

    fn hazards_of_release(&self, after: &Self, app: &AppName, applied: &Applied) -> Vec<Hazard> {
        let Some(release) = after.app(app).ok().and_then(|app| app.active_release()) else {
            return Vec::new();
        };
        let is_repeat = matches!(applied, Applied::Release { changed: false, .. });

        let mut hazards = Vec::new();
        for step in &release.steps {
            let in_snapshot = self.older_image_of_snapshots(release, step);
            hazards.extend(in_snapshot.filter(|hazard| !release.consent.accepts(hazard)));
        }

        for step in release.steps.iter().filter(|step| step.progress != Progress::Unchanged) {
            // A repeat changes nothing, except that it can let a rollback that's held for its data
            // go on.
            if is_repeat && step.progress != Progress::Updating {
                continue;
            }

            let old = self.own_service(app, &step.member.spec.name).filter(|old| !old.deleting);
            let stopped = old.as_ref().filter(|old| step.replaces_tasks_of(old));
            let mut of_step =
                Vec::from_iter(stopped.and_then(|old| self.interrupted_migration(old)));
            of_step.extend(self.hazards_of_spec(old.as_deref(), &step.member.spec));
            of_step.extend(self.shared_data(Some(app), &step.member.spec));
            if release.restores.is_none() && !is_repeat {
                of_step.extend(old.and_then(|old| drops_gate(&old.spec, &step.member.spec)));
            }

            let earlier_consent = self.consent_for(release, step);
            hazards.extend(of_step.into_iter().filter(|hazard| !earlier_consent.accepts(hazard)));
        }

        if !is_repeat {
            for old in release.removed.iter().filter_map(|name| self.own_service(app, name)) {
                hazards.extend(self.interrupted_by_deletion(&old));
                hazards.extend(self.data_left_by_pruning(release, &old));
            }
        }
        hazards
    }

    /// The hazard of a rollback with data whose snapshots a newer image has written to. That takes
    /// an update of the service between two releases.
    fn older_image_of_snapshots(&self, release: &Release, step: &Step) -> Option<Hazard> {
        let ServiceSpec { name, template, .. } = &step.member.spec;
        let current = self.service_named(name).map_or(&step.member.spec, |service| &service.spec);
        if !release.restores_data() || runs_on_any_data(current) {
            return None;
        }

        let mut snapshots = release.data.iter().filter(|(volume, _)| template.may_mount(volume));
        let newer = snapshots.find_map(|(volume, saved)| {
            let copy = self.kept_copy(volume, saved.snapshot?).ok()?;
            copy.history.newer_than(name, template)
        })?;
        Some(Hazard::OlderImage {
            service: name.clone(),
            image: template.image.clone(),
            newer: newer.image.clone(),
        })
    }

    fn hazards_of_restore(&self, id: CopyId) -> Vec<Hazard> {
        let Some(transfer) = self.transfer(id) else { return Vec::new() };

        let mut hazards = Vec::new();
        for service in self.services_mounting(transfer) {
            let ServiceSpec { name, template, .. } = &service.spec;

            // A migration needn't finish if all that it writes to is replaced.
            let is_restored =
                |mount: &Mount| transfer.items.iter().any(|item| mount.may_be(&item.volume));
            if !template.mounts.iter().filter(|mount| mount.holds_data()).all(is_restored) {
                hazards.extend(self.interrupted_migration(&service));
            }

            let mut items = transfer.items.iter().filter(|item| template.may_mount(&item.volume));
            let newer = items.find_map(|item| match self.restored_history(item) {
                Some(history) => history.newer_than(name, template),
                None => self.history_of(&item.volume)?.successor_of(
                    name,
                    template,
                    self.backup_time(item),
                ),
            });

            if let Some(newer) = newer
                && !runs_on_any_data(&service.spec)
            {
                hazards.push(Hazard::OlderImage {
                    service: name.clone(),
                    image: template.image.clone(),
                    newer: newer.image.clone(),
                });
            }
        }
        hazards
    }

    /// The hazards of giving a service the spec `new`, apart from stopping its tasks. `old` is
    /// absent if it's new.
    pub(super) fn hazards_of_spec(&self, old: Option<&Service>, new: &ServiceSpec) -> Vec<Hazard> {
        let mut hazards = old.map(|old| self.data_left_behind(old, new)).unwrap_or_default();
        hazards.extend(self.older_image(old, new));
        hazards
    }

    fn interrupted_migration(&self, service: &Service) -> Option<Hazard> {
        let migrating = self.migration_using(service)?.spec.name.clone();
        Some(Hazard::InterruptsMigration { service: service.spec.name.clone(), migrating })
    }

    /// Deleting a service stops its runs too.
    fn interrupted_by_deletion(&self, service: &Service) -> Option<Hazard> {
        if service.deleting {
            return None;
        }
        if !self.has_migration_run(service) {
            return self.interrupted_migration(service);
        }

        let name = &service.spec.name;
        Some(Hazard::InterruptsMigration { service: name.clone(), migrating: name.clone() })
    }

    /// The hazard of running `new` on its data, if its image is too old for that. `old` is absent
    /// for a new service.
    pub(super) fn older_image(&self, old: Option<&Service>, new: &ServiceSpec) -> Option<Hazard> {
        // It's the version that has the data now which knows whether older ones can read it.
        let is_allowed = match old {
            Some(old) => runs_on_any_data(&old.spec) || old.restores_for(&new.template),
            None => new.mode == Mode::Job,
        };
        if is_allowed {
            return None;
        }

        let mut unrecorded = old.map(|old| self.unrecorded_writers(old, new)).unwrap_or_default();
        unrecorded.extend(old.and_then(|old| self.awaits_conversion(old)));
        for data in self.data_of(&new.template) {
            let mut history = self.history(&data).cloned().unwrap_or_default();
            for writer in unrecorded.iter().filter(|writer| writes_to(writer, &data)) {
                history.record(&new.name, writer);
            }

            // A new service may be an earlier one under another name.
            let mut names = BTreeSet::from([&new.name]);
            if old.is_none() {
                names.extend(history.services().filter(|name| !self.has_service_named(name)));
            }

            if let Some(newer) =
                names.iter().find_map(|name| history.newer_than(name, &new.template))
            {
                return Some(Hazard::OlderImage {
                    service: new.name.clone(),
                    image: new.template.image.clone(),
                    newer: newer.image.clone(),
                });
            }
        }
        None
    }

    pub(super) fn has_service_named(&self, name: &ServiceName) -> bool {
        self.service_named(name).is_some_and(|service| !service.deleting)
    }

    /// What runs in `old` without being in the history yet, and would go unwatched during a change
    /// to `new`.
    fn unrecorded_writers<'s>(&self, old: &'s Service, new: &ServiceSpec) -> Vec<&'s Template> {
        let Some(rollout) = &old.rollout else { return Vec::new() };
        if old.spec.template.has_image_of(&new.template) {
            return Vec::new();
        }

        if rollout.phase.is_accepted() {
            // After a blue/green switch, the old tasks keep running on the same data for a while.
            let is_still_running = self.tasks_of(old.id).any(|task| {
                let template = old.template_of(task);
                task.is_routable() && template.is_some_and(|own| own.has_image_of(&new.template))
            });
            return if is_still_running { Vec::new() } else { vec![&old.spec.template] };
        }

        // A return to the stable revision reverses the rollout, which watches the new tasks until
        // they have exited.
        if old.stable_template() == Some(&new.template) {
            return Vec::new();
        }
        let watched = self.watched_revisions(old.id);
        let revisions = watched.iter().filter_map(|number| old.revisions.get(number));
        revisions.map(|revision| &revision.template).collect()
    }

    /// The template that `service` is about to get, while it's stopped for a job that converts its
    /// data.
    fn awaits_conversion(&self, service: &Service) -> Option<&Template> {
        let release = self.last_release_of(service).filter(|release| release.end.is_none())?;
        let (_, own) = release.step(&service.spec.name)?;
        let template = &own.member.spec.template;

        let converts = |job: &Step| {
            job.member.runs
                && matches!(
                    job.progress,
                    Progress::Pending | Progress::Updating | Progress::Running
                )
                && job.member.spec.template.shares_data_with(template)
        };
        let is_waiting = own.progress == Progress::Stopped && own.member.spec.guards_mounts();
        let is_running = release.failure.is_none() && release.steps.iter().any(converts);
        (is_waiting && is_running).then_some(template)
    }

    /// What a release has consent for in one of its steps. If it replaces all the data, only the
    /// snapshots matter.
    pub(super) fn consent_for(&self, release: &Release, step: &Step) -> Consent {
        let mut consent = release.consent.clone();
        if self.covers_mounts(release, step) {
            let subject = Some(step.member.spec.name.to_string());
            let own_data = HazardName { kind: HazardKind::OlderImage, subject };
            consent.merge(&Consent::from_iter([own_data]));
        }
        consent
    }

    /// Acts on the consent of a change that was just applied, or stores it for the part that comes
    /// later. Returns whether that ends a wait.
    fn pass_on_consent(
        &mut self,
        now: Now,
        change: &Change,
        applied: &Applied,
        consent: &Consent,
    ) -> bool {
        if let Change::Release(app) = change {
            return self.add_consent_to_release(now, app, consent);
        }

        let Some(service) = applied.service().and_then(|(id, _)| self.service(id)).cloned() else {
            return false;
        };
        if matches!(applied, Applied::Queued { .. }) {
            if let Ok(Service { queued: Some(queued), .. }) = self.service_mut(service.id) {
                queued.consent = consent.clone();
            }
            return false;
        }
        if matches!(
            change,
            Change::ServiceDeletion(_) | Change::Resumption(_) | Change::Promotion(_)
        ) || (matches!(change, Change::Tasks(_)) && consent.is_empty())
        {
            return false;
        }
        self.apply_consent(now, &service.spec.name, consent)
    }

    /// The services whose current rollouts carry out a change that was just applied.
    fn updated_services(&self, change: &Change, applied: &Applied) -> Vec<ServiceName> {
        if let Change::Release(app) = change {
            let release = self.app(app).ok().and_then(|app| app.active_release());
            let steps = release.iter().flat_map(|release| &release.steps);
            let updating = steps.filter(|step| step.progress == Progress::Updating);
            return updating.map(|step| step.member.spec.name.clone()).collect();
        }

        let Applied::Service { id, .. } = applied else { return Vec::new() };
        self.service(*id).iter().map(|service| service.spec.name.clone()).collect()
    }

    fn add_consent_to_release(&mut self, now: Now, app: &AppName, consent: &Consent) -> bool {
        let active = self.app(app).ok().and_then(|app| app.active_release());
        if consent.is_empty() || active.is_none() {
            return false;
        }
        let Some(release) = self.last_release_mut(app) else { return false };

        // Keep only what's about its services, so that repeating a request can't grow the state.
        let mut merged = release.consent.clone();
        merged.merge(consent);
        merged.retain(|subject| {
            release.steps.iter().any(|step| step.member.spec.name.as_str() == subject)
        });
        let is_new = merged != release.consent;
        release.consent = merged;

        let updating = release.steps.iter().filter(|step| step.progress == Progress::Updating);
        let names: Vec<_> = updating.map(|step| step.member.spec.name.clone()).collect();
        for name in names {
            self.apply_consent(now, &name, consent);
        }
        is_new
    }

    /// Lets a service run its current image, after its user's change has passed the check with
    /// `consent`. Returns whether its rollback was guarded until now.
    pub(super) fn apply_consent(
        &mut self,
        now: Now,
        name: &ServiceName,
        consent: &Consent,
    ) -> bool {
        let Some(service) = self.service_named(name).cloned() else { return false };
        let template = &service.spec.template;
        let is_older = self.newer_writer(name, template).is_some();

        // Without consent, mounts that are unchanged so far stay watched: the new tasks may convert
        // them as they stop.
        let has_consent = consent.covers(HazardKind::OlderImage, name.as_str());
        if has_consent {
            self.edit_rollout(service.id, |rollout| {
                if rollout.is_rollback() {
                    rollout.old_pages = OldPages::Ignored;
                }
            });
        }

        let is_harmless = service.has_changed_mounts() && !is_older;
        if !has_consent && !is_harmless && !runs_on_any_data(&service.spec) {
            return false;
        }

        if is_older && !service.restores_for(template) {
            self.hand_data_to(now, name, template);
        }
        self.release_mounts(now, service.id)
    }
}

impl Service {
    /// Whether its rollout restores a snapshot before `template` runs again
    /// (`on_changed_data: restore`).
    fn restores_for(&self, template: &Template) -> bool {
        let can_undo = self.rollout.as_ref().is_some_and(|rollout| rollout.data.can_undo());
        can_undo && self.stable_template() == Some(template)
    }
}

/// The author of a command that starts or advances rollouts.
fn author(command: &Command) -> Option<&Actor> {
    let (Command::CreateService { by, .. }
    | Command::UpdateService { by, .. }
    | Command::SteerRollout { by, .. }
    | Command::ChangeApp { by, .. }
    | Command::ChangeSource { by, .. }) = command
    else {
        return None;
    };
    Some(by)
}

/// Whether older images need no consent. `on_changed_data: rollback` gives it in advance, and a job
/// runs with whichever image matches its app.
fn runs_on_any_data(spec: &ServiceSpec) -> bool {
    spec.mode == Mode::Job || spec.update.on_changed_data == OnChangedData::Rollback
}

fn writes_to(template: &Template, data: &DataRef) -> bool {
    template.mounts.iter().filter(|mount| mount.holds_data()).any(|mount| match data {
        DataRef::Volume(name) => mount.kind.may_be(name),
        DataRef::Bind(_) => {
            matches!(&mount.kind, MountKind::Bind(own) if DataRef::bind(own) == *data)
        }
    })
}
