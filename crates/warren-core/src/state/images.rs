//! The records of pushed images.

use super::{Now, State};
use crate::command::{Applied, Rejection};
use crate::objects::image::{IMAGES_MAX, PushedImage};
use crate::spec::{Image, PinnedImage, RunSpec, ServiceName, Template};
use crate::time::millis;
use std::collections::BTreeSet;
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

    /// The images that a rollout or a rollback may still need, each with a service that uses it.
    #[must_use]
    pub fn used_images(&self) -> BTreeSet<(PinnedImage, &ServiceName)> {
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

        for (template, service) in self.kept_templates() {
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

    /// Forgets every version of an image.
    pub(super) fn remove_image(&mut self, name: &Image) -> Result<Applied, Rejection> {
        let name = self.image_named(name).ok_or_else(|| Rejection::NoImage(name.clone()))?;
        let name = name.name.clone();

        // An image that's in use may lose this name, as long as it has another.
        let is_last_name = |pinned: &PinnedImage| {
            let mut names = self.images().filter(|image| image.pinned() == *pinned).peekable();
            names.peek().is_some() && names.all(|image| image.name == name)
        };
        let used = self.used_images();
        if let Some((_, service)) = used.iter().find(|(pinned, _)| is_last_name(pinned)) {
            return Err(Rejection::NotNow(format!(
                "a kept version of {service} runs {name}, so a rollback may need it"
            )));
        }

        self.stored.images.retain(|image| image.name != name);
        Ok(Applied::Done)
    }
}
