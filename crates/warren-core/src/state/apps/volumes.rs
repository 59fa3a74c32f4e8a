//! The volumes of a release: whose they are, and which node gets the new ones.

use crate::command::Rejection;
use crate::id::{NodeId, Slot};
use crate::objects::app::{Member, Release};
use crate::objects::service::{Actor, Service};
use crate::objects::volume::Volume;
use crate::scheduler::{eligible_nodes, linked};
use crate::spec::{AppName, Mount, MountKind, ServiceName, Template, VolumeName};
use crate::state::{Now, State};
use std::sync::Arc;

impl AppName {
    /// Whether a volume has a name that Compose would give one of this app: the project's name, and
    /// an underscore. That says nothing about who owns it, since `shop_admin_data` fits both `shop`
    /// and `shop_admin`.
    #[must_use]
    pub fn may_name(&self, volume: &VolumeName) -> bool {
        let Some((project, rest)) = volume.as_str().split_at_checked(self.as_str().len()) else {
            return false;
        };
        project.replace(['_', '.'], "-") == self.as_str() && rest.starts_with('_')
    }
}

impl State {
    /// The volumes that may be deleted with an app: those that it owns, unless a service outside it
    /// mounts them too, now or after a rollback.
    pub fn exclusive_volumes<'s>(
        &'s self,
        app: &'s AppName,
    ) -> impl Iterator<Item = &'s VolumeName> {
        self.volumes()
            .filter(move |volume| volume.app.as_ref() == Some(app))
            .map(|volume| &volume.name)
            .filter(move |name| !self.is_mounted_outside(app, name))
    }

    /// Whether a service outside `app` mounts `volume`, now or after a rollback.
    #[must_use]
    pub fn is_mounted_outside(&self, app: &AppName, volume: &VolumeName) -> bool {
        let mut others = self.services().filter(|service| service.app.as_ref() != Some(app));
        others.any(|service| {
            service.revisions.values().any(|revision| revision.template.may_mount(volume))
                || service.spec.template.may_mount(volume)
        })
    }

    /// Finds a volume that may be deleted.
    ///
    /// # Errors
    /// Those of [`Self::unused_volume`], or an app marks it as external, and its next task would
    /// create it again.
    pub fn deletable_volume(&self, name: &VolumeName) -> Result<&Arc<Volume>, Rejection> {
        let volume = self.unused_volume(name)?;

        for service in self.services().filter(|service| !service.deleting) {
            // A rollout that fails goes back without asking anybody, even during its probation.
            let fallback = service.rollout.as_ref().and_then(|rollout| rollout.from);
            let fallback = fallback.and_then(|number| service.revisions.get(&number));
            let needs_volume = service.spec.template.may_mount(name)
                || fallback.is_some_and(|revision| revision.template.may_mount(name));

            if needs_volume && self.is_external_to(service, name) {
                return Err(Rejection::NotNow(format!(
                    "{} needs the external volume {name}, and would create it again, empty. Remove it from the \
                     compose file, deploy, and wait until that release has passed its probation",
                    service.spec.name
                )));
            }
        }
        Ok(volume)
    }

    /// Refuses to go back to a revision whose external volumes have been deleted since.
    pub(in crate::state) fn check_external_volumes_of(
        &self,
        service: &Service,
        template: &Template,
    ) -> Result<(), Rejection> {
        for name in template.volumes(Slot(1)) {
            if self.volume(&name).is_none() && self.is_external_to(service, &name) {
                return Err(missing_external(&name));
            }
        }
        Ok(())
    }

    /// Whether the last release of the service's app that mounted a volume has marked it as
    /// external.
    fn is_external_to(&self, service: &Service, name: &VolumeName) -> bool {
        let Some(Ok(app)) = service.app.as_ref().map(|app| self.app(app)) else { return false };

        for release in app.releases.iter().rev() {
            if release.steps.iter().any(|step| step.member.spec.template.may_mount(name)) {
                return release.is_external(name);
            }
        }
        false
    }

    /// The app that owns a new volume if a task of this service creates it.
    pub(in crate::state) fn owner_of_new_volume(
        &self,
        service: &ServiceName,
        volume: &VolumeName,
    ) -> Option<AppName> {
        let app = self.app(self.service_named(service)?.app.as_ref()?).ok()?;
        let is_external = app.releases.last().is_some_and(|release| release.is_external(volume));
        (!is_external).then(|| app.name.clone())
    }

    /// Refuses a release whose external volumes are missing, or whose own ones collide with those
    /// of another app.
    pub(super) fn check_volumes(&self, app: &AppName, release: &Release) -> Result<(), Rejection> {
        // Sharing a path is a hazard rather than a mistake.
        let mounts = release.steps.iter().flat_map(|step| &step.member.spec.template.mounts);
        let mounted = mounts.filter_map(|mount| mount.kind.volume(Slot(1)));
        let (external, own): (Vec<_>, Vec<_>) = mounted.partition(|name| release.is_external(name));

        // A restore or an import may be about to create the volume.
        for name in external.iter().chain(&own).filter(|name| self.volume(name).is_none()) {
            self.check_no_transfer(name)?;
        }

        if let Some(name) = external.iter().find(|name| self.volume(name).is_none()) {
            return Err(missing_external(name));
        }

        for name in own.into_iter().filter(|name| self.claims(release, name)) {
            // An owner that no longer mounts it may be this project under its old name.
            let owner = self.volume(&name).and_then(|volume| volume.app.as_ref());
            let owner = owner.filter(|owner| *owner == app || self.is_mounted_by(owner, &name));
            let owner = owner.or_else(|| self.claimant(&name, app));
            if let Some(other) = owner.filter(|owner| *owner != app) {
                return Err(Rejection::NotNow(format!(
                    "volume {name} belongs to the app {other}: give it another name in this one or, if both may \
                     use it at once, mark it as `external`"
                )));
            }
        }
        Ok(())
    }

    /// Refuses to change the options of a volume. Its node would too, but only after it has stopped
    /// the old task.
    pub(super) fn check_driver_opts(&self, release: &Release) -> Result<(), Rejection> {
        for step in &release.steps {
            let old_mounts = step.before.iter().flat_map(|before| &before.template.mounts);
            for old in old_mounts.filter(|old| !old.driver_opts.is_empty()) {
                let differs =
                    |new: &Mount| new.kind == old.kind && new.driver_opts != old.driver_opts;
                if let MountKind::Volume(name) = &old.kind
                    && self.volume(name).is_some_and(|volume| volume.used.is_some())
                    && step.member.spec.template.mounts.iter().any(differs)
                {
                    return Err(Rejection::NotNow(format!(
                        "volume {name} was created with other driver_opts, and Docker can't change them: write the \
                         same ones, or choose another name"
                    )));
                }
            }
        }
        Ok(())
    }

    /// Gives up the app's volumes that the release marks as external, which is how Compose users
    /// protect their data.
    pub(super) fn disown_external_volumes(&mut self, app: &AppName, release: &Release) {
        for name in release.external_volumes() {
            if self.volume(name).is_some_and(|volume| volume.app.as_ref() == Some(app)) {
                self.set_owner(name, None);
            }
        }
    }

    /// Gives the release's new volumes their nodes. Left to their first tasks, two volumes could
    /// land on different nodes, and a service with both could never start.
    pub(super) fn place_new_volumes(&mut self, now: Now, app: &AppName, release: &Release) {
        // A path outlives its app, and then belongs to the next one that mounts it.
        let mounts = release.steps.iter().flat_map(|step| &step.member.spec.template.mounts);
        for name in mounts.filter_map(|mount| mount.as_volume.as_ref()) {
            let owner = self.volume(name).and_then(|volume| volume.app.as_ref());
            if owner.is_none_or(|owner| self.app(owner).is_err()) {
                self.set_owner(name, Some(app.clone()));
            }
        }

        for group in linked(self, release.steps.iter().map(|step| &step.member)) {
            let users: Vec<_> =
                group.members.iter().map(|index| &release.steps[*index].member).collect();
            let Some(home) = group.home(self).or_else(|| self.new_home(&users)) else { continue };

            for name in &group.volumes {
                if self.volume(name).is_none() {
                    let creator = Some(users[0].spec.name.clone());
                    self.add_volume(now, name, Some(home), creator, Actor::warren());
                    self.set_owner(name, Some(app.clone()));
                }
            }
        }
    }

    /// The node that was proposed for the volumes of `users`, unless it has turned out not to suit
    /// their images.
    fn new_home(&self, users: &[&Member]) -> Option<NodeId> {
        let eligible: Vec<_> = users.iter().map(|user| eligible_nodes(self, &user.spec)).collect();
        let suits_all = |node: &NodeId| eligible.iter().all(|nodes| nodes.contains(node));

        // A service that shares no volume can wait until the scheduler finds room for it.
        let proposed = users.iter().filter_map(|user| user.home).find(suits_all);
        if proposed.is_some() || users.len() == 1 {
            return proposed;
        }

        let nodes = self.nodes().filter(|node| node.facts.has_containers()).map(|node| node.id);
        nodes.filter(suits_all).min_by_key(|node| self.tasks_on(*node).count())
    }

    fn set_owner(&mut self, name: &VolumeName, app: Option<AppName>) {
        if let Some(volume) = self.stored.volumes.get_mut(name) {
            Arc::make_mut(volume).app = app;
        }
    }

    /// An app other than `app` that would mount a volume as its own, now or after a rollback.
    fn claimant(&self, name: &VolumeName, app: &AppName) -> Option<&AppName> {
        let mut others = self.apps().filter(|other| other.name != *app);
        let other = others.find(|other| {
            let has_given_up = other.releases.last().is_some_and(|last| last.is_external(name));
            !has_given_up && other.releases.iter().any(|release| self.claims(release, name))
        });
        other.map(|other| &other.name)
    }

    /// Whether a service of `app` mounts a volume, now or after a rollback.
    fn is_mounted_by(&self, app: &AppName, volume: &VolumeName) -> bool {
        let releases = self.app(app).into_iter().flat_map(|app| &app.releases);
        releases
            .flat_map(|release| &release.steps)
            .any(|step| step.member.spec.template.may_mount(volume))
    }

    /// Whether a release treats a volume as its app's own. Whatever its name, a second app that
    /// writes to it would run a second database on it.
    fn claims(&self, release: &Release, name: &VolumeName) -> bool {
        let is_on_all_nodes = self.volume(name).is_some_and(|volume| volume.node.is_none());
        let is_claim =
            |mount: &Mount| mount.kind.may_be(name) && mount.holds_data() && !is_on_all_nodes;

        let mut mounts = release.steps.iter().flat_map(|step| &step.member.spec.template.mounts);
        mounts.any(is_claim) && !release.is_external(name)
    }
}

fn missing_external(name: &VolumeName) -> Rejection {
    Rejection::NotNow(format!(
        "the external volume {name} doesn't exist. Check its name against `warren volume ls`, or create an empty one \
         with `warren volume create {name} --node NODE`"
    ))
}
