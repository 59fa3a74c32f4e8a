//! Starts releases. All members are checked first, so a release that's refused changes nothing.

mod advance;
mod handover;
mod stop;
mod volumes;

use super::ports::check_new_targets;
use super::{Now, State};
use crate::command::{Applied, Rejection};
use crate::objects::app::{
    APP_LABEL, App, AppChange, AppEvent, Condition, MEMBERS_MAX, Member, Outcome, Progress,
    RELEASES_KEPT, Release, Step,
};
use crate::objects::event::EventKind;
use crate::objects::service::{Actor, Service};
use crate::spec::{Advance, AppName, HostName, IngressRoute, Mode, ServiceName, ServiceSpec};
use std::collections::BTreeMap;
use std::sync::Arc;

impl State {
    /// All apps, by name.
    pub fn apps(&self) -> impl Iterator<Item = &Arc<App>> {
        self.stored.apps.values()
    }

    /// One app.
    ///
    /// # Errors
    /// There is no such app.
    pub fn app(&self, name: &AppName) -> Result<&Arc<App>, Rejection> {
        self.stored.apps.get(name).ok_or_else(|| Rejection::NoApp(name.clone()))
    }

    /// The services of an app, including those that are being deleted.
    pub fn services_of<'s>(&'s self, app: &'s AppName) -> impl Iterator<Item = &'s Arc<Service>> {
        self.services().filter(move |service| service.app.as_ref() == Some(app))
    }

    /// The routes that an app's next release has to repeat, because they came from `--route`. That excludes those of a
    /// release that was rolled back, and those that somebody has since removed from their service.
    #[must_use]
    pub fn added_routes(&self, app: &AppName) -> BTreeMap<ServiceName, Vec<IngressRoute>> {
        let mut all = BTreeMap::new();
        for release in self.app(app).into_iter().flat_map(|app| &app.releases) {
            if release.outcome() == Some(Outcome::RolledBack) {
                continue;
            }

            for Step { member, .. } in &release.steps {
                let mut routes = member.added_routes.clone();
                if release.outcome() == Some(Outcome::Succeeded) {
                    let service = self.service_named(&member.spec.name);
                    let served =
                        service.map(|service| &service.spec.routes[..]).unwrap_or_default();
                    routes.retain(|route| {
                        served.iter().any(|own| own.is_at(&route.host, &route.path))
                    });
                }
                all.insert(member.spec.name.clone(), routes);
            }
        }
        all
    }

    pub(super) fn change_app(
        &mut self,
        now: Now,
        name: &AppName,
        change: AppChange,
        by: Actor,
    ) -> Result<Applied, Rejection> {
        match change {
            AppChange::Release { members, node, prune, reason } => {
                let release = Release { reason, ..self.draft(now, name, members, None, by)? };
                if let Some(gone) = release.removed.first().filter(|_| !prune) {
                    return Err(Rejection::NotNow(format!(
                        "{gone} belongs to {name}, but isn't in this release. Check the files and profiles, or add \
                         --prune to delete it"
                    )));
                }
                self.check_downgrades(name, &release)?;
                self.begin_release(now, name, release, node)
            }
            AppChange::Rollback { to, force } => self.roll_back_app(now, name, to, force, by),
            AppChange::Advance { release, seq, to } => {
                self.advance_release(now, name, release, seq, to)
            }
            AppChange::SetStopped { services, stopped } => {
                self.set_stopped(now, name, &services, stopped, &by)
            }
            AppChange::Remove => {
                self.app(name)?;
                for id in self.services_of(name).map(|service| service.id).collect::<Vec<_>>() {
                    self.delete_service(now, id, by.clone())?;
                }
                self.stored.apps.remove(name);
                self.record_app(now, name, by, AppEvent::Removed);
                self.remove_uploads(name);
                Ok(Applied::Done)
            }
        }
    }

    /// Deletes the secrets and configs of a deleted app, as soon as no service uses them.
    pub(super) fn remove_uploads(&mut self, app: &AppName) {
        if self.app(app).is_ok() {
            return;
        }
        for ((kind, name), file) in self.stored.files.clone() {
            if file.belongs_to(app) && self.uses(kind, &name).is_empty() {
                self.stored.files.remove(&(kind, name));
            }
        }
    }

