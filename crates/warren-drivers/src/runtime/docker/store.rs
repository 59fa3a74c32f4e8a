//! What differs in Docker's containerd image store, the default since Docker 29.

use crate::runtime::RuntimeError;
use crate::runtime::docker::client::{Client, READ_TIMEOUT, timeout};
use bollard::models::ImageInspect;
use bollard::query_parameters::ExportImageOptions;
use futures::StreamExt as _;

/// How much of the end of an exported image is kept. Only three small files follow the blobs.
const TAIL_BYTES: usize = 256 * 1024;

/// What precedes the config's digest in `manifest.json`.
const CONFIG_KEY: &str = r#""Config":"blobs/sha256/"#;

/// Whether the image's ID is the digest of its manifest instead of its config.
pub(super) fn is_containerd(image: &ImageInspect) -> bool {
    let id = image.id.as_deref().unwrap_or_default();
    image.descriptor.is_some()
        || image.repo_digests.iter().flatten().any(|digest| digest.ends_with(id))
}

/// The hexadecimal digest of an image's config. The engine's API only reveals it in the archive of
/// `docker save`, so this reads the whole image once.
pub(super) async fn config_of(client: &Client, id: &str) -> Result<String, RuntimeError> {
    let what = format!("reading image {id}");
    let mut archive = client.docker.export_image(id, None::<ExportImageOptions>);
    let mut tail = Vec::new();
    while let Some(chunk) = tokio::time::timeout(READ_TIMEOUT, archive.next())
        .await
        .map_err(|_| timeout(&what, READ_TIMEOUT))?
    {
        tail.extend_from_slice(&chunk.map_err(|error| client.translate(&what, &error))?);
        if tail.len() > 2 * TAIL_BYTES {
            tail.drain(..tail.len() - TAIL_BYTES);
        }
    }

    // The last match is in manifest.json, whatever the blobs before it contain.
    let tail = String::from_utf8_lossy(&tail);
    let hex = tail.rsplit_once(CONFIG_KEY).and_then(|(_, rest)| rest.get(..64));
    let hex = hex.filter(|hex| hex.bytes().all(|byte| byte.is_ascii_hexdigit()));
    hex.map(str::to_owned)
        .ok_or_else(|| client.unavailable(format!("its export of {id} names no config")))
}
