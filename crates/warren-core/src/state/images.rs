//! The records of pushed images.

use super::{Now, State};
use crate::command::{Applied, Rejection};
use crate::objects::app::Release;
use crate::objects::image::{Digest, IMAGES_MAX, PushedImage};
use crate::objects::service::Service;
use crate::spec::{Image, PinnedImage, RunSpec, ServiceName, Template};
use crate::time::millis;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// How long an image that nothing uses is kept.
const UNUSED_KEPT: Duration = Duration::from_secs(7 * 24 * 3_600);
/// The same once its name refers to another image. A deploy may have resolved the name just before.
const REPLACED_KEPT: Duration = Duration::from_secs(3_600);

impl State {
    /// All pushed images, oldest first.
    pub fn images(&self) -> impl DoubleEndedIterator<Item = &Arc<PushedImage>> {
        self.stored.images.iter()
    }

    /// The image that a name refers to now.
    #[must_use]
    pub fn image_named(&self, name: &Image) -> Option<&Arc<PushedImage>> {
        let name = name.repository_and_tag();
        self.images().rev().find(|image| image.name.repository_and_tag() == name)
    }

    /// The pushed image that a template runs.
    #[must_use]
    pub fn image_of(&self, template: &Template) -> Option<&Arc<PushedImage>> {
        match &template.pinned {
            _ if !template.image.is_pushed() => None,
            Some(pinned) => self.images().find(|image| image.pinned() == *pinned),
            None => self.image_named(&template.image),
        }
    }

    /// The templates that a rollout or a rollback may still need, each with its service.
    pub(super) fn kept_templates(&self) -> impl Iterator<Item = (&Template, &ServiceName)> {
        let of_services = self.services().flat_map(|service| {
            let kept = service.revisions.values().map(|revision| &revision.template);
            let queued = service.queued.iter().map(|queued| &queued.spec.template);
            kept.chain(queued).map(|template| (template, &service.spec.name))
        });
        let steps = self.apps().flat_map(|app| &app.releases).flat_map(|release| &release.steps);
        let of_apps = steps.map(|step| (&step.member.spec.template, &step.member.spec.name));
        of_services.chain(of_apps)
    }

    /// The images of all kept versions, each with a service that uses it.
    #[must_use]
    pub fn used_images(&self) -> BTreeSet<(PinnedImage, &ServiceName)> {
        self.pushed_images_of(self.kept_templates())
    }

    /// The old versions that may make room for a push of `name`, oldest first. They belong to the
    /// same app, or without one to the same repository.
    #[must_use]
    pub fn evictable_images(&self, name: &Image) -> Vec<&Arc<PushedImage>> {
        let needed = self.needed_images();

        // The newest version of a repository may have been pushed for a deploy that hasn't started
        // yet.
        let mut repositories = BTreeSet::new();
        let mut evictable = Vec::new();
        for image in self.images().rev() {
            let is_newest = repositories.insert(image.name.repository_and_tag().0);
            if !is_newest && image.name.has_owner_of(name) && !needed.contains_key(&image.pinned())
            {
                evictable.push(image);
            }
        }

        evictable.reverse();
        evictable
    }

    /// Refuses to return to a template whose pushed image has been deleted.
    pub(super) fn check_image_is_kept(&self, template: &Template) -> Result<(), Rejection> {
        let steps: Vec<_> = template.pre_start.iter().filter_map(RunSpec::image_template).collect();
        for needed in steps.iter().chain([template]) {
            if needed.image.is_pushed() && self.image_of(needed).is_none() {
                return Err(Rejection::NotNow(format!(
                    "that version of {} was deleted, by `warren image rm` or to make room for a newer one: choose a \
                     later version, or build and deploy the old code again",
                    needed.image
                )));
            }
        }
        Ok(())
    }

    /// The images that can't be deleted, each with a service that needs it: those that run or are
    /// about to, those of the previous version, and those that fit the data of a kept snapshot.
    fn needed_images(&self) -> BTreeMap<PinnedImage, &ServiceName> {
        let mut templates = Vec::new();
        for service in self.services() {
            for template in self.needed_templates(service) {
                templates.push((template, &service.spec.name));
            }
        }
        for step in self.needed_releases().into_iter().flat_map(|release| &release.steps) {
            templates.push((&step.member.spec.template, &step.member.spec.name));
        }
        for release in self.apps().filter_map(|app| app.active_release()) {
            for before in release.steps.iter().filter_map(|step| step.before.as_ref()) {
                templates.push((&before.template, &before.name));
            }
        }
        let mut needed: BTreeMap<_, _> =
            self.pushed_images_of(templates.into_iter()).into_iter().collect();

        for copy in self.copies().filter(|copy| copy.exists()) {
            for (service, image) in copy.history.last_writers() {
                if let Some(pinned) = &image.pinned {
                    needed.insert(pinned.clone(), service);
                }
            }
        }
        needed
    }