    fn roll_back_app(
        &mut self,
        now: Now,
        name: &AppName,
        to: Option<u32>,
        force: bool,
        by: Actor,
    ) -> Result<Applied, Rejection> {
        let app = Arc::clone(self.app(name)?);
        let Some(old) = app.previous(to) else {
            let which =
                to.map_or_else(|| "earlier release".to_owned(), |to| format!("release {to}"));
            return Err(Rejection::NotNow(format!(
                "{name} has no {which} that succeeded: see `warren app history {name}`"
            )));
        };
        let mut members: Vec<_> = old.steps.iter().map(|step| step.member.clone()).collect();
        members.iter_mut().for_each(|member| member.spec.advance = Advance::Finished);
        let release = self.draft(now, name, members, old.restores.or(Some(old.number)), by)?;
        let is_downgrade = |step: &&Step| {
            let Some(service) = self.service_named(&step.member.spec.name) else { return false };
            let current = &service.spec.template;
            let is_older =
                current.writes_data() && !current.has_image_of(&step.member.spec.template);
            step.member.spec.mode != Mode::Job
                && (is_older || step.is_converted || service.has_changed_mounts())
        };
        let downgraded = release.steps.iter().filter(is_downgrade);
        let downgraded: Vec<_> = downgraded.map(|step| step.member.spec.name.as_str()).collect();
        if !force && !downgraded.is_empty() {
            return Err(Rejection::Downgrade(downgraded.join(", ")));
        }
        let changed = release.steps.iter().filter(|step| step.progress != Progress::Unchanged);
        let undone: Vec<_> = changed
            .map(|step| (step.member.spec.name.clone(), step.changes_template()))
            .chain(release.removed.iter().map(|name| (name.clone(), true)))
            .collect();
        let why = format!("{} rolled the app back", release.by);
        self.begin_release(now, name, release, app.node.clone())
            .inspect(|_| self.hold(name, undone, &why))
    }

    /// Checks the members, and works out what a release has to do for each.
    pub(super) fn draft(
        &self,
        now: Now,
        name: &AppName,
        members: Vec<Member>,
        restores: Option<u32>,
        by: Actor,
    ) -> Result<Release, Rejection> {
        Rejection::limit("services in an app", members.len(), MEMBERS_MAX)?;
        let last = self.app(name).ok().and_then(|app| app.releases.last());
        handover::check_distinct_ports(&members)?;
        let moved_ports = self.moved_ports(name, &members);

        let mut trial = self.clone();
        let mut steps = Vec::new();
        for mut member in in_order(members)? {
            self.pin_files(&mut member.spec.template)?;
            if restores.is_none()
                && let Some(service) = self.own_service(name, &member.spec.name)
            {
                check_new_targets(&service, &member.spec)?;
            }

            let mut step = self.draft_step(now, name, member, last.map(Arc::as_ref))?;
            if follows_restart(&step, &steps) {
                step.is_restart = true;
                step.progress = Progress::Pending;
            }

            let spec = &step.member.spec;
            let tried = trial.with_handover(now, name, spec, |trial| trial.try_member(now, spec));
            tried.map_err(|why| Rejection::InMember {
                service: spec.name.clone(),
                why: Box::new(why),
            })?;
            steps.push(step);
        }

        let due = steps.iter().map(|step| restores.is_none() && self.is_due(step, &steps));
        for (is_due, step) in due.collect::<Vec<_>>().into_iter().zip(&mut steps) {
            step.member.runs &= is_due;
            step.progress = if is_due { Progress::Pending } else { step.progress };
        }
        let others = self.services_of(name).filter(|service| !service.deleting);
        let is_gone = |name: &_| steps.iter().all(|step| step.member.spec.name != *name);
        let removed = others.map(|service| service.spec.name.clone()).filter(is_gone).collect();
        Ok(Release {
            number: last.map_or(1, |last| last.number + 1),
            by,
            reason: String::new(),
            restores,
            steps,
            removed,
            moved_ports,
            failure: None,
            seq: 0,
            changed: now.at,
            started: now.wall,
            end: None,
        })
    }

