//! Starts releases. All members are checked first, so a release that's refused changes nothing.

mod advance;
mod aliases;
mod data_releases;
mod draft;
mod handover;
mod pins;
mod renames;
mod snapshots;
mod stop;
mod ties;
mod update_snapshots;
mod volumes;
mod with_data;

pub use data_releases::OutdatedData;

use super::sources::HoldScope;
use super::{Now, State};
use crate::command::{Applied, Rejection};
use crate::objects::app::{
    APP_LABEL, App, AppChange, AppEvent, Outcome, Progress, RELEASES_KEPT, Release, Step,
};
use crate::objects::event::EventKind;
use crate::objects::secret::StoredFile;
use crate::objects::service::{Actor, Service};
use crate::spec::{Advance, AppName, HostName, IngressRoute, ServiceName, ServiceSpec};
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

    /// Whether `command` is an `entrypoint` that a compose file has given `service`. It isn't if it
    /// came from a manifest or from `service update`.
    #[must_use]
    pub fn is_entrypoint(&self, service: &Service, command: &[String]) -> bool {
        let Some(app) = service.app.as_ref().and_then(|name| self.stored.apps.get(name)) else {
            return false;
        };

        let steps = app.releases.iter().filter_map(|release| release.step(&service.spec.name));
        let mut members = steps.map(|(_, step)| &step.member);
        let latest = members.rfind(|member| member.spec.template.command == command);
        latest.is_some_and(|member| member.has_entrypoint)
    }

    /// The routes that an app's next release has to repeat, because they came from `--route`. That
    /// excludes those of a release that was rolled back, and those that somebody has since removed
    /// from their service.
    #[must_use]
    pub fn added_routes(&self, app: &AppName) -> BTreeMap<ServiceName, Vec<IngressRoute>> {
        let mut by_service = BTreeMap::new();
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
                by_service.insert(member.spec.name.clone(), routes);
            }
        }
        by_service
    }

    pub(super) fn change_app(
        &mut self,
        now: Now,
        name: &AppName,
        change: AppChange,
        by: Actor,
    ) -> Result<Applied, Rejection> {
        match change {
            AppChange::Release { expect, members, node, git_remote, prune, reason } => {
                self.check_last_release(name, expect)?;
                let release =
                    Release { reason, ..self.draft_release(now, name, members, None, by)? };
                if !prune && let Some(orphan) = release.removed.first() {
                    return Err(Rejection::NotNow(format!(
                        "{orphan} belongs to {name}, but isn't in this release. Check the files and profiles, or add \
                         --prune to delete it"
                    )));
                }

                let applied = self.begin_release(now, name, release, node)?;
                if !git_remote.is_empty()
                    && let Some(app) = self.stored.apps.get_mut(name)
                {
                    Arc::make_mut(app).git_remote = git_remote;
                }
                Ok(applied)
            }
            AppChange::Rollback { expect, to, with_data } => {
                self.check_last_release(name, expect)?;
                let rollback = self.draft_rollback(now, name, to, with_data, by)?;
                self.begin_rollback(now, name, rollback)
            }
            AppChange::Advance { release, guard, to } => {
                self.advance_release(now, name, release, guard, to)
            }
            AppChange::SetStopped { services, stopped } => {
                self.set_stopped(now, name, &services, stopped, &by)
            }
            AppChange::Move(node) => self.move_app(now, name, node),
            AppChange::Remove => self.remove_app(now, name, by),
        }
    }

    /// The number of an app's last release, or 0 if there is no such app.
    #[must_use]
    pub fn last_release_number(&self, name: &AppName) -> u32 {
        let last = self.app(name).ok().and_then(|app| app.releases.last());
        last.map_or(0, |release| release.number)
    }

    /// Refuses a change whose author has planned it before the app's last release, which it might
    /// undo.
    fn check_last_release(&self, name: &AppName, expect: Option<u32>) -> Result<(), Rejection> {
        let last = self.last_release_number(name);
        if expect.is_none_or(|expected| expected == last) {
            return Ok(());
        }

        let what = match self.app(name).ok().and_then(|app| app.releases.last()) {
            Some(release) => format!("{} has started release {last} of {name}", release.by),
            None => format!("{name} was deleted"),
        };
        Err(Rejection::Replaced(format!(
            "{what} in the meantime, so nothing was changed: look at `warren app history {name}`, then try again"
        )))
    }

    fn remove_app(&mut self, now: Now, name: &AppName, by: Actor) -> Result<Applied, Rejection> {
        self.app(name)?;

        let services: Vec<_> = self.services_of(name).map(|service| service.id).collect();
        for id in services {
            self.delete_service(now, id, by.clone())?;
        }

        self.stored.apps.remove(name);
        self.record_app(now, name, by, AppEvent::Removed);
        self.remove_uploads(name);
        Ok(Applied::Done)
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

    fn draft_rollback(
        &self,
        now: Now,
        name: &AppName,
        to: Option<u32>,
        with_data: bool,
        by: Actor,
    ) -> Result<Release, Rejection> {
        let app = self.app(name)?;
        let is_implied = to.is_none();
        let to = if with_data { to.or_else(|| app.target_without_data()) } else { to };
        let Some(target) = app.previous(to) else {
            let which =
                to.map_or_else(|| "earlier release".to_owned(), |to| format!("release {to}"));
            return Err(Rejection::NotNow(format!(
                "{name} has no {which} that succeeded: see `warren app history {name}`"
            )));
        };

        let mut members: Vec<_> = target.steps.iter().map(|step| step.member.clone()).collect();
        for member in &mut members {
            self.check_image_is_kept(&member.spec.template)?;
            member.spec.advance = Advance::Finished;
        }
        let restores = target.restores.unwrap_or(target.number);
        let mut rollback = self.draft_release(now, name, members, Some(restores), by)?;
        if with_data {
            self.include_data(app, target.number, &mut rollback)?;
            if is_implied {
                self.check_no_later_update(app, target.number)?;
            }
        }
        Ok(rollback)
    }

    fn begin_rollback(
        &mut self,
        now: Now,
        name: &AppName,
        release: Release,
    ) -> Result<Applied, Rejection> {
        // The app's source must not reapply what the rollback undoes.
        let mut holds = Vec::new();
        for step in &release.steps {
            if step.progress != Progress::Unchanged {
                holds.push((step.member.spec.name.clone(), HoldScope::of(step)));
            }
        }
        for service in &release.removed {
            holds.push((service.clone(), HoldScope::Version));
        }
        let why = format!("{} rolled the app back", release.by);

        let node = self.app(name)?.node.clone();
        let applied = self.begin_release(now, name, release, node)?;
        self.hold_services(name, holds, &why);
        Ok(applied)
    }

    pub(super) fn begin_release(
        &mut self,
        now: Now,
        name: &AppName,
        release: Release,
        node: Option<HostName>,
    ) -> Result<Applied, Rejection> {
        // Repeating the last release starts no new one, but may change its `advance`.
        if let Some(last) = self.app(name).ok().and_then(|app| app.releases.last())
            && Self::is_repeat(&release, last)
        {
            let number = last.number;
            let mut changed = false;
            for step in &release.steps {
                changed |= self.apply_advance(now, name, &release, step);
            }
            return Ok(Applied::Release { number, changed });
        }

        let specs: Vec<_> = release.steps.iter().map(|step| &step.member.spec).collect();
        self.check_aliases(name, &specs, &release.removed)?;
        self.check_writers(name, &release)?;
        self.check_volumes(name, &release)?;
        self.check_driver_opts(&release)?;

        self.disown_external_volumes(name, &release);
        self.place_new_volumes(now, name, &release);
        self.begin_release_baselines(now, name, &release);
        self.end_probations(now, name, &format!("release {}", release.number));

        if self.app(name).is_ok_and(|app| app.active_release().is_some()) {
            self.end_release(now, name, Outcome::Superseded);
        }

        let number = release.number;
        let mut releases = self.app(name).map(|app| retained_releases(app)).unwrap_or_default();
        releases.push(Arc::new(release.clone()));
        let git_remote = self.app(name).map(|app| app.git_remote.clone()).unwrap_or_default();
        let app = App { name: name.clone(), node, git_remote, releases };
        self.stored.apps.insert(name.clone(), Arc::new(app));
        self.record_app(now, name, release.by.clone(), AppEvent::Started(number));

        // Apply the `advance` of unchanged members here, because they get no update that would
        // carry it.
        for step in &release.steps {
            if step.progress == Progress::Unchanged {
                self.apply_advance(now, name, &release, step);
            }
        }
        Ok(Applied::Release { number, changed: true })
    }

    /// Applies a member's `advance` without updating it: to its pending step in the app's last
    /// release, and to its service if that already has the member's template. Returns whether
    /// anything changed.
    fn apply_advance(&mut self, now: Now, app: &AppName, release: &Release, step: &Step) -> bool {
        let ServiceSpec { name, advance, template, .. } = &step.member.spec;
        let mut changed = false;

        if let Some(last) = self.last_release_mut(app) {
            for stored in &mut last.steps {
                if stored.member.spec.name == *name && stored.progress == Progress::Pending {
                    changed |= stored.member.spec.advance != *advance;
                    stored.member.spec.advance = *advance;
                }
            }
        }

        if let Some(service) = self.own_service(app, name)
            && service.spec.template == *template
        {
            changed |= self.set_advance(now, service.id, *advance, &release.by, &release.reason);
        }
        changed
    }

    /// Whether `last` has achieved what `new` wants, or is still working on it.
    fn is_repeat(new: &Release, last: &Release) -> bool {
        // Restoring data is a change even if the members stay, and so is no longer wanting to.
        if new.restores_data() || (last.end.is_none() && last.restores_data()) {
            return false;
        }

        let has_same_members = new.has_members_of(last);
        let is_unchanged = |step: &Step| step.progress == Progress::Unchanged;
        let overrules_checks = |step: &Step| {
            let old_override = last.step(&step.member.spec.name).and_then(|(_, old)| old.once);
            step.once.is_some() && step.once != old_override
        };

        match last.outcome() {
            None => {
                has_same_members
                    && last.failure.is_none()
                    && !new.steps.iter().any(overrules_checks)
            }
            Some(Outcome::Succeeded) => {
                has_same_members && new.removed.is_empty() && new.steps.iter().all(is_unchanged)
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

/// The releases that stay when another one is added: the newest, and the last that succeeded.
fn retained_releases(app: &App) -> Vec<Arc<Release>> {
    let last_success = app.succeeded().next().map(|release| release.number);
    let surplus = app.releases.len().saturating_sub(RELEASES_KEPT - 1);

    let mut retained = Vec::new();
    for (index, release) in app.releases.iter().enumerate() {
        if index >= surplus || Some(release.number) == last_success {
            retained.push(Arc::clone(release));
        }
    }
    retained
}

impl StoredFile {
    /// Whether a release of this app has created it.
    #[must_use]
    pub fn belongs_to(&self, app: &AppName) -> bool {
        self.labels.iter().any(|(key, value)| key.as_str() == APP_LABEL && value == app.as_str())
    }
}
