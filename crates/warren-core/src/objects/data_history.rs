//! Which images have written to a volume or a bind mount (ADR-054).

use crate::rollout::ResolvedImage;
use crate::spec::{ServiceName, Template};
use serde::{Deserialize, Serialize};

/// The number of writers that a history keeps. That's well beyond the revisions and releases that can be rolled back to.
const WRITERS_KEPT: usize = 32;

/// The images that have changed some data, or may have, oldest first.
///
/// Warren can't read a version from an image, so "older" means "ran earlier in the same service". Unrelated images may
/// share data, and are never compared.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct DataHistory {
    /// No writer occurs twice.
    writers: Vec<Writer>,
}

/// An image in a service.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Writer {
    /// The name rather than the ID, because data outlives a service that's deleted and created again.
    service: ServiceName,
    image: ResolvedImage,
    /// Whether its writes still count. If not, the entry only remembers its place among the images.
    has_written: bool,
}

impl DataHistory {
    /// Whether nothing is known about the data.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.writers.is_empty()
    }

    /// The last image that `service` has written with, if that came after the image of `template`.
    pub(crate) fn newer_than(
        &self,
        service: &ServiceName,
        template: &Template,
    ) -> Option<&ResolvedImage> {
        let later = &self.writers[self.position(service, template)? + 1..];
        let newer =
            later.iter().rfind(|writer| writer.has_written && writer.service == *service)?;
        Some(&newer.image)
    }

    /// Whether any service has written with the image of `template`.
    pub(crate) fn has_image_of(&self, template: &Template) -> bool {
        self.writers.iter().any(|writer| writer.has_written && writer.image.is_image_of(template))
    }

    /// Records that `service` has written with the image of `template`. A known writer keeps its place.
    pub(crate) fn record(&mut self, service: &ServiceName, template: &Template) {
        match self.position(service, template) {
            Some(position) => self.writers[position].has_written = true,
            None => {
                let image = ResolvedImage::of(template);
                self.push(Writer { service: service.clone(), image, has_written: true });
            }
        }
    }

    /// Discounts the successors of an image that can evidently use the data, or whose user says so.
    pub(crate) fn rewind_to(&mut self, service: &ServiceName, template: &Template) {
        let Some(position) = self.position(service, template) else { return };
        for writer in &mut self.writers[position + 1..] {
            if writer.service == *service {
                writer.has_written = false;
            }
        }
    }

    /// Takes over who has written from the history of a restored `copy`. The order of the images stays known.
    pub(crate) fn restore(&mut self, copy: &Self) {
        for writer in &mut self.writers {
            writer.has_written = false;
        }

        for restored in &copy.writers {
            let is_same =
                |own: &&mut Writer| own.service == restored.service && own.image == restored.image;
            match self.writers.iter_mut().find(is_same) {
                Some(own) => own.has_written = restored.has_written,
                None => self.push(restored.clone()),
            }
        }
    }

    fn push(&mut self, writer: Writer) {
        self.writers.push(writer);
        let surplus = self.writers.len().saturating_sub(WRITERS_KEPT);
        self.writers.drain(..surplus);
    }

    fn position(&self, service: &ServiceName, template: &Template) -> Option<usize> {
        self.writers
            .iter()
            .position(|writer| writer.service == *service && writer.image.is_image_of(template))
    }
}

impl ResolvedImage {
    /// The image that the tasks of `template` run.
    pub(crate) fn of(template: &Template) -> Self {
        Self { image: template.image.clone(), pinned: template.pinned.clone() }
    }

    /// Compares as [`Template::has_image_of`] does.
    fn is_image_of(&self, template: &Template) -> bool {
        self.pinned == template.pinned && (self.pinned.is_some() || self.image == template.image)
    }
}
