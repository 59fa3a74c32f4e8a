//! Which platforms an image is for, and which nodes have it.

use super::{Now, State};
use crate::command::Applied;
use crate::objects::image::ImageFacts;
use crate::objects::task::Task;
use crate::spec::{PinnedImage, Template};
use crate::time::millis;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// How long the facts of an unused image are kept. They're recorded just before its first use.
const UNUSED_KEPT: Duration = Duration::from_secs(3_600);

impl State {
    /// What's known about the image that a template is pinned to.
    #[must_use]
    pub fn image_facts(&self, template: &Template) -> Option<&ImageFacts> {
        self.stored.image_facts.get(template.pinned.as_ref()?).map(AsRef::as_ref)
    }

    /// The platforms of a template's image, such as `linux/amd64`. Empty if they're unknown.
    #[must_use]
    pub fn platforms_of(&self, template: &Template) -> BTreeSet<String> {
        if let Some(pushed) = self.image_of(template) {
            return BTreeSet::from([pushed.platform.clone()]);
        }
        self.image_facts(template).map(|facts| facts.platforms.clone()).unwrap_or_default()
    }

    pub(super) fn record_platforms(
        &mut self,
        now: Now,
        image: PinnedImage,
        platforms: BTreeSet<String>,
    ) -> Applied {
        self.image_facts_mut(now, image).platforms = platforms;
        Applied::Done
    }

    /// Notes that the node of a task that has started has its image.
    pub(super) fn record_image_use(&mut self, now: Now, task: &Task) {
        let template = self.service(task.service).and_then(|service| service.template_of(task));
        let Some(image) = template.and_then(|template| template.pinned.clone()) else { return };

        let facts = self.stored.image_facts.get(&image);
        if !facts.is_some_and(|facts| facts.nodes.contains(&task.node)) {
            self.image_facts_mut(now, image).nodes.insert(task.node);
        }
    }

    fn image_facts_mut(&mut self, now: Now, image: PinnedImage) -> &mut ImageFacts {
        if !self.stored.image_facts.contains_key(&image) {
            self.forget_unused_images(now);
        }

        let empty =
            ImageFacts { platforms: BTreeSet::new(), nodes: BTreeSet::new(), changed: now.wall };
        let facts = self.stored.image_facts.entry(image).or_insert_with(|| Arc::new(empty));
        let facts = Arc::make_mut(facts);
        facts.changed = now.wall;
        facts
    }

    fn forget_unused_images(&mut self, now: Now) {
        let mut unused = BTreeSet::new();
        for (image, facts) in &self.stored.image_facts {
            if now.wall.0.saturating_sub(facts.changed.0) >= millis(UNUSED_KEPT) {
                unused.insert(image.clone());
            }
        }
        for image in self.kept_templates().filter_map(|(template, _)| template.pinned.as_ref()) {
            unused.remove(image);
        }

        for image in &unused {
            self.stored.image_facts.remove(image);
        }
    }
}
