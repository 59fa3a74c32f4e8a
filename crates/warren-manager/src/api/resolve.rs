//! Pins images to their digests, for services, releases, runs and the image policy.

use super::Api;
use warren_core::command::Rejection;
use warren_core::spec::{Image, PinnedImage, PullPolicy, Template};
use warren_wire::status::{ApiError, Code};

impl Api {
    /// Pins the images that `pre_start` steps name. Call it after the template's own image is pinned.
    pub(super) async fn resolve_steps(&self, template: &mut Template) -> Result<(), ApiError> {
        for step in &mut template.pre_start {
            let Some(image) = &step.image else { continue };
            if *image == template.image {
                step.pinned.clone_from(&template.pinned);
            } else if step.pinned.is_none() {
                step.pinned = Some(self.resolve("spec.pre_start", image, template.pull).await?);
            }
        }
        Ok(())
    }

    pub(super) async fn resolve(
        &self,
        field: &str,
        image: &Image,
        pull: PullPolicy,
    ) -> Result<PinnedImage, ApiError> {
        if image.is_pushed() {
            let pinned = self.state().image_named(image).map(|image| image.pinned());
            return pinned.ok_or_else(|| ApiError::field(field, Rejection::NoImage(image.clone())));
        }

        self.node_access.resolve(image, pull).await.map_err(|error| match error.code {
            // A node looked for the image and didn't find it, so the request is at fault rather than the cluster.
            Code::NotFound | Code::InvalidArgument | Code::FailedPrecondition => {
                ApiError::field(field, error.message)
            }
            // Nothing has been proposed yet, so the outcome isn't ambiguous.
            Code::DeadlineExceeded => ApiError::unavailable(error.message),
            _ => error,
        })
    }
}
