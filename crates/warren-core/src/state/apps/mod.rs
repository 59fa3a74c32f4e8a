//! Starts releases. All members are checked first, so a release that's refused changes nothing.

mod advance;
mod draft;
mod handover;
mod stop;
mod volumes;

use super::{Now, State};
use crate::command::{Applied, Rejection};
use crate::objects::app::{
    APP_LABEL, App, AppChange, AppEvent, Outcome, Progress, RELEASES_KEPT, Release, Step,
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

impl crate::objects::secret::StoredFile {
    /// Whether a release of this app has created it.
    #[must_use]
    pub fn belongs_to(&self, app: &AppName) -> bool {
        self.labels.iter().any(|(key, of)| key.as_str() == APP_LABEL && of == app.as_str())
    }
}
