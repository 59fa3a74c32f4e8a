//! Tells an image that was built or loaded on this machine from one that was pulled.

use crate::runtime::RuntimeError;
use crate::runtime::docker::client::Client;
use crate::runtime::docker::image::{
    CONFIRM_TIMEOUT, config_digest, find, identify, locate, repo_digest, resolve_in_registry,
};
use crate::runtime::docker::{DockerOptions, store};
use bollard::models::ImageInspect;
use warren_core::spec::{Image, PinnedImage, PullPolicy};

pub(super) async fn find_rebuilt(
    client: &Client,
    options: &DockerOptions,
    name: &Image,
    running: &PinnedImage,
    pull: PullPolicy,
) -> Result<Option<PinnedImage>, RuntimeError> {
    let Some(tagged) = find(client, name.as_str()).await? else {
        return Err(RuntimeError::NotFound { what: format!("image {name}") });
    };
    let running_image = locate(client, &options.scope, running, name).await?;
    if running_image.as_ref().is_some_and(|image| image.id == tagged.id) {
        return Ok(None);
    }

    // An image without a registry follows its tag, wherever that goes.
    if !running.is_in_registry() {
        let found = identify(client, options, name.as_str(), &tagged, pull).await?;
        return Ok((found != *running).then_some(found));
    }

    // Warren pulls by digest and moves no tags, so the tag may well be left over from before the
    // running image.
    let is_newer = running_image.is_some_and(|image| created_at(&tagged) > created_at(&image));
    if !is_newer || may_be_pulled(client, options, name.as_str(), &tagged).await {
        return Ok(None);
    }
    config_digest(client, &options.scope, &tagged).await.map(Some)
}

/// When an image was built. Builders write their own time zone, and reproducible ones may leave it
/// out.
fn created_at(image: &ImageInspect) -> Option<jiff::Timestamp> {
    image.created.as_deref()?.parse().ok()
}

/// Whether a local image may have come from the registry of `name`.
async fn may_be_pulled(
    client: &Client,
    options: &DockerOptions,
    name: &str,
    found: &ImageInspect,
) -> bool {
    let Some(digest) = repo_digest(name, found) else { return false };
    if !store::is_containerd(found) {
        return true;
    }

    // The containerd store lists a digest for every image, so only the registry can tell. Docker
    // Hub denies access to a repository that doesn't exist. A rate limit or a timeout says nothing,
    // and must not replace a running database.
    let lookup = resolve_in_registry(client, options, digest);
    let response = tokio::time::timeout(CONFIRM_TIMEOUT, lookup).await;
    use RuntimeError::{ImageMissing, LoginRejected, Refused};
    !matches!(response, Ok(Err(ImageMissing { .. } | Refused { .. } | LoginRejected { .. })))
}
