//! Pins images to their digests, for services, releases, runs and the image policy.

use super::Api;
use warren_core::command::Rejection;
use warren_core::spec::{Image, PinnedImage, PullPolicy, Template};
use warren_wire::status::{ApiError, Code};

/// What to do about a reference that may already have a digest.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Lookup {
    /// Keep its digest, unless the image was rebuilt or its pull policy is `always`.
    Keep,
    /// Take whatever its tag points to now.
    Refresh,
}

impl Api {
    /// Pins the images that `pre_start` steps name. Call it after the template's own image is
    /// pinned.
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

    /// Resolves a reference that stands for `running` so far, if that's set.
    pub(super) async fn resolve_again(
        &self,
        field: &str,
        image: &Image,
        pull: PullPolicy,
        running: Option<&PinnedImage>,
        lookup: Lookup,
    ) -> Result<PinnedImage, ApiError> {
        // Pushed images and executables have no registry, and change by being built again.
        if pull == PullPolicy::Always || image.is_pushed() || image.may_be_executable() {
            return self.resolve(field, image, pull).await;
        }

        if let Some(running) = running {
            if image.is_exact() {
                return Ok(running.clone());
            }
            if let Some(rebuilt) = self.find_rebuilt(image, running, pull).await? {
                return Ok(rebuilt);
            }
            if lookup == Lookup::Keep {
                return Ok(running.clone());
            }
        }

        if lookup == Lookup::Keep || pull == PullPolicy::Never {
            return self.resolve(field, image, pull).await;
        }

        // A local image mustn't be replaced by a stranger's on Docker Hub that happens to have the
        // same name.
        if !running.is_some_and(PinnedImage::is_in_registry) {
            let found = self.resolve(field, image, PullPolicy::Missing).await?;
            if !found.is_in_registry() {
                return Ok(found);
            }
        }

        // Go past the nodes' own tags, or a single `docker pull` would hide all later images.
        self.resolve(field, image, PullPolicy::Always).await
    }

    async fn find_rebuilt(
        &self,
        image: &Image,
        running: &PinnedImage,
        pull: PullPolicy,
    ) -> Result<Option<PinnedImage>, ApiError> {
        match self.node_access.find_rebuilt(image, running, pull).await {
            Ok(rebuilt) => Ok(rebuilt),
            // Hardly anybody builds over an image from a registry, so a manager without Docker
            // mustn't block a deploy.
            Err(_) if running.is_in_registry() => Ok(None),
            Err(error) => Err(ApiError::unavailable(format!(
                "cannot check whether {image} was rebuilt: {}",
                error.message
            ))),
        }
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
            // A node looked for the image and didn't find it, so the request is at fault rather
            // than the cluster.
            Code::NotFound | Code::InvalidArgument | Code::FailedPrecondition => {
                ApiError::field(field, error.message)
            }
            // Nothing has been proposed yet, so the outcome isn't ambiguous.
            Code::DeadlineExceeded => ApiError::unavailable(error.message),
            _ => error,
        })
    }
}
