//! Which digest an image reference stands for in an app. A release keeps that, even if the tag has
//! moved since.

use super::State;
use crate::objects::app::{Outcome, Progress};
use crate::objects::policy::Subject;
use crate::spec::{AppName, Image, PinnedImage, ServiceName, Template};

impl State {
    /// The digest that a service of `app` has for `image`, as its own image or that of a
    /// `pre_start` step.
    #[must_use]
    pub fn service_pin(
        &self,
        app: &AppName,
        service: &ServiceName,
        image: &Image,
    ) -> Option<&PinnedImage> {
        if let Some(pinned) =
            self.pending_template(app, service).and_then(|next| pin_in(next, image))
        {
            return Some(pinned);
        }

        let service = self.service_named(service)?;
        if service.app.as_ref() != Some(app) || service.deleting {
            return None;
        }
        pin_in(&service.spec.template, image)
    }

    /// The digest that any service of `app` has for `image`. They only differ if somebody has
    /// updated one by hand, or if one has kept the image of a failed release.
    #[must_use]
    pub fn app_pin(&self, app: &AppName, image: &Image) -> Option<&PinnedImage> {
        let mut services = self.services().filter(|service| service.app.as_ref() == Some(app));
        services.find_map(|service| self.service_pin(app, &service.spec.name, image))
    }

    /// What the last release meant to give a service, if it has neither got that far nor been
    /// rolled back. Repeating that release must not leave this service on the old image while
    /// others have the new one.
    fn pending_template(&self, app: &AppName, service: &ServiceName) -> Option<&Template> {
        let release = self.app(app).ok()?.releases.last()?;
        let (_, step) = release.step(service)?;

        let is_unfinished = match release.outcome() {
            // One with a failure is rolling back.
            None => release.failure.is_none(),
            Some(outcome) => outcome == Outcome::Failed,
        };
        let is_waiting = matches!(step.progress, Progress::Pending | Progress::Stopped);
        if is_unfinished && is_waiting {
            return Some(&step.member.spec.template);
        }
        None
    }
}

fn pin_in<'a>(template: &'a Template, image: &Image) -> Option<&'a PinnedImage> {
    let mut same = Subject::all(template).filter(|used| used.image.is_same_reference(image));
    same.find_map(|used| used.pinned)
}