    fn draft_step(
        &self,
        now: Now,
        app: &AppName,
        mut member: Member,
        last: Option<&Release>,
    ) -> Result<Step, Rejection> {
        let name = member.spec.name.clone();
        let once = member.spec.update.once.take();
        let service = self.service_named(&name).filter(|service| !service.deleting);
        if let Some(other) = service.filter(|service| service.app.as_ref() != Some(app)) {
            let owner = other.app.as_ref().map_or("no app", AppName::as_str);
            return Err(Rejection::NotNow(format!(
                "service {name} exists already, and belongs to {owner}: rename it, or delete the other one"
            )));
        }
        // What an unfinished release has changed is no state to return to.
        let unfinished = last.and_then(|last| {
            let (_, step) = last.step(&name)?;
            let is_open = last.end.is_none() && step.is_applied && step.progress != Progress::Kept;
            (is_open || step.progress == Progress::Stopped).then_some(step)
        });
        let before = match unfinished {
            Some(step) => step.before.clone(),
            None => service.map(|service| stable_spec(service)),
        };
        if let (true, Mode::Replicated { .. }, Some(mode @ Mode::Replicated { .. })) =
            (member.keeps_replicas, member.spec.mode, before.as_ref().map(|spec| spec.mode))
        {
            member.spec.mode = mode;
        }
        service.inspect(|service| service.adapt(&mut member.spec));
        let is_same = service.is_some_and(|it| {
            it.spec == ServiceSpec { advance: it.spec.advance, ..member.spec.clone() }
                && it.is_settled()
                && !it.stopped
        });
        let is_restart = service.is_some_and(|service| {
            service.stopped && service.spec.template == member.spec.template
        });
        Ok(Step {
            member,
            once,
            before,
            is_restart,
            is_applied: unfinished.is_some(),
            is_converted: service.is_some_and(|service| self.is_converted_by_job(service)),
            progress: if is_same { Progress::Unchanged } else { Progress::Pending },
            since: now.at,
            revision: None,
            rollout: None,
            run: None,
            detail: String::new(),
        })
    }

    /// Checks a spec and reserves its ports, in a copy of the state.
    fn try_member(&mut self, now: Now, spec: &ServiceSpec) -> Result<(), Rejection> {
        let Some(service) = self.service_named(&spec.name).cloned() else {
            return self.create_service(now, spec.clone(), Actor::warren()).map(drop);
        };
        if !service.deleting {
            self.check_update(&service.spec, spec)?;
        }
        self.set_spec(now, service.id, spec.clone()).map(drop)
    }

    /// Whether a job has to run: it or a dependent changes, or its last run didn't succeed.
    fn is_due(&self, job: &Step, steps: &[Step]) -> bool {
        let name = &job.member.spec.name;
        let is_changed = |step: &Step| {
            let service = self.service_named(&step.member.spec.name);
            service.is_none_or(|service| service.spec.template != step.member.spec.template)
        };
        let has_succeeded = self.service_named(name).is_some_and(|service| {
            let last = service.runs.kept.iter().rev().find(|run| run.cause.is_job());
            last.is_some_and(|run| Some(run) == service.runs.last_success())
        });
        let mut dependents = steps.iter().filter(|step| step.member.depends_on(name));
        job.member.runs && (is_changed(job) || !has_succeeded || dependents.any(is_changed))
    }

    pub(super) fn begin_release(
        &mut self,
        now: Now,
        name: &AppName,
        release: Release,
        node: Option<HostName>,
    ) -> Result<Applied, Rejection> {
        if let Some(last) = self.app(name).ok().and_then(|app| app.releases.last())
            && Self::is_repeat(&release, last)
        {
            let number = last.number;
            return Ok(Applied::Release {
                number,
                changed: self.steer_release(now, name, &release, true),
            });
        }
        self.check_writers(name, &release)?;
        self.check_volumes(name, &release)?;
        self.check_driver_opts(&release)?;

        self.disown_external_volumes(name, &release);
        self.place_new_volumes(now, name, &release);
        self.begin_release_baselines(now, name, &release);
        self.end_probations(now, name, &format!("release {}", release.number));

        if self.app(name).is_ok_and(|app| app.live().is_some()) {
            self.end_release(now, name, Outcome::Superseded);
        }
        let (number, by) = (release.number, release.by.clone());
        let mut releases = self.app(name).map(|app| app.releases.clone()).unwrap_or_default();
        let good = self.app(name).ok().and_then(|app| Some(app.succeeded().next()?.number));
        let old = releases.len().saturating_sub(RELEASES_KEPT - 1);
        let first = releases.get(old).map_or(number, |release| release.number);
        releases.retain(|release| release.number >= first || Some(release.number) == good);
        releases.push(Arc::new(release.clone()));
        self.stored.apps.insert(name.clone(), Arc::new(App { name: name.clone(), node, releases }));
        self.record_app(now, name, by, AppEvent::Started(number));
        self.steer_release(now, name, &release, false);
        Ok(Applied::Release { number, changed: true })
    }