    fn needed_templates<'s>(&'s self, service: &'s Service) -> Vec<&'s Template> {
        let mut numbers = BTreeSet::from([service.current]);
        // The stable revision, and the one before it.
        numbers.extend(service.accepted.iter().rev().take(2));
        if let Some(rollout) = &service.rollout {
            numbers.extend(rollout.from);
            numbers.insert(rollout.to);
        }
        let live_tasks = self.all_tasks_of(service.id).filter(|task| task.is_live());
        numbers.extend(live_tasks.map(|task| task.revision));

        let revisions = numbers.iter().filter_map(|number| service.revisions.get(number));
        let mut templates: Vec<_> = revisions.map(|revision| &revision.template).collect();
        templates.extend(service.queued.iter().map(|queued| &queued.spec.template));
        templates
    }

    fn needed_releases(&self) -> Vec<&Arc<Release>> {
        let snapshots = self.copies().filter(|copy| copy.exists());
        let of_snapshots: Vec<_> = snapshots.filter_map(|copy| copy.release).collect();

        let mut needed = Vec::new();
        for app in self.apps() {
            needed.extend(app.releases.last());
            needed.extend(app.succeeded().next());
            needed.extend(app.previous(None));

            for release in &app.releases {
                let has_snapshot = of_snapshots
                    .iter()
                    .any(|data| data.number == release.number && data.started == release.started);
                if has_snapshot {
                    needed.push(release);
                }
            }
        }
        needed
    }

    /// The pushed images of these templates, of their `pre_start` steps, and of all runs in
    /// progress.
    fn pushed_images_of<'s>(
        &'s self,
        templates: impl Iterator<Item = (&'s Template, &'s ServiceName)>,
    ) -> BTreeSet<(PinnedImage, &'s ServiceName)> {
        let mut used = BTreeSet::new();
        let mut add = |template: &Template, service| {
            let pinned =
                template.pinned.clone().or_else(|| Some(self.image_of(template)?.pinned()));
            if template.image.is_pushed()
                && let Some(pinned) = pinned
            {
                used.insert((pinned, service));
            }
        };

        for (template, service) in templates {
            add(template, service);
            for image in template.pre_start.iter().filter_map(RunSpec::image_template) {
                add(&image, service);
            }
        }
        for service in self.services() {
            for image in service.runs.live().filter_map(|run| run.spec.image_template()) {
                add(&image, &service.spec.name);
            }
        }
        used
    }

    /// Records an image, and forgets those that have expired.
    pub(super) fn push_image(&mut self, now: Now, new: PushedImage) -> Result<Applied, Rejection> {
        let used: BTreeSet<_> = self.used_images().into_iter().map(|(image, _)| image).collect();

        // Newest first, so a name that was seen before now refers to another image.
        let mut names = BTreeSet::from([&new.name]);
        let mut kept = imbl::Vector::new();
        for image in self.images().rev() {
            let is_newest = names.insert(&image.name);
            let retention = if is_newest { UNUSED_KEPT } else { REPLACED_KEPT };
            let is_recent = now.wall.0.saturating_sub(image.at.0) < millis(retention);
            let is_same = image.name == new.name && image.config == new.config;
            if !is_same && (is_recent || used.contains(&image.pinned())) {
                kept.push_front(Arc::clone(image));
            }
        }

        Rejection::limit("pushed images", kept.len() + 1, IMAGES_MAX)?;
        kept.push_back(Arc::new(PushedImage { at: now.wall, ..new }));
        self.stored.images = kept;
        Ok(Applied::Done)
    }

    /// Forgets one version of an image, or all of them.
    pub(super) fn remove_image(
        &mut self,
        name: &Image,
        version: Option<&Digest>,
    ) -> Result<Applied, Rejection> {
        let current = self.image_named(name).ok_or_else(|| Rejection::NoImage(name.clone()))?;
        let name = current.name.clone();
        let has_older_versions = self.images().filter(|image| image.name == name).count() > 1;
        if version == Some(&current.config.digest) && has_older_versions {
            return Err(Rejection::NotNow(format!("{name} would refer to an older version")));
        }

        let is_removed = |image: &PushedImage| {
            image.name == name && version.is_none_or(|version| *version == image.config.digest)
        };

        // An image that's needed may lose this name, as long as it has another.
        for (pinned, service) in self.needed_images() {
            let mut records = self.images().filter(|image| image.pinned() == pinned).peekable();
            if records.peek().is_some() && records.all(|image| is_removed(image)) {
                return Err(Rejection::NotNow(format!(
                    "{service} runs {name}, or a rollback may need it: the previous version or a snapshot has it"
                )));
            }
        }

        self.stored.images.retain(|image| !is_removed(image));
        Ok(Applied::Done)
    }
}
