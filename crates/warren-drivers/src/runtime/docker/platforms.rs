//! Finds out which platforms an image is for, without pulling it.

use crate::runtime::RuntimeError;
use crate::runtime::docker::DockerOptions;
use crate::runtime::docker::client::Client;
use crate::runtime::docker::image::{SHA256, find, inspect_in_registry, locate, missing_locally};
use warren_core::spec::{Image, PinnedImage};

pub(super) async fn platforms(
    client: &Client,
    options: &DockerOptions,
    image: &PinnedImage,
    name: &Image,
) -> Result<Vec<String>, RuntimeError> {
    if image.0.starts_with(SHA256) {
        let found = locate(client, &options.scope, image, name).await?;
        let found = found.ok_or_else(|| missing_locally(image))?;
        return Ok(Vec::from_iter(platform(found.os, found.architecture)));
    }

    // A local copy only has one of the platforms behind a registry's digest.
    let listed = inspect_in_registry(client, options, &image.0).await?.platforms;
    if !listed.is_empty() {
        let listed = listed.into_iter();
        return Ok(listed.filter_map(|entry| platform(entry.os, entry.architecture)).collect());
    }

    // Docker lists nothing for a single OCI manifest.
    let found = find(client, &image.0).await?;
    Ok(Vec::from_iter(found.and_then(|found| platform(found.os, found.architecture))))
}

fn platform(os: Option<String>, architecture: Option<String>) -> Option<String> {
    Some(format!("{}/{}", os?, architecture?))
}