    /// Applies the `advance` of the members that get no update from `new`. If it `is_repeat`, that's all of them, and
    /// the last release gets the values too. Returns whether anything changed.
    fn steer_release(&mut self, now: Now, app: &AppName, new: &Release, is_repeat: bool) -> bool {
        let mut is_changed = false;
        for step in
            new.steps.iter().filter(|step| is_repeat || step.progress == Progress::Unchanged)
        {
            let ServiceSpec { name, advance, template, .. } = &step.member.spec;
            let steps = self.last_release(app).into_iter().flat_map(|last| &mut last.steps);
            for old in steps
                .filter(|old| old.member.spec.name == *name && old.progress == Progress::Pending)
            {
                is_changed |= std::mem::replace(&mut old.member.spec.advance, *advance) != *advance;
            }
            if let Some(service) =
                self.own_service(app, name).filter(|it| it.spec.template == *template)
            {
                is_changed |= self.declare(now, service.id, *advance, &new.by, &new.reason);
            }
        }
        is_changed
    }

    /// Whether `last` has achieved what `new` wants, or is still working on it.
    fn is_repeat(new: &Release, last: &Release) -> bool {
        let has_same = new.has_members_of(last);
        let is_idle = |step: &Step| step.progress == Progress::Unchanged;
        let overrules = |step: &Step| {
            let before = last.step(&step.member.spec.name).and_then(|(_, old)| old.once);
            step.once.is_some() && step.once != before
        };
        match last.outcome() {
            None => has_same && last.failure.is_none() && !new.steps.iter().any(overrules),
            Some(Outcome::Succeeded) => {
                has_same && new.removed.is_empty() && new.steps.iter().all(is_idle)
            }
            Some(
                Outcome::RolledBack
                | Outcome::PartlyRolledBack
                | Outcome::Failed
                | Outcome::Superseded,
            ) => false,
        }
    }

    pub(super) fn record_app(&mut self, now: Now, name: &AppName, by: Actor, change: AppEvent) {
        self.record(now, EventKind::App { name: name.clone(), by, change });
    }
}

/// Whether a service that would keep its tasks must restart, because one of the `earlier` steps replaces a dependency.
fn follows_restart(step: &Step, earlier: &[Step]) -> bool {
    let mut named =
        earlier.iter().filter(|other| step.member.restarts_with.contains(&other.member.spec.name));
    !step.changes_template()
        && step.member.spec.mode != Mode::Job
        && named.any(|other| other.changes_template() || other.is_restart)
}

/// The spec of a service, without the rollout that's in progress.
fn stable_spec(service: &Service) -> ServiceSpec {
    let stable = service.stable.and_then(|stable| service.revisions.get(&stable));
    let template = stable.map_or(&service.spec.template, |stable| &stable.template).clone();
    ServiceSpec { template, ..service.spec.clone() }
}

/// Sorts members topologically, and otherwise by name.
fn in_order(mut left: Vec<Member>) -> Result<Vec<Member>, Rejection> {
    left.sort_by(|one, other| one.spec.name.cmp(&other.spec.name));
    if let Some(pair) = left.windows(2).find(|pair| pair[0].spec.name == pair[1].spec.name) {
        return Err(Rejection::Unfit(format!("{} is listed twice", pair[0].spec.name)));
    }
    let mut sorted: Vec<Member> = Vec::with_capacity(left.len());
    while let Some(first) = left.first() {
        let is_met = |(name, condition): &(_, Condition)| {
            let other = sorted.iter().find(|other| other.spec.name == *name);
            other.is_some_and(|other| {
                *condition != Condition::Completed || other.spec.mode == Mode::Job
            })
        };
        let Some(next) = left.iter().position(|member| member.after.iter().all(is_met)) else {
            return Err(Rejection::Unfit(format!(
                "{} can never start: its dependencies form a cycle, aren't in the release, or must complete but \
                 aren't jobs",
                first.spec.name
            )));
        };
        sorted.push(left.remove(next));
    }
    Ok(sorted)
}

impl crate::objects::secret::StoredFile {
    /// Whether a release of this app has created it.
    #[must_use]
    pub fn belongs_to(&self, app: &AppName) -> bool {
        self.labels.iter().any(|(key, of)| key.as_str() == APP_LABEL && of == app.as_str())
    }
}
